//! Implements `fetch` on top of the gateway's HTTP client, sharing its connection pools, TLS
//! settings, limits and forwarding rules.
//!
//! Unless the module has an explicit permission for a target, the client connects only to public IP
//! addresses. It checks the addresses after DNS resolution, for the initial request and for every
//! redirect.

use super::service_binding;
use super::socket::Connecting;
use crate::bridge::coding::narrow_accept_encoding;
use crate::bridge::context::Context;
use crate::bridge::headers::is_address_header;
use crate::bridge::message::ReceivedResponses;
use crate::bridge::operation::{self, FetchResponse, UndecodedResponse};
use crate::bridge::request::{Redirect, Request};
use crate::bridge::response::Response;
use crate::bridge::validators::restore_if_match;
use crate::bridge::{dropped_headers, framing, next};
use crate::engine::call::Call;
use crate::engine::gateway_error::GatewayException;
use crate::engine::module_info::ModuleInfo;
use crate::engine::operation::{OperationError, Outcome, rejected};
use crate::engine::raw::native::{self, NativeCall, NativeReturn};
use crate::engine::vm::{Vm, vm};
use bytes::Bytes;
use dgate_core::exchange::WeakExchange;
use dgate_core::internal::exchange::Shadow;
use dgate_core::transform::declare_empty_body;
use dgate_core::upstream::{PassProxyAuthorization, TimeoutsConfig};
use dgate_core::{Body, BoxError, BoxFuture, Error, Origin, Target};
use http::header::{self, HeaderMap, HeaderValue};
use http::{Method, StatusCode, Uri};
use http_body::Body as _;
use http_body_util::BodyExt;
use rquickjs::function::Func;
use rquickjs::{Class, Ctx, Object, Promise, Result, Value};
use std::sync::{Arc, OnceLock};
use url::Url;

const LOG_TARGET: &str = "dgate::js::builtins::fetch";

/// Maximum number of redirects, as in the Fetch standard.
const MAX_REDIRECTS: usize = 20;

const ACCEPT_ANY: HeaderValue = HeaderValue::from_static("*/*");
const USER_AGENT: HeaderValue =
    HeaderValue::from_static(concat!("DGate/", env!("CARGO_PKG_VERSION")));

pub(super) fn install<'js>(ctx: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("attachSignal", Func::from(attach_signal))?;
    let function = native::function(ctx, 1, fetch)?.with_name("fetch")?;
    ctx.globals().set("fetch", function)
}

/// Implements `fetch(input, init)`. Invalid arguments reject the returned promise instead of
/// throwing.
fn fetch<'js>(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
    let ctx = call.ctx();
    let vm = vm(ctx)?;
    let input = call.optional(0);
    let input = input.unwrap_or_else(|| Value::new_undefined(ctx.clone()));
    let init = call.optional(1);
    let result = Request::construct(ctx, input, init).and_then(|request| begin(ctx, &vm, request));
    let promise = result.or_else(|error| rejected(ctx, error))?;
    Ok(NativeReturn::shared(&promise))
}

/// Starts a `fetch`. JavaScript has no access to the request, except to its signal.
fn begin<'js>(ctx: &Ctx<'js>, vm: &Vm<'js>, mut request: Request<'js>) -> Result<Promise<'js>> {
    if let Some(context) = next::forwarding_handler(ctx, vm, &request)? {
        let context = context.as_class().ok_or(rquickjs::Error::Unknown)?;
        return Context::forward(context, ctx, vm, request, None);
    }
    operation::begin(ctx, vm, request.signal_if_any(), || {
        let (call, work) = prepare_fetch(ctx, vm, &mut request, Mode::Standard)?;
        Ok((call, work.run()))
    })
}

/// Starts a `node:http` request. Its target and headers are sent without normalization.
pub(super) fn begin_verbatim<'js>(
    ctx: &Ctx<'js>,
    mut request: Request<'js>,
    target: Uri,
) -> Result<Promise<'js>> {
    let vm = vm(ctx)?;
    let original_headers = request.header_map();
    operation::begin(ctx, &vm, request.signal_if_any(), || {
        let (call, mut work) =
            prepare_fetch(ctx, &vm, &mut request, Mode::Verbatim(Box::new(target)))?;
        for name in [header::CONTENT_LENGTH, header::HOST, header::TE] {
            if let Some(value) = original_headers.get(&name) {
                framing::set_header(&mut work.headers, name, value.clone());
            }
        }
        Ok((call, work.run()))
    })
}

/// Installs `fetch` for service bindings.
pub(super) fn install_bound<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("fetch", Func::from(fetch_from_module))
}

/// Like [`fetch`], but sends the request and any redirects to another module's handler.
fn fetch_from_module<'js>(
    ctx: Ctx<'js>,
    module: String,
    input: Value<'js>,
    init: Value<'js>,
) -> Result<Promise<'js>> {
    let vm = vm(&ctx)?;
    let begin = |mut request: Request<'js>| {
        operation::begin(&ctx, &vm, request.signal_if_any(), || {
            let (call, work) =
                prepare_fetch(&ctx, &vm, &mut request, Mode::Binding(module.into()))?;
            Ok((call, work.run()))
        })
    };
    let result = Request::construct(&ctx, input, Some(init)).and_then(begin);
    result.or_else(|error| rejected(&ctx, error))
}

/// Attaches the request's abort signal to the response, so that aborting also cancels reading the
/// body.
fn attach_signal<'js>(response: Class<'js, Response<'js>>, signal: Value<'js>) -> Result<()> {
    response.try_borrow_mut()?.body.set_signal(signal);
    Ok(())
}

fn prepare_fetch<'js>(
    ctx: &Ctx<'js>,
    vm: &Vm<'js>,
    request: &mut Request<'js>,
    mode: Mode,
) -> Result<(Arc<Call>, RunningFetch)> {
    let call = vm.call(ctx, "fetch")?;
    call.count_fetch(ctx)?;
    let outgoing = request.outgoing(ctx)?;
    if let (Mode::Standard, Some(host)) = (&mode, &outgoing.host) {
        dropped_headers::check_fetch_host(&call, &outgoing.url, host);
    }
    let is_binding = matches!(mode, Mode::Binding(_));
    // A service binding needs neither check, because the callee shares the exchange: it cannot
    // write in a shadow request, and it reports its own cache dependencies.
    if !is_binding {
        call.check_outbound_method(ctx, &outgoing.method)?;
        // The remote service may authorize the client by its IP address, which is not part of any
        // cache key.
        if outgoing.headers.keys().any(is_address_header) {
            call.set_depends_on_client();
        }
    }
    let mut socket = None;
    let mut upgrade = None;
    if let Some((client, protocol)) = outgoing.upgrade {
        if Connecting::should_expose_socket(&call, &protocol, &outgoing.headers, client.is_some()) {
            socket = Some(Connecting::new(ctx, &call)?);
        } else if is_binding {
            // The callee shares the exchange and responds to the client's handshake itself.
            upgrade = Some((call.exchange().downgrade(), protocol));
        } else {
            upgrade = client.zip(Some(protocol));
        }
    }
    let (mut body, bytes) = outgoing.body.replayable(ctx, vm)?;
    let body_failure = bytes.is_none().then(|| watch_for_failure(&mut body));
    let work = RunningFetch {
        owner: call.clone(),
        mode,
        method: outgoing.method,
        url: outgoing.url,
        headers: outgoing.headers,
        body,
        bytes,
        body_failure,
        redirect: outgoing.redirect,
        upgrade,
        socket,
    };
    Ok((call, work))
}

/// Returns a slot that receives the error of a streaming request body.
fn watch_for_failure(body: &mut Body) -> Arc<OnceLock<Error>> {
    let failure = Arc::new(OnceLock::new());
    let slot = failure.clone();
    *body = Body::new(std::mem::take(body).map_err(move |error| {
        let error = Error::from_request_body(error);
        slot.get_or_init(|| error.duplicate());
        error
    }));
    failure
}

/// The API through which a module sends a request.
enum Mode {
    /// The global `fetch`.
    Standard,
    /// A service binding. The named module handles the request in process.
    Binding(Box<str>),
    /// `node:http`, with the request target as the caller wrote it.
    Verbatim(Box<Uri>),
}

/// The state of a `fetch` call across its redirects.
struct RunningFetch {
    owner: Arc<Call>,
    mode: Mode,
    method: Method,
    url: Url,
    headers: HeaderMap,
    body: Body,
    /// A copy of the body, if it can be sent again.
    bytes: Option<Bytes>,
    /// Receives the error of a streaming body.
    body_failure: Option<Arc<OnceLock<Error>>>,
    redirect: Redirect,
    upgrade: Option<(WeakExchange, HeaderValue)>,
    /// Set if the module itself receives the WebSocket, instead of the connection being tunnelled
    /// to a client.
    socket: Option<Box<Connecting>>,
}

/// The response future of an in-flight request.
enum PendingResponse {
    Network(BoxFuture<std::result::Result<dgate_core::Response, BoxError>>),
    /// A service binding or the host environment handles the request.
    InProcess(BoxFuture<std::result::Result<dgate_core::Response, String>>),
}

impl RunningFetch {
    async fn run(mut self) -> Outcome {
        if self.url.scheme() == "data" {
            return fetch_data_url(&self.url, &self.method)
                .unwrap_or_else(|| failed("the `data:` URL is invalid"));
        }
        let mut redirects = 0;
        loop {
            let result = match self.send() {
                Ok(PendingResponse::Network(pending)) => pending
                    .await
                    .map(|response| response.map(|body| self.attribute_failure(body)))
                    .map_err(|error| self.to_operation_error(error)),
                Ok(PendingResponse::InProcess(pending)) => {
                    pending.await.map_err(OperationError::type_error)
                }
                Err(error) => Err(error),
            };
            let response = match result {
                Ok(response) => response,
                Err(error) => return self.failure(error),
            };
            if response.status() == StatusCode::SWITCHING_PROTOCOLS
                && let Some(socket) = self.socket.take()
            {
                let fetch_response = FetchResponse {
                    response,
                    url: self.url.into(),
                    redirected: redirects > 0,
                };
                return socket.finish(self.owner, fetch_response);
            }
            let location = match response.status().as_u16() {
                301 | 302 | 303 | 307 | 308 => response.headers().get(header::LOCATION).cloned(),
                _ => None,
            };
            let location = match (location, self.redirect) {
                (None, _) | (_, Redirect::Manual) => {
                    ReceivedResponses::record_fetched(&self.owner, &response);
                    if self.skips_decoding(&response) {
                        return Outcome::Object(Box::new(UndecodedResponse(response)));
                    }
                    return Outcome::Object(Box::new(FetchResponse {
                        response,
                        url: self.url.into(),
                        redirected: redirects > 0,
                    }));
                }
                (Some(_), Redirect::Error) => {
                    return failed("the response is a redirect, and `redirect` is `error`");
                }
                (Some(location), Redirect::Follow) => location,
            };
            redirects += 1;
            if redirects > MAX_REDIRECTS {
                return failed("too many redirects");
            }
            if let Err(error) = self.follow(response.status(), &location) {
                return Outcome::Fail(error);
            }
        }
    }

    /// Makes this `fetch` the cause if the response body fails, rather than the route's service.
    fn attribute_failure(&self, body: Body) -> Body {
        if body.is_end_stream() {
            return body;
        }
        let module = self.owner.module.name.clone();
        let host = self.url[url::Position::BeforeHost..url::Position::AfterPort].to_owned();
        Body::new(body.map_err(move |error| {
            let error = Error::from_response_body(error);
            // The client's upload can also end the response.
            if error.origin() != Origin::Upstream {
                return error;
            }
            error.with_responsible(format!("`fetch` from {host} in module `{module}`"))
        }))
    }

    /// Returns the result of a request that has failed. If its body is the reason, the exception
    /// carries the body's error, because a client's broken upload is not the module's fault.
    #[cold]
    fn failure(&self, error: OperationError) -> Outcome {
        match self.body_failure.as_deref().and_then(OnceLock::get) {
            Some(cause) => GatewayException::new(error.message, cause.duplicate()).into(),
            None => Outcome::Fail(error),
        }
    }

    /// Returns whether a `node:http` response keeps its content encoding. A range of a compressed
    /// file cannot be decoded, and callers compute ranges from the headers of a HEAD response.
    fn skips_decoding(&self, response: &dgate_core::Response) -> bool {
        matches!(self.mode, Mode::Verbatim(_))
            && (response.status() == StatusCode::PARTIAL_CONTENT
                || self.method == Method::HEAD
                || response.body().is_end_stream())
    }

    fn request_target(&self) -> std::result::Result<Uri, OperationError> {
        if let Mode::Verbatim(target) = &self.mode {
            return Ok(Uri::clone(target));
        }
        let path = &self.url[url::Position::BeforePath..url::Position::AfterQuery];
        path.parse()
            .map_err(|_| OperationError::type_error("fetch: the URL has no valid path"))
    }

    /// Fetch §4.5, "HTTP-redirect fetch".
    fn follow(
        &mut self,
        status: StatusCode,
        location: &HeaderValue,
    ) -> std::result::Result<(), OperationError> {
        let invalid = || OperationError::type_error("fetch: the redirect has an invalid URL");
        let location = std::str::from_utf8(location.as_bytes()).map_err(|_| invalid())?;
        let url = self.url.join(location).map_err(|_| invalid())?;
        if url.origin() != self.url.origin() {
            for name in [
                header::AUTHORIZATION,
                header::COOKIE,
                header::PROXY_AUTHORIZATION,
            ] {
                self.headers.remove(name);
            }
        }
        self.url = url;
        let becomes_get = match status.as_u16() {
            301 | 302 => self.method == Method::POST,
            303 => self.method != Method::GET && self.method != Method::HEAD,
            _ => false,
        };
        if becomes_get {
            self.method = Method::GET;
            self.bytes = Some(Bytes::new());
            for name in [
                header::CONTENT_TYPE,
                header::CONTENT_ENCODING,
                header::CONTENT_LANGUAGE,
                header::CONTENT_LOCATION,
            ] {
                self.headers.remove(name);
            }
            self.body = Body::empty();
            return Ok(());
        }
        let streamed =
            || OperationError::type_error("fetch: a streamed body cannot follow a redirect");
        self.body = Body::from(self.bytes.clone().ok_or_else(streamed)?);
        Ok(())
    }

    /// Sends the current request. This is not `async`, so that the request does not increase the
    /// size of the `fetch` future.
    fn send(&mut self) -> std::result::Result<PendingResponse, OperationError> {
        let is_verbatim = matches!(self.mode, Mode::Verbatim(_));
        let body = std::mem::take(&mut self.body);
        let mut headers = self.headers.clone();
        declare_empty_body(&self.method, &mut headers, &body);
        if !is_verbatim {
            narrow_accept_encoding(&mut headers);
        }
        restore_if_match(&mut headers);
        Shadow::mark(&self.owner.exchange(), &mut headers);
        let mut request = http::Request::new(body);
        *request.method_mut() = self.method.clone();
        *request.uri_mut() = self.request_target()?;
        *request.headers_mut() = headers;
        if let Mode::Binding(callee) = &self.mode {
            if let Some((_, protocol)) = &self.upgrade {
                framing::upgrade(request.headers_mut(), protocol.clone());
            }
            if let Some(socket) = &mut self.socket {
                socket.prepare_for_module(&self.owner.exchange(), request.headers_mut());
            }
            let response_future = service_binding::send(&self.owner, callee, &self.url, request);
            return response_future
                .map(PendingResponse::InProcess)
                .map_err(OperationError::type_error);
        }
        let headers = request.headers_mut();
        headers.entry(header::ACCEPT).or_insert(ACCEPT_ANY);
        headers.entry(header::USER_AGENT).or_insert(USER_AGENT);
        let target = permitted_target(&self.url, &self.owner.module)?;
        if let Some(host_environment) = &self.owner.module.services.host_environment
            && let Some(pending) = host_environment.fetch(&self.url, &mut request)
        {
            return Ok(PendingResponse::InProcess(pending));
        }
        let services = &self.owner.module.services;
        let proxied_client = services.proxied_client.load();
        let client = match &*proxied_client {
            Some(proxied) => &proxied.upstream,
            None => &services.client,
        };
        let upgrade = self.upgrade.clone();
        let subrequest = self
            .owner
            .exchange()
            .subrequest(&self.owner.module.name, request.headers_mut());
        if let Some(socket) = &self.socket {
            socket.prepare(&subrequest, request.headers_mut());
        }
        if is_verbatim {
            subrequest.vars().insert(PassProxyAuthorization);
            if request.headers().contains_key(header::HOST) {
                let client = client.for_route(0, Some(true), &TimeoutsConfig::default());
                return Ok(PendingResponse::Network(
                    client.send_in(subrequest, target, request),
                ));
            }
        }
        let response_future =
            match upgrade.and_then(|(exchange, protocol)| Some((exchange.upgrade()?, protocol))) {
                Some((exchange, protocol)) => {
                    framing::upgrade(request.headers_mut(), protocol);
                    client.upgrade_in(subrequest, target, request, exchange)
                }
                None => client.send_in(subrequest, target, request),
            };
        Ok(PendingResponse::Network(response_future))
    }

    #[cold]
    fn to_operation_error(&self, error: BoxError) -> OperationError {
        let error = Error::classify(error);
        tracing::event!(
            target: LOG_TARGET,
            tracing::Level::DEBUG,
            exchange.id = self.owner.exchange().id(), trace_id = self.owner.exchange().trace_id(),
            module = &*self.owner.module.name, origin = self.origin(), %error, "fetch failed"
        );
        OperationError {
            code: Some(error.code()),
            ..OperationError::type_error(format!(
                "fetch: {} {}: {}{}",
                self.method,
                self.origin(),
                error
                    .error_chain()
                    .unwrap_or_else(|| error.detail().to_owned()),
                self.permission_hint(&error)
            ))
        }
    }

    /// Returns the origin for error messages. The full URL is omitted because it may be secret, as
    /// webhook URLs are.
    fn origin(&self) -> &str {
        &self.url[..url::Position::BeforePath]
    }

    /// Returns a hint about the missing permission if the gateway blocked a non-public address, and
    /// an empty string otherwise.
    fn permission_hint(&self, error: &Error) -> String {
        let causes = std::iter::successors(std::error::Error::source(error), |e| e.source());
        let mut causes = causes.filter_map(|e| e.downcast_ref::<std::io::Error>());
        // Unlike the gateway's errors, operating system errors carry an error number.
        let is_blocked_by_gateway = |e: &std::io::Error| {
            e.kind() == std::io::ErrorKind::PermissionDenied && e.raw_os_error().is_none()
        };
        if !causes.any(is_blocked_by_gateway) {
            return String::new();
        }
        let address = &self.url[url::Position::BeforeHost..url::Position::AfterHost];
        let port = self.url.port_or_known_default().unwrap_or_default();
        let module = &self.owner.module.name;
        format!(": add `{address}:{port}` to `permissions.net` of module `{module}`")
    }
}

/// Builds the response for a `data:` URL. Returns `None` if the URL is invalid.
fn fetch_data_url(url: &Url, method: &Method) -> Option<Outcome> {
    let url = &url[..url::Position::AfterQuery];
    let data = data_url::DataUrl::process(url).ok()?;
    let (bytes, _) = data.decode_to_vec().ok()?;
    let body = if method == Method::HEAD {
        Body::empty()
    } else {
        Body::from(bytes)
    };
    let mut response = dgate_core::Response::new(body);
    let content_type = HeaderValue::try_from(data.mime_type().to_string()).ok()?;
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, content_type);
    Some(Outcome::Object(Box::new(FetchResponse {
        response,
        url: url.to_owned(),
        redirected: false,
    })))
}

fn failed(message: &str) -> Outcome {
    Outcome::Fail(OperationError::type_error(format!("fetch: {message}")))
}

/// Converts a URL to a connection target and applies the module's network permissions.
fn permitted_target(url: &Url, module: &ModuleInfo) -> std::result::Result<Target, OperationError> {
    if !matches!(url.scheme(), "http" | "https") {
        return Err(OperationError::type_error(format!(
            "fetch: `{}:` is not supported, only http: and https:",
            url.scheme()
        )));
    }
    let origin = &url[..url::Position::BeforePath];
    // Avoid parsing the URL again, unless it contains parts that `Target` does not support.
    let has_credentials = !url.username().is_empty() || url.password().is_some();
    let root = match url.host_str() {
        Some(host) if !has_credentials => Target::root(url.scheme() == "https", host, url.port()),
        _ => None,
    };
    let target = match root {
        Some(target) => target,
        None => origin
            .parse()
            .map_err(|e| OperationError::type_error(format!("fetch: {e}")))?,
    };
    module
        .permissions
        .target(target)
        .ok_or_else(|| OperationError {
            code: Some("forbidden"),
            ..OperationError::type_error(format!(
                "fetch: {origin} is not in permissions.net of module `{}`",
                module.name
            ))
        })
}
