//! Collects this node's request statistics during one round of a rollout, for comparing the live
//! version with the candidate. Each worker writes to its own shard, and readers drain the shards
//! into a total.
//!
//! Besides completed requests, the statistics include the elapsed time of in-flight requests, so
//! that a hanging candidate is detected. They also include recent cache misses on the live routes,
//! as a latency baseline for a candidate whose cache starts empty.

use super::stopwatch::Stopwatch;
use dgate_core::exchange::CacheScope;
use dgate_model::rollout_stats::{Event, MissSample, RolloutStats, RouteKey, Status, Version};
use http::HeaderValue;
use parking_lot::Mutex;
use slab::Slab;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

/// Sharded request statistics for both versions of a rollout.
pub struct Counters {
    shards: Box<[PaddedShard]>,
    /// The total drained from the shards. Workers never lock it.
    completed_stats: Mutex<RolloutStats>,
    created: Instant,
}

/// Aligns a shard to its own cache lines, to prevent false sharing between workers.
#[derive(Default)]
#[repr(align(128))]
struct PaddedShard(Mutex<Shard>);

#[derive(Default)]
struct Shard {
    stats: RolloutStats,
    /// The in-flight requests.
    waiting: Slab<Arc<CountedRequest>>,
    /// The live routes' caches. These are not drained.
    live_caches: BTreeMap<RouteKey, Weak<CacheScope>>,
}

/// A request that is being counted.
pub(super) struct CountedRequest {
    pub(super) route: RouteKey,
    pub(super) version: Version,
    /// The statistics bucket for the request's client.
    pub(super) slot: u16,
    pub(super) id: HeaderValue,
    /// Set if a plugin replaces the ID that the client sent.
    pub(super) replaced_id: OnceLock<HeaderValue>,
    pub(super) stopwatch: Stopwatch,
    /// `None` if the live route has no cache.
    pub(super) cache_misses: Option<AtomicU32>,
}

/// Identifies an in-flight request in a shard.
#[derive(Clone, Copy)]
pub(super) struct InFlightId {
    shard: usize,
    key: usize,
}

impl AsRef<Stopwatch> for CountedRequest {
    fn as_ref(&self) -> &Stopwatch {
        &self.stopwatch
    }
}

impl CountedRequest {
    /// Returns an event with the request's latency so far. A cache miss is included only once it is
    /// slower than all sampled live misses, because it is not yet known whether the response is
    /// cacheable.
    fn in_flight_event(&self, live_misses: Option<&MissSample>) -> Option<Event<'_>> {
        let elapsed = self.stopwatch.elapsed()?;
        let event = self.event(Status::Waiting);
        let slowest_micros = live_misses.and_then(|sample| sample.latency.quantile(1.0));
        let is_typical = slowest_micros.is_some_and(|micros| elapsed.as_micros() as f64 <= micros);
        if event.is_miss == Some(true) && is_typical {
            return None;
        }
        Some(Event {
            latency: Some(elapsed),
            is_miss: None,
            ..event
        })
    }

    /// Returns a base event for this request, which on its own affects no statistic.
    pub(super) fn event(&self, status: Status) -> Event<'_> {
        let misses = self.cache_misses.as_ref();
        Event {
            is_miss: misses.map(|misses| misses.load(Relaxed) > 0),
            ..Event::new(
                self.replaced_id
                    .get()
                    .unwrap_or(&self.id)
                    .to_str()
                    .unwrap_or_default(),
                status,
            )
        }
    }
}

impl Counters {
    pub(super) fn new(initial_stats: RolloutStats) -> Self {
        let shards = 0..dgate_core::upstream::workers().max(1);
        Self {
            shards: shards.map(|_| PaddedShard::default()).collect(),
            completed_stats: Mutex::new(initial_stats),
            created: Instant::now(),
        }
    }

    pub fn age(&self) -> Duration {
        self.created.elapsed()
    }

    fn current_shard(&self) -> usize {
        dgate_core::upstream::worker() % self.shards.len()
    }

    /// Includes this cache's recent misses in future statistics.
    pub(super) fn track_live_cache(&self, route: &RouteKey, cache: &Arc<CacheScope>) {
        let mut shard = self.shards[self.current_shard()].0.lock();
        if shard.live_caches.get(route).map(Weak::as_ptr) != Some(Arc::as_ptr(cache)) {
            shard
                .live_caches
                .insert(route.clone(), Arc::downgrade(cache));
        }
    }

    fn live_misses(&self) -> BTreeMap<RouteKey, MissSample> {
        let mut samples = BTreeMap::new();
        for shard in &self.shards {
            let caches = shard.0.lock().live_caches.clone();
            for (route, cache) in caches {
                if let Some(cache) = cache.upgrade() {
                    samples
                        .entry(route)
                        .or_insert_with(|| MissSample::new(&cache.recent_misses(), self.created));
                }
            }
        }
        samples
    }

    /// Registers an in-flight request, so that its elapsed time counts towards latency.
    pub(super) fn begin(&self, request: Arc<CountedRequest>) -> InFlightId {
        let shard = self.current_shard();
        let key = self.shards[shard].0.lock().waiting.insert(request);
        InFlightId { shard, key }
    }

    /// Records an in-flight request's result. Call this once per request.
    pub(super) fn finish(&self, in_flight_id: InFlightId, event: &Event<'_>) {
        let mut shard = self.shards[in_flight_id.shard].0.lock();
        if let Some(request) = shard.waiting.try_remove(in_flight_id.key) {
            shard
                .stats
                .record(&request.route, request.version, request.slot, event);
        }
    }

    /// Records events atomically with respect to readers.
    pub(super) fn record<'a>(
        &self,
        route: &RouteKey,
        slot: u16,
        events: impl IntoIterator<Item = (Version, Event<'a>)>,
    ) {
        let mut shard = self.shards[self.current_shard()].0.lock();
        for (version, event) in events {
            shard.stats.record(route, version, slot, &event);
        }
    }

    /// Changes this worker's statistics.
    pub(super) fn update(&self, change: impl FnOnce(&mut RolloutStats)) {
        change(&mut self.shards[self.current_shard()].0.lock().stats);
    }

    /// Drains the shards into the total. Returns the statistics for in-flight requests and the live
    /// version's recent cache misses.
    pub fn collect(&self) -> RolloutStats {
        let mut completed_stats = self.completed_stats.lock();
        let mut done = RolloutStats::default();
        let mut in_flight = RolloutStats::default();
        in_flight.live_misses = self.live_misses();
        for shard in &self.shards {
            let mut shard = shard.0.lock();
            let stats = std::mem::take(&mut shard.stats);
            let waiting: Vec<_> = shard.waiting.iter().map(|(_, r)| r.clone()).collect();
            drop(shard);
            done.add(&stats);
            for request in waiting {
                let live_misses = in_flight.live_misses.get(&request.route);
                if let Some(event) = request.in_flight_event(live_misses) {
                    in_flight.record(&request.route, request.version, request.slot, &event);
                }
            }
        }
        completed_stats.add(&done);
        in_flight
    }

    /// Returns the statistics for completed and in-flight requests.
    pub(super) fn read(&self) -> RolloutStats {
        let in_flight = self.collect();
        let mut all = self.completed_stats.lock().clone();
        all.add(&in_flight);
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_requests_count_with_their_time_so_far() {
        let counters = Counters::new(RolloutStats::default());
        let request = Arc::new(CountedRequest {
            route: "all".to_owned().into(),
            version: Version::Candidate,
            slot: 0,
            cache_misses: None,
            id: HeaderValue::from_static("id"),
            replaced_id: OnceLock::new(),
            stopwatch: Stopwatch::since(Instant::now() - Duration::from_secs(2)),
        });
        let in_flight_id = counters.begin(request.clone());
        let waiting = counters.read().candidate;
        assert_eq!(waiting.requests, 0);
        assert!(waiting.latency.p99().unwrap() > 1.9e6);
        let event = Event {
            counts: true,
            latency: request.stopwatch.elapsed(),
            ..request.event(Status::Http(200))
        };
        counters.finish(in_flight_id, &event);
        let done = counters.read().candidate;
        assert_eq!((done.requests, done.latency.total()), (1, 1));
    }
}
