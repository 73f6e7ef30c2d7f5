//! Gives backups a consistent snapshot of the documents, without a slow backup blocking writers.
//!
//! A reader scans documents in key order, and skips any written after its snapshot. When a write
//! replaces or deletes a document that the reader has not reached, it pushes the old version onto a
//! queue, which the reader drains first. The reader therefore sees each document in its snapshot
//! exactly once. It fails if the queue grows too large.

use super::layout;
use super::pages::{PAGE, Record, Records};
use super::record::DocumentRecord;
use super::{BackupError, LedgerError};
use dgate_store::{Batch, Store, StoreError};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The maximum size of a reader's queue in bytes.
const MAX_QUEUE_BYTES: usize = 64 << 20;

/// The queue size in bytes above which the background removal of deleted documents pauses.
const BUSY_QUEUE_BYTES: usize = 8 << 20;

/// A record's memory overhead in addition to its key and value.
const OVERHEAD: usize = 96;

/// The open readers of a store. The lock is held while a reader scans a page, and while documents
/// are written.
#[derive(Default)]
pub(super) struct Readers(Mutex<BTreeMap<u64, Reader>>);

struct Reader {
    /// The last changeset included in the snapshot.
    applied: u64,
    /// The next key to scan, or `None` once the scan is complete.
    next: Option<Vec<u8>>,
    queue: VecDeque<Record>,
    queue_bytes: usize,
    failure: Option<BackupError>,
}

impl Readers {
    /// Opens a reader for the state after changeset `applied`, and returns its ID. No document
    /// write may be in progress.
    pub(super) fn open(&self, applied: u64) -> u64 {
        let mut readers = self.0.lock();
        let id = readers.last_key_value().map_or(0, |(id, _)| id + 1);
        let reader = Reader {
            applied,
            next: Some(layout::documents(None, None)),
            queue: VecDeque::new(),
            queue_bytes: 0,
            failure: None,
        };
        readers.insert(id, reader);
        id
    }

    pub(super) fn close(&self, id: u64) {
        self.0.lock().remove(&id);
    }

    /// Fails all readers because a snapshot from another node is replacing the state.
    pub(super) fn interrupt(&self) {
        for reader in self.0.lock().values_mut() {
            reader.fail(BackupError::Replaced);
        }
    }

    /// Returns whether a reader's queue is so large that background removal should pause.
    pub(super) fn are_busy(&self) -> bool {
        let readers = self.0.lock();
        readers
            .values()
            .any(|reader| reader.queue_bytes > BUSY_QUEUE_BYTES)
    }

    /// Writes a batch with `write`, and queues the overwritten documents for the readers that need
    /// them.
    pub(super) fn around_write(
        &self,
        store: &dyn Store,
        batch: Batch,
        write: impl FnOnce(Batch) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let keys = || batch.iter().map(|(key, _)| key);
        if !keys().any(layout::is_document) {
            return write(batch);
        }
        let mut readers = self.0.lock();
        if readers.is_empty() {
            drop(readers);
            return write(batch);
        }
        let mut replaced = Vec::new();
        for key in keys().filter(|key| layout::is_document(key)) {
            if readers.values().any(|reader| reader.has_not_reached(key))
                && let Some(old) = store.get(key)?
            {
                replaced.push((key.to_vec(), old));
            }
        }
        write(batch)?;
        for record in &replaced {
            readers
                .values_mut()
                .for_each(|reader| reader.queue_old_version(record));
        }
        Ok(())
    }

    /// Returns a reader's next page, which may be empty, or `None` at the end.
    pub(super) fn page(
        &self,
        id: u64,
        store: &Arc<dyn Store>,
    ) -> Result<Option<Vec<Record>>, BackupError> {
        let mut readers = self.0.lock();
        let Some(reader) = readers.get_mut(&id) else {
            return Ok(None);
        };
        if let Some(failure) = reader.failure.take() {
            return Err(failure);
        }
        if !reader.queue.is_empty() {
            return Ok(Some(reader.take_queued()));
        }
        let Some(from) = &reader.next else {
            return Ok(None);
        };
        let end = layout::prefix_end(&layout::documents(None, None));
        let page = store.page(from, &end).map_err(LedgerError::from)?;
        reader.next = page.next;
        let applied = reader.applied;
        drop(readers);
        let mut records = Vec::from(page.records);
        records.retain(|record| !is_newer_than(record, applied));
        Ok(Some(records))
    }
}

impl Reader {
    /// Whether the scan has yet to reach a key.
    fn has_not_reached(&self, key: &[u8]) -> bool {
        self.next.as_deref().is_some_and(|next| next <= key)
    }

    /// Queues a replaced document, if the reader needs it.
    fn queue_old_version(&mut self, record: &Record) {
        if !self.has_not_reached(&record.0) || is_newer_than(record, self.applied) {
            return;
        }
        self.queue_bytes += size(record);
        self.queue.push_back(record.clone());
        if self.queue_bytes > MAX_QUEUE_BYTES {
            self.fail(BackupError::TooSlow(MAX_QUEUE_BYTES >> 20));
        }
    }

    fn take_queued(&mut self) -> Vec<Record> {
        let mut records = Vec::new();
        let mut bytes = 0;
        while bytes < PAGE
            && let Some(record) = self.queue.pop_front()
        {
            bytes += size(&record);
            records.push(record);
        }
        self.queue_bytes -= bytes;
        records
    }

    fn fail(&mut self, failure: BackupError) {
        self.failure = Some(failure);
        self.next = None;
        self.queue = VecDeque::new();
        self.queue_bytes = 0;
    }
}

fn size((key, value): &Record) -> usize {
    OVERHEAD + key.len() + value.len()
}

/// Returns whether a document was written after changeset `applied`. Returns `false` for a corrupt
/// record, so that the reader reports it.
fn is_newer_than((store_key, bytes): &Record, applied: u64) -> bool {
    let Some(key) = layout::document_key(store_key) else {
        return false;
    };
    DocumentRecord::read_head(&key, bytes).is_ok_and(|record| record.head.revision > applied)
}
