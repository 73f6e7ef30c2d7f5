//! Queues: collections whose documents are messages.
//!
//! The store is the only truth. Each node keeps an `Index` of each queue in memory, which it loads
//! on first use, and which every commit updates. The dispatcher of `dgate-control` takes its batches
//! from the index, and is woken when new messages have become durable.

mod index;
#[cfg(test)]
mod tests;

pub use super::queue_command::{Attempt, Outcome, QueueCommand, SentMessage};
pub use index::{Backlog, BatchRules, NextBatch, Position};

use super::newer_documents::collection_of;
use super::record::{Versions, millis};
use super::{Change, Ledger, LedgerError, layout};
use dgate_model::resource::{Key, Kind, State};
use index::Index;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::thread::Thread;
use time::OffsetDateTime;

const LOG_TARGET: &str = "dgate::ledger::queues";

pub(crate) const DELIVERY_WITHOUT_QUEUE: &str =
    "only a message in a queue has `delivery`: remove it";

/// Commits wait while an index reads this many messages, or this many bytes.
const PAGE_MESSAGES: usize = 1000;
const PAGE_BYTES: usize = 4 << 20;

/// A message for a consumer.
pub struct Message {
    pub id: String,
    /// The body as JSON.
    pub data: String,
    pub revision: u64,
    /// The number of finished attempts.
    pub attempts: u32,
    /// When the message was sent, as a Unix timestamp in milliseconds.
    pub sent_at: u64,
}

pub(super) struct Queues {
    indexes: Mutex<HashMap<Key, LoadingIndex>>,
    /// The last changeset that wrote to a queue.
    written: AtomicU64,
    /// The messages up to this changeset survive a crash, and so may be delivered.
    durable: AtomicU64,
    dispatcher: Mutex<Option<Thread>>,
}

struct LoadingIndex {
    index: Index,
    /// The first store key that has not been read, or `None` when the index is complete.
    unread: Option<Vec<u8>>,
}

impl LoadingIndex {
    fn new(queue: &Key) -> Self {
        Self {
            index: Index::default(),
            unread: Some(key_prefix(queue)),
        }
    }
}

fn key_prefix(queue: &Key) -> Vec<u8> {
    layout::documents(Some(&queue.namespace), Some(&queue.name))
}

/// What a commit has changed, as far as queues are concerned.
pub(super) struct Committed<'a> {
    pub(super) index: u64,
    pub(super) state: &'a State,
    pub(super) resources: &'a [Change],
    pub(super) expired: &'a [Key],
    /// Whether a cluster has committed the entry, which makes it durable without this node's disk.
    pub(super) is_replicated: bool,
}

impl Queues {
    pub(super) fn new(applied: u64) -> Self {
        Self {
            indexes: Mutex::default(),
            written: AtomicU64::new(applied),
            durable: AtomicU64::new(applied),
            dispatcher: Mutex::default(),
        }
    }

    /// Updates the indexes. The caller holds the ledger's lock.
    pub(super) fn record<'a>(
        &self,
        commit: &Committed<'_>,
        documents: impl Iterator<Item = (&'a Key, &'a Versions)>,
    ) {
        for Change { key, .. } in commit.resources {
            if key.kind == Kind::Collection && commit.state.queue(key).is_none() {
                self.indexes.lock().remove(key);
            }
        }
        let queue_of = |document: &Key| {
            let collection = collection_of(document);
            commit.state.queue(&collection).map(|_| collection)
        };
        // A migration turns a collection with documents into a queue.
        let mut changed = commit.resources.iter();
        let mut has_messages = changed.any(|change| commit.state.queue(&change.key).is_some());
        for (key, versions) in documents {
            let Some(queue) = queue_of(key) else { continue };
            let (_, id) = key.place();
            let index = &mut self.index(&queue).index;
            match &versions.current {
                Some(record) => index.insert(id, &record.head, record.data.len()),
                None => index.remove(id),
            }
            has_messages |= versions.current.is_some();
        }
        let mut expired = BTreeMap::<Key, u64>::new();
        for key in commit.expired {
            let Some(queue) = queue_of(key) else { continue };
            self.index(&queue).index.remove(key.place().1);
            *expired.entry(queue).or_default() += 1;
        }
        for (queue, messages) in expired {
            self.index(&queue).index.expired += messages;
            tracing::warn!(target: LOG_TARGET, namespace = queue.namespace, queue = queue.name, messages, "messages expired before they were delivered");
        }
        if has_messages {
            self.written.store(commit.index, SeqCst);
            if commit.is_replicated {
                self.mark_durable(commit.index);
            }
        }
    }

    /// Forgets all indexes, because a snapshot has replaced the store. The caller holds the ledger's
    /// lock.
    pub(super) fn reset(&self, applied: u64) {
        for (queue, loading) in self.indexes.lock().iter_mut() {
            let expired = loading.index.expired;
            *loading = LoadingIndex::new(queue);
            loading.index.expired = expired;
        }
        self.written.store(applied, SeqCst);
        self.durable.store(applied, SeqCst);
        self.wake_dispatcher();
    }

    /// Runs `sync`, and releases the messages that it has made durable.
    pub(super) fn around_sync<E>(&self, sync: impl FnOnce() -> Result<(), E>) -> Result<(), E> {
        let written = self.written.load(SeqCst);
        sync()?;
        self.mark_durable(written);
        Ok(())
    }

    fn mark_durable(&self, index: u64) {
        if self.durable.fetch_max(index, SeqCst) < index {
            self.wake_dispatcher();
        }
    }

    fn wake_dispatcher(&self) {
        if let Some(thread) = &*self.dispatcher.lock() {
            thread.unpark();
        }
    }

    fn index(&self, queue: &Key) -> MappedMutexGuard<'_, LoadingIndex> {
        MutexGuard::map(self.indexes.lock(), |indexes| {
            let entry = indexes.entry(queue.clone());
            entry.or_insert_with(|| LoadingIndex::new(queue))
        })
    }

    /// Runs `read` on a queue's index, unless that is incomplete.
    fn with_loaded<T>(&self, queue: &Key, read: impl FnOnce(&mut Index) -> T) -> Option<T> {
        let mut indexes = self.indexes.lock();
        let loaded = indexes
            .get_mut(queue)
            .filter(|index| index.unread.is_none())?;
        Some(read(&mut loaded.index))
    }
}

impl Ledger {
    /// Sets the thread that is unparked when a queue may have new work.
    pub fn set_dispatcher(&self, thread: Thread) {
        *self.queues.dispatcher.lock() = Some(thread);
    }

    pub fn wake_dispatcher(&self) {
        self.queues.wake_dispatcher();
    }

    /// Counts the messages of a queue. The first call for a queue blocks while it reads them.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn backlog(&self, queue: &Key, now: OffsetDateTime) -> Result<Backlog, LedgerError> {
        self.with_index(queue, |index| index.backlog(millis(now)))
    }

    /// Like [`Self::backlog`], but returns `None` instead of blocking.
    pub fn loaded_backlog(&self, queue: &Key, now: OffsetDateTime) -> Option<Backlog> {
        self.queues
            .with_loaded(queue, |index| index.backlog(millis(now)))
    }

    /// Whether a queue stays within `limit` if it gets the messages that it does not have yet.
    pub(crate) fn has_room(
        &self,
        queue: &Key,
        ids: &[&str],
        limit: u64,
    ) -> Result<bool, LedgerError> {
        self.with_index(queue, |index| {
            let new = ids.iter().filter(|id| index.revision_of(id).is_none());
            let new = new.count() as u64;
            new == 0 || index.count() + new <= limit
        })
    }

    /// Selects the next batch from the durable messages of a queue.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn next_batch(
        &self,
        queue: &Key,
        rules: &BatchRules<'_>,
        now: OffsetDateTime,
    ) -> Result<NextBatch, LedgerError> {
        self.with_index(queue, |index| {
            index.next_batch(rules, self.queues.durable.load(SeqCst), millis(now))
        })
    }

    /// Reads the messages of a batch, except those that have changed or expired since it was selected.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn read_batch(
        &self,
        queue: &Key,
        batch: &[Position],
        now: OffsetDateTime,
    ) -> Result<Vec<Message>, LedgerError> {
        let mut messages = Vec::with_capacity(batch.len());
        for Position { id, revision, .. } in batch {
            let key = Key::document(&queue.namespace, &queue.name, id);
            let record = self.live_record(&key, now)?;
            let Some(record) = record.filter(|record| record.head.revision == *revision) else {
                // An expired message would be selected again and again until it is swept.
                self.queues.with_loaded(queue, |index| {
                    if index.revision_of(id) == Some(*revision) {
                        index.remove(id);
                    }
                });
                continue;
            };
            messages.push(Message {
                id: id.to_string(),
                revision: *revision,
                attempts: record.head.delivery.map_or(0, |delivery| delivery.attempts),
                sent_at: millis(record.head.created_at),
                data: record.data,
            });
        }
        Ok(messages)
    }

    /// Runs `read` on a queue's complete index. Anything but a queue has an empty one.
    fn with_index<T>(&self, queue: &Key, read: impl Fn(&mut Index) -> T) -> Result<T, LedgerError> {
        loop {
            if let Some(result) = self.queues.with_loaded(queue, &read) {
                return Ok(result);
            }
            // No commit may come between reading a page and indexing it.
            let inner = self.inner.lock();
            if self.committed().queue(queue).is_none() {
                return Ok(read(&mut Index::default()));
            }
            self.load_page(queue)?;
            MutexGuard::unlock_fair(inner);
        }
    }

    fn load_page(&self, queue: &Key) -> Result<(), LedgerError> {
        let Some(from) = self.queues.index(queue).unread.clone() else {
            return Ok(());
        };
        let mut page = Vec::new();
        let mut page_bytes = 0;
        let mut unread = None;
        let end = layout::prefix_end(&key_prefix(queue));
        self.scan_documents(&from, &end, &mut |key, record, bytes| {
            if page.len() == PAGE_MESSAGES || page_bytes > PAGE_BYTES {
                unread = Some(layout::document(&key));
                return Ok(false);
            }
            page_bytes += bytes.len();
            page.push((key, record.head, super::record::data_length(bytes)));
            Ok(true)
        })?;
        let mut loading = self.queues.index(queue);
        for (key, head, bytes) in page {
            loading.index.insert(key.place().1, &head, bytes);
        }
        loading.unread = unread;
        Ok(())
    }
}
