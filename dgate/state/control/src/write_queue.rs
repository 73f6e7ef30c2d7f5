//! A queue for document writes. A pending write occupies no thread: two blocking threads commit
//! all waiting writes in groups, and sync the disk once per group.
//!
//! A sync costs more than many commits, so writes are collected for as long as the tasks that are ready
//! keep adding more. On an idle runtime, a write does not wait.
//!
//! These threads wait only for the local disk, never for a quorum. A slow disk or a lost quorum
//! therefore cannot exhaust the blocking pool, which password checks and DNS also need.

use super::{Applied, Ledger, Rejection};
use dgate_core::BoxFuture;
use dgate_ledger::Entry;
use dgate_model::blocking::spawn_blocking;
use parking_lot::{Mutex, MutexGuard};
use std::collections::VecDeque;
use std::future::ready;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, oneshot};

/// Maximum number of writes in progress. The others wait for their turn.
const MAX_ACTIVE: usize = 256;

/// Maximum number of writes that share a sync.
const MAX_GROUP: usize = 64;

/// The limits of collecting, so that the disk works while a worker is busy.
const MAX_COLLECTED: usize = 32;
const MAX_COLLECTING_TIME: Duration = Duration::from_millis(10);

/// Collecting ends after this many turns of the scheduler without a write. Paced JavaScript needs one
/// turn to be woken, and another to run.
const QUIET_TURNS: usize = 2;

/// Commits are serialized, so one thread commits while the other waits for the disk.
const MAX_THREADS: usize = 2;

/// The result of a write, which in a cluster may still need a quorum.
type Completion = BoxFuture<Result<Applied, Rejection>>;

struct PendingWrite {
    entry: Entry,
    reply: oneshot::Sender<Completion>,
}

#[derive(Default)]
struct Backlog {
    /// The writes that the threads do not see yet.
    collected: Vec<PendingWrite>,
    /// How many writes the threads have been given since startup.
    released: u64,
    writes: VecDeque<PendingWrite>,
    threads: usize,
}

impl Backlog {
    fn last_number(&self) -> u64 {
        self.released + self.collected.len() as u64
    }
}

#[derive(Clone)]
pub(super) struct WriteQueue {
    ledger: Arc<Ledger>,
    active: Arc<Semaphore>,
    backlog: Arc<Mutex<Backlog>>,
}

impl WriteQueue {
    pub(super) fn new(ledger: Arc<Ledger>) -> Self {
        Self {
            ledger,
            active: Arc::new(Semaphore::new(MAX_ACTIVE)),
            backlog: Arc::default(),
        }
    }

    /// Writes an entry. Returns `None` if the write panicked or was stopped, so that its outcome is
    /// unknown. Dropping the future cancels only a write that is not in progress yet.
    pub(super) async fn write(&self, entry: Entry) -> Option<Result<Applied, Rejection>> {
        let permit = self.active.clone().acquire_owned().await.ok()?;
        let (reply, completion) = oneshot::channel();
        let number = self.collect(PendingWrite { entry, reply });
        let queue = self.clone();
        let task = tokio::spawn(async move {
            // The write counts as in progress until its task ends.
            let _permit = permit;
            queue.release_when_quiet(number).await;
            Some(completion.await.ok()?.await)
        });
        task.await.ok()?
    }

    /// Returns the write's sequence number, which starts at 1.
    fn collect(&self, write: PendingWrite) -> u64 {
        let mut backlog = self.backlog.lock();
        backlog.collected.push(write);
        let number = backlog.last_number();
        if backlog.collected.len() >= MAX_COLLECTED {
            self.release(backlog);
        }
        number
    }

    /// Returns when the threads have the write with this number.
    async fn release_when_quiet(&self, number: u64) {
        let started_at = Instant::now();
        let mut last_seen = number;
        let mut quiet_turns = 0;
        loop {
            {
                let backlog = self.backlog.lock();
                if backlog.released >= number {
                    return;
                }
                if backlog.last_number() > last_seen {
                    last_seen = backlog.last_number();
                    quiet_turns = 0;
                }
                if quiet_turns == QUIET_TURNS || started_at.elapsed() > MAX_COLLECTING_TIME {
                    return self.release(backlog);
                }
            }
            tokio::task::yield_now().await;
            quiet_turns += 1;
        }
    }

    /// Passes the collected writes to the threads.
    fn release(&self, mut backlog: MutexGuard<'_, Backlog>) {
        backlog.released = backlog.last_number();
        let collected = std::mem::take(&mut backlog.collected);
        backlog.writes.extend(collected);
        if backlog.threads < MAX_THREADS {
            backlog.threads += 1;
            drop(backlog);
            let thread = WriterThread {
                ledger: self.ledger.clone(),
                backlog: self.backlog.clone(),
                has_finished: false,
            };
            // The work continues without its handle.
            drop(spawn_blocking(move || thread.run()));
        }
    }
}

/// One of the threads that [`Backlog::threads`] counts.
struct WriterThread {
    ledger: Arc<Ledger>,
    backlog: Arc<Mutex<Backlog>>,
    has_finished: bool,
}

impl WriterThread {
    fn run(mut self) {
        loop {
            let mut backlog = self.backlog.lock();
            if backlog.writes.is_empty() {
                backlog.threads -= 1;
                self.has_finished = true;
                return;
            }
            let count = backlog.writes.len().min(MAX_GROUP);
            let group = backlog.writes.drain(..count).collect();
            drop(backlog);
            write_group(&self.ledger, group);
        }
    }
}

impl Drop for WriterThread {
    /// After a panic, or if the runtime stopped first, no write may wait for this thread.
    fn drop(&mut self) {
        if self.has_finished {
            return;
        }
        let mut backlog = self.backlog.lock();
        backlog.threads -= 1;
        if backlog.threads == 0 {
            backlog.writes.clear();
        }
    }
}

fn write_group(ledger: &Ledger, group: Vec<PendingWrite>) {
    let finish = |reply: oneshot::Sender<Completion>, result: Result<Applied, Rejection>| {
        let _ = reply.send(Box::pin(ready(result)));
    };
    let mut unsynced = Vec::new();
    for PendingWrite { entry, reply } in group {
        let dry_run = entry.options.dry_run;
        if let Err(rejection) = ledger.admit(&entry) {
            finish(reply, Err(rejection));
        } else if !dry_run && let Some(log) = ledger.log() {
            let _ = reply.send(log.start_proposal(entry));
        } else {
            let result = ledger
                .plan(entry)
                .and_then(|planned| ledger.commit(planned));
            // A rejection such as "not found" can reveal an earlier write that is not durable yet.
            if !dry_run && (result.is_ok() || !unsynced.is_empty()) {
                unsynced.push((reply, result));
            } else {
                finish(reply, result);
            }
        }
    }
    // An error cannot be cloned, so after a failure each write gets its own from the failed store.
    let mut is_durable = false;
    for (reply, result) in unsynced {
        let synced = if is_durable { Ok(()) } else { ledger.sync() };
        is_durable = synced.is_ok();
        finish(reply, synced.and(result));
    }
}
