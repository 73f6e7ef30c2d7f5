//! The compiled configuration. A [`Snapshot`] is immutable, and each request loads the current one
//! once. This crate never writes to storage, and the router never blocks. After the consumers
//! change, each route's first request briefly takes a per-namespace lock.
//!
//! This is an inner crate of `dgate`, and no public API guarantees apply to it. It may depend on
//! `dgate-core`, `dgate-pattern`, `dgate-model`, `dgate-api` and `dgate-js`.
//!
//! # The compiler
//!
//! Compilation is incremental: only changed resources and their dependents are compiled
//! (`compile/changes.rs`). The first compilation is treated as a change to an empty state. Routers
//! and consumer indexes share their unchanged parts (`router/trie.rs`), and routes load the
//! consumers on their first request (`consumers.rs`).
//!
//! Unchanged endpoints keep their connections. Circuit breakers, health, load, `max_inflight` and
//! retry budgets keep their state while their settings are unchanged. Plugin instances are also
//! reused if their configuration is unchanged. The compiler checks a plugin's references and stores
//! the services in the `RouteInfo` (`compile/references.rs`), so changing a service does not
//! recreate the plugin.
//!
//! Routes that are compiled together share identical stateless plugins
//! (`compile/shared_plugins.rs`).
//!
//! A missing plugin file causes only a warning, because stored state must compile on every node and
//! after every restart.
//!
//! # The router
//!
//! The router is a custom trie, because `matchit` returns only one candidate per path. DGate must
//! try the next candidate when the method, headers or query do not match, and `priority` takes
//! precedence over the path.
//!
//! # Access audit
//!
//! `order/checks.rs` uses plugin declarations to determine how an unauthenticated client is
//! treated, and `destination.rs` determines where each route leads. From these, `access` derives
//! each route's access level, any authentication bypasses, and what a change makes public.
//!
//! # Rollouts
//!
//! The compiler builds the candidate on top of the live snapshot, and both versions of a changed
//! limit share their counts. `split` assigns each request to a version and records the result by
//! route and by client. `split/shadow` mirrors requests to the candidate and compares the
//! responses. `dgate_core::shadow` creates and limits these copies, independently of rollouts.

#![allow(
    missing_docs,
    reason = "the API check requires them for what `dgate` exports"
)]

mod access;
mod ambiguity;
pub mod certificates;
mod checked_routes;
mod choice;
mod compile;
mod consumers;
mod contract;
mod destination;
pub mod domain;
pub mod endpoint_states;
mod entry_condition;
pub mod explain;
pub mod extractors;
mod host_groups;
mod identity_headers;
mod on_request;
mod order;
mod route_index;
pub mod router;
pub mod split;
pub mod stack;
pub mod streams;
mod table;
pub mod upstream;

pub use access::ExposureFindings;
#[cfg(feature = "tls")]
pub use certificates::Session;
pub use compile::{AdminRoute, AppRoute, CandidateError, Matching, PluginSchemas, Preloaded};
pub use compile::{Compiler, Globals};
#[cfg(feature = "js")]
pub use compile::{Job, QueueConsumer, module_hooks};
use dgate_core::internal::ExchangeInternals;
use dgate_core::internal::exchange::spans;
use dgate_pattern::path;

use ambiguity::{DotSegments, RouteResources};
use arc_swap::ArcSwap;
use certificates::Access;
use compile::{Domains, MatchedDomain};
use consumers::RouteInfoCache;
use dgate_core::consumer::Consumers;
use dgate_core::exchange::{Params, RouteInfo};
use dgate_core::hook::Handlers;
use dgate_core::internal::placeholder::{record_original_uri, record_raw_parameter};
use dgate_core::internal::plugin::LayerHost;
use dgate_core::log_limit::NamespaceRateLimit;
use dgate_core::{Error, ErrorKind, Exchange, Pipeline, Request};
use dgate_model::problem::Warning;
use dgate_model::resource::TrailingSlash;
use dgate_pattern::interpretation;
use entry_condition::Subject;
use http::{HeaderName, HeaderValue, Uri, header};
use order::{ExclusivePlugin, PluginOrder};
use router::Methods;
use split::Split;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock, Weak};
use table::Table;

const LOG_TARGET: &str = "dgate::snapshot";

/// One revision's compiled configuration, used to route requests. The default snapshot has no
/// routes.
#[derive(Default)]
pub struct Snapshot {
    revision: u64,
    /// The name in `Via`, for explanations.
    via: Option<dgate_core::upstream::Via>,
    domains: Arc<Domains>,
    streams: Arc<streams::Streams>,
    /// A lazily created site for each domain pattern.
    sites: Box<[OnceLock<Option<Box<Site>>>]>,
    /// The namespace for hosts without a domain.
    fallback: Option<Site>,
    artifacts: compile::Artifacts,
    /// Each candidate's artifacts by rollout ID, kept for the next compilation.
    candidate_artifacts: BTreeMap<u64, compile::Artifacts>,
    /// The active rollouts, sorted by the pointer address of their live table.
    splits: Vec<Arc<Split>>,
    /// The response comparisons of shadow rollouts.
    pub shadows: split::shadow::Shadows,
    /// The rollouts whose candidates cannot serve requests, by id.
    pub candidate_errors: BTreeMap<u64, CandidateError>,
    /// The last working splits of those rollouts, which keep their statistics until they end.
    pub outdated_splits: Vec<Arc<Split>>,
    /// Whether the application has layers around the router, which may set the consumer.
    has_app_layers: bool,
    /// The ports of all HTTP and HTTPS listeners that serve this configuration, if they are known.
    http_ports: Option<Vec<u16>>,
    /// The plugins of the application's layers.
    layer_host: Weak<LayerHost>,
    /// The authentication bypasses, computed on first use.
    bypasses: OnceLock<ExposureFindings>,
    /// Computed on first use, like `handlers_last`, because each status report reads them.
    outdated_values: OnceLock<Vec<dgate_model::problem::Problem>>,
    handlers_last: OnceLock<Vec<dgate_model::resource::Key>>,
}

/// The namespace that serves a host, together with the matching domain's access rules.
pub struct Site {
    table: Arc<Table>,
    access: Option<Arc<Access>>,
    #[cfg(feature = "tls")]
    tls: Option<Arc<certificates::DomainTls>>,
    /// `None` for the hosts without a domain.
    domain: Option<Arc<MatchedDomain>>,
}

/// The public view of a compiled route.
pub struct Route {
    /// The route information that is exposed to hooks and logs.
    pub info: Arc<RouteInfo>,
    /// The stack of layers that handles the route's requests.
    pub pipeline: Pipeline,
    /// Maximum size of a request body. `None`: the gateway's limit applies.
    pub max_body: Option<u64>,
}

/// A [`Route`] with the parts that only the gateway needs.
pub struct CompiledRoute {
    /// Route information without the consumers. Requests use [`Site::route_info_for`].
    pub info: Arc<RouteInfo>,
    /// A cached copy of `info` with the consumers. Present only if a plugin needs them.
    latest: Option<Arc<RouteInfoCache>>,
    pub pipeline: Pipeline,
    pub(crate) max_body: Option<u64>,
    /// The public view of the route, created on first use.
    public: OnceLock<Arc<Route>>,
    /// The exclusive plugins, such as `cors`, which form the outermost part of the stack.
    exclusive_plugins: Vec<ExclusivePlugin>,
    /// Whether the route's `cors` plugin sets `ignore_preflights`.
    ignores_preflights: bool,
    /// The outer layers that the route's plugins add around the whole stack.
    outer: stack::OuterLayers,
    /// The route for the paths that `trailing_slash` redirects.
    redirect: Option<Arc<CompiledRoute>>,
    /// `None` for a route defined in code.
    resources: Option<RouteResources>,
    pub order: PluginOrder,
    /// The part of `pipeline` after the order's steps. A rollout assembles a forked stack around it.
    inside_plugins: Pipeline,
    host_groups: host_groups::HostGroups,
    /// Where the route sends requests. Empty for a route defined in code.
    destinations: Box<[destination::Destination]>,
    /// Whether `require_auth` covers every path that the route forwards.
    is_behind_require_auth: bool,
    /// Whether this is the stand-in for a route that needs a resource that does not compile.
    is_unavailable: bool,
    /// Parsed on first use by the access audit.
    parsed_patterns: OnceLock<Box<access::ParsedPatterns>>,
    /// Set before the route first enters a table.
    identity: OnceLock<identity_headers::RouteIdentity>,
}

impl CompiledRoute {
    /// Creates a route without plugins.
    fn new(info: Arc<RouteInfo>, pipeline: Pipeline) -> Self {
        Self {
            info,
            latest: None,
            pipeline,
            max_body: None,
            public: OnceLock::new(),
            exclusive_plugins: Vec::new(),
            ignores_preflights: false,
            outer: stack::OuterLayers::default(),
            redirect: None,
            resources: None,
            order: PluginOrder::default(),
            inside_plugins: Pipeline::of(Handlers),
            host_groups: host_groups::HostGroups::default(),
            destinations: Box::default(),
            is_behind_require_auth: false,
            is_unavailable: false,
            parsed_patterns: OnceLock::new(),
            identity: OnceLock::new(),
        }
    }

    /// Returns `None` for routes defined in code and for paths served by plugins.
    fn spec(&self) -> Option<&dgate_model::resource::Route> {
        self.resources.as_ref()?.route_spec()
    }

    /// Returns whether the destination may receive a different path than the client sent.
    fn rewrites_paths(&self) -> bool {
        !self.info.internals.prefixes.is_empty()
            || self.spec().is_some_and(|spec| spec.upstream_path.is_some())
    }

    /// Like [`Self::rewrites_paths`], but also considers the endpoints' base paths.
    fn changes_paths(&self) -> bool {
        self.rewrites_paths()
            || self
                .destinations
                .iter()
                .any(|destination| destination.has_base_path())
    }

    /// Creates a route with the same metadata and a different stack.
    fn with_stack(&self, pipeline: Pipeline) -> Self {
        Self {
            latest: self.latest.clone(),
            ignores_preflights: self.ignores_preflights,
            host_groups: self.host_groups.clone(),
            ..Self::new(self.info.clone(), pipeline)
        }
    }

    /// Adds the redirect route if `trailing_slash` is `redirect`.
    fn with_trailing_slash(mut self, trailing_slash: TrailingSlash) -> Arc<Self> {
        if trailing_slash == TrailingSlash::Redirect {
            self.redirect = Some(Arc::new(Self {
                exclusive_plugins: self.exclusive_plugins.clone(),
                outer: self.outer.clone(),
                resources: self.resources.clone(),
                ..self.with_stack(stack::redirect(&self.exclusive_plugins, &self.outer))
            }));
        }
        Arc::new(self)
    }

    fn public(&self, table: &Table) -> Arc<Route> {
        let create = || {
            table.has_exported_routes.store(true, Relaxed);
            Arc::new(Route {
                info: table.route_info_for(self),
                pipeline: self.pipeline.clone(),
                max_body: self.max_body,
            })
        };
        match self.latest {
            Some(_) => create(),
            None => self.public.get_or_init(create).clone(),
        }
    }

    fn handles_preflight(&self, preflight: &Subject<'_>) -> bool {
        let mut plugins = self.exclusive_plugins.iter();
        !self.ignores_preflights && plugins.any(|plugin| plugin.may_run_for(preflight))
    }

    /// Returns a stack that passes an early error through the plugins that process error responses.
    pub(crate) fn reject(&self, error: Error) -> Result<Pipeline, Error> {
        stack::reject(&self.exclusive_plugins, &self.outer, error)
    }
}

/// The result of routing.
pub enum Routed {
    /// A route matches.
    Route(Arc<Route>, Params),
    /// A route matches the path, but not the method.
    MethodNotAllowed(Methods),
    /// No route matches.
    NotFound,
}

/// [`Routed`] with a [`CompiledRoute`].
pub enum Resolved {
    Route(Arc<CompiledRoute>, Params),
    MethodNotAllowed(Methods),
    NotFound,
}

/// The error for [`Resolved::MethodNotAllowed`].
pub fn method_not_allowed_error(methods: &Methods) -> Error {
    let allow = methods.allow_header();
    let error = Error::new(ErrorKind::MethodNotAllowed)
        .with_detail(format!("this path takes {allow}"))
        .with_responsible("`methods` of the route");
    match HeaderValue::from_str(&allow) {
        Ok(value) => error.with_header(header::ALLOW, value),
        Err(_) => error,
    }
}

/// The error for [`Resolved::NotFound`].
pub fn no_route(req: &Request) -> Error {
    let detail = format!("no route matches {} {}", req.method(), req.uri().path());
    Error::new(ErrorKind::NoRoute)
        .with_detail(detail)
        .with_responsible("`paths`, `hosts` and conditions of the routes")
}

/// The error for a host that belongs to no namespace.
pub fn no_domain(req: &Request) -> Error {
    let reason = "none matches the host, and there is no namespace `default`";
    no_route(req).with_setting("`patterns` of the domains", reason)
}

impl Snapshot {
    /// Returns the revision that this snapshot was compiled from.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Warnings about the configuration.
    pub fn warnings(&self) -> impl Iterator<Item = &Warning> {
        self.artifacts.warnings()
    }

    /// Returns the artifacts of a rollout's candidate, falling back to the live version.
    fn artifacts_of(&self, rollout: Option<u64>) -> &compile::Artifacts {
        let candidate = rollout.and_then(|id| self.candidate_artifacts.get(&id));
        candidate.unwrap_or(&self.artifacts)
    }

    /// Returns a namespace's consumers, or `None` if it has none.
    pub fn consumers(&self, namespace: &str) -> Option<&Arc<Consumers>> {
        self.artifacts.consumers_of(namespace)
    }

    /// The namespace for a host. `None` if no domain matches and there is no namespace `default`.
    pub fn site(&self, host: &str) -> Option<&Site> {
        match self.domains.matches.find(host) {
            Some(domain) => self.site_of(domain),
            None => self.fallback.as_ref(),
        }
    }

    /// Finds the route that matches a request, without enforcing the domain's access rules.
    pub fn route(&self, host: &str, req: &mut Request) -> Routed {
        self.site(host)
            .map_or(Routed::NotFound, |site| site.route_at(Some(host), req))
    }
}

impl Snapshot {
    /// Returns whether any route in this host's namespace matches on the header, including routes
    /// in a rollout's candidate.
    pub fn tests_header(&self, host: &str, name: &HeaderName) -> bool {
        let Some(site) = self.site(host) else {
            return false;
        };
        let is_tested = |site: &Site| site.table.tests_header(name);
        is_tested(site)
            || self
                .split(site)
                .is_some_and(|split| is_tested(&split.candidate))
    }

    /// Whether neither this gateway nor a trusted proxy serves the target of `redirect_https`.
    pub fn lacks_https(&self) -> bool {
        self.artifacts.lacks_https
    }

    /// Returns the warnings for a rollout's candidate, falling back to the live version.
    pub fn warnings_of(&self, rollout: Option<u64>) -> impl Iterator<Item = &Warning> {
        self.artifacts_of(rollout).warnings()
    }

    /// Returns the JSON pointer for one of this snapshot's [warnings](Self::warnings), if it refers
    /// to a field.
    pub fn pointer_of(&self, warning: &Warning) -> Option<&str> {
        let mut all = self.artifacts.notices.iter();
        all.find(|(known, _)| std::ptr::eq(known, warning))
            .map(|(_, pointer)| &**pointer)
    }

    /// Returns the listed modules whose hooks do not run, in a rollout's candidate or the live
    /// version.
    pub fn modules_without_hooks(&self, rollout: Option<u64>) -> &[compile::ModuleWithoutHooks] {
        &self.artifacts_of(rollout).modules_without_hooks
    }

    /// The candidates of all rollouts.
    pub fn splits(&self) -> impl Iterator<Item = &Arc<Split>> {
        self.splits.iter()
    }

    /// The candidate for a namespace, if it has a rollout.
    pub fn split(&self, site: &Site) -> Option<&Arc<Split>> {
        let at = self
            .splits
            .binary_search_by_key(&Arc::as_ptr(&site.table), |split: &Arc<Split>| {
                Arc::as_ptr(&split.live)
            });
        self.splits.get(at.ok()?)
    }
}

impl Site {
    fn new(table: Arc<Table>) -> Self {
        Self {
            table,
            access: None,
            #[cfg(feature = "tls")]
            tls: None,
            domain: None,
        }
    }

    /// Returns the access rules of this site's domain, if any.
    pub fn access(&self) -> Option<&Access> {
        self.access.as_deref()
    }

    /// Finds the route that matches a request. Ambiguous paths never match.
    pub fn route(&self, req: &mut Request) -> Routed {
        self.route_at(None, req)
    }

    /// Finds the route, with `host` overriding the request's host.
    fn route_at(&self, host: Option<&str>, req: &mut Request) -> Routed {
        let ctx = Exchange::ensure(req);
        match self.resolve_at(host, &ctx, req) {
            Ok(Resolved::Route(route, params)) => Routed::Route(route.public(&self.table), params),
            Ok(Resolved::MethodNotAllowed(methods)) => Routed::MethodNotAllowed(methods),
            Ok(Resolved::NotFound) | Err(_) => Routed::NotFound,
        }
    }

    #[inline]
    fn resolve_at(
        &self,
        host: Option<&str>,
        ctx: &Exchange,
        req: &mut Request,
    ) -> Result<Resolved, Error> {
        let found = self.find_route(host, ctx, req);
        let (routed, hook_path) =
            found.inspect_err(|error| log_ambiguous_path(ctx, self.namespace(), req, error))?;
        if let Resolved::Route(route, _) = &routed {
            self.table.remove_identity_headers(route, req);
            if let Some(hook_path) = hook_path {
                route.replace_path(ctx, req, &hook_path);
            }
        }
        Ok(routed)
    }

    /// Like [`resolve`](Self::resolve), but also returns the path that hooks see, if it differs
    /// from the request's path.
    fn find_route(
        &self,
        host: Option<&str>,
        ctx: &Exchange,
        req: &Request,
    ) -> Result<(Resolved, Option<String>), Error> {
        self.find_route_for_path(host, ctx, req, req.uri().path())
    }

    fn find_route_for_path(
        &self,
        host: Option<&str>,
        ctx: &Exchange,
        req: &Request,
        raw_path: &str,
    ) -> Result<(Resolved, Option<String>), Error> {
        let is_plain = path::is_plain(raw_path);
        let canonical_path = if is_plain {
            Cow::Borrowed(raw_path)
        } else if interpretation::is_ambiguous(raw_path) {
            let reason = "servers read `..` after `//`, and `..;`, in different ways";
            let detail = "send it without `..` segments";
            return Err(ambiguity::ambiguous_path_error(detail, reason.to_owned()));
        } else {
            path::normalize(raw_path)
        };
        let lookup = self.table.lookup(host, ctx.client(), req, &canonical_path);
        if lookup.has_ambiguous_host() {
            return Err(Error::new(ErrorKind::BadRequest)
                .with_detail("invalid Host header")
                .with_cause("the host is not a name or an address"));
        }
        let found = match self.table.preflight(&lookup) {
            Some(found) => found,
            None => match self.table.find(&lookup, lookup.path) {
                Ok(found) if self.table.checked_routes.is_empty() => found,
                Ok(found) => {
                    ambiguity::check_letter_case(&self.table, raw_path, is_plain, &lookup, &found)?;
                    found
                }
                Err(allow) if allow.is_empty() => return Ok((Resolved::NotFound, None)),
                Err(allow) => return Ok((Resolved::MethodNotAllowed(allow), None)),
            },
        };
        // This applies even with `normalize_path`, so that a route that rejects the original path
        // cannot be bypassed.
        let dots = if is_plain {
            None
        } else {
            ambiguity::check(&self.table, raw_path, &lookup, &found)?
        };
        let route = found.value();
        let normalizes = route.info.internals.normalizes_path;
        if normalizes && (!is_plain || raw_path.contains("//")) {
            let normalized = interpretation::normalize_fully(raw_path);
            if normalized != raw_path {
                // The route and its parameters must match the path that the upstream receives.
                let (resolved, hook_path) =
                    self.find_route_for_path(host, ctx, req, &normalized)?;
                return Ok((resolved, hook_path.or(Some(normalized))));
            }
        }
        if !is_plain {
            for (name, text) in found.params() {
                let raw_value = match dots {
                    None => path::as_sent(raw_path, &canonical_path, text),
                    Some(_) => None,
                };
                record_raw_parameter(ctx, name, raw_value.unwrap_or(text));
            }
        }
        spans::record_path_pattern(ctx, &route.info, found.pattern());
        let mut hook_path = route.path_for_hooks(ctx, raw_path, &canonical_path, dots);
        if normalizes && req.uri().query() == Some("") {
            // `replace_path` drops the `?`.
            hook_path.get_or_insert_with(|| raw_path.to_owned());
        }
        if route.outer.looks_up_routes {
            let routes = contract::route_lookup(self.table.clone(), lookup.host.to_owned());
            ctx.vars().insert(routes);
        }
        let mut params = found.decoded_params();
        route.host_groups.add_values(lookup.host, &mut params);
        Ok((Resolved::Route(route.clone(), params), hook_path))
    }
}

impl Site {
    /// Returns a stack that passes an unrouted request's error through the plugins that process
    /// error responses. Returns the error itself if there are no such plugins.
    pub fn refuse(&self, error: Error) -> Result<Pipeline, Error> {
        stack::reject(&self.table.exclusive_plugins, &self.table.outer, error)
    }

    /// Returns the route information that is exposed to hooks and logs.
    #[inline]
    pub fn route_info_for(&self, route: &CompiledRoute) -> Arc<RouteInfo> {
        self.table.route_info_for(route)
    }

    /// Returns the namespace's name.
    pub fn namespace(&self) -> &Arc<str> {
        &self.table.namespace
    }

    /// Like [`refuse`](Self::refuse), but with the plugins of the request's route if it has one.
    pub fn refuse_request(
        &self,
        error: Error,
        ctx: &Exchange,
        req: &Request,
    ) -> Result<Pipeline, Error> {
        match self.table.route_of(ctx.client(), req) {
            Some(route) => route.reject(error),
            None => self.refuse(error),
        }
    }

    /// Handles a request that `proxy.strict_requests` rejects. Only a route's outer layers run, and
    /// no hooks.
    pub fn refuse_invalid(
        &self,
        error: Error,
        ctx: &Exchange,
        req: &Request,
    ) -> Result<Pipeline, Error> {
        let route = self.table.route_for_invalid(ctx.client(), req);
        let outer = route.map_or(&self.table.outer, |route| &route.outer);
        stack::reject(&[], outer, error)
    }

    /// Finds the route of a request, and removes the identity headers of its upstreams. Hooks see a
    /// path with dot segments in its normalised form, and the exchange stores the original one.
    ///
    /// # Errors
    /// The path is ambiguous, and one interpretation leads to a protected route.
    pub fn resolve(&self, ctx: &Exchange, req: &mut Request) -> Result<Resolved, Error> {
        self.resolve_at(None, ctx, req)
    }
}

impl CompiledRoute {
    /// Replaces the request's path with the path that hooks see, and saves the original URI.
    fn replace_path(&self, ctx: &Exchange, req: &mut Request, path: &str) {
        record_original_uri(ctx, req.uri());
        let text = match req.uri().query() {
            None => path.to_owned(),
            Some("") if self.info.internals.normalizes_path => path.to_owned(),
            Some(query) => format!("{path}?{query}"),
        };
        let mut parts = std::mem::take(req.uri_mut()).into_parts();
        parts.path_and_query = text.parse().ok().or(parts.path_and_query);
        *req.uri_mut() = Uri::from_parts(parts).unwrap_or_default();
    }

    /// Returns the path that hooks see, if it differs from `raw_path`. Dot segments are resolved,
    /// and the `strip_path` prefix is spelled as configured.
    fn path_for_hooks(
        &self,
        ctx: &Exchange,
        raw_path: &str,
        canonical_path: &str,
        dots: Option<DotSegments>,
    ) -> Option<String> {
        let Some(dots) = dots else {
            if self.info.internals.prefixes.is_empty()
                || self.strip_route_prefix(raw_path).is_some()
            {
                return None;
            }
            let hook_path =
                interpretation::with_normalized_prefix(raw_path, self.prefix_segments());
            return Some(hook_path.into_owned());
        };
        let segments = self.prefix_segments();
        let hook_path =
            interpretation::with_normalized_prefix(canonical_path, segments).into_owned();
        let raw_path = interpretation::with_normalized_prefix(raw_path, segments);
        let remainder = match segments {
            0 => Some(&*raw_path),
            _ => self.strip_route_prefix(&raw_path),
        };
        let escapes_root = remainder.is_none_or(interpretation::traverses_above_root);
        // Forward the unresolved dot segments only if they cannot climb above the prefix that
        // `strip_path` removes. Otherwise the upstream receives the resolved path.
        if dots == DotSegments::Literal && (segments == 0 || !escapes_root) {
            ctx.set_original_path(&hook_path, &raw_path, escapes_root);
        }
        Some(hook_path)
    }

    fn prefix_segments(&self) -> usize {
        self.info
            .internals
            .prefixes
            .first()
            .map_or(0, |p| p.matches('/').count())
    }

    fn strip_route_prefix<'p>(&self, path: &'p str) -> Option<&'p str> {
        let mut remainder = self
            .info
            .internals
            .prefixes
            .iter()
            .filter_map(|p| path.strip_prefix(&**p));
        remainder.find(|rest| rest.is_empty() || rest.starts_with('/'))
    }
}

#[cold]
fn log_ambiguous_path(ctx: &Exchange, namespace: &str, req: &Request, error: &Error) {
    static RATE: NamespaceRateLimit<100> = NamespaceRateLimit::new();
    if ctx.vars().get::<explain::Simulated>().is_some() {
        return;
    }
    let Some(suppressed) = RATE.admit(Some(namespace)) else {
        return;
    };
    // Logged at this level because the client is not told which other route matched.
    let reason = error.error_chain().unwrap_or_default();
    tracing::event!(
        target: LOG_TARGET,
        tracing::Level::INFO,
        exchange.id = ctx.id(),
        trace_id = ctx.trace_id(),
        namespace,
        path = req.uri().path(),
        reason,
        suppressed = (suppressed > 0).then_some(suppressed),
        "the path is ambiguous"
    );
}

/// A shared, atomically replaceable pointer to the current snapshot.
pub type Current = Arc<ArcSwap<Snapshot>>;
