//! Checks the free disk space before each write, because sled 0.34 does not recover from a failed write.

use crate::store::StoreError;
use rustix::fs::StatVfsMountFlags;
use std::io;
use std::path::Path;

/// Space that always stays free: a few segments, which sled writes completely, also when it cleans up.
pub(super) const MARGIN: u64 = 8 << 20;

/// A batch needs more space than its own bytes, because sled writes a page again for every few changed entries.
const FACTOR: u64 = 4;

/// The free space of a disk.
#[derive(Clone, Copy, Debug)]
pub(super) struct Free {
    /// Bytes available for this user.
    pub(super) bytes: u64,
    /// Whether the file system is mounted read-only.
    pub(super) read_only: bool,
}

/// Reads the free space, or calls a replacement in tests.
pub(super) struct Space(Box<Ask>);

type Ask = dyn Fn(&Path) -> io::Result<Free> + Send + Sync;

impl Space {
    pub(super) fn of_the_disk() -> Self {
        Self::new(|path| {
            let stat = rustix::fs::statvfs(path)?;
            Ok(Free {
                bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
                read_only: stat.f_flag.contains(StatVfsMountFlags::RDONLY),
            })
        })
    }

    pub(super) fn new(ask: impl Fn(&Path) -> io::Result<Free> + Send + Sync + 'static) -> Self {
        Self(Box::new(ask))
    }

    /// The free space, if it can be determined.
    pub(super) fn free(&self, path: &Path) -> u64 {
        (self.0)(path).map_or(0, |free| free.bytes)
    }

    /// Whether a batch of this size can be written.
    pub(super) fn check(&self, path: &Path, bytes: usize) -> Result<(), StoreError> {
        self.check_room(path, MARGIN + FACTOR * bytes as u64)
    }

    /// Whether this much space is free.
    pub(super) fn check_room(&self, path: &Path, needed: u64) -> Result<(), StoreError> {
        let free = (self.0)(path).map_err(|source| StoreError::Io {
            path: path.into(),
            source,
        })?;
        if free.read_only {
            return Err(StoreError::ReadOnly { path: path.into() });
        }
        if free.bytes < needed {
            return Err(StoreError::Full {
                path: path.into(),
                free: free.bytes,
                needed,
            });
        }
        Ok(())
    }
}
