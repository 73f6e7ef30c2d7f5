//! Per-route metrics: request counts, durations, errors, retries and LLM token usage.

use super::exemplars::{Exemplar, Exemplars};
use super::exported::{ExportedDurations, RequestAttributes};
use super::family::{MetricFamily, labels};
use super::recent::{RecentTraffic, ResponseTiming};
use super::route_limit::{self, OTHER, SeriesAssignment};
use super::tally::own_tally;
use super::tokens::{ConsumerUsage, RouteTokens, TokenUsage};
use super::{CLASSES, Names, Subject, Tally, class_of};
use crate::error::ErrorKind;
use crate::sharing::gateway_local::{GatewayLocal, Owner};
use http::StatusCode;
use metrics::{Counter, Histogram, Label, counter, histogram};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

/// Above this many routes, a route's counters are initialized to 0 only after its first request.
/// Each route has about ten such counters, and Prometheus would store them all.
const MANY_ROUTES: usize = 1000;
const KINDS: usize = ErrorKind::ALL.len();
const _: () = assert!(KINDS <= u64::BITS as usize);

/// All routes, indexed by namespace, route name and rollout ID.
static ROUTES: MetricFamily<Route> = MetricFamily::new();

/// Aggregate token usage for routes beyond `metrics.max_routes`. It outlives deleted routes, so the
/// total never decreases. Only scrapes take this lock.
static AGGREGATED_TOKENS: GatewayLocal<Mutex<RouteTokens>> = GatewayLocal::new(Mutex::default);

static UNROUTED: GatewayLocal<RouteMetrics> = GatewayLocal::new(|| {
    use ErrorKind::*;
    RouteMetrics::new("".into(), "".into()).expecting(&[
        BadRequest,
        HeadersTooLarge,
        NoRoute,
        RequestTimeout,
        UriTooLong,
    ])
});

/// The metric handles of one route.
pub struct RouteMetrics(Arc<RouteWithService>);

/// The part of a route's metrics that survives a change of service.
struct Route {
    /// A process-unique ID, which is faster to compare than `names`.
    id: u64,
    names: Names,
    /// Per-service metrics. There are several entries while the route's service is being changed.
    services: Mutex<Vec<Weak<RouteWithService>>>,
    handles: OnceLock<Box<Handles>>,
    owner: Owner,
    recent: Arc<RecentTraffic>,
}

/// A route's metric handles, allocated on first use so that idle routes take little memory.
#[derive(Default)]
struct Handles {
    /// Set only if `metrics.max_routes` is configured.
    assignment: Option<Arc<SeriesAssignment>>,
    requests: [OnceLock<Counter>; CLASSES.len()],
    duration: OnceLock<Histogram>,
    exemplars: Exemplars,
    exported: OnceLock<Box<ExportedDurations>>,
    bytes: OnceLock<Counter>,
    retries: OnceLock<Counter>,
    retries_skipped_for_size: OnceLock<Counter>,
    retries_skipped_for_budget: OnceLock<Counter>,
    tokens: OnceLock<Box<Mutex<RouteTokens>>>,
    /// An aggregated route's token usage since the last scrape.
    pending_tokens: OnceLock<Box<Mutex<RouteTokens>>>,
}

/// The metrics for one combination of route and service.
struct RouteWithService {
    route: Arc<Route>,
    service: Arc<str>,
    tally: OnceLock<Arc<Tally>>,
    errors: OnceLock<Box<[OnceLock<Counter>; KINDS]>>,
    /// A bit mask of the error kinds whose counters are initialized to 0.
    expected_errors: AtomicU64,
}

impl Default for RouteMetrics {
    /// Returns the handles for requests that match no route.
    fn default() -> Self {
        UNROUTED.read(Self::share)
    }
}

impl RouteMetrics {
    /// Creates the handles for these labels. They are registered at their first use.
    pub fn new(namespace: Arc<str>, route: Arc<str>) -> Self {
        Self::from_names([namespace, route, Arc::default()], Arc::default())
    }

    fn from_names(names: Names, service: Arc<str>) -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let route = ROUTES.get(names, |names| Route {
            id: NEXT.fetch_add(1, Relaxed),
            names,
            services: Mutex::default(),
            handles: OnceLock::new(),
            owner: Owner::current(),
            recent: RecentTraffic::of_current_gateway(),
        });
        Self(route.with_service(service))
    }

    /// Returns another reference to the same handles.
    pub(crate) fn share(&self) -> Self {
        Self(self.0.clone())
    }

    /// Associates these route metrics with the named service.
    pub fn to_service(self, service: Arc<str>) -> Self {
        let route = self.0.route.clone();
        // Drop first, so that `with_service` prunes the weak reference that would otherwise retain
        // this allocation.
        drop(self);
        Self(route.with_service(service))
    }

    /// Initializes the counters for these errors to 0, because Prometheus sees no increase in a
    /// counter that first appears at, say, 30.
    // Used by `dgate-snapshot`.
    #[doc(hidden)]
    pub fn expecting(self, kinds: &[ErrorKind]) -> Self {
        let bits = kinds.iter().fold(0, |bits, kind| bits | 1 << *kind as u32);
        self.0.expected_errors.fetch_or(bits, Relaxed);
        self
    }

    /// Creates separate metrics for this route in a rollout's candidate configuration. The series
    /// have an additional `rollout` label.
    pub fn for_rollout(&self, id: u64) -> Self {
        let [namespace, route, _] = self.0.route.names.clone();
        let names = [namespace, route, id.to_string().into()];
        let service = self.0.service.clone();
        let created = self.0.route.owner.run(|| Self::from_names(names, service));
        let expected_errors = self.0.expected_errors.load(Relaxed);
        created.0.expected_errors.fetch_or(expected_errors, Relaxed);
        created
    }

    /// Records one finished response.
    #[doc(alias = "record_response")]
    pub fn answered(&self, status: StatusCode, bytes: u64, latency: Duration) {
        self.0.record_response(status, bytes, latency, || None);
    }

    /// Records the end of an exchange. `chosen_service` is set if a handler selected another service
    /// than the route's.
    pub(crate) fn ended(
        &self,
        status: StatusCode,
        bytes: u64,
        timing: impl Into<ResponseTiming>,
        error: Option<ErrorKind>,
        chosen_service: Option<&Arc<str>>,
        trace_id: impl FnOnce() -> Option<[u8; 32]>,
    ) {
        let route = &self.0.route;
        let timing: ResponseTiming = timing.into();
        self.0
            .record_response(status, bytes, timing.total, trace_id);
        let service = chosen_service.unwrap_or(&self.0.service);
        route
            .recent
            .record((route.id, &route.names), service, status, error, &timing);
        if let Some(kind) = error {
            self.0.errors(kind).increment(1);
        }
    }

    /// Records an exchange's duration for OTLP export.
    pub(crate) fn export_duration(
        &self,
        attributes: RequestAttributes,
        latency: Duration,
        trace_id: impl FnOnce() -> Option<[u8; 32]>,
    ) {
        let route = &self.0.route;
        let all = route.handles().exported.get_or_init(Box::default);
        let series = all.series(attributes, &route.owner, |labels| route.labels(labels));
        series.record(latency.as_secs_f64(), trace_id);
    }

    /// Records a response's LLM token usage. Pass `None` for `model` if the model has no configured
    /// price.
    pub fn add_tokens(&self, consumer: Option<&str>, model: Option<&str>, usage: TokenUsage) {
        let tokens = self.0.route.handles().tokens.get_or_init(Box::default);
        tokens.lock().add(consumer, model, usage);
        if let Some(pending) = self.0.route.pending_tokens() {
            pending.lock().add(None, model, usage);
        }
    }

    /// Records an LLM call whose token usage is `exact`, `estimated` or `uncounted`. Returns
    /// whether this is the route's first call in that category.
    pub fn add_model_call(&self, accuracy: &'static str) -> bool {
        if let Some(pending) = self.0.route.pending_tokens() {
            pending.lock().add_call(accuracy);
        }
        let tokens = self.0.route.handles().tokens.get_or_init(Box::default);
        tokens.lock().add_call(accuracy) == 1
    }

    /// Records an upstream retry.
    pub fn retried(&self) {
        self.0.route.retries().increment(1);
    }

    /// Records that a retry was not possible because the request body exceeds the retry buffer.
    pub fn too_large_to_retry(&self) {
        self.0.route.retries_skipped_for_size().increment(1);
    }

    /// Records that a retry was not possible because the retry budget is used up.
    pub(crate) fn no_budget_to_retry(&self) {
        self.0.route.retries_skipped_for_budget().increment(1);
    }
}

impl Route {
    /// Returns the existing handles for a service, or creates them.
    fn with_service(self: &Arc<Self>, service: Arc<str>) -> Arc<RouteWithService> {
        let mut all = self.services.lock();
        let mut live_entries = all.iter().filter_map(Weak::upgrade);
        if let Some(existing) = live_entries.find(|existing| existing.service == service) {
            return existing;
        }
        let created = Arc::new(RouteWithService {
            route: self.clone(),
            service,
            tally: OnceLock::new(),
            errors: OnceLock::new(),
            expected_errors: AtomicU64::new(0),
        });
        all.retain(|existing| existing.strong_count() > 0);
        all.push(Arc::downgrade(&created));
        created
    }

    #[inline]
    fn handles(&self) -> &Handles {
        self.handles.get_or_init(|| {
            Box::new(Handles {
                assignment: self.owner.run(|| route_limit::assign(&self.names)),
                ..Handles::default()
            })
        })
    }

    /// Whether the route is aggregated because it exceeds `metrics.max_routes`.
    fn is_aggregated(&self) -> bool {
        let assignment = self.handles().assignment.as_ref();
        assignment.is_some_and(|assignment| !assignment.has_own_series)
    }

    fn tokens(&self) -> Option<&Mutex<RouteTokens>> {
        Some(self.handles.get()?.tokens.get()?)
    }

    /// Returns the token usage that has yet to be aggregated, or `None` if the route has its own
    /// series.
    fn pending_tokens(&self) -> Option<&Mutex<RouteTokens>> {
        if !self.is_aggregated() {
            return None;
        }
        Some(self.handles().pending_tokens.get_or_init(Box::default))
    }

    fn has_responses(&self) -> bool {
        self.handles
            .get()
            .is_some_and(|handles| handles.duration.get().is_some())
    }

    fn labels(&self, extra: impl IntoIterator<Item = Label>) -> Vec<Label> {
        if self.is_aggregated() {
            return aggregate_labels().into_iter().chain(extra).collect();
        }
        let mut all = labels(&["namespace", "route"], &self.names);
        all.extend(extra);
        let [_, _, rollout] = &self.names;
        if !rollout.is_empty() {
            all.push(Label::new("rollout", rollout.clone()));
        }
        all
    }

    /// Registers a counter with the route's labels and `extra`.
    #[cold]
    fn counter(&self, name: &'static str, extra: impl IntoIterator<Item = Label>) -> Counter {
        self.owner.run(|| counter!(name, self.labels(extra)))
    }

    #[cold]
    fn duration_histogram(&self) -> Histogram {
        let labels = self.labels([]);
        self.owner
            .run(|| histogram!("dgate_request_duration_seconds", labels))
    }

    fn names_with(&self, service: &Arc<str>) -> Names {
        let [namespace, route, rollout] = self.names.clone();
        if rollout.is_empty() {
            [namespace, route, service.clone()]
        } else {
            [namespace, route, format!("{rollout}/{service}").into()]
        }
    }

    #[inline]
    fn requests(&self, class: usize) -> &Counter {
        self.handles().requests[class].get_or_init(|| {
            self.counter(
                "dgate_requests_total",
                [Label::new("status", CLASSES[class])],
            )
        })
    }

    fn retries(&self) -> &Counter {
        self.handles()
            .retries
            .get_or_init(|| self.counter("dgate_upstream_attempts_total", []))
    }

    fn retries_skipped_for_size(&self) -> &Counter {
        self.handles()
            .retries_skipped_for_size
            .get_or_init(|| self.skipped_retries_counter("body_too_large"))
    }

    fn retries_skipped_for_budget(&self) -> &Counter {
        self.handles()
            .retries_skipped_for_budget
            .get_or_init(|| self.skipped_retries_counter("budget"))
    }

    fn skipped_retries_counter(&self, reason: &'static str) -> Counter {
        self.counter(
            "dgate_retries_skipped_total",
            [Label::new("reason", reason)],
        )
    }
}

impl RouteWithService {
    #[inline]
    fn record_response(
        &self,
        status: StatusCode,
        bytes: u64,
        latency: Duration,
        trace_id: impl FnOnce() -> Option<[u8; 32]>,
    ) {
        let route = &*self.route;
        let seconds = latency.as_secs_f64();
        let class = class_of(status);
        let handles = route.handles();
        route.requests(class).increment(1);
        handles
            .duration
            .get_or_init(|| route.duration_histogram())
            .record(seconds);
        handles.exemplars.offer(seconds, trace_id);
        let tally = self.tally.get_or_init(|| {
            let [_, _, rollout] = &route.names;
            let subject = if rollout.is_empty() {
                Subject::Route
            } else {
                Subject::Candidate
            };
            let names = route.names_with(&self.service);
            route.owner.run(|| own_tally(subject, names))
        });
        tally.record(class, latency);
        if bytes > 0 {
            handles
                .bytes
                .get_or_init(|| route.counter("dgate_response_bytes_total", []))
                .increment(bytes);
        }
    }

    #[cold]
    fn errors(&self, kind: ErrorKind) -> &Counter {
        let all = self
            .errors
            .get_or_init(|| Box::new([const { OnceLock::new() }; KINDS]));
        all[kind as usize].get_or_init(|| {
            let service = if self.route.is_aggregated() {
                Label::new("service", OTHER)
            } else {
                Label::new("service", self.service.clone())
            };
            let labels = [service, Label::new("kind", kind.code())];
            self.route.counter("dgate_errors_total", labels)
        })
    }
}

fn aggregate_labels() -> [Label; 2] {
    [Label::new("namespace", OTHER), Label::new("route", OTHER)]
}

/// Publishes token usage and initializes error counters to 0.
pub(super) fn publish() {
    publish_tokens();
    // Creates the series of unrouted requests, if there has been none yet.
    UNROUTED.get();
    let mut all = Vec::new();
    for route in ROUTES.live_values() {
        all.extend(route.services.lock().iter().filter_map(Weak::upgrade));
    }
    route_limit::suggest_limit(
        all.iter()
            .filter(|entry| entry.route.has_responses())
            .count(),
    );
    // Idle routes must not use up the slots that busy routes need. The extra entry is for unrouted
    // requests.
    let is_within_limit = route_limit::max_routes().is_none_or(|max| all.len() <= max + 1);
    let has_few_routes = all.len() <= MANY_ROUTES && is_within_limit;
    for entry in &all {
        let route = &entry.route;
        if !has_few_routes && !route.has_responses() {
            continue;
        }
        // Initialize the 4xx and 5xx counters.
        (4..=5).for_each(|class| route.requests(class).increment(0));
        if !entry.service.is_empty() {
            for counter in [
                route.retries(),
                route.retries_skipped_for_size(),
                route.retries_skipped_for_budget(),
            ] {
                counter.increment(0);
            }
        }
        let expected_errors = entry.expected_errors.load(Relaxed);
        for kind in ErrorKind::ALL {
            if expected_errors & 1 << *kind as u32 != 0 {
                entry.errors(*kind).increment(0);
            }
        }
    }
}

/// Returns the labels and exemplars of each `dgate_request_duration_seconds` series.
pub fn exemplars() -> Vec<(Vec<Label>, Vec<Exemplar>)> {
    let active_routes = ROUTES
        .live_values()
        .into_iter()
        .filter(|route| route.has_responses() && !route.is_aggregated());
    active_routes
        .map(|route| (route.labels([]), route.handles().exemplars.read()))
        .collect()
}

/// Returns the labels and exemplars of each
/// [`EXPORTED_DURATION`](super::exported::EXPORTED_DURATION) series.
pub fn exported_exemplars() -> Vec<(Vec<Label>, Vec<Exemplar>)> {
    let mut all = Vec::new();
    for route in ROUTES.live_values() {
        let handles = route.handles.get();
        if let Some(exported) = handles.and_then(|handles| handles.exported.get())
            && !route.is_aggregated()
        {
            all.extend(exported.exemplars());
        }
    }
    all
}

impl std::fmt::Debug for RouteMetrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let [namespace, route, _] = &self.0.route.names;
        write!(f, "RouteMetrics({namespace}/{route})")
    }
}

fn publish_tokens() {
    let aggregated = AGGREGATED_TOKENS.get();
    for route in ROUTES.live_values() {
        let Some(tokens) = route.tokens() else {
            continue;
        };
        if let Some(pending) = route.pending_tokens() {
            let recent = std::mem::take(&mut *pending.lock());
            aggregated.lock().add_totals(&recent);
        } else {
            tokens.lock().publish(&route.labels([]));
        }
    }
    aggregated.lock().publish(&aggregate_labels());
}

/// Returns this gateway's LLM token usage, with one row per route, consumer and model.
pub fn token_usage() -> Vec<ConsumerUsage> {
    let mut rows = Vec::new();
    for route in ROUTES.live_values() {
        if let Some(tokens) = route.tokens() {
            let [namespace, ..] = &route.names;
            rows.extend(tokens.lock().rows(namespace));
        }
    }
    rows
}
