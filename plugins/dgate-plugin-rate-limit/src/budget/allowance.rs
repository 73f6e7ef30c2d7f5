//! Computes the limit that applies to a request, from the consumer's `limit_from` override, its
//! plan or `limit`, and checks usage against it.
//!
//! With a `window`, usage drains continuously at `rate`, as in a leaky bucket of size `burst`. With
//! a calendar `period`, which has a `Meter`, usage resets when the period ends.

use crate::config::{Count, MAX_AMOUNT, RateLimitConfig};
use crate::gcra::Verdict;
use crate::plans::Plan;
use dgate_core::Exchange;
use dgate_core::condition::{Condition, ConditionFlag};
use dgate_core::log_limit::NamespaceRateLimit;
use dgate_core::quota::{Meter, UNLIMITED, parse_limit};
use std::time::Duration;

const LOG_TARGET: &str = "dgate::plugins::rate_limit";

/// Maximum wait reported to clients, in seconds.
const MAX_WAIT: f64 = 10.0 * 366.0 * 86_400.0;
/// How long a request with an invalid `limit_from` value is reported.
const INVALID_LIMIT_DURATION: Duration = Duration::from_secs(600);

/// The effective limit for one request. Amounts are requests, tokens or cost, depending on `count`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Allowance {
    pub(super) limit: f64,
    /// The consumer's `limit_from` override, if any.
    pub(super) limit_override: Option<f64>,
    pub(super) burst: f64,
    /// The refill rate per second.
    pub(super) rate: f64,
    /// The refill rate of an earlier, higher limit, which applies while spending exceeds `burst`.
    pub(super) excess_rate: Option<f64>,
    /// The window, or the length of the current period.
    pub(super) window: Duration,
    /// The time until a calendar quota resets.
    period_left: Option<Duration>,
    /// The minimum remaining amount required to allow a request.
    min_remaining: f64,
}

impl Allowance {
    pub(super) fn new(
        config: &RateLimitConfig,
        meter: Option<&Meter>,
        ctx: &Exchange,
        invalid_limit: &ConditionFlag,
    ) -> Self {
        let limit_override = config
            .limit_from
            .as_ref()
            .and_then(|name| metadata_limit(ctx, name, invalid_limit));
        Self::with_override(config, meter, limit_override, config.plan(ctx))
    }

    pub(super) fn with_override(
        config: &RateLimitConfig,
        meter: Option<&Meter>,
        limit_override: Option<f64>,
        plan: Option<Plan<'_>>,
    ) -> Self {
        let plan_limit = plan.map_or(config.exact_limit(), |plan| plan.limit);
        let mut limit = limit_override.unwrap_or(plan_limit);
        if config.count != Count::Cost {
            limit = limit.floor();
        }
        // Scale the burst in proportion to an overridden limit.
        let mut burst = limit * (config.exact_burst() / config.exact_limit());
        let mut min_remaining = 1.0;
        if config.count == Count::Cost && meter.is_some() {
            // A calendar quota can be spent completely, so the threshold only absorbs rounding
            // errors.
            min_remaining = burst * 1e-9;
        } else if config.count == Count::Cost {
            // The budget refills continuously, so a zero threshold would allow requests immediately
            // after it is exhausted.
            min_remaining = (burst / 1000.0).min(1.0);
        } else {
            burst = burst.round().max(1.0) - f64::from(config.reserve);
        }
        let (length, period_left) = meter.map(Meter::length_and_time_left).unzip();
        Self {
            limit,
            limit_override,
            burst,
            rate: limit / config.window.as_secs_f64(),
            excess_rate: None,
            min_remaining,
            window: length.unwrap_or(config.window.get()),
            period_left,
        }
    }

    pub(super) fn is_zero(self) -> bool {
        self.limit == 0.0
    }

    pub(super) fn is_unlimited(self) -> bool {
        self.limit >= UNLIMITED
    }

    /// The highest spent amount at which a request passes.
    fn max_spent(self) -> f64 {
        self.burst - self.min_remaining
    }

    /// Evaluates a request that costs `cost` against an account that has already `spent` an
    /// amount.
    pub(super) fn check_usage(self, spent: f64, cost: f64) -> Verdict {
        if self.is_zero() {
            let wait = self.period_left.unwrap_or(self.window);
            return Verdict {
                wait: Some(wait),
                remaining: 0,
                full: wait,
            };
        }
        let is_rejected = spent > self.max_spent();
        let spent = if is_rejected { spent } else { spent + cost };
        Verdict {
            wait: is_rejected.then(|| self.time_to_drain(spent, self.max_spent())),
            remaining: (self.burst - spent) as u64,
            full: self.time_to_drain(spent, 0.0),
        }
    }

    /// Returns the reset time to report in headers: the time until the next request is allowed if
    /// none remain, and otherwise the time until the allowance is full.
    pub(super) fn reset_time(self, verdict: Verdict) -> Duration {
        match verdict.wait {
            Some(wait) => wait,
            None if verdict.remaining > 0 || self.period_left.is_some() => verdict.full,
            None => verdict
                .full
                .saturating_sub(self.time_to_refill(self.max_spent())),
        }
    }

    /// The time in which the spent amount falls to `target`.
    fn time_to_drain(self, spent: f64, target: f64) -> Duration {
        let Some(excess_rate) = self.excess_rate else {
            return self.time_to_refill(spent - target);
        };
        // The amount above `burst` drains at `excess_rate`, and the rest at `rate`.
        let excess = (spent - self.burst).max(0.0);
        self.time_to_refill(spent - excess - target + excess * self.rate / excess_rate)
    }

    /// The time in which an amount is refilled.
    fn time_to_refill(self, amount: f64) -> Duration {
        if let Some(period_left) = self.period_left {
            return period_left;
        }
        Duration::try_from_secs_f64((amount / self.rate).min(MAX_WAIT)).unwrap_or_default()
    }
}

/// Reads the limit override from the consumer's metadata field `name`.
fn metadata_limit(ctx: &Exchange, name: &str, invalid_limit: &ConditionFlag) -> Option<f64> {
    static WARNING_LIMIT: NamespaceRateLimit<1> = NamespaceRateLimit::new();
    let consumer = ctx.identity()?;
    let value = consumer.metadata.get(name)?;
    if value.is_null() {
        return None;
    }
    let metadata_limit = parse_limit(value);
    if metadata_limit.is_none()
        && let Some(suppressed) = WARNING_LIMIT.admit(ctx.namespace().as_deref())
    {
        let summary =
            "a consumer's own limit is not a number, so its plan or the default limit applies";
        let detail = format!("correct `{name}` in the metadata of {:?}", consumer.name);
        let condition = Condition::warning("consumer_limit_invalid", summary).with_detail(detail);
        invalid_limit.raise_for(INVALID_LIMIT_DURATION, condition);
        tracing::warn!(
            target: LOG_TARGET,
            namespace = ctx.namespace().as_deref(),
            consumer = consumer.name,
            limit_from = name,
            suppressed,
            "the consumer's `limit_from` metadata value is not a number; using `limit`"
        );
    }
    Some(metadata_limit?.clamp(0.0, MAX_AMOUNT))
}
