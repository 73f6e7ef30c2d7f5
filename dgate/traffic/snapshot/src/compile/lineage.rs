//! Decides whether editing a service invalidates its cached responses. Each compiled service has a
//! `Lineage`, an ID that stays the same across edits that cannot affect responses, such as a new
//! timeout. `cache_scopes.rs` discards a route's cached responses when this ID changes.

use dgate_core::Target;
use dgate_model::resource::{Endpoint, Service};
use serde::Serialize;
use serde_json::Value as Json;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Service fields that cannot affect a response, or that are compared separately.
const IGNORED_FIELDS: [&str; 11] = [
    "circuit_breaker",
    "connections",
    "health_check",
    "inflight_zone",
    "load_balancer",
    "max_inflight",
    "plugins",
    "retry",
    "tags",
    "timeouts",
    "urls",
];

/// Identifies a sequence of service versions that produce the same responses.
#[derive(Clone)]
pub(super) struct Lineage {
    pub(super) id: u64,
}

impl Lineage {
    pub(super) fn new() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self {
            id: NEXT.fetch_add(1, Relaxed),
        }
    }

    /// Returns this lineage if the change from `old` to `new` cannot affect responses, and a new
    /// lineage otherwise.
    pub(super) fn after_change(&self, old: &Service, new: &Service) -> Self {
        if !sends_the_same_requests(old, new) {
            return Self::new();
        }
        // Compare all endpoints, and then only the primaries. Swapping a primary and a backup keeps
        // the same URLs, but may switch traffic to another release of the upstream.
        if retains_endpoints(old, new, |_| true)
            && retains_endpoints(old, new, |endpoint| !endpoint.is_backup())
        {
            return self.clone();
        }
        Self::new()
    }
}

/// Returns whether the endpoints selected by `is_included` are unchanged, except for additions with
/// the same base paths.
fn retains_endpoints(old: &Service, new: &Service, is_included: fn(&Endpoint) -> bool) -> bool {
    let old_urls = serving_urls(old, is_included);
    let new_urls = serving_urls(new, is_included);
    if old_urls == new_urls {
        return true;
    }
    // Removing an endpoint invalidates the cache, because it may have been removed for serving
    // wrong responses, as in a rollback.
    old_urls.is_subset(&new_urls) && base_paths(&old_urls) == base_paths(&new_urls)
}

fn sends_the_same_requests(old: &Service, new: &Service) -> bool {
    // The sticky cookie is stripped from upstream requests, and the key in `tls` is not
    // serialized, so they are compared explicitly.
    old.load_balancer.sticky == new.load_balancer.sticky
        && old.tls == new.tls
        && is_equal_without(&IGNORED_FIELDS, old, new)
}

/// Returns the URLs that receive traffic. Endpoints with weight 0 are excluded, because changing
/// weights can switch releases. If every weight is 0, all endpoints receive traffic.
fn serving_urls(service: &Service, is_included: fn(&Endpoint) -> bool) -> BTreeSet<&str> {
    let are_all_weights_zero = service.urls.iter().all(|endpoint| endpoint.weight() == 0);
    let serving = service
        .urls
        .iter()
        .filter(|endpoint| is_included(endpoint))
        .filter(|endpoint| are_all_weights_zero || endpoint.weight() > 0);
    serving.map(|endpoint| endpoint.url()).collect()
}

fn base_paths(urls: &BTreeSet<&str>) -> BTreeSet<String> {
    let targets = urls.iter().filter_map(|url| Target::endpoint(url).ok());
    targets
        .map(|target| target.base_path().to_owned())
        .collect()
}

/// Compares two values except for the `ignored` fields. Using serialization ensures that newly
/// added fields are compared by default.
pub(super) fn is_equal_without<T: Serialize>(ignored: &[&str], old: &T, new: &T) -> bool {
    let [Ok(Json::Object(mut old)), Ok(Json::Object(mut new))] =
        [old, new].map(serde_json::to_value)
    else {
        return false;
    };
    for name in ignored {
        old.remove(*name);
        new.remove(*name);
    }
    old == new
}
