//! Speeds up leader elections. With openraft's timers alone, a node with an outdated log can become
//! the first candidate, and the election then takes several rounds.
//!
//! When heartbeats stop, the voters compare their logs, and the most up-to-date voter starts the
//! election. This affects only timing: openraft still decides the winner, and its own timers keep
//! running.

use super::Cluster;
use super::peers::Recipient;
use super::wire::{self, ElectionStance};
use openraft::storage::RaftLogStorage;
use openraft::{LogId, ServerState};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The period during which a node does not start an election.
struct Lease {
    follows_leader: bool,
    /// How long the node still waits for its leader, or for a running election.
    remaining: Duration,
}

impl Lease {
    fn has_expired(&self) -> bool {
        self.remaining.is_zero()
    }
}

impl Cluster {
    /// Returns the current lease, or `None` if openraft has stopped.
    async fn lease(&self) -> Option<Lease> {
        let election_timeout = self.config.election_timeout[1].get();
        let lease = self.raft.with_raft_state(move |state| {
            let since_last_contact = state.vote_last_modified().map(|at| at.elapsed());
            Lease {
                follows_leader: state.vote_ref().is_committed(),
                remaining: election_timeout.saturating_sub(since_last_contact.unwrap_or_default()),
            }
        });
        lease.await.ok()
    }

    /// Returns whether this node is the leader, would vote in an election, or would decline.
    pub(super) async fn election_stance(&self) -> ElectionStance {
        if self.raft.metrics().borrow().state == ServerState::Leader {
            return ElectionStance::Leads;
        }
        let lease = self.lease().await;
        let may_vote = lease.is_some_and(|lease| !lease.follows_leader || lease.has_expired());
        match self.log.clone().get_log_state().await {
            Ok(log) if may_vote && self.failure().is_none() => ElectionStance::Votes {
                last: log.last_log_id.map(Into::into),
            },
            _ => ElectionStance::Refuses,
        }
    }

    async fn query_election_stance(&self, id: u64) -> Option<(u64, ElectionStance)> {
        let to = Recipient::member(id, self.members().get_node(&id)?);
        let time_limit = self.leader_timeout();
        let request = self
            .peers
            .query(&to, "standing", wire::message(&()), time_limit);
        let response = timeout(2 * self.config.heartbeat.get(), request).await;
        Some((id, response.ok()?.ok()?))
    }

    /// Returns whether a majority is ready to vote and this node has the most up-to-date log in
    /// that majority.
    async fn is_best_candidate(&self) -> bool {
        let voters: Vec<u64> = self.members().voter_ids().collect();
        let local_stance = self.election_stance().await;
        if !voters.contains(&self.id) || !matches!(local_stance, ElectionStance::Votes { .. }) {
            return false;
        }
        let others = voters.iter().filter(|id| **id != self.id);
        let requests: Vec<_> = others.map(|id| self.query_election_stance(*id)).collect();
        let responses = futures_util::future::join_all(requests).await;
        let mut logs = Vec::new();
        for (id, stance) in responses
            .into_iter()
            .flatten()
            .chain([(self.id, local_stance)])
        {
            match stance {
                // The leader is only slow, or is transferring leadership to a specific node.
                ElectionStance::Leads => return false,
                ElectionStance::Votes { last } => logs.push((last.map(LogId::<u64>::from), id)),
                ElectionStance::Refuses => {}
            }
        }
        let has_majority = 2 * logs.len() > voters.len();
        let has_newest_log = logs.iter().max().is_some_and(|(_, id)| *id == self.id);
        has_majority && has_newest_log
    }

    /// Starts an election whenever the leader is lost and this node is the best candidate.
    pub(super) async fn run_elections(self: Arc<Self>) {
        while let Some(lease) = self.lease().await {
            if lease.has_expired()
                && !self.is_leader()
                && !self.membership.is_removed()
                && self.is_best_candidate().await
                && self.lease().await.is_some_and(|lease| lease.has_expired())
            {
                let _ = self.raft.trigger().elect().await;
            }
            sleep(lease.remaining.max(self.config.heartbeat.get())).await;
        }
    }
}
