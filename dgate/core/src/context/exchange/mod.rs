//! The context that layers and hooks receive with a request.
//!
//! An [`Exchange`] is an `Arc` stored in the request's extensions. It is created by DGate's
//! outermost layer, or by the first hook layer in a custom stack. Each hook layer keeps a clone for
//! its response and error hooks, and reattaches the exchange if a hook replaces the request.
//!
//! One *client request* can pass through a stack several times, and each pass is a *call* with its
//! own exchange. [`Exchange::new_call`] describes what calls share.
//!
//! # Where new state goes
//!
//! The exchange itself holds only what every request has: its ID, client, route, authentication and
//! progress. A feature defines its own type, with the functions that use it, and stores the type
//! with the owner that it describes. It adds no field and no private method to `Exchange`.
//!
//! | The state describes | In a plugin or an application | Inside DGate |
//! | --- | --- | --- |
//! | one response or error | the response's extensions | the same |
//! | one call, and the calls that it starts | [`Exchange::set_call_var`] | `locals()` |
//! | a call's result, which outer layers read | the response's extensions | `report_value()` |
//! | the whole client request | [`Exchange::vars`] | `slots()`, or `request_locals()` if shadow copies need it too |
//!
//! Prefer the first row that fits, because concurrent calls overwrite each other's values in the
//! last one. The `features` directory contains DGate's own examples.

mod address;
mod append_list;
mod attempt;
pub(crate) mod authentication;
mod call;
mod call_path;
mod checked_path;
mod client;
mod connection;
pub(crate) mod features;
mod id;
pub(crate) mod interim;
mod lazy_option;
pub(crate) mod locals;
pub(crate) mod origin;
pub(crate) mod original_path;
mod progress;
pub(crate) mod record;
mod route;
pub(crate) mod route_internals;
pub(crate) mod selection;
mod sharing;
pub(crate) mod slots;
mod trace_headers;

pub use address::PublicAddress;
pub(crate) use address::split_host;
pub(crate) use attempt::{AttemptFailure, AttemptRecord, AttemptState, Destination, InAttempt};
pub(crate) use authentication::Authentication;
pub(crate) use call_path::CallPath;
pub use client::{Client, ClientCert, ClientTls};
pub use connection::{ClientConnection, Connection, ConnectionState};
pub use features::cache_scope::{CacheMissOutcome, CacheScope};
pub use features::caching::{CacheResult, CredentialSource, DroppedParameters};
pub use features::cancellation::Cancellation;
pub use features::choice::ServiceChoice;
pub(crate) use features::completion::{Completion, ResponseEnd};
pub use features::deadline::ResponseDeadline;
pub use features::fallbacks::Fallbacks;
pub use features::log_fields::LogFieldError;
pub(crate) use features::log_fields::LogFields;
pub use features::selection_inputs::SelectionInputs;
pub use features::usage::{TokenUsage, UsageMeter, UsagePayer, is_free_of_tokens};
pub use id::random_id;
pub(crate) use id::{ExchangeId, random_u128, write_hex};
pub(crate) use locals::Locals;
pub(crate) use origin::{is_origin_header, is_variant_of};
pub(crate) use record::{CallLog, CallRecord, ConvertedError, RespondedBy};
pub(crate) use route_internals::Extractors;
pub(crate) use trace_headers::carries_trace;

use crate::body::Request;
use crate::consumer::Consumers;
pub use crate::consumer::identity::Identity;
use crate::metrics::RouteMetrics;
use crate::timeline::Recording;
use call::{CallState, Scope};
use http::HeaderValue;
use hyper::upgrade::OnUpgrade;
use lazy_option::LazyOption;
use parking_lot::Mutex;
use route_internals::RouteInternals;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// The maximum number of routes or authentications that a call stores on behalf of its descendants.
/// The limit bounds memory, because the entries live as long as the call and a handler can start
/// any number of child calls.
const MAX_RECORDED_ENTRIES: usize = 64;

/// The context of one request and its response, passed to hooks as `ctx`. Cloning only increments a
/// reference count.
///
/// # Find the exchange in a tower layer
///
/// [`of`](Self::of), [`ensure`](Self::ensure), [`attach`](Self::attach)
///
/// ```
/// # use dgate_core::{BoxError, Exchange, Flow, Interrupt, Request};
/// fn request_id(req: &Request) -> Option<&str> {
///     Exchange::of(req).map(Exchange::id)
/// }
/// ```
///
/// # Read the request and the client
///
/// [`host`](Self::host), [`id`](Self::id), [`id_value`](Self::id_value), [`started`](Self::started),
/// [`wants_upgrade`](Self::wants_upgrade), [`max_buffered_body`](Self::max_buffered_body),
/// [`client_ip`](Self::client_ip), [`client`](Self::client), [`client_disconnected`](Self::client_disconnected)
///
/// ```
/// # use dgate_core::{BoxError, Exchange, Flow, Interrupt, Request};
/// async fn local_only(ctx: Exchange, req: Request) -> Flow<Request> {
///     if !ctx.client_ip().is_some_and(|ip| ip.is_loopback()) {
///         return Err(Interrupt::reply(http::StatusCode::FORBIDDEN));
///     }
///     Ok(req)
/// }
/// ```
///
/// # Read the route
///
/// [`param`](Self::param), [`params`](Self::params), [`route`](Self::route),
/// [`namespace`](Self::namespace), [`revision`](Self::revision),
/// [`is_candidate`](Self::is_candidate)
///
/// ```
/// # use dgate_core::{BoxError, Exchange, Flow, Interrupt, Request};
/// // On a route with the path `/users/{id}`.
/// async fn show_user(ctx: Exchange) -> String {
///     format!("user {}", ctx.param("id").unwrap_or_default())
/// }
/// ```
///
/// # Use authentication
///
/// [`identity`](Self::identity), [`set_identity`](Self::set_identity),
/// [`is_authenticated`](Self::is_authenticated), [`is_verified`](Self::is_verified),
/// [`set_verified`](Self::set_verified), [`is_user_specific`](Self::is_user_specific),
/// [`set_personal`](Self::set_personal)
///
/// ```
/// # use dgate_core::{BoxError, Exchange, Flow, Interrupt, Request};
/// async fn members_only(ctx: Exchange, req: Request) -> Flow<Request> {
///     if ctx.identity().is_none() {
///         return Err(Interrupt::reply(http::StatusCode::UNAUTHORIZED));
///     }
///     Ok(req)
/// }
/// ```
///
/// # Pass values between hooks
///
/// [`set_call_var`](Self::set_call_var), [`call_var`](Self::call_var), [`vars`](Self::vars),
/// [`state`](Self::state), [`downgrade`](Self::downgrade)
///
/// ```
/// # let ctx = dgate_core::Exchange::new(Default::default());
/// struct Plan(&'static str);
///
/// // In `request_modifier`.
/// ctx.set_call_var(Plan("gold"));
/// // In a later hook.
/// assert_eq!(ctx.call_var::<Plan>().map(|plan| plan.0), Some("gold"));
/// ```
///
/// # Add to the log and the trace
///
/// [`set_log_field`](Self::set_log_field), [`log_field`](Self::log_field),
/// [`record_denial`](Self::record_denial), [`trace_id`](Self::trace_id),
/// [`trace_note`](Self::trace_note), [`is_traced`](Self::is_traced)
///
/// ```
/// # use dgate_core::{BoxError, Exchange, Flow, Interrupt, Request};
/// fn record_region(ctx: &Exchange, region: &str) -> Result<(), BoxError> {
///     ctx.trace_note(|| format!("selected {region}"));
///     Ok(ctx.set_log_field("region", region.into())?)
/// }
/// ```
///
/// # Select the upstream
///
/// [`attempt`](Self::attempt), [`endpoints`](Self::endpoints), [`target`](Self::target),
/// [`set_target`](Self::set_target), [`set_attempt_headers`](Self::set_attempt_headers),
/// [`has_reached_upstream`](Self::has_reached_upstream)
///
/// ```
/// # use dgate_core::{Exchange, Flow, Target};
/// // A `fetch_upstream` hook that sends retries to a standby.
/// async fn standby(ctx: Exchange, _: http::request::Parts) -> Flow<Option<Target>> {
///     if ctx.attempt() == 0 {
///         return Ok(None);
///     }
///     Ok(Some("http://10.0.0.9:8080".parse()?))
/// }
/// ```
///
/// # Send further requests
///
/// [`new_call`](Self::new_call), [`subrequest`](Self::subrequest), [`is_shadow`](Self::is_shadow),
/// [`discard_shadow`](Self::discard_shadow), [`set_cancellation`](Self::set_cancellation),
/// [`cancellation`](Self::cancellation)
///
/// ```
/// # use dgate_core::{Body, BoxError, Exchange, Pipeline, Response};
/// async fn profile(ctx: &Exchange, users: &Pipeline) -> Result<Response, BoxError> {
///     let mut req = http::Request::get("/profile").body(Body::empty())?;
///     ctx.new_call(&mut req);
///     users.answer(req).await
/// }
/// ```
///
/// # Test a hook
///
/// [`new`](Self::new), [`with_id`](Self::with_id), [`set_route`](Self::set_route)
///
/// ```
/// # use dgate_core::{Exchange, exchange::Client};
/// let ctx = Exchange::new(Client::default());
/// ctx.set_route(Default::default(), vec![("id".to_owned(), "7".to_owned())]);
/// assert_eq!(ctx.param("id"), Some("7"));
/// ```
///
/// # Write a specialized plugin
///
/// The remaining methods are for caches, token meters, and plugins that assign request IDs or
/// select services.
#[derive(Clone)]
pub struct Exchange(Arc<Inner>);

/// A weak reference to an [`Exchange`]. Use it in values stored in [`Exchange::vars`] to avoid a
/// reference cycle.
#[derive(Clone)]
pub struct WeakExchange {
    call: Weak<Inner>,
    /// The outermost call, if that is a different one.
    root: Option<Weak<Inner>>,
}

impl WeakExchange {
    /// The exchange, if its client request still exists. If only its [call](Exchange::new_call) has
    /// been dropped, returns the exchange of the outermost call.
    pub fn upgrade(&self) -> Option<Exchange> {
        let inner = self.call.upgrade();
        inner
            .or_else(|| self.root.as_ref()?.upgrade())
            .map(Exchange)
    }
}

struct Inner {
    call: CallState,
    scope: Scope,
}

/// The state that all calls of a client request share.
struct ClientRequest {
    id: ExchangeId,
    trace_id: Option<[u8; 32]>,
    started: Instant,
    client: Client,
    revision: AtomicU64,
    /// See [`Exchange::has_deferred_hook`].
    has_deferred_hook: AtomicBool,
    /// See [`Exchange::mark_passed_through_module`].
    has_passed_through_module: AtomicBool,
    /// See [`Exchange::set_personal`].
    is_user_specific: AtomicBool,
    max_buffered_body: AtomicU64,
    /// Whether `max_buffered_body` is also the maximum for routes with their own limit.
    buffer_limit_is_fixed: AtomicBool,
    /// The gateway's limit for request bodies.
    max_body: AtomicU64,
    /// Present if the request is traced. It is not in `slots`, because every hook checks it.
    recording: Option<Box<Recording>>,
    slots: slots::Slots,
    upgrade: LazyOption<OnUpgrade>,
    /// See [`Exchange::client_disconnected`].
    client_disconnected: OnceLock<watch::Sender<bool>>,
    progress: progress::Progress,
    vars: Mutex<http::Extensions>,
    locals: Mutex<Locals>,
    state: Mutex<serde_json::Map<String, serde_json::Value>>,
}

/// Information about the route that matched a request.
#[non_exhaustive]
#[derive(Debug, Default)]
pub struct RouteInfo {
    /// Name of the namespace.
    pub namespace: Arc<str>,
    /// Tags of the namespace.
    pub namespace_tags: Vec<String>,
    /// Name of the route.
    pub name: Arc<str>,
    /// Tags of the route.
    pub tags: Vec<String>,
    /// Path patterns of the route, as configured.
    pub paths: Vec<String>,
    /// Name of the service, if there is one.
    pub service: Option<Arc<str>>,
    /// Tags of the service.
    pub service_tags: Vec<String>,
    /// URLs of the service, as configured.
    pub service_urls: Vec<String>,
    /// The subset of `service_urls` that are backup endpoints.
    pub service_backups: Vec<String>,
    /// The name of the service's sticky session cookie, which is not forwarded to endpoints.
    pub sticky_cookie: Option<String>,
    /// Whether plugins should record [`DroppedParameters`] for a cache on this route.
    pub records_dropped_parameters: bool,
    /// Whether the route can forward to a service that sets `require_auth`. If so, a cache must
    /// store responses to [verified](Exchange::is_verified) requests separately from other
    /// responses.
    pub may_require_auth: bool,
    /// The route's `max_body` setting in bytes, if set. `u64::MAX` represents `none` (unlimited).
    pub max_body: Option<u64>,
    /// The route's metrics.
    pub metrics: RouteMetrics,
    /// The consumers of the namespace, if there are any and a plugin of the route needs them
    /// ([`Plugin::CONSUMERS`](crate::Plugin::CONSUMERS)).
    pub consumers: Option<Arc<Consumers>>,
    /// The timeout for each frame while buffering a request body (`timeouts.request`), or `None`
    /// for no limit.
    pub body_timeout: Option<Duration>,
    /// The idle timeout for response bodies (`timeouts.idle`), or `None` for no limit.
    pub idle_timeout: Option<Duration>,
    // Used by `dgate-snapshot`, `dgate-gateway` and `dgate-js`.
    #[doc(hidden)]
    pub internals: RouteInternals,
}

impl RouteInfo {
    /// Returns a copy that uses different consumers but shares this route's metrics.
    // Used by `dgate-snapshot`.
    #[doc(hidden)]
    pub fn with_consumers(&self, consumers: Option<Arc<Consumers>>) -> Self {
        Self {
            namespace: self.namespace.clone(),
            namespace_tags: self.namespace_tags.clone(),
            name: self.name.clone(),
            tags: self.tags.clone(),
            paths: self.paths.clone(),
            service: self.service.clone(),
            service_tags: self.service_tags.clone(),
            service_urls: self.service_urls.clone(),
            service_backups: self.service_backups.clone(),
            sticky_cookie: self.sticky_cookie.clone(),
            metrics: self.metrics.share(),
            internals: self.internals.clone(),
            consumers,
            ..*self
        }
    }
}

/// Path parameters, percent-decoded, in the order of the pattern.
pub type Params = Vec<(String, String)>;

/// # Request, client and shared values
impl Exchange {
    /// Creates an exchange with a random request ID and the current time as its start time.
    pub fn new(client: Client) -> Self {
        Self::with_trace(ExchangeId::new(random_id(), false), client, None)
    }

    /// Creates an exchange with the given request ID, which must be visible ASCII.
    pub fn with_id(id: HeaderValue, client: Client) -> Self {
        Self::with_trace(ExchangeId::new(id, true), client, None)
    }

    /// Like [`Self::with_id`], but also sets the trace ID.
    pub(crate) fn with_trace(id: ExchangeId, client: Client, trace: Option<[u8; 32]>) -> Self {
        let started = Instant::now();
        // `new_cyclic` allocates first, so the large value is written in place instead of being
        // copied.
        Self(Arc::new_cyclic(|_| Inner {
            call: CallState::default(),
            scope: Scope::Root(ClientRequest {
                id,
                trace_id: trace,
                started,
                client,
                revision: AtomicU64::new(0),
                has_deferred_hook: AtomicBool::new(false),
                has_passed_through_module: AtomicBool::new(false),
                is_user_specific: AtomicBool::new(false),
                max_buffered_body: AtomicU64::new(u64::MAX),
                buffer_limit_is_fixed: AtomicBool::new(false),
                max_body: AtomicU64::new(u64::MAX),
                recording: None,
                slots: slots::Slots::default(),
                upgrade: LazyOption::none(),
                client_disconnected: OnceLock::new(),
                progress: progress::Progress::default(),
                vars: Mutex::new(http::Extensions::new()),
                locals: Mutex::default(),
                state: Mutex::new(serde_json::Map::new()),
            }),
        }))
    }

    /// Returns the exchange attached to a request, or `None` if no DGate layer has attached one.
    pub fn of<B>(req: &http::Request<B>) -> Option<&Self> {
        req.extensions().get()
    }

    /// Returns the request's exchange, creating and attaching one if necessary.
    pub fn ensure(req: &mut Request) -> Self {
        if let Some(existing) = Self::of(req) {
            return existing.clone();
        }
        let ctx = Self::new(Client::default());
        ctx.attach(req);
        ctx
    }

    /// A weak reference to this exchange.
    pub fn downgrade(&self) -> WeakExchange {
        WeakExchange {
            call: Arc::downgrade(&self.0),
            root: self.ancestors().last().map(|root| Arc::downgrade(&root.0)),
        }
    }

    /// Attaches this exchange to a request and takes ownership of the request's pending protocol
    /// upgrade, if any.
    pub fn attach(&self, req: &mut Request) {
        self.adopt_upgrade(req);
        match req.extensions_mut().get_mut::<Self>() {
            Some(attached) => attached.clone_from(self),
            None => drop(req.extensions_mut().insert(self.clone())),
        }
    }

    /// The request id, as in `X-Request-Id` and in the logs.
    pub fn id(&self) -> &str {
        self.id_value().to_str().unwrap_or("")
    }
    /// The request id as a header value.
    pub fn id_value(&self) -> &HeaderValue {
        self.request().id.current()
    }
    /// Returns the time at which the request headers were fully received.
    pub fn started(&self) -> Instant {
        self.request().started
    }
    /// Returns the host that the client requested, in lower case and without a port or a trailing
    /// dot, like the placeholder `{request.host}`. Behind a trusted proxy, this is the host that the
    /// proxy reported. `None` outside a gateway, or if the request has no host.
    pub fn host(&self) -> Option<String> {
        let authority = self.client().address.as_ref()?.host.to_str().ok()?;
        let (host, _port) = split_host(authority);
        Some(host.to_ascii_lowercase())
    }
    /// Returns information about the client that sent the request.
    pub fn client(&self) -> &Client {
        &self.request().client
    }
    /// Returns the client's IP address, if known.
    pub fn client_ip(&self) -> Option<IpAddr> {
        self.request().client.ip
    }
    /// Returns the configuration revision that serves this request, or 0 outside a gateway.
    pub fn revision(&self) -> u64 {
        self.request().revision.load(Relaxed)
    }
    /// Maximum number of bytes of the request body that a hook may read into memory. Unlimited
    /// outside a gateway.
    pub fn max_buffered_body(&self) -> u64 {
        let gateway_limit = self.request().max_buffered_body.load(Relaxed);
        let route = self.route();
        let route_limit = route.and_then(|route| route.internals.max_buffered_body);
        if self.request().buffer_limit_is_fixed.load(Relaxed) {
            return gateway_limit.min(route_limit.unwrap_or(u64::MAX));
        }
        // `max_body` can lower the default, but never raises it.
        let max_body = route.and_then(|route| route.max_body);
        route_limit.unwrap_or(gateway_limit.min(max_body.unwrap_or(self.max_body())))
    }
    /// The limit for the request body on routes without their own.
    pub(crate) fn max_body(&self) -> u64 {
        self.request().max_body.load(Relaxed)
    }
    /// Sets the limit for the request body on routes without their own.
    pub(crate) fn set_max_body(&self, bytes: u64) {
        self.request().max_body.store(bytes, Relaxed);
    }
    /// Returns a watch channel whose value becomes `true` if the client disconnects before the
    /// response ends.
    pub fn client_disconnected(&self) -> watch::Receiver<bool> {
        self.request()
            .client_disconnected
            .get_or_init(Default::default)
            .subscribe()
    }
    /// Reports to [`Self::client_disconnected`] that the client has closed its sending side. The request is
    /// not cancelled yet, because a half-closed client may still read the response, and the
    /// listener needs time to distinguish that from a disconnect.
    #[inline]
    pub(crate) fn detect_client_close(&self) {
        let is_watched =
            self.has_deferred_hook() || self.request().client_disconnected.get().is_some();
        if is_watched
            && let Some(connection) = &self.request().client.connection
            && connection.has_ended()
        {
            self.set_client_left();
        }
    }
    /// The current value of [`Self::client_disconnected`].
    pub(crate) fn has_client_left(&self) -> bool {
        let sender = self.request().client_disconnected.get();
        sender.is_some_and(|sender| *sender.borrow())
    }
    /// Records that the client has disconnected.
    pub(crate) fn set_client_left(&self) {
        self.request()
            .client_disconnected
            .get_or_init(Default::default)
            .send_replace(true);
    }
    /// Moves the pending upgrade to another exchange.
    pub(crate) fn pass_upgrade(&self, other: &Self) {
        if let Some(upgrade) = self.take_upgrade() {
            other.request().upgrade.set(Some(upgrade));
        }
    }
    /// The client's side of a pending upgrade, which stays in the exchange.
    pub(crate) fn pending_upgrade(&self) -> Option<OnUpgrade> {
        self.request().upgrade.cloned()
    }
    /// Whether the request asks for an upgrade that the listener supports.
    pub fn wants_upgrade(&self) -> bool {
        self.request().upgrade.is_some()
    }
    /// Locks and returns the type map that layers and plugins share for this client request. Hold
    /// the guard only briefly. For a value that belongs to one call, use [`Self::set_call_var`].
    pub fn vars(&self) -> parking_lot::MutexGuard<'_, http::Extensions> {
        self.request().vars.lock()
    }
    /// Locks and returns the JSON values that all hooks share for this request. Modules access them
    /// as `ctx.state`.
    pub fn state(&self) -> parking_lot::MutexGuard<'_, serde_json::Map<String, serde_json::Value>> {
        self.request().state.lock()
    }
    /// Whether a module has registered a hook to run at the end of the stack. This is a single
    /// atomic load, to keep the fast path cheap.
    pub(crate) fn has_deferred_hook(&self) -> bool {
        self.request().has_deferred_hook.load(Relaxed)
    }
    /// Records that a call has a hook for the end of its stack.
    pub(crate) fn mark_deferred_hook(&self) {
        self.request().has_deferred_hook.store(true, Relaxed);
    }
}

/// # For tests and the gateway
impl Exchange {
    /// Takes ownership of a request's pending protocol upgrade without attaching the exchange to
    /// the request.
    pub(crate) fn adopt_upgrade(&self, req: &mut Request) {
        let extensions = req.extensions_mut();
        if !extensions.is_empty()
            && let Some(upgrade) = extensions.remove::<OnUpgrade>()
        {
            self.request().upgrade.set(Some(upgrade));
        }
    }

    /// Takes the client's side of a pending upgrade. Only the upstream client calls it.
    pub(crate) fn take_upgrade(&self) -> Option<OnUpgrade> {
        self.request().upgrade.take()
    }

    /// Records the configuration revision that serves this request.
    pub(crate) fn set_revision(&self, revision: u64) {
        self.request().revision.store(revision, Relaxed);
    }

    /// Sets the size limit for buffered request bodies. A route's `max_buffered_body` replaces the
    /// limit, or can only lower it if `fixed` is true.
    pub fn set_max_buffered_body(&self, bytes: u64, fixed: bool) {
        self.request().max_buffered_body.store(bytes, Relaxed);
        self.request().buffer_limit_is_fixed.store(fixed, Relaxed);
    }
}

impl std::fmt::Debug for Exchange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Exchange")
            .field("id", &self.id())
            .field("route", &self.route().map(|r| &r.name))
            .field("attempt", &self.attempt())
            .finish_non_exhaustive()
    }
}
