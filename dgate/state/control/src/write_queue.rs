//! A bounded queue for document writes from modules.
//!
//! A write uses a blocking thread only for the local disk, never to wait for a quorum. A slow disk
//! or a lost quorum therefore cannot exhaust the pool, which password checks and DNS also need.

use super::{Applied, Ledger, Rejection, write_documents};
use dgate_ledger::Entry;
use dgate_model::blocking::spawn_blocking;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The capacity of the queue: 16,384 small writes, or 256 MiB.
const QUEUE_UNITS: usize = 16_384;
const UNIT_BYTES: usize = 16 << 10;

/// Maximum number of writes in progress. The others wait in the queue.
const MAX_ACTIVE: usize = 256;

/// Maximum number of blocking threads.
const MAX_THREADS: usize = 64;

pub(super) enum WriteError {
    QueueFull,
    Rejected(Rejection),
    /// The write's task panicked or was stopped, so the outcome is unknown.
    Interrupted,
}

pub(super) struct WriteQueue {
    ledger: Arc<Ledger>,
    capacity: Semaphore,
    active: Arc<Semaphore>,
    threads: Semaphore,
}

impl WriteQueue {
    pub(super) fn new(ledger: Arc<Ledger>) -> Self {
        Self {
            ledger,
            capacity: Semaphore::new(QUEUE_UNITS),
            active: Arc::new(Semaphore::new(MAX_ACTIVE)),
            threads: Semaphore::new(MAX_THREADS),
        }
    }

    /// Writes an entry with `bytes` of data. Dropping the future cancels only a queued write.
    pub(super) async fn write(
        self: &Arc<Self>,
        entry: Entry,
        bytes: usize,
    ) -> Result<Applied, WriteError> {
        let units = u32::try_from(bytes.div_ceil(UNIT_BYTES)).unwrap_or(u32::MAX);
        let Ok(_queued) = self.capacity.try_acquire_many(units.max(1)) else {
            return Err(WriteError::QueueFull);
        };
        let permit = self.active.clone().acquire_owned().await;
        let queue = self.clone();
        let task = tokio::spawn(async move {
            let _permit = permit;
            queue.commit(entry).await
        });
        task.await.unwrap_or(Err(WriteError::Interrupted))
    }

    async fn commit(&self, entry: Entry) -> Result<Applied, WriteError> {
        let ledger = self.ledger.clone();
        match ledger.log().cloned() {
            Some(log) if !entry.options.dry_run => {
                let started = self.run_blocking(move || {
                    ledger.admit(&entry)?;
                    Ok(log.start_proposal(entry))
                });
                let proposal = started.await?;
                proposal.await.map_err(WriteError::Rejected)
            }
            _ => {
                self.run_blocking(move || write_documents(&ledger, entry))
                    .await
            }
        }
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, Rejection> + Send + 'static,
    ) -> Result<T, WriteError> {
        let _permit = self.threads.acquire().await;
        match spawn_blocking(work).await {
            Ok(result) => result.map_err(WriteError::Rejected),
            Err(_) => Err(WriteError::Interrupted),
        }
    }
}
