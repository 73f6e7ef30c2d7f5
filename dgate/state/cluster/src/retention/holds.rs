//! Prevents the leader from purging log entries that followers still need. Each follower has a
//! *hold*, which expires unless the follower makes progress.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// The retention holds, keyed by node ID.
#[derive(Default)]
pub(crate) struct LogHolds(Mutex<BTreeMap<u64, Hold>>);

struct Hold {
    /// The first entry that the node needs.
    first_index: u64,
    expires: Instant,
    /// Keeps the hold from expiring while a snapshot transfer is in progress.
    transfer: Weak<()>,
    /// The size of the transferred snapshot in bytes.
    snapshot_bytes: u64,
}

impl Hold {
    fn new(first_index: u64, transfer: Weak<()>) -> Self {
        Self {
            first_index,
            expires: Instant::now(),
            transfer,
            snapshot_bytes: 0,
        }
    }
}

impl LogHolds {
    /// Retains the entries starting at `first_index` until the returned guard is dropped.
    pub(crate) fn retain_during_transfer(&self, node: u64, first_index: u64) -> Arc<()> {
        let transfer = Arc::new(());
        let hold = Hold::new(first_index, Arc::downgrade(&transfer));
        self.0.lock().insert(node, hold);
        transfer
    }

    /// Records the size of the snapshot being sent to a node.
    pub(crate) fn set_snapshot_size(&self, node: u64, bytes: u64) {
        if let Some(hold) = self.0.lock().get_mut(&node) {
            hold.snapshot_bytes = bytes;
        }
    }

    /// Extends a node's hold on the entries starting at `first_index`, so that it expires after
    /// `time`.
    pub(crate) fn renew(&self, node: u64, first_index: u64, time: Duration) {
        let mut holds = self.0.lock();
        let hold = holds
            .entry(node)
            .or_insert_with(|| Hold::new(first_index, Weak::new()));
        hold.first_index = hold.first_index.max(first_index);
        hold.expires = Instant::now() + time;
    }

    /// Returns the lowest retained index. `is_relevant` filters the holds by their first index and
    /// snapshot size.
    pub(super) fn first_needed(&self, is_relevant: impl Fn(u64, u64) -> bool) -> Option<u64> {
        let mut holds = self.0.lock();
        let now = Instant::now();
        holds.retain(|_, hold| hold.expires > now || hold.transfer.strong_count() > 0);
        let relevant = holds
            .values()
            .filter(|hold| is_relevant(hold.first_index, hold.snapshot_bytes));
        relevant.map(|hold| hold.first_index).min()
    }
}
