//! Disaster recovery: turns a stopped node's storage into a single-node cluster after the quorum is
//! permanently lost.
//!
//! Recovery appends a membership entry in which this node is the only member. At its next startup,
//! the node elects itself and commits its whole log, because it cannot know which of the last
//! entries were acknowledged. The cluster gets a new ID, so that former members cannot rejoin with
//! their old data.

use super::discovery::{ProbeResult, ProbedPeer, probe_nodes};
use super::disk_reset::DEFECT_KEY;
use super::log::LogStore;
use super::machine::StateMachine;
use super::peers::Peers;
use super::timeouts::Timeouts;
use super::tls::PeerCredentials;
use super::types::{LogEntry, LogPosition, Member, Members};
use super::wire::NodeStatus;
use super::{address, random_id, start, types};
use dgate_control::{Control, Ledger};
use dgate_model::config::ClusterConfig;
use dgate_snapshot::{Compiler, Globals};
use dgate_store::Batch;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::{EntryPayload, Vote};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;

/// A prepared recovery. The storage is not modified until `finish` is called.
pub struct Recovery {
    pub id: u64,
    pub revision: u64,
    /// The number of entries in the log that this node has not applied.
    pub pending: u64,
    pub others: Vec<FormerMember>,
    /// Whether the cluster can work without a recovery, at least once this node runs again.
    pub has_majority: bool,
    me: Member,
    last: LogPosition,
    machine: StateMachine,
    log: LogStore,
}

/// Another member of the cluster.
pub struct FormerMember {
    pub id: u64,
    pub address: String,
    pub condition: MemberCondition,
}

/// The state of another member, as observed before a recovery.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum MemberCondition {
    /// The member did not respond.
    Unreachable,
    /// The member is running and is not ahead of this node.
    Running,
    /// The member is running and has applied changes that this node is missing.
    Ahead,
    /// The member has already been recovered.
    Recovered,
}

impl Recovery {
    /// Reads the storage in `folder`, and probes the other members. `base` is the directory of the
    /// configuration file.
    pub async fn prepare(
        config: &ClusterConfig,
        base: &Path,
        folder: &Path,
        ledger: Arc<Ledger>,
    ) -> io::Result<Self> {
        let compiler = Compiler::new(Arc::default(), Globals::default());
        let machine = StateMachine::new(
            Arc::new(Control::open_inactive(compiler, ledger.clone())),
            folder,
        )?;
        let applied_state = machine.current_applied_state();
        let no_state = || io::Error::other("this storage has no state of a cluster");
        let (id, storage) = start::identity(&ledger)?.ok_or_else(no_state)?;
        let applied = applied_state.applied.ok_or_else(no_state)?;
        let me = Member {
            address: address::advertised(config).await?,
            storage_id: storage,
            commands: types::known_command_kinds(),
            host: address::host_name(),
            never_votes: !config.voter,
            stopped: false,
        };
        let mut log = LogStore::new(id, ledger.clone(), machine.clone());
        let state = log.get_log_state().await.map_err(io::Error::other)?;
        let last = state
            .last_log_id
            .map(LogPosition::from)
            .filter(|last| last.index > applied.index);
        let last = last.unwrap_or(applied);

        let members = applied_state.roster.membership();
        let others: Vec<_> = members.nodes().filter(|(other, _)| **other != id).collect();
        let credentials = PeerCredentials::read(config, base)?;
        let runtime = tokio::runtime::Handle::current();
        let peers = Peers::new(
            credentials,
            id,
            me.clone(),
            machine.clone(),
            runtime,
            Timeouts::from_config(config),
        );
        let addresses = others
            .iter()
            .map(|(_, node)| node.address.clone())
            .collect();
        let mut others: BTreeMap<_, _> = others
            .into_iter()
            .map(|(id, node)| (*id, (node.address.clone(), MemberCondition::Unreachable)))
            .collect();
        let contacts = probe_nodes(config, &peers, addresses).await;
        let running = contacts.iter().filter_map(ProbedPeer::status_if_in_cluster);
        let running = running.filter(|node| {
            !node.halted
                && applied_state
                    .roster
                    .contains(node.id, &node.member.storage_id)
        });
        let running: BTreeSet<u64> = running.map(|node| node.id).chain([id]).collect();
        let has_quorum =
            |voters: &BTreeSet<u64>| 2 * voters.intersection(&running).count() > voters.len();
        let has_majority = contacts.iter().any(ProbedPeer::is_leader_with_quorum)
            || running.len() > 1 && applied_state.roster.voter_groups().iter().all(has_quorum);
        // The tail of the local log may be uncommitted.
        let is_ahead =
            |node: &NodeStatus| (node.applied_term, node.applied) > (last.term, last.index);
        for contact in contacts {
            let (status, condition) = match &contact.response {
                ProbeResult::Node(status) if !status.has_state() => continue,
                ProbeResult::Node(status) if is_ahead(status) => (status, MemberCondition::Ahead),
                ProbeResult::Node(status) => (status, MemberCondition::Running),
                ProbeResult::Foreign(status)
                    if status.origin.replaces.contains(&applied_state.cluster) =>
                {
                    (status, MemberCondition::Recovered)
                }
                _ => continue,
            };
            others.insert(status.id, (contact.address, condition));
        }
        let former = |(id, (address, condition))| FormerMember {
            id,
            address,
            condition,
        };
        Ok(Self {
            id,
            revision: ledger.published().revision(),
            pending: last.index - applied.index,
            others: others.into_iter().map(former).collect(),
            has_majority,
            me,
            last,
            machine,
            log,
        })
    }

    /// Performs the recovery. If it is interrupted, the node still has no quorum and the recovery
    /// can be repeated.
    pub async fn finish(mut self) -> io::Result<()> {
        self.machine.edit_applied_state(|applied_state| {
            let former = std::mem::replace(&mut applied_state.cluster, random_id());
            applied_state.origin.replaces.push(former);
            applied_state.origin.unwritten = false;
            applied_state.retired.remove(&self.id);
        })?;
        // This node's log is now authoritative. Saving the vote also syncs this deletion.
        let mut batch = Batch::new();
        batch.delete(DEFECT_KEY);
        let store = self.log.ledger.storage().0;
        store.write(batch).map_err(io::Error::other)?;
        let vote = self.log.read_vote().await.map_err(io::Error::other)?;
        let term = 1 + vote
            .map_or(0, |vote| vote.leader_id().term)
            .max(self.last.term);
        let voted = self.log.save_vote(&Vote::new(term, self.id)).await;
        voted.map_err(io::Error::other)?;
        let state = self.log.get_log_state().await.map_err(io::Error::other)?;
        // After a crash, the log can end before the last snapshot.
        if state
            .last_log_id
            .is_none_or(|id| id.index < self.last.index)
        {
            self.log
                .purge(self.last.into())
                .await
                .map_err(io::Error::other)?;
        }
        let position = LogPosition {
            term,
            node: self.id,
            index: self.last.index + 1,
        };
        let single_node_membership =
            Members::new(vec![[self.id].into()], BTreeMap::from([(self.id, self.me)]));
        let entry = LogEntry {
            log_id: position.into(),
            payload: EntryPayload::Membership(single_node_membership),
        };
        self.log
            .blocking_append([entry])
            .await
            .map_err(io::Error::other)
    }
}
