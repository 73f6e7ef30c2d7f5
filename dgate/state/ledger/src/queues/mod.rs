//! Queues: collections whose documents are messages.
//!
//! The store is the only truth. Besides the messages, it holds each queue's `summary`, and an index of
//! the messages that have a due time. Each node keeps the messages that are ready or nearly due in an
//! `index` in memory, which `loading` fills and every commit updates. The dispatcher of `dgate-control`
//! takes its batches from there, and is woken when changes have become durable.

mod index;
mod loading;
mod summary;
#[cfg(test)]
mod tests;

pub use super::queue_command::{Attempt, Outcome, QueueCommand, SentMessage};
pub use index::{BatchRules, NextBatch, Position};
pub(super) use summary::QueueChanges;

use super::newer_documents::collection_of;
use super::record::{Versions, millis};
use super::{Change, Ledger, LedgerError};
use dgate_model::resource::{Key, Kind};
use loading::LoadingIndex;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::thread::Thread;
use std::time::Duration;
use summary::Summaries;
use time::OffsetDateTime;

const LOG_TARGET: &str = "dgate::ledger::queues";

pub(crate) const DELIVERY_WITHOUT_QUEUE: &str =
    "only a message in a queue has `delivery`: remove it";

/// The messages of a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// Includes the messages that are being delivered.
    pub ready: u64,
    pub delayed: u64,
    pub dead: u64,
    /// The size of the ready and delayed messages.
    pub bytes: u64,
    /// When the oldest ready message became due.
    pub oldest_due: Option<u64>,
    /// How many messages have expired since this process started.
    pub expired: u64,
}

impl Backlog {
    fn new(queue: &mut LoadingIndex, now: u64) -> Self {
        queue.index.advance(now);
        let ready = queue.index.ready_count();
        let dead = queue.summary.dead;
        let others = ready + dead + queue.index.withheld_count();
        Self {
            ready,
            delayed: queue.summary.count().saturating_sub(others),
            dead,
            bytes: queue.summary.bytes,
            oldest_due: queue.index.oldest_due().map(|due| due.min(now)),
            expired: queue.expired,
        }
    }

    /// The time since the oldest ready message became due.
    pub fn age(&self, now: OffsetDateTime) -> Duration {
        Duration::from_millis(
            self.oldest_due
                .map_or(0, |due| millis(now).saturating_sub(due)),
        )
    }
}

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

impl Queues {
    pub(super) fn new(applied: u64) -> Self {
        Self {
            indexes: Mutex::default(),
            written: AtomicU64::new(applied),
            durable: AtomicU64::new(applied),
            dispatcher: Mutex::default(),
        }
    }

    /// Updates the indexes after a commit that has stored `summaries`. The caller holds the ledger's
    /// lock.
    pub(super) fn record<'a>(
        &self,
        commit: &QueueChanges<'_>,
        summaries: Summaries,
        documents: impl Iterator<Item = (&'a Key, &'a Versions)>,
    ) {
        for Change { op, key } in commit.resources {
            let is_gone = || *op == "delete" || commit.state.queue(key).is_none();
            if key.kind == Kind::Collection && is_gone() {
                self.indexes.lock().remove(key);
            }
        }
        if summaries.is_empty() {
            return;
        }
        let mut indexes = self.indexes.lock();
        for (queue, summary) in summaries {
            if let Some(index) = indexes.get_mut(&queue) {
                index.summary = summary;
            } else {
                let index = LoadingIndex::new(&queue, summary);
                indexes.insert(queue, index);
            }
        }
        for (key, Versions { current, .. }) in documents {
            if let Some(index) = indexes.get_mut(&collection_of(key)) {
                index.update(key.place().1, current.as_deref(), commit.at);
            }
        }
        let mut expired = BTreeMap::<Key, u64>::new();
        for key in commit.expired {
            let queue = collection_of(key);
            if let Some(index) = indexes.get_mut(&queue) {
                index.update(key.place().1, None, commit.at);
                index.expired += 1;
                *expired.entry(queue).or_default() += 1;
            }
        }
        drop(indexes);
        for (queue, messages) in expired {
            tracing::warn!(target: LOG_TARGET, namespace = queue.namespace, queue = queue.name, messages, "messages expired before they were delivered");
        }
        self.written.store(commit.index, SeqCst);
        if commit.is_replicated {
            self.mark_durable(commit.index);
        }
    }

    /// Starts all indexes again, because a snapshot has replaced the store. The caller holds the
    /// ledger's lock.
    pub(super) fn reset(&self, applied: u64, summaries: Summaries) {
        let mut indexes = self.indexes.lock();
        let earlier = std::mem::take(&mut *indexes);
        for (queue, summary) in summaries {
            let mut index = LoadingIndex::new(&queue, summary);
            index.expired = earlier.get(&queue).map_or(0, |earlier| earlier.expired);
            indexes.insert(queue, index);
        }
        drop(indexes);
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

    fn index(&self, queue: &Key) -> Option<MappedMutexGuard<'_, LoadingIndex>> {
        MutexGuard::try_map(self.indexes.lock(), |indexes| indexes.get_mut(queue)).ok()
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

    /// The last changeset that has changed a queue.
    pub fn last_queue_change(&self) -> u64 {
        self.queues.written.load(SeqCst)
    }

    /// The changes of queues up to this changeset survive a crash.
    pub fn last_durable_queue_change(&self) -> u64 {
        self.queues.durable.load(SeqCst)
    }

    /// Counts the messages of a queue. Blocks while it reads the ready ones that are not in memory.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn backlog(&self, queue: &Key, now: OffsetDateTime) -> Result<Backlog, LedgerError> {
        let now = millis(now);
        let is_loaded = |index: &LoadingIndex| index.is_loaded(now);
        self.with_index(queue, now, is_loaded, |index| Backlog::new(index, now))
    }

    /// Like [`Self::backlog`], but returns `None` instead of blocking.
    pub fn loaded_backlog(&self, queue: &Key, now: OffsetDateTime) -> Option<Backlog> {
        let now = millis(now);
        let mut index = self.queues.index(queue)?;
        index.is_loaded(now).then(|| Backlog::new(&mut index, now))
    }

    /// Whether a queue stays within `limit` if it gets the messages that it does not have yet.
    pub(crate) fn has_room(
        &self,
        queue: &Key,
        ids: &[&str],
        limit: u64,
        now: OffsetDateTime,
    ) -> Result<bool, LedgerError> {
        let count = self.with_index(queue, millis(now), |_| true, |index| index.summary.count())?;
        let mut room = limit.saturating_sub(count);
        if ids.len() as u64 <= room {
            return Ok(true);
        }
        for id in ids {
            let key = Key::document(&queue.namespace, &queue.name, id);
            if self.stored_message(&key)?.is_none() {
                let Some(left) = room.checked_sub(1) else {
                    return Ok(false);
                };
                room = left;
            }
        }
        Ok(true)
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
        let now = millis(now);
        let is_loaded = |index: &LoadingIndex| index.is_loaded(now);
        self.with_index(queue, now, is_loaded, |loading| {
            let durable = self.last_durable_queue_change();
            let unread_due = loading.next_unread_due();
            loading.index.next_batch(rules, durable, unread_due, now)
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
                if let Some(mut loading) = self.queues.index(queue) {
                    loading.index.withhold(id, *revision);
                }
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
}
