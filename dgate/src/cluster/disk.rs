//! A full disk pauses a node instead of stopping it. openraft treats every error of the storage as final, so writes wait
//! until there is space.

use crate::store::{Batch, Store, StoreError};
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The pause between two attempts.
const PAUSE: Duration = Duration::from_secs(1);

/// The errors of the writes that wait for space.
#[derive(Default)]
pub(super) struct Disk(Mutex<Vec<Weak<str>>>);

impl Disk {
    /// The error, while a write waits for space.
    pub(super) fn full(&self) -> Option<Arc<str>> {
        self.0.lock().iter().find_map(Weak::upgrade)
    }

    /// Repeats `attempt` while it fails because the disk is full. Blocks.
    pub(super) fn retry<T, E: std::fmt::Display>(
        &self,
        is_full: fn(&E) -> bool,
        mut attempt: impl FnMut() -> Result<T, E>,
    ) -> Result<T, E> {
        let mut noted = None;
        loop {
            match attempt() {
                Err(error) if is_full(&error) => {
                    noted.get_or_insert_with(|| self.note(&error.to_string()));
                    std::thread::sleep(PAUSE);
                }
                result => return result,
            }
        }
    }

    /// Writes a batch as soon as there is space. Blocks.
    pub(super) fn write(&self, store: &dyn Store, batch: &Batch) -> Result<(), StoreError> {
        self.retry(
            |error| matches!(error, StoreError::Full { .. }),
            || store.write(batch.clone()),
        )
    }

    fn note(&self, error: &str) -> Arc<str> {
        tracing::error!(
            error,
            "the disk is full: this node cannot take part in the cluster until space is freed"
        );
        let (error, mut waiting) = (Arc::from(error), self.0.lock());
        waiting.retain(|error| error.strong_count() > 0);
        waiting.push(Arc::downgrade(&error));
        error
    }
}
