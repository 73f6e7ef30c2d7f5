//! The metrics of each route. The handles of the `metrics` facade are looked up once per route and kept, so
//! that a request costs a few atomic operations. Without a recorder, they do nothing.
//!
//! | metric | labels | value |
//! | --- | --- | --- |
//! | `dgate_requests_total` | `namespace route status` (class: `2xx`) | requests whose response has ended |
//! | `dgate_request_duration_seconds` | `namespace route` | time from the request head to the end of the response |
//! | `dgate_response_bytes_total` | `namespace route` | body bytes sent to clients |
//! | `dgate_upstream_attempts_total` | `namespace route` | attempts at upstreams after the first |
//! | `dgate_retries_skipped_total` | `namespace route reason` | retries that were not possible: `body_too_large` |
//! | `dgate_circuit_breaker_opened_total` | `namespace service endpoint` | how often a circuit opened |

mod plugins;
mod tally;
mod watch;

pub use plugins::{Counter, Gauge};
pub use tally::{Counts, Names, Subject, Tally, since, tallies, tally};
pub use watch::{Seen, Watched, publish, watch, watched};

use metrics::{Histogram, Label, counter, histogram};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

const CLASSES: [&str; 6] = ["other", "1xx", "2xx", "3xx", "4xx", "5xx"];

/// The metric handles of one route.
#[derive(Default)]
pub struct RouteMetrics {
    namespace: Arc<str>,
    route: Arc<str>,
    requests: [OnceLock<metrics::Counter>; 6],
    duration: OnceLock<Histogram>,
    bytes: OnceLock<metrics::Counter>,
    retries: OnceLock<metrics::Counter>,
    too_large: OnceLock<metrics::Counter>,
    service: Arc<str>,
    tally: OnceLock<Arc<Tally>>,
    rollout: Option<u64>,
}

impl RouteMetrics {
    /// Creates the handles for these labels. They are registered at their first use.
    pub fn new(namespace: Arc<str>, route: Arc<str>) -> Self {
        Self {
            namespace,
            route,
            ..Self::default()
        }
    }

    /// Adds the name of the route's service.
    pub fn to_service(self, service: Arc<str>) -> Self {
        Self { service, ..self }
    }

    /// Separate counters for the same route in the candidate of a rollout. Its series have the label `rollout`.
    pub fn of_rollout(&self, id: u64) -> Self {
        Self {
            rollout: Some(id),
            service: self.service.clone(),
            ..Self::new(self.namespace.clone(), self.route.clone())
        }
    }

    fn labels(&self, more: Option<(&'static str, &'static str)>) -> Vec<Label> {
        let mut labels = vec![
            Label::new("namespace", self.namespace.to_string()),
            Label::new("route", self.route.to_string()),
        ];
        labels.extend(more.map(|(name, value)| Label::new(name, value)));
        labels.extend(self.rollout.map(|id| Label::new("rollout", id.to_string())));
        labels
    }

    /// Records one finished response.
    pub fn answered(&self, status: http::StatusCode, bytes: u64, latency: Duration) {
        let class = usize::from(status.as_u16() / 100).min(5);
        self.requests[class]
            .get_or_init(|| {
                counter!(
                    "dgate_requests_total",
                    self.labels(Some(("status", CLASSES[class])))
                )
            })
            .increment(1);
        self.duration
            .get_or_init(|| histogram!("dgate_request_duration_seconds", self.labels(None)))
            .record(latency.as_secs_f64());
        self.tally
            .get_or_init(|| match self.rollout {
                None => tally(Subject::Route, &self.namespace, &self.route, &self.service),
                Some(id) => {
                    let part = format!("{id}/{}", self.service);
                    tally(Subject::Candidate, &self.namespace, &self.route, &part)
                }
            })
            .answered(status, latency);
        if bytes > 0 {
            self.bytes
                .get_or_init(|| counter!("dgate_response_bytes_total", self.labels(None)))
                .increment(bytes);
        }
    }

    pub(crate) fn ended(
        &self,
        _: &crate::Exchange,
        status: http::StatusCode,
        bytes: u64,
        latency: Duration,
        _: Option<crate::ErrorKind>,
    ) {
        self.answered(status, bytes, latency);
    }

    /// Records an attempt at the upstream after the first one.
    pub fn retried(&self) {
        self.retries
            .get_or_init(|| counter!("dgate_upstream_attempts_total", self.labels(None)))
            .increment(1);
    }

    /// Records that a retry was not possible because the request body exceeds the retry buffer.
    pub fn too_large_to_retry(&self) {
        self.too_large
            .get_or_init(|| {
                counter!(
                    "dgate_retries_skipped_total",
                    self.labels(Some(("reason", "body_too_large")))
                )
            })
            .increment(1);
    }
}

impl std::fmt::Debug for RouteMetrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RouteMetrics({}/{})", self.namespace, self.route)
    }
}
