//! Cache miss statistics for rollouts. The new version (the candidate) starts with an empty cache,
//! so it can look slower than the live version even if it is not. These statistics let the latency
//! comparison correct for that.

use super::Latencies;
use dgate_core::internal::exchange::Miss;
use serde::{Deserialize, Serialize};
use std::time::Instant;

/// The latency multiplier for misses from before the rollout's current traffic step. The upstream
/// may have been under less load then, so those latencies may be too low.
const EARLIER_MISS_FACTOR: u32 = 2;

/// Counts the requests that a warm cache would have served.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MissCounts {
    /// The number of latency samples for which the cache has reported a hit or a miss.
    timed: u64,
    /// The number of those samples that were cache misses.
    missed: u64,
}

impl MissCounts {
    /// Returns the miss ratio, from 0 to 1.
    pub fn share(self) -> f64 {
        self.missed as f64 / self.timed.max(1) as f64
    }

    pub(super) fn is_empty(&self) -> bool {
        self.timed == 0
    }

    pub(super) fn record(&mut self, is_miss: bool) {
        self.timed += 1;
        self.missed += u64::from(is_miss);
    }

    pub(super) fn add(&mut self, other: Self) {
        self.timed += other.timed;
        self.missed += other.missed;
    }
}

/// A route's most recent cache misses on the live version. They may predate the current step,
/// because a warm cache may not miss at all.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MissSample {
    pub latency: Latencies,
    /// The number of misses whose preceding upstream fetch had failed.
    pub after_failure: u64,
}

impl MissSample {
    pub fn new(misses: &[Miss], step_start: Instant) -> Self {
        let mut sample = Self::default();
        for miss in misses {
            let factor = if miss.started < step_start {
                EARLIER_MISS_FACTOR
            } else {
                1
            };
            sample.latency.record(miss.latency * factor);
            sample.after_failure += u64::from(miss.follows_failure);
        }
        sample
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.latency.add(&other.latency);
        self.after_failure += other.after_failure;
    }
}
