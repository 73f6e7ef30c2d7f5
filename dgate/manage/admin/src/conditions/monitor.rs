//! Registers the built-in checks, and reads the registry periodically for the log and the metric.

use super::{
    Components, bypasses, counters, hidden_errors, node, notices, queues, resource_health, stored,
    traffic, truncate_detail,
};
use crate::auth::Caller;
use crate::status::Status;
use dgate_core::condition::{Condition, ConditionWatch, Severity};
use dgate_gateway::Gateway;
use dgate_telemetry::ring::LogRing;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::{JoinSet, spawn_blocking};

const LOG_TARGET: &str = "dgate::condition";
/// Notices have their own target, which `dgate logs` omits.
const NOTICE_TARGET: &str = "dgate::condition::notice";

const MIN_INTERVAL: Duration = Duration::from_secs(5);
const MAX_INTERVAL: Duration = Duration::from_secs(60);
/// The interval is this multiple of the checks' run time, which limits their CPU use on a large
/// configuration.
const INTERVAL_FACTOR: u32 = 200;

/// Owns the monitoring task. The built-in checks stay registered until the last clone is dropped.
pub(crate) type Monitor = Arc<JoinSet<()>>;

/// Starts monitoring, unless another listener of this node has done so already.
pub(crate) fn start(gateway: &Gateway, status: &Arc<Status>, logs: &LogRing) -> Monitor {
    status
        .conditions
        .monitor(|| spawn_task(gateway, status, logs.clone()))
}

fn spawn_task(gateway: &Gateway, status: &Arc<Status>, logs: LogRing) -> JoinSet<()> {
    let components = Components {
        gateway: gateway.clone(),
        status: status.clone(),
    };
    let watches = register_checks(&components, logs);
    let registry = gateway.control().conditions().clone();
    let mut task = JoinSet::new();
    task.spawn(async move {
        let _watches = watches;
        let mut interval = MIN_INTERVAL;
        loop {
            tokio::time::sleep(interval).await;
            let started = Instant::now();
            let registry = registry.clone();
            if let Ok(conditions) = spawn_blocking(move || registry.current(None)).await {
                record_changes(&components.status, conditions);
            }
            interval = (started.elapsed() * INTERVAL_FACTOR).clamp(MIN_INTERVAL, MAX_INTERVAL);
        }
    });
    task
}

fn register_checks(components: &Components, logs: LogRing) -> Vec<ConditionWatch> {
    let registry = components.gateway.control().conditions();
    let watch = |&check: &super::Check| {
        let components = components.clone();
        registry.watch(move || {
            let _entered = components.gateway.control().context().enter();
            check(&components)
        })
    };
    let mut watches: Vec<_> = node::CHECKS
        .iter()
        .chain(super::clock::CHECKS)
        .chain(counters::CHECKS)
        .map(watch)
        .collect();
    #[cfg(feature = "cluster")]
    watches.extend(super::cluster::CHECKS.iter().map(watch));
    watches.push(registry.watch(move || node::check_log(&logs)));
    let owned = components.clone();
    watches.push(registry.watch_namespaces(move |namespaces| {
        let _entered = owned.gateway.control().context().enter();
        check_resources(&owned, &Caller::viewer(namespaces))
    }));
    watches.extend(notices::CHECKS.iter().map(watch));
    watches
}

/// The conditions of the resources that the caller can see.
fn check_resources(components: &Components, caller: &Caller) -> Vec<Condition> {
    let control = components.gateway.control();
    control.settle_candidate_reports();
    let state = control.state();
    let mut found = Vec::from_iter(stored::check_errors(components, caller));
    found.extend(stored::check_outdated_values(components, caller));
    found.extend(traffic::check_errors(components, caller));
    found.extend(traffic::check_hanging(components, caller));
    let health = resource_health::current(components, &state, caller);
    found.extend_from_slice(&health.problems);
    found.extend(hidden_errors::check(components, &state, &health, caller));
    found.extend(hidden_errors::check_proxies(caller));
    #[cfg(feature = "js")]
    found.extend(dgate_js::module_conditions(
        |namespace| caller.can_read_namespace(namespace),
        |namespace, name| {
            use dgate_model::resource::{Key, Kind, Spec};
            match &state.get(&Key::new(Kind::Module, namespace, name))?.spec {
                Spec::Module(module) => Some(!module.schedule.is_empty()),
                _ => None,
            }
        },
    ));
    found.extend(queues::check(components, caller));
    found.extend(traffic::check_rollouts(components, caller));
    found.extend(bypasses::check(components, caller));
    found.extend(notices::check_drift(components, caller));
    found.extend(notices::check_drained(components, caller));
    found.extend(notices::check_outdated_copies(components, caller));
    found.extend(notices::check_handlers_last(components, caller));
    found.extend(notices::check_migrated_entries(components, caller));
    found
}

/// Logs the conditions that were raised or cleared since the last reading.
fn record_changes(status: &Status, conditions: Vec<Condition>) {
    let changes = status.conditions.update(conditions);
    for (code, severity) in changes.cleared {
        if severity == Severity::Notice {
            tracing::info!(target: NOTICE_TARGET, code, "notice cleared");
        } else {
            tracing::info!(target: LOG_TARGET, code, health = severity.as_str(), "condition cleared");
        }
    }
    for Condition {
        code,
        severity,
        summary,
        detail,
        ..
    } in changes.raised
    {
        if severity == Severity::Notice {
            tracing::info!(target: NOTICE_TARGET, code, summary, "notice raised");
        } else {
            let detail = detail.map(truncate_detail);
            tracing::warn!(target: LOG_TARGET, code, health = severity.as_str(), summary, detail, "condition raised");
        }
    }
}
