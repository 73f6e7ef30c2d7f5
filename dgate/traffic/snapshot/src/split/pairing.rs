//! Pairs the routes that a request matches in a rollout's two versions: the live configuration and
//! the candidate. The pair determines under which route name the request is counted, and which
//! errors count as a `Fault` of the version.

use super::{CompiledRoute, Table, same_plugins};
use dgate_core::ErrorKind;
use dgate_model::rollout_stats::{Fault, RouteKey};
use http::StatusCode;
use std::collections::HashSet;
use std::sync::Arc;

/// How the routes of the two versions differ.
#[derive(Default)]
pub(super) struct Pairing {
    added: HashSet<Arc<str>>,
    removed: HashSet<Arc<str>>,
    /// Whether any candidate route has different endpoints from its live version.
    pub(super) new_endpoints: bool,
}

/// The statistics key and error classification for a request.
pub(super) struct RoutePair {
    pub(super) route: RouteKey,
    pub(super) classifier: FaultClassifier,
}

/// Distinguishes errors caused by a version from errors caused by clients.
#[derive(Clone, Copy)]
pub(super) struct FaultClassifier {
    /// Whether the rollout could cause gateway rejections such as 401 or 413. If not, these are
    /// attributed to the client.
    counts_rejections: bool,
}

impl Pairing {
    pub(super) fn new(live: &Table, candidate: &Table) -> Self {
        let mut pairing = Self::default();
        for (name, old, new) in live.declared.differences(&candidate.declared, Arc::ptr_eq) {
            let Some(new) = new else {
                pairing.removed.insert(name.clone());
                continue;
            };
            if old.is_none() {
                pairing.added.insert(name.clone());
            }
            let urls = &new.info.service_urls;
            if !urls.is_empty() && old.is_none_or(|old| old.info.service_urls != *urls) {
                pairing.new_endpoints = true;
            }
        }
        pairing
    }

    /// Pairs the routes that a request matches. Returns `None` if it matches none in either
    /// version.
    pub(super) fn pair(
        &self,
        live: Option<&Arc<CompiledRoute>>,
        candidate: Option<&Arc<CompiledRoute>>,
    ) -> Option<RoutePair> {
        let name = candidate.or(live)?.info.name.clone();
        let is_removed = live.is_some_and(|route| self.removed.contains(&route.info.name));
        // An added route that replaces a removed one is treated as renamed.
        let new = live.is_none() || self.added.contains(&name) && !is_removed;
        let counts_rejections = match (live, candidate) {
            (Some(a), Some(b)) => {
                a.max_body != b.max_body
                    || a.info.internals.max_buffered_body != b.info.internals.max_buffered_body
                    || !same_plugins(a.order.plugins(), b.order.plugins())
            }
            // A 404 is expected for a removed route, but indicates a mistake in the paths if the
            // route still exists.
            (Some(_), None) => !is_removed,
            (None, _) => false,
        };
        Some(RoutePair {
            route: RouteKey { name, new },
            classifier: FaultClassifier { counts_rejections },
        })
    }
}

impl FaultClassifier {
    /// Classifies a response. `error` is set if the gateway generated the response or its body
    /// failed.
    pub(super) fn fault(self, status: StatusCode, error: Option<ErrorKind>) -> Option<Fault> {
        Fault::from_outcome(status, error, self.counts_rejections)
    }
}
