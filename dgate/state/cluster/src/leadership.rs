//! The state that a node needs to act as the leader, and the count of leader changes. `write`
//! proposes changes, and `membership/changes` transfers leadership.

use super::types::Raft;
use dgate_ledger::Ledger;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use tokio::sync::{Mutex, MutexGuard};

/// The target of `peer_status/polling`, so that one log filter covers peers and leaders.
const LOG_TARGET: &str = "dgate::cluster::survey";

#[derive(Default)]
pub(super) struct Leadership {
    /// The term in which this node has applied all earlier entries.
    caught_up_term: Mutex<u64>,
    is_stepping_down: AtomicBool,
    changes: AtomicU64,
}

impl Leadership {
    /// Serializes the compilation and proposal of configuration changes, so that two conflicting
    /// changes cannot both be committed. The locked value is the term in which this node has
    /// applied all earlier entries.
    pub(super) async fn lock_proposals(&self) -> MutexGuard<'_, u64> {
        self.caught_up_term.lock().await
    }

    /// Suspends the leader's heartbeats and writes until the guard is dropped, so that another node
    /// can be elected.
    pub(super) fn start_stepping_down<'a>(&'a self, raft: &'a Raft) -> StepDownGuard<'a> {
        self.is_stepping_down.store(true, Relaxed);
        raft.runtime_config().heartbeat(false);
        StepDownGuard {
            leadership: self,
            raft,
        }
    }

    pub(super) fn is_stepping_down(&self) -> bool {
        self.is_stepping_down.load(Relaxed)
    }

    /// Logs and counts leader changes, and tells the consumers of queues, until Raft stops.
    pub(super) async fn track_changes(&self, raft: &Raft, ledger: &Ledger) {
        let mut metrics = raft.server_metrics();
        let mut previous = None;
        loop {
            let vote = metrics.borrow_and_update().vote;
            let leader = vote.leader_id().node_id;
            // Node ID 0 is a placeholder used while the cluster is bootstrapped.
            if vote.is_committed() && leader != 0 && previous != Some(vote) {
                if previous.replace(vote).is_some() {
                    self.changes.fetch_add(1, Relaxed);
                }
                tracing::info!(target: LOG_TARGET, leader, "a cluster leader was elected");
            }
            ledger.wake_dispatcher();
            if metrics.changed().await.is_err() {
                return;
            }
        }
    }

    /// Returns the number of leader changes that this node has seen.
    pub(super) fn change_count(&self) -> u64 {
        self.changes.load(Relaxed)
    }
}

/// Resumes the leader's heartbeats and writes when dropped.
pub(super) struct StepDownGuard<'a> {
    leadership: &'a Leadership,
    raft: &'a Raft,
}

impl Drop for StepDownGuard<'_> {
    fn drop(&mut self) {
        self.raft.runtime_config().heartbeat(true);
        self.leadership.is_stepping_down.store(false, Relaxed);
    }
}
