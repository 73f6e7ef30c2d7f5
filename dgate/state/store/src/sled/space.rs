//! Checks the free disk space before each write, because sled 0.34 does not recover from a failed
//! write.
//!
//! As the disk fills up, new documents are rejected first, then other changes, and finally writes
//! that free space. Only that last group may use the [`reserve`](super::reserve).

use super::record::CHUNK;
use crate::seal::remove_compiled_files;
use crate::{Priority, StoreError};
use parking_lot::Mutex;
use rustix::fs::StatVfsMountFlags;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

/// The space that always stays free. It covers a few segments, which sled writes in full, even
/// during garbage collection.
pub(super) const MARGIN: u64 = 8 << 20;

/// sled rewrites an entry whenever its page is split, merged or updated ten times, including by
/// deletions.
const WRITE_AMPLIFICATION: u64 = 4;

/// The estimated bytes relocated per changed entry. For each rewritten page, sled also relocates a
/// page from a segment that it is reclaiming. That page can hold twenty maximum-size entries,
/// however small the changed entries are.
const MOVED_PER_ENTRY: u64 = 3 * CHUNK as u64;

/// The part of [`MARGIN`] that covers moved pages.
const MOVED_IN_MARGIN: u64 = MARGIN / 4;

/// No disk fills this much space within [`PLENTY_LASTS`], so the writes of that time share one query.
const PLENTY: u64 = 1 << 30;
const PLENTY_LASTS: Duration = Duration::from_millis(10);

/// Estimates the free space needed to write `keys` keys. `bytes` is the total size of the keys and
/// their old and new values. The log length, `log`, bounds relocation because sled reclaims only
/// segments that are at least half empty.
pub(super) fn needed(keys: usize, bytes: u64, log: u64) -> u64 {
    let entries = keys as u64 + bytes / CHUNK as u64;
    let moved = (entries * MOVED_PER_ENTRY).min(log / 2);
    MARGIN + WRITE_AMPLIFICATION * bytes + moved.saturating_sub(MOVED_IN_MARGIN)
}

/// Returns the space that deletions need in addition to [`MARGIN`]. sled rewrites entries adjacent
/// to deleted ones before it can reuse their segments, so this grows with the log as [`needed`]
/// does.
pub(super) fn deletion_headroom(used: u64) -> u64 {
    const MAX: u64 = 48 << 20;
    (used / 2).min(MAX)
}

/// A store's disk usage in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct DiskUsage {
    /// The segments of the log that are in use.
    pub(super) used: u64,
    /// The unused segments, which sled overwrites before it extends the log.
    pub(super) reusable: u64,
    /// The blocks preallocated past the end of the log.
    pub(super) reserve: u64,
}

impl DiskUsage {
    /// Returns the free file system space that a write needs. See [`needed`] for `keys` and
    /// `bytes`.
    pub(super) fn needed(&self, keys: usize, bytes: u64, priority: Priority) -> u64 {
        let for_write = needed(keys, bytes, self.used);
        let total = match priority {
            // The headroom lets a commit delete expired documents, and lets every cluster node
            // store what one node has accepted.
            Priority::Low => for_write + deletion_headroom(self.used),
            Priority::Normal => for_write,
            Priority::Urgent => for_write.saturating_sub(self.reserve + MARGIN / 4),
        };
        total.saturating_sub(self.reusable)
    }
}

/// The free space of a disk.
#[derive(Clone, Copy, Debug)]
pub(super) struct FreeSpace {
    /// Bytes available for this user.
    pub(super) bytes: u64,
    /// Whether the file system is mounted read-only.
    pub(super) read_only: bool,
}

/// Queries the file system's free space. Tests can substitute the query.
pub(super) struct SpaceProbe(Box<FreeSpaceFn>);

type FreeSpaceFn = dyn Fn(&Path) -> io::Result<FreeSpace> + Send + Sync;

impl SpaceProbe {
    pub(super) fn from_file_system() -> Self {
        let last_plenty = Mutex::new(None::<(Instant, FreeSpace)>);
        Self::new(move |path| {
            let now = Instant::now();
            if let Some((read_at, free)) = *last_plenty.lock()
                && now - read_at < PLENTY_LASTS
            {
                return Ok(free);
            }
            let stat = rustix::fs::statvfs(path)?;
            let free = FreeSpace {
                bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
                read_only: stat.f_flag.contains(StatVfsMountFlags::RDONLY),
            };
            let is_plenty = free.bytes >= PLENTY && !free.read_only;
            *last_plenty.lock() = is_plenty.then_some((now, free));
            Ok(free)
        })
    }

    pub(super) fn new(
        read_free: impl Fn(&Path) -> io::Result<FreeSpace> + Send + Sync + 'static,
    ) -> Self {
        Self(Box::new(read_free))
    }

    /// Returns the free space, or 0 if it cannot be determined.
    pub(super) fn free(&self, path: &Path) -> u64 {
        (self.0)(path).map_or(0, |free| free.bytes)
    }

    /// Returns the free space, or an error if the file system is read-only.
    pub(super) fn usable(&self, path: &Path) -> Result<u64, StoreError> {
        let free = (self.0)(path).map_err(|source| StoreError::Io {
            path: path.into(),
            source,
        })?;
        if free.read_only {
            Err(StoreError::ReadOnly { path: path.into() })
        } else {
            Ok(free.bytes)
        }
    }

    /// Fails unless `needed` bytes are available for writing.
    pub(super) fn check_free_space(&self, path: &Path, needed: u64) -> Result<(), StoreError> {
        require_free_bytes(path, self.usable(path)?, needed)
    }
}

/// Fails unless the storage directory `path` has `needed` bytes. Compiled code gives way first.
pub fn require_free_bytes(path: &Path, free: u64, needed: u64) -> Result<(), StoreError> {
    if free >= needed {
        return Ok(());
    }
    let free = free + remove_compiled_files(path);
    if free >= needed {
        return Ok(());
    }
    let path = path.into();
    Err(StoreError::Full { path, free, needed })
}
