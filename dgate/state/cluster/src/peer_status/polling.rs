//! Polls the other members' status once per second, and logs changes.
//!
//! A voter polls all members, and a learner polls only the voters. Responses contain no member
//! lists, so an idle learner's traffic is independent of the cluster size. Cluster-wide reports
//! query every node on demand.

use super::PeerView;
use crate::Cluster;
use crate::clock::{PeerClock, is_majority};
use crate::peers::Recipient;
use crate::timeouts::POLL_INTERVAL;
use crate::wire::NodeStatus;
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const LOG_TARGET: &str = "dgate::cluster::survey";

impl Cluster {
    /// Updates local state from a peer's status.
    pub(crate) fn update_from_peer(&self, status: &NodeStatus) {
        self.contact_addresses.add_from_peer(status);
        if !status.has_state() {
            return;
        }
        if status.cluster == self.machine.cluster_id() {
            self.peers.known_commit().update_from_peer(status);
        }
        self.statuses.record_commit_index(status.applied);
        self.membership.update_from_peer(status);
    }

    /// Waits until all reachable members have caught up with this node's applied index.
    pub(crate) async fn wait_until_members_applied(&self) {
        let local_index = self.applied_index().unwrap_or(0);
        loop {
            let views = self.poll_active_members().await;
            let mut responses = views.values().filter_map(PeerView::last_status);
            if responses.all(|status| status.halted || status.applied >= local_index) {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL / 10).await;
        }
    }

    /// Returns whether this node polls all members. The leader does even as a non-voter, because it
    /// remains the leader briefly after its demotion.
    pub(crate) fn polls_all_members(&self) -> bool {
        self.is_voter(self.id) || self.is_leader()
    }

    fn polled_members(&self) -> BTreeSet<u64> {
        let members = self.members();
        if self.polls_all_members() {
            return members.nodes().map(|(id, _)| *id).collect();
        }
        let leader = self.leader().map(|(id, _)| id);
        members.voter_ids().chain(leader).collect()
    }

    /// Polls all other active members with the short timeout for interactive requests.
    pub(crate) async fn poll_active_members(&self) -> BTreeMap<u64, PeerView> {
        self.poll_active_members_for(Duration::ZERO).await
    }

    /// Polls all other active members with a timeout of at least `min_timeout`.
    pub(crate) async fn poll_active_members_for(
        &self,
        min_timeout: Duration,
    ) -> BTreeMap<u64, PeerView> {
        let mut requests = Vec::new();
        for (id, to) in self.other_nodes().recipients() {
            let time_limit = min_timeout.max(self.statuses.report_timeout(id));
            requests.push(self.poll_status(id, to, time_limit));
        }
        let responses = join_all(requests).await;
        self.statuses.retain_members(&self.polled_members());
        responses.into_iter().collect()
    }

    /// Polls the members that this node monitors.
    pub(crate) async fn poll_members(&self, time_limit: Duration) -> BTreeMap<u64, PeerView> {
        let members = self.members();
        let mut requests = Vec::new();
        for id in self.polled_members() {
            if id != self.id
                && let Some(member) = members.get_node(&id)
            {
                requests.push(self.poll_status(id, Recipient::member(id, member), time_limit));
            }
        }
        let responses = join_all(requests).await;
        self.statuses.retain_members(&self.polled_members());
        self.correct_clock();
        responses.into_iter().collect()
    }

    /// Adjusts this node's time to cluster time. Unreachable peers do not count, because their
    /// clocks may have been repaired since.
    fn correct_clock(&self) {
        let voters: Vec<_> = self.members().voter_ids().collect();
        let clocks = self.statuses.current_clocks();
        self.clock.correct(self.id, &voters, clocks);
    }

    /// Returns whether this node has read enough clocks to detect its own clock skew.
    pub(crate) fn has_majority_of_clocks(&self) -> bool {
        let voters: Vec<_> = self.members().voter_ids().collect();
        is_majority(&voters, |id| {
            id == self.id || self.statuses.clock(id).is_some()
        })
    }

    /// Takes cluster time at startup. If too few peers respond, this node uses its own clock until
    /// they do, so that it can still serve requests.
    pub(crate) async fn take_cluster_time(&self) {
        self.poll_active_members().await;
        self.synchronize_clock().await;
    }

    /// Corrects the clock before a time-dependent decision. A newly started node polls its peers
    /// first. Returns `false` if too few peers have responded.
    pub(crate) async fn synchronize_clock(&self) -> bool {
        if !self.has_majority_of_clocks() {
            self.poll_members(self.timeouts.poll_timeout).await;
        }
        let has_majority_of_clocks = self.has_majority_of_clocks();
        self.correct_clock();
        has_majority_of_clocks
    }

    async fn poll_status(&self, id: u64, to: Recipient, time_limit: Duration) -> (u64, PeerView) {
        let sent_at = std::time::Instant::now();
        // Unlike `sent_at`, tokio's `Instant` is simulated in tests.
        let started = Instant::now();
        let response = self.peers.status(&to, time_limit).await;
        if let Ok(status) = &response {
            self.update_from_peer(status);
        }
        let error = response.as_ref().err().map(ToString::to_string);
        let view = self.statuses.update(id, |view| {
            if let Ok(status) = response {
                let clock = PeerClock::new(&status, sent_at);
                view.record_response(status, clock, started.elapsed());
            }
            view.record_outcome(error);
        });
        // An unreachable node can delay the polling round, so a new node does not wait for its end.
        // Other nodes do, so that they never compare an outdated reading with a current one.
        if self.is_voter(id) && !self.clock.has_cluster_time() {
            self.correct_clock();
        }
        (id, view)
    }

    /// Runs the loop that polls peers, logs new problems and performs leader maintenance.
    pub(crate) async fn monitor_members(self: Arc<Self>) {
        let mut problem = None;
        let mut before = BTreeMap::new();
        let mut rounds_without_majority = 0_u32;
        loop {
            let mut views = self.poll_members(self.timeouts.poll_timeout).await;
            let members = self.members();
            views.retain(|id, _| !members.is_stopped(*id));
            log_changes(&before, &views);
            self.statuses.update_leader_reachability(self.id);
            self.check_progress();
            self.statuses.compare_admin_access(&self.own_status());
            before = views;
            let current_problem = self.problem();
            if current_problem != problem
                && let Some(reason) = &current_problem
            {
                tracing::error!(
                    target: LOG_TARGET,
                    id = self.id,
                    reason,
                    "this node has a problem in the cluster"
                );
            }
            problem = current_problem;
            let quorum_problem = if self.membership.is_valid() {
                self.quorum_problem()
            } else {
                None
            };
            match quorum_problem {
                Some(reason) => {
                    // A single round can fail just because the nodes start at different times.
                    rounds_without_majority = rounds_without_majority.saturating_add(1);
                    if rounds_without_majority == 2 {
                        tracing::error!(target: LOG_TARGET, reason, "the cluster has lost its majority");
                    }
                }
                None if std::mem::take(&mut rounds_without_majority) >= 2 => {
                    tracing::info!(target: LOG_TARGET, "the cluster has a majority again");
                }
                None => {}
            }
            // A removed node must not start elections, which would disrupt the members.
            self.raft
                .runtime_config()
                .elect(!self.membership.is_removed());
            if self.membership.is_valid() {
                self.maintain_as_leader().await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

fn log_changes(before: &BTreeMap<u64, PeerView>, now: &BTreeMap<u64, PeerView>) {
    for (node, now) in now {
        match (
            &now.error,
            before.get(node).and_then(|view| view.error.as_ref()),
        ) {
            (Some(error), previous) if previous != Some(error) => {
                tracing::warn!(target: LOG_TARGET, node, error, "a node of the cluster is unavailable");
            }
            (None, Some(_)) if now.failing_since.is_none() => {
                tracing::info!(target: LOG_TARGET, node, "a node of the cluster is available again")
            }
            _ => {}
        }
    }
}
