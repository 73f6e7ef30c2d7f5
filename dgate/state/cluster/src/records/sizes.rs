//! An in-memory index of Raft log entry sizes, so that size limits can be enforced without disk
//! reads.

use super::entry_key;
use dgate_ledger::Ledger;
use dgate_store::StoreError;
use std::collections::VecDeque;

/// The byte offsets that the log entries would have if they were concatenated.
#[derive(Default)]
pub(crate) struct EntrySizes {
    /// The index and the offset of each entry.
    entries: VecDeque<(u64, u64)>,
    /// The offset after the last entry.
    length: u64,
}

impl EntrySizes {
    /// Reads the sizes of the stored log.
    pub(crate) fn load(ledger: &Ledger) -> Result<Self, StoreError> {
        let mut sizes = Self::default();
        let store = ledger.storage().0;
        store.scan(
            &entry_key(0),
            Some(&entry_key(u64::MAX)),
            &mut |key, value| {
                if let Some(index) = key.last_chunk() {
                    sizes.push(u64::from_be_bytes(*index), value.len());
                }
                true
            },
        )?;
        Ok(sizes)
    }

    /// Records an appended entry, replacing any entries at or after `index`.
    pub(crate) fn push(&mut self, index: u64, bytes: usize) {
        self.truncate(index);
        self.entries.push_back((index, self.length));
        self.length += bytes as u64;
    }

    /// Removes the entries at or after `index`.
    pub(crate) fn truncate(&mut self, index: u64) {
        self.length = self.offset(index);
        self.entries.truncate(self.count_before(index));
    }

    /// Removes the entries up to and including `index`.
    pub(crate) fn purge(&mut self, index: u64) {
        let count = self.count_before(index + 1);
        self.entries.drain(..count);
    }

    /// The index after the last entry, or 0 without entries.
    pub(crate) fn end(&self) -> u64 {
        self.entries.back().map_or(0, |(index, _)| index + 1)
    }

    /// The size of the entries in `from..to`.
    pub(crate) fn bytes(&self, from: u64, to: u64) -> u64 {
        self.offset(to).saturating_sub(self.offset(from))
    }

    /// Returns the first index of the longest log suffix that fits into `bytes`.
    pub(crate) fn start_of_last(&self, bytes: u64) -> u64 {
        self.index_at(self.length.saturating_sub(bytes))
    }

    /// The first entry that starts at least `bytes` after entry `from`.
    pub(crate) fn after(&self, from: u64, bytes: u64) -> u64 {
        self.index_at(self.offset(from) + bytes)
    }

    /// The number of entries before an index.
    fn count_before(&self, index: u64) -> usize {
        self.entries.partition_point(|(at, _)| *at < index)
    }

    fn offset(&self, index: u64) -> u64 {
        let entry = self.entries.get(self.count_before(index));
        entry.map_or(self.length, |(_, offset)| *offset)
    }

    fn index_at(&self, offset: u64) -> u64 {
        let before = self.entries.partition_point(|(_, at)| *at < offset);
        let entry = self.entries.get(before);
        entry.map_or(self.end(), |(index, _)| *index)
    }
}
