//! The stored totals of a queue, which let a node count its messages without reading them. A commit
//! writes them in the same batch as the messages.

use crate::newer_documents::collection_of;
use crate::record::{DocumentHead, DocumentRecord, Versions, data_length, millis};
use crate::{Change, Ledger, LedgerError, Unreadable, layout, to_bytes};
use dgate_model::resource::{Key, Kind, State};
use dgate_store::Batch;
use serde::{Deserialize, Serialize};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

/// Summaries by the key of their queue.
pub(crate) type Summaries = BTreeMap<Key, Summary>;

/// Counts a queue's records, including those that have expired but were not swept yet.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Summary {
    pub(super) dead: u64,
    /// The messages with a due time, which the store's due index lists.
    pub(super) dated: u64,
    /// An upper bound of `updated_at` among the dated messages, in milliseconds.
    pub(super) latest_write: u64,
    /// The size of all messages but the dead letters.
    pub(super) bytes: u64,
    /// The other messages are in no index, because an entry would make each send slower. They are
    /// found by their IDs, which sort by time. A range only grows, and a busy queue is never empty, so
    /// a new range starts whenever the older one has drained.
    older: IdRange,
    newer: IdRange,
    /// The first changeset whose messages belong to `newer`.
    newer_since: u64,
}

/// Covers the IDs of `count` messages.
#[derive(Clone, Default, Serialize, Deserialize)]
struct IdRange {
    count: u64,
    first: String,
    last: String,
}

impl IdRange {
    fn add(&mut self, id: &str) {
        if self.count == 0 || id < &*self.first {
            id.clone_into(&mut self.first);
        }
        if self.count == 0 || id > &*self.last {
            id.clone_into(&mut self.last);
        }
        self.count += 1;
    }
}

impl Summary {
    pub(super) fn count(&self) -> u64 {
        self.dead + self.dated + self.older.count + self.newer.count
    }

    /// Returns the bounds of the IDs of the messages that are neither dated nor dead.
    pub(super) fn undated_ids(&self) -> Option<(&str, &str)> {
        let ranges = [&self.older, &self.newer];
        let ranges = ranges.iter().filter(|range| range.count > 0);
        let first = ranges.clone().map(|range| &*range.first).min()?;
        let last = ranges.map(|range| &*range.last).max()?;
        Some((first, last))
    }

    fn add(&mut self, id: &str, head: &DocumentHead, bytes: usize) {
        if head.is_dead() {
            self.dead += 1;
            return;
        }
        self.bytes += bytes as u64;
        if head.due().is_some() {
            self.dated += 1;
            self.latest_write = self.latest_write.max(millis(head.updated_at));
        } else {
            self.range_mut(head).add(id);
        }
    }

    fn remove(&mut self, DocumentRecord { head, data }: &DocumentRecord) {
        if head.is_dead() {
            self.dead = self.dead.saturating_sub(1);
            return;
        }
        self.bytes = self.bytes.saturating_sub(data.len() as u64);
        let count = match head.due() {
            Some(_) => &mut self.dated,
            None => &mut self.range_mut(head).count,
        };
        *count = count.saturating_sub(1);
    }

    fn range_mut(&mut self, head: &DocumentHead) -> &mut IdRange {
        if head.revision < self.newer_since {
            &mut self.older
        } else {
            &mut self.newer
        }
    }

    /// Stores the summary as of the changeset `index`.
    fn write(&mut self, batch: &mut Batch, queue: &Key, index: u64) {
        if self.older.count == 0 {
            self.older = std::mem::take(&mut self.newer);
            self.newer_since = index + 1;
        }
        if self.dated == 0 {
            self.latest_write = 0;
        }
        batch.put(layout::queue_summary(queue), to_bytes(self));
    }
}

/// What a commit changes, as far as queues are concerned.
pub(crate) struct QueueChanges<'a> {
    pub(crate) index: u64,
    /// The entry's time in milliseconds.
    pub(crate) at: u64,
    /// The state after the commit.
    pub(crate) state: &'a State,
    pub(crate) resources: &'a [Change],
    pub(crate) expired: &'a [Key],
    /// Whether a cluster has committed the entry, which makes it durable without this node's disk.
    pub(crate) is_replicated: bool,
}

impl Ledger {
    /// Adds the new summaries of the queues that a commit changes to its batch, and returns them. The
    /// caller holds the ledger's lock.
    pub(crate) fn write_summaries<'a>(
        &self,
        batch: &mut Batch,
        commit: &QueueChanges<'_>,
        documents: impl Iterator<Item = (&'a Key, &'a Versions)>,
    ) -> Result<Summaries, LedgerError> {
        let mut summaries = Summaries::new();
        // One changeset can delete a queue with its messages, and create it again.
        let deletions = commit
            .resources
            .iter()
            .filter(|change| change.op == "delete");
        let deleted: BTreeSet<_> = deletions.map(|change| &change.key).collect();
        for Change { key, .. } in commit.resources {
            if deleted.contains(key) && commit.state.queue(key).is_some() {
                summaries.insert(key.clone(), Summary::default());
            }
            let is_queue = self
                .summary_in(&mut summaries, commit.state, key.clone())?
                .is_some();
            if !is_queue && self.committed().queue(key).is_some() {
                batch.delete(layout::queue_summary(key));
            }
        }
        for (key, Versions { stored, current }) in documents {
            let queue = collection_of(key);
            let stored = stored.as_ref().filter(|_| !deleted.contains(&queue));
            let Some(summary) = self.summary_in(&mut summaries, commit.state, queue)? else {
                continue;
            };
            if let Some(stored) = stored
                && !self.is_tombstoned(key, &stored.head)
            {
                summary.remove(stored);
            }
            if let Some(current) = current {
                summary.add(key.place().1, &current.head, current.data.len());
            }
        }
        for key in commit.expired {
            let queue = collection_of(key);
            if !deleted.contains(&queue)
                && let Some(summary) = self.summary_in(&mut summaries, commit.state, queue)?
                && let Some(stored) = self.stored_message(key)?
            {
                summary.remove(&stored);
            }
        }
        for (queue, summary) in &mut summaries {
            summary.write(batch, queue, commit.index);
        }
        Ok(summaries)
    }

    /// Replaces all summaries, after a snapshot has replaced the documents.
    pub(crate) fn rewrite_summaries(
        &self,
        batch: &mut Batch,
        state: &State,
        applied: u64,
    ) -> Result<Summaries, LedgerError> {
        self.scan(layout::QUEUE_SUMMARIES.as_bytes(), &mut |key, _| {
            batch.delete(key);
            Ok(())
        })?;
        let mut summaries = Summaries::new();
        for (key, _) in state.of_kind(Kind::Collection) {
            if state.queue(key).is_some() {
                let mut summary = self.count_messages(key)?;
                summary.write(batch, key, applied);
                summaries.insert(key.clone(), summary);
            }
        }
        Ok(summaries)
    }

    /// Returns the summary that a commit updates, or `None` if `queue` is not a queue.
    fn summary_in<'a>(
        &self,
        summaries: &'a mut Summaries,
        state: &State,
        queue: Key,
    ) -> Result<Option<&'a mut Summary>, LedgerError> {
        Ok(match summaries.entry(queue) {
            Entry::Occupied(known) => Some(known.into_mut()),
            Entry::Vacant(new) if state.queue(new.key()).is_some() => {
                let summary = self.summary(new.key())?;
                Some(new.insert(summary))
            }
            Entry::Vacant(_) => None,
        })
    }

    /// Returns a queue's current summary. The caller holds the ledger's lock.
    pub(super) fn summary(&self, queue: &Key) -> Result<Summary, LedgerError> {
        if let Some(index) = self.queues.indexes.lock().get(queue) {
            return Ok(index.summary.clone());
        }
        match self.store.get(&layout::queue_summary(queue))? {
            Some(bytes) => Ok(
                serde_json::from_slice(&bytes).map_err(|error| Unreadable::new(queue, error))?
            ),
            // A migration turns a collection with documents into a queue.
            None => self.count_messages(queue),
        }
    }

    fn count_messages(&self, queue: &Key) -> Result<Summary, LedgerError> {
        let mut summary = Summary::default();
        let prefix = layout::documents(Some(&queue.namespace), Some(&queue.name));
        let end = layout::prefix_end(&prefix);
        self.scan_documents(&prefix, &end, &mut |key, record, bytes| {
            summary.add(key.place().1, &record.head, data_length(bytes));
            Ok(true)
        })?;
        Ok(summary)
    }

    /// Reads a record that its queue's summary counts, even if it has expired.
    pub(super) fn stored_message(&self, key: &Key) -> Result<Option<DocumentRecord>, LedgerError> {
        let Some(bytes) = self.store.get(&layout::document(key))? else {
            return Ok(None);
        };
        let record = DocumentRecord::read(key, &bytes)?;
        Ok((!self.is_tombstoned(key, &record.head)).then_some(record))
    }

    fn is_tombstoned(&self, key: &Key, head: &DocumentHead) -> bool {
        let tombstones = self.removal.tombstones();
        tombstones.is_tombstoned(&layout::document(key), head)
    }
}
