//! Reads a store while another process writes to it.
//!
//! The writer moves pages and reuses their segments at any time, so one page table does not stay
//! valid. Each message has a checksum that covers its position, so an overwritten page is always
//! detected. The reader then replays the new part of the log, and tries again. Every leaf that it
//! returns was current at some time since the reader was opened, but not all at the same time.

use super::failure::OpenFailure;
use super::log::{Log, SEGMENT};
use super::pages::PageTable;
use super::read_only::{Node, PageReader, decode_record, in_order, invalid};
use super::record;
use super::recover::replay;
use crate::Visit;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::ErrorKind;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::Arc;

type Result<T> = std::result::Result<T, OpenFailure>;

/// How often the search for one leaf may meet a page that has moved.
const MAX_ATTEMPTS: usize = 1000;

/// How often one catch-up replays what was written during its previous replay.
const MAX_REPLAYS: usize = 32;

/// A reader for the files of a store that is in use. It modifies no file, and takes no lock.
pub(super) struct LiveReader(Mutex<Tree>);

struct Tree {
    reader: PageReader,
    /// The page IDs of the leaves that were seen, by their lowest key. They may be outdated.
    leaves: BTreeMap<Vec<u8>, u64>,
    /// The last leaf that was found, because a value's chunks are adjacent.
    last_leaf: Option<Arc<Node>>,
}

impl LiveReader {
    pub(super) fn open(folder: &Path) -> Result<Self> {
        let mut pages = PageTable::load(folder)?;
        if pages.active.is_none() {
            pages.end = pages.end.next_multiple_of(SEGMENT);
        }
        let mut tree = Tree {
            reader: PageReader::new(folder, File::open(folder.join("db"))?, pages)?,
            leaves: BTreeMap::new(),
            last_leaf: None,
        };
        tree.catch_up()?;
        let reader = Self(Mutex::new(tree));
        if reader.value(record::FORMAT_KEY)? != Some(record::FORMAT.to_le_bytes().to_vec()) {
            return Err(OpenFailure::Version("unknown".into()));
        }
        Ok(reader)
    }

    /// Looks up a value by its sled key.
    pub(super) fn value(&self, sled_key: &[u8]) -> Result<Option<Vec<u8>>> {
        let leaf = self.0.lock().leaf(Bound::Included(sled_key))?;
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
        let mut from = record::entry(from);
        let mut to = to.map_or(record::END.to_vec(), record::entry);
        while from < to {
            let start = Bound::Included(&from[..]);
            let end = Bound::Excluded(&to[..]);
            let leaf = self.0.lock().leaf(if is_ascending { start } else { end })?;
            let entries = leaf.entries.range::<[u8], _>((start, end));
            for (sled_key, found) in in_order(entries, is_ascending) {
                if let Some(key) = record::to_store_key(sled_key)
                    && !visit(key, &self.decode_value(sled_key, found)?)
                {
                    return Ok(());
                }
            }
            if !is_ascending {
                to.clone_from(&leaf.lowest);
            } else if leaf.end.is_empty() {
                break;
            } else {
                from.clone_from(&leaf.end);
            }
        }
        Ok(())
    }
}

impl Tree {
    /// Returns the last leaf that starts within `limit`.
    fn leaf(&mut self, limit: Bound<&[u8]>) -> Result<Arc<Node>> {
        if let Some(leaf) = &self.last_leaf
            && is_within(&leaf.lowest, limit)
            && !has_next_within(leaf, limit)
        {
            return Ok(leaf.clone());
        }
        let mut found = self.search(limit);
        for _ in 1..MAX_ATTEMPTS {
            if found.is_ok() {
                break;
            }
            self.catch_up()?;
            found = self.search(limit);
        }
        Ok(self.last_leaf.insert(Arc::new(found?)).clone())
    }

    /// Follows the sibling links from the nearest known leaf.
    fn search(&mut self, limit: Bound<&[u8]>) -> Result<Node> {
        let mut known = self.leaves.range::<[u8], _>((Bound::Unbounded, limit));
        let nearest = known.next_back();
        let mut leaf = match nearest.map(|(lowest, page)| (lowest.clone(), *page)) {
            Some((lowest, page)) => self.read_leaf(lowest, page)?,
            None => self.first_leaf()?,
        };
        while has_next_within(&leaf, limit) {
            leaf = self.read_leaf(leaf.end, leaf.next)?;
        }
        Ok(leaf)
    }

    fn first_leaf(&mut self) -> Result<Node> {
        let mut page = self.reader.root()?;
        for _ in 0..self.reader.pages.all.len() {
            match self.reader.node(page)?.first_child {
                Some(child) => page = child,
                None => break,
            }
        }
        self.read_leaf(Vec::new(), page)
    }

    /// Reads a page that should be the leaf that starts at `lowest`, and remembers whether it is.
    fn read_leaf(&mut self, lowest: Vec<u8>, page: u64) -> Result<Node> {
        self.leaves.remove(&lowest);
        let node = self.reader.node(page)?;
        let has_valid_end = node.end.is_empty() || node.end > lowest;
        if node.first_child.is_some() || node.lowest != lowest || !has_valid_end {
            return Err(invalid(page));
        }
        self.leaves.insert(lowest, page);
        Ok(node)
    }

    /// Brings the page table up to date. The writer reuses a segment only after it has written its
    /// pages again, so a later replay supplies whatever an earlier one has missed.
    fn catch_up(&mut self) -> Result<()> {
        for _ in 0..MAX_REPLAYS {
            match self.replay_once() {
                Ok(true) => break,
                Ok(false) => {}
                // The writer has shortened the file. Applying messages again is harmless.
                Err(OpenFailure::Io(error)) if error.kind() == ErrorKind::UnexpectedEof => {}
                Err(error) => return Err(error),
            }
        }
        self.reader.length = self.reader.log.metadata()?.len();
        Ok(())
    }

    /// Replays the new part of the log. Returns whether it was too short to have missed a segment.
    fn replay_once(&mut self) -> Result<bool> {
        let reader = &mut self.reader;
        let from = reader.pages.end;
        // One scan could miss a segment that is started meanwhile, and then mistake it for a reused
        // one. All segments before the first scan's limit exist during the second.
        let stable_until = Log::scan(&reader.log, from)?.stable_until;
        let mut log = Log::scan(&reader.log, from)?;
        log.stable_until = stable_until;
        let end = log.walk(from.max(stable_until), |_, _| Ok(true))?.end;
        replay(&reader.folder, &log, &mut reader.pages, from, end)?;
        Ok(reader.pages.end < from + SEGMENT && log.segments.range(end..).next().is_none())
    }
}

fn is_within(key: &[u8], limit: Bound<&[u8]>) -> bool {
    RangeBounds::<[u8]>::contains(&(Bound::Unbounded, limit), key)
}

/// Whether a leaf's right sibling starts within `limit`.
fn has_next_within(leaf: &Node, limit: Bound<&[u8]>) -> bool {
    !leaf.end.is_empty() && is_within(&leaf.end, limit)
}
