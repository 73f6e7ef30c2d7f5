//! Sends a query to all other running nodes, for reports that cover the whole cluster.

use super::membership::MemberList;
use super::peer_status::PeerStatuses;
use super::peers::{Peers, Recipient};
use super::types::Raft;
use super::wire;
use bytes::Bytes;
use dgate_control::ServiceLoad;
use dgate_model::rollout_stats::RolloutStats;
use dgate_snapshot::split::shadow::diff::Diff;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use std::time::Duration;

/// The members that should be running, except this node. Each method reads the latest membership.
pub struct OtherNodes<'a> {
    pub(super) own_id: u64,
    pub(super) raft: &'a Raft,
    pub(super) peers: &'a Peers,
    pub(super) statuses: &'a PeerStatuses,
}

impl OtherNodes<'_> {
    /// Returns the ID and the destination of each node.
    pub(super) fn recipients(&self) -> Vec<(u64, Recipient)> {
        let members = MemberList::from_raft(self.raft);
        let others = members
            .active()
            .into_iter()
            .filter(|(id, _)| *id != self.own_id);
        others
            .map(|(id, member)| (id, Recipient::member(id, member)))
            .collect()
    }

    /// Sends a message to all nodes concurrently, and returns each node's ID and response, if any.
    /// `min_timeout` extends the timeout for requests that are slower than a status request.
    pub(super) async fn query<T: DeserializeOwned>(
        &self,
        name: &str,
        message: Bytes,
        min_timeout: Duration,
    ) -> Vec<(u64, Option<T>)> {
        let mut requests = Vec::new();
        for (id, to) in self.recipients() {
            let message = message.clone();
            let time_limit = min_timeout.max(self.statuses.report_timeout(id));
            requests.push(async move {
                let response = self.peers.query(&to, name, message, time_limit).await;
                (id, response.ok())
            });
        }
        join_all(requests).await
    }

    /// Returns each node's ID with a service's requests in flight, for `dgate drain`. A result is
    /// `None` if the node does not respond.
    pub async fn service_load(
        &self,
        namespace: &str,
        service: &str,
    ) -> Vec<(u64, Option<ServiceLoad>)> {
        let message = wire::message(&(namespace, service));
        let time_limit = self.peers.timeouts().interactive_timeout;
        self.query("in-flight", message, time_limit).await
    }

    /// Adds each node's differences between a shadow rollout's candidate and live responses to
    /// `diff`. Returns the IDs of the nodes that did not respond.
    pub async fn add_diffs(&self, rollout: u64, diff: &mut Diff) -> Vec<u64> {
        let time_limit = self.peers.timeouts().response_timeout;
        let requests = self.query("diff", wire::message(&rollout), time_limit);
        let mut missing = Vec::new();
        for (node, response) in requests.await {
            match response {
                Some(node_diff) => diff.add(node_diff),
                None => missing.push(node),
            }
        }
        missing
    }

    /// Returns the nodes' rollout statistics, keyed by rollout ID and round. Nodes that time out
    /// are omitted.
    pub(super) async fn rollout_stats(&self) -> Vec<((u64, u64), RolloutStats)> {
        let time_limit = self.peers.timeouts().interactive_timeout;
        let requests = self.query::<Vec<_>>("figures", wire::message(&()), time_limit);
        let responses = requests
            .await
            .into_iter()
            .filter_map(|(_, response)| response);
        responses.flatten().collect()
    }
}
