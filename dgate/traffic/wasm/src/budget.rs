//! Counts what a store allocates. A store frees nothing until it is dropped, so this only grows.

use crate::{Charge, Host};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The largest amount that is charged in advance, so that small steps share one [`Charge`].
const MAX_ADVANCE: usize = 64 << 10;

/// What a memory costs even without pages, so that one engine cannot take all of [`MAX_MEMORIES`].
const MEMORY_OVERHEAD: usize = 128 << 10;

/// The most memories in the process. Each takes up to four of the 65,530 mappings that Linux allows
/// by default, and without a free mapping, any allocation may abort the process.
const MAX_MEMORIES: usize = 10_000;

static MEMORIES: AtomicUsize = AtomicUsize::new(0);

#[derive(Default)]
pub(crate) struct Budget {
    used: usize,
    charged: usize,
    charges: Vec<Charge>,
    memories: usize,
}

impl Budget {
    /// Returns whether the host allows `bytes` more.
    pub(crate) fn add(&mut self, host: &dyn Host, bytes: usize) -> bool {
        let used = self.used.saturating_add(bytes);
        if used > self.charged {
            let advance = (self.charged / 16).min(MAX_ADVANCE);
            let step = (used - self.charged).max(advance);
            let Some(charge) = host.charge(step) else {
                return false;
            };
            self.charges.push(charge);
            self.charged += step;
        }
        self.used = used;
        true
    }

    /// Like [`Self::add`], for a new memory.
    pub(crate) fn add_memory(&mut self, host: &dyn Host, bytes: usize) -> bool {
        let is_full = || MEMORIES.load(Relaxed) >= MAX_MEMORIES;
        if is_full() {
            host.collect_garbage();
        }
        if is_full() || !self.add(host, bytes.saturating_add(MEMORY_OVERHEAD)) {
            return false;
        }
        MEMORIES.fetch_add(1, Relaxed);
        self.memories += 1;
        true
    }
}

impl Drop for Budget {
    fn drop(&mut self) {
        MEMORIES.fetch_sub(self.memories, Relaxed);
    }
}
