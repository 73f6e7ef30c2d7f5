//! Syncs the Raft log concurrently with other work, so that a write waits for only one disk sync.
//!
//! - A leader replicates entries while it syncs them (Ongaro's thesis, 10.2.1). openraft considers
//!   them durable immediately, so a follower's response is withheld from openraft until
//!   [`LogSyncer::sync_up_to`] returns. Concurrent writes share that sync.
//! - Applied documents are synced after a short delay. After a crash, the node replays them from
//!   its log.

use super::tasks;
use dgate_ledger::Ledger;
use parking_lot::Mutex;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The delay before applied documents are synced.
const DELAY: Duration = Duration::from_millis(50);

/// If an entry stays unsynced for this long, heartbeats wait for the sync too, so that a leader
/// with a hung disk is replaced.
const MAX_UNSYNCED_AGE: Duration = Duration::from_secs(1);

/// Batches the deferred syncs of log entries and applied documents.
pub(super) struct LogSyncer {
    ledger: Arc<Ledger>,
    /// The index and write time of each entry that may not be durable yet, in write order.
    unsynced: Mutex<Vec<(u64, Instant)>>,
    sync_lock: tokio::sync::Mutex<()>,
    applied: Notify,
    /// The first sync error.
    failure: OnceLock<String>,
    failed: Notify,
}

impl LogSyncer {
    pub(super) fn new(ledger: Arc<Ledger>) -> Self {
        Self {
            ledger,
            unsynced: Mutex::default(),
            sync_lock: tokio::sync::Mutex::default(),
            applied: Notify::new(),
            failure: OnceLock::new(),
            failed: Notify::new(),
        }
    }

    /// Records an entry that was written without a sync.
    pub(super) fn defer(&self, index: u64) {
        self.unsynced.lock().push((index, Instant::now()));
    }

    /// Waits until the log is durable up to `index`.
    pub(super) async fn sync_up_to(&self, index: u64) -> io::Result<()> {
        let needs_sync = || {
            self.unsynced
                .lock()
                .iter()
                .any(|(entry_index, written_at)| {
                    *entry_index <= index || written_at.elapsed() > MAX_UNSYNCED_AGE
                })
        };
        if !needs_sync() {
            return Ok(());
        }
        let _guard = self.sync_lock.lock().await;
        // Another caller's sync may have covered the index.
        if !needs_sync() {
            return Ok(());
        }
        let covered = self.unsynced.lock().len();
        self.sync().await?;
        self.unsynced.lock().drain(..covered);
        Ok(())
    }

    /// Schedules a background sync for newly applied documents.
    pub(super) fn schedule_sync(&self) {
        self.applied.notify_one();
    }

    /// Runs the background loop that syncs applied documents.
    pub(super) async fn run(&self) {
        loop {
            self.applied.notified().await;
            tokio::time::sleep(DELAY).await;
            // A failure stops the node through `failed`.
            let _ = self.sync().await;
        }
    }

    /// Returns the first sync error, if any.
    pub(super) fn failure(&self) -> Option<String> {
        self.failure.get().cloned()
    }

    /// Waits until a sync fails. openraft cannot detect the failure, because it does not wait for
    /// these syncs.
    pub(super) async fn failed(&self) {
        self.failed.notified().await;
    }

    async fn sync(&self) -> io::Result<()> {
        let ledger = self.ledger.clone();
        tasks::blocking(move || ledger.sync())
            .await?
            .map_err(|error| {
                let _ = self.failure.set(error.to_string());
                self.failed.notify_one();
                io::Error::other(error)
            })
    }
}
