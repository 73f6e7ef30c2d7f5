//! Status checks for this node's proxy, configuration, storage, telemetry export and controllers.

use super::{Check, Components, MAX_LISTED, format_count, problem};
use dgate_core::condition::{Condition, Severity};
use dgate_store::StoreError;
use dgate_telemetry::ring::LogRing;
use std::cmp::Reverse;

pub(super) const CHECKS: &[Check] = &[
    check_proxy,
    |node| Some(node.status.server.connection_limit()?.with_subject("proxy")),
    |node| Some(node.status.server.accept_failure()?.with_subject("proxy")),
    |node| Some(node.status.server.stalled_worker()?.with_subject("proxy")),
    check_configuration,
    check_storage,
    check_backups,
    check_telemetry,
    check_controllers,
    check_owners,
];

fn check_proxy(Components { status, .. }: &Components) -> Option<Condition> {
    if status.readiness.is_draining() {
        return problem(
            Severity::Warning,
            "proxy",
            "shutting_down",
            "the gateway is shutting down",
            None,
        );
    }
    if !status.readiness.awaits_config() {
        return None;
    }
    let summary = "the proxy is waiting for a valid configuration";
    problem(
        Severity::Error,
        "proxy",
        "awaiting_configuration",
        summary,
        None,
    )
}

fn check_configuration(node: &Components) -> Option<Condition> {
    let cause = node.status.reload_error()?;
    let summary = "the configuration was rejected";
    problem(
        Severity::Error,
        "configuration",
        "reload_failed",
        summary,
        Some(cause),
    )
}

fn check_storage(node: &Components) -> Option<Condition> {
    let ledger = node.gateway.control().ledger();
    let refusal = ledger.storage().0.disk()?.refusal?;
    let mut cause = refusal.to_string();
    let records = ledger.deletion_record_sizes();
    if records.count > 0 && matches!(refusal, StoreError::Full { .. } | StoreError::Quota { .. }) {
        cause += &format!("\n{records}");
        let mut collections = Vec::from_iter(&records.by_collection);
        collections.sort_by_key(|(_, bytes)| Reverse(**bytes));
        for (collection, bytes) in collections.into_iter().take(MAX_LISTED) {
            cause += &format!("\n{collection}: {bytes} bytes of deletion records");
        }
    }
    problem(
        Severity::Error,
        "storage",
        "storage_unwritable",
        "the storage refuses writes",
        Some(cause),
    )
}

fn check_backups(node: &Components) -> Option<Condition> {
    let cause = node.status.backups.progress()?.error?;
    problem(
        Severity::Warning,
        "backups",
        "backup_failed",
        "the scheduled backup is failing",
        Some(cause),
    )
}

fn check_telemetry(node: &Components) -> Option<Condition> {
    let failures = node.status.export_failures();
    if failures.is_empty() {
        return None;
    }
    let mut signals = Vec::new();
    let mut lines = Vec::new();
    for (signal, cause) in failures {
        signals.push(signal.name());
        lines.push(format!("{} to {cause}", signal.name()));
    }
    let summary = format!("telemetry export is failing ({})", signals.join(", "));
    problem(
        Severity::Warning,
        "telemetry",
        "telemetry_export_failed",
        &summary,
        Some(lines.join("\n")),
    )
}

pub(super) fn check_log(logs: &LogRing) -> Option<Condition> {
    let cause = logs.lasting_loss()?;
    problem(
        Severity::Warning,
        "telemetry",
        "log_lines_dropped",
        "the log keeps losing lines",
        Some(cause.to_owned()),
    )
}

/// Reports controllers, such as the Kubernetes controller, that have stopped sending status
/// reports.
fn check_controllers(node: &Components) -> Option<Condition> {
    let mut lines = Vec::new();
    for (owner, silence) in node.status.owner_reports.overdue() {
        let seconds = silence.as_secs();
        lines.push(format!(
            "{owner}: no report for {seconds}s, so its routes and endpoints may be outdated: start dgate-controller, \
             or restart the gateway if you have removed it on purpose"
        ));
    }
    let summary = format_count(lines.len(), "controller is lost", "controllers are lost")?;
    problem(
        Severity::Warning,
        "owners",
        "controller_lost",
        &summary,
        Some(lines.join("\n")),
    )
}

/// Reports resources that their owner, the controller or deployment pipeline that manages them,
/// could not apply.
fn check_owners(node: &Components) -> Option<Condition> {
    let reports = node.status.owner_reports.current();
    let count = reports.values().map(|report| report.count).sum();
    let summary = format_count(
        count,
        "problem was reported by an owner",
        "problems were reported by owners",
    )?;
    let mut lines = Vec::new();
    for (owner, report) in reports.iter() {
        lines.extend(
            report
                .problems
                .iter()
                .map(|problem| format!("{owner}: {problem}")),
        );
    }
    problem(
        Severity::Warning,
        "owners",
        "owner_problems",
        &summary,
        Some(lines.join("\n")),
    )
}
