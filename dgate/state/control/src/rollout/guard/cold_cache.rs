//! Compensates for a cold response cache during a rollout (a canary release). The new version, the
//! *candidate*, starts with no cached responses and has fewer clients to keep them fresh, so it
//! appears slower than the live version. For a fair comparison, the *guard* (the automated canary
//! analysis) estimates how the live version would perform at the candidate's miss rate.
//!
//! Comparing only cache misses would not work, because a warm cache has almost none, or misses only
//! on a broken page.

use dgate_model::rollout_stats::{Counts, Latencies, MissSample};
use std::time::Duration;

/// Estimates the live version's statistics at the candidate's miss rate. Returns `None` if the live
/// miss rate is at least as high, or if no misses were sampled.
pub(super) fn estimate_at_equal_miss_rate(
    live: &Counts,
    candidate: &Counts,
    sample: &MissSample,
) -> Option<Counts> {
    let extra_share = candidate.misses.share() - live.misses.share();
    let extra_misses = (extra_share * live.latency.total() as f64).ceil();
    if extra_misses <= 0.0 || sample.latency.total() == 0 {
        return None;
    }
    let mut estimate = live.clone();
    estimate.latency = scale_latencies(&sample.latency, extra_misses);
    // The additional misses replace the fastest requests, which are hits.
    let remaining = live
        .latency
        .total()
        .saturating_sub(estimate.latency.total());
    let slowest = live
        .latency
        .tail()
        .map(|(micros, count)| (micros, count.min(remaining)));
    estimate.latency.add(&from_tail(slowest));
    estimate.add_errors((extra_misses * failures_per_miss(sample)).round() as u64);
    Some(estimate)
}

/// Scales the sampled latency distribution to `misses` requests.
fn scale_latencies(sample: &Latencies, misses: f64) -> Latencies {
    let total = sample.total();
    from_tail(sample.tail().map(|(micros, count)| {
        let as_slow = misses * upper_bound_ratio(count, total);
        (micros, as_slow.ceil() as u64)
    }))
}

/// Builds a histogram from pairs of a latency and the number of requests at least that slow,
/// slowest first. This is the inverse of [`Latencies::tail`].
fn from_tail(tail: impl Iterator<Item = (f64, u64)>) -> Latencies {
    let mut latencies = Latencies::default();
    let mut slower = 0;
    for (micros, count) in tail {
        if count > slower {
            latencies.record_many(Duration::from_micros(micros as u64), count - slower);
            slower = count;
        }
    }
    latencies
}

/// Estimates the number of failures per successful miss. If a fraction `p` of the attempts fails,
/// each success is preceded by `p / (1 - p)` failures on average. The result is capped at 1,
/// because a page that always fails is not representative.
fn failures_per_miss(sample: &MissSample) -> f64 {
    let failing = upper_bound_ratio(sample.after_failure, sample.latency.total()).min(0.5);
    failing / (1.0 - failing)
}

/// Returns an upper confidence bound (three standard deviations) for `count / total`. The guard
/// treats the estimate as measured data, so sampling error must not make it too low.
fn upper_bound_ratio(count: u64, total: u64) -> f64 {
    let count = count as f64;
    let highest_count = count + 3.0 * count.sqrt();
    (highest_count / total as f64).min(1.0)
}
