//! Starts, reconfigures and stops a running gateway's OpenTelemetry export.

use dgate_admin::Status;
use dgate_core::internal::timeline::Tracer;
use dgate_gateway::Gateway;
use dgate_model::resource::State;
use dgate_telemetry::metrics::Metrics;
use dgate_telemetry::otlp::{Exporter, Settings, Source};
use dgate_telemetry::ring::LogRing;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const LOG_TARGET: &str = "dgate::start::telemetry";

/// How long the final flush may delay process exit.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Owns the telemetry exporter, which a reload can enable or disable.
pub(super) struct Telemetry {
    source: Arc<TelemetrySource>,
    exporter: Option<Exporter>,
    /// Exporters that were disabled by a reload and are still flushing.
    flushing: JoinSet<()>,
}

/// The components that telemetry is collected from.
struct TelemetrySource {
    gateway: Gateway,
    status: Arc<Status>,
    logs: LogRing,
}

impl Source for TelemetrySource {
    fn state(&self) -> Arc<State> {
        self.gateway.control().state()
    }

    fn publish_metrics(&self) {
        dgate_admin::publish_metrics(&self.gateway, &self.status, &self.logs);
    }

    fn set_tracer(&self, tracer: Option<Tracer>) {
        self.gateway.set_tracer(tracer);
    }

    fn collect_logs(&self) {
        self.logs.collect();
    }
}

impl Telemetry {
    /// Starts the export. Must be called before the first request, which is when routes acquire
    /// their metric handles.
    pub(super) fn start(
        settings: Option<Settings>,
        gateway: &Gateway,
        status: &Arc<Status>,
        logs: &LogRing,
    ) -> Self {
        if settings.is_some() {
            Metrics::install();
        }
        let mut telemetry = Self {
            source: Arc::new(TelemetrySource {
                gateway: gateway.clone(),
                status: status.clone(),
                logs: logs.clone(),
            }),
            exporter: None,
            flushing: JoinSet::new(),
        };
        telemetry.configure(settings);
        telemetry
    }

    /// Applies new settings. Returns the name of the setting that requires a restart, if any.
    pub(super) fn configure(&mut self, settings: Option<Settings>) -> Option<&'static str> {
        while self.flushing.try_join_next().is_some() {}
        let has_traces = settings.as_ref().is_some_and(Settings::has_traces);
        self.source.gateway.control().set_exports_traces(has_traces);
        let Some(settings) = settings else {
            self.source.status.set_export_failures(None);
            if let Some(exporter) = self.exporter.take() {
                self.flushing.spawn(exporter.end(FLUSH_TIMEOUT));
            }
            return None;
        };
        let lacks_metrics = settings.has_metrics() && Metrics::installed().is_none();
        match &self.exporter {
            Some(exporter) => exporter.configure(settings),
            None => {
                let exporter = Exporter::start(settings, self.source.clone());
                let failures = Box::new(exporter.failure_reader());
                self.source.status.set_export_failures(Some(failures));
                self.exporter = Some(exporter);
            }
        }
        if lacks_metrics {
            tracing::warn!(
                target: LOG_TARGET,
                "no metrics are recorded, because the gateway has started without telemetry, admin.listen and \
                 admin.status_listen: restart to export them"
            );
        }
        lacks_metrics.then_some("telemetry")
    }

    /// Flushes pending telemetry and stops. `deadline` is the process exit deadline.
    pub(super) async fn end(mut self, deadline: Option<Instant>) {
        if let Some(exporter) = self.exporter.take() {
            // Leave half of the remaining time for flushing the log.
            let remaining = deadline.map(|end| end.saturating_duration_since(Instant::now()) / 2);
            exporter
                .end(remaining.unwrap_or(FLUSH_TIMEOUT).min(FLUSH_TIMEOUT))
                .await;
        }
        self.flushing.join_all().await;
    }
}
