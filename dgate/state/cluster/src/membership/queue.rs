//! Serializes membership changes and batches member updates.
//!
//! Each membership entry lists all members and is replicated to all of them, so nodes that start or
//! stop together share one entry.

use super::MemberList;
use crate::types::Member;
use crate::wire::MembershipOutcome;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::{MutexGuard, oneshot};

type Outcome = Result<(), MembershipOutcome>;

/// Adds a learner or updates an existing member's record.
pub(super) struct MemberUpdate {
    pub(super) id: u64,
    /// The member record against which the update was validated.
    pub(super) before: Option<Member>,
    pub(super) after: Member,
}

impl MemberUpdate {
    fn is_outdated(&self, members: &MemberList) -> bool {
        members.get_node(&self.id) != self.before.as_ref()
            || self.after.stopped && members.has_voter(self.id)
    }
}

/// The updates that are committed in one log entry.
#[derive(Default)]
pub(super) struct UpdateBatch {
    pub(super) members: BTreeMap<u64, Member>,
    pub(super) callers: Vec<oneshot::Sender<Outcome>>,
}

#[derive(Default)]
pub(crate) struct ChangeQueue {
    change_lock: tokio::sync::Mutex<()>,
    waiting: Mutex<Vec<(MemberUpdate, oneshot::Sender<Outcome>)>>,
}

impl ChangeQueue {
    /// Waits for earlier changes, and blocks later ones until the guard is dropped.
    pub(crate) async fn lock(&self) -> MutexGuard<'_, ()> {
        self.change_lock.lock().await
    }

    pub(super) fn try_lock(&self) -> Option<MutexGuard<'_, ()>> {
        self.change_lock.try_lock().ok()
    }

    pub(super) fn push(&self, update: MemberUpdate) -> oneshot::Receiver<Outcome> {
        let (caller, outcome) = oneshot::channel();
        let mut waiting = self.waiting.lock();
        waiting.retain(|(_, caller)| !caller.is_closed());
        waiting.push((update, caller));
        outcome
    }

    /// Drains the queue and returns the updates that are still valid. Outdated updates are dropped
    /// without an outcome, so their nodes retry.
    pub(super) fn take(&self, members: &MemberList, retired: &BTreeSet<u64>) -> UpdateBatch {
        let mut batch = UpdateBatch::default();
        for (update, caller) in self.waiting.lock().drain(..) {
            if caller.is_closed()
                || update.is_outdated(members)
                || retired.contains(&update.id)
                || batch.members.contains_key(&update.id)
            {
                continue;
            }
            batch.members.insert(update.id, update.after);
            batch.callers.push(caller);
        }
        batch
    }
}
