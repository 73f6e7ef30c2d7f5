//! The setting `metrics.max_routes`: which routes have series of their own, and which are summed as `(other)`.
//!
//! A route is decided at its first use, and keeps the result until it is deleted, so that no counter ever falls. The limit
//! concerns only labels. The statistics of the dashboard and of rollouts have each route.

use super::Names;
use super::family::Family;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Once};

/// The value of the labels that would tell the summed routes apart. A resource cannot have this name.
pub(super) const OTHER: &str = "(other)";
const UNLIMITED: usize = usize::MAX;
/// A route has about 30 series, so this many make a scrape of 6 MB.
const WARN_ABOVE_ROUTES: usize = 2000;

static MAX_ROUTES: AtomicUsize = AtomicUsize::new(UNLIMITED);
/// The number of routes that have their own series under the limit.
static NAMED_ROUTES: AtomicUsize = AtomicUsize::new(0);
/// By namespace and route, so the candidate of a rollout shares the decision of the live route.
static DECISIONS: Family<Decision> = Family::new();

/// Limits the number of routes that have their own series in this process, as `metrics.max_routes` does. Further routes are
/// summed under the label `(other)`. Call it before the first request.
pub fn set_max_routes(max: usize) {
    MAX_ROUTES.store(max, Relaxed);
}

pub(super) fn max_routes() -> Option<usize> {
    Some(MAX_ROUTES.load(Relaxed)).filter(|max| *max != UNLIMITED)
}

/// Whether a route has its own series. Dropping it makes room for another route.
pub(super) struct Decision {
    names: Names,
    pub(super) is_named: bool,
}

impl Drop for Decision {
    fn drop(&mut self) {
        if self.is_named {
            NAMED_ROUTES.fetch_sub(1, Relaxed);
        }
    }
}

/// The decision for a route. `None` without a limit, and for the requests without a route.
pub(super) fn decide([namespace, route, _]: &Names) -> Option<Arc<Decision>> {
    let max = max_routes()?;
    if route.is_empty() {
        return None;
    }
    let names = [namespace.clone(), route.clone(), Arc::default()];
    Some(DECISIONS.get(names, |names| {
        let is_named = NAMED_ROUTES
            .fetch_update(Relaxed, Relaxed, |count| (count < max).then_some(count + 1))
            .is_ok();
        Decision { names, is_named }
    }))
}

/// The routes that have their own series at one moment. A route whose first request still runs is not among them yet.
pub(super) struct NamedRoutes(BTreeSet<Names>);

impl NamedRoutes {
    /// `None` without a limit.
    pub(super) fn read() -> Option<Self> {
        max_routes()?;
        let decisions = DECISIONS.live_values();
        let named = decisions.iter().filter(|decision| decision.is_named);
        Some(Self(named.map(|decision| decision.names.clone()).collect()))
    }

    /// The labels under which a series of a plugin is summed, if its label `place` names a route beyond the limit.
    pub(super) fn summed_labels(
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
        let mut summed = labels.to_vec();
        for (name, value) in &mut summed {
            if matches!(name.as_str(), "namespace" | "place" | "service") {
                *value = OTHER.to_owned();
            }
        }
        Some(summed)
    }
}

/// Names the setting in the log, once, if very many routes have series.
pub(super) fn suggest_limit(routes: usize) {
    static WARNING: Once = Once::new();
    if routes > WARN_ABOVE_ROUTES && max_routes().is_none() {
        WARNING.call_once(|| {
            tracing::warn!(
                target: "dgate::metrics",
                routes,
                "the metrics have very many series: set metrics.max_routes to sum further routes under one label"
            );
        });
    }
}
