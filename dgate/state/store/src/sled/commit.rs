//! Group commit. If no flush is running, the syncing thread starts one that covers all writes so
//! far. Other threads wait for a flush that covers their writes. After a failed flush, all further
//! syncs fail.

use parking_lot::{Condvar, Mutex};
use std::sync::atomic::{AtomicU64, Ordering};

const LOG_TARGET: &str = "dgate::store::sled::commit";

/// Tracks the sequence numbers of the last written batch and the last durable batch.
#[derive(Default)]
pub(super) struct GroupCommit {
    written: AtomicU64,
    progress: Mutex<FlushProgress>,
    changed: Condvar,
}

#[derive(Default)]
struct FlushProgress {
    durable: u64,
    flushing: bool,
    failed: Option<String>,
}

/// Why a sync failed.
#[derive(Debug)]
pub(super) enum Failure<E> {
    /// This call's own flush failed.
    ThisFlush(E),
    /// An earlier flush or another thread's flush failed.
    EarlierFlush(String),
}

impl GroupCommit {
    pub(super) fn starting_at(durable: u64) -> Self {
        let commit = Self::default();
        commit.written.store(durable, Ordering::Release);
        commit.progress.lock().durable = durable;
        commit
    }

    pub(super) fn written(&self) -> u64 {
        self.written.load(Ordering::Acquire)
    }

    /// Records that a batch is readable. Only one thread at a time writes.
    pub(super) fn set_written(&self, sequence: u64) {
        self.written.store(sequence, Ordering::Release);
    }

    /// Returns the error that disabled writes, if any.
    pub(super) fn failed(&self) -> Option<String> {
        self.progress.lock().failed.clone()
    }

    /// Disables further writes. Only the first reason is recorded and logged.
    pub(super) fn fail(&self, reason: String) {
        let mut progress = self.progress.lock();
        if progress.failed.is_none() {
            tracing::error!(
                target: LOG_TARGET,
                error = reason,
                "the storage has failed, and rejects all writes: check the disk, then restart the gateway"
            );
            progress.failed = Some(reason);
        }
        self.changed.notify_all();
    }

    /// Blocks until all earlier writes are durable. `flush` receives the last sequence number that
    /// it must cover.
    pub(super) fn sync<E: std::fmt::Display>(
        &self,
        flush: impl FnOnce(u64) -> Result<(), E>,
    ) -> Result<(), Failure<E>> {
        let target = self.written();
        let mut progress = self.progress.lock();
        loop {
            if let Some(reason) = &progress.failed {
                return Err(Failure::EarlierFlush(reason.clone()));
            }
            if progress.durable >= target {
                return Ok(());
            }
            if !progress.flushing {
                break;
            }
            self.changed.wait(&mut progress);
        }
        progress.flushing = true;
        drop(progress);

        // Read again, to include writes of other threads during the wait.
        let covers = self.written();
        let flushing = FlushGuard(self);
        let result = flush(covers);
        match &result {
            Ok(()) => self.progress.lock().durable = covers,
            Err(error) => self.fail(error.to_string()),
        }
        drop(flushing);
        result.map_err(Failure::ThisFlush)
    }
}

/// Lets the waiting threads continue, even if a flush panics.
struct FlushGuard<'a>(&'a GroupCommit);

impl Drop for FlushGuard<'_> {
    fn drop(&mut self) {
        self.0.progress.lock().flushing = false;
        self.0.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::{Barrier, mpsc};

    type Never = std::convert::Infallible;

    #[test]
    fn writers_share_a_flush() {
        let commit = &GroupCommit::default();
        let flushes = &AtomicU64::new(0);
        let all = &Barrier::new(8);
        let (started, in_flush) = mpsc::channel();
        let (resume, wait) = mpsc::channel::<()>();
        commit.set_written(1);
        std::thread::scope(|scope| {
            scope.spawn(move || {
                let flush = |_| {
                    started.send(()).unwrap();
                    wait.recv().unwrap();
                    Ok::<(), Never>(())
                };
                commit.sync(flush).unwrap();
            });
            // The first flush is running and does not cover the following writes.
            in_flush.recv().unwrap();
            commit.set_written(9);
            for _ in 0..8 {
                scope.spawn(move || {
                    all.wait();
                    let flush = |covers| {
                        assert_eq!(covers, 9);
                        flushes.fetch_add(1, Ordering::Relaxed);
                        Ok::<(), Never>(())
                    };
                    commit.sync(flush).unwrap();
                    assert_eq!(flushes.load(Ordering::Relaxed), 1);
                });
            }
            resume.send(()).unwrap();
        });
        assert_eq!(flushes.load(Ordering::Relaxed), 1);
        // Without new writes, no flush is needed.
        commit
            .sync(|_| -> Result<(), Never> { panic!("no flush is needed") })
            .unwrap();
    }

    #[test]
    fn no_flush_after_a_failed_one() {
        let commit = GroupCommit::default();
        commit.set_written(1);
        let failed = commit.sync(|_| Err("no disk"));
        assert!(matches!(failed, Err(Failure::ThisFlush("no disk"))));
        let after = commit.sync(|_| -> Result<(), &str> { panic!("proves nothing") });
        assert!(matches!(after, Err(Failure::EarlierFlush(reason)) if reason == "no disk"));
        assert_eq!(commit.failed().as_deref(), Some("no disk"));
    }

    #[test]
    fn waiting_threads_continue_after_a_panicking_flush() {
        let commit = GroupCommit::default();
        commit.set_written(1);
        let panicked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            let _ = commit.sync(|_| -> Result<(), Never> { panic!("sled") });
        }));
        assert!(panicked.is_err());
        commit.sync(|_| Ok::<(), Never>(())).unwrap();
    }
}
