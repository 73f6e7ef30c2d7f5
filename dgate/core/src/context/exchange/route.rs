//! Stores the matched route and its path parameters for each call (one pass through the stack).
//!
//! A child call inherits its parent's route. If routing happens in the child, the child reports the
//! route to its ancestors, so that outer layers such as the access log can see it.

use super::append_list::AppendList;
use super::{CallRecord, Exchange, MAX_RECORDED_ENTRIES, Params, RouteInfo};
use std::sync::{Arc, OnceLock};

/// The routing state of one call.
#[derive(Default)]
pub(super) struct Routing {
    initial_match: OnceLock<RouteMatch>,
    /// Routes that supersede `initial_match`, in chronological order.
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
    fn rollout_override(&self) -> Option<&RouteMatch> {
        let change = self.changes.iter().find(|change| !change.is_reported)?;
        Some(&change.matched)
    }
}

/// The namespace that the router searched without finding a route.
struct SearchedNamespace(Arc<str>);

/// # Route and path parameters
impl Exchange {
    /// Returns the matched route, or `None` if the router has not selected one.
    pub fn route(&self) -> Option<&Arc<RouteInfo>> {
        Some(&self.route_match()?.route)
    }

    /// Path parameters, percent-decoded.
    ///
    /// They come from the path with its dot segments resolved. Once they have been read, the
    /// request gets 400 if the upstream would receive a `..` segment, unless the route sets
    /// `allow_dot_segments`.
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
            // The log must not attribute an earlier call's service and endpoint to this route.
            CallRecord::begin(self, None);
        }
        let _ = self.0.call.routing.initial_match.set(matched);
    }

    /// Replaces the route and its parameters, for a rollout that selects the version after
    /// authentication. A call switches at most once.
    pub(crate) fn switch_route(&self, route: Arc<RouteInfo>, params: Params) {
        let routing = &self.0.call.routing;
        if routing.rollout_override().is_some() {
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

    /// Records, for the access log, the namespace that the router searched without finding a route.
    pub(crate) fn set_searched_namespace(&self, namespace: Arc<str>) {
        self.request_locals().insert(SearchedNamespace(namespace));
    }

    /// The call for which the router has matched this call's route, or else this call.
    pub(super) fn routed_call(&self) -> &Self {
        let mut calls = std::iter::once(self).chain(self.ancestors());
        let routed = calls.find(|call| call.0.call.routing.initial_match.get().is_some());
        routed.unwrap_or(self)
    }

    #[inline]
    fn route_match(&self) -> Option<&RouteMatch> {
        let routing = &self.0.call.routing;
        if let Some(change) = routing.changes.iter().last() {
            return Some(&change.matched);
        }
        routing
            .initial_match
            .get()
            .or_else(|| self.parent()?.own_or_inherited_route())
    }

    #[inline(never)]
    fn own_or_inherited_route(&self) -> Option<&RouteMatch> {
        self.lineage().find_map(|call| {
            call.routing
                .rollout_override()
                .or(call.routing.initial_match.get())
        })
    }

    fn report_route(&self, matched: &Arc<RouteMatch>) {
        for ancestor in self.ancestors() {
            let changes = &ancestor.0.call.routing.changes;
            if changes.iter().count() < MAX_RECORDED_ENTRIES {
                changes.push(RouteChange {
                    matched: matched.clone(),
                    is_reported: true,
                });
            }
        }
    }
}
