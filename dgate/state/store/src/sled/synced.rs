//! The file `synced` records the last acknowledged log position. Without it, corruption at the end
//! of the log would be indistinguishable from an interrupted write.
//!
//! It contains the batch count and its CRC, the log position and a CRC of both, and a final CRC
//! that encodes [`SyncPoint::has_checksum`]. Older releases overwrite only the leading fields,
//! which invalidates the others.
//!
//! Only the first write of a process is synced: after a power failure, the numbers may be too low,
//! but never too high.

use super::files::{if_exists, open_or_create, read_whole};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

const FILE: &str = "synced";

/// The last state confirmed as durable. A value of 0 means unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SyncPoint {
    pub(super) batches: u64,
    /// The log reaches at least this position.
    pub(super) position: u64,
    /// Whether the last of these batches has stored a [checksum of all entries](super::checksum).
    pub(super) has_checksum: bool,
}

impl SyncPoint {
    pub(super) fn load(state_dir: &Path) -> io::Result<Self> {
        let bytes = if_exists(read_whole(&state_dir.join(FILE)))?.unwrap_or_default();
        let number = |at: usize| {
            let found = bytes.get(at..).and_then(<[u8]>::first_chunk);
            found.map_or(0, |found| u64::from_le_bytes(*found))
        };
        // Each number takes 8 bytes and is followed by a 4-byte CRC, so the fields end at offsets
        // 12 and 24.
        let batches = number(0);
        let position = number(12);
        let valid = Self {
            batches,
            position,
            has_checksum: true,
        }
        .encode();
        let if_valid = |size: usize, number| {
            if bytes.starts_with(&valid[..size]) {
                number
            } else {
                0
            }
        };
        Ok(Self {
            batches: if_valid(12, batches),
            position: if_valid(24, position),
            has_checksum: bytes.starts_with(&valid),
        })
    }

    fn encode(self) -> Vec<u8> {
        let batches = self.batches.to_le_bytes();
        let position = self.position.to_le_bytes();
        let checksum = |bytes: &[u8]| crc32fast::hash(bytes).to_le_bytes();
        let both = checksum(&[batches, position].concat());
        let flag = [u8::from(self.has_checksum)];
        let all = checksum(&[&batches[..], &position, &flag].concat());
        [&batches[..], &checksum(&batches), &position, &both, &all].concat()
    }
}

/// A write handle for the file `synced`.
pub(super) struct SyncedFile {
    file: File,
    is_first_write: AtomicBool,
}

impl SyncedFile {
    pub(super) fn open(state_dir: &Path) -> io::Result<Self> {
        Ok(Self {
            file: open_or_create(&state_dir.join(FILE))?,
            is_first_write: AtomicBool::new(true),
        })
    }

    /// Replaces the content. The first call also syncs it, so that a power failure cannot leave the
    /// file empty.
    pub(super) fn write(&self, synced: SyncPoint) -> io::Result<()> {
        self.file.write_all_at(&synced.encode(), 0)?;
        if self.is_first_write.swap(false, Relaxed) {
            self.file.sync_data()?;
        }
        Ok(())
    }
}
