//! The expiry sweep. A *sweep* is an entry that deletes a bounded number of the documents that
//! expired before its [cutoff]. The [timer] commits sweeps until no such document remains.
//!
//! All cluster nodes must delete the same documents. A later entry can have an earlier timestamp,
//! so a document that remained on only some nodes would become live again there. The leader
//! therefore sets [`Entry::sweep_until`] in every replicated entry.

mod cutoff;
mod timer;

pub(super) use cutoff::Cutoff;

use super::record::{DocumentRecord, millis};
use super::removal::{self, RemovalBatch};
use super::writes::DocumentChanges;
use super::{Entry, Ledger, LedgerError, layout};
use dgate_model::resource::Key;
use dgate_store::Batch;

/// Maximum number of expired documents that one sweep deletes.
const MAX_DELETIONS: usize = 256;

/// The cutoff of an entry that deletes no expired documents.
const NO_SWEEP: u64 = 0;

impl Entry {
    /// Sets the cutoff for replication, because a replicated entry without one would sweep as in
    /// release 3.4.
    pub fn make_sweep_explicit(&mut self) {
        self.sweep_until.get_or_insert(NO_SWEEP);
    }

    /// Returns the Unix timestamp in milliseconds before which this entry deletes expired
    /// documents, or `None` if it deletes none.
    pub(super) fn sweep_cutoff(&self) -> Option<u64> {
        match self.sweep_until {
            Some(NO_SWEEP) => None,
            Some(cutoff) => Some(cutoff.min(millis(self.at))),
            None => self.implicit_sweep_cutoff(),
        }
    }
}

/// The result of a sweep.
#[derive(Default)]
pub(super) struct Swept {
    pub(super) documents: Vec<Key>,
    /// The store keys that do not fit in the batch. The caller hides them with tombstones until a
    /// background thread deletes them.
    pub(super) tombstoned: Vec<Vec<u8>>,
}

impl Ledger {
    /// Adds deletions to `batch` for documents that expired before `limit`.
    pub(super) fn sweep(
        &self,
        batch: &mut Batch,
        writes: &DocumentChanges,
        limit: u64,
    ) -> Result<Swept, LedgerError> {
        let mut expired_keys = self.expired_keys(limit)?;
        while self.remove_tombstoned(&expired_keys)? {
            expired_keys = self.expired_keys(limit)?;
        }
        let mut batch_size = RemovalBatch::default();
        let mut swept = Swept::default();
        for store_key in expired_keys {
            if let Some(key) = layout::document_key_from_expiry(&store_key) {
                // A document's write already removes its old expiry index entry.
                if writes.contains(&key) {
                    continue;
                }
                let document = layout::document(&key);
                if batch_size.is_full() {
                    swept.tombstoned.push(document);
                } else {
                    let bytes = self.store.get(&document)?.unwrap_or_default();
                    batch_size.add(&bytes);
                    batch.delete(document);
                    if let Ok(record) = DocumentRecord::read_head(&key, &bytes) {
                        removal::delete(batch, &key, &record.head);
                    }
                }
                swept.documents.push(key);
            }
            batch.delete(store_key);
        }
        Ok(swept)
    }

    /// Returns the first expiry index keys before `limit`.
    fn expired_keys(&self, limit: u64) -> Result<Vec<Vec<u8>>, LedgerError> {
        let (from, end) = layout::expiries_until(limit.saturating_sub(1));
        let mut expired_keys = Vec::new();
        self.store.scan(&from, Some(&end), &mut |store_key, _| {
            expired_keys.push(store_key.to_vec());
            expired_keys.len() < MAX_DELETIONS
        })?;
        Ok(expired_keys)
    }

    /// Removes one batch of tombstoned documents from `expired_keys`, and returns whether there
    /// were any. They must not count towards the sweep's limit, because other nodes may have
    /// already removed them.
    fn remove_tombstoned(&self, expired_keys: &[Vec<u8>]) -> Result<bool, LedgerError> {
        let tombstones = self.removal.tombstones();
        let mut batch = Batch::new();
        let mut batch_size = RemovalBatch::default();
        for (expiry, key) in expired_keys
            .iter()
            .filter_map(|store_key| Some((store_key, layout::document_key_from_expiry(store_key)?)))
        {
            let store_key = layout::document(&key);
            if !batch_size.is_full()
                && tombstones.deleted_by(&store_key).is_some()
                && let Some(bytes) = self.store.get(&store_key)?
            {
                let head = DocumentRecord::read_head(&key, &bytes)?.head;
                if tombstones.is_tombstoned(&store_key, &head) {
                    batch_size.add(&bytes);
                    removal::delete(&mut batch, &key, &head);
                    batch.delete(expiry.as_slice());
                }
            }
        }
        drop(tombstones);
        if batch.is_empty() {
            return Ok(false);
        }
        self.store.write(batch)?;
        self.store.sync()?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ChangeSet, Options};

    #[test]
    fn ordinary_entries_sweep_only_while_the_member_list_has_release_3_4() {
        let replicated = |sweep_until, are_all_upgraded| {
            let mut entry = Entry::now(ChangeSet::default(), Options::default());
            entry.at = time::OffsetDateTime::from_unix_timestamp(9).unwrap();
            entry.sweep_until = sweep_until;
            entry.make_sweep_explicit();
            let mut received = Entry::from_bytes(&entry.to_bytes()).unwrap();
            received.index = Some(1);
            received.select_rules(|_| are_all_upgraded);
            received.sweep_cutoff()
        };
        assert_eq!(replicated(None, true), None);
        assert_eq!(replicated(Some(5000), true), Some(5000));
        assert_eq!(replicated(Some(20_000), true), Some(9000));
        assert_eq!(replicated(None, false), Some(9000));
        assert_eq!(replicated(Some(5000), false), Some(9000));
    }
}
