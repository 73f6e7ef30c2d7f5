//! Tracks the newest Raft log entry that any peer has applied. That entry is committed, so every
//! legitimate leader must have it.
//!
//! Raft guarantees this only if the voters' disks are intact. A node whose disk was reset to an
//! older copy cannot detect the reset, and could help to elect a leader that is missing committed
//! entries. After each startup, a node therefore polls the members before it votes or follows a
//! leader. With intact disks, this never blocks an election that could succeed.

use super::wire::NodeStatus;
use openraft::Vote;
use openraft::raft::VoteRequest;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The position of a committed entry, ordered by term and then index.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Commit {
    pub(super) term: u64,
    pub(super) index: u64,
}

#[derive(Default)]
pub(super) struct KnownCommit {
    /// The newest known commit, and the ID of the first node that reported it.
    newest: Mutex<(Commit, u64)>,
    initial_poll_done: AtomicBool,
}

impl KnownCommit {
    /// Updates the newest known commit from the status of a node in this cluster.
    pub(super) fn update_from_peer(&self, status: &NodeStatus) {
        let reported = Commit {
            term: status.applied_term,
            index: status.applied,
        };
        let mut newest = self.newest.lock();
        if reported > newest.0 {
            *newest = (reported, status.id);
        }
    }

    /// Records that the first status request to each member has succeeded or failed.
    pub(super) fn finish_initial_poll(&self) {
        self.initial_poll_done.store(true, Relaxed);
    }

    pub(super) async fn wait_for_initial_poll(&self) {
        while !self.initial_poll_done.load(Relaxed) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the ID of a node that has applied entries beyond `commit`.
    pub(super) fn node_ahead_of(&self, commit: Commit) -> Option<u64> {
        let (newest, node) = *self.newest.lock();
        (newest > commit).then_some(node)
    }

    /// Returns whether an entry was committed in a later term than the term of `leader`.
    pub(super) fn supersedes(&self, leader: &Vote<u64>) -> bool {
        self.newest.lock().0.term > leader.leader_id().term
    }

    /// Makes a vote request fail if the candidate is missing the known commit. The request is
    /// rewritten to claim an empty log, so that openraft sends its normal rejection, from which the
    /// candidate learns the voter's term and last entry.
    pub(super) async fn filter_vote_request(
        &self,
        mut request: VoteRequest<u64>,
    ) -> VoteRequest<u64> {
        self.wait_for_initial_poll().await;
        request.last_log_id = request.last_log_id.filter(|last| {
            let term = last.leader_id.term;
            let index = last.index;
            self.node_ahead_of(Commit { term, index }).is_none()
        });
        request
    }
}
