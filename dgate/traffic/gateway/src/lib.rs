//! The service that handles requests. It validates each request, finds its route in the snapshot,
//! and runs the route's stack.
//!
//! This is an inner crate of `dgate`, and no public API guarantees apply to it. It may depend on
//! `dgate-control`, `dgate-acme`, `dgate-server` and the crates below them, but not on the cluster
//! or the Admin API.
//!
//! - A request that is sampled or has a debug token records spans (`recording.rs`) for traces and
//!   `Server-Timing`. It runs through an instrumented version of each module's layer, which times
//!   the hooks. Other requests pay only one branch at each instrumentation point.
//! - `proxy.response_headers` reuses the logic of `SetHeadersLayer` outside all stacks, because the
//!   headers also apply to responses that no stack produces, and can change without a new snapshot.
//! - If the application adds no layers, requests go directly from the router to the stack, which
//!   saves an allocation.

#![allow(
    missing_docs,
    reason = "the API check requires them for what `dgate` exports"
)]

mod access;
mod alt_svc;
#[cfg(feature = "acme")]
mod certificates;
mod client_ip;
pub mod debug_token;
mod declared;
mod explain;
pub mod for_axum;
mod geoip;
mod header_notes;
mod ingress;
mod layers;
mod listen;
mod nesting;
mod origin;
mod recording;
mod settings;
mod streams;
mod strict;
mod trailers;

pub use declared::{DeclaredBundle, apply_bundle, apply_file_resources};
pub use ingress::ListenerPort;
pub use settings::Settings;

use arc_swap::ArcSwap;
use bytes::Bytes;
use dgate_control::Control;
use dgate_core::body::boxed;
use dgate_core::error::catch_panic;
use dgate_core::internal::ExchangeInternals;
use dgate_core::internal::exchange::spans;
use dgate_core::internal::gateway::Owner;
use dgate_core::internal::pipeline::AwaitedLists;
use dgate_core::internal::plugin::bind_layers;
use dgate_core::layer::trace;
use dgate_core::upstream::TunnelGuard;
use dgate_core::{
    BoxError, BoxFuture, Error, ErrorKind, Exchange, Pipeline, PipelineLayer, Request, Response,
};
use dgate_model::config::settings::ServerSettings;
use dgate_server::{ConnInfo, WebSocketHandshake};
use dgate_snapshot::certificates::ListenerAccess;
use dgate_snapshot::extractors::add_connect_info;
use dgate_snapshot::{Current, Resolved, Site, method_not_allowed_error, no_domain, no_route};
use header_notes::HeaderNotes;
use http::HeaderValue;
use http_body::Body as _;
use std::borrow::Cow;
use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tower_service::Service;

/// An API gateway. Cloning only increments a reference count. It is a tower `Service` whose error
/// type is `Infallible`, so it works as an axum `fallback_service` and in tests without a socket.
#[derive(Clone)]
pub struct Gateway(Arc<Shared>);

struct Shared {
    data_plane: Arc<DataPlane>,
    /// The router wrapped in the application's layers. `None` if there are no layers, which saves
    /// an allocation.
    layered: Option<Pipeline>,
    control: Arc<Control>,
    server_settings: ArcSwap<ServerSettings>,
    /// What the upstreams of the routes defined in code need before they can serve.
    awaited_lists: std::sync::OnceLock<AwaitedLists>,
}

/// The settings and the current snapshot, which every request uses.
struct DataPlane {
    settings: ArcSwap<Settings>,
    snapshot: Current,
    recording: recording::Recording,
    /// The target port of `redirect_https`.
    https: access::HttpsSettings,
    #[cfg(feature = "acme")]
    acme: arc_swap::ArcSwapOption<dgate_acme::Acme>,
    /// The default certificate of the listeners, for its metric.
    #[cfg(feature = "tls")]
    default_certificate: std::sync::OnceLock<dgate_server::DefaultCertificate>,
    /// Reports whether this node is still waiting for its routes. Set only in a cluster.
    lacks_routes: std::sync::OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
}

impl Gateway {
    pub fn new(settings: Settings, control: Control, layers: &[PipelineLayer]) -> Self {
        let https = access::HttpsSettings::default();
        https.set_public(settings.public_https_port);
        let data_plane = Arc::new(DataPlane {
            settings: ArcSwap::from_pointee(settings),
            snapshot: control.snapshot().clone(),
            recording: recording::Recording::default(),
            https,
            #[cfg(feature = "acme")]
            acme: arc_swap::ArcSwapOption::empty(),
            #[cfg(feature = "tls")]
            default_certificate: std::sync::OnceLock::new(),
            lacks_routes: std::sync::OnceLock::new(),
        });
        let layered = layers::stack(&data_plane, layers);
        control.layer_host().activate();
        if let Some(stack) = &layered {
            bind_layers(control.layer_host(), stack, None);
        }
        Self(Arc::new(Shared {
            data_plane,
            layered,
            control: Arc::new(control),
            server_settings: ArcSwap::default(),
            awaited_lists: std::sync::OnceLock::new(),
        }))
    }

    /// The control plane, which changes the configuration.
    pub fn control(&self) -> &Arc<Control> {
        &self.0.control
    }

    /// Makes this gateway a node of a cluster. While `lacks_routes` is true, a request without a
    /// route gets 503.
    pub fn join_cluster(&self, lacks_routes: impl Fn() -> bool + Send + Sync + 'static) {
        let _ = self.0.data_plane.lacks_routes.set(Box::new(lacks_routes));
        self.0.control.supervise_rollouts();
    }

    /// Sets the endpoint lists that [`Self::awaits_discovery`] checks.
    pub fn set_awaited_lists(&self, lists: AwaitedLists) {
        let _ = self.0.awaited_lists.set(lists);
    }

    /// Whether a route defined in code still waits for its first endpoints.
    pub fn awaits_discovery(&self) -> bool {
        let lists = self.0.awaited_lists.get();
        lists.is_some_and(|lists| !lists.are_received())
    }

    /// The current settings.
    pub fn settings(&self) -> Arc<Settings> {
        self.0.data_plane.settings.load_full()
    }

    /// Replaces the settings for new requests.
    pub fn set_settings(&self, settings: Settings) {
        self.0
            .data_plane
            .https
            .set_public(settings.public_https_port);
        self.0.data_plane.settings.store(Arc::new(settings));
    }

    /// All effective settings with their sources, as management tools see them.
    pub fn server_settings(&self) -> Arc<ServerSettings> {
        self.0.server_settings.load_full()
    }

    /// Records the settings that startup or a reload has applied.
    pub fn set_server_settings(&self, settings: ServerSettings) {
        self.0.server_settings.store(Arc::new(settings));
    }

    /// Starts, changes or ends the export of traces, for new requests.
    pub fn set_tracer(&self, tracer: Option<dgate_core::internal::timeline::Tracer>) {
        self.0.data_plane.recording.set_tracer(tracer);
    }

    /// Sets the target port for `redirect_https` to the first TLS listener's port.
    /// `listens_on_port_80` means that the gateway itself listens on port 80.
    #[cfg(feature = "tls")]
    pub(crate) fn set_https_port(&self, port: u16, listens_on_port_80: bool) {
        self.0.data_plane.https.set(port, listens_on_port_80);
    }

    /// Handles a request. `conn` is `None` when the application calls the gateway directly.
    ///
    /// A request is large, so the steps borrow it. It moves only once, into its stack.
    pub(crate) fn handle(
        &self,
        conn: Option<&Arc<ConnInfo>>,
        mut req: Request,
        tunnels: Option<&TunnelGuard>,
    ) -> ResponseFuture {
        let data_plane = &self.0.data_plane;
        let settings = data_plane.settings.load();

        // Validate before the gateway adds headers, which do not count towards the limits.
        let validity = data_plane.check(&req, &settings, conn.is_some());

        // Begin the exchange. An invalid request needs it too, for its access record and its
        // response headers.
        let host = ingress::request_host(&req);
        let host = host.as_ref();
        let mut notes = HeaderNotes::new(self.0.control.traces().is_active());
        let (mut client, has_debug_token) =
            ingress::identify_client(&mut req, host, conn, &settings, &mut notes);
        if conn.is_none() {
            nesting::adopt_prefix(&mut req, &mut client);
        }
        let ctx = data_plane.recording.begin(
            &mut req,
            client,
            has_debug_token,
            &self.0.control,
            &settings,
            notes,
        );
        let record = begin_access_record(&ctx, &mut req, &settings);
        settings.prepare(&ctx, &req);
        let has_http3 = alt_svc::prepare(&data_plane.https, conn, &ctx, host);

        // Choose the stack.
        let mut handshake = None;
        let stack = match validity {
            Ok(()) => {
                handshake = prepare_upgrade(&ctx, &mut req, tunnels);
                settings.limit_buffering(&ctx);
                access::record_client_auth(&ctx, conn);
                self.choose_stack(&ctx, &mut req, host, &settings)
            }
            Err(error) => {
                data_plane.note_namespace(&ctx, host);
                data_plane
                    .reject(error, &ctx, &req, host, &settings)
                    .map(Cow::Owned)
            }
        };

        // Start the stack.
        let mut work = match stack {
            Ok(stack) => catch_panic(|| stack.answer_in(ctx, req)),
            Err(error) => Err(error),
        };
        if let Some(handshake) = handshake {
            work = work.map(|work| handshake.check(work));
        }

        let adds_headers = has_debug_token || has_http3 || settings.has_response_headers();
        ResponseFuture {
            decorator: adds_headers.then(|| data_plane.clone()),
            record: Some(record),
            work: work.map_err(Some),
        }
    }

    /// Selects the stack for a valid request: an ACME challenge response, the application's layers,
    /// or a route.
    #[inline(always)]
    fn choose_stack(
        &self,
        ctx: &Exchange,
        req: &mut Request,
        host: Option<&HeaderValue>,
        settings: &Settings,
    ) -> Result<Cow<'_, Pipeline>, Error> {
        let data_plane = &self.0.data_plane;
        #[cfg(feature = "acme")]
        if let Some(challenge) = data_plane.challenge(req) {
            data_plane.note_namespace(ctx, host);
            return Ok(Cow::Owned(challenge));
        }
        if let Some(layered) = &self.0.layered {
            add_connect_info(ctx, req);
            // There is no route yet, through which a layer on another task could find the gateway.
            ctx.request_locals().insert(Owner::current());
            layers::offer_consumers(data_plane, ctx, host);
            return Ok(Cow::Borrowed(layered));
        }
        data_plane
            .route(ctx, req, host, settings.max_body)
            .map(Cow::Owned)
    }
}

/// Begins the record for the access log and the metrics. It is written when the response body has
/// ended.
#[inline(always)]
fn begin_access_record(ctx: &Exchange, req: &mut Request, settings: &Settings) -> trace::Record {
    trace::Record::new(ctx.clone(), req)
        .measure(req)
        .expose_module_errors(settings.expose_module_errors)
}

/// Prepares the exchange for a protocol upgrade. For a WebSocket over HTTP/2, returns the handshake
/// that the response must complete.
#[inline(always)]
fn prepare_upgrade(
    ctx: &Exchange,
    req: &mut Request,
    tunnels: Option<&TunnelGuard>,
) -> Option<WebSocketHandshake> {
    ctx.adopt_upgrade(req);
    let tunnels = tunnels?;
    if !ctx.wants_upgrade() {
        return None;
    }
    ctx.vars().insert(tunnels.clone());
    WebSocketHandshake::from_request(ctx, req)
}

/// The response future for a request. It is a named type so that the server can store it without
/// boxing.
pub struct ResponseFuture {
    /// Set if the response gets additional headers.
    decorator: Option<Arc<DataPlane>>,
    /// `None` after the future has ended.
    record: Option<trace::Record>,
    /// The running stack, or the error that prevented it from starting. `poll` takes the error.
    work: Result<BoxFuture<Result<Response, BoxError>>, Option<Error>>,
}

impl Drop for ResponseFuture {
    #[inline]
    fn drop(&mut self) {
        if let Some(record) = self.record.take() {
            record.abandon(&mut || self.work = Err(None));
        }
    }
}

impl Future for ResponseFuture {
    type Output = http::Response<trace::RecordedBody>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = &mut *self;
        if let Some(record) = &this.record {
            record.exchange().detect_client_close();
        }
        let result = match &mut this.work {
            Ok(work) => match catch_panic(|| work.as_mut().poll(cx)) {
                Ok(polled) => ready!(polled),
                Err(panic) => Err(panic.into()),
            },
            Err(error) => Err(error
                .take()
                .expect("a future is not polled after it has ended")
                .into()),
        };
        let record = this
            .record
            .take()
            .expect("a future is not polled after it has ended");
        let decorator = this
            .decorator
            .as_ref()
            .map(|data_plane| (data_plane, record.exchange().clone()));
        let mut response = record.finish(result);
        if let Some((data_plane, ctx)) = decorator {
            data_plane.decorate(&ctx, &mut response);
        }
        Poll::Ready(response)
    }
}

impl DataPlane {
    /// Adds the headers that the gateway sets outside all stacks.
    #[inline]
    fn decorate(&self, ctx: &Exchange, response: &mut http::Response<trace::RecordedBody>) {
        // First, so that `response_headers` can replace it.
        alt_svc::set(ctx, response.headers_mut());
        self.settings.load().set_response_headers(ctx, response);
        // Added last, so that timings are never cached and no setting can make them cacheable.
        spans::add_server_timing(ctx, response.headers_mut());
    }

    /// Rejects an invalid request. `has_connection` is false for requests created by the
    /// application.
    #[inline]
    fn check(&self, req: &Request, settings: &Settings, has_connection: bool) -> Result<(), Error> {
        ingress::check(req, settings, has_connection)?;
        if settings.is_strict {
            let checked = strict::check(req, settings.limits.max_uri, &self.snapshot.load());
            return checked.map_err(|error| {
                let reason = error.detail().to_owned();
                error.with_setting("`proxy.strict_requests`", reason)
            });
        }
        Ok(())
    }

    /// Returns the namespace that serves `host`.
    fn namespace_of(&self, host: &str) -> Option<Arc<str>> {
        if host.is_empty() {
            return None;
        }
        Some(self.snapshot.load().site(host)?.namespace().clone())
    }

    /// Assigns the host's namespace to a request that fails before routing, so that the namespace's
    /// team can find it in the log.
    #[cold]
    fn note_namespace(&self, ctx: &Exchange, host: Option<&HeaderValue>) {
        let host = host.and_then(|host| host.to_str().ok());
        if let Some(namespace) = host.and_then(|host| self.namespace_of(host)) {
            ctx.set_searched_namespace(namespace);
        }
    }

    /// Returns whether this node is still waiting for its cluster's state.
    fn lacks_routes(&self) -> bool {
        self.lacks_routes.get().is_some_and(|lacks| lacks())
    }

    /// Passes an oversized-head error through the route's `cors` plugin, so that a web page can
    /// read the status. With `proxy.strict_requests`, other invalid requests get their host's error
    /// pages and headers.
    #[cold]
    fn reject(
        &self,
        error: Error,
        ctx: &Exchange,
        req: &Request,
        host: Option<&HeaderValue>,
        settings: &Settings,
    ) -> Result<Pipeline, Error> {
        let is_invalid = matches!(
            error.kind(),
            ErrorKind::BadRequest | ErrorKind::MethodNotAllowed | ErrorKind::NotImplemented
        );
        let is_too_large = matches!(
            error.kind(),
            ErrorKind::HeadersTooLarge | ErrorKind::UriTooLong
        );
        let host = host.and_then(|h| h.to_str().ok()).unwrap_or("");
        match self.snapshot.load().site(host) {
            Some(site) if is_too_large => site.refuse_request(error, ctx, req),
            Some(site) if is_invalid && settings.is_strict => site.refuse_invalid(error, ctx, req),
            _ => Err(error),
        }
    }

    /// Finds the stack for a request. `max_body` is the gateway's limit.
    fn route(
        &self,
        ctx: &Exchange,
        req: &mut Request,
        host: Option<&HeaderValue>,
        max_body: Option<u64>,
    ) -> Result<Pipeline, Error> {
        let snapshot = self.snapshot.load();
        ctx.set_revision(snapshot.revision());
        ctx.set_max_body(max_body.unwrap_or(u64::MAX));
        let host_header = host;
        let host = host.and_then(|h| h.to_str().ok()).unwrap_or("");
        if snapshot.has_streams() {
            streams::check_host(&snapshot, ctx, host)
                .inspect_err(|_| self.note_namespace(ctx, host_header))?;
        }
        let Some(site) = snapshot.site(host) else {
            if self.lacks_routes() {
                return Err(ingress::not_ready());
            }
            return Err(no_domain(req));
        };
        if let Some(redirect) = self.check_access(&snapshot, site, ctx, req, host)? {
            return Ok(redirect);
        }
        let mut shadow_copy = None;
        let routed = match snapshot.split(site) {
            None => site.resolve(ctx, req),
            Some(split) => {
                shadow_copy = split.copy(ctx, req);
                split.resolve(site, ctx, req, max_body)
            }
        };
        let stack = self.stack(site, routed, ctx, req);
        match shadow_copy {
            Some(copy) => Ok(copy.after(stack)),
            None => stack,
        }
    }

    /// Applies the access rules of a domain. Returns a redirect if the client should use `https`.
    #[inline(always)]
    fn check_access(
        &self,
        snapshot: &dgate_snapshot::Snapshot,
        site: &Site,
        ctx: &Exchange,
        req: &Request,
        host: &str,
    ) -> Result<Option<Pipeline>, Error> {
        let client = ctx.client();
        let server_name = client.tls.as_ref().and_then(|tls| tls.sni.as_deref());
        let Some(rules) =
            ListenerAccess::find(snapshot, site, host, client.listener_port, server_name)
        else {
            return Ok(None);
        };
        #[cfg(feature = "acme")]
        let skips_redirect = || self.is_challenge(req);
        #[cfg(not(feature = "acme"))]
        let skips_redirect = || false;
        let checked = access::check(&rules, ctx, req, host, &self.https, skips_redirect);
        if !matches!(checked, Ok(None)) {
            ctx.set_searched_namespace(site.namespace().clone());
        }
        checked
    }

    /// Returns the stack for a routing result.
    #[inline]
    fn stack(
        &self,
        site: &Site,
        routed: Result<Resolved, Error>,
        ctx: &Exchange,
        req: &mut Request,
    ) -> Result<Pipeline, Error> {
        let error = match routed {
            Ok(Resolved::Route(route, params)) => {
                if let Some(ratio) = route.info.internals.trace_sample {
                    self.recording.sample_by_route(ctx, req, ratio);
                }
                ctx.set_route(site.route_info_for(&route), params);
                return Ok(route.pipeline.clone());
            }
            // Respond with 503, because clients and caches treat 404 and 405 as final.
            Ok(_) if self.lacks_routes() => ingress::not_ready(),
            Ok(Resolved::MethodNotAllowed(methods)) => method_not_allowed_error(&methods),
            Ok(Resolved::NotFound) => no_route(req),
            Err(error) => error,
        };
        ctx.set_searched_namespace(site.namespace().clone());
        site.refuse(error)
    }
}

impl<B> Service<http::Request<B>> for Gateway
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<Result<Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, req: http::Request<B>) -> Self::Future {
        // The application's threads poll the request, and they may also serve other gateways.
        let context = self.control().context().clone();
        let _entered = context.enter();
        let future = context.scope(self.handle(None, req.map(boxed), None));
        Box::pin(async move {
            let response = future.await.map(|body| {
                let body = body.boxed();
                if body.is_end_stream() {
                    body
                } else {
                    boxed(context.scope(body))
                }
            });
            Ok(response.map(trailers::sanitize_response))
        })
    }
}

impl std::fmt::Debug for Gateway {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DGate")
            .field("revision", &self.0.data_plane.snapshot.load().revision())
            .finish_non_exhaustive()
    }
}
