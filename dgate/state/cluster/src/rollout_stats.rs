//! Collects rollout statistics from the other nodes.

use super::{Cluster, wire};
use dgate_model::rollout_stats::RolloutStats;

impl Cluster {
    /// Returns the other nodes' statistics, keyed by rollout ID and round. Nodes that time out are
    /// omitted.
    pub(super) async fn peer_rollout_stats(&self) -> Vec<((u64, u64), RolloutStats)> {
        let requests = self.query_peers::<Vec<_>>(
            "figures",
            wire::message(&()),
            self.timeouts.interactive_timeout,
        );
        let responses = requests
            .await
            .into_iter()
            .filter_map(|(_, response)| response);
        responses.flatten().collect()
    }
}
