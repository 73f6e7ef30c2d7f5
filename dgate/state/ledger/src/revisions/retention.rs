//! Decides which revisions leave the history. Changes of consumers and deployments are counted
//! separately, so that neither pushes the other out.
//!
//! A revision is a *consumer change* if it changes only consumers, and a rollback would revert none
//! of it. A rollback therefore needs only the deployments.

use super::{ChangeRecord, Revision};
use crate::{Ledger, LedgerError, layout};
use dgate_model::resource::Kind;
use std::collections::VecDeque;

/// The maximum number of old revisions of each class that a commit deletes. Each commit adds only
/// one, so the history gradually shrinks to a lowered limit.
const MAX_DELETIONS: usize = 16;

/// The IDs of the stored revisions, oldest first.
#[derive(Default)]
pub(crate) struct Retention {
    /// The newest revision. If the state has another one, because a commit has failed or a cluster
    /// snapshot was installed, the lists are read again.
    newest: u64,
    deployments: VecDeque<u64>,
    consumer_changes: VecDeque<u64>,
}

impl Retention {
    pub(super) fn push(&mut self, id: u64, is_consumer_change: bool) {
        self.newest = id;
        if is_consumer_change {
            self.consumer_changes.push_back(id);
        } else {
            self.deployments.push_back(id);
        }
    }

    /// Removes and returns the revisions that exceed the limit of their class.
    pub(super) fn take_excess(&mut self, limit: u64) -> Vec<u64> {
        let limit = usize::try_from(limit).unwrap_or(usize::MAX).max(1);
        let mut excess = Vec::new();
        for ids in [&mut self.deployments, &mut self.consumer_changes] {
            let count = ids.len().saturating_sub(limit).min(MAX_DELETIONS);
            excess.extend(ids.drain(..count));
        }
        excess
    }

    /// Like [`Self::take_excess`], but counts both classes together from revision `oldest`, as a
    /// replica with release 3.5 does.
    pub(super) fn take_oldest(&mut self, oldest: u64, limit: u64) -> Vec<u64> {
        let first_retained = (self.newest + 1).saturating_sub(limit);
        let excess = Vec::from_iter((oldest.max(1)..first_retained).take(MAX_DELETIONS));
        for ids in [&mut self.deployments, &mut self.consumer_changes] {
            ids.retain(|id| !excess.contains(id));
        }
        excess
    }
}

impl Ledger {
    /// Returns whether the history contains everything that a rollback to revision `id` reverts.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn can_roll_back_to(&self, id: u64) -> Result<bool, LedgerError> {
        let mut inner = self.inner.lock();
        self.refresh_retention(&mut inner.retention, self.committed().revision())?;
        let complete_from = inner.meta.oldest.max(1);
        let oldest_deployment = inner.retention.deployments.front().copied();
        let first = oldest_deployment.map_or(complete_from, |oldest| oldest.min(complete_from));
        Ok((first..=self.published().revision()).contains(&id))
    }

    /// Reads the lists from the store, unless they end with revision `newest`.
    pub(super) fn refresh_retention(
        &self,
        retention: &mut Retention,
        newest: u64,
    ) -> Result<(), LedgerError> {
        if retention.newest == newest {
            return Ok(());
        }
        // Each revision with the positions of its updates, if it changes only consumers.
        let mut revisions = Vec::new();
        let end = layout::revisions_end();
        crate::scan(
            &*self.store,
            &layout::revision(0),
            &end,
            &mut |key, bytes| {
                let id = key.last_chunk().copied().map_or(0, u64::from_be_bytes);
                let revision = serde_json::from_slice::<Revision>(bytes).ok();
                revisions.push((id, revision.as_ref().and_then(consumer_updates)));
                Ok(true)
            },
        )?;
        let mut read = Retention::default();
        for (id, updates) in revisions {
            let mut is_consumer_change = updates.is_some();
            for at in updates.into_iter().flatten() {
                let bytes = self.store.get(&layout::change(id, at))?;
                let record = bytes.and_then(|bytes| ChangeRecord::read(&bytes).ok());
                if record.is_some_and(|record| record.is_revertible) {
                    is_consumer_change = false;
                    break;
                }
            }
            read.push(id, is_consumer_change);
        }
        read.newest = newest;
        *retention = read;
        Ok(())
    }
}

/// Returns the positions of a revision's updates, or `None` unless it changes only consumers.
fn consumer_updates(revision: &Revision) -> Option<Vec<u32>> {
    let mut updates = Vec::new();
    for (at, change) in (0..).zip(&revision.changes) {
        if change.key.kind != Kind::Consumer {
            return None;
        }
        if change.op == "update" {
            updates.push(at);
        }
    }
    Some(updates)
}

#[cfg(test)]
mod tests {
    use super::Retention;

    #[test]
    fn consumer_changes_push_out_deployments_only_beside_release_3_5() {
        let mut retention = Retention::default();
        for id in 1..=4 {
            retention.push(id, id > 2);
        }
        assert_eq!(retention.take_excess(2), Vec::<u64>::new());
        assert_eq!(retention.take_oldest(2, 2), [2]);
        assert_eq!(retention.deployments, [1]);
    }
}
