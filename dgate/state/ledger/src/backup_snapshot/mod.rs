//! A point-in-time snapshot for backups. It contains everything that the
//! [inventory](super::inventory) lists as backed up.

use super::inventory::is_excluded_from_backups;
use super::layout::encode_key;
use super::record::DocumentRecord;
use super::removal::Tombstones;
use super::view::ViewableStore;
use super::{BackupError, CLUSTER_INSTALLING, Ledger, LedgerError, StoredDocument, layout};
use dgate_model::resource::rollout::Rollout;
use dgate_model::resource::{
    Authorship, Declarations, FileDigest, Identity, Key, Kind, Ownership, State,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use time::OffsetDateTime;

/// The resources and documents as of one changeset. Reading the snapshot does not block writers.
pub struct BackupSnapshot {
    state: Arc<State>,
    /// Resources that the configuration file declares but that were deleted manually.
    deleted: BTreeMap<String, FileDigest>,
    at: OffsetDateTime,
    tombstones: Tombstones,
    store: Arc<ViewableStore>,
    reader: u64,
}

/// A document with its ownership. Encrypted records are decrypted.
pub struct BackupDocument {
    pub stored: StoredDocument,
    pub ownership: Ownership,
    declarations: Option<Arc<Declarations>>,
}

impl BackupDocument {
    pub fn authorship(&self) -> Authorship {
        Authorship {
            created_at: self.stored.created_at,
            updated_at: self.stored.updated_at,
            updated_by: self.stored.updated_by.clone(),
            manual_changes: Vec::new(),
            declarations: self.declarations.clone(),
        }
    }
}

impl Ledger {
    /// Takes a snapshot of the committed state.
    ///
    /// # Errors
    /// Fails if the store cannot be read or a cluster snapshot is being installed.
    pub fn backup_snapshot(&self) -> Result<BackupSnapshot, BackupError> {
        let inner = self.inner.lock();
        let _no_removal = self.removal.pause()?;
        let installing = self.store.get(CLUSTER_INSTALLING);
        if installing.map_err(LedgerError::from)?.is_some() {
            return Err(BackupError::Replaced);
        }
        let state = self.committed();
        let at = super::clock::now();
        let mut deleted = BTreeMap::new();
        for (key, digest) in inner.file.iter() {
            if !self.exists(&state, key, at)? {
                deleted.insert(encode_key(key), digest.clone());
            }
        }
        let tombstones = self.removal.tombstones().clone();
        Ok(BackupSnapshot {
            state,
            deleted,
            at,
            tombstones,
            store: self.viewable.clone(),
            reader: self.viewable.readers.open(inner.meta.applied),
        })
    }

    fn exists(&self, state: &State, key: &Key, at: OffsetDateTime) -> Result<bool, LedgerError> {
        if key.kind == Kind::Document {
            return Ok(self.document_file(key, at)?.is_some());
        }
        Ok(state.get(key).is_some())
    }
}

impl BackupSnapshot {
    /// The resources.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Builds the backup's metadata, except for the ownership and authorship of documents.
    pub fn identity(&self) -> Identity {
        let mut identity = Identity::new(self.state.keys().clone());
        identity.has_listed_order = self.state.listed_order_since().is_some();
        identity.has_entry_positions = self.state.has_entry_positions();
        for (key, stored) in self.state.all() {
            identity.set_ownership(key, stored.ownership());
            identity.record_creation_times(&stored.spec);
            identity.set_authorship(key, Authorship::from_stored(stored));
        }
        identity.deleted.extend(self.deleted.keys().cloned());
        identity.past.deleted_declarations.clone_from(&self.deleted);
        for rollout in self.state.rollouts().values() {
            // Mark uncommitted rollout resources as deleted, because a new gateway would create
            // them from the configuration file.
            let missing = rollout.keys().filter(|key| self.state.get(key).is_none());
            identity.deleted.extend(missing.map(|key| encode_key(&key)));
            let mut closed = Rollout::clone(rollout);
            closed.close(&self.state, rollout.figures.clone());
            closed.outbox = None;
            // A restore sends all rollouts in one entry, whose size is limited.
            closed.tried.clear();
            identity.past.rollouts.push(closed);
        }
        identity
    }

    /// Reads about 1 MiB of documents in unspecified order, or an empty list at the end. This call
    /// blocks.
    ///
    /// # Errors
    /// Fails if the store cannot be read or the snapshot was invalidated. The caller must then stop
    /// reading.
    pub fn next_documents(&mut self) -> Result<Vec<BackupDocument>, BackupError> {
        let mut documents = Vec::new();
        while documents.is_empty()
            && let Some(records) = self.store.backup_page(self.reader)?
        {
            for (store_key, bytes) in records {
                documents.extend(self.document(&store_key, &bytes)?);
            }
        }
        Ok(documents)
    }

    /// Decodes a document unless it is expired, deleted or excluded from backups.
    fn document(
        &self,
        store_key: &[u8],
        bytes: &[u8],
    ) -> Result<Option<BackupDocument>, LedgerError> {
        let Some(key) = layout::document_key(store_key) else {
            return Ok(None);
        };
        let record = DocumentRecord::read(&key, bytes)?;
        if !record.is_live(self.at)
            || self.tombstones.is_tombstoned(store_key, &record.head)
            || is_excluded_from_backups(&key)
        {
            return Ok(None);
        }
        let ownership = record.head.ownership();
        let declarations = record.head.declarations.clone();
        #[cfg_attr(not(feature = "seal"), expect(unused_mut))]
        let mut stored = StoredDocument::from_record(key, record);
        #[cfg(feature = "seal")]
        super::sealed_records::reveal(&self.state, &mut stored);
        Ok(Some(BackupDocument {
            stored,
            ownership,
            declarations,
        }))
    }
}

impl Drop for BackupSnapshot {
    fn drop(&mut self) {
        self.store.readers.close(self.reader);
    }
}

#[cfg(test)]
mod tests;
