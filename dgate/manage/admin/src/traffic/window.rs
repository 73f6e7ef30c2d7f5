//! A five-minute sliding window of request statistics, in total and per route, service and module,
//! plus the time series for the dashboard's charts.
//!
//! The window is a ring buffer of ten 30-second periods. The time series contains one point per
//! five-second step, and covers 15 minutes. Callers supply the current time.

use super::samples::{Resource, Sample, StepSamples, Viewed};
use dgate_api::messages::{
    HistoryStep, Percentiles, Rates, RecentFigures, ResourceFigures, RouteFigures, Shortened,
    WindowFigures,
};
use dgate_core::internal::metrics::{ErrorCause, Latencies, TrafficStats};
use dgate_core::metrics::Names;
use dgate_model::resource::rfc3339;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};
use time::OffsetDateTime;

pub(super) const STEP: Duration = Duration::from_secs(5);
const STEPS_IN_HISTORY: usize = 180;
const STEPS_IN_PERIOD: usize = 6;
const PERIODS: usize = 10;
const NANOS_PER_MILLI: f64 = 1e6;

/// Maximum number of routes in the list of the busiest routes.
const MAX_LISTED_ROUTES: usize = 10;
/// Maximum number of routes in the list of failing routes.
const MAX_FAILING_ROUTES: usize = 100;
/// Latency histograms use far more memory than counters, so they are kept only for this many of the
/// busiest routes and this many of the routes with the most errors. The same limits apply to
/// services and modules. Viewed resources also keep their histograms.
const MAX_ROUTE_HISTOGRAMS: usize = 100;
/// Each history step keeps latency histograms only for this many of the busiest namespaces.
const MAX_NAMESPACE_HISTOGRAMS: usize = 50;

/// A route is reported as a problem if it has at least this many errors and more than one in
/// `REQUESTS_PER_ERROR` requests fail. The `DGateErrors` alert in `examples/monitoring` uses the
/// same thresholds.
const MIN_PROBLEM_ERRORS: u64 = 5;
const REQUESTS_PER_ERROR: u64 = 20;

/// The namespace and name of a route, service or module.
type QualifiedName = [Arc<str>; 2];

pub(crate) struct Report {
    pub(crate) stats: RecentFigures,
    /// The worst route above the error threshold. Other such routes are counted as omitted.
    pub(crate) unhealthy_routes: Shortened<RouteFigures>,
}

pub(super) struct Window {
    /// The number of steps that have ended.
    steps: usize,
    step: Step,
    history: VecDeque<EndedStep>,
    /// The start of each period, oldest first.
    period_starts: VecDeque<Instant>,
    total: Periods,
    upstream_errors: [UpstreamErrors; PERIODS],
    routes: HashMap<QualifiedName, Periods>,
    services: HashMap<QualifiedName, Periods>,
    modules: HashMap<QualifiedName, Periods>,
    viewed: Viewed,
}

/// The current step.
struct Step {
    start: Instant,
    traffic: TrafficStats,
    namespaces: HashMap<Arc<str>, TrafficStats>,
    resources: HashMap<Resource, TrafficStats>,
    upstream_errors: UpstreamErrors,
}

/// The number of failed attempts, by namespace.
#[derive(Default)]
struct UpstreamErrors(HashMap<Arc<str>, u64>);

impl UpstreamErrors {
    fn add(&mut self, namespace: Arc<str>, count: u64) {
        *self.0.entry(namespace).or_default() += count;
    }

    fn total(&self) -> u64 {
        self.0.values().sum()
    }

    fn within(&self, namespaces: &BTreeSet<String>) -> u64 {
        let counts = namespaces
            .iter()
            .filter_map(|name| self.0.get(name.as_str()));
        counts.sum()
    }
}

/// A step of the history.
struct EndedStep {
    /// The statistics for the entire gateway.
    stats: HistoryStep,
    length: Duration,
    /// The namespaces that had requests.
    namespaces: HashMap<Arc<str>, TrafficStats>,
    resources: StepSamples,
    upstream_errors: UpstreamErrors,
}

/// The ring buffer of per-period statistics for one resource or the whole gateway.
#[derive(Default)]
struct Periods {
    counts: [Counts; PERIODS],
    /// Latency histograms with their period indexes, oldest first.
    latencies: Vec<(usize, Latencies)>,
    /// The number of errors, by period index and cause.
    causes: BTreeMap<(usize, ErrorCause), u64>,
}

#[derive(Clone, Copy, Default)]
struct Counts {
    requests: u64,
    errors: u64,
    client_errors: u64,
    cpu_nanos: u64,
}

impl Window {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            steps: 0,
            step: Step::at(now),
            history: VecDeque::new(),
            period_starts: [now].into(),
            total: Periods::default(),
            upstream_errors: Default::default(),
            routes: HashMap::new(),
            services: HashMap::new(),
            modules: HashMap::new(),
            viewed: Viewed::default(),
        }
    }

    pub(super) fn active_routes(&self) -> usize {
        self.routes.len()
    }

    /// The index of the current period.
    fn period(&self) -> usize {
        self.steps / STEPS_IN_PERIOD % PERIODS
    }

    pub(super) fn add(&mut self, requests: impl Iterator<Item = (Names, TrafficStats)>) {
        let period = self.period();
        let mut sum = TrafficStats::default();
        for ([namespace, name, service], traffic) in requests {
            sum.add(&traffic);
            if !name.is_empty() {
                let namespace_traffic = self.step.namespaces.entry(namespace.clone());
                namespace_traffic.or_default().add(&traffic);
                if !service.is_empty() {
                    self.add_to(Resource::Service([namespace.clone(), service]), &traffic);
                }
                self.add_to(Resource::Route([namespace, name]), &traffic);
            }
        }
        self.step.traffic.add(&sum);
        self.total.add(period, &sum);
    }

    pub(super) fn add_upstream_errors(&mut self, errors: impl Iterator<Item = (Arc<str>, u64)>) {
        let period = self.period();
        for (namespace, count) in errors {
            self.step.upstream_errors.add(namespace.clone(), count);
            self.upstream_errors[period].add(namespace, count);
        }
    }

    /// Adds the calls of modules. The totals exclude them, because their requests count for routes.
    pub(super) fn add_module_calls(&mut self, calls: Vec<(Names, TrafficStats)>) {
        for ([namespace, name, _], traffic) in calls {
            self.add_to(Resource::Module([namespace, name]), &traffic);
        }
    }

    fn add_to(&mut self, resource: Resource, traffic: &TrafficStats) {
        let period = self.period();
        let entry = match &resource {
            Resource::Route(names) => self.routes.entry(names.clone()),
            Resource::Service(names) => self.services.entry(names.clone()),
            Resource::Module(names) => self.modules.entry(names.clone()),
        };
        entry.or_default().add(period, traffic);
        let in_step = self.step.resources.entry(resource).or_default();
        in_step.add(traffic);
    }

    /// Completes the current step. `time` is the wall-clock equivalent of `now`, and is used only
    /// as a label because the system clock may jump.
    pub(super) fn end_step(&mut self, now: Instant, time: OffsetDateTime) {
        if self.history.len() == STEPS_IN_HISTORY {
            self.history.pop_front();
        }
        let step = std::mem::replace(&mut self.step, Step::at(now));
        self.viewed.remove_expired(now);
        self.history.push_back(step.end(now, time, &self.viewed));
        self.steps += 1;
        if self.steps.is_multiple_of(STEPS_IN_PERIOD) {
            self.begin_period(now);
        }
        evict_histograms(&mut self.routes, Resource::Route, &self.viewed);
        evict_histograms(&mut self.services, Resource::Service, &self.viewed);
        evict_histograms(&mut self.modules, Resource::Module, &self.viewed);
    }

    fn begin_period(&mut self, now: Instant) {
        if self.period_starts.len() == PERIODS {
            self.period_starts.pop_front();
        }
        self.period_starts.push_back(now);
        let period = self.period();
        self.total.clear(period);
        self.upstream_errors[period] = UpstreamErrors::default();
        for all in [&mut self.routes, &mut self.services, &mut self.modules] {
            all.retain(|_, periods| {
                periods.clear(period);
                let sum = periods.sum();
                sum.requests > 0 || sum.cpu_nanos > 0
            });
            all.shrink_to(2 * all.len());
        }
    }

    fn length(&self, now: Instant) -> Duration {
        self.period_starts
            .front()
            .map_or(Duration::ZERO, |start| now.duration_since(*start))
    }

    pub(super) fn route_stats(&self, route: &QualifiedName, now: Instant) -> Option<WindowFigures> {
        Some(self.routes.get(route)?.stats(self.length(now)))
    }

    /// Returns a resource's statistics, if it was active in the last five minutes.
    pub(super) fn resource_stats(
        &self,
        resource: &Resource,
        now: Instant,
    ) -> Option<WindowFigures> {
        let periods = match resource {
            Resource::Route(names) => self.routes.get(names),
            Resource::Service(names) => self.services.get(names),
            Resource::Module(names) => self.modules.get(names),
        };
        Some(periods?.stats_for(resource, self.length(now)))
    }

    /// Returns a resource's statistics and history, and gives the resource priority in later steps.
    pub(super) fn view(&mut self, resource: Resource, now: Instant) -> ResourceFigures {
        let total = self
            .resource_stats(&resource, now)
            .unwrap_or_else(|| Periods::default().stats_for(&resource, self.length(now)));
        let history: Vec<_> = self
            .history
            .iter()
            .filter_map(|step| step.stats_for_resource(&resource))
            .collect();
        self.viewed.insert(resource, now);
        ResourceFigures {
            total,
            step_seconds: STEP.as_secs(),
            omitted_steps: self.history.len() - history.len(),
            history,
        }
    }

    pub(super) fn report(&self, now: Instant) -> Report {
        let total = WindowFigures {
            upstream_errors: Some(self.upstream_errors.iter().map(UpstreamErrors::total).sum()),
            ..self.total.stats(self.length(now))
        };
        let history = self.history.iter().map(|step| step.stats.clone()).collect();
        self.report_with(&sums(&self.routes), total, history, now)
    }

    /// Builds a report for specific namespaces.
    pub(super) fn report_for_namespaces(
        &self,
        namespaces: &BTreeSet<String>,
        now: Instant,
    ) -> Report {
        let mut sums = Vec::new();
        let mut total = Periods::default();
        for (route, periods) in &self.routes {
            let [namespace, _] = route;
            if namespaces.contains(&**namespace) {
                sums.push((route, periods.sum()));
                total.counts[0].add(periods.sum());
                total.latencies.extend_from_slice(&periods.latencies);
                for (key, count) in &periods.causes {
                    *total.causes.entry(*key).or_default() += count;
                }
            }
        }
        let steps = self.history.iter();
        let history = steps
            .map(|step| step.stats_for_namespaces(namespaces))
            .collect();
        let upstream_errors = self
            .upstream_errors
            .iter()
            .map(|period| period.within(namespaces));
        let total = WindowFigures {
            upstream_errors: Some(upstream_errors.sum()),
            ..total.stats(self.length(now))
        };
        self.report_with(&sums, total, history, now)
    }

    fn report_with(
        &self,
        sums: &[(&QualifiedName, Counts)],
        total: WindowFigures,
        history: Vec<HistoryStep>,
        now: Instant,
    ) -> Report {
        let list = |limit, score: fn(&Counts) -> u64| {
            let found = top_routes(sums, limit, score);
            let items = found.items.iter().filter_map(|route| {
                let [namespace, name] = route;
                Some(RouteFigures {
                    namespace: namespace.to_string(),
                    route: name.to_string(),
                    figures: self.route_stats(route, now)?,
                })
            });
            Shortened::new(items, found.items.len() + found.omitted)
        };
        let stats = RecentFigures {
            total,
            step_seconds: STEP.as_secs(),
            history,
            busiest: list(MAX_LISTED_ROUTES, |sum| sum.requests),
            failing: list(MAX_FAILING_ROUTES, |sum| sum.errors),
            tokens: None,
        };
        let unhealthy_routes = list(1, |sum| {
            if sum.exceeds_error_threshold() {
                sum.errors
            } else {
                0
            }
        });
        Report {
            stats,
            unhealthy_routes,
        }
    }
}

fn sums(all: &HashMap<QualifiedName, Periods>) -> Vec<(&QualifiedName, Counts)> {
    all.iter()
        .map(|(names, periods)| (names, periods.sum()))
        .collect()
}

/// Removes the latency histograms of all resources of a kind but the busiest, the most failing and
/// the viewed ones.
fn evict_histograms(
    all: &mut HashMap<QualifiedName, Periods>,
    to_resource: fn(QualifiedName) -> Resource,
    viewed: &Viewed,
) {
    if all.len() <= MAX_ROUTE_HISTOGRAMS {
        return;
    }
    let sums = sums(all);
    let busiest = top_routes(&sums, MAX_ROUTE_HISTOGRAMS, |sum| sum.requests).items;
    let failing = top_routes(&sums, MAX_ROUTE_HISTOGRAMS, |sum| sum.errors).items;
    let with_histograms: HashSet<QualifiedName> =
        busiest.into_iter().chain(failing).cloned().collect();
    for (names, periods) in all {
        if !periods.latencies.is_empty()
            && !with_histograms.contains(names)
            && !viewed.contains(&to_resource(names.clone()))
        {
            periods.latencies = Vec::new();
        }
    }
}

/// Returns the routes with the highest nonzero scores. Ties are sorted alphabetically.
fn top_routes<'a>(
    sums: &[(&'a QualifiedName, Counts)],
    limit: usize,
    score: fn(&Counts) -> u64,
) -> Shortened<&'a QualifiedName> {
    let scores = sums
        .iter()
        .map(|(route, sum)| (Reverse(score(sum)), *route));
    let mut scores: Vec<_> = scores.filter(|(score, _)| score.0 > 0).collect();
    let all = scores.len();
    if all > limit {
        scores.select_nth_unstable(limit);
        scores.truncate(limit);
    }
    scores.sort_unstable();
    Shortened::new(scores.into_iter().map(|(_, route)| route), all)
}

impl Step {
    fn at(start: Instant) -> Self {
        Self {
            start,
            traffic: TrafficStats::default(),
            namespaces: HashMap::new(),
            resources: HashMap::new(),
            upstream_errors: UpstreamErrors::default(),
        }
    }

    fn end(mut self, end: Instant, time: OffsetDateTime, viewed: &Viewed) -> EndedStep {
        let mut busiest: Vec<_> = self.namespaces.values_mut().collect();
        busiest.sort_unstable_by_key(|traffic| Reverse(traffic.requests()));
        for traffic in busiest.into_iter().skip(MAX_NAMESPACE_HISTOGRAMS) {
            traffic.latency = Latencies::default();
        }
        let length = end.duration_since(self.start);
        let stats = HistoryStep {
            time: rfc3339(time),
            per_second: rates(&self.traffic, self.upstream_errors.total(), length),
            cpu_ms_per_second: None,
            latency: percentiles(&self.traffic.latency),
        };
        EndedStep {
            stats,
            length,
            namespaces: self.namespaces,
            upstream_errors: self.upstream_errors,
            resources: StepSamples::new(self.resources, viewed, |traffic| sample(traffic, length)),
        }
    }
}

impl EndedStep {
    fn stats_for_namespaces(&self, namespaces: &BTreeSet<String>) -> HistoryStep {
        let mut sum = TrafficStats::default();
        for namespace in namespaces {
            if let Some(traffic) = self.namespaces.get(namespace.as_str()) {
                sum.add(traffic);
            }
        }
        HistoryStep {
            time: self.stats.time.clone(),
            per_second: rates(&sum, self.upstream_errors.within(namespaces), self.length),
            cpu_ms_per_second: None,
            latency: percentiles(&sum.latency),
        }
    }

    /// Returns `None` if the step had no room for the resource.
    fn stats_for_resource(&self, resource: &Resource) -> Option<HistoryStep> {
        let found = match self.resources.get(resource) {
            Some(found) => found.clone(),
            None if self.resources.is_complete => sample(&TrafficStats::default(), self.length),
            None => return None,
        };
        Some(HistoryStep {
            time: self.stats.time.clone(),
            per_second: found.per_second,
            cpu_ms_per_second: resource.is_module().then_some(found.cpu_ms_per_second),
            latency: found.latency,
        })
    }
}

fn sample(traffic: &TrafficStats, length: Duration) -> Sample {
    Sample {
        per_second: rates(traffic, 0, length),
        latency: percentiles(&traffic.latency),
        cpu_ms_per_second: per_second(traffic.cpu_nanos, length).round() / NANOS_PER_MILLI,
    }
}

fn rates(traffic: &TrafficStats, upstream_errors: u64, length: Duration) -> Rates {
    let rate = |count| per_second(count, length);
    let classes = traffic.classes.map(rate);
    Rates {
        informational: classes[1],
        successful: classes[2],
        redirection: classes[3],
        client_error: classes[4],
        server_error: classes[5],
        requests: rate(traffic.requests()),
        errors: rate(traffic.errors),
        upstream_errors: rate(upstream_errors),
    }
}

impl Periods {
    fn add(&mut self, period: usize, traffic: &TrafficStats) {
        self.counts[period].add(Counts {
            requests: traffic.requests(),
            errors: traffic.errors,
            client_errors: traffic.client_errors,
            cpu_nanos: traffic.cpu_nanos,
        });
        for (cause, count) in &traffic.causes {
            *self.causes.entry((period, *cause)).or_default() += count;
        }
        match self.latencies.last_mut() {
            Some((last, latencies)) if *last == period => latencies.add(&traffic.latency),
            _ => self.latencies.push((period, traffic.latency.clone())),
        }
    }

    fn clear(&mut self, period: usize) {
        self.counts[period] = Counts::default();
        self.latencies.retain(|(index, _)| *index != period);
        self.causes.retain(|(index, _), _| *index != period);
    }

    fn main_cause(&self) -> Option<ErrorCause> {
        let mut sums: BTreeMap<ErrorCause, u64> = BTreeMap::new();
        for ((_, cause), count) in &self.causes {
            *sums.entry(*cause).or_default() += count;
        }
        let (cause, _) = sums.into_iter().max_by_key(|(_, count)| *count)?;
        Some(cause)
    }

    fn sum(&self) -> Counts {
        let mut sum = Counts::default();
        for counts in &self.counts {
            sum.add(*counts);
        }
        sum
    }

    fn stats_for(&self, resource: &Resource, length: Duration) -> WindowFigures {
        let cpu_ms = self.sum().cpu_nanos as f64 / NANOS_PER_MILLI;
        WindowFigures {
            cpu_ms: resource.is_module().then_some(cpu_ms),
            ..self.stats(length)
        }
    }

    fn stats(&self, length: Duration) -> WindowFigures {
        let sum = self.sum();
        let mut latencies = Latencies::default();
        for (_, part) in &self.latencies {
            latencies.add(part);
        }
        WindowFigures {
            seconds: length.as_millis() as f64 / 1000.0,
            requests: sum.requests,
            requests_per_second: per_second(sum.requests, length),
            errors: sum.errors,
            client_errors: sum.client_errors,
            error_rate: (sum.requests > 0).then(|| sum.errors as f64 / sum.requests as f64),
            main_cause: self.main_cause().map(|cause| cause.to_string()),
            upstream_errors: None,
            cpu_ms: None,
            latency: percentiles(&latencies),
        }
    }
}

impl Counts {
    fn add(&mut self, other: Self) {
        self.requests += other.requests;
        self.errors += other.errors;
        self.client_errors += other.client_errors;
        self.cpu_nanos += other.cpu_nanos;
    }

    fn exceeds_error_threshold(&self) -> bool {
        self.errors >= MIN_PROBLEM_ERRORS && self.errors * REQUESTS_PER_ERROR > self.requests
    }
}

/// Computes a rate over at least one second, so that a few requests just after startup do not
/// produce a spike.
fn per_second(count: u64, time: Duration) -> f64 {
    (count as f64 / time.as_secs_f64().max(1.0) * 1000.0).round() / 1000.0
}

fn percentiles(latencies: &Latencies) -> Percentiles {
    let at = |q| latencies.quantile(q).map(|micros| micros / 1000.0);
    Percentiles {
        latency_p50_ms: at(0.5),
        latency_p95_ms: at(0.95),
        latency_p99_ms: at(0.99),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::traffic::samples::MAX_SAMPLES;

    fn failures(route: &str, count: u64) -> (Names, TrafficStats) {
        let mut traffic = TrafficStats::default();
        traffic.classes[5] = count;
        traffic.errors = count;
        traffic.causes.insert(ErrorCause::Status(503), count);
        traffic.latency.record(Duration::from_millis(1));
        (["shop".into(), route.into(), "".into()], traffic)
    }

    fn route(name: &str) -> Resource {
        Resource::Route(["shop".into(), name.into()])
    }

    fn error_rates(figures: &ResourceFigures) -> Vec<f64> {
        let steps = figures.history.iter();
        steps.map(|step| step.per_second.errors).collect()
    }

    #[test]
    fn a_service_sums_its_routes_and_an_idle_step_is_zero() {
        let start = Instant::now();
        let mut window = Window::new(start);
        let mut requests = [failures("cart", 10), failures("pay", 5)];
        for (names, _) in &mut requests {
            names[2] = "cart".into();
        }
        window.add(requests.into_iter());
        let now = start + STEP * 2;
        window.end_step(start + STEP, OffsetDateTime::UNIX_EPOCH);
        window.end_step(now, OffsetDateTime::UNIX_EPOCH);
        let service = window.view(Resource::Service(["shop".into(), "cart".into()]), now);
        assert_eq!(service.total.errors, 15);
        assert_eq!(error_rates(&service), [3.0, 0.0]);
        assert_eq!(error_rates(&window.view(route("cart"), now)), [2.0, 0.0]);
    }

    #[test]
    fn among_many_routes_the_busiest_and_the_viewed_have_a_history() {
        let start = Instant::now();
        let mut window = Window::new(start);
        let run_step = |window: &mut Window, step: u32| {
            window.add((1..=10_000).map(|n| failures(&n.to_string(), n)));
            window.end_step(start + STEP * step, OffsetDateTime::UNIX_EPOCH);
        };
        run_step(&mut window, 1);
        let step = &window.history[0].resources;
        let sampled = (1..=10_000).filter(|n| step.get(&route(&n.to_string())).is_some());
        assert_eq!(sampled.count(), MAX_SAMPLES);
        let now = start + STEP;
        assert_eq!(error_rates(&window.view(route("10000"), now)), [2000.0]);
        assert_eq!(window.view(route("5"), now).omitted_steps, 1);
        assert_eq!(window.view(route("idle"), now).omitted_steps, 1);

        run_step(&mut window, 2);
        let quiet = window.view(route("5"), now + STEP);
        assert_eq!(error_rates(&quiet), [1.0]);
        assert!(quiet.total.latency.latency_p50_ms.is_some());
        assert_eq!(error_rates(&window.view(route("idle"), now + STEP)), [0.0]);
    }

    #[test]
    fn errors_leave_the_window_after_five_minutes_and_the_history_after_fifteen() {
        let start = Instant::now();
        let mut window = Window::new(start);
        window.add([failures("cart", 10)].into_iter());
        window.add_upstream_errors([("shop".into(), 10)].into_iter());
        for step in 1..=200 {
            let now = start + STEP * step;
            window.end_step(now, OffsetDateTime::UNIX_EPOCH);
            let Report {
                stats,
                unhealthy_routes,
            } = window.report(now);
            let errors = if step < 60 { 10 } else { 0 };
            assert_eq!(stats.total.errors, errors);
            assert_eq!(stats.total.upstream_errors, Some(errors));
            assert_eq!(
                stats.total.main_cause.as_deref(),
                (step < 60).then_some("status 503")
            );
            for (namespace, expected) in [("shop", errors), ("other", 0)] {
                let report = window.report_for_namespaces(&[namespace.to_owned()].into(), now);
                assert_eq!(report.stats.total.upstream_errors, Some(expected));
            }
            assert_eq!(unhealthy_routes.items.len(), usize::from(step < 60));
            assert!(stats.total.seconds <= 300.0);
            let first = stats.history[0].per_second.server_error;
            assert_eq!(first, if step <= 180 { 2.0 } else { 0.0 });
        }
        assert_eq!(window.active_routes(), 0);
    }

    #[test]
    fn many_routes_keep_their_counts_and_few_keep_their_latencies() {
        let now = Instant::now();
        let mut window = Window::new(now);
        window.add((1..=10_000).map(|n| failures(&n.to_string(), n)));
        window.end_step(now, OffsetDateTime::UNIX_EPOCH);
        let with_histograms = window.routes.values().filter(|r| !r.latencies.is_empty());
        assert_eq!(with_histograms.count(), MAX_ROUTE_HISTOGRAMS);
        let busiest = window.report(now).stats.busiest;
        assert_eq!((&*busiest.items[0].route, busiest.omitted), ("10000", 9990));
    }
}
