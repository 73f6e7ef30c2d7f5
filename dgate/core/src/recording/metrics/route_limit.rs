//! Implements `metrics.max_routes`, which limits how many routes get their own series. The
//! remaining routes are aggregated as `(other)`.
//!
//! A route is assigned on first use and keeps its assignment until it is deleted, so counters never
//! decrease. The limit affects only exported labels: dashboard and rollout statistics still cover
//! each route.

use super::Names;
use super::family::MetricFamily;
use crate::sharing::gateway_local::GatewayLocal;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Once};

/// The label value for aggregated routes. It is not a valid resource name.
pub(super) const OTHER: &str = "(other)";
const UNLIMITED: usize = usize::MAX;
/// Each route has about 30 series, so this many routes produce a 6 MB scrape.
const WARN_ABOVE_ROUTES: usize = 2000;

static MAX_ROUTES: GatewayLocal<AtomicUsize> = GatewayLocal::new(|| AtomicUsize::new(UNLIMITED));
/// The number of routes that have their own series under the limit.
static ROUTES_WITH_SERIES: GatewayLocal<AtomicUsize> = GatewayLocal::new(AtomicUsize::default);
/// Indexed by namespace and route, so that a rollout candidate shares the live route's assignment.
static ASSIGNMENTS: MetricFamily<SeriesAssignment> = MetricFamily::new();

/// Limits the number of routes that have their own series, as `metrics.max_routes` does. Further
/// routes are summed under the label `(other)`. Call it before the first request. Outside a
/// gateway, it applies to each gateway that has no limit of its own.
pub fn set_max_routes(max: usize) {
    MAX_ROUTES.get().store(max, Relaxed);
}

pub(super) fn max_routes() -> Option<usize> {
    let limits = [MAX_ROUTES.get(), MAX_ROUTES.of_application()];
    limits
        .map(|max| max.load(Relaxed))
        .into_iter()
        .find(|max| *max != UNLIMITED)
}

/// Records whether a route has its own series. Dropping it frees the slot for another route.
pub(super) struct SeriesAssignment {
    names: Names,
    pub(super) has_own_series: bool,
    routes_with_series: Arc<AtomicUsize>,
}

impl Drop for SeriesAssignment {
    fn drop(&mut self) {
        if self.has_own_series {
            self.routes_with_series.fetch_sub(1, Relaxed);
        }
    }
}

/// Returns a route's assignment, or `None` if there is no limit or the names denote unrouted
/// requests.
pub(super) fn assign([namespace, route, _]: &Names) -> Option<Arc<SeriesAssignment>> {
    let max = max_routes()?;
    if route.is_empty() {
        return None;
    }
    let names = [namespace.clone(), route.clone(), Arc::default()];
    Some(ASSIGNMENTS.get(names, |names| {
        let routes_with_series = ROUTES_WITH_SERIES.get();
        let has_own_series = routes_with_series
            .try_update(Relaxed, Relaxed, |count| (count < max).then_some(count + 1))
            .is_ok();
        SeriesAssignment {
            names,
            has_own_series,
            routes_with_series,
        }
    }))
}

/// A snapshot of the routes that have their own series. It excludes routes whose first request is
/// still in flight.
pub(super) struct RoutesWithSeries(BTreeSet<Names>);

impl RoutesWithSeries {
    /// Takes a snapshot, or returns `None` if there is no limit.
    pub(super) fn read() -> Option<Self> {
        max_routes()?;
        let assignments = ASSIGNMENTS.live_values();
        let with_series = assignments
            .iter()
            .filter(|assignment| assignment.has_own_series);
        Some(Self(
            with_series
                .map(|assignment| assignment.names.clone())
                .collect(),
        ))
    }

    /// Returns the aggregate labels for a plugin series whose `place` label names a route beyond
    /// the limit.
    pub(super) fn aggregate_labels(
        &self,
        labels: &[(String, String)],
    ) -> Option<Vec<(String, String)>> {
        let (_, place) = labels.iter().find(|(name, _)| name == "place")?;
        let (_, namespace) = labels.iter().find(|(name, _)| name == "namespace")?;
        let route = place.strip_prefix("route/")?;
        let names: Names = [namespace.as_str().into(), route.into(), Arc::default()];
        if self.0.contains(&names) {
            return None;
        }
        let mut new_labels = labels.to_vec();
        for (name, value) in &mut new_labels {
            if matches!(name.as_str(), "namespace" | "place" | "service") {
                *value = OTHER.to_owned();
            }
        }
        Some(new_labels)
    }
}

/// Logs a one-time warning that suggests `metrics.max_routes` if too many routes have series.
pub(super) fn suggest_limit(routes: usize) {
    static WARNING: GatewayLocal<Once> = GatewayLocal::new(Once::new);
    if routes > WARN_ABOVE_ROUTES && max_routes().is_none() {
        WARNING.get().call_once(|| {
            tracing::warn!(
                target: "dgate::metrics",
                routes,
                "the metrics have very many series: set metrics.max_routes to sum further routes under one label"
            );
        });
    }
}
