//! Endpoint load tracking and "power of two choices" selection.
//!
//! Choosing the better one of two random endpoints is nearly as good as choosing the best of all.
//! It also avoids sending all requests to the endpoint that looked best a moment ago (M.
//! Mitzenmacher, "The power of two choices", 2001).

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;

/// The time constant with which a measured latency decays.
const DECAY_SECONDS: f64 = 10.0;
/// The assumed latency of an unmeasured endpoint, in seconds. It is high enough to keep a new
/// endpoint from being flooded.
const DEFAULT_LATENCY: f32 = 0.03;
/// The assumed latency of a failure, because a fast failure must not look like a fast endpoint.
const FAILURE_LATENCY: f32 = 1.0;
/// Timestamps count microseconds shifted right by this amount, so that 32 bits cover 19 hours.
const TIMESTAMP_SHIFT: u32 = 4;

/// An endpoint's number of requests in flight and its peak EWMA latency.
#[derive(Debug)]
pub(crate) struct Load {
    in_flight: AtomicU32,
    /// The latency in seconds as `f32` in the upper half, and the time of its measurement in the
    /// lower half.
    latency: AtomicU64,
    epoch: Instant,
}

impl Load {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            in_flight: AtomicU32::new(0),
            latency: AtomicU64::new(u64::from(DEFAULT_LATENCY.to_bits()) << 32),
            epoch: Instant::now(),
        })
    }

    /// Counts one request until the guard is dropped.
    pub(crate) fn begin(self: &Arc<Self>) -> LoadGuard {
        self.in_flight.fetch_add(1, Relaxed);
        LoadGuard(self.clone())
    }

    /// Number of requests in flight.
    pub(crate) fn in_flight(&self) -> f64 {
        f64::from(self.in_flight.load(Relaxed))
    }

    /// Estimates how many seconds an additional request would take.
    pub(super) fn cost(&self) -> f64 {
        let (latency, freshness) =
            self.latency_with_decay(self.latency.load(Relaxed), self.timestamp());
        // Old measurements decay so that an endpoint that was slow gets another chance.
        f64::from(latency) * freshness * (self.in_flight() + 1.0)
    }

    /// Records the time until a response head arrived.
    pub(crate) fn record_latency(&self, measured: Duration, failed: bool) {
        let measured = if failed {
            measured.as_secs_f32().max(FAILURE_LATENCY)
        } else {
            measured.as_secs_f32()
        };
        let now = self.timestamp();
        let _ = self.latency.try_update(Relaxed, Relaxed, |packed| {
            let (latency, freshness) = self.latency_with_decay(packed, now);
            let next = if measured >= latency {
                measured
            } else {
                (f64::from(latency) * freshness + f64::from(measured) * (1.0 - freshness)) as f32
            };
            Some(u64::from(next.to_bits()) << 32 | u64::from(now))
        });
    }

    /// Unpacks the latency and returns it with its decay factor, from 1 (fresh) to 0.
    fn latency_with_decay(&self, packed: u64, now: u32) -> (f32, f64) {
        let age = now.wrapping_sub(packed as u32);
        // The age wraps around if another thread recorded a latency just after `now`.
        let age = if age > u32::MAX / 2 { 0 } else { age };
        let seconds = (u64::from(age) << TIMESTAMP_SHIFT) as f64 / 1e6;
        let latency = f32::from_bits((packed >> 32) as u32);
        (latency, (-seconds / DECAY_SECONDS).exp())
    }

    fn timestamp(&self) -> u32 {
        (self.epoch.elapsed().as_micros() >> TIMESTAMP_SHIFT) as u32
    }
}

/// Counts a request as in flight until dropped.
#[derive(Debug)]
pub(crate) struct LoadGuard(Arc<Load>);

impl Drop for LoadGuard {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Relaxed);
    }
}

/// Picks a random candidate other than `except`, in proportion to its weight.
pub(super) fn pick_weighted(candidates: &[usize], weights: &[u32], except: Option<usize>) -> usize {
    let eligible = || {
        candidates
            .iter()
            .copied()
            .filter(|index| Some(*index) != except)
    };
    let sum: u64 = eligible().map(|index| u64::from(weights[index])).sum();
    let mut offset = fastrand::u64(..sum.max(1));
    let mut last = candidates[0];
    for index in eligible() {
        last = index;
        match offset.checked_sub(u64::from(weights[index])) {
            Some(rest) => offset = rest,
            None => break,
        }
    }
    last
}

/// Picks two random candidates and returns the one with the lower cost. The first pick wins ties,
/// so idle endpoints receive traffic in proportion to their weights. Requires at least two
/// candidates.
pub(super) fn better_of_two(
    candidates: &[usize],
    weights: &[u32],
    cost: impl Fn(usize) -> f64,
) -> usize {
    let first = pick_weighted(candidates, weights, None);
    let second = pick_weighted(candidates, weights, Some(first));
    if cost(second) < cost(first) {
        second
    } else {
        first
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    #[test]
    fn draws_endpoints_by_weight() {
        let mut drawn = [0; 3];
        for _ in 0..10_000 {
            drawn[pick_weighted(&[0, 1, 2], &[6, 3, 1], None)] += 1;
        }
        assert!((5_500..6_500).contains(&drawn[0]), "{drawn:?}");
        assert!((700..1_300).contains(&drawn[2]), "{drawn:?}");
        assert!((0..100).all(|_| pick_weighted(&[1, 2], &[6, 3, 1], Some(1)) == 2));
    }

    #[test]
    fn prefers_fewer_requests_and_breaks_ties_by_weight() {
        let busy = |at: usize| [5.0, 0.0][at];
        assert!((0..100).all(|_| better_of_two(&[0, 1], &[1, 1], busy) == 1));
        let heavy = (0..10_000).filter(|_| better_of_two(&[0, 1], &[3, 1], |_| 0.0) == 0);
        assert!((7_000..8_000).contains(&heavy.count()));
    }

    #[tokio::test(start_paused = true)]
    async fn latency_peaks_apply_immediately_and_decay() {
        let load = Load::new();
        load.record_latency(Duration::from_secs(2), false);
        assert!((load.cost() - 2.0).abs() < 0.01);
        let other = load.begin();
        assert!((load.cost() - 4.0).abs() < 0.01);
        drop(other);
        advance(Duration::from_secs(10)).await;
        load.record_latency(Duration::from_millis(10), false);
        assert!((0.7..0.8).contains(&load.cost()), "{}", load.cost());
        advance(Duration::from_secs(60)).await;
        assert!(load.cost() < 0.01);
    }

    #[tokio::test(start_paused = true)]
    async fn fast_failures_count_as_slow() {
        let load = Load::new();
        load.record_latency(Duration::from_micros(100), true);
        assert!(load.cost() > 0.9);
    }
}
