//! Makes trace sampling decisions and holds the sink that receives finished spans.

use super::context::Context;
use super::span::Trace;
use crate::log_limit::LogRateLimit;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Limits how many requests per second are sampled because of their `traceparent` flag, which any
/// client can set.
const MAX_FLAGGED_PER_SECOND: u32 = 1000;
/// A warning is logged once per this many rate-limited seconds.
const REPORT_EVERY: u64 = 60;

pub(super) type Sink = Arc<dyn Fn(Trace) + Send + Sync>;

/// The trace sampling settings.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Sampling {
    /// The fraction of traces to sample, from 0 to 1.
    pub ratio: f64,
    /// Whether to follow the sampled flag of a valid `traceparent`. Otherwise, the decision is
    /// derived from the trace ID, so that all nodes agree.
    pub parent_based: bool,
}

/// A sampler combined with the sink for sampled spans.
pub struct Tracer {
    sampling: Sampling,
    pub(super) sink: Sink,
    flagged_rate: LogRateLimit,
    limited_seconds: AtomicU64,
    limited_requests: AtomicU64,
}

impl Tracer {
    /// Creates a tracer. `sink` runs on worker threads, so it must not block.
    pub fn new(sampling: Sampling, sink: impl Fn(Trace) + Send + Sync + 'static) -> Self {
        Self {
            sampling,
            sink: Arc::new(sink),
            flagged_rate: LogRateLimit::new(MAX_FLAGGED_PER_SECOND),
            limited_seconds: AtomicU64::new(0),
            limited_requests: AtomicU64::new(0),
        }
    }

    /// Decides whether to sample a request. `is_inherited` is true if the client sent the context.
    pub(crate) fn samples(&self, context: &Context, is_inherited: bool) -> bool {
        let ratio = self.sampling.ratio;
        // Sample randomly rather than by trace ID, because a client may always send the same ID,
        // including as its request ID.
        let is_sampled_by_chance = || fastrand::f64() < ratio;
        if !self.sampling.parent_based {
            return fraction(context.last_digits()) < ratio;
        }
        if !is_inherited {
            return is_sampled_by_chance();
        }
        if !context.is_sampled() {
            return false;
        }
        ratio >= 1.0 || self.admits_flagged() || is_sampled_by_chance()
    }

    /// Decides whether to sample a request on a route with its own ratio, ignoring the parent's
    /// sampled flag.
    pub(crate) fn samples_with_ratio(&self, context: &Context, ratio: f64) -> bool {
        if self.sampling.parent_based {
            fastrand::f64() < ratio
        } else {
            fraction(context.last_digits()) < ratio
        }
    }

    fn admits_flagged(&self) -> bool {
        let Some(limited) = self.flagged_rate.admit() else {
            return false;
        };
        if limited > 0 {
            self.report(limited);
        }
        true
    }

    #[cold]
    fn report(&self, limited: u64) {
        self.limited_requests.fetch_add(limited, Relaxed);
        let seconds = self.limited_seconds.fetch_add(1, Relaxed);
        if seconds.is_multiple_of(REPORT_EVERY) {
            tracing::warn!(
                target: "dgate_core::timeline::tracer",
                requests = self.limited_requests.swap(0, Relaxed),
                limit = MAX_FLAGGED_PER_SECOND,
                "too many requests per second have the sampled flag, so the configured sampling ratio applies to the excess"
            );
        }
    }
}

impl std::fmt::Debug for Tracer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Tracer").field(&self.sampling).finish()
    }
}

/// Maps trace IDs uniformly to `0.0..1.0`, even if they are sequential.
fn fraction(digits: u128) -> f64 {
    // The multiplier is 2^64 divided by the golden ratio. The top 32 bits of the result are then
    // divided by 2^32.
    let mix = |bits: u64| (bits ^ (bits >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mixed = mix(mix(mix(digits as u64) ^ (digits >> 64) as u64));
    f64::from((mixed >> 32) as u32) / 4_294_967_296.0
}
