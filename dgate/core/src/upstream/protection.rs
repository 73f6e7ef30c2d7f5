//! Service-wide overload protection: the circuit breaker and the concurrency limit. Their state
//! survives changes to other settings and is reported in the statistics.

use super::endpoint;
use crate::layer::breaker::{Breaker, BreakerConfig};
use crate::layer::inflight::{Inflight, MaxInflightConfig};
use crate::metrics::{self, Names, Seen, Watched};
use parking_lot::Mutex;
use std::sync::Arc;

/// A service's circuit breaker and concurrency limit, both optional.
#[derive(Debug)]
pub(super) struct Protection {
    pub(super) breaker: Option<Arc<Breaker>>,
    pub(super) inflight: Option<Arc<Inflight>>,
    report: Mutex<Option<Arc<StatusReporter>>>,
}

impl Protection {
    /// Reuses the breaker and limit of the `previous` service version if their settings are
    /// unchanged. During a rollout, `live` is the version that keeps serving alongside this one,
    /// and both share their concurrency slots.
    pub(super) fn new(
        breaker: Option<BreakerConfig>,
        inflight: Option<MaxInflightConfig>,
        previous: Option<&Self>,
        live: Option<&Self>,
        names: Option<Names>,
    ) -> Arc<Self> {
        let breaker = breaker.map(|config| {
            if let Some(previous) = previous
                && let Some(breaker) = &previous.breaker
                && *breaker.config() == config
            {
                return breaker.clone();
            }
            Arc::new(endpoint::breaker(config, names.clone()))
        });
        let inflight = inflight.map(|config| {
            if let Some(previous) = previous
                && let Some(limit) = &previous.inflight
                && *limit.config() == config
            {
                return limit.clone();
            }
            let mut limit = Inflight::new(config);
            if let Some(live) = live
                && let Some(live_limit) = &live.inflight
            {
                limit = limit.sharing_with(live_limit);
            }
            Arc::new(limit)
        });
        let names = names.filter(|_| breaker.is_some() || inflight.is_some());
        let report = names.map(|names| {
            let report = Arc::new(StatusReporter {
                breaker: breaker.clone(),
                inflight: inflight.clone(),
            });
            metrics::watch(names, Arc::<StatusReporter>::downgrade(&report));
            report
        });
        Arc::new(Self {
            breaker,
            inflight,
            report: Mutex::new(report),
        })
    }

    /// Stops reporting this service version in the statistics.
    pub(super) fn retire(&self) {
        *self.report.lock() = None;
    }
}

/// Exposes the breaker and limit to the statistics until it is dropped.
#[derive(Debug)]
struct StatusReporter {
    breaker: Option<Arc<Breaker>>,
    inflight: Option<Arc<Inflight>>,
}

impl Watched for StatusReporter {
    fn seen(&self) -> Seen {
        Seen {
            breaker: self.breaker.as_ref().map(|b| b.state_label()),
            inflight: self.inflight.as_ref().map(|i| i.under_way() as u64),
            waiting: self.inflight.as_ref().map(|i| i.waiting() as u64),
            ..Seen::default()
        }
    }
}
