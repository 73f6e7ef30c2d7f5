//! Route metrics for the requests that a rollout's candidate serves. These series carry a `rollout`
//! label.

use super::{CompiledRoute, Table, route_id};
use dgate_core::metrics::RouteMetrics;
use dgate_model::resource::SharedMap;
use std::sync::Arc;

/// The metrics for every route in a candidate. Unchanged routes are included, because they can
/// receive requests from a route that the rollout removes.
#[derive(Clone)]
pub(super) struct CandidateMetrics {
    rollout: u64,
    by_route_id: SharedMap<usize, Arc<RouteMetrics>>,
}

impl CandidateMetrics {
    pub(super) fn new(rollout: u64, table: &Table) -> Self {
        let mut by_route_id = SharedMap::default();
        let unrouted = RouteMetrics::default().for_rollout(rollout);
        by_route_id.insert(route_id(None), Arc::new(unrouted));
        let mut metrics = Self {
            rollout,
            by_route_id,
        };
        for route in table.declared.values().chain(&table.app_routes) {
            metrics.add(route);
        }
        metrics
    }

    /// Returns a copy that is updated for the change from `old` to `new`.
    pub(super) fn after_change(&self, old: &Table, new: &Table) -> Self {
        let mut metrics = self.clone();
        let changed = old.declared.differences(&new.declared, Arc::ptr_eq);
        let removed = changed.iter().filter_map(|(_, route, _)| *route);
        for route in removed.chain(&old.app_routes) {
            metrics.remove(route);
        }
        let added = changed.iter().filter_map(|(_, _, route)| *route);
        for route in added.chain(&new.app_routes) {
            metrics.add(route);
        }
        metrics
    }

    /// Returns the metrics for the route with this [`route_id`].
    pub(super) fn get(&self, route: usize) -> Option<&RouteMetrics> {
        self.by_route_id.get(&route).map(Arc::as_ref)
    }

    fn add(&mut self, route: &Arc<CompiledRoute>) {
        let metrics = Arc::new(route.info.metrics.for_rollout(self.rollout));
        for route in route.redirect.iter().chain([route]) {
            self.by_route_id
                .insert(route_id(Some(route)), metrics.clone());
        }
    }

    fn remove(&mut self, route: &Arc<CompiledRoute>) {
        for route in route.redirect.iter().chain([route]) {
            self.by_route_id.remove(&route_id(Some(route)));
        }
    }
}
