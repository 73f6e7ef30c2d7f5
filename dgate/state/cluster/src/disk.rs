//! Retries storage writes while the disk is full or read-only.
//!
//! openraft treats every storage error as fatal. Blocking until the write succeeds pauses the node
//! instead of stopping it.

use super::types::{CommandAction, LogEntry};
use dgate_store::{Batch, Store, StoreError};
use openraft::EntryPayload;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::Duration;

const LOG_TARGET: &str = "dgate::cluster::disk";

/// The delay between write attempts.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Returns whether a log entry may use the disk's reserved space. Election and membership entries
/// always may, because deleting data requires a working cluster.
pub(super) fn is_urgent(entry: &LogEntry) -> bool {
    /// Larger commands are treated as non-urgent without being parsed.
    const MAX_BYTES: usize = 1 << 20;
    let EntryPayload::Normal(command) = &entry.payload else {
        return true;
    };
    if command.0.len() > MAX_BYTES {
        return false;
    }
    match command.read() {
        Ok((_, CommandAction::Change(entry))) => entry.is_urgent(),
        Ok((_, CommandAction::Id(_))) => true,
        Err(_) => false,
    }
}

/// Tracks the writes that are blocked by a full or read-only disk.
#[derive(Default)]
pub(super) struct Disk(Mutex<Vec<Weak<DiskWriteError>>>);

/// The disk error that blocks a write.
pub(super) struct DiskWriteError {
    pub(super) error: String,
    /// `true` if the disk is read-only, and `false` if it is full.
    pub(super) is_read_only: bool,
}

impl Disk {
    /// Returns the disk error if a write is currently blocked.
    pub(super) fn write_error(&self) -> Option<Arc<DiskWriteError>> {
        self.0.lock().iter().find_map(Weak::upgrade)
    }

    /// Retries `attempt` while the disk is full or read-only, blocking the thread. `cause` extracts
    /// the store error from the attempt's error.
    pub(super) fn retry<T, E>(
        &self,
        cause: fn(&E) -> Option<&StoreError>,
        mut attempt: impl FnMut() -> Result<T, E>,
    ) -> Result<T, E> {
        let mut reported: Option<Arc<DiskWriteError>> = None;
        loop {
            let result = attempt();
            let error = result.as_ref().err().and_then(cause);
            let Some(error) = error.filter(|error| error.is_write_rejection()) else {
                return result;
            };
            let is_read_only = matches!(error, StoreError::ReadOnly { .. });
            if reported
                .as_ref()
                .is_none_or(|reported| reported.is_read_only != is_read_only)
            {
                reported = Some(self.report_write_error(error.to_string(), is_read_only));
            }
            std::thread::sleep(RETRY_DELAY);
        }
    }

    /// Writes a batch, blocking the thread until the disk accepts it.
    pub(super) fn write(&self, store: &dyn Store, batch: &Batch) -> Result<(), StoreError> {
        self.retry(|error| Some(error), || store.write(batch.clone()))
    }

    fn report_write_error(&self, error: String, is_read_only: bool) -> Arc<DiskWriteError> {
        let (state, remedy) = if is_read_only {
            ("read-only", "it is writable")
        } else {
            ("full", "space is freed")
        };
        tracing::error!(
            target: LOG_TARGET,
            error,
            "the disk is {state}: this node cannot take part in the cluster until {remedy}"
        );
        let disk_error = Arc::new(DiskWriteError {
            error,
            is_read_only,
        });
        let mut waiting = self.0.lock();
        waiting.retain(|disk_error| disk_error.strong_count() > 0);
        waiting.push(Arc::downgrade(&disk_error));
        disk_error
    }
}
