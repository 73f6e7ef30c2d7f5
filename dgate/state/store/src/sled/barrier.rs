//! Adds the `fdatasync` calls (write barriers) that sled's log needs to survive a power failure.
//! The log consists of fixed-size *segments*, and a *position* counts all bytes ever written to it.
//!
//! On Linux, sled considers data durable after `sync_file_range`, which flushes neither the file
//! size nor the drive's cache. It acts on that assumption in two ways:
//!
//! - Each segment header records up to where the log is complete. Recovery treats a gap in an
//!   earlier segment as reuse, so it would replay the remainder of a batch that a power failure has
//!   torn.
//! - After writing such a header, sled reuses earlier segments. Without the header, they look like
//!   the end of the log.
//!
//! Both assumptions concern whole segments, so it is enough to call `fdatasync` whenever the log
//! has crossed a segment boundary, before sled writes again. A batch that spans many segments needs
//! no syncs in between, because sled does not advance its stable position until the batch is
//! complete.

use super::log::segment_start;
use parking_lot::Mutex;
use std::fs::File;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

/// Syncs the log, and tracks how much of it is durable.
pub(super) struct Barrier {
    /// Syncing any handle of a file syncs the writes of all its handles.
    log: File,
    durable_position: AtomicU64,
    /// The first sync error. The kernel reports a lost write only once, so syncs are serialized and
    /// all fail after an error.
    failure: Mutex<Option<io::Error>>,
}

impl Barrier {
    pub(super) fn new(log: File) -> Self {
        Self {
            log,
            durable_position: AtomicU64::new(0),
            failure: Mutex::new(None),
        }
    }

    /// Syncs the log, which sled has written up to `position`.
    pub(super) fn sync(&self, position: u64) -> io::Result<()> {
        self.sync_locked(&mut self.failure.lock(), position)
    }

    /// Syncs the log if its unsynced part includes the end or the header of a segment. Otherwise it
    /// takes no lock.
    pub(super) fn sync_at_boundary(&self, position: u64) -> io::Result<()> {
        if !self.has_crossed_boundary(position) {
            return Ok(());
        }
        let mut failure = self.failure.lock();
        // Another thread may have synced during the wait.
        if !self.has_crossed_boundary(position) {
            return Ok(());
        }
        self.sync_locked(&mut failure, position)
    }

    pub(super) fn has_crossed_boundary(&self, position: u64) -> bool {
        let durable = self.durable_position.load(Ordering::Acquire);
        position > durable && segment_start(position) >= durable
    }

    fn sync_locked(&self, failure: &mut Option<io::Error>, position: u64) -> io::Result<()> {
        if failure.is_none() {
            *failure = self.log.sync_data().err();
        }
        if let Some(error) = failure {
            return Err(io::Error::new(error.kind(), error.to_string()));
        }
        self.durable_position.fetch_max(position, Ordering::Release);
        Ok(())
    }
}
