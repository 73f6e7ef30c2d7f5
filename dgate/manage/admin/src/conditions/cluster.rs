//! Status checks for the cluster, based on this node's latest view of it.

use super::{Check, Components, MIXED_RELEASES, format_count, problem};
use dgate_api::messages::StatusProblem;
use dgate_core::condition::{Condition, Severity};

pub(super) const CHECKS: &[Check] = &[
    check_cluster,
    check_broken_resources,
    check_snapshot_space,
    check_releases,
    check_admin_auth,
];

fn check_cluster(node: &Components) -> Option<Condition> {
    let cluster = node.status.cluster()?;
    let condition = if let Some(cause) = cluster.not_ready_reason() {
        Condition::error("node_not_ready", "this node is not ready").with_detail(cause)
    } else if let Some(cause) = cluster.read_only_reason() {
        Condition::error("cluster_read_only", "the cluster accepts no changes").with_detail(cause)
    } else if let Some(cause) = cluster.warning() {
        Condition::warning("node_degraded", "this node is degraded").with_detail(cause)
    } else {
        let (reachable, voters) = cluster.voter_counts();
        let summary = format_count(
            voters - reachable,
            "voter is unavailable",
            "voters are unavailable",
        )?;
        Condition::warning("voters_unavailable", summary)
            .with_detail("`dgate cluster status` shows the cause")
    };
    Some(condition.with_subject("cluster"))
}

fn check_broken_resources(node: &Components) -> Option<Condition> {
    let ids = node.status.cluster()?.nodes_with_broken_resources();
    let count = format_count(ids.len(), "other node has", "other nodes have")?;
    let summary = format!("{count} resources that do not compile");
    let detail = "`dgate cluster status` shows the cause".to_owned();
    problem(
        Severity::Warning,
        "cluster",
        "peer_broken_resources",
        &summary,
        Some(detail),
    )
}

fn check_snapshot_space(node: &Components) -> Option<Condition> {
    let causes = node.status.cluster()?.snapshot_space_problems();
    let count = format_count(causes.len(), "node lacks", "nodes lack")?;
    let summary = format!("{count} the disk space for a snapshot");
    problem(
        Severity::Warning,
        "cluster",
        "snapshot_space",
        &summary,
        Some(causes.join("\n")),
    )
}

/// This is a notice, because a planned upgrade must not trigger monitoring alerts.
fn check_releases(node: &Components) -> Option<Condition> {
    let ids = node.status.cluster()?.members_of_other_releases();
    let count = format_count(ids.len(), "node runs", "nodes run")?;
    let nodes: Vec<_> = ids.iter().map(|id| format!("node {id}")).collect();
    let detail = format!(
        "new features and some protections are disabled until all nodes run the same release: finish the upgrade, or \
         remove unused nodes (this node differs from {})",
        nodes.join(", ")
    );
    let condition = Condition::notice(MIXED_RELEASES, format!("{count} another release"));
    Some(condition.with_detail(detail))
}

fn check_admin_auth(node: &Components) -> Option<Condition> {
    let cause = node.status.cluster()?.admin_warning()?;
    let condition = Condition::warning(StatusProblem::OPEN_ADMIN, "not all nodes have admin.auth");
    Some(condition.with_subject("cluster").with_detail(cause))
}
