//! `GET /api/v1/status`: this node's health and problems. It contacts no other node, so it responds
//! immediately even during a cluster outage.

mod owners;

pub(super) use owners::report;

use super::stats::module_memory;
use crate::Shared;
use crate::auth::{Caller, caller};
use crate::blocking::run_blocking;
use crate::call::{ApiResult, Call};
use crate::conditions::{
    Components, MIXED_RELEASES, format_count, resource_health, shortened, truncate_detail,
};
use dgate_api::messages::{
    BackupSummary, EndpointInFlight, GatewayStatus, ModuleMemory, RolloutSummary, StatusCaller,
    StatusGrant, StatusNotice, StatusProblem,
};
use dgate_core::condition::{Condition, Severity};
use dgate_core::internal::metrics::busy_endpoints;
use dgate_ledger::Grant;
use dgate_model::config::{AdminAuth, AdminRole};
use dgate_model::resource::rfc3339;
use dgate_model::resource::rollout::{Rollout, Status};
use std::cmp::Reverse;

pub(super) async fn get(Call { shared, head, .. }: Call) -> ApiResult<GatewayStatus> {
    let policy = shared.policy.load_full();
    #[deny(clippy::wildcard_enum_match_arm)]
    let auth = match policy.config.auth {
        AdminAuth::None => "none",
        AdminAuth::Basic { .. } => "basic",
        AdminAuth::Key { .. } => "key",
        AdminAuth::Jwt(_) => "jwt",
        _ => "unknown",
    };
    let caller = caller().with_data_grants(false);
    let caller_info = StatusCaller {
        name: caller.name().to_owned(),
        auth: auth.to_owned(),
        can_write: !policy.config.watch_only && caller.role() > Some(AdminRole::Viewer),
        grants: caller.grants().iter().map(to_status_grant).collect(),
    };
    let has_only_data_grants = caller.require_grant().is_err();
    // The command line reads the version before each change, which must not start an audit.
    let preference = head.headers.get("prefer");
    let is_minimal = preference.is_some_and(|value| value == "return=minimal");
    let build = move || {
        if is_minimal {
            return Ok(GatewayStatus {
                summary: "Problems were not checked".to_owned(),
                ..build_status(&shared, &caller, caller_info, Vec::new())?
            });
        }
        let registry = shared.gateway.control().conditions();
        let conditions = registry.current(caller.visible_namespaces().as_ref());
        build_status(&shared, &caller, caller_info, conditions)
    };
    let status = run_blocking(build).await?;
    if !has_only_data_grants {
        return Ok(status);
    }
    // The command line and the dashboard need the version and the caller. The fields that are not
    // cleared here describe the caller's namespaces, and it can read none.
    Ok(GatewayStatus {
        summary: "The role `data` cannot read the details".to_owned(),
        problems: Vec::new(),
        notices: Vec::new(),
        listeners: Vec::new(),
        cluster: None,
        backups: None,
        ..status
    })
}

fn health_label(worst: Option<&StatusProblem>) -> String {
    worst.map_or("ok", |worst| &worst.severity).to_owned()
}

fn to_status_grant(grant: &Grant) -> StatusGrant {
    #[deny(clippy::wildcard_enum_match_arm)]
    let role = match grant.role {
        AdminRole::Viewer => "viewer",
        AdminRole::Data => "data",
        AdminRole::Editor => "editor",
        AdminRole::Admin => "admin",
        _ => "unknown",
    };
    StatusGrant {
        role: role.to_owned(),
        namespaces: grant.namespaces.clone().map(Vec::from_iter),
        hosts: grant.hosts.clone(),
    }
}

fn build_status(
    shared: &Shared,
    caller: &Caller,
    caller_info: StatusCaller,
    conditions: Vec<Condition>,
) -> ApiResult<GatewayStatus> {
    let state = shared.gateway.control().state();
    let (notices, problems): (Vec<_>, Vec<_>) = conditions
        .into_iter()
        .partition(|condition| condition.severity == Severity::Notice);
    let problems: Vec<_> = problems.into_iter().map(to_status_problem).collect();
    let components = Components {
        gateway: shared.gateway.clone(),
        status: shared.status.clone(),
    };
    let resource_health = resource_health::current(&components, &state, caller);
    let report = shared.status.history()?.report(caller);
    let active = state.rollouts().values().filter(|rollout| {
        rollout.is_active() && caller.can_read_namespace(&rollout.settings.namespace)
    });
    let rollouts: Vec<_> = active.map(|rollout| summarize_rollout(rollout)).collect();
    #[cfg(feature = "cluster")]
    let cluster = shared.status.cluster().map(|c| summarize_cluster(&c));
    #[cfg(not(feature = "cluster"))]
    let cluster = None;
    let in_flight = endpoints_in_flight(caller);
    Ok(GatewayStatus {
        health: health_label(problems.first()),
        summary: headline(&problems, &notices),
        problems,
        notices: notices.into_iter().map(to_status_notice).collect(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        revision: state.revision(),
        started_at: rfc3339(dgate_core::internal::metrics::gateway_created_at().into()),
        caller: caller_info,
        resources: resource_health.resources,
        listeners: shared.status.listeners.describe(),
        endpoints_down: resource_health.endpoints_down.clone(),
        open_circuits: resource_health.open_circuits.clone(),
        certificates: resource_health.certificates.clone(),
        #[cfg(feature = "run")]
        automatic_certificates: shared.gateway.acme().is_some(),
        #[cfg(not(feature = "run"))]
        automatic_certificates: false,
        cluster,
        backups: summarize_backups(shared),
        rollouts: shortened(rollouts),
        traffic: report.stats.total.clone(),
        requests_in_flight: Some(in_flight.iter().map(|endpoint| endpoint.requests).sum()),
        in_flight: Some(shortened(in_flight)),
        module_memory: Some(shortened(largest_modules(caller))),
    })
}

fn headline(problems: &[StatusProblem], notices: &[Condition]) -> String {
    let all: Vec<_> = problems
        .iter()
        .map(|problem| problem.summary.as_str())
        .collect();
    match format_count(all.len(), "problem", "problems") {
        Some(count) => format!("{count}: {}", all.join("; ")),
        // Some protections are off in a mixed cluster, so not all is well.
        None => match notices.iter().find(|notice| notice.code == MIXED_RELEASES) {
            Some(notice) => format!("No problems, but {}", notice.summary),
            None => "All is well".to_owned(),
        },
    }
}

fn to_status_problem(condition: Condition) -> StatusProblem {
    StatusProblem {
        severity: condition.severity.as_str().to_owned(),
        subject: condition.subject.to_owned(),
        summary: condition.summary,
        detail: condition.detail.map(truncate_detail),
        code: Some(condition.code.to_owned()),
    }
}

fn to_status_notice(condition: Condition) -> StatusNotice {
    StatusNotice {
        code: condition.code.to_owned(),
        summary: condition.summary,
        detail: condition.detail,
    }
}

fn endpoints_in_flight(caller: &Caller) -> Vec<EndpointInFlight> {
    let mut endpoints = Vec::new();
    for load in busy_endpoints() {
        let [namespace, service, url] = load.names.each_ref().map(ToString::to_string);
        if caller.can_read_namespace(&namespace) {
            endpoints.push(EndpointInFlight {
                namespace,
                service,
                url,
                requests: load.requests,
                awaiting_response: load.waiting,
            });
        }
    }
    endpoints.sort_by_key(|endpoint| Reverse(endpoint.requests));
    endpoints
}

fn largest_modules(caller: &Caller) -> Vec<ModuleMemory> {
    let mut modules = Vec::new();
    for ([namespace, module], bytes) in module_memory() {
        if caller.can_read_namespace(&namespace) {
            modules.push(ModuleMemory {
                namespace: namespace.to_string(),
                module: module.to_string(),
                bytes,
            });
        }
    }
    modules.sort_by_key(|module| Reverse(module.bytes));
    modules
}

#[cfg(feature = "cluster")]
fn summarize_cluster(cluster: &dgate_cluster::Cluster) -> dgate_api::messages::ClusterSummary {
    let (reachable_voters, voters) = cluster.voter_counts();
    dgate_api::messages::ClusterSummary {
        node: cluster.identity().0,
        role: cluster.role(),
        leader: cluster.working_leader(),
        nodes: cluster.node_count(),
        voters,
        reachable_voters,
    }
}

fn summarize_backups(shared: &Shared) -> Option<BackupSummary> {
    let progress = shared.status.backups.progress()?;
    Some(BackupSummary {
        newest_at: progress.newest.map(rfc3339),
        next_at: rfc3339(progress.next_at),
    })
}

fn summarize_rollout(rollout: &Rollout) -> RolloutSummary {
    let status = match rollout.status {
        Status::Paused => "paused",
        _ => "running",
    };
    RolloutSummary {
        id: rollout.id,
        namespace: rollout.settings.namespace.clone(),
        status: status.to_owned(),
        share: rollout.share().to_string(),
        step: rollout.step,
        steps: rollout.settings.steps.len(),
        next_at: rollout.next_at().map(rfc3339),
        reason: rollout.reason.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::{Condition, MIXED_RELEASES, headline};

    #[test]
    fn only_the_notice_about_mixed_releases_changes_the_headline() {
        let drift = Condition::notice("drift", "1 resource differs");
        assert_eq!(headline(&[], &[drift]), "All is well");
        let mixed = Condition::notice(MIXED_RELEASES, "1 node runs another release");
        let expected = "No problems, but 1 node runs another release";
        assert_eq!(headline(&[], &[mixed]), expected);
    }
}
