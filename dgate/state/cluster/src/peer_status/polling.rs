//! Asks other members for their status once a second, and logs what changes.
//!
//! A voter watches all members, and a learner only the voters. The answers list no other members, so the traffic of an idle
//! learner does not depend on the size of the cluster. Reports about the whole cluster ask every node when they are needed.

use super::PeerView;
use crate::Cluster;
use crate::clock::PeerClock;
use crate::disk_reset::LogDefect;
use crate::peers::Recipient;
use crate::times::POLL_INTERVAL;
use crate::wire::NodeStatus;
use bytes::Bytes;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::Instant;

const LOG_TARGET: &str = "dgate::cluster::survey";

impl Cluster {
    /// Takes note of what another node of this cluster says.
    pub(crate) fn learn_from(&self, status: &NodeStatus) {
        self.remember_contact_addresses(status);
        if !status.has_state() {
            return;
        }
        if status.cluster == self.machine.cluster_id() {
            self.peers.known_commit().learn_from(status);
        }
        self.statuses.note_commit_index(status.applied);
        self.membership.learn_from(status);
    }

    /// Sends a message to all other active members at once. Returns their ids, with the answers that have arrived.
    /// `min_timeout` is for answers that take longer than a status.
    pub(crate) async fn ask_others<T: DeserializeOwned>(
        &self,
        name: &str,
        message: Bytes,
        min_timeout: Duration,
    ) -> Vec<(u64, Option<T>)> {
        let mut requests = Vec::new();
        for (id, to) in self.other_active_members() {
            let message = message.clone();
            let time_limit = min_timeout.max(self.statuses.report_timeout(id));
            requests.push(async move {
                let answer = self.peers.ask(&to, name, message, time_limit).await;
                (id, answer.ok())
            });
        }
        join_all(requests).await
    }

    pub(crate) fn other_active_members(&self) -> Vec<(u64, Recipient)> {
        let members = self.members();
        let others = members
            .active()
            .into_iter()
            .filter(|(id, _)| *id != self.id);
        others
            .map(|(id, member)| (id, Recipient::member(id, member)))
            .collect()
    }

    /// Returns when all members that respond have applied what this node has.
    pub(crate) async fn wait_until_members_applied(&self) {
        let own = self.applied_index().unwrap_or(0);
        loop {
            let seen = self.poll_active_members().await;
            let mut answers = seen.values().filter_map(PeerView::last_status);
            if answers.all(|status| status.halted || status.applied >= own) {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL / 10).await;
        }
    }

    /// A leader that has given its vote away still leads for a moment.
    pub(crate) fn watches_all_members(&self) -> bool {
        self.is_voter(self.id) || self.is_leader()
    }

    fn watched_members(&self) -> BTreeSet<u64> {
        let members = self.members();
        if self.watches_all_members() {
            return members.nodes().map(|(id, _)| *id).collect();
        }
        let leader = self.leader().map(|(id, _)| id);
        members.voter_ids().chain(leader).collect()
    }

    /// Asks all other active members for their status, while somebody waits for the result.
    pub(crate) async fn poll_active_members(&self) -> BTreeMap<u64, PeerView> {
        self.poll_active_members_for(Duration::ZERO).await
    }

    /// Asks all other active members for their status, and gives each at least `min_timeout`.
    pub(crate) async fn poll_active_members_for(
        &self,
        min_timeout: Duration,
    ) -> BTreeMap<u64, PeerView> {
        let mut requests = Vec::new();
        for (id, to) in self.other_active_members() {
            let time_limit = min_timeout.max(self.statuses.report_timeout(id));
            requests.push(self.ask_status(id, to, time_limit));
        }
        let answers = join_all(requests).await;
        self.statuses.keep_only(&self.watched_members());
        answers.into_iter().collect()
    }

    /// Asks the members that this node watches for their status.
    pub(crate) async fn poll_members(&self, time_limit: Duration) -> BTreeMap<u64, PeerView> {
        let members = self.members();
        let mut requests = Vec::new();
        for id in self.watched_members() {
            if id != self.id
                && let Some(member) = members.get_node(&id)
            {
                requests.push(self.ask_status(id, Recipient::member(id, member), time_limit));
            }
        }
        let answers = join_all(requests).await;
        self.statuses.keep_only(&self.watched_members());
        self.correct_clock();
        answers.into_iter().collect()
    }

    /// Corrects the clock before a decision. A node that has just started asks the others first. Returns false if too
    /// few have answered.
    pub(crate) async fn agree_on_time(&self) -> bool {
        if !self.has_read_clocks() {
            self.poll_members(self.timeouts.poll_timeout).await;
        }
        let has_read_clocks = self.has_read_clocks();
        self.correct_clock();
        has_read_clocks
    }

    async fn ask_status(&self, id: u64, to: Recipient, time_limit: Duration) -> (u64, PeerView) {
        let sent_at = std::time::Instant::now();
        // Unlike the clocks, this time is simulated in tests.
        let started = Instant::now();
        let answer = self.peers.status(&to, time_limit).await;
        if let Ok(status) = &answer {
            self.learn_from(status);
        }
        let error = match &answer {
            Ok(status) => self.unreported_loss(&to, status),
            Err(error) => Some(error.to_string()),
        };
        let seen = self.statuses.update(id, |view| {
            if let Ok(status) = answer {
                let clock = PeerClock::new(status.time, status.time_correction, sent_at);
                view.note_answer(status, clock, started.elapsed());
            }
            view.note_outcome(error);
        });
        // The correction must not wait for a node that is down.
        if self.is_voter(id) {
            self.correct_clock();
        }
        (id, seen)
    }

    /// Set if a member has lost entries of this leader, and does not say so itself, as an older release.
    fn unreported_loss(&self, member: &Recipient, status: &NodeStatus) -> Option<String> {
        let vote = self.raft.metrics().borrow().vote;
        if status.halted || !self.peers.has_lost_entries(member, vote.into()) {
            return None;
        }
        Some(self.describe_defect(LogDefect::LostEntries, status.id, &status.member.address))
    }

    /// Keeps the knowledge about the other nodes fresh, logs problems when they change, and does the work of a leader.
    pub(crate) async fn monitor_members(self: Arc<Self>) {
        let mut problem = None;
        let mut before = BTreeMap::new();
        let mut rounds_without_majority = 0_u32;
        loop {
            let mut seen = self.poll_members(self.timeouts.poll_timeout).await;
            let members = self.members();
            seen.retain(|id, _| !members.is_stopped(*id));
            log_changes(&before, &seen);
            self.statuses.note_unreached(self.id);
            self.check_progress();
            self.statuses.compare_admin_access(&self.own_status());
            before = seen;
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
                    // One round can fail because the nodes do not start at the same moment.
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
            // The elections of a removed node would only disturb the members.
            self.raft
                .runtime_config()
                .elect(!self.membership.is_removed());
            if self.membership.is_valid() {
                self.maintain_as_leader().await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Logs and counts the elections that a node has won.
    pub(crate) async fn count_leaders(self: Arc<Self>) {
        let mut metrics = self.raft.server_metrics();
        let mut known = None;
        loop {
            let vote = metrics.borrow_and_update().vote;
            let leader = vote.leader_id().node_id;
            if vote.is_committed() && leader != 0 && known != Some(vote) {
                if known.replace(vote).is_some() {
                    self.leader_changes.fetch_add(1, Relaxed);
                }
                tracing::info!(target: LOG_TARGET, leader, "a node leads the cluster");
            }
            if metrics.changed().await.is_err() {
                return;
            }
        }
    }
}

fn log_changes(before: &BTreeMap<u64, PeerView>, now: &BTreeMap<u64, PeerView>) {
    for (node, now) in now {
        match (
            &now.error,
            before.get(node).and_then(|seen| seen.error.as_ref()),
        ) {
            (Some(error), known) if known != Some(error) => {
                tracing::warn!(target: LOG_TARGET, node, error, "a node of the cluster is unavailable");
            }
            (None, Some(_)) if now.failing_since.is_none() => {
                tracing::info!(target: LOG_TARGET, node, "a node of the cluster is available again")
            }
            _ => {}
        }
    }
}
