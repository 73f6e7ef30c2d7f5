//! The time that a call has waited for concurrency limits, which a circuit breaker does not count
//! as the upstream's latency.

use crate::exchange::Exchange;
use std::time::Duration;

#[derive(Clone, Default)]
pub(crate) struct QueueTime(Duration);

impl QueueTime {
    pub(crate) fn total(ctx: &Exchange) -> Duration {
        ctx.reported::<Self>().unwrap_or_default().0
    }

    pub(crate) fn add(ctx: &Exchange, time: Duration) {
        ctx.report_value(|Self(total)| *total += time);
    }
}
