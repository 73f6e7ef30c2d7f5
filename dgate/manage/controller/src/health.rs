//! The controller's health state. The main loop updates it, and the probes, metrics and gateway
//! status reports read it.

use crate::apply::{Admin, ApplyStats};
use crate::process::FailureLog;
use dgate_core::internal::backoff::ExponentialBackoff;
use std::time::{Duration, SystemTime};
use tokio::sync::watch::Sender;

const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// `dgate status` marks the controller as lost after this time without a report.
const LOST_AFTER_SECONDS: u32 = 20;

/// Failed reports back off, because a team's API key is not allowed to report and each attempt
/// appears in the gateway's audit log.
const REPORT_BACKOFF: ExponentialBackoff =
    ExponentialBackoff::new(REPORT_INTERVAL, Duration::from_secs(60));

/// The result of one pass of a controller's loop.
#[derive(Default)]
pub(crate) struct SyncReport {
    /// Why Kubernetes or the container engine cannot be read.
    pub(crate) source_failure: Option<String>,
    /// Why the gateway could not be brought up to date.
    pub(crate) sync_failure: Option<String>,
    /// Additional messages for `dgate status`.
    pub(crate) problems: Vec<String>,
    /// The number of warnings about objects or containers.
    pub(crate) warnings: usize,
    pub(crate) applied: ApplyStats,
    /// `None` in Docker mode.
    pub(crate) kubernetes: Option<KubernetesStats>,
}

pub(crate) struct KubernetesStats {
    pub(crate) holds_lease: bool,
    /// The number of objects with an untranslatable route that responds with 500.
    pub(crate) closed_objects: usize,
}

impl SyncReport {
    fn messages(&self) -> impl Iterator<Item = &String> {
        let failures = self.source_failure.iter().chain(&self.sync_failure);
        failures.chain(&self.problems)
    }
}

#[derive(Default)]
struct HealthState {
    is_ready: bool,
    /// The time of the last successful sync, in seconds since the Unix epoch.
    synced_at: u64,
    sync_report: SyncReport,
}

/// A shared handle to the health state. The reporting task is woken only when the `dgate status`
/// messages change.
#[derive(Clone, Default)]
pub(crate) struct Health(Sender<HealthState>);

impl Health {
    /// Whether the gateway has received the desired resources.
    pub(crate) fn is_ready(&self) -> bool {
        self.0.borrow().is_ready
    }

    pub(crate) fn set_ready(&self, is_ready: bool) {
        if is_ready && !self.is_ready() {
            tracing::info!("the gateway is up to date");
        }
        self.0.send_if_modified(|state| {
            state.is_ready = is_ready;
            false
        });
    }

    pub(crate) fn record(&self, sync_report: SyncReport) {
        self.0.send_if_modified(|state| {
            if state.is_ready
                && sync_report.source_failure.is_none()
                && sync_report.sync_failure.is_none()
            {
                state.synced_at = SystemTime::UNIX_EPOCH
                    .elapsed()
                    .unwrap_or_default()
                    .as_secs();
            }
            let has_changed = sync_report.messages().ne(state.sync_report.messages());
            state.sync_report = sync_report;
            has_changed
        });
    }

    /// Reports problems to the gateway whenever they change, and periodically as a heartbeat. Never
    /// returns.
    pub(crate) async fn run_reporter(&self, admin: &Admin) {
        let mut changes = self.0.subscribe();
        let mut failure = FailureLog::default();
        let mut delay = REPORT_INTERVAL;
        loop {
            let messages = changes
                .borrow_and_update()
                .sync_report
                .messages()
                .cloned()
                .collect();
            let result = admin.report(messages, Some(LOST_AFTER_SECONDS)).await;
            // The main loop already logs when the gateway is unreachable.
            failure.record(if self.is_ready() { result } else { Ok(()) });
            delay = if failure.is_failing() {
                REPORT_BACKOFF.after(delay)
            } else {
                REPORT_INTERVAL
            };
            let _ = tokio::time::timeout(delay, changes.changed()).await;
        }
    }

    /// Renders the metrics in the Prometheus text format.
    pub(crate) fn to_metrics(&self) -> String {
        let state = self.0.borrow();
        let sync_report = &state.sync_report;
        let mut metrics = vec![
            metric(
                "ready",
                "Whether the gateway has received all routes.",
                u8::from(state.is_ready),
            ),
            metric(
                "source_up",
                "Whether Kubernetes or the container engine can be read.",
                u8::from(sync_report.source_failure.is_none()),
            ),
            metric(
                "last_sync_timestamp_seconds",
                "When the gateway was last known to be up to date.",
                state.synced_at,
            ),
            metric(
                "resources",
                "Resources that the source declares.",
                sync_report.applied.resources,
            ),
            metric(
                "warnings",
                "Current warnings about objects or containers.",
                sync_report.warnings,
            ),
            metric(
                "changes_total",
                "Changes that the gateway has accepted.",
                sync_report.applied.changes,
            ),
            metric(
                "refused_changes_total",
                "Changes that the gateway has rejected.",
                sync_report.applied.rejected_changes,
            ),
        ];
        if let Some(stats) = &sync_report.kubernetes {
            metrics.push(metric(
                "leader",
                "Whether this controller holds the Lease.",
                u8::from(stats.holds_lease),
            ));
            metrics.push(metric(
                "closed_objects",
                "Objects with a route that returns 500, because it cannot be translated.",
                stats.closed_objects,
            ));
        }
        metrics.concat()
    }
}

fn metric(name: &str, help: &str, value: impl std::fmt::Display) -> String {
    let kind = if name.ends_with("_total") {
        "counter"
    } else {
        "gauge"
    };
    let name = format!("dgate_controller_{name}");
    format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n")
}
