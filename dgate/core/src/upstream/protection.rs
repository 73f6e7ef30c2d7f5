//! Service-wide overload protection: the circuit breaker and the concurrency limit. Their state
//! survives changes to other settings and is reported in the statistics.

use super::endpoint;
use crate::layer::breaker::{Breaker, BreakerConfig};
use crate::layer::inflight::{Inflight, MaxInflightConfig};
use crate::metrics::{self, Names, Seen, Watched};
use crate::sharing::gateway_local::GatewayLocal;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};

/// The concurrency limits that are in use in each zone. They differ in their settings.
static ZONES: GatewayLocal<Mutex<HashMap<String, Vec<Weak<Inflight>>>>> =
    GatewayLocal::new(Mutex::default);

/// A service's circuit breaker and concurrency limit, both optional.
#[derive(Debug)]
pub(super) struct Protection {
    pub(super) breaker: Option<Arc<Breaker>>,
    pub(super) inflight: Option<Arc<Inflight>>,
    inflight_zone: Option<String>,
    report: Mutex<Option<Arc<StatusReporter>>>,
}

impl Protection {
    /// Reuses the breaker and limit of the `previous` service version if their settings are
    /// unchanged. During a rollout, `live` is the version that keeps serving alongside this one,
    /// and both share their concurrency slots.
    pub(super) fn new(
        breaker: Option<BreakerConfig>,
        inflight: Option<MaxInflightConfig>,
        inflight_zone: Option<String>,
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
                && previous.inflight_zone == inflight_zone
            {
                return limit.clone();
            }
            let create = || {
                let mut limit = Inflight::new(config.clone());
                if let Some(live) = live
                    && let Some(live_limit) = &live.inflight
                    && live.inflight_zone == inflight_zone
                {
                    limit = limit.sharing_with(live_limit);
                }
                Arc::new(limit)
            };
            match &inflight_zone {
                Some(zone) => limit_in_zone(zone, &config, create),
                None => create(),
            }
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
            inflight_zone,
            report: Mutex::new(report),
        })
    }

    /// Stops reporting this service version in the statistics.
    pub(super) fn retire(&self) {
        *self.report.lock() = None;
    }
}

/// Returns the zone's limit with these settings, which `create` makes if no service uses one.
fn limit_in_zone(
    zone: &str,
    config: &MaxInflightConfig,
    create: impl FnOnce() -> Arc<Inflight>,
) -> Arc<Inflight> {
    let zones = ZONES.get();
    let mut zones = zones.lock();
    let limits = zones.get(zone).into_iter().flatten();
    let existing = limits
        .filter_map(Weak::upgrade)
        .find(|limit| limit.config() == config);
    if let Some(limit) = existing {
        return limit;
    }
    zones.retain(|_, limits| {
        limits.retain(|limit| limit.strong_count() > 0);
        !limits.is_empty()
    });
    let limit = create();
    let limits = zones.entry(zone.to_owned()).or_default();
    limits.push(Arc::downgrade(&limit));
    limit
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
            inflight: self.inflight.as_ref().map(|i| i.in_flight() as u64),
            waiting: self.inflight.as_ref().map(|i| i.waiting() as u64),
            ..Seen::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn protection(
        limit: u32,
        zone: Option<&str>,
        previous: Option<&Protection>,
    ) -> Arc<Protection> {
        let config = Some(MaxInflightConfig::new(limit));
        Protection::new(None, config, zone.map(str::to_owned), previous, None, None)
    }

    #[tokio::test]
    async fn only_services_with_the_same_zone_and_settings_share_slots() {
        let first = protection(1, Some("pods"), None);
        let _slot = first.inflight.as_ref().unwrap().acquire().await.unwrap();
        for (other, in_flight) in [
            (protection(1, Some("pods"), None), 1),
            (protection(2, Some("pods"), None), 0),
            (protection(1, Some("others"), None), 0),
            (protection(1, None, Some(&first)), 0),
        ] {
            assert_eq!(other.inflight.as_ref().unwrap().in_flight(), in_flight);
        }
    }
}
