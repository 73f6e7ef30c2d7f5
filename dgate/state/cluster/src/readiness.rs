//! Whether this node should get traffic. Ready means current, as far as anybody can tell:
//!
//! - A new node is ready when it has caught up with a leader, and has applied its configuration file.
//! - A restarted node is ready when it has caught up, or has found no leader. Without a majority, nothing changes.
//! - A node that will get no further changes, or applies none while the leader does, is not ready.

use super::{Cluster, host, start};
use dgate_store::Batch;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

/// The steps of this node since its start.
#[derive(Default)]
pub(super) struct StartupProgress {
    /// Whether the last search among the members and the seeds has found a leader. `None` before the first one.
    found_leader: Mutex<Option<bool>>,
    file_is_done: AtomicBool,
    is_current: AtomicBool,
}

impl Cluster {
    /// Notes that the resources of the configuration file are applied, or rejected.
    pub fn file_is_done(&self) {
        self.progress.file_is_done.store(true, Relaxed);
    }

    /// Notes the result of a search for other nodes.
    pub(super) fn note_discovery(&self, found_leader: bool) {
        *self.progress.found_leader.lock() = Some(found_leader);
    }

    pub(super) fn is_current(&self) -> bool {
        self.progress.is_current.load(Relaxed)
    }

    /// Whether this node has the state of the cluster, however old.
    pub fn has_state(&self) -> bool {
        self.machine.has_state()
    }

    /// Whether a route that this node does not know may exist nevertheless. Takes no lock.
    pub fn lacks_routes(&self) -> bool {
        self.membership.is_new() || self.control.stale().is_some_and(|stale| stale.serving == 0)
    }

    /// Why this node should get no traffic.
    pub fn why_not_ready(&self) -> Option<String> {
        let waiting_reason = if !self.machine.has_state() {
            match self.membership.founding_blocker() {
                Some(reason) => format!("waiting for the cluster to form: {reason}"),
                None => "waiting for the state of the cluster".to_owned(),
            }
        } else if self.is_cut_off() || !self.is_current() {
            "catching up with the cluster".to_owned()
        } else if self.lacks_routes() {
            "this node cannot compile the configuration of the cluster".to_owned()
        } else {
            return None;
        };
        Some(self.problem().unwrap_or(waiting_reason))
    }

    /// Whether the cluster goes on without this node.
    fn is_cut_off(&self) -> bool {
        let refusal = self.machine.disk().refusal();
        let receives_no_entries = self.failure().is_some()
            || refusal.is_some_and(|refusal| refusal.is_read_only)
            || self.is_stuck_behind_leader()
            || self.is_stalled()
            || self.statuses.why_unreached().is_some();
        if !self.membership.is_valid() || self.defect.get().is_some() {
            return true;
        }
        receives_no_entries && self.lag(self.applied_index().unwrap_or(0)) > 0
    }

    /// Catches up after the start, and again if this node was dropped and has joined again.
    pub(super) async fn become_current(self: Arc<Self>) {
        let progress = &self.progress;
        loop {
            let is_current = !self.membership.is_removed()
                && (self.is_current() || self.try_become_current().await);
            if is_current && !self.is_current() {
                self.agree_on_time().await;
            }
            if is_current && self.membership.is_new() {
                let store = self.control.ledger().storage().0.clone();
                let mut batch = Batch::new();
                batch.delete(start::NEW_NODE_KEY);
                // If this fails, the node needs a leader after its next start too.
                let _ =
                    host::blocking(move || store.write(batch).and_then(|()| store.sync())).await;
                self.membership.note_ready();
            }
            progress.is_current.store(is_current, Relaxed);
            let settled = is_current || self.membership.is_removed();
            tokio::time::sleep(Duration::from_millis(if settled { 1000 } else { 50 })).await;
        }
    }

    async fn try_become_current(&self) -> bool {
        let found = *self.progress.found_leader.lock();
        let Some(found_leader) = found else {
            return false;
        };
        if !self.machine.has_state() {
            return false;
        }
        if self.membership.is_new() {
            return self.progress.file_is_done.load(Relaxed)
                && self.catch_up().await.is_ok()
                && self.machine.read_applied_state(|position| {
                    position.roster.contains(self.id, &self.me.storage_id)
                });
        }
        if self.is_leader() {
            return true;
        }
        let leader_exists = found_leader || self.has_leader();
        if !leader_exists {
            return true;
        }
        // No deployment waits for a node that counts as stopped. A leader of an earlier release cannot remove that mark.
        let has_joined = self.membership.has_joined();
        self.catch_up().await.is_ok() && (has_joined || !self.members().is_stopped(self.id))
    }
}
