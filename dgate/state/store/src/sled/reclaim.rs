//! Reclaims the space of deleted data when the store is low on space.
//!
//! sled can reuse a segment only after relocating its remaining pages, and it relocates one page
//! each time it replaces another. A store that rejects writes would therefore never free any space.
//! This module drives relocation by repeatedly rewriting a tiny page in a dummy tree.

use super::log::{SEGMENT, segment_start};
use super::open::Inner;
use super::{SledStore, catch_panic, engine};
use crate::{Priority, Store};
use std::sync::atomic::Ordering::Relaxed;

/// The number of bytes that must change between reclaim passes. Insertions count too, because sled
/// rewrites adjacent entries.
pub(super) const MIN_CHANGED: u64 = SEGMENT;

/// The minimum store size for a pass, which itself writes a few segments.
const MIN_USED: u64 = 8 * SEGMENT;

/// A pass is complete after writing this many segments without freeing any. sled frees segments
/// with a lag of two.
const MAX_IDLE_SEGMENTS: u32 = 4;

/// The maximum number of segments written per pass, because the pass delays a write.
const MAX_SEGMENTS: u32 = 12;

/// The number of dummy writes between space checks. sled replaces a page on every tenth write, so
/// the pages relocated in one step fit into the free space margin.
const WRITES_PER_STEP: u8 = 160;

const TREE: &str = "reclaim";

impl SledStore {
    /// Returns whether enough data has changed to justify a pass.
    pub(super) fn may_reclaim(&self) -> bool {
        self.changed.load(Relaxed) >= MIN_CHANGED
    }

    /// Runs a reclaim pass, and returns whether it freed a segment. The caller must not hold
    /// `writing`.
    pub(super) fn reclaim_segments(&self) -> bool {
        let Some(inner) = self.unlocked_inner.upgrade() else {
            return false;
        };
        // Resetting the counter prevents concurrent passes.
        let changed = self.changed.swap(0, Relaxed);
        let before = inner.used();
        if changed < MIN_CHANGED || before < MIN_USED {
            self.changed.fetch_add(changed, Relaxed);
            return false;
        }
        let mut lowest = before;
        let mut idle_segments = 0;
        for _ in 0..MAX_SEGMENTS {
            if !self.fill_segment(&inner) {
                break;
            }
            let used = inner.used();
            idle_segments = if used < lowest { 0 } else { idle_segments + 1 };
            lowest = lowest.min(used);
            if idle_segments == MAX_IDLE_SEGMENTS {
                return lowest < before;
            }
        }
        self.changed.fetch_add(changed, Relaxed);
        lowest < before
    }

    /// Writes until a new segment starts. Returns `false` if the disk is full or has failed.
    fn fill_segment(&self, inner: &Inner) -> bool {
        let segment = segment_start(inner.db.position());
        loop {
            let _write_guard = self.writing.lock();
            if self.commit.failed().is_some() || self.check_free_space(0, Priority::Urgent).is_err()
            {
                return false;
            }
            match catch_panic(|| relocate_pages(inner, segment)) {
                Ok(true) => return true,
                Ok(false) => {}
                Err(error) => {
                    self.fail(&error);
                    return false;
                }
            }
        }
    }
}

/// Makes sled relocate some pages. Returns whether the log has advanced past `segment`.
fn relocate_pages(inner: &Inner, segment: u64) -> engine::Result<bool> {
    inner.db.sync_at_boundary()?;
    let tree = inner.db.open_tree(TREE)?;
    for number in 0..WRITES_PER_STEP {
        inner.db.sync_at_boundary()?;
        // sled skips a value that is unchanged.
        tree.insert(b"page", vec![number; 100])?;
    }
    inner.db.free_replaced(WRITES_PER_STEP.into());
    if segment_start(inner.db.position()) == segment {
        return Ok(false);
    }
    // Relocated pages must be durable before sled overwrites their old locations.
    inner.sync_log()?;
    // sled learns only at its next write to the log which segments this sync has released.
    inner.db.free_replaced(0);
    tree.insert(b"page", b"synced")?;
    inner.sync_log()?;
    inner.refill_reserve();
    Ok(true)
}
