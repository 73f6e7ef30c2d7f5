//! Upstream metrics for endpoints, circuit breakers and DNS resolution.

use super::family::{MetricFamily, labels};
use super::in_flight::{EndpointLoad, InFlight, OpenStream, StreamId};
use super::tally::own_tally;
use super::{CLASSES, CURRENT, Counts, Names, Subject, Tally, class_of, recent};
use crate::recording::failure_history::FailureHistory;
use crate::sharing::gateway_local::Owner;
use http::StatusCode;
use metrics::{Counter, Histogram, Label, counter, gauge, histogram};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

const LABEL_KEYS: [&str; 3] = ["namespace", "service", "endpoint"];
/// The counter index for attempts with a missing or truncated response.
const FAILED: usize = CLASSES.len();
/// The counter index for attempts that reveal nothing about the endpoint's health.
const INCONCLUSIVE: usize = 0;
/// The number of consecutive attempts without a valid response that marks an endpoint down. It
/// exceeds 1 so that one slow path is not enough.
const DOWN_AFTER: u32 = 3;
/// Failures older than this no longer mark an endpoint down.
const MAX_FAILURE_AGE: Duration = Duration::from_secs(300);

static ENDPOINTS: MetricFamily<EndpointMetrics> = MetricFamily::new();
static BREAKERS: MetricFamily<BreakerMetrics> = MetricFamily::new();
static HOSTS: MetricFamily<DnsMetrics> = MetricFamily::new();

/// Attempt metrics and reachability state for one endpoint.
#[derive(Default)]
pub(crate) struct EndpointMetrics {
    names: Names,
    owner: Owner,
    /// The gateway whose attempt failed last. Only that one reports the failure, if several share
    /// the application's upstream.
    failed_for: Mutex<Owner>,
    tally: Option<Arc<Tally>>,
    requests: [OnceLock<Counter>; FAILED + 1],
    duration: OnceLock<Histogram>,
    /// Whether the last attempt received a response. Written only when it changes, because all
    /// workers read it.
    is_responding: AtomicBool,
    /// `None` before the first attempt.
    failure_streak: Mutex<Option<FailureStreak>>,
    /// The number of current service versions that include this endpoint. 0 for URLs selected by
    /// hooks.
    pub(crate) listings: AtomicUsize,
    /// The service URL that the endpoint was resolved from.
    pub(crate) url: OnceLock<String>,
    pub(crate) in_flight: InFlight,
    /// Why the last attempt without a response failed.
    failure_cause: Mutex<Option<String>>,
    /// The attempts with a 5xx, missing or truncated response.
    errors: FailureHistory,
    /// The status of the latest of those attempts, or 0 without a valid response.
    error_status: AtomicU16,
    /// The responses with status 429.
    throttling: FailureHistory,
    /// The attempts and health checks that the outbound proxy did not let through.
    proxy_failures: FailureHistory,
    /// The cause of the latest of those failures.
    proxy_cause: Mutex<String>,
}

/// An endpoint's consecutive attempts without a valid response.
#[derive(Clone, Copy)]
struct FailureStreak {
    count: u32,
    latest: Instant,
    /// Whether the latest attempt failed to connect.
    is_connect_failure: bool,
    /// Whether the endpoint has ever responded, even with invalid HTTP.
    has_responded: bool,
}

/// How an attempt ended without a valid response.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum MissingResponse {
    NoConnection,
    /// The gateway or the client stopped waiting.
    TooSlow,
    /// The endpoint closed the connection.
    Closed,
    Invalid,
}

/// What the latest attempts show about an endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LatestAttempts {
    /// There was no attempt, or the last one failed long ago.
    Unknown,
    /// The last attempt received a response.
    Responded,
    /// The last attempt failed, which can be due to its request.
    Failed,
    /// The endpoint has responded before, but several attempts in a row have failed.
    FailedRepeatedly,
    /// The endpoint accepts no connections, or has never responded.
    Unreachable,
}

/// Counts a response body, tunnel or TCP stream as in flight until it is dropped.
pub(crate) struct StreamingGuard {
    metrics: Arc<EndpointMetrics>,
    id: StreamId,
}

impl StreamingGuard {
    pub(crate) fn new(metrics: &Arc<EndpointMetrics>, stream: OpenStream) -> Self {
        Self {
            id: metrics.in_flight.open_stream(stream),
            metrics: metrics.clone(),
        }
    }

    pub(crate) fn metrics(&self) -> &EndpointMetrics {
        &self.metrics
    }
}

impl Drop for StreamingGuard {
    fn drop(&mut self) {
        self.metrics.in_flight.close_stream(self.id);
    }
}

impl EndpointMetrics {
    /// The endpoint label for all URLs selected by hooks, which have unbounded cardinality.
    pub(crate) const DYNAMIC: &str = "dynamic";

    pub(crate) fn new(names: Names) -> Arc<Self> {
        ENDPOINTS.get(names, |names| {
            let [_, _, endpoint] = &names;
            Self {
                tally: (**endpoint != *Self::DYNAMIC)
                    .then(|| own_tally(Subject::Endpoint, names.clone())),
                owner: Owner::current(),
                names,
                ..Self::default()
            }
        })
    }

    /// Records a response and the time until its headers arrived.
    #[inline]
    pub(crate) fn record_response(&self, status: StatusCode, latency: Duration) {
        let class = class_of(status);
        self.count(class, latency);
        if class == 5 {
            self.record_error(status.as_u16());
        } else {
            self.errors.record_success();
        }
        self.throttling
            .record(status != StatusCode::TOO_MANY_REQUESTS);
        if let Some(tally) = &self.tally {
            tally.record(class, latency);
        }
    }

    /// Records a missing or truncated response that is attributed to the endpoint.
    #[cold]
    pub(crate) fn record_failure(&self, latency: Duration) {
        self.count(FAILED, latency);
        self.record_error(0);
        if let Some(tally) = &self.tally {
            tally.ended(false, latency);
        }
    }

    #[cold]
    fn record_error(&self, status: u16) {
        recent::upstream_error(&self.names[0]);
        *self.failed_for.lock() = Owner::current();
        self.error_status.store(status, Relaxed);
        self.errors.record_failure();
    }

    /// Records an attempt that its client has abandoned, or may have caused to fail.
    #[cold]
    pub(crate) fn record_inconclusive(&self, latency: Duration) {
        self.count(INCONCLUSIVE, latency);
        if let Some(tally) = &self.tally {
            tally.ended(true, latency);
        }
    }

    /// Records a response head, which shows that the endpoint is reachable.
    #[inline]
    pub(crate) fn mark_responded(&self) {
        self.in_flight.mark_responded();
        self.record_proxy_success();
        if !self.is_responding.load(Relaxed) {
            let mut failure_streak = self.failure_streak.lock();
            self.is_responding.store(true, Relaxed);
            *failure_streak = Some(FailureStreak {
                count: 0,
                latest: Instant::now(),
                is_connect_failure: false,
                has_responded: true,
            });
            *self.failure_cause.lock() = None;
        }
    }

    /// Records an attempt that received no valid response headers. If an endpoint's very first
    /// attempt fails, it is marked down immediately because its address is probably wrong, unless
    /// it was only slow.
    #[cold]
    pub(crate) fn record_no_response(&self, missing: MissingResponse) {
        *self.failed_for.lock() = Owner::current();
        let mut failure_streak = self.failure_streak.lock();
        self.is_responding.store(false, Relaxed);
        let count = match *failure_streak {
            Some(streak) => streak.count.saturating_add(1),
            None if missing == MissingResponse::TooSlow => 1,
            None => DOWN_AFTER,
        };
        let had_responded = failure_streak.is_some_and(|streak| streak.has_responded);
        *failure_streak = Some(FailureStreak {
            count,
            latest: Instant::now(),
            is_connect_failure: missing == MissingResponse::NoConnection,
            has_responded: had_responded || missing == MissingResponse::Invalid,
        });
    }

    #[cold]
    pub(crate) fn record_proxy_failure(&self, cause: String) {
        *self.proxy_cause.lock() = cause;
        self.proxy_failures.record_failure();
    }

    #[inline]
    pub(crate) fn record_proxy_success(&self) {
        self.proxy_failures.record_success();
    }

    #[cold]
    pub(crate) fn set_failure_cause(&self, cause: String) {
        *self.failure_cause.lock() = Some(cause);
    }

    fn latest_attempts(&self) -> LatestAttempts {
        let Some(streak) = *self.failure_streak.lock() else {
            return LatestAttempts::Unknown;
        };
        if streak.count == 0 {
            LatestAttempts::Responded
        } else if streak.latest.elapsed() >= MAX_FAILURE_AGE || !self.failed_for.lock().is_visible()
        {
            LatestAttempts::Unknown
        } else if streak.count < DOWN_AFTER {
            LatestAttempts::Failed
        } else if streak.has_responded && !streak.is_connect_failure {
            LatestAttempts::FailedRepeatedly
        } else {
            LatestAttempts::Unreachable
        }
    }

    #[inline]
    fn count(&self, class: usize, latency: Duration) {
        self.requests(class).increment(1);
        let duration = || {
            let labels = labels(&LABEL_KEYS, &self.names);
            self.owner
                .run(|| histogram!("dgate_upstream_duration_seconds", labels))
        };
        self.duration
            .get_or_init(duration)
            .record(latency.as_secs_f64());
    }

    #[inline]
    fn requests(&self, class: usize) -> &Counter {
        self.requests[class].get_or_init(|| {
            let mut labels = labels(&LABEL_KEYS, &self.names);
            labels.push(Label::new(
                "status",
                *CLASSES.get(class).unwrap_or(&"error"),
            ));
            self.owner
                .run(|| counter!("dgate_upstream_requests_total", labels))
        })
    }
}

/// Counts how often a circuit breaker opens.
#[derive(Debug)]
pub(crate) struct BreakerMetrics {
    pub(crate) names: Names,
    owner: Owner,
    opened: OnceLock<Counter>,
}

// Applications may rely on circuit breakers being unwind safe. A panic cannot corrupt a counter.
impl std::panic::RefUnwindSafe for BreakerMetrics {}

impl BreakerMetrics {
    pub(crate) fn new(names: Names) -> Arc<Self> {
        BREAKERS.get(names, |names| Self {
            names,
            owner: Owner::current(),
            opened: OnceLock::new(),
        })
    }

    pub(crate) fn opened(&self) -> &Counter {
        self.opened.get_or_init(|| {
            let labels = labels(&LABEL_KEYS, &self.names);
            self.owner
                .run(|| counter!("dgate_circuit_breaker_opened_total", labels))
        })
    }
}

/// The DNS resolution status of a service's host name.
#[derive(Default)]
pub(crate) struct DnsMetrics {
    names: Names,
    /// Why the last lookup failed.
    failure: Mutex<Option<String>>,
}

impl DnsMetrics {
    /// Pass `None` for an unnamed service, which exports no series.
    pub(crate) fn new(names: Option<Names>) -> Arc<Self> {
        names.map_or_else(Arc::default, |names| {
            HOSTS.get(names, |names| Self {
                names,
                ..Self::default()
            })
        })
    }

    /// Records a lookup result, and returns whether it changed between success and failure.
    pub(crate) fn set_failure(&self, reason: Option<String>) -> bool {
        let mut failure = self.failure.lock();
        let has_changed = failure.is_some() != reason.is_some();
        *failure = reason;
        has_changed
    }
}

/// A host name that cannot be resolved.
pub struct EndpointFailure {
    /// The namespace, the service and the host name.
    pub names: Names,
    /// The cause of the last failure.
    pub reason: String,
}

/// What traffic shows about an endpoint, with or without health checks.
pub struct ObservedEndpoint(Arc<EndpointMetrics>);

impl ObservedEndpoint {
    /// The namespace, the service and the endpoint's label.
    pub fn names(&self) -> &Names {
        &self.0.names
    }

    /// The normalized service URL that the endpoint was resolved from.
    pub fn url(&self) -> Option<&str> {
        self.0.url.get().map(String::as_str)
    }

    /// What the latest attempts show.
    pub fn latest_attempts(&self) -> LatestAttempts {
        self.0.latest_attempts()
    }

    /// Why the last attempt failed, if it did.
    pub fn failure_reason(&self) -> String {
        let cause = self.0.failure_cause.lock().clone();
        cause.unwrap_or_else(|| "no response before the clients gave up".to_owned())
    }

    /// Describes the latest error, if attempts keep ending with a 5xx or without a valid response.
    pub fn lasting_error(&self) -> Option<String> {
        if !self.0.errors.is_lasting() || !self.0.failed_for.lock().is_visible() {
            return None;
        }
        Some(match self.0.error_status.load(Relaxed) {
            0 => "missing or incomplete responses".to_owned(),
            status => format!("status {status}"),
        })
    }

    /// Describes the latest failure of the outbound proxy, if it keeps failing.
    pub fn lasting_proxy_failure(&self) -> Option<String> {
        let is_lasting = self.0.proxy_failures.is_lasting();
        is_lasting.then(|| self.0.proxy_cause.lock().clone())
    }

    /// Whether the endpoint keeps responding with 429.
    pub fn keeps_throttling(&self) -> bool {
        self.0.throttling.is_lasting()
    }

    /// The attempts since startup.
    pub fn counts(&self) -> Counts {
        self.0.tally.as_deref().map(Tally::read).unwrap_or_default()
    }

    /// The number of requests in flight.
    pub fn in_flight(&self) -> u64 {
        self.0.in_flight.count()
    }
}

/// Returns the endpoints of the current services.
pub fn observed_endpoints() -> Vec<ObservedEndpoint> {
    let endpoints = ENDPOINTS.live_values().into_iter();
    endpoints
        .filter(|endpoint| endpoint.listings.load(Relaxed) > 0)
        .map(ObservedEndpoint)
        .collect()
}

/// Returns the service host names that DNS cannot resolve.
pub fn unresolved_hosts() -> Vec<EndpointFailure> {
    let found = HOSTS.live_values().into_iter().filter_map(|host| {
        let reason = host.failure.lock().clone()?;
        let names = host.names.clone();
        Some(EndpointFailure { names, reason })
    });
    found.collect()
}

/// Returns the endpoints that have requests in flight, across all versions of their services.
pub fn busy_endpoints() -> Vec<EndpointLoad> {
    let endpoints = ENDPOINTS.live_values().into_iter();
    endpoints
        .filter_map(|endpoint| {
            endpoint
                .in_flight
                .sample(&endpoint.names, endpoint.url.get())
        })
        .collect()
}

/// Initializes the error and circuit breaker counters to 0, and updates the DNS gauges.
pub(super) fn publish() {
    for endpoint in ENDPOINTS.live_values() {
        (5..=FAILED).for_each(|class| endpoint.requests(class).increment(0));
    }
    for breaker in BREAKERS.live_values() {
        breaker.opened().increment(0);
    }
    for host in HOSTS.live_values() {
        let labels = labels(&["namespace", "service", "host"], &host.names);
        gauge!(target: CURRENT, "dgate_name_unresolved", labels)
            .set(u8::from(host.failure.lock().is_some()));
    }
}
