//! Request and response bodies (WHATWG Fetch §2.2.4), stored as bytes, a native (Rust) stream or a
//! `ReadableStream`.
//!
//! A native body is not copied into the JavaScript engine unless the module reads it. When a hook
//! reads the body of a proxied request or response, the data is buffered and still forwarded, as in
//! Envoy's Lua filter and OpenResty.

use super::body_buffer::{BODY_CONSUMED_MESSAGE, BodyCursor, BodySource, BodyStart, UnreadBody};
use super::body_grace::GracePeriod;
use super::budget::BufferBudget;
use super::coding::Coding;
use super::json::{self, from_json};
use super::read_failure::read_failure;
use super::read_to_end::{ReadAs, collect, outcome};
use super::slow_upload;
use super::streams::{self, Sink, StreamSource, start_read};
use crate::engine::channel::{BodyReceiver, Channel};
use crate::engine::glue::Glue;
use crate::engine::grpc_trailers::BodyTrailers;
use crate::engine::invoke::Invoke;
use crate::engine::operation::{OperationError, Outcome, throw_dom};
use crate::engine::raw::{self, MemoryCharge, native};
use crate::engine::text::{Text, coerced, decoded, text};
use crate::engine::vm::{Vm, vm};
use bytes::Bytes;
use dgate_core::Body;
use http::HeaderValue;
use rquickjs::class::Trace;
use rquickjs::convert::List;
use rquickjs::function::Func;
use rquickjs::{
    Class, Ctx, Exception, Function, JsLifetime, Object, Promise, Result, Symbol, Value,
};
use std::future::Future;
use std::sync::Arc;
use std::task::{self, Poll, Waker};

/// Minimum size of a body that is charged to the memory limit. The charge for its `Request` or
/// `Response` covers a smaller body.
const MIN_COUNTED_SIZE: usize = 1024;

/// The `Symbol.for` key of the method that returns `[bytes, content type]`. See `blob.ts`.
const EXTRACT_SYMBOL: &str = "dgate.body";

/// Body bytes that count towards the memory limit while a JavaScript object holds them.
#[derive(Clone)]
struct CountedBytes {
    bytes: Bytes,
    charge: Option<Arc<MemoryCharge>>,
}

impl CountedBytes {
    fn new(ctx: &Ctx<'_>, bytes: Bytes) -> Result<Self> {
        let charge = match bytes.len() {
            MIN_COUNTED_SIZE.. => Some(Arc::new(vm(ctx)?.charge(ctx, bytes.len())?)),
            _ => None,
        };
        Ok(Self { bytes, charge })
    }

    /// Converts the bytes into a native body, which stays charged to the memory limit until it is
    /// read.
    fn into_cursor(self) -> BodyCursor {
        match self.charge {
            Some(_) => BodyCursor::from_module_bytes(Bytes::from_owner(self)),
            None => BodyCursor::from_module_bytes(self.bytes),
        }
    }
}

impl AsRef<[u8]> for CountedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// The body of a `Request` or `Response`.
#[derive(Trace, JsLifetime, Default)]
pub(crate) struct BodyCell<'js> {
    #[qjs(skip_trace)]
    source: Content,
    stream: Option<Object<'js>>,
    #[qjs(skip_trace)]
    used: bool,
    /// Whether `text()` or a similar method was called, even without a body.
    #[qjs(skip_trace)]
    read_attempted: bool,
    /// Allows a proxied body to be replayed after it has been read.
    #[qjs(skip_trace)]
    origin: BodyStart,
    /// The `AbortSignal` of the `fetch` that returned the body. Aborting cancels reads, as Fetch
    /// requires, but does not affect a body that is handed to Rust unread.
    signal: Option<Value<'js>>,
}

#[derive(Default)]
enum Content {
    #[default]
    None,
    Bytes(CountedBytes),
    Native(UnreadBody),
    /// The content is in `BodyCell::stream`.
    Stream,
}

/// A body that JavaScript hands to Rust for sending.
pub(crate) enum OutgoingBody<'js> {
    Empty,
    Bytes(Bytes),
    /// A native body in its original content coding.
    Native(BodyCursor),
    /// A native body that must be decompressed for its receiver.
    Decoded(BodyCursor),
    Stream(Object<'js>),
}

impl<'js> BodyCell<'js> {
    /// A body from the gateway or from `fetch`.
    pub(super) fn from_received(cursor: Option<BodyCursor>, coding: Option<Coding>) -> Self {
        let Some(cursor) = cursor else {
            return Self::default();
        };
        if let Some(coding) = coding {
            cursor.set_coding(coding);
        }
        Self::native(cursor, None)
    }

    /// Creates the placeholder for a body that was already sent. Any use of it fails.
    pub(super) fn sent() -> Self {
        Self {
            source: Content::Native(UnreadBody::Owned(None)),
            used: true,
            ..Self::default()
        }
    }

    fn native(cursor: BodyCursor, signal: Option<Value<'js>>) -> Self {
        Self {
            origin: cursor.origin(),
            source: Content::Native(UnreadBody::Owned(Some(cursor))),
            signal,
            ..Self::default()
        }
    }

    fn streamed(stream: Object<'js>) -> Self {
        Self {
            source: Content::Stream,
            stream: Some(stream),
            ..Self::default()
        }
    }

    /// Creates a body from a `ReadableStream`. A stream that wraps a native body is unwrapped,
    /// which preserves the length and content coding.
    fn from_stream(ctx: &Ctx<'js>, glue: &Glue<'js>, stream: &Object<'js>) -> Result<Self> {
        let was_unusable = native::call(&glue.unusable, [stream])?.as_bool() == Some(true);
        let source = native::call(&glue.source, [stream])?;
        let Some(source) = raw::object(&source).and_then(super::class::downcast::<StreamSource>)
        else {
            if was_unusable {
                return Err(Exception::throw_type(
                    ctx,
                    "the body is a stream that has been read or is locked",
                ));
            }
            return Ok(Self::streamed(stream.clone()));
        };
        let source = source.try_borrow()?;
        if was_unusable || source.unread.lock().is_none() {
            let cursor = source
                .origin
                .rewind()
                .ok_or_else(|| Exception::throw_type(ctx, BODY_CONSUMED_MESSAGE))?;
            return Ok(Self::native(cursor, None));
        }
        Ok(Self {
            source: Content::Native(UnreadBody::Shared(source.unread.clone())),
            origin: source.origin.clone(),
            signal: source.signal.clone(),
            ..Self::streamed(stream.clone())
        })
    }

    /// Returns the content without consuming it: `null` for no body, a `Uint8Array` for bytes, or
    /// `undefined` for a stream.
    pub(super) fn peek(&self, ctx: &Ctx<'js>) -> Result<Value<'js>> {
        match &self.source {
            Content::None if !self.used => Ok(Value::new_null(ctx.clone())),
            Content::Bytes(counted) => Ok(raw::bytes_array(ctx, &counted.bytes)?.into_value()),
            _ => Ok(Value::new_undefined(ctx.clone())),
        }
    }

    /// Makes the running call an owner of a received body.
    pub(super) fn share_with_current_call(&self, vm: &Vm<'js>) {
        if let Some(call) = &*vm.current.borrow() {
            call.own_body(self.origin.lease());
        }
    }

    /// Lets a fetched body finish within the running call's limits after its last owner has ended.
    pub(super) fn allow_grace_period(&self, ctx: &Ctx<'js>, vm: &Vm<'js>) {
        let Some(duration) = vm
            .current
            .borrow()
            .as_ref()
            .map(|call| call.module.limits.wall)
        else {
            return;
        };
        self.origin.set_grace(|| GracePeriod {
            duration,
            budget: Some(BufferBudget::current(ctx, vm)),
        });
    }

    /// Returns the trailers of a received body. Call this before the body is read.
    pub(super) fn trailers(&self) -> Option<Arc<BodyTrailers>> {
        self.origin.trailers()
    }

    /// Sets the `AbortSignal` that cancels reads of the body.
    pub(crate) fn set_signal(&mut self, signal: Value<'js>) {
        self.signal = Some(signal);
    }

    /// Creates an in-memory body.
    ///
    /// # Errors
    /// The memory limit is exceeded.
    pub(crate) fn bytes(ctx: &Ctx<'js>, bytes: Bytes) -> Result<Self> {
        CountedBytes::new(ctx, bytes).map(Self::from_counted)
    }

    fn from_counted(counted: CountedBytes) -> Self {
        Self {
            source: Content::Bytes(counted),
            ..Self::default()
        }
    }

    /// Converts a `BodyInit`, and returns the matching content type.
    pub(crate) fn init(ctx: &Ctx<'js>, init: &Value<'js>) -> Result<(Self, Option<HeaderValue>)> {
        const TEXT: HeaderValue = HeaderValue::from_static("text/plain;charset=UTF-8");
        const FORM: HeaderValue =
            HeaderValue::from_static("application/x-www-form-urlencoded;charset=UTF-8");
        if init.is_null() || init.is_undefined() {
            return Ok((Self::default(), None));
        }
        if let Some(string) = init.as_string() {
            return Ok((Self::bytes(ctx, text(string)?.into())?, Some(TEXT)));
        }
        if let Some(object) = raw::object(init) {
            // These checks come first, because a failed check for a buffer creates an exception.
            if (raw::is_plain(object) || init.is_proxy())
                && let Some(glue) = &*vm(ctx)?.glue.borrow()
            {
                if super::class::is_instance(object, &glue.readable) {
                    return Ok((Self::from_stream(ctx, glue, object)?, None));
                }
                if super::class::is_instance(object, &glue.search_params) {
                    return Ok((Self::bytes(ctx, coerced(ctx, init)?.into())?, Some(FORM)));
                }
            }
            if let Some(bytes) = raw::copy_bytes(init) {
                return Ok((Self::bytes(ctx, bytes.into())?, None));
            }
            if let Some(extracted) = Self::extract_blob_or_form(ctx, object)? {
                return Ok(extracted);
            }
        }
        Ok((Self::bytes(ctx, coerced(ctx, init)?.into())?, Some(TEXT)))
    }

    /// Extracts the bytes and content type of a `Blob` or `FormData`. These classes load lazily, so
    /// they are detected by a symbol-keyed method.
    fn extract_blob_or_form(
        ctx: &Ctx<'js>,
        object: &Object<'js>,
    ) -> Result<Option<(Self, Option<HeaderValue>)>> {
        let method: Value = object.get(Symbol::new_global(ctx.clone(), EXTRACT_SYMBOL)?)?;
        let Some(method) = method.as_function() else {
            return Ok(None);
        };
        let List((bytes, Text(content_type))): List<(Value, Text)> =
            method.invoke_on(object, ())?;
        let bytes = raw::copy_bytes(&bytes).unwrap_or_default();
        let content_type = HeaderValue::from_str(&content_type).ok();
        let content_type = content_type.filter(|content_type| !content_type.is_empty());
        Ok(Some((Self::bytes(ctx, bytes.into())?, content_type)))
    }

    pub(crate) fn is_null(&self) -> bool {
        matches!(self.source, Content::None)
    }

    /// Whether the module tried to read a missing body, for example in a HEAD response.
    pub(super) fn was_read_while_absent(&self) -> bool {
        self.read_attempted && self.is_null()
    }

    /// Whether the whole content is in memory.
    pub(super) fn is_complete(&self) -> bool {
        matches!(self.source, Content::None | Content::Bytes(_))
    }

    pub(super) fn is_empty(&self) -> bool {
        matches!(&self.source, Content::Bytes(counted) if counted.bytes.is_empty())
    }

    /// `bodyUsed`
    pub(crate) fn used(&self, ctx: &Ctx<'js>) -> Result<bool> {
        if self.used {
            return Ok(true);
        }
        self.test_stream(ctx, |glue| &glue.disturbed)
    }

    /// Whether the body has been read or is locked to a reader.
    fn is_unusable(&self, ctx: &Ctx<'js>) -> Result<bool> {
        Ok(self.used || self.test_stream(ctx, |glue| &glue.unusable)?)
    }

    /// Calls a JavaScript predicate on the stream. Returns false if there is no stream.
    fn test_stream(
        &self,
        ctx: &Ctx<'js>,
        function: impl for<'a> Fn(&'a Glue<'js>) -> &'a Function<'js>,
    ) -> Result<bool> {
        let Some(stream) = &self.stream else {
            return Ok(false);
        };
        let vm = vm(ctx)?;
        let glue = vm.glue()?;
        Ok(native::call(function(&glue), [stream])?.as_bool() == Some(true))
    }

    /// Implements the `body` getter, which returns `null` or the same stream on every access.
    pub(crate) fn stream(&mut self, ctx: &Ctx<'js>) -> Result<Value<'js>> {
        if self.used
            && let Content::Native(unread) = &mut self.source
        {
            // Rewind now, because the stream may be read after the hook, when the gateway no longer
            // buffers the body.
            let rewound = self.origin.rewind();
            unread.with(|cursor| *cursor = rewound);
        }
        if let Some(stream) = &self.stream {
            return Ok(stream.clone().into_value());
        }
        let shared = match &mut self.source {
            Content::None | Content::Stream => return Ok(Value::new_null(ctx.clone())),
            Content::Native(unread) => unread.share(),
            Content::Bytes(counted) => {
                UnreadBody::Owned(Some(counted.clone().into_cursor())).share()
            }
        };
        let source = Class::instance(
            ctx.clone(),
            StreamSource {
                unread: shared.clone(),
                rest: Arc::default(),
                origin: self.origin.clone(),
                signal: self.signal.clone(),
            },
        )?;
        let vm = vm(ctx)?;
        let glue = vm.glue()?;
        let stream = Object::from_value(native::call(&glue.stream, [&source])?)?;
        self.source = Content::Native(UnreadBody::Shared(shared));
        self.stream = Some(stream.clone());
        Ok(stream.into_value())
    }

    /// Implements `text()`, `json()`, `arrayBuffer()` and `bytes()`.
    pub(crate) fn read(&mut self, ctx: &Ctx<'js>, read_as: ReadAs) -> Result<Promise<'js>> {
        let vm = vm(ctx)?;
        self.read_attempted = true;
        if !self.is_null() && self.is_unusable(ctx)? {
            let js_error = OperationError::type_error(
                "the body has been read or sent already, or is locked to a reader: call clone() first",
            );
            return Outcome::Fail(js_error).settled(ctx, &vm.parser);
        }
        match &mut self.source {
            Content::None => outcome(read_as, Bytes::new()).settled(ctx, &vm.parser),
            Content::Bytes(counted) if self.stream.is_none() => {
                self.used = true;
                outcome(read_as, counted.bytes.clone()).settled(ctx, &vm.parser)
            }
            Content::Native(unread) => {
                self.used = true;
                let Some(cursor) = unread.take().or_else(|| self.origin.rewind()) else {
                    return Outcome::Fail(OperationError::type_error(BODY_CONSUMED_MESSAGE))
                        .settled(ctx, &vm.parser);
                };
                self.read_native(ctx, &vm, cursor, read_as)
            }
            Content::Stream | Content::Bytes(_) => {
                self.used = true;
                // Allow half the limit, because the heap holds both the chunks and the result, and
                // exhausting it would fail other requests too.
                let limit = match &*vm.current.borrow() {
                    Some(call) => call.module.limits.memory / 2,
                    None => usize::MAX,
                };
                let glue = vm.glue()?;
                glue.read
                    .invoke((self.stream.clone(), read_as.method_name(), limit as f64))
            }
        }
    }

    /// Reads a whole native body, within the limits for buffered bodies.
    fn read_native(
        &self,
        ctx: &Ctx<'js>,
        vm: &Vm<'js>,
        cursor: BodyCursor,
        read_as: ReadAs,
    ) -> Result<Promise<'js>> {
        let call = vm.call(ctx, "reading a body")?;
        let budget = BufferBudget::current(ctx, vm);
        let source = cursor.source();
        let limit = if source.is_upload() {
            call.exchange().max_buffered_body()
        } else {
            u64::MAX
        };
        let owner = call.clone();
        // Other requests may await the same promise, so the read can outlive its request.
        let lease = cursor.lease();
        let start = cursor.origin();
        let mut work = Box::pin(async move {
            let _lease = lease;
            match collect(&owner, cursor, budget, limit).await {
                Ok(bytes) => outcome(read_as, bytes),
                Err(error) => read_failure(&owner, source, error),
            }
        });
        // Poll once, because a small body often arrives with the headers. Otherwise the invocation
        // continues polling.
        let mut noop_cx = task::Context::from_waker(Waker::noop());
        if !self.is_aborted()?
            && let Poll::Ready(outcome) = work.as_mut().poll(&mut noop_cx)
        {
            return if outcome.is_large() {
                // Settle asynchronously, so that the invocation can process the data off the worker
                // thread.
                start_read(ctx, vm, &call, None, std::future::ready(outcome))
            } else {
                outcome.settled(ctx, &vm.parser)
            };
        }
        if source.is_upload() {
            let work = slow_upload::buffering(&call, &start, work);
            return start_read(ctx, vm, &call, self.signal.as_ref(), work);
        }
        start_read(ctx, vm, &call, self.signal.as_ref(), work)
    }

    fn is_aborted(&self) -> Result<bool> {
        let signal = self.signal.as_ref().and_then(Value::as_object);
        signal.map_or(Ok(false), |signal| signal.get("aborted"))
    }

    /// Clones the cell with its content (`clone()`).
    pub(crate) fn tee(&mut self, ctx: &Ctx<'js>) -> Result<Self> {
        if !self.is_null() && self.is_unusable(ctx)? {
            return Err(Exception::throw_type(
                ctx,
                "a body that has been read or is locked cannot be cloned",
            ));
        }
        match &mut self.source {
            Content::None => return Ok(Self::default()),
            Content::Bytes(counted) if self.stream.is_none() => {
                return Ok(Self::from_counted(counted.clone()));
            }
            Content::Native(unread) => {
                let cursor = unread
                    .with(|cursor| cursor.clone())
                    .or_else(|| self.origin.rewind());
                let cursor =
                    cursor.ok_or_else(|| Exception::throw_type(ctx, BODY_CONSUMED_MESSAGE))?;
                let vm = vm(ctx)?;
                cursor.enable_buffering(&BufferBudget::current(ctx, &vm));
                let clone = Self::native(cursor, self.signal.clone());
                clone.share_with_current_call(&vm);
                return Ok(clone);
            }
            _ => {}
        }
        let stream = self
            .stream(ctx)?
            .into_object()
            .ok_or(rquickjs::Error::Unknown)?;
        let tee: Function = stream.get("tee")?;
        let branches: Vec<Object> = tee.invoke_on(&stream, ())?;
        let [first, second]: [Object; 2] =
            branches.try_into().map_err(|_| rquickjs::Error::Unknown)?;
        self.source = Content::Stream;
        self.stream = Some(first);
        Ok(Self::streamed(second))
    }

    /// Moves the body to Rust. A proxied body is rewound, so it is complete even if the hook has
    /// read from it.
    pub(crate) fn take(&mut self, ctx: &Ctx<'js>) -> Result<OutgoingBody<'js>> {
        if self.is_null() {
            return Ok(OutgoingBody::Empty);
        }
        let was_unusable = self.is_unusable(ctx)?;
        let consumed_error = || Exception::throw_type(ctx, BODY_CONSUMED_MESSAGE);
        self.used = true;
        match &mut self.source {
            Content::Native(unread) => {
                let unread = if was_unusable { None } else { unread.take() };
                let cursor = unread
                    .or_else(|| self.origin.rewind())
                    .ok_or_else(consumed_error)?;
                // Fail before a head is sent, which would announce a body that cannot follow.
                if let Some(reason) = cursor.cancellation() {
                    return Err(throw_dom(ctx, "AbortError", &reason.to_string()));
                }
                if cursor.source() == BodySource::Constructed
                    && let Some(bytes) = cursor.bytes()
                {
                    return Ok(OutgoingBody::Bytes(bytes));
                }
                Ok(OutgoingBody::Native(cursor))
            }
            Content::Stream if was_unusable => Err(consumed_error()),
            Content::Stream => self
                .stream
                .clone()
                .map(OutgoingBody::Stream)
                .ok_or_else(consumed_error),
            _ => Ok(match std::mem::replace(self, Self::sent()).source {
                Content::Bytes(counted) => OutgoingBody::Bytes(counted.bytes),
                _ => OutgoingBody::Empty,
            }),
        }
    }

    /// Moves the body into another request. In-memory bytes are also retained, so a second `fetch`
    /// can send them again.
    pub(super) fn transfer(&mut self, ctx: &Ctx<'js>) -> Result<Self> {
        if let Content::Bytes(counted) = &self.source {
            self.used = true;
            return Ok(Self::from_counted(counted.clone()));
        }
        Ok(match self.take(ctx)? {
            OutgoingBody::Empty => Self::default(),
            OutgoingBody::Bytes(bytes) => Self::bytes(ctx, bytes)?,
            OutgoingBody::Native(cursor) | OutgoingBody::Decoded(cursor) => {
                Self::native(cursor, None)
            }
            OutgoingBody::Stream(stream) => Self::streamed(stream),
        })
    }
}

impl<'js> OutgoingBody<'js> {
    /// Converts the body for `fetch`, and also returns its bytes if it can be replayed.
    pub(crate) fn replayable(self, ctx: &Ctx<'js>, vm: &Vm<'js>) -> Result<(Body, Option<Bytes>)> {
        let bytes = match &self {
            Self::Empty => Some(Bytes::new()),
            Self::Bytes(bytes) => Some(bytes.clone()),
            Self::Native(cursor) | Self::Decoded(cursor) => {
                // Enable buffering, because the message that the hook is modifying still needs this
                // body.
                if matches!(cursor.source(), BodySource::Request | BodySource::Response) {
                    cursor.enable_buffering(&BufferBudget::current(ctx, vm));
                }
                if matches!(self, Self::Native(_)) {
                    cursor.bytes()
                } else {
                    None
                }
            }
            _ => None,
        };
        let is_upload = matches!(&self, Self::Native(cursor) | Self::Decoded(cursor) if cursor.source().is_upload());
        let mut body = self.into_body(ctx, vm, BodyReceiver::Fetch)?;
        if is_upload && bytes.is_none() {
            body = slow_upload::fetching(vm.call(ctx, "fetch")?, body);
        }
        Ok((body, bytes))
    }

    /// Like [`Self::into_body`], for a response with these headers.
    pub(crate) fn into_response_body(
        self,
        ctx: &Ctx<'js>,
        vm: &Vm<'js>,
        headers: &http::HeaderMap,
    ) -> Result<Body> {
        let receiver = match self {
            Self::Stream(_) => BodyReceiver::from_response(headers),
            _ => BodyReceiver::Client,
        };
        self.into_body(ctx, vm, receiver)
    }

    /// Converts to a Rust body. The invocation pumps a JavaScript stream into it in the background.
    pub(crate) fn into_body(
        self,
        ctx: &Ctx<'js>,
        vm: &Vm<'js>,
        receiver: BodyReceiver,
    ) -> Result<Body> {
        let with_idle_timeout = |source, body| match source {
            BodySource::Fetched => super::idle::with_idle_timeout(vm, body),
            _ => body,
        };
        match self {
            Self::Empty => Ok(Body::empty()),
            Self::Bytes(bytes) => Ok(Body::from(bytes)),
            Self::Native(cursor) => Ok(with_idle_timeout(cursor.source(), cursor.into_body())),
            Self::Decoded(cursor) => Ok(with_idle_timeout(cursor.source(), cursor.into_decoded())),
            Self::Stream(stream) => {
                let call = vm.call(ctx, "sending a stream")?;
                let (channel, received) = Channel::new(receiver);
                let body = super::sized::stream_body(&stream, received)?;
                call.add_stream(channel.clone());
                let sink = Class::instance(
                    ctx.clone(),
                    Sink {
                        channel,
                        owner: Arc::downgrade(&call),
                    },
                )?;
                let glue = vm.glue()?;
                let pump_promise: Value = glue.pump.invoke((stream, sink))?;
                vm.begin_background_work(&call);
                glue.until
                    .invoke::<()>((pump_promise, call.id as f64, true))?;
                Ok(body)
            }
        }
    }
}

pub(super) fn install<'js>(ctx: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    streams::install(ctx)?;
    json::install(ctx)?;
    native.set(
        "json",
        Func::from(|ctx: Ctx<'js>, bytes: Value<'js>| {
            from_json(&ctx, &raw::copy_bytes(&bytes).unwrap_or_default())
        }),
    )?;
    native.set(
        "decode",
        Func::from(|bytes: Value<'js>| raw::copy_bytes(&bytes).map(|b| decoded(&b).into_owned())),
    )
}
