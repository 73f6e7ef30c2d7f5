//! The cluster's readiness check. A node is ready for traffic unless its state is known to be
//! outdated:
//!
//! - A new node is ready when it has caught up with a leader, and has applied its configuration
//!   file.
//! - A restarted node is ready when it has caught up or has found no leader, because the state
//!   cannot change without a quorum.
//! - A node is not ready if it can no longer receive changes, or has stalled while the leader makes
//!   progress.

use super::{Cluster, start, tasks};
use dgate_store::Batch;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

/// This node's progress towards readiness since startup.
#[derive(Default)]
pub(super) struct StartupProgress {
    /// Whether the last discovery found a leader, or `None` before the first discovery.
    found_leader: Mutex<Option<bool>>,
    is_file_processed: AtomicBool,
    is_caught_up: AtomicBool,
}

impl StartupProgress {
    /// Records the result of peer discovery.
    pub(super) fn record_discovery(&self, found_leader: bool) {
        *self.found_leader.lock() = Some(found_leader);
    }

    pub(super) fn is_caught_up(&self) -> bool {
        self.is_caught_up.load(Relaxed)
    }
}

impl Cluster {
    /// Records that the configuration file's resources have been applied or rejected.
    pub fn mark_file_processed(&self) {
        self.progress.is_file_processed.store(true, Relaxed);
    }

    /// Returns whether this node has any cluster state, even if it is outdated.
    pub fn has_state(&self) -> bool {
        self.machine.has_state()
    }

    /// Returns whether the cluster may have routes that this node has not loaded. This method is
    /// lock-free.
    pub fn lacks_routes(&self) -> bool {
        self.membership.is_new() || self.control.snapshot().load().has_broken_globals()
    }

    /// Returns the reason if this node is not ready for traffic.
    pub fn not_ready_reason(&self) -> Option<String> {
        let waiting_reason = if !self.machine.has_state() {
            match self.membership.bootstrap_blocker() {
                Some(reason) => format!("waiting for the cluster to form: {reason}"),
                None => "waiting for the state of the cluster".to_owned(),
            }
        } else if self.is_cut_off() || !self.progress.is_caught_up() {
            "catching up with the cluster".to_owned()
        } else if self.lacks_routes() {
            "this node cannot compile the configuration of the cluster".to_owned()
        } else {
            return None;
        };
        Some(self.problem().unwrap_or(waiting_reason))
    }

    /// Returns whether the cluster is making progress without this node.
    fn is_cut_off(&self) -> bool {
        let disk_error = self.machine.disk().write_error();
        let receives_no_entries = self.failure().is_some()
            || disk_error.is_some_and(|disk_error| disk_error.is_read_only)
            || self.is_stuck_behind_leader()
            || self.is_stalled()
            || self.statuses.leader_connection_error().is_some();
        if !self.membership.is_valid() || self.defect.get().is_some() {
            return true;
        }
        receives_no_entries && self.lag(self.applied_index().unwrap_or(0)) > 0
    }

    /// Compares this node with the leader, after each round of status requests.
    pub(super) fn check_progress(&self) {
        let applied = self.applied_index().unwrap_or(0);
        let leader_ahead = self
            .statuses
            .find(|status| status.is_leader_with_quorum() && status.applied > applied);
        let is_behind = leader_ahead.is_some() && self.has_state();
        // A full disk does not count as a stall. All nodes store the same data, so their disks tend
        // to fill up together, and marking them as stalled would take them all out of service.
        let lacks_space = self.machine.disk().write_error().is_some()
            || self.machine.snapshot_space().problem().is_some();
        // One failed status request must not make a stalled node ready again.
        let lacks_quorum = self.quorum_problem().is_some();
        if lacks_space || lacks_quorum {
            self.stall.reset();
        } else {
            self.stall.record(applied, is_behind);
        }
    }

    pub(super) fn is_stalled(&self) -> bool {
        let stalled_at = self.stall.stalled_at(self.timeouts.grace_period());
        stalled_at.is_some_and(|index| index == self.applied_index().unwrap_or(0))
    }

    /// Catches up after startup, and again whenever this node rejoins after being dropped.
    pub(super) async fn run_catch_up_loop(self: Arc<Self>) {
        let progress = &self.progress;
        loop {
            let is_caught_up = !self.membership.is_removed()
                && (progress.is_caught_up() || self.try_catch_up().await);
            if is_caught_up && !progress.is_caught_up() {
                self.synchronize_clock().await;
            }
            if is_caught_up && self.membership.is_new() {
                let store = self.control.ledger().storage().0.clone();
                let mut batch = Batch::new();
                batch.delete(start::NEW_NODE_KEY);
                // If this write fails, the node merely needs a leader again after its next restart.
                let _ =
                    tasks::blocking(move || store.write(batch).and_then(|()| store.sync())).await;
                self.membership.mark_ready();
            }
            progress.is_caught_up.store(is_caught_up, Relaxed);
            let settled = is_caught_up || self.membership.is_removed();
            tokio::time::sleep(Duration::from_millis(if settled { 1000 } else { 50 })).await;
        }
    }

    /// Attempts to catch up with the leader. Returns whether this node's state is recent enough to
    /// serve traffic.
    async fn try_catch_up(&self) -> bool {
        let found = *self.progress.found_leader.lock();
        let Some(found_leader) = found else {
            return false;
        };
        if !self.machine.has_state() {
            return false;
        }
        if self.membership.is_new() {
            return self.progress.is_file_processed.load(Relaxed)
                && self.catch_up().await.is_ok()
                && self.machine.read_applied_state(|applied_state| {
                    applied_state.roster.contains(self.id, &self.me.storage_id)
                });
        }
        if self.is_leader() {
            return true;
        }
        let leader_exists = found_leader || self.has_leader();
        if !leader_exists {
            return true;
        }
        // Deployments do not wait for a node marked as stopped, so wait until the mark is cleared.
        self.catch_up().await.is_ok() && !self.members().is_stopped(self.id)
    }
}
