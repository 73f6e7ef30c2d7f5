//! Decides which messages are in a queue's [`Index`], and reads them from the store when they are
//! needed. Dead letters stay on the disk, and so do delayed messages until they are nearly due.

use super::index::{CLOCK_TOLERANCE_MS, Index};
use super::summary::Summary;
use crate::record::{DocumentRecord, data_length, millis};
use crate::{Ledger, LedgerError, layout, scan};
use dgate_model::resource::Key;
use parking_lot::MutexGuard;
use std::ops::Range;

/// Commits wait while an index reads this many messages, or this many bytes.
pub(super) const PAGE_MESSAGES: usize = 1000;
const PAGE_BYTES: usize = 4 << 20;

/// A message may be in memory this long before it is due, so that one read serves many batches.
const LOOKAHEAD_MS: u64 = 10_000;

/// A place in a queue's due index in the store.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct DueEntry {
    due: u64,
    id: String,
}

/// An index, and where the messages are that it lacks.
pub(super) struct LoadingIndex {
    pub(super) index: Index,
    pub(super) summary: Summary,
    /// How many messages have expired since this process started.
    pub(super) expired: u64,
    /// The store keys that may hold unread messages without a due time.
    unread_undated: Option<Range<Vec<u8>>>,
    /// All dated messages before this entry have been read.
    unread_dated: Option<DueEntry>,
    /// An upper bound of `updated_at` among the unread dated messages.
    latest_unread_write: u64,
}

impl LoadingIndex {
    pub(super) fn new(queue: &Key, summary: Summary) -> Self {
        let store_key = |id| layout::document(&Key::document(&queue.namespace, &queue.name, id));
        let undated = summary.undated_ids();
        Self {
            index: Index::default(),
            expired: 0,
            unread_undated: undated
                .map(|(first, last)| store_key(first)..[store_key(last), vec![0]].concat()),
            unread_dated: (summary.dated > 0).then(DueEntry::default),
            latest_unread_write: summary.latest_write,
            summary,
        }
    }

    /// Takes note of the version of a message that a commit at `now` has written.
    pub(super) fn update(&mut self, id: &str, record: Option<&DocumentRecord>, now: u64) {
        self.index.remove(id);
        let Some(DocumentRecord { head, data }) = record.filter(|record| !record.head.is_dead())
        else {
            return;
        };
        let Some(due) = head.due().filter(|due| *due > now + LOOKAHEAD_MS) else {
            return self.index.insert(id, head, data.len());
        };
        let id = id.to_owned();
        let entry = DueEntry { due, id };
        if self.unread_dated.as_ref().is_none_or(|next| entry < *next) {
            self.unread_dated = Some(entry);
        }
        self.latest_unread_write = self.latest_unread_write.max(millis(head.updated_at));
    }

    /// No unread message is due before this time.
    pub(super) fn next_unread_due(&self) -> Option<u64> {
        self.unread_dated.as_ref().map(|entry| entry.due)
    }

    /// Whether the index has all messages that are ready at `now`.
    pub(super) fn is_loaded(&self, now: u64) -> bool {
        self.unread_undated.is_none()
            && self.next_unread_due().is_none_or(|due| due > now)
            && !self.was_clock_set_back(now)
    }

    /// The index then needs all dated messages, because it corrects their due times.
    fn was_clock_set_back(&self, now: u64) -> bool {
        self.latest_unread_write > now + CLOCK_TOLERANCE_MS
    }
}

impl Ledger {
    /// Runs `read` on a queue's index as soon as that `is_enough`. Anything but a queue has an empty
    /// one.
    pub(super) fn with_index<T>(
        &self,
        queue: &Key,
        now: u64,
        is_enough: impl Fn(&LoadingIndex) -> bool,
        read: impl FnOnce(&mut LoadingIndex) -> T,
    ) -> Result<T, LedgerError> {
        loop {
            if let Some(index) = self.queues.index(queue).as_deref_mut()
                && is_enough(index)
            {
                return Ok(read(index));
            }
            // No commit may come between reading a page and indexing it.
            let inner = self.inner.lock();
            if self.committed().queue(queue).is_none() {
                return Ok(read(&mut LoadingIndex::new(queue, Summary::default())));
            }
            self.load_more(queue, now)?;
            MutexGuard::unlock_fair(inner);
        }
    }

    /// Reads a queue's summary, or else its next page of messages.
    fn load_more(&self, queue: &Key, now: u64) -> Result<(), LedgerError> {
        let Some(loading) = self.queues.index(queue) else {
            let loading = LoadingIndex::new(queue, self.summary(queue)?);
            self.queues.indexes.lock().insert(queue.clone(), loading);
            return Ok(());
        };
        let undated = loading.unread_undated.clone();
        let dated = loading.unread_dated.clone();
        let until = if loading.was_clock_set_back(now) {
            u64::MAX
        } else {
            now + LOOKAHEAD_MS
        };
        // Workers take this lock, so they would wait for the disk.
        drop(loading);
        match (undated, dated) {
            (Some(keys), _) => self.load_undated(queue, keys),
            (None, Some(from)) => self.load_dated(queue, &from, until),
            (None, None) => Ok(()),
        }
    }

    fn load_undated(&self, queue: &Key, keys: Range<Vec<u8>>) -> Result<(), LedgerError> {
        let mut page = Vec::new();
        let mut page_bytes = 0;
        let mut unread = None;
        self.scan_documents(&keys.start, &keys.end, &mut |key, record, bytes| {
            if page.len() == PAGE_MESSAGES || page_bytes > PAGE_BYTES {
                unread = Some(layout::document(&key));
                return Ok(false);
            }
            page_bytes += bytes.len();
            page.push((key, record.head, data_length(bytes)));
            Ok(true)
        })?;
        page.retain(|(_, head, _)| !head.is_dead() && head.due().is_none());
        if let Some(mut loading) = self.queues.index(queue) {
            for (key, head, bytes) in page {
                loading.index.insert(key.place().1, &head, bytes);
            }
            loading.unread_undated = unread.map(|next| next..keys.end);
        }
        Ok(())
    }

    /// Reads a page of the messages that are due by `until`.
    fn load_dated(&self, queue: &Key, from: &DueEntry, until: u64) -> Result<(), LedgerError> {
        let document = |id: &str| Key::document(&queue.namespace, &queue.name, id);
        let prefix = layout::due_index(&queue.namespace, &queue.name);
        let from = layout::due(from.due, &document(&from.id));
        let end = layout::prefix_end(&prefix);
        let mut entries = Vec::new();
        scan(&*self.store, &from, &end, &mut |store_key, _| {
            if let Some((due, id)) = layout::due_entry(&store_key[prefix.len()..]) {
                let id = id.to_owned();
                entries.push(DueEntry { due, id });
                return Ok(due <= until && entries.len() <= PAGE_MESSAGES);
            }
            Ok(true)
        })?;
        let mut page = Vec::new();
        let mut page_bytes = 0;
        let mut unread = None;
        for (at, entry) in entries.into_iter().enumerate() {
            if entry.due > until || at == PAGE_MESSAGES || page_bytes > PAGE_BYTES {
                unread = Some(entry);
                break;
            }
            // The entries of a deleted queue with the same name may still exist.
            if let Some(record) = self.stored_message(&document(&entry.id))? {
                page_bytes += record.data.len();
                page.push((entry.id, record.head, record.data.len()));
            }
        }
        if let Some(mut loading) = self.queues.index(queue) {
            for (id, head, bytes) in page {
                loading.index.insert(&id, &head, bytes);
            }
            if unread.is_none() {
                loading.latest_unread_write = 0;
            }
            loading.unread_dated = unread;
        }
        Ok(())
    }
}
