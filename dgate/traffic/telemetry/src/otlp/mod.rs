//! Exports traces, metrics and logs over OTLP.
//!
//! Spans and log records are queued, and metrics are collected periodically. One task per signal
//! encodes the data and sends it with the upstream client. Nothing is started unless the
//! `telemetry` section is configured.

mod counters;
pub(crate) mod logs;
mod message;
mod metrics;
mod names;
mod proto;
mod queue;
mod sender;
mod settings;
mod traces;
mod transport;
mod variables;

pub use settings::Settings;

use crate::metrics::Metrics;
use counters::{DropReason, ExportCounters};
use dgate_core::internal::metrics::set_exports_durations;
use dgate_core::internal::timeline::{Trace, Tracer};
use dgate_model::blocking::spawn_blocking;
use dgate_model::config::Signal;
use dgate_model::resource::State;
use message::Batch;
use queue::{Item, Queue};
use sender::{ExporterState, MAX_RETRY_TIME, Sender};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

const LOG_TARGET: &str = "dgate::telemetry";

/// The gateway whose telemetry is exported.
pub trait Source: Send + Sync + 'static {
    /// The current resources.
    fn state(&self) -> Arc<State>;
    /// Updates the metrics that are computed at collection time.
    fn publish_metrics(&self);
    /// Sets or removes the tracer for new requests.
    fn set_tracer(&self, tracer: Option<Tracer>);
    /// Flushes queued log records to the exporter.
    fn collect_logs(&self);
}

/// A running OTLP exporter. Dropping it aborts its tasks and discards queued data.
pub struct Exporter {
    source: Arc<dyn Source>,
    state: watch::Sender<ExporterState>,
    spans: Arc<Queue<Trace>>,
    log_records: Arc<Queue<Batch>>,
    metric_counters: Arc<ExportCounters>,
    tasks: JoinSet<()>,
}

impl Exporter {
    /// Starts the tasks on the current runtime.
    pub fn start(settings: Settings, source: Arc<dyn Source>) -> Self {
        let (state, updates) = watch::channel(ExporterState {
            settings: Arc::new(settings),
            is_shutting_down: false,
        });
        let spans = Queue::new(Signal::Traces);
        let log_records = Queue::new(Signal::Logs);
        let metric_counters = Arc::new(ExportCounters::new(Signal::Metrics));
        let sender =
            |counters: &Arc<ExportCounters>| Sender::new(counters.clone(), updates.clone());
        let reader = metrics::MetricsReader::new(source.clone());
        let mut tasks = JoinSet::new();
        tasks.spawn(without_log_export(send_queue(
            sender(&spans.counters),
            spans.clone(),
        )));
        let send_logs = send_queue(sender(&log_records.counters), log_records.clone());
        tasks.spawn(without_log_export(send_logs));
        tasks.spawn(without_log_export(send_metrics(
            sender(&metric_counters),
            reader,
        )));
        let exporter = Self {
            source,
            state,
            spans,
            log_records,
            metric_counters,
            tasks,
        };
        exporter.attach_queues();
        exporter
    }

    /// Applies new settings. Queued data is sent to the new collector.
    pub fn configure(&self, settings: Settings) {
        if *self.state.borrow().settings != settings {
            self.state
                .send_modify(|state| state.settings = Arc::new(settings));
            self.attach_queues();
        }
    }

    /// Returns a function that lists the failing signals and their errors.
    pub fn failure_reader(&self) -> impl Fn() -> Vec<(Signal, String)> + Send + use<> {
        let all = [
            &self.spans.counters,
            &self.metric_counters,
            &self.log_records.counters,
        ]
        .map(Arc::clone);
        move || {
            let mut failures = Vec::new();
            for counters in &all {
                let cause = counters.failure.lock().clone();
                failures.extend(cause.map(|cause| (counters.signal, cause)));
            }
            failures
        }
    }

    /// Connects the gateway and the log to the queues of the enabled signals.
    fn attach_queues(&self) {
        let settings = self.state.borrow().settings.clone();
        let tracer = settings
            .export(Signal::Traces)
            .map(|_| traces::tracer(settings.sampling, self.spans.clone()));
        self.source.set_tracer(tracer);
        let recorder = Metrics::installed().and_then(|metrics| metrics.own_recorder());
        set_exports_durations(settings.has_metrics() && recorder.is_some());
        logs::set_export_enabled(&self.log_records, settings.export(Signal::Logs).is_some());
        for warning in &settings.warnings {
            tracing::warn!(target: LOG_TARGET, "{warning}");
        }
        for signal in settings::SIGNALS {
            if let Some(export) = settings.export(signal) {
                let signal = signal.name();
                let endpoint = export.collector.url();
                tracing::info!(target: LOG_TARGET, signal, endpoint, "telemetry is exported");
            }
        }
    }

    /// Stops recording immediately. The returned future spends at most `limit` flushing queued data
    /// and final metric values.
    pub fn end(self, limit: Duration) -> impl Future<Output = ()> {
        // The last access records are still in the log queue.
        self.source.collect_logs();
        logs::set_export_enabled(&self.log_records, false);
        self.source.set_tracer(None);
        set_exports_durations(false);
        self.state
            .send_modify(|state| state.is_shutting_down = true);
        self.flush(limit)
    }

    async fn flush(mut self, limit: Duration) {
        let all = async { while self.tasks.join_next().await.is_some() {} };
        let _ = timeout(limit, all).await;
        self.tasks.shutdown().await;
        for counters in [
            &self.spans.counters,
            &self.metric_counters,
            &self.log_records.counters,
        ] {
            if let dropped @ 1.. = counters.pending() {
                let signal = counters.signal.name();
                tracing::warn!(target: LOG_TARGET, signal, dropped, "the exporter stopped with unsent telemetry");
            }
        }
    }
}

impl Drop for Exporter {
    fn drop(&mut self) {
        logs::set_export_enabled(&self.log_records, false);
    }
}

/// Runs a task with its log records excluded from export.
async fn without_log_export(task: impl Future<Output = ()>) {
    logs::EXPORTING.scope((), task).await;
}

async fn send_queue<T: Item>(mut sender: Sender, queue: Arc<Queue<T>>) {
    loop {
        sender.wait_until_due(queue.wait_for_batch()).await;
        let is_last = sender.is_shutting_down();
        while !queue.is_empty() {
            let task_queue = queue.clone();
            let Ok(batch) = spawn_blocking(move || task_queue.take_batch()).await else {
                return;
            };
            let is_available =
                batch.count > 0 && sender.deliver(batch, Instant::now() + MAX_RETRY_TIME).await;
            if !(is_last && is_available) {
                break;
            }
        }
        if is_last {
            return;
        }
    }
}

async fn send_metrics(mut sender: Sender, mut reader: metrics::MetricsReader) {
    loop {
        let is_last = sender.is_shutting_down();
        if let Some(interval) = sender.interval() {
            let Ok((batches, returned_reader)) =
                spawn_blocking(move || (reader.read(), reader)).await
            else {
                return;
            };
            reader = returned_reader;
            sender
                .counters
                .add_pending(batches.iter().map(|batch| batch.count).sum());
            // Retry only until the next collection, which supersedes this one because the values
            // are cumulative.
            let limit = Instant::now() + interval.min(MAX_RETRY_TIME);
            let mut is_available = true;
            for batch in batches {
                if is_available {
                    is_available = sender.deliver(batch, limit).await;
                } else if !sender.is_shutting_down() {
                    sender
                        .counters
                        .record_dropped(batch.count, DropReason::Unavailable);
                }
            }
        }
        if is_last {
            return;
        }
        sender.wait_until_due(std::future::pending()).await;
    }
}
