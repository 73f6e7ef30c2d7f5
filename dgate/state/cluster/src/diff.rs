//! Collects a shadow rollout's differences between candidate and live responses from the other
//! nodes.

use super::{Cluster, wire};
use dgate_snapshot::split::shadow::diff::Diff;

impl Cluster {
    /// Adds the diffs of all other nodes to `diff`. Returns the ids of the nodes that did not
    /// respond.
    pub async fn add_diffs(&self, rollout: u64, diff: &mut Diff) -> Vec<u64> {
        let requests = self.query_peers(
            "diff",
            wire::message(&rollout),
            self.timeouts.response_timeout,
        );
        let mut missing = Vec::new();
        for (node, response) in requests.await {
            match response {
                Some(node_diff) => diff.add(node_diff),
                None => missing.push(node),
            }
        }
        missing
    }
}
