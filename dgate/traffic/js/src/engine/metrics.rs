//! Per-module metrics. They are shared by all versions of a module and dropped with the last
//! version.

use super::custom_conditions::CustomConditions;
use super::custom_metrics::{
    CustomMetrics, CustomSeries, Measurement, MeasurementSource, Recording,
};
use super::exception_log::ExceptionLog;
use super::failure::Limit;
use super::hook::{HOOKS, Hook};
use super::outages::Outages;
use super::repeated_failures::RepeatedFailures;
use super::revertible::RolloutResult;
use dgate_core::condition::Condition;
use dgate_core::hook::HookSet;
use dgate_core::internal::gateway::Owner;
use dgate_core::internal::metrics::{MetricFamily, own_tally};
use dgate_core::metrics::{Names, Subject, Tally};
use dgate_model::resource::Module;
use metrics::{Counter, Gauge, Histogram, Label, counter, gauge, histogram};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The `hook` label for work that continues after its hook returns.
pub(crate) const WAIT_UNTIL: &str = "waitUntil";

/// The `hook` label for streaming a module's body.
pub(crate) const SENDING_STREAM: &str = "sending a stream";

/// The `hook` label for code that belongs to no request.
pub(crate) const CALLBACK: &str = "callback";

static MODULES: MetricFamily<ModuleMetrics> = MetricFamily::new();

/// A counter's name and its optional label in addition to `namespace` and `module`.
type Series = (&'static str, Option<(&'static str, &'static str)>);

const SKIPPED: Series = ("dgate_scheduled_runs_skipped_total", None);

fn errors(hook: &'static str) -> Series {
    ("dgate_module_errors_total", Some(("hook", hook)))
}

fn exceeded(limit: Limit) -> Series {
    let label = ("limit", limit.as_str());
    ("dgate_module_limit_exceeded_total", Some(label))
}

/// The metric handles for one module. The default value exports nothing.
#[derive(Default)]
pub struct ModuleMetrics {
    names: Names,
    /// Whether values are sent to the metrics recorder.
    is_registered: bool,
    /// The gateway whose recorder gets the values. Gateways share the threads for background work.
    owner: Owner,
    tally: Arc<Tally>,
    durations: [OnceLock<Histogram>; Hook::TokenCost as usize + 1],
    callbacks: OnceLock<Histogram>,
    entries: OnceLock<Histogram>,
    /// A mutex is sufficient, because only failures and scrapes access the counters.
    counters: Mutex<BTreeMap<Series, OnceLock<Counter>>>,
    custom: CustomMetrics,
    pub(crate) conditions: CustomConditions,
    pub(crate) failures: RepeatedFailures,
    pub(crate) outages: Outages,
    pub(crate) exceptions: ExceptionLog,
    /// Set if the module was compiled to run in any gateway, possibly on a gateway's thread.
    pub(crate) has_stand_in_stores: AtomicBool,
    /// The number of open TCP sockets across all engines and versions.
    open_sockets: AtomicUsize,
    socket_gauge: OnceLock<Gauge>,
}

/// Counts an open TCP socket until it is dropped.
pub(crate) struct CountedSocket(Arc<ModuleMetrics>);

impl Drop for CountedSocket {
    fn drop(&mut self) {
        self.0.open_sockets.fetch_sub(1, Relaxed);
        self.0.socket_gauge().decrement(1.0);
    }
}

impl ModuleMetrics {
    pub fn for_module(namespace: &str, module: &str) -> Arc<Self> {
        MODULES.get([namespace.into(), module.into(), "".into()], |names| Self {
            names,
            is_registered: true,
            owner: Owner::current(),
            tally: own_tally(
                Subject::Module,
                [namespace.into(), module.into(), "".into()],
            ),
            ..Self::default()
        })
    }

    /// Records a `dgate/metrics` measurement.
    pub(crate) fn record_custom(
        &self,
        series: &CustomSeries,
        measurement: Measurement<'_>,
        source: MeasurementSource,
    ) -> Recording {
        let labels = || self.is_registered.then(|| self.labels(None));
        let recording = self
            .custom
            .record(series, measurement, source, &self.owner, labels);
        if recording.is_dropped {
            self.outages.dropped_measurements.record();
        }
        recording
    }

    /// Declares the counters for these hooks, so that they are exported as 0 before the first
    /// failure.
    pub(crate) fn init_counters(&self, hooks: HookSet, handler: Hook, module: &Module) {
        let exported = (0..HOOKS.len()).filter(|index| hooks.contains(Hook::set(*index)));
        let names = exported.map(|index| {
            if index == Hook::RequestHandler as usize {
                handler.name()
            } else {
                HOOKS[index][0]
            }
        });
        let mut all: Vec<_> = names.map(errors).collect();
        if !module.schedule.is_empty() {
            all.extend([errors(Hook::Scheduled.name()), SKIPPED]);
        }
        if !module.consumes.is_empty() {
            all.push(errors(Hook::Queue.name()));
        }
        // A library module has no hooks, so it needs no counters.
        if !all.is_empty() {
            use Limit::*;
            all.push(errors(WAIT_UNTIL));
            all.extend([Cpu, Wall, Memory, Fetches, Stack].map(exceeded));
        }
        let mut counters = self.counters.lock();
        for series in all {
            counters.entry(series).or_default();
        }
    }

    /// Declares the error counter for a plugin-only hook, so that it starts at 0.
    pub(crate) fn init_error_counter(&self, hook: Hook) {
        let series = errors(hook.name());
        self.counters.lock().entry(series).or_default();
    }

    /// Records a hook's outcome and duration.
    #[inline]
    pub(crate) fn record_run(&self, hook: Hook, is_ok: bool, duration: Duration) {
        self.record(&self.durations[hook as usize], hook.name(), is_ok, duration);
    }

    #[inline]
    pub(crate) fn add_cpu_time(&self, spent: Duration) {
        self.tally.add_cpu_time(spent);
    }

    /// Records the CPU time of a socket or timer callback.
    pub(crate) fn record_callback(&self, is_ok: bool, spent: Duration) {
        self.record(&self.callbacks, CALLBACK, is_ok, spent);
    }

    #[inline]
    fn record(
        &self,
        durations: &OnceLock<Histogram>,
        hook: &'static str,
        is_ok: bool,
        duration: Duration,
    ) {
        self.tally.ended(is_ok, duration);
        let labels = || self.labels(Some(("hook", hook)));
        durations
            .get_or_init(|| {
                if self.is_registered {
                    self.owner
                        .run(|| histogram!("dgate_module_duration_seconds", labels()))
                } else {
                    Histogram::noop()
                }
            })
            .record(duration);
    }

    /// Records how long the module blocked its thread.
    pub(crate) fn record_blocking_time(&self, duration: Duration) {
        self.entries
            .get_or_init(|| {
                if self.is_registered {
                    self.owner
                        .run(|| histogram!("dgate_js_entry_seconds", self.labels(None)))
                } else {
                    Histogram::noop()
                }
            })
            .record(duration);
    }

    pub(crate) fn count_socket(self: &Arc<Self>) -> CountedSocket {
        self.open_sockets.fetch_add(1, Relaxed);
        self.socket_gauge().increment(1.0);
        CountedSocket(self.clone())
    }

    pub(crate) fn open_sockets(&self) -> usize {
        self.open_sockets.load(Relaxed)
    }

    fn socket_gauge(&self) -> &Gauge {
        self.socket_gauge.get_or_init(|| {
            if self.is_registered {
                self.owner
                    .run(|| gauge!("dgate_module_open_sockets", self.labels(None)))
            } else {
                Gauge::noop()
            }
        })
    }

    pub(crate) fn failed(&self, hook: &'static str) {
        self.count(errors(hook), 1);
    }

    pub(crate) fn exceeded(&self, limit: Limit) {
        self.count(exceeded(limit), 1);
    }

    pub fn record_skipped_run(&self) {
        self.count(SKIPPED, 1);
    }

    /// Records a scheduled run that has failed or could not start.
    pub fn record_job_failure(&self) {
        self.outages.record_job_failure();
    }

    /// Forgets the failed runs, because a run has succeeded or another node has taken the job.
    pub fn clear_job_failures(&self) {
        self.outages.clear_job_failures();
    }

    fn count(&self, series: Series, count: u64) {
        if !self.is_registered {
            return;
        }
        let mut counters = self.counters.lock();
        counters
            .entry(series)
            .or_default()
            .get_or_init(|| self.owner.run(|| counter!(series.0, self.labels(series.1))))
            .increment(count);
    }

    fn labels(&self, extra_label: Option<(&'static str, &'static str)>) -> Vec<Label> {
        let [namespace, module, _] = self.names.clone();
        let module_labels = [
            Label::new("namespace", namespace),
            Label::new("module", module),
        ];
        let extra_label = extra_label.map(|(key, value)| Label::new(key, value));
        module_labels.into_iter().chain(extra_label).collect()
    }
}

/// Registers every module's declared counters, so that unused ones are exported as 0.
pub fn publish_metrics() {
    for module in MODULES.live_values() {
        let all: Vec<Series> = module.counters.lock().keys().copied().collect();
        for series in all {
            module.count(series, 0);
        }
    }
}

/// Reverts the gauges and conditions that discarded candidates have written. `results` says how a
/// rollout has ended, or returns `None` while it is active.
pub fn settle_candidate_reports(results: impl Fn(u64) -> Option<RolloutResult>) {
    for module in MODULES.live_values() {
        module.custom.settle(&results);
        module.conditions.settle(&results);
    }
}

/// Returns the conditions of the modules in the namespaces that `is_visible` selects.
/// `is_scheduled` takes a namespace and a name, and returns `None` for a module that is not stored.
/// Such a module is deleted, unless an application has compiled it itself.
pub fn module_conditions(
    is_visible: impl Fn(&str) -> bool,
    is_scheduled: impl Fn(&str, &str) -> Option<bool>,
) -> Vec<Condition> {
    let mut found = Vec::new();
    for module in MODULES.live_values() {
        let [namespace, name, _] = &module.names;
        let mut conditions = module.outages.conditions(namespace, name);
        conditions.extend(module.conditions.current(namespace, name));
        conditions.extend(module.failures.conditions(namespace, name));
        if let Some(job) = module.outages.job_condition(namespace, name)
            && is_scheduled(namespace, name) == Some(true)
        {
            conditions.push(job);
        }
        if conditions.is_empty() || !is_visible(namespace) {
            continue;
        }
        let is_layer = module.owner.is_application() || module.has_stand_in_stores.load(Relaxed);
        if is_layer || is_scheduled(namespace, name).is_some() {
            found.extend(conditions);
        }
    }
    found.sort_by(|a, b| a.detail.cmp(&b.detail));
    found
}
