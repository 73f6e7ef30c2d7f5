//! Status checks for recent traffic: failing routes, hanging requests and paused rollouts.

use super::{Components, format_count, problem};
use crate::auth::Caller;
use dgate_core::condition::{Condition, Severity};
use dgate_core::internal::metrics::{EndpointLoad, busy_endpoints};
use dgate_model::resource::rollout::Status;
use dgate_model::resource::{Key, Kind, Spec, State};
use std::time::Duration;

/// The shortest time without any response after which an endpoint's requests count as hanging.
const MIN_SILENCE: Duration = Duration::from_secs(10);
/// Fewer hanging requests are only a notice, because they may be uploads or long polls.
const MIN_REQUESTS_FOR_WARNING: u64 = 5;

/// Reports routes with a high error rate. Routes are evaluated separately, because a busy route
/// would mask a failing route in the total.
pub(super) fn check_errors(node: &Components, caller: &Caller) -> Option<Condition> {
    let report = node.status.history().ok()?.report(caller);
    let unhealthy_routes = &report.unhealthy_routes;
    let worst = unhealthy_routes.items.first()?;
    let route = format!("{}/{}", worst.namespace, worst.route);
    let stats = &worst.figures;
    let summary = match format_count(unhealthy_routes.omitted, "other", "others") {
        None => format!("route {route} has errors"),
        Some(others) => format!("route {route} and {others} have errors"),
    };
    let mut detail = format!(
        "{} of {} requests to {route} have failed in the last 5 minutes",
        stats.errors, stats.requests
    );
    if let Some(cause) = &stats.main_cause {
        detail += "; most frequent cause: ";
        detail += cause;
    }
    problem(
        Severity::Error,
        "traffic",
        "route_errors",
        &summary,
        Some(detail),
    )
}

/// Reports unresponsive endpoints. Error rates miss them, because requests are counted only on
/// completion.
pub(super) fn check_hanging(node: &Components, caller: &Caller) -> Option<Condition> {
    let state = node.gateway.control().state();
    let mut total = 0;
    let mut severity = Severity::Notice;
    let mut lines = Vec::new();
    for load in busy_endpoints() {
        let [namespace, service, endpoint] = &load.names;
        if load.silent_for < MIN_SILENCE || !caller.can_read_namespace(namespace) {
            continue;
        }
        if load.waiting >= MIN_REQUESTS_FOR_WARNING && !is_expected_delay(&load, &state) {
            severity = Severity::Warning;
        }
        total += load.waiting as usize;
        let seconds = load.silent_for.as_secs();
        lines.push(format!("{endpoint} of service {namespace}/{service} has sent no response for at least {seconds}s"));
    }
    let count = format_count(total, "request is", "requests are")?;
    let summary = format!("{count} waiting for an upstream that does not respond");
    problem(
        severity,
        "traffic",
        "requests_hanging",
        &summary,
        Some(lines.join("\n")),
    )
}

/// Whether the delay is normal for the service, judging by its explicit request timeout: either the
/// timeout is disabled, or less than a sixth of it has elapsed.
fn is_expected_delay(load: &EndpointLoad, state: &State) -> bool {
    let key = Key::new(Kind::Service, &*load.names[0], &*load.names[1]);
    let Some(Spec::Service(service)) = state.get(&key).map(|stored| &stored.spec) else {
        return false;
    };
    let Some(timeout) = service.timeouts.request else {
        return false;
    };
    timeout
        .get()
        .is_none_or(|timeout| load.silent_for < timeout.get() / 6)
}

/// Reports automatically paused rollouts. A manual pause records no reason and is ignored.
pub(super) fn check_rollouts(node: &Components, caller: &Caller) -> Option<Condition> {
    let state = node.gateway.control().state();
    let mut reasons = Vec::new();
    for rollout in state.rollouts().values() {
        if matches!(rollout.status, Status::Paused)
            && caller.can_read_namespace(&rollout.settings.namespace)
            && let Some(reason) = &rollout.reason
        {
            reasons.push(format!("rollout {}: {reason}", rollout.id));
        }
    }
    let summary = format_count(reasons.len(), "rollout was paused", "rollouts were paused")?;
    problem(
        Severity::Warning,
        "rollouts",
        "rollout_paused",
        &summary,
        Some(reasons.join("\n")),
    )
}
