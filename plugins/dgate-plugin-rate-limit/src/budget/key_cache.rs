//! A thread-local cache of recent clients' account keys. The keys are SHA-256 hashes, which would
//! otherwise dominate the cost of a budget check.

use std::cell::RefCell;

/// The number of slots in the direct-mapped cache, 48 bytes each.
const SLOTS: usize = 16_384;

/// The hashes that identify a client in one budget.
#[derive(Clone, Copy, Default)]
pub(super) struct StoredKeys {
    /// The same on all nodes.
    pub(super) shared: u128,
    /// Differs between nodes with `scope: node`.
    pub(super) scoped: u128,
}

thread_local! {
    static CACHE: RefCell<Vec<(u128, StoredKeys)>> = RefCell::new(vec![Default::default(); SLOTS]);
}

/// Returns the cached keys for `id`, computing them on a miss. `id` must hash all inputs of
/// `compute` with a secret seed, so that clients cannot cause collisions.
pub(super) fn get_or_compute(id: u128, compute: impl FnOnce() -> StoredKeys) -> StoredKeys {
    CACHE.with_borrow_mut(|slots| {
        let (known_id, keys) = &mut slots[id as usize % SLOTS];
        if *known_id != id {
            *keys = compute();
            *known_id = id;
        }
        *keys
    })
}
