//! Cluster membership. [`MemberList`] contains the members recorded in the log, and [`Membership`]
//! tracks this node's own status.
//!
//! - `join`: this node's requests to join
//! - `changes`, `queue`: membership changes on the leader
//! - `voters`: automatic voter selection with `cluster.expect`

pub(crate) mod changes;
mod join;
mod list;
mod queue;
pub(crate) mod voters;

pub(crate) use list::MemberList;
pub(crate) use queue::ChangeQueue;

use crate::machine::StateMachine;
use crate::other_cluster::OtherCluster;
use crate::wire::NodeStatus;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// This node's membership status as of log index `applied`.
#[derive(Clone, Copy)]
struct MembershipStatus {
    applied: u64,
    is_member: bool,
    /// Whether the node was removed explicitly, rather than dropped for being unreachable.
    is_retired: bool,
}

/// Tracks whether this node belongs to its cluster and, if not, the reason.
pub(crate) struct Membership {
    id: u64,
    storage_id: String,
    machine: StateMachine,
    /// With `expect`, a node that was dropped joins again.
    may_rejoin: bool,
    is_new: AtomicBool,
    has_joined: AtomicBool,
    /// This node's status according to the most up-to-date peer.
    reported: Mutex<Option<MembershipStatus>>,
    /// Why the cluster does not accept this node.
    join_rejection: Mutex<Option<String>>,
    bootstrap_blocker: Mutex<Option<String>>,
    other_cluster: Mutex<Option<OtherCluster>>,
}

impl Membership {
    pub(crate) fn new(
        id: u64,
        storage_id: String,
        machine: StateMachine,
        may_rejoin: bool,
        is_new: bool,
    ) -> Self {
        Self {
            id,
            storage_id,
            machine,
            may_rejoin,
            is_new: is_new.into(),
            has_joined: AtomicBool::new(false),
            reported: Mutex::default(),
            join_rejection: Mutex::default(),
            bootstrap_blocker: Mutex::default(),
            other_cluster: Mutex::default(),
        }
    }

    /// Whether this node has never been ready with this storage.
    pub(crate) fn is_new(&self) -> bool {
        self.is_new.load(Relaxed)
    }

    pub(crate) fn mark_ready(&self) {
        self.is_new.store(false, Relaxed);
    }

    /// Returns whether this node has finished registering with the leader since startup.
    pub(crate) fn has_joined(&self) -> bool {
        self.has_joined.load(Relaxed)
    }

    fn set_joined(&self, has_joined: bool) {
        self.has_joined.store(has_joined, Relaxed);
    }

    /// Returns the newer of the local and the peer-reported status. The leader stops replicating to
    /// a removed node, so that node may never receive the entry that removes it.
    fn latest_status(&self) -> Option<MembershipStatus> {
        // The first snapshot can be older than the entry that adds this node.
        if self.is_new() {
            return None;
        }
        let local_status = self.machine.read_applied_state(|state| MembershipStatus {
            applied: state.applied.map_or(0, |position| position.index),
            is_member: state.roster.contains(self.id, &self.storage_id),
            is_retired: state.retired.contains(&self.id),
        });
        match *self.reported.lock() {
            Some(reported) if reported.applied > local_status.applied => Some(reported),
            _ => Some(local_status),
        }
    }

    /// Records this node's membership status as reported by a peer that has cluster state.
    pub(crate) fn update_from_peer(&self, status: &NodeStatus) {
        let Some(is_member) = status.has_asker else {
            return;
        };
        let is_retired = status.removed.contains(&self.id);
        let mut last_report = self.reported.lock();
        if last_report.is_none_or(|last_report| last_report.applied < status.applied) {
            *last_report = Some(MembershipStatus {
                applied: status.applied,
                is_member,
                is_retired,
            });
        }
    }

    /// Whether this node no longer belongs to the cluster.
    pub(crate) fn is_removed(&self) -> bool {
        self.latest_status().is_some_and(|status| !status.is_member)
    }

    /// Returns whether this node is a member and no other cluster takes precedence.
    pub(crate) fn is_valid(&self) -> bool {
        !self.is_removed() && self.other_cluster().is_none()
    }

    /// Returns whether the cluster dropped this node as unreachable, in which case it may rejoin.
    fn is_dropped(&self) -> bool {
        self.may_rejoin
            && self
                .latest_status()
                .is_some_and(|status| !status.is_member && !status.is_retired)
    }

    /// Another cluster that takes precedence.
    pub(crate) fn other_cluster(&self) -> Option<OtherCluster> {
        self.other_cluster.lock().clone()
    }

    pub(crate) fn set_other_cluster(&self, other_cluster: Option<OtherCluster>) {
        *self.other_cluster.lock() = other_cluster;
    }

    pub(crate) fn join_rejection(&self) -> Option<String> {
        self.join_rejection.lock().clone()
    }

    /// Why the cluster has not formed yet.
    pub(crate) fn bootstrap_blocker(&self) -> Option<String> {
        self.bootstrap_blocker.lock().clone()
    }

    /// Returns the reason if `is_valid` is false.
    pub(crate) fn why_invalid(&self) -> Option<String> {
        if let Some(other_cluster) = self.other_cluster() {
            return Some(other_cluster.problem());
        }
        if self.is_dropped() {
            let dropped = "the cluster has dropped this node while it was unreachable: rejoining";
            return self.join_rejection().or_else(|| Some(dropped.to_owned()));
        }
        if self.is_removed() {
            return Some("this node was removed from the cluster: stop it, or start it with an empty storage.path".to_owned());
        }
        None
    }
}
