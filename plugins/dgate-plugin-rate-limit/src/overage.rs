//! `enforce: false`: reports the requests that a limit would have rejected.

use crate::RateLimitConfig;
use dgate_core::metrics::Counter;
use dgate_core::{Exchange, Setup};

#[derive(Debug)]
pub(crate) struct OverageReport {
    place: String,
    requests: Counter,
}

impl OverageReport {
    /// `None` for an enforced limit.
    pub(crate) fn new(config: &RateLimitConfig, setup: &Setup) -> Option<Self> {
        if config.enforce {
            return None;
        }
        let place = config.display_location(setup);
        let labels = [
            ("namespace", setup.namespace.as_str()),
            ("place", place.as_str()),
        ];
        let requests = setup.counter("dgate_over_limit_requests_total", &labels);
        Some(Self { place, requests })
    }

    pub(crate) fn record(&self, ctx: &Exchange) {
        self.requests.add(1);
        // Fails only if modules have filled the access record.
        let _ = ctx.set_log_field("over_limit", self.place.as_str().into());
    }
}
