//! Writes the [deletion records](crate::deletion_records) of collections with
//! `on_restore: keep_newer`.
//!
//! A record hides the versions of a document up to its `updated_at` from restores. It is written
//! when the document is deleted, and also when the document gets an earlier expiry, because the
//! document then disappears while a backup's version is still valid. The record lasts until all
//! those versions have expired, or for [`RETENTION`].
//!
//! Log entries from [release 3.4](crate::release_3_4) write the records as that release did.

use super::Writes;
use crate::deletion_records::{DeletionSpan, legacy_record_key, record_key, record_prefix};
use crate::newer_documents::{collection_of, keeps_newer};
use crate::record::{DocumentHead, DocumentRecord, Versions, millis};
use crate::{Change, Rejection, layout};
use dgate_model::resource::{Key, Kind, State};
use std::time::Duration;
use time::OffsetDateTime;

/// How long a change is remembered. All replicas must use the same value.
const RETENTION: Duration = Duration::from_secs(366 * 24 * 3600);

const NO_DATA: &str = "null";

impl Writes<'_> {
    /// Records that a document is being deleted.
    pub(super) fn record_deletion(
        &mut self,
        key: &Key,
        deleted: &DocumentHead,
    ) -> Result<(), Rejection> {
        // A restore only repeats earlier deletions, so its time says nothing about them.
        if self.entry.options.identity.is_some() {
            return Ok(());
        }
        // The document may have been written before a fast clock was corrected.
        let deleted_at = self.entry.at.max(deleted.updated_at);
        // A span would also hide the messages that later batches of the same restore bring.
        if !keeps_newer(self.state, key) && !deleted.is_restored_message {
            return self.extend_span(key, deleted.created_at, deleted_at);
        }
        if self.entry.has_3_4_replicas {
            let expires_at = self.retained_until(deleted.expires_at);
            return self.put_record(
                legacy_record_key(key),
                NO_DATA.to_owned(),
                deleted_at,
                expires_at,
            );
        }
        self.extend_record(key, deleted_at, deleted.expires_at)
    }

    /// Makes the [`DeletionSpan`] of a document's collection cover the document's lifetime.
    fn extend_span(
        &mut self,
        key: &Key,
        created_at: OffsetDateTime,
        deleted_at: OffsetDateTime,
    ) -> Result<(), Rejection> {
        // Plugin records have no collection.
        if self.entry.has_3_5_replicas || self.state.get(&collection_of(key)).is_none() {
            return Ok(());
        }
        self.put_span(DeletionSpan::record_key(key), created_at, deleted_at, None)
    }

    /// Records the collections that a changeset deletes together with their documents.
    pub(crate) fn record_deleted_collections(
        &mut self,
        before: &State,
        changes: &[Change],
    ) -> Result<(), Rejection> {
        if self.entry.has_3_5_replicas || !self.entry.options.cascade {
            return Ok(());
        }
        for Change { key, .. } in changes {
            if key.kind == Kind::Collection
                && self.state.get(key).is_none()
                && let Some(stored) = before.get(key)
            {
                let record_key = DeletionSpan::deleted_collection_key(key);
                let deleted_at = self.entry.at.max(stored.updated_at);
                let expires_at = self.retained_until(None);
                self.put_span(record_key, stored.created_at, deleted_at, expires_at)?;
            }
        }
        Ok(())
    }

    /// Writes a [`DeletionSpan`] that also covers the record's earlier span.
    fn put_span(
        &mut self,
        record_key: Key,
        created_at: OffsetDateTime,
        mut deleted_at: OffsetDateTime,
        expires_at: Option<OffsetDateTime>,
    ) -> Result<(), Rejection> {
        let record = match self.written.deletion_records.get(&record_key) {
            Some(versions) => versions.current.clone(),
            None => self.versions(&record_key)?.current,
        };
        let mut first_creation = millis(created_at.min(self.entry.at));
        if let Some(record) = record {
            first_creation = first_creation.min(DeletionSpan::from_record(&record).first_creation);
            deleted_at = deleted_at.max(record.head.updated_at);
        }
        self.put_record(
            record_key,
            first_creation.to_string(),
            deleted_at,
            expires_at,
        )
    }

    /// Writes a record if a version that expires at `older_expiry` would outlast the version or the
    /// record that supersedes it.
    pub(super) fn record_earlier_expiry(
        &mut self,
        key: &Key,
        newer: &DocumentHead,
        older_expiry: Option<OffsetDateTime>,
    ) -> Result<(), Rejection> {
        let is_outlasted = newer
            .expires_at
            .is_some_and(|expiry| older_expiry.is_none_or(|older| older > expiry));
        if !is_outlasted || !self.writes_records_for(key) {
            return Ok(());
        }
        self.extend_record(key, newer.updated_at, older_expiry)
    }

    /// Returns the `updated_at` that a missing document had last, if that was recorded.
    pub(super) fn recorded_time(&self, key: &Key) -> Result<Option<OffsetDateTime>, Rejection> {
        if !self.writes_records_for(key) {
            return Ok(None);
        }
        Ok(self.current_record(key)?.map(|record| record.updated_at))
    }

    /// Removes the record that release 3.4 wrote for a document that a restore brings back. Such a
    /// record survives its collection, so it could hide the document from the next restore.
    pub(super) fn forget_legacy_deletion(&mut self, key: &Key) -> Result<(), Rejection> {
        if self.restored_authorship(key).is_none() || !keeps_newer(self.state, key) {
            return Ok(());
        }
        let record_key = legacy_record_key(key);
        let stored = self.versions(&record_key)?.stored;
        if stored.is_some() {
            self.written
                .deletion_records
                .insert(record_key, Versions::deleted(stored));
        }
        Ok(())
    }

    /// Deletes the records of a deleted namespace or collection.
    pub(super) fn delete_records_of(&mut self, container: &Key) -> Result<(), Rejection> {
        if self.entry.has_3_4_replicas {
            return Ok(());
        }
        let prefix = record_prefix(container);
        let mut has_records = false;
        self.ledger
            .scan_documents(&prefix, &layout::prefix_end(&prefix), &mut |_, _, _| {
                has_records = true;
                Ok(false)
            })?;
        if has_records {
            self.written.tombstoned.push(prefix);
        }
        Ok(())
    }

    pub(super) fn writes_records_for(&self, key: &Key) -> bool {
        !self.entry.has_3_4_replicas && keeps_newer(self.state, key)
    }

    /// Returns a document's record after the operations so far.
    fn current_record(&self, key: &Key) -> Result<Option<DocumentHead>, Rejection> {
        match self.written.deletion_records.get(&record_key(key)) {
            Some(versions) => Ok(versions.current.as_ref().map(|record| record.head.clone())),
            None => Ok(self.ledger.deletion_record(key, self.entry.at)?),
        }
    }

    /// Makes a document's record hide at least the versions up to `updated_at` that expire by
    /// `last_expiry`.
    fn extend_record(
        &mut self,
        key: &Key,
        mut updated_at: OffsetDateTime,
        last_expiry: Option<OffsetDateTime>,
    ) -> Result<(), Rejection> {
        let mut expires_at = self.retained_until(last_expiry);
        if let Some(record) = self.current_record(key)? {
            updated_at = updated_at.max(record.updated_at);
            expires_at = expires_at.max(record.expires_at);
        }
        self.put_record(record_key(key), NO_DATA.to_owned(), updated_at, expires_at)
    }

    fn retained_until(&self, last_expiry: Option<OffsetDateTime>) -> Option<OffsetDateTime> {
        let limits = [self.expiry_after(RETENTION), last_expiry];
        limits.into_iter().flatten().min()
    }

    pub(super) fn put_record(
        &mut self,
        record_key: Key,
        data: String,
        updated_at: OffsetDateTime,
        expires_at: Option<OffsetDateTime>,
    ) -> Result<(), Rejection> {
        let stored = match self.written.deletion_records.remove(&record_key) {
            Some(versions) => versions.stored,
            None => self.versions(&record_key)?.stored,
        };
        let head = DocumentHead {
            version: 1,
            revision: self.index,
            created_at: self.entry.at,
            updated_at,
            expires_at,
            delivery: None,
            is_restored_message: false,
            file: None,
            owner: None,
            declarations: None,
            updated_by: self.author.clone(),
        };
        let current = Some(Box::new(DocumentRecord { head, data }));
        self.written
            .deletion_records
            .insert(record_key, Versions { stored, current });
        Ok(())
    }
}
