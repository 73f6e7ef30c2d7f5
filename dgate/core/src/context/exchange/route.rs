//! The route of a call, and its path parameters.

use super::Exchange;
use super::append_list::AppendList;
use super::call::MAX_REPORTS;
use super::route_internals::RouteInternals;
use crate::consumer::Consumers;
use crate::metrics::RouteMetrics;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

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
    pub notes_dropped_parameters: bool,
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
    #[doc(hidden)]
    pub internals: RouteInternals,
}

impl RouteInfo {
    /// A copy with other consumers and the same counters.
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

/// The routing state of one call.
#[derive(Default)]
pub(super) struct Routing {
    own: OnceLock<RouteMatch>,
    /// Routes that supersede `own`, the latest last.
    changes: AppendList<RouteChange>,
}

#[derive(Clone)]
struct RouteMatch {
    route: Arc<RouteInfo>,
    params: Params,
}

struct RouteChange {
    matched: Arc<RouteMatch>,
    /// Whether a child call has reported the route. Other children do not inherit it.
    is_reported: bool,
}

impl Routing {
    /// The route that a rollout has selected for this call.
    fn switched(&self) -> Option<&RouteMatch> {
        let change = self.changes.iter().find(|change| !change.is_reported)?;
        Some(&change.matched)
    }
}

/// The namespace in which a request has no route.
struct SearchedNamespace(Arc<str>);

impl Exchange {
    /// Returns the matched route, or `None` if the router has not selected one.
    pub fn route(&self) -> Option<&Arc<RouteInfo>> {
        Some(&self.route_match()?.route)
    }

    /// Path parameters, percent-decoded.
    ///
    /// They come from the path with its dot segments resolved. Once they have been read, the request
    /// gets 400 if the upstream would receive a `..` segment, unless the route sets `allow_dot_segments`.
    pub fn params(&self) -> &[(String, String)] {
        self.set_path_checked();
        self.unchecked_params()
    }

    /// Like [`Self::params`], for code that makes no access decision.
    pub(crate) fn unchecked_params(&self) -> &[(String, String)] {
        self.route_match().map_or(&[], |matched| &matched.params)
    }

    /// Returns the value of the named [path parameter](Self::params).
    pub fn param(&self, name: &str) -> Option<&str> {
        self.set_path_checked();
        self.unchecked_param(name)
    }

    /// Sets the route and its parameters, unless this call already has a route.
    pub fn set_route(&self, route: Arc<RouteInfo>, params: Params) {
        let matched = RouteMatch { route, params };
        if self.parent().is_some() {
            if self.own_or_inherited_route().is_some() {
                return;
            }
            self.report_route(&Arc::new(matched.clone()));
            self.clear_upstream_notes();
        }
        let _ = self.0.call.routing.own.set(matched);
    }

    /// Replaces the route and its parameters, for a rollout that selects the version after
    /// authentication. A call switches at most once.
    pub(crate) fn switch_route(&self, route: Arc<RouteInfo>, params: Params) {
        let routing = &self.0.call.routing;
        if routing.switched().is_some() {
            return;
        }
        let matched = Arc::new(RouteMatch { route, params });
        self.report_route(&matched);
        routing.changes.push(RouteChange {
            matched,
            is_reported: false,
        });
    }

    /// Returns the matched route's namespace or, if no route matched, the namespace that the router
    /// searched.
    pub fn namespace(&self) -> Option<Arc<str>> {
        if let Some(route) = self.route() {
            return Some(route.namespace.clone());
        }
        Some(self.request_locals().get::<SearchedNamespace>()?.0.clone())
    }

    /// Records the namespace in which a request has no route, for the log.
    pub(crate) fn set_searched_namespace(&self, namespace: Arc<str>) {
        self.request_locals().insert(SearchedNamespace(namespace));
    }

    #[inline]
    fn route_match(&self) -> Option<&RouteMatch> {
        let routing = &self.0.call.routing;
        if let Some(change) = routing.changes.iter().last() {
            return Some(&change.matched);
        }
        routing
            .own
            .get()
            .or_else(|| self.parent()?.own_or_inherited_route())
    }

    #[inline(never)]
    fn own_or_inherited_route(&self) -> Option<&RouteMatch> {
        self.lineage()
            .find_map(|call| call.routing.switched().or(call.routing.own.get()))
    }

    fn report_route(&self, matched: &Arc<RouteMatch>) {
        for ancestor in self.ancestors() {
            let changes = &ancestor.0.call.routing.changes;
            if changes.iter().count() < MAX_REPORTS {
                changes.push(RouteChange {
                    matched: matched.clone(),
                    is_reported: true,
                });
            }
        }
    }
}
