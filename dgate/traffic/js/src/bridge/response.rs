//! The `Response` class (WHATWG Fetch §5.5), and its conversion to and from Rust responses.

use super::body::{BodyCell, OutgoingBody};
use super::body_buffer::{BodyCursor, BodySource};
use super::class::{Init, RequireNew, downcast, instance};
use super::coding::{Coding, EncodeBody};
use super::framing::remove_framing;
use super::headers::{
    HeadersCell, MESSAGE_BYTES, READ_BUFFER_BYTES, headers_object, to_header_map, trailers_of,
};
use super::message::{self, Negotiation, ReceivedResponses, is_bodiless};
use super::prototype::Prototype;
use super::read_to_end::ReadAs;
use super::request::invalid_url_message;
use super::shared_headers::SharedHeaders;
use super::{dropped_headers, grpc};
use crate::engine::forwarding::ForwardingProgress;
use crate::engine::grpc_trailers::{BodyProgress, BodyTrailers};
use crate::engine::invoke::Invoke;
use crate::engine::json_writer::to_json;
use crate::engine::raw;
use crate::engine::raw::native::{self, NativeCall, NativeReturn};
use crate::engine::text::{coerced, text};
use crate::engine::vm::{Vm, vm};
use bytes::Bytes;
use dgate_core::Body;
use dgate_core::grpc::{STATUS, is_grpc};
use http::StatusCode;
use http::header::{
    CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, HeaderValue, LOCATION,
};
use rquickjs::class::Trace;
use rquickjs::function::{Opt, This};
use rquickjs::object::Property;
use rquickjs::{
    Class, Coerced, Ctx, Exception, FromJs, Function, JsLifetime, Object, Result, Value,
};
use std::sync::Arc;
use url::Url;

/// The global class `Response`.
#[derive(Trace, JsLifetime)]
#[rquickjs::class]
pub struct Response<'js> {
    #[qjs(skip_trace)]
    status: u16,
    #[qjs(skip_trace)]
    reason: Option<String>,
    headers: HeadersCell<'js>,
    pub(crate) body: BodyCell<'js>,
    /// The `webSocket` property. Boxed, because it is rarely set.
    pub(crate) socket: Option<Box<Value<'js>>>,
    #[qjs(skip_trace)]
    kind: ResponseKind,
    /// Whether `Content-Encoding` was marked as original. See `coding.rs`.
    #[qjs(skip_trace)]
    has_original_encoding: bool,
    /// The trailers of the gRPC response that this one is, or was created from.
    #[qjs(skip_trace)]
    trailers: Option<Arc<BodyTrailers>>,
    /// The number of the `ctx.next` call whose response this one is, or was created from.
    #[qjs(skip_trace)]
    call_number: Option<u32>,
    /// The option `encodeBody`, which only applies to Workers.
    #[qjs(skip_trace)]
    encode_body: EncodeBody,
}

/// The origin of a response.
#[derive(Clone)]
enum ResponseKind {
    /// Created with `new Response()` or a static method.
    Constructed,
    /// `Response.error()`
    Error,
    /// `fetch`
    Fetched { url: String, redirected: bool },
    /// The gateway's response in `ctx.response`.
    Original,
}

impl<'js> Response<'js> {
    /// Wraps the proxied response for `ctx.response`.
    #[inline]
    pub(crate) fn original(
        status: StatusCode,
        mut headers: HeaderMap,
        body: Option<BodyCursor>,
    ) -> Self {
        let body = if is_bodiless(status.as_u16()) {
            None
        } else {
            body
        };
        let coding = Coding::mark(&mut headers);
        Self {
            kind: ResponseKind::Original,
            has_original_encoding: coding.is_some(),
            ..Self::from_parts(
                status.as_u16(),
                headers,
                BodyCell::from_received(body, coding),
            )
        }
    }

    /// Like [`Self::charged`], for a response that has just arrived.
    #[inline]
    pub(crate) fn charged_on_arrival(mut self, ctx: &Ctx<'js>, vm: &Vm<'js>) -> Result<Self> {
        let Some(memory) = vm.exempt_messages.take() else {
            return self.charged(ctx);
        };
        self.headers.set_memory(Some(memory));
        Ok(self)
    }

    /// Charges a response that JavaScript is about to get to the memory limit.
    #[inline]
    fn charged(mut self, ctx: &Ctx<'js>) -> Result<Self> {
        let received_size = match &self.kind {
            ResponseKind::Fetched { url, .. } => READ_BUFFER_BYTES + url.len(),
            ResponseKind::Original => READ_BUFFER_BYTES,
            ResponseKind::Constructed | ResponseKind::Error => 0,
        };
        let reason_size = self.reason.as_ref().map_or(0, String::len);
        self.headers
            .charge(ctx, MESSAGE_BYTES + received_size + reason_size)?;
        Ok(self)
    }

    /// Whether this is the original `ctx.response`.
    pub(crate) fn is_original(&self) -> bool {
        matches!(self.kind, ResponseKind::Original)
    }

    /// Whether this is a 101 response with a `webSocket` object.
    pub(crate) fn opens_socket(&self) -> bool {
        self.socket.is_some() && self.status == 101
    }

    /// Whether the module read the empty body of a HEAD response. A body derived from it would not
    /// match the GET body.
    pub(crate) fn has_read_head_body(&self, negotiation: &Negotiation) -> bool {
        negotiation.is_head && self.body.was_read_while_absent()
    }

    /// A response returned by `fetch`.
    pub(crate) fn fetched(
        response: dgate_core::Response,
        url: String,
        redirected: bool,
        source: BodySource,
    ) -> Self {
        let (mut parts, body) = response.into_parts();
        let mut body = BodyCursor::fetched(body, source);
        if is_bodiless(parts.status.as_u16()) {
            body = None;
        }
        let coding = Coding::mark(&mut parts.headers);
        if body.is_some() && coding.is_some() {
            // The module reads the decompressed body, so these headers do not apply. `message.rs`
            // restores the coding for the client.
            parts.headers.remove(CONTENT_ENCODING);
            parts.headers.remove(CONTENT_LENGTH);
        }
        let body = BodyCell::from_received(body, coding);
        let call_number = match source {
            BodySource::Service(number) => Some(number),
            _ => None,
        };
        Self {
            kind: ResponseKind::Fetched { url, redirected },
            call_number,
            ..Self::from_parts(parts.status.as_u16(), parts.headers, body)
        }
    }

    /// Like [`Self::fetched`], but does not decompress the body.
    pub(super) fn undecoded(response: dgate_core::Response) -> Self {
        let (parts, body) = response.into_parts();
        let body = BodyCell::from_received(BodyCursor::fetched(body, BodySource::Fetched), None);
        Self {
            encode_body: EncodeBody::Manual,
            ..Self::from_parts(parts.status.as_u16(), parts.headers, body)
        }
    }

    /// Returns the gateway's response to Rust.
    pub(crate) fn return_to_gateway(
        &mut self,
        ctx: &Ctx<'js>,
        vm: &Vm<'js>,
        negotiation: &Negotiation,
    ) -> Result<(StatusCode, SharedHeaders, Body)> {
        let status = self.checked_status(ctx)?;
        self.headers.compare_with_snapshot(|original, headers| {
            dropped_headers::check_response(vm, original, headers)
        });
        let mut headers = self.headers.share_with_framing(self.has_original_encoding);
        // The hook may have changed the status to one without a body, or the reverse.
        let bodiless = is_bodiless(self.status);
        let is_body_absent = self.body.is_null();
        let keeps_length =
            is_body_absent && (self.status == 304 || negotiation.is_head && !bodiless);
        headers.has_wrong_length = !keeps_length
            && (bodiless
                || is_body_absent && headers.content_length().is_some_and(|length| length != "0"));
        let mut body = if bodiless {
            Body::empty()
        } else {
            self.body
                .take(ctx)?
                .into_response_body(ctx, vm, headers.current())?
        };
        grpc::apply_edits(self.trailers.as_deref(), &mut body);
        Ok((status, headers, body))
    }

    /// Converts a response for Rust. Its headers are [copied](super::shared_headers) unless `this`
    /// is the last reference to it.
    pub(crate) fn send(
        this: Class<'js, Self>,
        ctx: &Ctx<'js>,
        vm: &Vm<'js>,
        negotiation: &Negotiation,
    ) -> Result<dgate_core::Response> {
        let mut response = this.try_borrow_mut()?;
        if matches!(response.kind, ResponseKind::Error) {
            return Err(Exception::throw_type(
                ctx,
                "Response.error() cannot be sent",
            ));
        }
        let status = response.checked_status(ctx)?;
        if let Some(number) = response.call_number {
            update_progress(vm, |progress| progress.returned_head = Some(number));
        }
        if response.socket.is_some() {
            return Ok(response.switching_protocols());
        }
        let body = response.body.take(ctx)?;
        let headers = response.headers.share();
        let trailers = response.trailers.take();
        let encode_body = response.encode_body;
        drop(response);
        drop(this);
        let headers = Arc::unwrap_or_clone(headers);
        dropped_headers::check_new_response(vm, status, &headers);
        let is_new_body = !matches!(body, OutgoingBody::Native(_) | OutgoingBody::Decoded(_));
        let mut native_response =
            message::response(ctx, vm, negotiation, status, headers, body, encode_body)?;
        if !is_new_body {
            grpc::apply_edits(trailers.as_deref(), native_response.body_mut());
        } else if let Some(call) = &*vm.current.borrow() {
            grpc::add_trailers(call, trailers, &mut native_response);
        }
        Ok(native_response)
    }

    /// Builds the 101 response for a `webSocket`. `builtins/socket` adds the handshake headers.
    #[cold]
    fn switching_protocols(&self) -> dgate_core::Response {
        let mut response = dgate_core::Response::new(Body::empty());
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        *response.headers_mut() = self.headers.with(Clone::clone);
        remove_framing(response.headers_mut());
        response
    }

    /// Starts to follow the trailers of a gRPC response. This is done on the first access to the
    /// body, so that other hooks do not pay for it.
    fn follow_trailers(&mut self) {
        if self.trailers.is_none() && self.headers.with(is_grpc) {
            self.trailers = self.body.trailers();
            self.share_trailers_with_headers();
        }
    }

    /// Lets a response that is created with these headers find the trailers.
    fn share_trailers_with_headers(&self) {
        if self.trailers.is_some()
            && let HeadersCell::Object(headers) = &self.headers
            && let Ok(mut headers) = headers.try_borrow_mut()
        {
            headers.trailers.clone_from(&self.trailers);
        }
    }

    /// Takes over the trailers of the `Response` that was passed as the options of this one, even
    /// if its body has not been accessed yet.
    fn inherit_trailers(&mut self, options: &Value<'js>) {
        if let Some(source) = as_response(options)
            && let Ok(mut source) = source.try_borrow_mut()
        {
            source.follow_trailers();
            self.trailers.clone_from(&source.trailers);
        }
        // A received body has its own trailers.
        if self.trailers.is_some()
            && let Some(trailers) = self.body.trailers()
        {
            self.trailers = Some(trailers);
        }
    }

    /// Records that the handler uses the body of a `ctx.next` call.
    fn note_read(&self, ctx: &Ctx<'js>) -> Result<()> {
        let Some(number) = self.call_number else {
            return Ok(());
        };
        update_progress(&*vm(ctx)?, |progress| {
            let mut results = progress.results.iter_mut();
            if let Some(result) = results.find(|result| result.number == number) {
                result.was_read = true;
            }
        });
        Ok(())
    }

    fn checked_status(&self, ctx: &Ctx<'js>) -> Result<StatusCode> {
        StatusCode::from_u16(self.status)
            .map_err(|_| Exception::throw_range(ctx, "the status must be 200–599"))
    }

    fn from_parts(status: u16, headers: HeaderMap, body: BodyCell<'js>) -> Self {
        Self {
            status,
            reason: None,
            headers: HeadersCell::new(headers),
            body,
            socket: None,
            kind: ResponseKind::Constructed,
            has_original_encoding: false,
            trailers: None,
            call_number: None,
            encode_body: EncodeBody::Automatic,
        }
    }

    /// Sets the body of a new response. If the module copied a bodiless status such as 304 from a
    /// received response, the body is ignored instead of rejected, so a module can rewrite every
    /// response.
    fn set_body(
        &mut self,
        ctx: &Ctx<'js>,
        body: BodyCell<'js>,
        kind: Option<HeaderValue>,
    ) -> Result<()> {
        if !is_bodiless(self.status) {
            self.body = body;
            if let Some(kind) = kind {
                self.headers.set_if_absent(CONTENT_TYPE, kind);
            }
        } else if !body.is_empty() && !ReceivedResponses::has_status(&*vm(ctx)?, self.status) {
            let message = format!("a response with status {} has no body", self.status);
            return Err(Exception::throw_type(ctx, &message));
        }
        Ok(())
    }

    /// Creates a response without a body from a `ResponseInit`.
    fn init(ctx: &Ctx<'js>, init: Opt<Value<'js>>) -> Result<Self> {
        let init = Init::new(ctx, "Response", init.0)?;
        let mut response = Self::from_parts(200, HeaderMap::new(), BodyCell::default());
        if let Some(value) = init.get("status")? {
            // Only status 101 needs the `webSocket` lookup.
            if value.as_number() == Some(101.0) {
                response.socket = socket_from_init(ctx, &init)?;
            }
            response.status = match response.socket {
                Some(_) => 101,
                None => status(ctx, &value)?,
            };
        }
        if let Some(reason) = init.get("statusText")? {
            let reason = coerced(ctx, &reason)?;
            if reason
                .chars()
                .any(|c| (c.is_control() && c != '\t') || c > '\u{ff}')
            {
                return Err(Exception::throw_type(
                    ctx,
                    "statusText must be a reason phrase",
                ));
            }
            response.reason = Some(reason);
        }
        if let Some(headers) = init.get("headers")? {
            response.headers = HeadersCell::new(to_header_map(ctx, &headers)?);
            response.trailers = trailers_of(&headers);
        }
        if let Some(source) = init.0.as_ref().and_then(downcast::<Response<'js>>) {
            let source = source.try_borrow()?;
            response.call_number = source.call_number;
            response.encode_body = source.encode_body;
        } else if init.0.is_some()
            && vm(ctx)?.runs_worker() != Some(false)
            && let Some(value) = init.get("encodeBody")?
        {
            response.encode_body = match coerced(ctx, &value)?.as_str() {
                "automatic" => EncodeBody::Automatic,
                "manual" => EncodeBody::Manual,
                _ => {
                    let message = "encodeBody must be `automatic` or `manual`";
                    return Err(Exception::throw_type(ctx, message));
                }
            };
        }
        Ok(response)
    }
}

/// Changes what the running handler remembers about its `ctx.next` calls.
fn update_progress(vm: &Vm<'_>, change: impl FnOnce(&mut ForwardingProgress)) {
    let current = vm.current.borrow();
    if let Some(call) = &*current
        && let Some(forwarding) = &mut *call.forwarding.lock()
        && let Some(progress) = forwarding.progress.as_deref_mut()
    {
        change(progress);
    }
}

fn status<'js>(ctx: &Ctx<'js>, value: &Value<'js>) -> Result<u16> {
    let number = Coerced::<f64>::from_js(ctx, value.clone())?.0.trunc();
    if (200.0..=599.0).contains(&number)
        || number == 101.0 && ReceivedResponses::has_status(&*vm(ctx)?, 101)
    {
        return Ok(number as u16);
    }
    if number == 101.0 {
        let message = "the status must be 200–599, or 101 with a `webSocket`";
        return Err(Exception::throw_range(ctx, message));
    }
    Err(Exception::throw_range(ctx, "the status must be 200–599"))
}

/// Reads and validates `ResponseInit.webSocket`.
#[cold]
fn socket_from_init<'js>(ctx: &Ctx<'js>, init: &Init<'js>) -> Result<Option<Box<Value<'js>>>> {
    // The getter would create an object for a service's socket, which most modules never use.
    if let Some(source) = init.0.as_ref().and_then(downcast::<Response<'js>>) {
        return Ok(source.try_borrow()?.socket.clone());
    }
    let Some(socket) = init.get("webSocket")?.filter(|value| !value.is_null()) else {
        return Ok(None);
    };
    let is_socket: bool = socket_function(ctx, "isSocket")?.invoke((socket.clone(),))?;
    if !is_socket {
        return Err(Exception::throw_type(
            ctx,
            "`webSocket` must be a WebSocket",
        ));
    }
    Ok(Some(Box::new(socket)))
}

/// Returns a function exported by `builtins/socket/socket.ts`.
pub(crate) fn socket_function<'js>(ctx: &Ctx<'js>, name: &str) -> Result<Function<'js>> {
    let load = vm(ctx)?.glue()?.load.clone();
    let exports: Object = load.invoke(("dgate:socket/socket",))?;
    exports.get(name)
}

impl<'js> Response<'js> {
    /// Adds the members below to the prototype.
    pub(super) fn define_natives(ctx: &Ctx<'js>) -> Result<()> {
        let prototype = Prototype::new::<Self>(ctx)?;
        prototype.method("text", 0, |call| Self::read(call, ReadAs::Text))?;
        prototype.method("json", 0, |call| Self::read(call, ReadAs::Json))?;
        prototype.method("arrayBuffer", 0, |call| Self::read(call, ReadAs::Buffer))?;
        prototype.method("bytes", 0, |call| Self::read(call, ReadAs::Bytes))?;
        let set_status = Function::new(ctx.clone(), Self::set_status)?;
        prototype.accessor("status", Self::get_status, set_status)?;
        prototype.getter("statusText", Self::get_status_text)?;
        prototype.getter("ok", Self::get_ok)?;
        prototype.getter("body", Self::get_body)?;
        prototype.getter("headers", Self::get_headers)
    }

    /// Adds `Response.json` to the global class.
    pub(super) fn define_statics(ctx: &Ctx<'js>) -> Result<()> {
        let class: Object = ctx.globals().get("Response")?;
        let json = native::function(ctx, 1, Self::from_json)?;
        class.prop("json", Property::from(json).writable().configurable())
    }

    /// `Response.json(data, init)`
    fn from_json(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
        const JSON: HeaderValue = HeaderValue::from_static("application/json");
        let ctx = call.ctx();
        let [data] = call.arguments()?;
        let Some(json) = to_json(ctx, &data)? else {
            return Err(Exception::throw_type(ctx, "the value has no JSON form"));
        };
        let init = call.optional(1);
        let mut response = Self::init(ctx, Opt(init))?;
        let body = BodyCell::bytes(ctx, Bytes::from(json))?;
        response.set_body(ctx, body, Some(JSON))?;
        let response = instance(&*vm(ctx)?, |glue| &glue.response, response.charged(ctx)?)?;
        Ok(NativeReturn::shared(&response))
    }

    /// `text()`, `json()`, `arrayBuffer()` and `bytes()`
    fn read(call: &NativeCall<'_, 'js>, read_as: ReadAs) -> Result<NativeReturn<'js>> {
        let mut this = call.this::<Self>()?.try_borrow_mut()?;
        this.follow_trailers();
        this.note_read(call.ctx())?;
        let promise = this.body.read(call.ctx(), read_as)?;
        Ok(NativeReturn::shared(&promise))
    }

    fn get_status(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
        NativeReturn::new(call.ctx(), call.this::<Self>()?.try_borrow()?.status)
    }

    /// `status = …`: only for `ctx.response`. `statusText` is read-only for all responses.
    fn set_status(this: This<Class<'js, Self>>, ctx: Ctx<'js>, value: Value<'js>) -> Result<()> {
        let mut this = this.0.try_borrow_mut()?;
        if !this.is_original() {
            return Err(Exception::throw_type(
                &ctx,
                "the status of this response is read-only: create a new Response",
            ));
        }
        this.status = status(&ctx, &value)?;
        Ok(())
    }

    fn get_status_text(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
        NativeReturn::new(call.ctx(), call.this::<Self>()?.try_borrow()?.status_text())
    }

    fn status_text(&self) -> &str {
        match (&self.reason, &self.kind) {
            (Some(reason), _) => reason,
            (None, ResponseKind::Fetched { .. } | ResponseKind::Original) => {
                StatusCode::from_u16(self.status)
                    .ok()
                    .and_then(|status| status.canonical_reason())
                    .unwrap_or("")
            }
            _ => "",
        }
    }

    fn get_ok(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
        let status = call.this::<Self>()?.try_borrow()?.status;
        NativeReturn::new(call.ctx(), (200..300).contains(&status))
    }

    fn get_body(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
        let mut this = call.this::<Self>()?.try_borrow_mut()?;
        this.follow_trailers();
        this.note_read(call.ctx())?;
        Ok(NativeReturn::shared(&this.body.stream(call.ctx())?))
    }

    fn get_headers(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
        let mut this = call.this::<Self>()?.try_borrow_mut()?;
        let headers = NativeReturn::shared(this.headers.object(call.ctx())?);
        this.share_trailers_with_headers();
        Ok(headers)
    }
}

#[rquickjs::methods]
impl<'js> Response<'js> {
    /// `new Response(body, init)`
    #[qjs(constructor)]
    pub(crate) fn new(
        ctx: Ctx<'js>,
        _: RequireNew,
        body: Opt<Value<'js>>,
        init: Opt<Value<'js>>,
    ) -> Result<Self> {
        let mut response = Self::init(&ctx, Opt(init.0.clone()))?;
        if let Some(body) = &body.0
            && !body.is_null()
            && !body.is_undefined()
        {
            let (body, kind) = BodyCell::init(&ctx, body)?;
            response.set_body(&ctx, body, kind)?;
        }
        if let Some(options) = &init.0 {
            response.inherit_trailers(options);
        }
        response.charged(&ctx)
    }

    /// `Response.redirect(url, status)`
    #[qjs(static, rename = "redirect")]
    pub fn from_redirect(ctx: Ctx<'js>, url: Value<'js>, status: Opt<Value<'js>>) -> Result<Self> {
        let location: String = Url::parse(&coerced(&ctx, &url)?)
            .map_err(|e| Exception::throw_type(&ctx, &invalid_url_message(e)))?
            .into();
        let status = match status.0.filter(|s| !s.is_undefined()) {
            Some(status) => Coerced::<f64>::from_js(&ctx, status)?.0,
            None => 302.0,
        };
        let status = [301u16, 302, 303, 307, 308]
            .into_iter()
            .find(|s| f64::from(*s) == status)
            .ok_or_else(|| {
                Exception::throw_range(
                    &ctx,
                    "the status of a redirect must be 301, 302, 303, 307 or 308",
                )
            })?;
        let mut headers = HeaderMap::new();
        let location = HeaderValue::from_bytes(location.as_bytes())
            .map_err(|_| Exception::throw_type(&ctx, "the URL is not a valid header value"))?;
        headers.insert(LOCATION, location);
        Self::from_parts(status, headers, BodyCell::default()).charged(&ctx)
    }

    /// `Response.error()`
    #[qjs(static, rename = "error")]
    pub fn network_error(ctx: Ctx<'js>) -> Result<Self> {
        let response = Self {
            kind: ResponseKind::Error,
            ..Self::from_parts(0, HeaderMap::new(), BodyCell::default())
        };
        response.charged(&ctx)
    }

    /// `type`
    #[qjs(get, rename = "type", enumerable, configurable)]
    pub fn kind(&self) -> &'static str {
        match self.kind {
            ResponseKind::Constructed | ResponseKind::Original => "default",
            ResponseKind::Error => "error",
            ResponseKind::Fetched { .. } => "basic",
        }
    }

    /// `url`, without a fragment
    #[qjs(get, rename = "url", enumerable, configurable)]
    pub fn url(&self) -> String {
        match &self.kind {
            ResponseKind::Fetched { url, .. } => {
                url.split('#').next().unwrap_or_default().to_owned()
            }
            _ => String::new(),
        }
    }

    /// `redirected`
    #[qjs(get, rename = "redirected", enumerable, configurable)]
    pub fn redirected(&self) -> bool {
        matches!(
            self.kind,
            ResponseKind::Fetched {
                redirected: true,
                ..
            }
        )
    }

    /// `webSocket`: for a service's 101 response, it is created on first access.
    #[qjs(get, rename = "webSocket", configurable)]
    pub fn web_socket(this: This<Class<'js, Self>>, ctx: Ctx<'js>) -> Result<Value<'js>> {
        let response = this.0.try_borrow()?;
        if let Some(socket) = &response.socket {
            return Ok(Value::clone(socket));
        }
        if response.status != 101 {
            return Ok(Value::new_null(ctx));
        }
        drop(response);
        let socket: Value = socket_function(&ctx, "claimed")?.invoke((this.0.clone(),))?;
        if !socket.is_null() {
            this.0.try_borrow_mut()?.socket = Some(Box::new(socket.clone()));
        }
        Ok(socket)
    }

    /// `trailers`: those of a gRPC response whose body has ended, or else null.
    #[qjs(get, rename = "trailers", configurable)]
    pub fn get_trailers(&mut self, ctx: Ctx<'js>) -> Result<Value<'js>> {
        self.follow_trailers();
        let progress = self.trailers.as_deref().map(BodyTrailers::progress);
        if let Some(BodyProgress::Ended(trailers)) = progress {
            let object = headers_object(&ctx, trailers)?;
            object
                .try_borrow_mut()?
                .edited_trailers
                .clone_from(&self.trailers);
            return Ok(object.into_value());
        }
        // A call that fails before its first message has a *trailers-only* response, whose headers
        // are its trailers.
        if self.body.is_null() && self.headers.with(|headers| headers.contains_key(STATUS)) {
            return Ok(self.headers.object(&ctx)?.clone().into_value());
        }
        Ok(Value::new_null(ctx))
    }

    /// `trailers = …`: lets a module shadow the built-in property, except with a value that it may
    /// expect a gRPC client to receive.
    #[qjs(set, rename = "trailers")]
    pub fn set_trailers(&self, this: This<Object<'js>>, value: Value<'js>) -> Result<()> {
        if value.is_object() && self.headers.with(is_grpc) {
            return Err(Exception::throw_type(
                value.ctx(),
                "the trailers of a gRPC response cannot be replaced: read the body, and then call `set` or `delete` on `response.trailers`",
            ));
        }
        let property = Property::from(value).writable().enumerable().configurable();
        this.0.prop("trailers", property)
    }

    /// `bodyUsed`
    #[qjs(get, rename = "bodyUsed", enumerable, configurable)]
    pub fn body_used(&self, ctx: Ctx<'js>) -> Result<bool> {
        self.body.used(&ctx)
    }

    /// `clone()`
    #[qjs(rename = "clone")]
    pub fn duplicate(&mut self, ctx: Ctx<'js>) -> Result<Self> {
        if self.socket.is_some() {
            return Err(Exception::throw_type(
                &ctx,
                "a response with a `webSocket` cannot be cloned",
            ));
        }
        let (reason, kind) = match &self.kind {
            // A clone of `ctx.response` is a normal response.
            ResponseKind::Original => (
                Some(self.status_text().to_owned()),
                ResponseKind::Constructed,
            ),
            kind => (self.reason.clone(), kind.clone()),
        };
        self.follow_trailers();
        let copy = Self {
            reason,
            encode_body: self.encode_body,
            kind,
            trailers: self.trailers.clone(),
            call_number: self.call_number,
            ..Self::from_parts(
                self.status,
                self.headers.with(Clone::clone),
                self.body.tee(&ctx)?,
            )
        };
        copy.charged(&ctx)
    }
}

/// Converts the result of a request handler into a response (`docs/functions/modules.md`).
pub(crate) fn from_value<'js>(
    ctx: &Ctx<'js>,
    vm: &Vm<'js>,
    value: Value<'js>,
    negotiation: &Negotiation,
) -> Result<dgate_core::Response> {
    if let Some(response) = as_response(&value).cloned() {
        drop(value);
        return Response::send(response, ctx, vm, negotiation);
    }
    let (kind, body) = if let Some(string) = value.as_string() {
        ("text/plain;charset=UTF-8", text(string)?.into())
    } else if value.is_undefined() {
        return Err(Exception::throw_type(
            ctx,
            "requestHandler returned nothing: return a Response",
        ));
    } else if let Some(json) = to_json(ctx, &value)? {
        ("application/json", json)
    } else {
        return Err(Exception::throw_type(
            ctx,
            "requestHandler returned a value that has no JSON form: return a Response, a string or a JSON value",
        ));
    };
    let mut response = dgate_core::Response::new(Body::from(body));
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    Ok(response)
}

/// Whether a response was created with `encodeBody: "manual"`.
pub(crate) fn is_encoded_manually<'js>(response: Class<'js, Response<'js>>) -> Result<bool> {
    Ok(response.try_borrow()?.encode_body == EncodeBody::Manual)
}

/// Downcasts a value to a `Response`.
pub(crate) fn as_response<'a, 'js>(value: &'a Value<'js>) -> Option<&'a Class<'js, Response<'js>>> {
    raw::object(value).and_then(downcast)
}
