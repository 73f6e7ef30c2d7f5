//! Reads sled's files directly, because sled itself writes at startup and even during reads. No
//! file is modified, so this works on a full or read-only disk. Only each leaf's first key is kept
//! in memory.
//!
//! | page | layout; numbers are variable integers, and byte strings start with their length |
//! | --- | --- |
//! | page 0 | the name and the root page of each tree |
//! | node | right sibling, merging child, 2 bytes (is merging, length of the prefix), lowest key, end key, 1 byte (0: leaf), count, keys, values or pages |
//! | change of a leaf | 1 byte (0: set, 1: delete), key, value |

use super::checksum::{Checksum, StoredChecksum};
use super::engine::Serialize;
use super::failure::{OpenFailure, checksum_error_message};
use super::files::read_whole;
use super::log::{MAX_MESSAGE_HEADER, Message};
use super::pages::{Page, PageFragment, PageTable};
use super::record::{self, Record};
use super::recover::{Inspection, TailBackup, inspect_files};
use super::synced::SyncPoint;
use crate::Visit;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashSet};
use std::fs::File;
use std::io;
use std::ops::Bound;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

type Result<T> = std::result::Result<T, OpenFailure>;

/// The name of the tree with the entries.
const TREE: &[u8] = b"__sled__default";

/// A read-only view of a store. The files must not be modified while it is open.
pub(super) struct ReadOnlyStore {
    reader: PageReader,
    /// Each leaf's lowest key and page ID, in ascending key order.
    leaves: Vec<(Vec<u8>, u64)>,
    /// Caches the last leaf read and its page ID, because a value's chunks are adjacent.
    last_leaf: Mutex<Option<(u64, Arc<Node>)>>,
    /// The number of batches.
    pub(super) sequence: u64,
    /// Computed from all entries.
    checksum: Checksum,
}

/// Reads the pages that a page table lists.
pub(super) struct PageReader {
    pub(super) folder: PathBuf,
    pub(super) log: File,
    pub(super) length: u64,
    pub(super) pages: PageTable,
}

/// A decoded tree node with its updates applied.
#[derive(Default)]
pub(super) struct Node {
    /// The right sibling, or 0.
    pub(super) next: u64,
    pub(super) lowest: Vec<u8>,
    /// The exclusive upper bound of the keys, which is empty for the last node.
    pub(super) end: Vec<u8>,
    /// `None` for a leaf.
    pub(super) first_child: Option<u64>,
    pub(super) entries: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl ReadOnlyStore {
    /// Opens the state that sled would recover at its next startup, and verifies every entry. The
    /// caller must hold the lock.
    pub(super) fn open(folder: &Path, is_read_only: bool) -> Result<Self> {
        let log = File::open(folder.join("db"))?;
        // The last process may have ended before its sync. Some read-only file systems reject the
        // call.
        if let Err(error) = log.sync_data()
            && !is_read_only
        {
            return Err(error.into());
        }
        // After a failed sync, the page cache still returns data that never reached the disk. Evict
        // the cached pages, so that only durable data is read.
        #[cfg(target_os = "linux")]
        let _ = rustix::fs::fadvise(&log, 0, None, rustix::fs::Advice::DontNeed);
        if let Some(tail) = TailBackup::load(folder)?
            && !tail.is_intact(&log)?
        {
            let reason = "the last start was interrupted, and its repair needs a writable disk";
            return Err(io::Error::other(reason).into());
        }
        let Inspection { pages, synced, .. } = inspect_files(folder, &log)?;
        super::created::check_content(folder, &pages)?;
        Self::from_pages(folder, log, pages, synced)
    }

    fn from_pages(folder: &Path, log: File, pages: PageTable, synced: SyncPoint) -> Result<Self> {
        let mut store = Self {
            reader: PageReader::new(folder, log, pages)?,
            leaves: Vec::new(),
            last_leaf: Mutex::new(None),
            sequence: 0,
            checksum: Checksum::default(),
        };
        // A store that has never been synced may have no pages.
        if !store.reader.pages.all.is_empty() {
            store.read_leaves()?;
        }
        match store.value(record::FORMAT_KEY)? {
            Some(format) if format == record::FORMAT.to_le_bytes() => {}
            None if synced.batches == 0 => {}
            other => {
                let number = other.and_then(|bytes| bytes.try_into().ok());
                let number = number.map(|bytes| u32::from_le_bytes(bytes).to_string());
                return Err(OpenFailure::Version(number.unwrap_or("unknown".into())));
            }
        }
        let sequence = store.value(record::SEQUENCE_KEY)?;
        let sequence = sequence.and_then(|bytes| bytes.try_into().ok());
        store.sequence = sequence.map_or(0, u64::from_le_bytes);
        if synced.batches > store.sequence {
            let reason = "the last acknowledged writes are missing";
            return Err(OpenFailure::Damaged(reason.to_owned()));
        }
        let stored = store.value(record::CHECKSUM_KEY)?;
        let stored = stored.and_then(|payload| StoredChecksum::from_payload(&payload));
        let computed = StoredChecksum {
            batch: store.sequence,
            checksum: store.checksum,
        };
        computed.verify(stored, synced)?;
        Ok(store)
    }

    /// Checks every entry and every page that a recovery has found, and returns the checksum of all
    /// entries.
    pub(super) fn check(folder: &Path, inspection: &Inspection<'_>) -> Result<Checksum> {
        let log = File::open(folder.join("db"))?;
        let store = Self::from_pages(folder, log, inspection.pages.clone(), inspection.synced)?;
        let leaves: HashSet<u64> = store.leaves.iter().map(|(_, page)| *page).collect();
        for (number, page) in (0..).zip(&store.reader.pages.all) {
            if matches!(page, Page::Used(_)) && !leaves.contains(&number) {
                store.reader.payloads(number)?;
            }
        }
        Ok(store.checksum)
    }

    /// Fills `leaves` and `checksum` by following sibling links from the first leaf. Parent nodes
    /// are not used, because they do not reflect unfinished splits or merges.
    fn read_leaves(&mut self) -> Result<()> {
        let mut page = self.reader.root()?;
        let mut end = Vec::new();
        let mut missing_chunks = 0;
        for _ in 0..self.reader.pages.all.len() {
            let node = self.reader.node(page)?;
            if let Some(child) = node.first_child {
                page = child;
                continue;
            }
            if node.lowest != end || (node.next == 0) != node.end.is_empty() {
                break;
            }
            for (key, value) in &node.entries {
                match record::decode(key, value) {
                    Some(Record::Chunked(chunks)) => missing_chunks += i64::from(chunks.count),
                    Some(Record::Inline(_)) if record::is_chunk(key) => missing_chunks -= 1,
                    Some(Record::Inline(_)) => {}
                    None => return Err(OpenFailure::Damaged(checksum_error_message(key))),
                }
                self.checksum.add(key, value);
            }
            self.leaves.push((node.lowest, page));
            if node.next == 0 && missing_chunks > 0 {
                return Err(OpenFailure::Damaged(
                    "a part of a large value is missing".to_owned(),
                ));
            }
            if node.next == 0 {
                return Ok(());
            }
            page = node.next;
            end = node.end;
        }
        Err(invalid(page))
    }

    fn leaf(&self, page: u64) -> Result<Arc<Node>> {
        let last_leaf = self.last_leaf.lock().clone();
        if let Some((_, node)) = last_leaf.filter(|(last_leaf, _)| *last_leaf == page) {
            return Ok(node);
        }
        let node = Arc::new(self.reader.node(page)?);
        *self.last_leaf.lock() = Some((page, node.clone()));
        Ok(node)
    }

    /// The index of the leaf for a key.
    fn leaf_index(&self, sled_key: &[u8]) -> usize {
        let after = self
            .leaves
            .partition_point(|(lowest, _)| lowest[..] <= *sled_key);
        after.saturating_sub(1)
    }

    /// Looks up a value by its sled key.
    pub(super) fn value(&self, sled_key: &[u8]) -> Result<Option<Vec<u8>>> {
        let Some((_, page)) = self.leaves.get(self.leaf_index(sled_key)) else {
            return Ok(None);
        };
        let leaf = self.leaf(*page)?;
        let found = leaf.entries.get(sled_key);
        found
            .map(|found| self.decode_value(sled_key, found))
            .transpose()
    }

    fn decode_value(&self, sled_key: &[u8], found: &[u8]) -> Result<Vec<u8>> {
        decode_record(sled_key, found, |key| self.value(key))
    }

    /// Visits the entries in a range of store keys.
    pub(super) fn walk(
        &self,
        (from, to): (&[u8], Option<&[u8]>),
        is_ascending: bool,
        visit: Visit<'_>,
    ) -> Result<()> {
        let from = record::entry(from);
        let to = to.map_or(record::END.to_vec(), record::entry);
        if from >= to {
            return Ok(());
        }
        let leaves = self
            .leaves
            .get(self.leaf_index(&from)..=self.leaf_index(&to));
        for (_, page) in in_order(leaves.unwrap_or_default().iter(), is_ascending) {
            let leaf = self.leaf(*page)?;
            let range = (Bound::Included(&from[..]), Bound::Excluded(&to[..]));
            for (sled_key, found) in in_order(leaf.entries.range::<[u8], _>(range), is_ascending) {
                if let Some(key) = record::to_store_key(sled_key)
                    && !visit(key, &self.decode_value(sled_key, found)?)
                {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}

impl PageReader {
    pub(super) fn new(folder: &Path, log: File, pages: PageTable) -> Result<Self> {
        Ok(Self {
            folder: folder.to_owned(),
            length: log.metadata()?.len(),
            log,
            pages,
        })
    }

    pub(super) fn root(&self) -> Result<u64> {
        let trees = self.payloads(0)?.pop().unwrap_or_default();
        let mut rest = PayloadCursor(&trees);
        while let Some(name) = rest.bytes()
            && let Some(root) = rest.number()
        {
            if name == TREE {
                return Ok(root);
            }
        }
        Err(invalid(0))
    }

    pub(super) fn node(&self, page: u64) -> Result<Node> {
        Node::decode(&self.payloads(page)?).ok_or_else(|| invalid(page))
    }

    /// Reads the payloads of a full page and its incremental updates.
    fn payloads(&self, page: u64) -> Result<Vec<Vec<u8>>> {
        let Some(Page::Used(parts)) = self.pages.all.get(page as usize) else {
            return Err(invalid(page));
        };
        parts.iter().map(|part| self.payload(page, part)).collect()
    }

    fn payload(&self, page: u64, PageFragment { location, .. }: &PageFragment) -> Result<Vec<u8>> {
        let mut bytes = vec![0; location.size.max(MAX_MESSAGE_HEADER) as usize];
        let available = (bytes.len() as u64).min(self.length.saturating_sub(location.offset));
        self.log
            .read_exact_at(&mut bytes[..available as usize], location.offset)?;
        let found = Message::decode(&bytes, location.position);
        let found = found.filter(|(message, _)| message.page == page);
        let (message, _) = found.ok_or_else(|| invalid(page))?;
        let Some(blob) = message.blob_name() else {
            return Ok(message.payload.to_vec());
        };
        // A checksum and the kind come first. The entries have their own checksums.
        let bytes = read_whole(&self.folder.join("blobs").join(blob.to_string()))?;
        Ok(bytes.get(5..).ok_or_else(|| invalid(page))?.to_vec())
    }
}

pub(super) fn in_order<I: DoubleEndedIterator>(
    mut all: I,
    is_ascending: bool,
) -> impl Iterator<Item = I::Item> {
    std::iter::from_fn(move || {
        if is_ascending {
            all.next()
        } else {
            all.next_back()
        }
    })
}

pub(super) fn invalid(page: u64) -> OpenFailure {
    OpenFailure::Damaged(format!("page {page} cannot be read"))
}

impl Node {
    fn decode(payloads: &[Vec<u8>]) -> Option<Self> {
        let (full_value, changes) = payloads.split_first()?;
        let mut rest = PayloadCursor(full_value);
        let next = rest.number()?;
        let _merging_child = rest.number()?;
        let _is_merging = rest.byte()?;
        let prefix_length = rest.byte()?;
        let lowest = rest.bytes()?;
        let end = rest.bytes()?;
        let prefix = lowest.get(..usize::from(prefix_length))?;
        let is_leaf = rest.byte()? == 0;
        let count = rest.number()?;
        let keys: Vec<_> = (0..count).map(|_| rest.bytes()).collect::<Option<_>>()?;
        let mut node = Self {
            next,
            lowest: lowest.to_vec(),
            end: end.to_vec(),
            ..Self::default()
        };
        if !is_leaf {
            // Updates never remove an inner node's first child, so they can be ignored.
            node.first_child = Some(rest.number()?);
            return Some(node);
        }
        for key in keys {
            let value = rest.bytes()?.to_vec();
            node.entries.insert([prefix, key].concat(), value);
        }
        for change in changes {
            let mut rest = PayloadCursor(change);
            match rest.byte()? {
                0 => {
                    let key = [prefix, rest.bytes()?].concat();
                    node.entries.insert(key, rest.bytes()?.to_vec())
                }
                1 => node.entries.remove(&[prefix, rest.bytes()?].concat()),
                // Ignore merge steps. The leaf is valid as long as its left sibling refers to it.
                _ => None,
            };
        }
        Some(node)
    }
}

/// A cursor over a page's payload.
struct PayloadCursor<'a>(&'a [u8]);

impl<'a> PayloadCursor<'a> {
    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(taken)
    }

    fn byte(&mut self) -> Option<u8> {
        self.take(1)?.first().copied()
    }

    fn number(&mut self) -> Option<u64> {
        // Pad the input, because sled panics on a truncated varint.
        let mut padded = [0; 9];
        let available = self.0.len().min(padded.len());
        padded[..available].copy_from_slice(&self.0[..available]);
        let mut rest = &padded[..];
        let number = u64::deserialize(&mut rest).ok()?;
        self.take(padded.len() - rest.len()).map(|_| number)
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = usize::try_from(self.number()?).ok()?;
        self.take(length)
    }
}

/// Decodes a record, reassembling a large value from the chunks that `lookup` finds.
pub(super) fn decode_record(
    sled_key: &[u8],
    found: &[u8],
    lookup: impl Fn(&[u8]) -> Result<Option<Vec<u8>>>,
) -> Result<Vec<u8>> {
    let damaged = || OpenFailure::Damaged(checksum_error_message(sled_key));
    match record::decode(sled_key, found).ok_or_else(damaged)? {
        Record::Inline(value) => Ok(value.to_vec()),
        Record::Chunked(chunks) => chunks.keys().try_fold(Vec::new(), |mut value, key| {
            value.extend(lookup(&key)?.ok_or_else(damaged)?);
            Ok(value)
        }),
    }
}
