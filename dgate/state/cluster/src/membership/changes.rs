//! Membership changes: adding learners, promoting them to voters once they have caught up, removing
//! nodes and transferring leadership.

use super::queue::MemberUpdate;
use crate::peers::{CallError, Recipient};
use crate::types::{Command, IdChange, Member};
use crate::wire::{self, MembershipChange, MembershipOutcome, NodeStatus};
use crate::{Cluster, random_id, releases};
use openraft::error::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{ChangeMembers, ServerState};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::MutexGuard;
use tokio::time::{Instant, sleep, timeout};

const LOG_TARGET: &str = "dgate::cluster::members";

/// How long member updates are batched, per node that must receive the resulting entry.
const BATCH_TIME_PER_NODE: Duration = Duration::from_millis(1);

/// A learner can be promoted when it is at most this many entries behind.
const MAX_LAG: u64 = 50;

const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// The error returned when a membership change fails.
#[derive(Debug, thiserror::Error)]
pub enum MembershipError {
    #[error("{0}")]
    Refused(String),
    #[error("too few nodes of the cluster can be reached: nothing was changed")]
    NoQuorum,
    #[error(
        "the cluster nodes did not respond in time, and the change may still take effect: see `dgate cluster \
         status`, and repeat it if needed"
    )]
    Unconfirmed,
}

pub(crate) fn lost_storage_message(id: u64, address: &str) -> String {
    format!(
        "node {id} has lost its storage: run `dgate cluster remove {id}`, and then `dgate cluster add {id} {address}`"
    )
}

fn reject<T>(reason: String) -> Result<T, MembershipOutcome> {
    Err(MembershipOutcome::Refused(reason))
}

/// Converts an openraft write error to the outcome reported to the caller.
fn write_failure(error: RaftError<u64, ClientWriteError<u64, Member>>) -> MembershipOutcome {
    match error {
        // An earlier change was cancelled or lost its leader, and is still uncommitted. `NotLeader`
        // makes the caller retry.
        RaftError::APIError(ClientWriteError::ChangeMembershipError(
            ChangeMembershipError::InProgress(_),
        )) => MembershipOutcome::NotLeader { leader: None },
        RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => {
            MembershipOutcome::Refused(error.to_string())
        }
        _ => MembershipOutcome::Unconfirmed,
    }
}

impl Cluster {
    /// Applies a membership change, forwarding it to the leader if necessary.
    pub async fn change_members(&self, change: MembershipChange) -> Result<(), MembershipError> {
        let deadline = Instant::now() + CHANGE_TIMEOUT + self.leader_timeout();
        while Instant::now() < deadline {
            let outcome = match self.leader() {
                Some((id, _)) if id == self.id => self.change_as_leader(change.clone()).await,
                Some((_, address)) => match self.request_membership_change(&address, &change).await
                {
                    Ok(outcome) => outcome,
                    Err(CallError::Lost(..)) => MembershipOutcome::Unconfirmed,
                    Err(_) => MembershipOutcome::NotLeader { leader: None },
                },
                None => MembershipOutcome::NotLeader { leader: None },
            };
            match outcome {
                MembershipOutcome::Done { .. } => return Ok(()),
                MembershipOutcome::Refused(reason) => return Err(MembershipError::Refused(reason)),
                MembershipOutcome::NoQuorum => return Err(MembershipError::NoQuorum),
                MembershipOutcome::Unconfirmed => return Err(MembershipError::Unconfirmed),
                MembershipOutcome::NotLeader { .. } => sleep(Duration::from_millis(50)).await,
            }
        }
        Err(MembershipError::NoQuorum)
    }

    pub(crate) async fn request_membership_change(
        &self,
        address: &str,
        change: &MembershipChange,
    ) -> Result<MembershipOutcome, CallError> {
        let to = Recipient::any(address);
        let time_limit = 2 * CHANGE_TIMEOUT + self.leader_timeout();
        let request = self
            .peers
            .query(&to, "change", wire::message(change), time_limit);
        match request.await {
            Err(error @ CallError::Rejected(..)) => {
                Ok(MembershipOutcome::Refused(error.to_string()))
            }
            response => response,
        }
    }

    /// Applies a membership change on the leader.
    pub(crate) async fn change_as_leader(&self, change: MembershipChange) -> MembershipOutcome {
        if !self.is_leader() {
            let leader = self.leader().filter(|(id, _)| *id != self.id);
            return MembershipOutcome::NotLeader { leader };
        }
        if !self.has_quorum() || self.membership.other_cluster().is_some() {
            return MembershipOutcome::NoQuorum;
        }
        match timeout(
            CHANGE_TIMEOUT + self.leader_timeout(),
            self.execute_change(change),
        )
        .await
        {
            Ok(Ok(voter)) => MembershipOutcome::Done { voter },
            Ok(Err(response)) => response,
            Err(_) => MembershipOutcome::Unconfirmed,
        }
    }

    /// Acquires the membership change lock, and checks that this node is still the leader.
    async fn lock_as_leader(&self) -> Result<MutexGuard<'_, ()>, MembershipOutcome> {
        let guard = self.member_changes.lock().await;
        if !self.is_leader() {
            return Err(MembershipOutcome::NotLeader { leader: None });
        }
        Ok(guard)
    }

    /// Applies a change, and returns whether the affected node is a voter afterwards.
    async fn execute_change(&self, change: MembershipChange) -> Result<bool, MembershipOutcome> {
        let _guard = match change {
            // Joins and stops arrive in bursts, so they are batched and take the lock later.
            MembershipChange::Join { .. } | MembershipChange::Stop { .. } => None,
            _ => Some(self.lock_as_leader().await?),
        };
        let members = self.members();
        let find_member = |id: u64| {
            members.get_node(&id).ok_or_else(|| {
                MembershipOutcome::Refused(format!("node {id} does not belong to the cluster"))
            })
        };
        match change {
            MembershipChange::Join { id, member, vote } => {
                self.accept_join(id, member).await?;
                if self.config.expect.is_some() {
                    // The leader chooses the voters, so the node must not wait for a promotion.
                    return Ok(true);
                }
                if vote && !self.is_voter(id) && self.has_caught_up(id) {
                    let _guard = self.lock_as_leader().await?;
                    self.check_not_retired(id)?;
                    return self.promote(id).await;
                }
                Ok(self.is_voter(id))
            }
            MembershipChange::Add { id, address } => {
                if let Ok(Member { address, .. }) = find_member(id) {
                    return reject(format!(
                        "node {id} belongs to the cluster already, at {address}"
                    ));
                }
                if self.check_not_retired(id).is_err() {
                    self.allow_id_reuse(id, &address).await?;
                }
                let member = self.check_new_member(id, &address).await?;
                let added = self.raft.add_learner(id, member, false).await;
                added.map(|_| false).map_err(write_failure)
            }
            MembershipChange::Promote { .. } | MembershipChange::Demote { .. } if self.config.expect.is_some() => reject(
                "with cluster.expect, the cluster chooses its voters: to change their number, update `expect` on all nodes"
                    .to_owned(),
            ),
            MembershipChange::Stop { id } => self.accept_stop(id).await.map(|()| self.is_voter(id)),
            MembershipChange::Promote { id } if self.is_voter(id) => Ok(true),
            MembershipChange::Promote { id } => {
                self.check_not_retired(id)?;
                self.check_eligible_voter(id, find_member(id)?).await?;
                self.promote(id).await
            }
            MembershipChange::Demote { id } => {
                find_member(id)?;
                if self.is_voter(id) {
                    self.prepare_voter_removal(id).await?;
                    self.commit_membership(ChangeMembers::RemoveVoters(BTreeSet::from([id])), true)
                        .await?;
                }
                Ok(false)
            }
            MembershipChange::Remove { id } if self.machine.current_applied_state().removed().contains(&id) => Ok(false),
            MembershipChange::Remove { id } => {
                find_member(id)?;
                if self.is_voter(id) {
                    self.prepare_voter_removal(id).await?;
                }
                let command = Command::id_change(&random_id(), IdChange::Retire(id));
                self.raft.client_write(command).await.map_err(write_failure)?;
                self.remove(id).await.map(|()| false)
            }
            MembershipChange::Transfer { id } if id == self.id => Ok(true),
            MembershipChange::Transfer { id } => {
                let member = find_member(id)?;
                if !self.is_voter(id) {
                    return reject(format!("node {id} is not a voter: promote it first"));
                }
                self.check_eligible_voter(id, member).await?;
                self.transfer_leadership(&Recipient::member(id, member)).await;
                // The caller repeats the request, and only the new leader confirms it.
                Err(MembershipOutcome::NotLeader { leader: None })
            }
        }
    }

    pub(crate) fn is_voter(&self, id: u64) -> bool {
        self.members().has_voter(id)
    }

    /// Handles a join request: adds a new node, or records an existing member's restart, new
    /// address or new release.
    async fn accept_join(&self, id: u64, member: Member) -> Result<(), MembershipOutcome> {
        self.check_not_retired(id)?;
        releases::check_release(id, &member, &self.control.state())
            .map_err(MembershipOutcome::Refused)?;
        let Some(existing) = self.members().get_node(&id).cloned() else {
            let after = self.check_new_member(id, &member.address).await?;
            return self
                .update_member(MemberUpdate {
                    id,
                    before: None,
                    after,
                })
                .await;
        };
        if existing == member {
            return Ok(());
        }
        let in_use = format!(
            "node id {id} is in use by {}: give each node its own node.id",
            existing.address
        );
        let has_moved = existing.address != member.address;
        if existing.storage_id != member.storage_id {
            if has_moved {
                return reject(in_use);
            }
            return reject(lost_storage_message(id, &member.address));
        }
        if has_moved && !existing.stopped {
            let before = self
                .query_status(id, &Recipient::member(id, &existing))
                .await;
            if before.is_ok_and(|status| status.member != member) {
                return reject(in_use);
            }
        }
        if has_moved {
            self.verify_address(id, &member.address).await?;
        }
        self.update_member(MemberUpdate {
            id,
            before: Some(existing),
            after: member,
        })
        .await
    }

    /// Transfers a stopping node's vote, and marks the node as stopped unless it must remain a
    /// voter. The node stays a member, so that after a restart it resumes from its log and becomes
    /// ready even without a leader.
    async fn accept_stop(&self, id: u64) -> Result<(), MembershipOutcome> {
        if self.config.expect.is_some() && self.is_voter(id) {
            // Machines are under load while many nodes stop. A slow response must not be mistaken
            // for a lost quorum or successor.
            self.poll_active_members_for(self.timeouts.poll_timeout)
                .await;
            let _guard = self.lock_as_leader().await?;
            self.replace_stopping_voter(id).await?;
        }
        let members = self.members();
        let Some(member) = members.get_node(&id) else {
            return Ok(());
        };
        if member.stopped || members.has_voter(id) {
            return Ok(());
        }
        let before = Some(member.clone());
        let after = Member {
            stopped: true,
            ..member.clone()
        };
        self.update_member(MemberUpdate { id, before, after })
            .await?;
        tracing::info!(target: LOG_TARGET, node = id, "a node of the cluster was stopped");
        Ok(())
    }

    /// Commits an update in one batch with all other queued updates.
    async fn update_member(&self, update: MemberUpdate) -> Result<(), MembershipOutcome> {
        let mut outcome = self.member_changes.push(update);
        let _guard = tokio::select! {
            biased;
            outcome = &mut outcome => return outcome.unwrap_or(Err(MembershipOutcome::Unconfirmed)),
            guard = self.lock_as_leader() => guard?,
        };
        sleep(BATCH_TIME_PER_NODE * self.node_count() as u32).await;
        let retired = self.machine.read_applied_state(|at| at.retired.clone());
        let batch = self.member_changes.take(&self.members(), &retired);
        if !batch.members.is_empty() {
            let committed = self
                .commit_membership(ChangeMembers::SetNodes(batch.members), true)
                .await;
            for caller in batch.callers {
                let _ = caller.send(committed.clone());
            }
        }
        outcome.await.unwrap_or(Err(MembershipOutcome::Unconfirmed))
    }

    /// Rejects the ID of a node that was explicitly removed.
    fn check_not_retired(&self, id: u64) -> Result<(), MembershipOutcome> {
        if self.machine.current_applied_state().retired.contains(&id) {
            return reject(format!(
                "node {id} was removed from the cluster: start it with an empty storage.path, and run `dgate cluster add \
                 {id} ADDRESS`"
            ));
        }
        Ok(())
    }

    /// Allows a removed node ID to be reused. The node must have empty storage, because its old
    /// storage records the removal.
    async fn allow_id_reuse(&self, id: u64, address: &str) -> Result<(), MembershipOutcome> {
        if self.verify_address(id, address).await?.has_state() {
            return reject(format!(
                "node {id} was removed from the cluster, and still has its data: start it with an empty storage.path"
            ));
        }
        let command = Command::id_change(&random_id(), IdChange::Renew(id));
        self.raft
            .client_write(command)
            .await
            .map(drop)
            .map_err(write_failure)
    }

    /// Checks that node `id` responds at `address`.
    async fn verify_address(
        &self,
        id: u64,
        address: &str,
    ) -> Result<NodeStatus, MembershipOutcome> {
        if !dgate_model::config::ClusterConfig::is_address(address) {
            return reject(format!("invalid address `{address}`: expected host:port"));
        }
        match self.query_status(id, &Recipient::any(address)).await? {
            status if status.id == id => Ok(status),
            status => reject(format!(
                "{address} is the address of node {}, not of node {id}",
                status.id
            )),
        }
    }

    async fn query_status(&self, id: u64, to: &Recipient) -> Result<NodeStatus, MembershipOutcome> {
        let status = self.peers.status(to, self.timeouts.response_timeout).await;
        status.or_else(|error| reject(format!("node {id} does not respond: {error}")))
    }

    /// Checks that a member is running, is allowed to vote and has caught up.
    async fn check_eligible_voter(
        &self,
        id: u64,
        member: &Member,
    ) -> Result<(), MembershipOutcome> {
        // After a node restarts, the leader learns its progress only on the next replication
        // attempt.
        let deadline = Instant::now() + self.timeouts.response_timeout;
        while !self.has_caught_up(id) && Instant::now() < deadline {
            sleep(Duration::from_millis(50)).await;
        }
        let status = self
            .query_status(id, &Recipient::member(id, member))
            .await?;
        if status.member.never_votes {
            return reject(format!(
                "node {id} has `cluster.voter: false`: remove that setting, and restart the node"
            ));
        }
        if self.has_caught_up(id) {
            Ok(())
        } else {
            reject(format!(
                "node {id} has not caught up yet: try again when its lag is 0"
            ))
        }
    }

    /// Checks that the remaining voters have a quorum without voter `id`, and transfers leadership
    /// if `id` is the leader.
    async fn prepare_voter_removal(&self, id: u64) -> Result<(), MembershipOutcome> {
        let others: Vec<u64> = self
            .members()
            .voter_ids()
            .filter(|voter| *voter != id)
            .collect();
        if others.is_empty() {
            return reject(format!(
                "node {id} is the only voter: promote another node first"
            ));
        }
        let views = self.poll_members(self.timeouts.response_timeout).await;
        let is_running = |voter: &&u64| {
            views
                .get(*voter)
                .is_none_or(|view| view.failing_since.is_none())
        };
        if 2 * others.iter().filter(is_running).count() <= others.len() {
            return reject(format!(
                "the cluster would have no majority without node {id}: start or remove the unreachable nodes first"
            ));
        }
        if id == self.id {
            self.step_down().await;
            return Err(MembershipOutcome::NotLeader { leader: None });
        }
        Ok(())
    }

    /// Checks that the node at `address` can be added, and returns its member record.
    async fn check_new_member(&self, id: u64, address: &str) -> Result<Member, MembershipOutcome> {
        let member = Member {
            address: address.to_owned(),
            ..self.verify_address(id, address).await?.member
        };
        releases::check_release(id, &member, &self.control.state())
            .map_err(MembershipOutcome::Refused)?;
        self.check_supports_state(id, &member)
            .await
            .map_err(MembershipOutcome::Refused)?;
        Ok(member)
    }

    async fn promote(&self, id: u64) -> Result<bool, MembershipOutcome> {
        self.commit_membership(ChangeMembers::AddVoterIds(BTreeSet::from([id])), true)
            .await
            .map(|()| true)
    }

    async fn remove(&self, id: u64) -> Result<(), MembershipOutcome> {
        let ids = BTreeSet::from([id]);
        if self.is_voter(id) {
            self.commit_membership(ChangeMembers::RemoveVoters(ids), false)
                .await
        } else {
            self.commit_membership(ChangeMembers::RemoveNodes(ids), false)
                .await
        }
    }

    pub(crate) async fn commit_membership(
        &self,
        change: ChangeMembers<u64, Member>,
        retain: bool,
    ) -> Result<(), MembershipOutcome> {
        self.raft
            .change_membership(change, retain)
            .await
            .map(drop)
            .map_err(write_failure)
    }

    /// Runs the leader's periodic maintenance: steps down if the disk is unwritable or the voters
    /// cannot reach it, completes interrupted membership changes, and maintains the expected number
    /// of voters.
    pub(crate) async fn maintain_as_leader(&self) {
        let Some(_guard) = self.member_changes.try_lock() else {
            return;
        };
        if self.machine.disk().write_error().is_some() || !self.is_voter(self.id) {
            return self.step_down().await;
        }
        if !self.is_leader() || !self.has_quorum() {
            return;
        }
        if self.is_unreachable_for_majority() {
            tracing::warn!(target: LOG_TARGET, "most voters cannot reach this leader, so it steps down: check the firewall and `cluster.advertise`");
            return self.step_down().await;
        }
        let members = self.members();
        let retired = self
            .machine
            .current_applied_state()
            .retired
            .into_iter()
            .find(|id| members.get_node(id).is_some() && !self.is_voter(*id));
        if members.get_joint_config().len() > 1 {
            let _ = timeout(
                CHANGE_TIMEOUT,
                self.commit_membership(ChangeMembers::AddVoterIds(BTreeSet::new()), true),
            )
            .await;
        } else if let Some(id) = retired {
            let _ = timeout(CHANGE_TIMEOUT, self.remove(id)).await;
        } else if let Some(expect) = self.config.expect
            && !self.lifecycle.is_stopping()
        {
            let _ = timeout(CHANGE_TIMEOUT, self.adjust_voters(expect)).await;
        }
    }

    /// Returns whether most voters cannot forward changes to this leader, and could elect another
    /// one. They do not start an election themselves, because they still receive its heartbeats.
    fn is_unreachable_for_majority(&self) -> bool {
        let voters: Vec<u64> = self.members().voter_ids().collect();
        let cut_off = voters
            .iter()
            .filter(|id| self.statuses.reaches_quorum_without_this_node(**id));
        2 * cut_off.count() > voters.len()
    }

    pub(crate) fn has_caught_up(&self, id: u64) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let member = metrics.membership_config.membership().get_node(&id);
        let to = member.map(|member| Recipient::member(id, member));
        if to.is_some_and(|to| self.peers.has_lost_entries(&to, metrics.vote.into())) {
            return false;
        }
        let matched = metrics
            .replication
            .as_ref()
            .and_then(|all| all.get(&id)?.map(|id| id.index));
        matched.is_some_and(|matched| matched + MAX_LAG >= metrics.last_log_index.unwrap_or(0))
    }

    /// Transfers leadership. Followers do not vote while they receive heartbeats, so heartbeats are
    /// first suspended for one election timeout.
    async fn transfer_leadership(&self, to: &Recipient) {
        let _step_down = self.leadership.start_stepping_down(&self.raft);
        sleep(self.config.election_timeout[1].get() + self.config.heartbeat.get()).await;
        if self
            .peers
            .call_to(
                to,
                "elect",
                wire::message(&()),
                self.timeouts.response_timeout,
            )
            .await
            .is_ok()
        {
            let wait = self.raft.wait(Some(self.timeouts.response_timeout));
            let _ = wait
                .metrics(|now| now.state != ServerState::Leader, "the next leader")
                .await;
        }
    }

    /// Transfers leadership to the most up-to-date running voter.
    pub(crate) async fn step_down(&self) {
        let metrics = self.raft.metrics().borrow().clone();
        if metrics.state != ServerState::Leader {
            return;
        }
        let members = metrics.membership_config.membership();
        let replication = metrics.replication.unwrap_or_default();
        let is_running = |id: &u64| {
            self.statuses.get(*id).is_none_or(|view| {
                view.last_status()
                    .is_some_and(|node| !node.halted && !node.stopping)
            })
        };
        let next = members
            .voter_ids()
            .filter(|id| *id != self.id)
            .max_by_key(|id| (is_running(id), replication.get(id).copied().flatten()));
        if let Some(to) = next.and_then(|id| Some(Recipient::member(id, members.get_node(&id)?))) {
            self.transfer_leadership(&to).await;
        }
    }
}
