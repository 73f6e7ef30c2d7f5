//! Connects bodies with `ReadableStream`: JavaScript reads a gateway body, or the gateway sends a
//! JavaScript stream.

use super::body_buffer::{BODY_CONSUMED_MESSAGE, BodyCursor, BodySource, BodyStart, SharedCursor};
use super::budget::BufferBudget;
use super::grpc::record_trailers;
use super::read_failure::read_failure;
use crate::engine::call::{Call, FetchedRead, Wait};
use crate::engine::channel::{Channel, ChunkCause};
use crate::engine::exception::thrown;
use crate::engine::invoke::Invoke;
use crate::engine::operation::Outcome;
use crate::engine::raw;
use crate::engine::text::Text;
use crate::engine::vm::{Vm, vm};
use crate::engine::waits::WaitKind;
use bytes::Bytes;
use dgate_core::layer::body_limit::apply_named;
use dgate_core::{Body, Error, ErrorKind, Request};
use futures_util::task::AtomicWaker;
use http_body_util::BodyExt;
use parking_lot::Mutex;
use rquickjs::class::Trace;
use rquickjs::{CaughtError, Class, Ctx, Exception, JsLifetime, Object, Promise, Result, Value};
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};

/// The underlying source of a `ReadableStream` that reads a native body.
#[derive(Trace, JsLifetime)]
#[rquickjs::class]
pub struct StreamSource<'js> {
    #[qjs(skip_trace)]
    pub(super) unread: SharedCursor,
    #[qjs(skip_trace)]
    pub(super) rest: Arc<Remainder>,
    #[qjs(skip_trace)]
    pub(super) origin: BodyStart,
    /// The signal of the `fetch` that returned the body.
    pub(super) signal: Option<Value<'js>>,
}

/// The unread part of a body after the first read.
#[derive(Default)]
pub(super) struct Remainder {
    /// Holds the body between reads.
    body: Mutex<Option<OpenBody>>,
    is_cancelled: AtomicBool,
    /// Wakes the pending read. That read owns the body, so it must end before the upstream sees a
    /// cancellation.
    reader: AtomicWaker,
}

/// A body that JavaScript reads as a stream.
struct OpenBody {
    decoded: Body,
    source: BodySource,
    /// The kind of wait that a read causes, if a separate timeout covers it.
    wait_kind: Option<WaitKind>,
    start: BodyStart,
    /// The ID of the call that made the last read, and so owns the body.
    reader: Option<u64>,
}

/// Starts a read for the current invocation. An abort of the signal ends it and rejects the promise
/// with the signal's reason.
pub(super) fn start_read<'js>(
    ctx: &Ctx<'js>,
    vm: &Vm<'js>,
    call: &Call,
    signal: Option<&Value<'js>>,
    work: impl Future<Output = Outcome> + Send + 'static,
) -> Result<Promise<'js>> {
    let Some(signal) = signal else {
        let (operation, promise) = vm.start(ctx, call, work)?;
        vm.capture_call_site(ctx, operation)?;
        return Ok(promise);
    };
    let (operation, promise) = vm.start_cancellable(ctx, call, work)?;
    vm.capture_call_site(ctx, operation)?;
    let glue = vm.glue()?;
    let arguments = (signal.clone(), operation as f64, promise.clone());
    glue.abort_on_signal.invoke::<()>(arguments)?;
    Ok(promise)
}

/// Decompresses the body. The route's `max_body` is applied again, because the router counted only
/// the compressed bytes.
fn decoded(cursor: BodyCursor, call: &Call) -> std::result::Result<Body, Error> {
    if !cursor.source().is_upload() || cursor.coding().is_none() {
        return Ok(cursor.read());
    }
    let limit = call.exchange().route().and_then(|route| route.max_body);
    let Some(limit) = limit else {
        return Ok(cursor.read());
    };
    let mut request = Request::new(cursor.read());
    apply_named(&mut request, limit, "`max_body` of the route")?;
    Ok(request.into_body())
}

fn open(cursor: BodyCursor, call: &Call) -> std::result::Result<OpenBody, Error> {
    let source = cursor.source();
    let start = cursor.origin();
    let body = decoded(cursor, call)?;
    let (decoded, wait_kind) = match source {
        BodySource::Service(_) | BodySource::Response => (body, Some(WaitKind::ServiceChunk)),
        BodySource::Fetched if call.module.limits.is_default_wall_limit => {
            let body = super::idle::with_read_timeout(call, body);
            (body, Some(WaitKind::FetchedChunk))
        }
        _ if source.is_upload() => {
            let body = super::slow_upload::with_pause_limit(call, body);
            (body, Some(WaitKind::UploadChunk))
        }
        _ => (body, None),
    };
    Ok(OpenBody {
        decoded,
        source,
        wait_kind,
        start,
        reader: None,
    })
}

#[rquickjs::methods]
impl<'js> StreamSource<'js> {
    /// Returns a promise for the next chunk: a `Uint8Array`, or null at the end.
    pub fn pull(&self, ctx: Ctx<'js>) -> Result<Promise<'js>> {
        let vm = vm(&ctx)?;
        let call = vm.call(&ctx, "reading a body")?;
        let body = self.rest.body.lock().take();
        // An immediately available first chunk may come from the module itself, so it must not
        // reset the time limits.
        let mut renews_limits = body.is_some();
        let mut body = match body {
            Some(body) => body,
            None => {
                let cursor = self.unread.lock().take().or_else(|| self.origin.rewind());
                let cursor =
                    cursor.ok_or_else(|| Exception::throw_type(&ctx, BODY_CONSUMED_MESSAGE))?;
                cursor.enable_buffering(&BufferBudget::current(&ctx, &vm));
                open(cursor, &call).map_err(|error| Exception::throw_type(&ctx, error.detail()))?
            }
        };
        if body.reader.replace(call.id) != Some(call.id) {
            call.own_body(body.start.lease());
        }
        let rest = self.rest.clone();
        let owner = call.clone();
        let fetched_read = (body.source == BodySource::Fetched).then(|| FetchedRead::start(&call));
        let work = async move {
            let _wait = body
                .wait_kind
                .and_then(|wait_kind| Wait::begin(&owner, wait_kind));
            loop {
                let frame = poll_fn(|cx| {
                    rest.reader.register(cx.waker());
                    if rest.is_cancelled.load(Relaxed) {
                        return Poll::Ready(None);
                    }
                    let polled = std::pin::pin!(body.decoded.frame()).poll(cx);
                    renews_limits |= polled.is_pending();
                    polled
                });
                let frame = match frame.await {
                    None => return Outcome::Null,
                    Some(Ok(frame)) => frame,
                    Some(Err(error)) => {
                        return read_failure(&owner, body.source, Error::from_response_body(error));
                    }
                };
                if let Some(trailers) = frame.trailers_ref() {
                    record_trailers(&owner, body.source, trailers);
                }
                if let Ok(data) = frame.into_data()
                    && !data.is_empty()
                {
                    if renews_limits {
                        owner.record_chunk();
                    }
                    if fetched_read.is_some() {
                        owner.bodies.set_streamed(body.start.leasable());
                    }
                    *rest.body.lock() = Some(body);
                    return Outcome::Bytes(data);
                }
            }
        };
        start_read(&ctx, &vm, &call, self.signal.as_ref(), work)
    }

    /// Makes the running call an owner of the body, because it uses a stream derived from it.
    pub fn share(&self, ctx: Ctx<'js>) -> Result<()> {
        if let Some(call) = &*vm(&ctx)?.current.borrow() {
            call.own_body(self.origin.lease());
        }
        Ok(())
    }

    /// Discards the rest of the body.
    pub fn cancel(&self) {
        self.unread.lock().take();
        self.rest.is_cancelled.store(true, Relaxed);
        self.rest.body.lock().take();
        self.rest.reader.wake();
    }
}

/// The native sink that turns a JavaScript stream into a body.
#[derive(Trace, JsLifetime)]
#[rquickjs::class]
pub struct Sink {
    #[qjs(skip_trace)]
    pub(super) channel: Arc<Channel>,
    /// The invocation that sends the stream. Other requests may also push chunks.
    #[qjs(skip_trace)]
    pub(super) owner: Weak<Call>,
}

/// Resets the time limits of the stream's owner. `current` is the ID of the invocation that pushed
/// the chunk.
fn reset_owner_limits(owner: &Weak<Call>, current: Option<u64>) {
    if let Some(owner) = owner.upgrade() {
        owner.record_chunk();
        if current != Some(owner.id) {
            owner.waker.wake();
        }
    }
}

/// Makes the stream's owner an owner of the fetched body that another call reads for it.
fn subscribe_owner(owner: &Weak<Call>, vm: &Vm<'_>) {
    if let Some(reader) = vm.initiator()
        && Arc::as_ptr(&reader) != owner.as_ptr()
        && let Some(owner) = owner.upgrade()
    {
        owner.own_body(reader.bodies.lease_for_subscriber());
    }
}

impl Sink {
    /// Sends a chunk if the stream [carries broadcasts](Channel::send_broadcast), or else returns it.
    fn send_broadcast(&self, vm: &Vm<'_>, chunk: Bytes) -> Option<Bytes> {
        if !vm.resources.has_channels() {
            return Some(chunk);
        }
        let cause = if vm.is_delivering() {
            ChunkCause::Listener
        } else if vm.initiator().is_some_and(|call| call.has_run_listeners()) {
            ChunkCause::AfterListener
        } else {
            ChunkCause::Other
        };
        let owner = self.owner.upgrade();
        let memory = || Some(owner.as_ref()?.module.socket_buffer());
        let has_data = !chunk.is_empty();
        let unsent = self.channel.send_broadcast(chunk, cause, memory);
        if unsent.is_none()
            && has_data
            && let Some(owner) = owner
        {
            subscribe_owner(&self.owner, vm);
            owner.record_chunk();
        }
        unsent
    }
}

#[rquickjs::methods]
impl Sink {
    /// Sends a chunk if the stream carries broadcasts. Otherwise returns false, for [`Self::push`].
    pub fn offer<'js>(&self, ctx: Ctx<'js>, chunk: Value<'js>) -> Result<bool> {
        let vm = vm(&ctx)?;
        if !vm.is_delivering() {
            return Ok(false);
        }
        let bytes = raw::copy_bytes(&chunk);
        Ok(bytes.is_some_and(|bytes| self.send_broadcast(&vm, bytes.into()).is_none()))
    }

    /// Sends a chunk and returns whether the receiver is still reading. Returns a promise if the
    /// channel is full.
    pub fn push<'js>(&self, ctx: Ctx<'js>, chunk: Value<'js>) -> Result<Value<'js>> {
        let Some(bytes) = raw::copy_bytes(&chunk) else {
            return Err(Exception::throw_type(
                &ctx,
                "the chunks of a body stream must be Uint8Arrays",
            ));
        };
        let vm = vm(&ctx)?;
        let has_data = !bytes.is_empty();
        let mut chunk = self.send_broadcast(&vm, bytes.into());
        if chunk.is_none() {
            return Ok(Value::new_bool(ctx.clone(), true));
        }
        let channel = self.channel.clone();
        let mut noop_cx = Context::from_waker(Waker::noop());
        if let Poll::Ready(is_open) = channel.poll_send(&mut noop_cx, &mut chunk) {
            if is_open && has_data {
                subscribe_owner(&self.owner, &vm);
                reset_owner_limits(
                    &self.owner,
                    vm.current.borrow().as_ref().map(|call| call.id),
                );
            }
            return Ok(Value::new_bool(ctx.clone(), is_open));
        }
        subscribe_owner(&self.owner, &vm);
        let call = vm.call(&ctx, "sending a stream")?;
        let owner = self.owner.clone();
        let current = call.id;
        let work = async move {
            let is_open = poll_fn(|cx| channel.poll_send(cx, &mut chunk)).await;
            if is_open && has_data {
                reset_owner_limits(&owner, Some(current));
            }
            Outcome::Bool(is_open)
        };
        Ok(vm.start(&ctx, &call, work)?.1.into_value())
    }

    /// Returns a promise that resolves when the stream closes, to true if the receiver was dropped
    /// early.
    pub fn left<'js>(&self, ctx: Ctx<'js>) -> Result<Promise<'js>> {
        let vm = vm(&ctx)?;
        let call = vm.call(&ctx, "sending a stream")?;
        let channel = self.channel.clone();
        let work = async move { Outcome::Bool(poll_fn(|cx| channel.poll_closed(cx)).await) };
        Ok(vm.start(&ctx, &call, work)?.1)
    }

    /// Ends the body.
    pub fn close(&self) {
        self.channel.end(Ok(()));
    }

    /// Ends the body with the stream's exception, so that the receiver knows that the body is
    /// incomplete. `message` is the exception as a string. Returns whether the module is at fault.
    pub(crate) fn abort<'js>(
        &self,
        ctx: Ctx<'js>,
        exception: Value<'js>,
        message: Text,
    ) -> Result<bool> {
        let thrown = thrown(&ctx, CaughtError::Value(exception));
        // The receiver has cancelled the stream, or the call has ended.
        if thrown.is_abort() && self.channel.is_closed() {
            self.channel.end(Err(ErrorKind::ClientClosed.into()));
            return Ok(false);
        }
        if let Some(owner) = self.owner.upgrade()
            && let Some(error) = owner.external_cause(&thrown)
        {
            self.channel.end(Err(error));
            return Ok(false);
        }
        // The cause appears in logs and traces.
        let cause = vm(&ctx)?.without_secrets(&message.0).into_owned();
        let error = Error::new(ErrorKind::Module).with_cause(cause);
        self.channel.end(Err(error));
        Ok(true)
    }
}

pub(super) fn install(ctx: &Ctx<'_>) -> Result<()> {
    // The prototypes must exist before the first instance. Modules cannot access these
    // constructors.
    let hidden = Object::new(ctx.clone())?;
    Class::<StreamSource>::define(&hidden)?;
    Class::<Sink>::define(&hidden)
}
