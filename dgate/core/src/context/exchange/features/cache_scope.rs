//! Lets a route's cached responses survive configuration changes that do not affect them: all such
//! versions of the route share one [`CacheScope`].
//!
//! The scope also records the latency of recent cache misses. A rollout compares a new (candidate)
//! configuration with the live one, and uses these samples so that it does not mistake the
//! candidate's empty cache for a slowdown.

use crate::exchange::{Exchange, RouteInfo};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

const MAX_RECENT_MISSES: usize = 256;

/// Identifies the route that cached responses belong to. Versions of a route that produce the same
/// responses share a scope, so a cache can keep its entries until the scope is dropped.
#[derive(Debug)]
pub struct CacheScope {
    /// Name of the namespace.
    pub namespace: Arc<str>,
    /// Name of the route.
    pub name: Arc<str>,
    history: Mutex<MissHistory>,
}

#[derive(Debug, Default)]
struct MissHistory {
    recent: VecDeque<Miss>,
    /// Whether the latest miss failed. Failures are not stored in `recent`, because one broken page
    /// would evict all other entries.
    has_just_failed: bool,
}

/// A cache miss whose response could be shared with other requests.
#[derive(Clone, Copy, Debug)]
pub struct Miss {
    /// The start of the request.
    pub started: Instant,
    /// The time to the response head.
    pub latency: Duration,
    /// Whether the previous cache miss failed.
    pub follows_failure: bool,
}

/// The outcome of fetching a response after a cache miss.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CacheMissOutcome {
    /// The response is reusable, so a warm cache would have served it.
    Shared,
    /// The response cannot be reused for other requests.
    Unshared,
    /// The request failed with an error or a 5xx response.
    Failed,
}

impl CacheScope {
    /// Creates an empty cache scope for a route.
    pub fn new(route: &RouteInfo) -> Arc<Self> {
        Arc::new(Self {
            namespace: route.namespace.clone(),
            name: route.name.clone(),
            history: Mutex::default(),
        })
    }

    /// Returns the most recent misses on this node.
    // Used by `dgate-snapshot`.
    #[doc(hidden)]
    pub fn recent_misses(&self) -> Vec<Miss> {
        self.history.lock().recent.iter().copied().collect()
    }

    fn record(&self, started: Instant, has_failed: bool) {
        // A sample is sufficient, so skip this miss rather than wait for the lock.
        let Some(mut history) = self.history.try_lock() else {
            return;
        };
        let follows_failure = std::mem::replace(&mut history.has_just_failed, has_failed);
        if has_failed {
            return;
        }
        history.recent.truncate(MAX_RECENT_MISSES - 1);
        history.recent.push_front(Miss {
            started,
            latency: started.elapsed(),
            follows_failure,
        });
    }
}

/// # For cache plugins: scopes and misses
impl Exchange {
    /// Returns the route's cache scope. If the route was compiled without a declared cache, each
    /// [`RouteInfo`] gets a new scope.
    #[inline]
    pub fn cache_scope(&self) -> Option<&Arc<CacheScope>> {
        let route = self.route()?;
        Some(
            route
                .internals
                .cache_scope
                .get_or_init(|| CacheScope::new(route)),
        )
    }

    /// Returns the rollout's ID if its candidate configuration sent this request to a route shared
    /// with the live configuration, for example by deleting another route. Such a request must not
    /// share cached responses with the route's other requests.
    #[inline]
    pub fn rerouting_rollout_id(&self) -> Option<u64> {
        let rollout = self.candidate_id()?;
        if self.route()?.internals.is_candidate {
            return None;
        }
        Some(rollout)
    }

    /// Records that the request missed the cache and is waiting for a response.
    pub fn begin_cache_miss(&self) {
        if let Some(misses) = CacheScope::rollout_miss_counter(self) {
            misses.fetch_add(1, Relaxed);
        }
    }

    /// Records the outcome of a cache miss. Call this at most once for each
    /// [`Self::begin_cache_miss`].
    pub fn end_cache_miss(&self, end: CacheMissOutcome) {
        if end != CacheMissOutcome::Shared
            && let Some(misses) = CacheScope::rollout_miss_counter(self)
        {
            misses.fetch_sub(1, Relaxed);
        }
        if end == CacheMissOutcome::Unshared || self.rerouting_rollout_id().is_some() {
            return;
        }
        if let Some(scope) = self.cache_scope() {
            scope.record(self.started(), end == CacheMissOutcome::Failed);
        }
    }
}

impl CacheScope {
    /// Returns whether rollout statistics have counted a miss for this request that a warm cache
    /// might have avoided.
    pub(crate) fn has_observed_miss(ctx: &Exchange) -> bool {
        CacheScope::rollout_miss_counter(ctx).is_some_and(|misses| misses.load(Relaxed) > 0)
    }

    fn rollout_miss_counter(ctx: &Exchange) -> Option<&AtomicU32> {
        ctx.observer()?.cache_misses()
    }
}
