//! Applies a batch to sled atomically, with bounded memory use.
//!
//! Each write replaces a page, and sled's `apply_batch` frees none of those pages until it
//! finishes. It also writes in random order, so it rereads most pages from disk. That costs 5 to 8
//! KiB per write, or over 1 GiB for 100,000 new resources. A large batch is therefore applied as
//! individual writes, preceded by the same log message as a native sled batch (the *manifest*), so
//! that all releases recover it identically.
//!
//! This relies on sled's log, which is not a public API. `recovery_tests.rs` truncates such a batch
//! at several points, and compares this crate's recovery with sled's.

use super::engine::{self, BatchManifest, DiskPtr, IVec, Log, LogKind, Lsn};
use super::log::{BATCH_PAGE, segment_start};
use super::record::CHUNK;
use super::running::OpenDatabase;
use std::collections::HashMap;

/// The number of writes at which a batch counts as large. A large batch wastes up to one log
/// segment on padding.
pub(super) const LARGE_BATCH: usize = 4096;

/// The page that padding refers to. Any ordinary page will do.
const PADDING_PAGE: u64 = 2;

/// A batch of sled keys and values. `None` deletes a key.
#[derive(Default)]
pub(super) struct Operations(Vec<(IVec, Option<IVec>)>);

impl Operations {
    pub(super) fn insert(&mut self, key: impl Into<IVec>, value: Vec<u8>) {
        self.0.push((key.into(), Some(value.into())));
    }

    pub(super) fn remove(&mut self, key: Vec<u8>) {
        self.0.push((key.into(), None));
    }

    /// Writes the batch. The caller must have exclusive access to the database.
    pub(super) fn apply(self, db: &OpenDatabase) -> engine::Result<()> {
        if self.0.len() >= LARGE_BATCH {
            return atomically(db, || self.apply_one_by_one(db));
        }
        let mut batch = engine::Batch::default();
        for (key, value) in self.0 {
            match value {
                Some(value) => batch.insert(key, value),
                None => batch.remove(key),
            }
        }
        db.apply_batch(batch)
    }

    /// Applies the writes in groups of adjacent keys, so that their pages stay cached. The order
    /// within a group is random, because sorted writes would repeatedly split or merge the same
    /// page and rewrite its other entries.
    fn apply_one_by_one(self, db: &engine::Db) -> engine::Result<()> {
        let mut remaining = self.0.into_iter().peekable();
        while remaining.peek().is_some() {
            let group: HashMap<_, _> = remaining.by_ref().take(LARGE_BATCH).collect();
            for (key, value) in group {
                match value {
                    Some(value) => db.insert(key, value)?,
                    None => db.remove(key)?,
                };
            }
        }
        Ok(())
    }
}

/// Makes the individual writes performed by `write` atomic.
///
/// The log has a gap until the manifest is complete, so recovery stops there and sled reuses no
/// segment that the old data needs. An error cancels the manifest, which also stops recovery.
pub(super) fn atomically(
    db: &OpenDatabase,
    write: impl FnOnce() -> engine::Result<()>,
) -> engine::Result<()> {
    let _paused = db.pause_flushes();
    let log = &db.context.pagecache.log;
    // The buffer with the manifest must contain no page: sled would wait forever to read that page
    // from the disk. So the buffer starts after a flush, and padding fills it.
    log.flush()?;
    let unfinished = BatchManifest::default();
    let manifest = log.reserve(LogKind::Skip, BATCH_PAGE, &unfinished, &engine::pin())?;
    let first_segment = segment_start(manifest.lsn() as u64);
    let (position, pointer) = loop {
        let (position, pointer) = pad(log, CHUNK)?;
        if segment_start(position as u64) != first_segment {
            break (position, pointer);
        }
    };

    // The new segment's header lets sled reuse older segments during this batch, so it must be
    // durable first. A flush would wait for the manifest, whereas a read writes only the buffer
    // that it needs.
    log.read(PADDING_PAGE, position, pointer)?;
    db.sync()?;

    write()?;
    let (last_position, _) = pad(log, 0)?;
    manifest.mark_writebatch(last_position)?;
    Ok(())
}

/// Appends a canceled message, which log readers skip. Returns its position and file location.
fn pad(log: &Log, size: usize) -> engine::Result<(Lsn, DiskPtr)> {
    let zeros = IVec::from(vec![0; size]);
    let message = log.reserve(LogKind::Link, PADDING_PAGE, &zeros, &engine::pin())?;
    message.abort()
}
