//! Warns when only some nodes set `admin.auth`. Any node can change the whole cluster, so the
//! cluster is only as secure as its least protected Admin API.

use super::{PeerStatuses, PeerView};
use crate::wire::{AdminAccess, NodeStatus};

const LOG_TARGET: &str = "dgate::cluster::admin_access";

/// The maximum number of nodes listed in the warning.
const MAX_LISTED_NODES: usize = 3;

fn warning(nodes: &[&NodeStatus]) -> Option<String> {
    let mut unauthenticated_nodes: Vec<_> = nodes
        .iter()
        .filter(|node| node.admin == AdminAccess::Open)
        .collect();
    if unauthenticated_nodes.is_empty()
        || !nodes
            .iter()
            .any(|node| node.admin == AdminAccess::Authenticated)
    {
        return None;
    }
    unauthenticated_nodes.sort_by_key(|node| node.id);
    let mut names = Vec::new();
    for node in unauthenticated_nodes.iter().take(MAX_LISTED_NODES) {
        names.push(format!("node {} at {}", node.id, node.member.address));
    }
    if unauthenticated_nodes.len() > MAX_LISTED_NODES {
        names.push(format!(
            "and {} more",
            unauthenticated_nodes.len() - MAX_LISTED_NODES
        ));
    }
    Some(format!(
        "the Admin API has no authentication on {}, although other nodes require it. Whoever reaches it controls the whole \
         cluster and its secrets: set admin.auth there, or `admin.listen: none`",
        names.join(", ")
    ))
}

impl PeerStatuses {
    pub(crate) fn admin_warning(&self) -> Option<String> {
        self.admin_warning.lock().clone()
    }

    /// Updates the warning, and logs it if it changed. A learner does not poll other learners, so
    /// it uses the leader's warning.
    pub(super) fn compare_admin_access(&self, local_status: &NodeStatus) {
        let views = self.all();
        let others = views.values().filter_map(PeerView::last_status);
        let nodes: Vec<_> = others.chain([local_status]).collect();
        let reported = if local_status.role == "learner" {
            nodes.iter().find_map(|node| node.admin_warning.clone())
        } else {
            None
        };
        let current = reported.or_else(|| warning(&nodes));
        let before = std::mem::replace(&mut *self.admin_warning.lock(), current.clone());
        if current != before
            && let Some(warning) = current
        {
            tracing::warn!(target: LOG_TARGET, "{warning}");
        }
    }
}
