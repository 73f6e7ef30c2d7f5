//! The `Request` class (WHATWG Fetch §5.4), and its conversion to and from Rust requests.

use super::body::{BodyCell, OutgoingBody};
use super::body_buffer::BodySource;
use super::budget::BufferBudget;
use super::class::{FastThis, Init, RequireNew, downcast};
use super::coding::{Coding, set_original_encoding_flag};
use super::framing::{self, remove_framing};
use super::headers::{HeadersCell, MESSAGE_BYTES, to_header_map};
use super::incoming::{Incoming, RequestHead, absolute_url};
use super::prototype::Prototype;
use super::read_to_end::ReadAs;
use super::shared_headers::SharedHeaders;
use super::{cf, dropped_headers, message, signal};
use crate::engine::channel::BodyReceiver;
use crate::engine::message_memory::MessageMemory;
use crate::engine::raw;
use crate::engine::raw::native::{NativeCall, NativeReturn};
use crate::engine::text::coerced;
use crate::engine::vm::{Vm, vm};
use dgate_core::Body;
use dgate_core::authenticate::{X_CONSUMER_USERNAME, claims_identity};
use dgate_core::content::declared_length;
use dgate_core::exchange::WeakExchange;
use dgate_core::transform::declare_empty_body;
use http::header::{CONTENT_TYPE, HOST, HeaderMap, HeaderName, HeaderValue, TE, UPGRADE};
use http::{Method, Uri};
use rquickjs::class::Trace;
use rquickjs::function::{Opt, This};
use rquickjs::object::Property;
use rquickjs::{Class, Ctx, Exception, JsLifetime, Object, Promise, Result, Value};
use std::sync::Arc;
use url::Url;

/// Maximum declared length of a request body that is buffered for repeated `ctx.next` calls.
const MAX_REPLAYED_BODY: u64 = 1024 * 1024;

/// The global class `Request`.
#[derive(Trace, JsLifetime)]
#[rquickjs::class]
pub struct Request<'js> {
    #[qjs(skip_trace)]
    pub(crate) method: Method,
    #[qjs(skip_trace)]
    url: RequestUrl,
    headers: HeadersCell<'js>,
    pub(super) body: BodyCell<'js>,
    signal: Option<Value<'js>>,
    #[qjs(skip_trace)]
    redirect: Redirect,
    /// The client's exchange. Set for the incoming request and requests derived from it.
    #[qjs(skip_trace)]
    client: Option<WeakExchange>,
    /// See [`Incoming::is_body_unavailable`]. Such a request cannot be sent.
    #[qjs(skip_trace)]
    is_body_unavailable: bool,
    /// Whether the request was created without a header list. It then gets the consumer's identity
    /// headers when it replaces the client's request.
    #[qjs(skip_trace)]
    pub(super) inherits_identity: bool,
    /// Whether `Content-Encoding` was marked as original. See `coding.rs`.
    #[qjs(skip_trace)]
    has_original_encoding: bool,
    /// Set for a `fetch` handler's request and requests derived from it.
    #[qjs(skip_trace)]
    pub(super) origin_handler: Option<Arc<OriginHandler>>,
}

/// Identifies the `fetch` handler that received a request, or the request it was derived from.
pub(super) struct OriginHandler {
    /// The ID of the handler's invocation.
    pub(super) call: u64,
    url: String,
}

impl OriginHandler {
    pub(super) fn has_same_host(&self, url: &str) -> bool {
        let host = |url| {
            Url::parse(url)
                .ok()
                .map(|url| (url.host().map(|host| host.to_owned()), url.port()))
        };
        self.url == url
            || host(&*self.url).is_some_and(|handler_host| Some(handler_host) == host(url))
    }
}

/// How `fetch` handles redirects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Redirect {
    #[default]
    Follow,
    Error,
    Manual,
}

/// An absolute URL. For the incoming request, it is assembled only when accessed.
enum RequestUrl {
    Text(String),
    /// Already parsed, for `fetch`.
    Url(Url),
    Origin {
        https: bool,
        uri: Uri,
    },
}

/// The data that `fetch` sends.
pub(crate) struct Outgoing<'js> {
    pub(crate) method: Method,
    pub(crate) url: Url,
    pub(crate) headers: HeaderMap,
    /// The `Host` header, which is not among `headers`.
    pub(crate) host: Option<HeaderValue>,
    pub(crate) body: OutgoingBody<'js>,
    pub(crate) redirect: Redirect,
    /// For an upgrade: the client's exchange, if this request derives from the incoming one, and
    /// the requested protocol.
    pub(crate) upgrade: Option<(Option<WeakExchange>, HeaderValue)>,
}

/// A request that JavaScript created to replace the client's request.
pub(crate) struct ReplacementRequest {
    pub(crate) method: Method,
    pub(crate) uri: Uri,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Body,
}

/// The parts taken from a JavaScript `Request` in order to send it.
struct RequestParts<'js> {
    method: Method,
    url: String,
    /// See [`super::shared_headers`].
    headers: Arc<HeaderMap>,
    inherits_identity: bool,
    body: OutgoingBody<'js>,
}

impl<'js> Request<'js> {
    fn without_body(method: Method, url: RequestUrl, headers: HeaderMap) -> Self {
        Self {
            method,
            url,
            headers: HeadersCell::new(headers),
            body: BodyCell::default(),
            signal: None,
            redirect: Redirect::Follow,
            client: None,
            is_body_unavailable: false,
            has_original_encoding: false,
            origin_handler: None,
            inherits_identity: false,
        }
    }

    /// Charges a request that JavaScript has created to the memory limit.
    fn charged(mut self, ctx: &Ctx<'js>) -> Result<Self> {
        let url_size = match &self.url {
            RequestUrl::Text(text) => text.len(),
            RequestUrl::Url(url) => url.as_str().len(),
            RequestUrl::Origin { .. } => 0,
        };
        let size = MESSAGE_BYTES + self.method.as_str().len() + url_size;
        self.headers.charge(ctx, size)?;
        Ok(self)
    }

    /// Shares the charge of the `ctx` that the client's request comes from.
    #[inline]
    pub(super) fn set_memory(&mut self, memory: Option<MessageMemory>) {
        self.headers.set_memory(memory);
    }

    /// Associates the request with the `fetch` handler that has this invocation ID.
    pub(super) fn set_handler(&mut self, call: u64) {
        let url = self.href();
        self.origin_handler = Some(Arc::new(OriginHandler { call, url }));
    }

    /// Copies the client's request without its body. Returns `None` for any other request.
    pub(super) fn head(&self) -> Option<ReplacementRequest> {
        let uri = self.target()?;
        let mut headers = self.header_map();
        super::coding::set_original_encoding_flag(&mut headers, false);
        Some(ReplacementRequest {
            method: self.method.clone(),
            uri: uri.clone(),
            headers,
            body: Body::empty(),
        })
    }

    /// Whether the request needs the client's body, which its hook does not have.
    pub(super) fn lacks_body(&self) -> bool {
        self.is_body_unavailable && !matches!(self.method, Method::GET | Method::HEAD)
    }

    /// Converts this request for `ctx.next`. The client's body is buffered for a repeated call if
    /// the memory budget allows. A modifier's body is always buffered, because the message that the
    /// hook is modifying still needs it.
    pub(super) fn into_forwarded(
        mut self,
        ctx: &Ctx<'js>,
        vm: &Vm<'js>,
        original: &Self,
    ) -> Result<ReplacementRequest> {
        let parts = self.take_parts(ctx)?;
        drop(self);
        // Reuse an unchanged target, because parsing would normalize it.
        let unchanged = original.target().filter(|_| parts.url == original.href());
        original.replace_with(ctx, vm, parts, unchanged, |body| {
            let (OutgoingBody::Native(cursor) | OutgoingBody::Decoded(cursor)) = body else {
                return;
            };
            let is_replayable = matches!(body, OutgoingBody::Native(_))
                && http_body::Body::size_hint(cursor).lower() <= MAX_REPLAYED_BODY;
            if is_replayable
                || matches!(cursor.source(), BodySource::Request | BodySource::Response)
            {
                cursor.enable_buffering(&BufferBudget::current(ctx, vm));
            }
        })
    }

    /// The request target, if this is the client's request.
    fn target(&self) -> Option<&Uri> {
        match &self.url {
            RequestUrl::Origin { uri, .. } => Some(uri),
            _ => None,
        }
    }

    /// The query, without the question mark.
    pub(super) fn query(&self) -> &str {
        let query = match &self.url {
            RequestUrl::Origin { uri, .. } => uri.query(),
            RequestUrl::Url(url) => url.query(),
            RequestUrl::Text(url) => {
                let url = url.split_once('#').map_or(url.as_str(), |(url, _)| url);
                url.split_once('?').map(|(_, query)| query)
            }
        };
        query.unwrap_or("")
    }

    /// Wraps the client's request for a hook.
    #[inline]
    pub(super) fn from_incoming(incoming: Incoming, client: WeakExchange) -> Self {
        let RequestHead {
            method,
            uri,
            mut headers,
            https,
        } = Arc::unwrap_or_clone(incoming.head);
        let coding = Coding::mark(&mut headers);
        let has_original_encoding = coding.is_some();
        let body = if incoming.is_body_sent {
            BodyCell::sent()
        } else {
            BodyCell::from_received(incoming.body, coding)
        };
        Self {
            method,
            url: RequestUrl::Origin { https, uri },
            headers: HeadersCell::new(headers),
            has_original_encoding,
            body,
            signal: None,
            // If the module passes this request to `fetch`, redirects must not be followed, because
            // the client needs to receive them along with their cookies.
            redirect: Redirect::Manual,
            client: Some(client),
            is_body_unavailable: incoming.is_body_unavailable,
            origin_handler: None,
            inherits_identity: false,
        }
    }

    /// Creates a request with an absolute URL.
    #[cfg(feature = "testing")]
    pub(crate) fn from_parts(
        method: Method,
        url: String,
        headers: HeaderMap,
        body: BodyCell<'js>,
    ) -> Self {
        let mut request = Self::without_body(method, RequestUrl::Text(url), headers);
        request.body = body;
        request
    }

    /// Copies the request with a different URL and no body.
    fn copy(&self, url: RequestUrl) -> Self {
        let mut copy = Self::without_body(self.method.clone(), url, self.header_map());
        copy.signal = self.signal.clone();
        copy.client = self.client.clone();
        copy.redirect = self.redirect;
        copy.is_body_unavailable = self.is_body_unavailable;
        copy.inherits_identity = self.inherits_identity;
        copy.origin_handler.clone_from(&self.origin_handler);
        copy
    }

    /// `new Request(input, init)`.
    pub(crate) fn construct(
        ctx: &Ctx<'js>,
        input: Value<'js>,
        init: Option<Value<'js>>,
    ) -> Result<Self> {
        let init = Init::new(ctx, "Request", init)?;
        let other = raw::object(&input).and_then(as_request);
        let mut request = match &other {
            Some(other) => {
                let other = other.try_borrow()?;
                other.copy(match &other.url {
                    RequestUrl::Url(url) => RequestUrl::Url(url.clone()),
                    _ => RequestUrl::Text(other.href()),
                })
            }
            None => {
                let url = parse(ctx, &coerced(ctx, &input)?)?;
                let mut request =
                    Self::without_body(Method::GET, RequestUrl::Url(url), HeaderMap::new());
                request.inherits_identity = true;
                request
            }
        };
        if let Some(value) = init.get("method")? {
            request.method = method(ctx, &value)?;
        }
        if let Some(value) = init.get("headers")? {
            request.headers = HeadersCell::new(to_header_map(ctx, &value)?);
            request.inherits_identity = false;
        }
        if let Some(value) = init.get("redirect")? {
            request.redirect = redirect_mode(ctx, &value)?;
        }
        let init_request = init.0.as_ref().and_then(as_request);
        if let Some(init_request) = &init_request {
            // The getter would create a signal, which most modules never use.
            let init_request = init_request.try_borrow()?;
            request.signal = init_request.signal.clone();
            request.client = init_request.client.clone();
            request.is_body_unavailable |= init_request.is_body_unavailable;
            request.inherits_identity = init_request.inherits_identity;
            request
                .origin_handler
                .clone_from(&init_request.origin_handler);
        } else if let Some(signal) = init.get("signal")? {
            request.signal = match signal.as_object() {
                None if signal.is_null() => None,
                Some(object) if is_signal(ctx, object)? => Some(signal),
                _ => return Err(Exception::throw_type(ctx, "signal must be an AbortSignal")),
            };
        }
        let body = init.get("body")?.filter(|b| !b.is_null());
        let bodiless = matches!(request.method, Method::GET | Method::HEAD);
        let no_body = || Exception::throw_type(ctx, "a GET or HEAD request cannot have a body");
        match body {
            // Allow the body if it is copied from another request, because some clients, such as
            // those for Elasticsearch, send GET requests with a body.
            Some(_) if bodiless && init_request.is_none() => {
                return Err(no_body());
            }
            Some(value) => {
                let (body, content_type) = BodyCell::init(ctx, &value)?;
                request.body = body;
                request.is_body_unavailable = false;
                if let Some(content_type) = content_type {
                    request.headers.set_if_absent(CONTENT_TYPE, content_type);
                }
            }
            None => {
                // A request that is created from another one takes over its body.
                if let Some(other) = &other {
                    let mut other = other.try_borrow_mut()?;
                    if !other.body.is_null() {
                        if bodiless && init.get("method")?.is_some() {
                            return Err(no_body());
                        }
                        request.body = other.body.transfer(ctx)?;
                    }
                }
            }
        }
        Ok(request)
    }

    /// The absolute URL.
    pub(crate) fn href(&self) -> String {
        match &self.url {
            RequestUrl::Text(text) => text.clone(),
            RequestUrl::Url(url) => url.as_str().to_owned(),
            RequestUrl::Origin { https, uri } => self
                .headers
                .with(|headers| absolute_url(*https, uri, headers)),
        }
    }

    /// The signal, if it was already created.
    pub(crate) fn signal_if_any(&self) -> Option<Value<'js>> {
        self.signal.clone()
    }

    /// Returns the client's request to Rust.
    pub(crate) fn return_to_gateway(
        &mut self,
        ctx: &Ctx<'js>,
        vm: &Vm<'js>,
    ) -> Result<(SharedHeaders, Body)> {
        let body = self
            .body
            .take(ctx)?
            .into_body(ctx, vm, BodyReceiver::Service)?;
        self.headers.compare_with_snapshot(|original, headers| {
            dropped_headers::check_request(vm, original, headers)
        });
        Ok((
            self.headers.share_with_framing(self.has_original_encoding),
            body,
        ))
    }

    /// A copy of the headers.
    pub(crate) fn header_map(&self) -> HeaderMap {
        self.headers.with(Clone::clone)
    }

    /// Converts `new`, which JavaScript created, into a replacement for this request.
    pub(crate) fn replace(
        &self,
        ctx: &Ctx<'js>,
        vm: &Vm<'js>,
        new: Class<'js, Self>,
    ) -> Result<ReplacementRequest> {
        let parts = new.try_borrow_mut()?.take_parts(ctx)?;
        drop(new);
        self.replace_with(ctx, vm, parts, None, |_| {})
    }

    fn take_parts(&mut self, ctx: &Ctx<'js>) -> Result<RequestParts<'js>> {
        Ok(RequestParts {
            method: self.method.clone(),
            url: self.href(),
            body: self.body.take(ctx)?,
            headers: self.headers.share(),
            inherits_identity: self.inherits_identity,
        })
    }

    /// Like [`Self::replace`]. `target` overrides the path and query of the new URL, and `inspect`
    /// sees the body before it leaves the engine.
    fn replace_with(
        &self,
        ctx: &Ctx<'js>,
        vm: &Vm<'js>,
        new: RequestParts<'js>,
        target: Option<&Uri>,
        inspect: impl FnOnce(&OutgoingBody<'js>),
    ) -> Result<ReplacementRequest> {
        let parse_url = || {
            Url::parse(&new.url).map_err(|e| Exception::throw_type(ctx, &invalid_url_message(e)))
        };
        let uri = match target {
            Some(target) => target.clone(),
            None => parse_url()?[url::Position::BeforePath..url::Position::AfterQuery]
                .parse()
                .map_err(|_| Exception::throw_type(ctx, "the URL has no valid path"))?,
        };
        let mut headers = Arc::unwrap_or_clone(new.headers);
        self.headers
            .with_original(|original| dropped_headers::check_request(vm, original, &headers));
        let upgrades = headers.contains_key(UPGRADE);
        let has_te = headers.contains_key(TE);
        let length = declared_length(&headers);
        message::remove_framing_for(&mut headers, &new.body);
        if !headers.contains_key(HOST) {
            let authority = &parse_url()?[url::Position::BeforeHost..url::Position::AfterPort];
            if let Ok(host) = HeaderValue::from_str(authority) {
                headers.insert(HOST, host);
            }
        }
        // If the module sets a different consumer, the authenticated consumer's groups must not be
        // inherited.
        let inherits_identity = new.inherits_identity && !headers.contains_key(X_CONSUMER_USERNAME);
        // A module must not drop the gateway's forwarding headers.
        self.headers.with(|original| {
            if upgrades && let Some(protocol) = original.get(UPGRADE) {
                framing::upgrade(&mut headers, protocol.clone());
            }
            // gRPC needs `TE: trailers`.
            if has_te && let Some(te) = original.get(TE) {
                framing::set_header(&mut headers, TE, te.clone());
            }
            // A client's own gRPC call stays as it was sent.
            if original.contains_key(TE) || !framing::is_native_grpc(original) {
                framing::accept_grpc_trailers(&mut headers);
            }
            for (name, value) in original {
                let is_inherited =
                    is_set_by_gateway(name) || inherits_identity && claims_identity(name);
                if is_inherited && !headers.contains_key(name) {
                    headers.insert(name.clone(), value.clone());
                }
            }
        });
        if self.body.is_null() && matches!(new.body, OutgoingBody::Empty) {
            // The client's `Content-Encoding` still applies, and an object store saves it even for
            // an empty object.
            set_original_encoding_flag(&mut headers, false);
        }
        let body = message::request(&mut headers, new.body);
        inspect(&body);
        let body = body.into_body(ctx, vm, BodyReceiver::Service)?;
        framing::restore_length(&mut headers, length, &body);
        declare_empty_body(&new.method, &mut headers, &body);
        Ok(ReplacementRequest {
            method: new.method,
            uri,
            headers,
            body,
        })
    }

    /// Moves the request's data out for `fetch`. The request must not be visible to JavaScript.
    pub(crate) fn outgoing(&mut self, ctx: &Ctx<'js>) -> Result<Outgoing<'js>> {
        let url = match std::mem::replace(&mut self.url, RequestUrl::Text(String::new())) {
            RequestUrl::Url(url) => url,
            other => {
                self.url = other;
                let url = self.href();
                Url::parse(&url).map_err(|e| {
                    Exception::throw_type(ctx, &format!("fetch: {}", invalid_url_message(e)))
                })?
            }
        };
        if self.lacks_body() {
            let message = "fetch: this hook cannot send the request body: use requestModifier or requestHandler";
            return Err(Exception::throw_type(ctx, message));
        }
        let mut headers = self.headers.take();
        let protocol = headers.get(UPGRADE).cloned();
        let upgrade = protocol.map(|protocol| (self.client.take(), protocol));
        remove_framing(&mut headers);
        framing::accept_grpc_trailers(&mut headers);
        Ok(Outgoing {
            host: headers.remove(HOST),
            method: self.method.clone(),
            url,
            body: message::request(&mut headers, self.body.take(ctx)?),
            headers,
            upgrade,
            redirect: self.redirect,
        })
    }
}

impl<'js> Request<'js> {
    /// Adds the getters below to the prototype.
    pub(super) fn define_natives(ctx: &Ctx<'js>) -> Result<()> {
        let prototype = Prototype::new::<Self>(ctx)?;
        prototype.getter("method", Self::get_method)?;
        prototype.getter("url", Self::get_url)?;
        prototype.getter("body", Self::get_body)?;
        prototype.getter("headers", Self::get_headers)
    }

    fn get_method(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
        let this = call.this::<Self>()?.try_borrow()?;
        NativeReturn::new(call.ctx(), this.method.as_str())
    }

    fn get_url(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
        let this = call.this::<Self>()?.try_borrow()?;
        if this.client.is_some()
            && let Some(reader) = &*vm(call.ctx())?.current.borrow()
        {
            reader.record_path_read();
        }
        NativeReturn::new(call.ctx(), this.href())
    }

    fn get_body(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
        let mut this = call.this::<Self>()?.try_borrow_mut()?;
        Ok(NativeReturn::shared(&this.body.stream(call.ctx())?))
    }

    fn get_headers(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
        let mut this = call.this::<Self>()?.try_borrow_mut()?;
        Ok(NativeReturn::shared(this.headers.object(call.ctx())?))
    }
}

#[rquickjs::methods]
impl<'js> Request<'js> {
    /// `new Request(input, init)`
    #[qjs(constructor)]
    pub(crate) fn new(
        ctx: Ctx<'js>,
        _: RequireNew,
        input: Value<'js>,
        init: Opt<Value<'js>>,
    ) -> Result<Self> {
        Self::construct(&ctx, input, init.0)?.charged(&ctx)
    }

    /// `bodyUsed`
    #[qjs(get, rename = "bodyUsed", enumerable, configurable)]
    pub fn body_used(&self, ctx: Ctx<'js>) -> Result<bool> {
        self.body.used(&ctx)
    }

    /// `signal`: created on first access.
    #[qjs(get, rename = "signal", enumerable, configurable)]
    pub fn signal(&mut self, ctx: Ctx<'js>) -> Result<Value<'js>> {
        if let Some(signal) = &self.signal {
            return Ok(signal.clone());
        }
        let signal =
            signal::for_client(&ctx, self.client.as_ref().and_then(WeakExchange::upgrade))?;
        self.signal = Some(signal.clone());
        Ok(signal)
    }

    /// `cf`: defined only on the client's request and requests derived from it.
    #[qjs(get, rename = "cf", configurable)]
    pub fn cf(&self, ctx: Ctx<'js>, this: This<Object<'js>>) -> Result<Option<Object<'js>>> {
        let Some(exchange) = self.client.as_ref().and_then(WeakExchange::upgrade) else {
            return Ok(None);
        };
        super::headers::mark_client_specific(&ctx)?;
        let cf = cf::object(&ctx, &exchange)?;
        this.0
            .prop("cf", Property::from(cf.clone()).writable().configurable())?;
        Ok(Some(cf))
    }

    /// `cf = …`
    #[qjs(set, rename = "cf")]
    pub fn set_cf(&self, this: This<Object<'js>>, value: Value<'js>) -> Result<()> {
        this.0
            .prop("cf", Property::from(value).writable().configurable())
    }

    /// `redirect`
    #[qjs(get, rename = "redirect", enumerable, configurable)]
    pub fn redirect(&self) -> &'static str {
        match self.redirect {
            Redirect::Follow => "follow",
            Redirect::Error => "error",
            Redirect::Manual => "manual",
        }
    }

    /// `text()`
    pub fn text(this: FastThis<'js, Self>, ctx: Ctx<'js>) -> Result<Promise<'js>> {
        this.0.try_borrow_mut()?.body.read(&ctx, ReadAs::Text)
    }
    /// `json()`
    pub fn json(this: FastThis<'js, Self>, ctx: Ctx<'js>) -> Result<Promise<'js>> {
        this.0.try_borrow_mut()?.body.read(&ctx, ReadAs::Json)
    }
    /// `arrayBuffer()`
    #[qjs(rename = "arrayBuffer")]
    pub fn array_buffer(this: FastThis<'js, Self>, ctx: Ctx<'js>) -> Result<Promise<'js>> {
        this.0.try_borrow_mut()?.body.read(&ctx, ReadAs::Buffer)
    }
    /// `bytes()`
    pub fn bytes(this: FastThis<'js, Self>, ctx: Ctx<'js>) -> Result<Promise<'js>> {
        this.0.try_borrow_mut()?.body.read(&ctx, ReadAs::Bytes)
    }

    /// `clone()`
    #[qjs(rename = "clone")]
    pub fn duplicate(&mut self, ctx: Ctx<'js>) -> Result<Self> {
        let mut copy = self.copy(RequestUrl::Text(self.href()));
        copy.body = self.body.tee(&ctx)?;
        copy.charged(&ctx)
    }
}

/// Whether this is one of the gateway's forwarding or tracing headers.
fn is_set_by_gateway(name: &HeaderName) -> bool {
    name.as_str().starts_with("x-forwarded-")
        || matches!(
            name.as_str(),
            "x-real-ip"
                | "x-request-id"
                | "traceparent"
                | "tracestate"
                | "forwarded"
                | "via"
                | "cdn-loop"
        )
}

/// Downcasts to a `Request`, unwrapping the `Proxy` that routers such as itty-router pass to their
/// handlers.
fn as_request<'js>(object: &Object<'js>) -> Option<Class<'js, Request<'js>>> {
    if !object.is_proxy() {
        return downcast(object).cloned();
    }
    downcast(&object.as_value().as_proxy()?.target().ok()?).cloned()
}

fn is_signal<'js>(ctx: &Ctx<'js>, object: &Object<'js>) -> Result<bool> {
    let vm = vm(ctx)?;
    let glue = vm.glue();
    Ok(glue.is_ok_and(|glue| super::class::is_instance(object, &glue.abort_signal)))
}

fn redirect_mode<'js>(ctx: &Ctx<'js>, value: &Value<'js>) -> Result<Redirect> {
    match coerced(ctx, value)?.as_str() {
        "follow" => Ok(Redirect::Follow),
        "error" => Ok(Redirect::Error),
        "manual" => Ok(Redirect::Manual),
        _ => Err(Exception::throw_type(
            ctx,
            "redirect must be `follow`, `error` or `manual`",
        )),
    }
}

/// Parses a method and converts standard ones to uppercase (Fetch, "normalize a method").
fn method<'js>(ctx: &Ctx<'js>, value: &Value<'js>) -> Result<Method> {
    let text = coerced(ctx, value)?;
    let upper = text.to_ascii_uppercase();
    let name = match upper.as_str() {
        "DELETE" | "GET" | "HEAD" | "OPTIONS" | "POST" | "PUT" => &upper,
        "CONNECT" | "TRACE" | "TRACK" => {
            return Err(Exception::throw_type(
                ctx,
                &format!("the method {upper} is not allowed here"),
            ));
        }
        _ => &text,
    };
    Method::from_bytes(name.as_bytes())
        .map_err(|_| Exception::throw_type(ctx, &format!("invalid HTTP method {text:?}")))
}

/// Returns the error message for an invalid absolute URL. It omits the URL, because messages are
/// logged and a webhook URL may be secret.
pub(super) fn invalid_url_message(error: url::ParseError) -> String {
    format!("the URL is not absolute: {error}")
}

/// Parses an absolute URL and rejects embedded credentials.
fn parse(ctx: &Ctx<'_>, url: &str) -> Result<Url> {
    let parsed = vm(ctx)?
        .parse_url(url)
        .map_err(|e| Exception::throw_type(ctx, &invalid_url_message(e)))?;
    if !parsed.username().is_empty() || parsed.password().is_some() {
        return Err(Exception::throw_type(
            ctx,
            "the URL of a request must not contain credentials",
        ));
    }
    Ok(parsed)
}
