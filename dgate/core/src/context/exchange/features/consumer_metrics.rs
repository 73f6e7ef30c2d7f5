//! Counts requests in `dgate_consumer_requests_total`.

use crate::consumer::IdentitySource;
use crate::exchange::Exchange;
use http::StatusCode;

/// Marks a request that is counted for its consumer.
pub struct ConsumerCount;

impl ConsumerCount {
    /// Includes this request in the metric.
    pub fn enable(ctx: &Exchange) {
        ctx.slots().get_or_init(|| Self);
    }

    /// Counts the response. Only declared consumers are counted, because names from tokens have
    /// unbounded cardinality.
    #[inline]
    pub(crate) fn record(ctx: &Exchange, status: StatusCode) {
        if ctx.slots().get::<Self>().is_some()
            && let Some(identity) = ctx.identity()
            && !matches!(identity.source, IdentitySource::Module(_))
            && let Some(route) = ctx.route()
            && let Some(metrics) = route
                .consumers
                .as_ref()
                .and_then(|all| all.metrics_for(&identity.name))
        {
            metrics.record_response(&route.namespace, &identity.name, status);
        }
    }
}
