//! Reserves disk space by preallocating blocks past the end of sled's log, where other processes
//! cannot use them.
//!
//! On a full disk, the reserve is used by urgent writes, and by reads because sled completes page
//! splits while reading. On a file system without preallocation, only the margin of the free
//! [`space`](super::space) check remains.

use super::space::{MARGIN, deletion_headroom};
use parking_lot::Mutex;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;

/// The extra bytes allocated by each refill. Allocation is slow, so it is repeated only after sled
/// has written this much.
const STEP: u64 = 1 << 20;

/// The reserve of an open log.
pub(super) struct Reserve {
    last_refill: Mutex<Option<Refill>>,
    /// Whether allocated blocks can be written without free space.
    overwrites_in_place: bool,
}

#[derive(Clone, Copy)]
struct Refill {
    position: u64,
    /// The number of blocks of the log after the refill.
    blocks: u64,
}

impl Reserve {
    pub(super) fn new(log: &File) -> Self {
        Self {
            last_refill: Mutex::default(),
            overwrites_in_place: overwrites_in_place(log),
        }
    }

    /// Returns how many of the log's `unused` bytes sled can overwrite without needing free space.
    pub(super) fn reusable(&self, unused: u64) -> u64 {
        if self.overwrites_in_place { unused } else { 0 }
    }

    /// Refills the reserve as far as free space allows. `position` is sled's current log position.
    pub(super) fn refill(&self, log: &File, position: u64, used: impl FnOnce() -> u64) {
        let Ok(before) = log.metadata() else {
            return;
        };
        let mut last_refill = self.last_refill.lock();
        // When sled truncates the log, the reserved blocks are lost.
        let is_due =
            |last: Refill| position > last.position + STEP || before.blocks() < last.blocks;
        if !last_refill.is_none_or(is_due) {
            return;
        }
        let free =
            rustix::fs::fstatvfs(log).map_or(0, |disk| disk.f_bavail.saturating_mul(disk.f_frsize));
        // Leave enough free space for the files written at startup.
        let available = size(&before)
            .saturating_add(free)
            .saturating_sub(MARGIN / 2);
        let desired_size = MARGIN + STEP + deletion_headroom(used());
        let target = desired_size.min(available).max(MARGIN / 2 + STEP);
        if target > size(&before) {
            allocate(log, before.len(), target);
        }
        let blocks = log.metadata().map_or(0, |after| after.blocks());
        *last_refill = Some(Refill { position, blocks });
    }
}

/// Returns the number of bytes preallocated past the end of a log.
pub(super) fn size(log: &Metadata) -> u64 {
    // `st_blocks` is always in units of 512 bytes.
    (log.blocks() * 512).saturating_sub(log.len())
}

/// Returns the reserve to the file system, so that the store's other files can use it. sled must
/// not be running.
pub(super) fn release(log: &File) -> io::Result<()> {
    log.set_len(log.metadata()?.len())
}

#[cfg(target_os = "linux")]
fn allocate(log: &File, offset: u64, bytes: u64) {
    let _ = rustix::fs::fallocate(log, rustix::fs::FallocateFlags::KEEP_SIZE, offset, bytes);
}

#[cfg(not(target_os = "linux"))]
fn allocate(_: &File, _: u64, _: u64) {}

/// Punches a hole in the log if the file system supports it. The range then reads as zeros.
#[cfg(target_os = "linux")]
pub(super) fn deallocate(log: &File, offset: u64, bytes: u64) {
    use rustix::fs::FallocateFlags as Flags;
    let _ = rustix::fs::fallocate(log, Flags::KEEP_SIZE | Flags::PUNCH_HOLE, offset, bytes);
}

#[cfg(not(target_os = "linux"))]
pub(super) fn deallocate(_: &File, _: u64, _: u64) {}

#[cfg(target_os = "linux")]
fn overwrites_in_place(log: &File) -> bool {
    /// Btrfs, ZFS and bcachefs.
    const COPY_ON_WRITE: [u32; 3] = [0x9123_683e, 0x2fc1_2fc1, 0xca45_1a4e];
    rustix::fs::fstatfs(log).is_ok_and(|disk| !COPY_ON_WRITE.contains(&(disk.f_type as u32)))
}

/// APFS copies on write.
#[cfg(not(target_os = "linux"))]
fn overwrites_in_place(_: &File) -> bool {
    false
}
