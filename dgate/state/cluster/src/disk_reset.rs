//! Detects and handles a disk that was reset to an older copy, such as a restored volume snapshot.
//! The `known_commit` module protects elections until the reset is detected.
//!
//! A node that has lost acknowledged Raft log entries may also have forgotten its votes, so it
//! stops participating permanently, even across restarts. If membership is managed automatically
//! (`cluster.expect`), the node then discards its storage and rejoins as a new node. The other
//! voters commit that membership change, so it does not depend on the lost data.

use super::types::Types;
use super::{Cluster, start, tasks};
use dgate_ledger::Ledger;
use dgate_store::Batch;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use openraft::{LogId, Vote};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::io;
use std::sync::{Arc, OnceLock};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

const LOG_TARGET: &str = "dgate::cluster::disk_reset";

/// The storage key of this node's [`LogDefect`].
pub(super) const DEFECT_KEY: &[u8] = b"raft/defect";

/// The way in which a node's log is inconsistent with its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum LogDefect {
    /// The node is missing entries that it acknowledged.
    LostEntries,
    /// The node has applied entries that the leader is missing, because a majority was reset while
    /// the node was offline.
    Diverged,
}

/// This node's log defect, if one has been detected.
#[derive(Default)]
pub(super) struct DefectState {
    defect: OnceLock<LogDefect>,
    detected: Notify,
    conflict: Mutex<Option<AppendConflict>>,
}

/// An entry that the leader expects but this node is missing. Normally, the leader immediately
/// retries from an earlier entry.
#[derive(Clone, Copy)]
struct AppendConflict {
    leader: Vote<u64>,
    expected: LogId<u64>,
    first_seen: Instant,
    last_seen: Instant,
}

impl DefectState {
    pub(super) fn load(ledger: &Ledger) -> io::Result<Self> {
        let state = Self::default();
        if let Some(defect) = start::read(ledger, DEFECT_KEY)? {
            state.set(defect);
        }
        Ok(state)
    }

    pub(super) fn get(&self) -> Option<LogDefect> {
        self.defect.get().copied()
    }

    pub(super) fn set(&self, defect: LogDefect) {
        if self.defect.set(defect).is_ok() {
            self.detected.notify_one();
        }
    }

    /// Returns whether this node has lost acknowledged changes, which other nodes still store.
    pub(super) fn has_lost_entries(&self) -> bool {
        self.get() == Some(LogDefect::LostEntries)
    }

    /// Tracks repeated append conflicts. `expected` is the entry that precedes the request's
    /// entries.
    pub(super) fn record_append(
        &self,
        leader: Vote<u64>,
        expected: LogId<u64>,
        response: &AppendEntriesResponse<u64>,
    ) {
        let mut conflict = self.conflict.lock();
        match response {
            AppendEntriesResponse::Conflict => {
                let now = Instant::now();
                let repeated_conflict =
                    conflict.filter(|last| last.leader == leader && last.expected == expected);
                *conflict = Some(AppendConflict {
                    leader,
                    expected,
                    first_seen: repeated_conflict.map_or(now, |last| last.first_seen),
                    last_seen: now,
                });
            }
            AppendEntriesResponse::HigherVote(_) => {}
            _ => *conflict = None,
        }
    }
}

/// Returns whether two entries cannot belong to the same log. Within one log, leader IDs never
/// decrease.
fn log_ids_conflict(a: LogId<u64>, b: LogId<u64>) -> bool {
    let precedes_with_later_leader =
        |a: LogId<u64>, b: LogId<u64>| a.index <= b.index && a.leader_id > b.leader_id;
    precedes_with_later_leader(a, b) || precedes_with_later_leader(b, a)
}

impl Cluster {
    /// Describes this node's defect and how to repair it.
    fn describe_defect(&self, defect: LogDefect) -> String {
        let id = self.id;
        let address = &self.me.address;
        let cause = match defect {
            LogDefect::LostEntries => {
                "runs with an older copy of its storage, and has lost changes that it had acknowledged:"
            }
            LogDefect::Diverged => {
                "has changes that the leader lacks, because other nodes were reset to older copies of their storages: \
                 save its data with `dgate backup FILE`, and"
            }
        };
        let advice = format!("node {id} {cause} start it with an empty storage.path");
        if self.members().voter_ids().count() <= 2 {
            return format!(
                "{advice}. The other voter alone is not a majority, so first run `dgate cluster recover` on that one"
            );
        }
        if self.config.expect.is_some() {
            return advice;
        }
        format!(
            "{advice}, then run `dgate cluster remove {id}` and `dgate cluster add {id} {address}`"
        )
    }

    pub(super) fn defect_problem(&self) -> Option<String> {
        Some(self.describe_defect(self.defect.get()?))
    }

    /// Checks that this node may follow the sender of an append request. The check fails only after
    /// a disk reset, or if the sender has already been replaced as leader.
    pub(super) async fn check_leader(
        &self,
        request: &AppendEntriesRequest<Types>,
    ) -> Result<(), &'static str> {
        let known_commit = self.peers.known_commit();
        known_commit.wait_for_initial_poll().await;
        let applied = self.machine.read_applied_state(|at| at.applied);
        let entries = request.entries.iter().map(|entry| entry.log_id);
        let mut leader_log_ids = request.prev_log_id.into_iter().chain(entries);
        let has_diverged = applied
            .is_some_and(|applied| leader_log_ids.any(|id| log_ids_conflict(id, applied.into())));
        if !has_diverged && !known_commit.supersedes(&request.vote) {
            return Ok(());
        }
        let own_vote = self.raft.with_raft_state(|state| *state.vote_ref()).await;
        let is_accepted = own_vote.is_ok_and(|vote| request.vote >= vote);
        if !is_accepted {
            // openraft's own response notifies the sender that it is no longer the leader.
            return Ok(());
        }
        if known_commit.supersedes(&request.vote) {
            return Err("a later leader has committed changes");
        }
        self.defect.set(LogDefect::Diverged);
        Err("this node has applied changes that the leader lacks")
    }

    /// Returns whether the leader keeps expecting an entry that this node is missing. Lost responses
    /// can cause that too, so the condition can be temporary.
    pub(super) fn is_stuck_behind_leader(&self) -> bool {
        let Some(conflict) = *self.defect.conflict.lock() else {
            return false;
        };
        let is_persistent = conflict.last_seen - conflict.first_seen > self.timeouts.grace_period();
        is_persistent && self.raft.metrics().borrow().vote == conflict.leader
    }

    /// Withdraws this node from the cluster when a log defect is detected.
    pub(super) async fn withdraw_on_defect(self: Arc<Self>) {
        self.defect.detected.notified().await;
        let _ = self.raft.shutdown().await;
        if let Err(error) = self.store_defect().await {
            tracing::error!(target: LOG_TARGET, %error, "cannot record that this storage is unusable: do not start it again");
        }
        if !self.should_rejoin_after_log_loss() {
            return;
        }
        // Without a majority, no new node can join, and the operator may need this storage for a
        // recovery.
        loop {
            sleep(self.timeouts.grace_period()).await;
            if self.has_leader() && !self.lacks_majority() {
                return self.lifecycle.request_rejoin();
            }
        }
    }

    /// Returns whether this node discards its storage and rejoins as a new node. This is safe after
    /// lost entries, because the leader has all of this node's changes.
    pub(super) fn should_rejoin_after_log_loss(&self) -> bool {
        self.config.expect.is_some() && self.defect.has_lost_entries()
    }

    async fn store_defect(&self) -> io::Result<()> {
        let mut batch = Batch::new();
        batch.put(DEFECT_KEY, serde_json::to_vec(&self.defect.get())?);
        let store = self.control.ledger().storage().0.clone();
        let stored = tasks::blocking(move || store.write(batch).and_then(|()| store.sync()));
        stored.await?.map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use openraft::LeaderId;

    #[test]
    fn entries_contradict_each_other_if_their_leaders_are_out_of_order() {
        let id = |term, node, index| LogId::new(LeaderId::new(term, node), index);
        let applied = id(3, 2, 10);
        for compatible in [
            applied,
            id(3, 2, 4),
            id(2, 3, 9),
            id(3, 3, 11),
            id(4, 1, 11),
        ] {
            assert!(!log_ids_conflict(compatible, applied), "{compatible}");
        }
        for other in [id(4, 1, 4), id(3, 3, 10), id(3, 1, 10), id(2, 3, 11)] {
            assert!(log_ids_conflict(other, applied), "{other}");
        }
    }
}
