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

/// The number of ineligible endpoints that a draw may hit before it scans all endpoints.
const MAX_MISSES: usize = 8;

/// Draws endpoints at random, in proportion to their weights.
#[derive(Debug)]
pub(super) struct WeightedDraw {
    /// For each endpoint, the sum of the weights up to and including its own.
    ends: Box<[u64]>,
}

impl WeightedDraw {
    pub(super) fn new(weights: &[u32]) -> Self {
        let mut sum = 0;
        let ends = weights.iter().map(|weight| {
            sum += u64::from(*weight);
            sum
        });
        Self {
            ends: ends.collect(),
        }
    }

    fn weight(&self, index: usize) -> u64 {
        let start = index.checked_sub(1).map_or(0, |before| self.ends[before]);
        self.ends[index] - start
    }

    /// Draws one of the eligible endpoints that have a weight.
    pub(super) fn pick(&self, is_eligible: impl Fn(usize) -> bool) -> Option<usize> {
        let total = self.ends.last().copied().filter(|total| *total > 0)?;
        for _ in 0..MAX_MISSES {
            let offset = fastrand::u64(..total);
            let index = self.ends.partition_point(|end| *end <= offset);
            if is_eligible(index) {
                return Some(index);
            }
        }
        // Each eligible endpoint replaces the choice with its share of the weights so far.
        let mut sum = 0;
        let mut choice = None;
        for index in 0..self.ends.len() {
            let weight = self.weight(index);
            if weight > 0 && is_eligible(index) {
                sum += weight;
                if fastrand::u64(..sum) < weight {
                    choice = Some(index);
                }
            }
        }
        choice
    }

    /// Draws two endpoints and returns the one with the lower cost. The first draw wins ties, so
    /// idle endpoints receive traffic in proportion to their weights.
    pub(super) fn better_of_two(
        &self,
        is_eligible: impl Fn(usize) -> bool,
        cost: impl Fn(usize) -> f64,
    ) -> Option<usize> {
        let first = self.pick(&is_eligible)?;
        let second = self.pick(|index| index != first && is_eligible(index));
        let cheaper = second.filter(|second| cost(*second) < cost(first));
        Some(cheaper.unwrap_or(first))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    #[test]
    fn draws_endpoints_by_weight() {
        // With the heavy endpoint, nearly every draw falls back to the scan.
        for ineligible_weight in [1, 10_000] {
            let draw = WeightedDraw::new(&[6, 0, 3, 1, ineligible_weight]);
            let mut drawn = [0; 4];
            for _ in 0..10_000 {
                drawn[draw.pick(|index| index < 4).unwrap()] += 1;
            }
            assert!((5_500..6_500).contains(&drawn[0]), "{drawn:?}");
            assert_eq!(drawn[1], 0);
            assert!((700..1_300).contains(&drawn[3]), "{drawn:?}");
            assert_eq!(draw.pick(|index| index == 1), None);
        }
    }

    #[test]
    fn prefers_fewer_requests_and_breaks_ties_by_weight() {
        let draw = WeightedDraw::new(&[3, 1]);
        let busy = |at: usize| [5.0, 0.0][at];
        assert!((0..100).all(|_| draw.better_of_two(|_| true, busy) == Some(1)));
        assert_eq!(draw.better_of_two(|index| index == 0, busy), Some(0));
        let heavy = (0..10_000).filter(|_| draw.better_of_two(|_| true, |_| 0.0) == Some(0));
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
