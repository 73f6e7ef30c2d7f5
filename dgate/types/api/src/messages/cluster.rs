//! The subset of the `/api/v1/cluster` response that the CLI reads.

use serde::Deserialize;

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct ClusterStatus {
    pub nodes: Vec<NodeStatus>,
    /// Learners that were shut down deliberately. Only their ID, role, address and host are set.
    pub stopped: Vec<NodeStatus>,
    /// A warning about an unsafe condition in an otherwise working cluster.
    pub warning: Option<String>,
    /// The leader's ID, if it has a quorum.
    pub leader: Option<u64>,
    problem: Option<String>,
}

impl ClusterStatus {
    /// Why the cluster accepts no changes.
    pub fn problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }

    pub fn accepts_changes(&self) -> bool {
        self.problem.is_none()
    }
}

/// A cluster node's status. Self-reported fields are `None` if the node has not responded.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct NodeStatus {
    pub id: u64,
    pub role: String,
    pub address: String,
    pub host: Option<String>,
    /// The version of the node's binary.
    pub release: Option<String>,
    pub reachable: Option<bool>,
    pub applied_revision: Option<u64>,
    /// The index of the last log entry that the node applied.
    pub applied_index: Option<u64>,
    /// The node's replication lag, in log entries.
    pub lag: Option<u64>,
    /// Whether the node cannot compile a part of its newest revision's change.
    pub stale: bool,
    pub state_hash: Option<String>,
    pub problem: Option<String>,
}

impl NodeStatus {
    pub fn is_unreachable(&self) -> bool {
        self.reachable == Some(false)
    }
}
