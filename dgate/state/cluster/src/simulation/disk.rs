//! A simulated disk that provides only the durability that [`Store`] guarantees. A crash truncates
//! the unsynced writes at a random batch. The torn batch is discarded, as sled does after a
//! checksum mismatch.

use super::Bug;
use super::scheduler::random_below;
use crate::log;
use dgate_store::{Batch, MemoryStore, Store, StoreError, Visit};
use parking_lot::Mutex;

#[derive(Default)]
pub(super) struct Disk {
    visible: MemoryStore,
    pub(super) durable: MemoryStore,
    unsynced: Mutex<Vec<Batch>>,
    /// The number of writes and syncs that succeed before all others fail.
    pub(super) fails_after: Mutex<Option<u64>>,
    pub(super) bug: Mutex<Option<Bug>>,
}

impl Disk {
    /// Simulates a power failure, and returns a disk with the surviving data.
    pub(super) fn crash(&self) -> Self {
        let written = self.unsynced.lock().len() as u64;
        self.persist(random_below(written + 1) as usize);
        let bug = *self.bug.lock();
        let mut all = Batch::new();
        let mut copy = |key: &[u8], value: &[u8]| {
            all.put(key, value);
            true
        };
        self.durable.scan(b"", None, &mut copy).unwrap();
        if bug == Some(Bug::ForgetsVote) {
            all.delete(log::VOTE);
        }
        let next = Self {
            bug: Mutex::new(bug),
            ..Self::default()
        };
        next.write(all).unwrap();
        next.persist(1);
        next
    }

    fn persist(&self, count: usize) {
        for batch in self.unsynced.lock().drain(..count) {
            self.durable.write(batch).unwrap();
        }
    }

    fn inject_failure(&self) -> Result<(), StoreError> {
        if let Some(left) = &mut *self.fails_after.lock() {
            *left = left.checked_sub(1).ok_or_else(|| StoreError::Failed {
                path: "disk".into(),
                reason: "a simulated error".to_owned(),
            })?;
        }
        Ok(())
    }
}

impl Store for Disk {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.visible.get(key)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.visible.scan(from, to, visit)
    }

    fn scan_back(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        self.visible.scan_back(from, to, visit)
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        self.inject_failure()?;
        self.unsynced.lock().push(batch.clone());
        self.visible.write(batch)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.inject_failure()?;
        let late = *self.bug.lock() == Some(Bug::AcknowledgesBeforeSync);
        let written = self.unsynced.lock().len();
        self.persist(written.saturating_sub(usize::from(late)));
        Ok(())
    }

    fn close(&self) -> Result<(), StoreError> {
        self.sync()
    }
}
