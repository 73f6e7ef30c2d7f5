//! Deletes large numbers of documents with bounded memory and disk usage.
//!
//! A commit deletes at most one [`RemovalBatch`] of a collection or of the expired documents. For
//! the rest, it writes a *tombstone* in the same batch: a key or key prefix with the changeset's
//! sequence number. A tombstone hides all matching documents written by earlier changesets, so the
//! deletion is atomic, and a new collection with the same name starts out empty.
//!
//! A background thread removes tombstoned documents in small batches, and drops each tombstone with
//! its last document. It resumes after a restart. Tombstones are local to a node, and the result of
//! a changeset never depends on the thread's progress.

use super::record::{DocumentHead, DocumentRecord, millis};
use super::view::ViewableStore;
use super::{Inner, Ledger, LedgerError, Unreadable, layout};
use dgate_model::resource::Key;
use dgate_store::{Batch, Store, StoreError};
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{self, JoinHandle};
use std::time::Duration;

const LOG_TARGET: &str = "dgate::ledger::removal";

/// The number of tombstones above which commits must remove documents before they proceed.
const MAX_TOMBSTONES: usize = 4096;

/// The delay before retrying a postponed or failed batch, for example on a full disk.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Tracks the size of a batch of deletions. The store rewrites a deleted document's neighbours, so
/// memory and disk usage are proportional to the data size and not just to the keys.
#[derive(Default)]
pub(super) struct RemovalBatch {
    documents: usize,
    bytes: usize,
}

impl RemovalBatch {
    const MAX_DOCUMENTS: usize = 512;
    const MAX_BYTES: usize = 512 << 10;

    pub(super) fn add(&mut self, record: &[u8]) {
        self.documents += 1;
        self.bytes += record.len();
    }

    pub(super) fn is_full(&self) -> bool {
        self.documents >= Self::MAX_DOCUMENTS || self.bytes >= Self::MAX_BYTES
    }
}

#[derive(Clone)]
struct Tombstone {
    /// The changeset that deleted the documents.
    index: u64,
    /// The key at which the removal continues.
    next: Vec<u8>,
}

/// Tombstones indexed by document key, or by a key prefix that ends with `NUL`.
#[derive(Clone, Default)]
pub(super) struct Tombstones(BTreeMap<Vec<u8>, Tombstone>);

impl Tombstones {
    /// Returns the latest changeset with a tombstone that covers this key.
    pub(super) fn deleted_by(&self, store_key: &[u8]) -> Option<u64> {
        if self.0.is_empty() {
            return None;
        }
        let prefixes = memchr::memchr_iter(0, store_key).map(|end| &store_key[..=end]);
        let tombstones = prefixes
            .chain([store_key])
            .filter_map(|key| self.0.get(key));
        tombstones.map(|tombstone| tombstone.index).max()
    }

    /// Returns whether a tombstone hides this version of the document.
    pub(super) fn is_tombstoned(&self, store_key: &[u8], head: &DocumentHead) -> bool {
        self.deleted_by(store_key)
            .is_some_and(|index| head.revision < index)
    }
}

/// A store's tombstones, and the thread that removes their documents.
pub(super) struct Removal {
    shared: Arc<Shared>,
    /// Spawned when the first tombstone is added.
    thread: Mutex<Option<JoinHandle<()>>>,
}

struct Shared {
    store: Arc<ViewableStore>,
    /// Held by a commit, and for each batch of the removal. Otherwise a batch could delete a
    /// document that was written after it was read.
    write_lock: Mutex<()>,
    /// Locked while documents are read, so that tombstones and documents are consistent.
    tombstones: RwLock<Tombstones>,
    stop: AtomicBool,
}

/// Grants exclusive write access to documents.
pub(super) struct WriteGuard<'a> {
    removal: &'a Removal,
    _lock: MutexGuard<'a, ()>,
}

impl Removal {
    /// Loads the tombstones from a store.
    pub(super) fn load(store: Arc<ViewableStore>) -> Result<Self, LedgerError> {
        let mut found = Vec::new();
        let prefix = layout::REMOVALS.as_bytes();
        store.scan(
            prefix,
            Some(&layout::prefix_end(prefix)),
            &mut |key, value| {
                found.push((key[prefix.len()..].to_vec(), <[u8; 8]>::try_from(value)));
                true
            },
        )?;
        let mut tombstones = Tombstones::default();
        for (store_key, index) in found {
            let index = index.map_err(|e| Unreadable::new("document tombstone", e))?;
            let index = u64::from_be_bytes(index);
            let next = store_key.clone();
            tombstones.0.insert(store_key, Tombstone { index, next });
        }
        Ok(Self {
            shared: Arc::new(Shared {
                store,
                write_lock: Mutex::default(),
                tombstones: RwLock::new(tombstones),
                stop: AtomicBool::new(false),
            }),
            thread: Mutex::default(),
        })
    }

    /// Locks the tombstones for reading. The lock is not reentrant.
    pub(super) fn tombstones(&self) -> RwLockReadGuard<'_, Tombstones> {
        self.shared.tombstones.read()
    }

    /// Pauses the removal for a commit.
    pub(super) fn pause(&self) -> Result<WriteGuard<'_>, LedgerError> {
        while self.tombstones().0.len() > MAX_TOMBSTONES {
            self.shared.remove_batch()?;
        }
        Ok(WriteGuard {
            removal: self,
            _lock: self.shared.write_lock.lock(),
        })
    }

    /// Starts or wakes the background thread if there are tombstones.
    pub(super) fn wake(&self) {
        if self.tombstones().0.is_empty() {
            return;
        }
        let mut running = self.thread.lock();
        if let Some(running) = &*running {
            return running.thread().unpark();
        }
        let shared = self.shared.clone();
        let builder = thread::Builder::new();
        match builder
            .name("dgate-removal".into())
            .spawn(move || shared.run())
        {
            Ok(started) => *running = Some(started),
            // Spawning is retried for the next tombstone.
            Err(error) => {
                tracing::warn!(target: LOG_TARGET, %error, "cannot start the thread that removes deleted documents")
            }
        }
    }
}

impl Drop for Removal {
    /// Waits for the current batch, so that the store is released together with the ledger.
    fn drop(&mut self) {
        self.shared.stop.store(true, Relaxed);
        if let Some(running) = self.thread.get_mut().take() {
            running.thread().unpark();
            let _ = running.join();
        }
    }
}

impl WriteGuard<'_> {
    /// Writes the batch of changeset `index`, adding tombstones for the given keys and prefixes.
    pub(super) fn write(
        self,
        mut batch: Batch,
        tombstoned: Vec<Vec<u8>>,
        index: u64,
    ) -> Result<(), StoreError> {
        let shared = &self.removal.shared;
        if tombstoned.is_empty() {
            return shared.store.write(batch);
        }
        for store_key in &tombstoned {
            batch.put(layout::removal(store_key), index.to_be_bytes());
        }
        // Wait before locking the tombstones, because that lock blocks readers.
        shared.store.wait_for_view_capacity();
        let mut tombstones = shared.tombstones.write();
        shared.store.write(batch)?;
        for store_key in tombstoned {
            let next = store_key.clone();
            tombstones.0.insert(store_key, Tombstone { index, next });
        }
        drop(tombstones);
        self.removal.wake();
        Ok(())
    }
}

impl Shared {
    fn run(&self) {
        let mut warned = false;
        while !self.stop.load(Relaxed) {
            // An open snapshot would have to buffer every removed document in memory.
            if self.store.is_buffering_old_values() {
                thread::park_timeout(RETRY_DELAY);
                continue;
            }
            match self.remove_batch() {
                Ok(true) => warned = false,
                Ok(false) => thread::park(),
                Err(LedgerError::Store(StoreError::Closed)) => return,
                Err(error) => {
                    if !std::mem::replace(&mut warned, true) {
                        tracing::warn!(target: LOG_TARGET, %error, "the removal of deleted documents is paused");
                    }
                    thread::park_timeout(RETRY_DELAY);
                }
            }
        }
    }

    /// Removes one batch of tombstoned documents. Returns `false` if there are no tombstones.
    fn remove_batch(&self) -> Result<bool, LedgerError> {
        let write_lock = self.write_lock.lock();
        let mut batch = Batch::new();
        let mut batch_size = RemovalBatch::default();
        let mut progress = Vec::new();
        for (store_key, tombstone) in &self.tombstones.read().0 {
            let next = self.collect(store_key, tombstone, &mut batch, &mut batch_size)?;
            if next.is_none() {
                batch.delete(layout::removal(store_key));
            }
            progress.push((store_key.clone(), next));
            if batch_size.is_full() {
                break;
            }
        }
        if progress.is_empty() {
            return Ok(false);
        }
        self.store.write(batch)?;
        let mut tombstones = self.tombstones.write();
        for (store_key, next) in progress {
            match (next, tombstones.0.get_mut(&store_key)) {
                (Some(next), Some(tombstone)) => tombstone.next = next,
                _ => drop(tombstones.0.remove(&store_key)),
            }
        }
        drop(tombstones);
        MutexGuard::unlock_fair(write_lock);
        // Without a sync, the store would merge many small batches into a large one, and could not
        // reuse their space.
        self.store.sync()?;
        Ok(true)
    }

    /// Adds deletions for a tombstone's documents to `batch`. Returns the key to resume from if the
    /// size limit is reached.
    fn collect(
        &self,
        tombstoned: &[u8],
        tombstone: &Tombstone,
        batch: &mut Batch,
        batch_size: &mut RemovalBatch,
    ) -> Result<Option<Vec<u8>>, LedgerError> {
        let end = match tombstoned.last() {
            Some(0) => layout::prefix_end(tombstoned),
            _ => [tombstoned, &[0]].concat(),
        };
        let mut next = None;
        super::scan(
            &*self.store,
            &tombstone.next,
            &end,
            &mut |store_key, bytes| {
                if batch_size.is_full() {
                    next = Some(store_key.to_vec());
                    return Ok(false);
                }
                batch_size.add(bytes);
                if let Some(key) = layout::document_key(store_key) {
                    let head = DocumentRecord::read_head(&key, bytes)?.head;
                    if head.revision < tombstone.index {
                        delete(batch, &key, &head);
                    }
                }
                Ok(true)
            },
        )?;
        Ok(next)
    }
}

/// Deletes a document and its entries in the expiry and due indexes.
pub(super) fn delete(batch: &mut Batch, key: &Key, head: &DocumentHead) {
    batch.delete(layout::document(key));
    if let Some(at) = head.expires_at {
        batch.delete(layout::expiry(millis(at), key));
    }
    if let Some(at) = head.due() {
        batch.delete(layout::due(at, key));
    }
}

impl Ledger {
    /// Removes all tombstoned documents. No new ones can appear until the caller releases the
    /// ledger lock.
    pub(super) fn finish_removal(&self, _: &mut Inner) -> Result<(), LedgerError> {
        while self.removal.shared.remove_batch()? {}
        Ok(())
    }

    /// Blocks for up to `within` to remove tombstoned documents, while allowing concurrent writes.
    /// The background thread removes the rest and reports any errors.
    pub fn remove_deleted(&self, within: Duration) {
        let shared = &self.removal.shared;
        let started = std::time::Instant::now();
        while started.elapsed() < within
            && !shared.store.is_buffering_old_values()
            && shared.remove_batch().unwrap_or(false)
        {}
    }
}
