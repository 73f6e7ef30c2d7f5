//! The thread that starts batches. It sleeps until a commit, an election, a new snapshot or a finished
//! batch wakes it, or until the next message is due.
//!
//! A batch keeps its slot until its outcomes are durable, which bounds what a crash repeats. The sync
//! of the next send usually sees to that. The dispatcher syncs if none comes, or if it needs the slot.

use super::batch::Batch;
use crate::Control;
use dgate_js::BatchEngine;
use dgate_ledger::clock;
use dgate_ledger::queues::{BatchRules, NextBatch, Position};
use dgate_model::resource::Key;
use dgate_snapshot::{QueueConsumer, Snapshot};
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Weak};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Runtime};

const LOG_TARGET: &str = "dgate::control::queues";

/// The maximum number of batches that run on a node. Queues then take turns.
const MAX_BATCHES: usize = 64;

/// The longest sleep, which frees idle engines and notices a clock that has jumped. An engine is idle
/// after this time too.
const MAX_SLEEP: Duration = Duration::from_secs(60);

/// How long a queue rests after a batch could not start.
const FAILURE_PAUSE: Duration = Duration::from_secs(5);

/// How long to wait for a leader. No event tells when a leader's quorum comes back.
const LEADER_PAUSE: Duration = Duration::from_millis(250);

/// How long the outcomes of a batch wait for the sync of another write.
const MAX_SYNC_DELAY: Duration = Duration::from_millis(20);

/// The thread, if it exists.
#[derive(Default)]
pub(super) struct DispatcherThread(Mutex<Option<Thread>>);

impl Drop for DispatcherThread {
    fn drop(&mut self) {
        // The thread's engines keep the storage open.
        if let Some(thread) = self.0.get_mut() {
            thread.unpark();
        }
    }
}

impl Control {
    /// Wakes the dispatcher, or starts it if the gateway runs jobs and has consumers.
    pub(crate) fn wake_dispatcher(&self) {
        let mut existing = self.deliveries.dispatcher.0.lock();
        if let Some(thread) = &*existing {
            return thread.unpark();
        }
        let Some(control) = self.for_jobs().filter(|_| self.has_consumers()) else {
            return;
        };
        let started = Dispatcher::new().and_then(|dispatcher| {
            let thread = thread::Builder::new().name("dgate-queues".to_owned());
            thread.spawn(self.context.bind(move || dispatcher.run(&control)))
        });
        match started {
            Ok(handle) => *existing = Some(handle.thread().clone()),
            Err(error) => {
                tracing::error!(target: LOG_TARGET, %error, "cannot start the thread for queues")
            }
        }
    }

    fn has_consumers(&self) -> bool {
        self.snapshot.load().queue_consumers().next().is_some()
    }
}

struct Dispatcher {
    /// Only its pool of blocking threads is used.
    threads: Option<Runtime>,
    /// The snapshot from which the consumers were taken.
    snapshot: Weak<Snapshot>,
    queues: BTreeMap<Key, Queue>,
    /// The number of batches that have started.
    turns: u64,
    finished: (Sender<Finished>, Receiver<Finished>),
}

#[derive(Default)]
struct Queue {
    /// `None` while the batches of a removed consumer finish.
    consumer: Option<Arc<QueueConsumer>>,
    /// The occupied slots, including those of `unsynced`.
    batches: usize,
    unsynced: Vec<UnsyncedBatch>,
    running_ids: HashSet<Arc<str>>,
    /// The most recently used is last.
    idle_engines: Vec<(BatchEngine, Instant)>,
    last_turn: u64,
    paused_until: Option<Instant>,
}

/// A finished batch whose outcomes may not be durable yet.
struct UnsyncedBatch {
    /// A changeset that is not earlier than the outcomes.
    changeset: u64,
    sync_by: Instant,
}

struct Finished {
    queue: Key,
    positions: Vec<Position>,
    engine: BatchEngine,
    has_run: bool,
    changeset: u64,
}

impl Drop for Dispatcher {
    fn drop(&mut self) {
        // Running batches continue, and a shutdown waits for them.
        if let Some(threads) = self.threads.take() {
            threads.shutdown_background();
        }
    }
}

impl Dispatcher {
    fn new() -> std::io::Result<Self> {
        let threads = Builder::new_current_thread()
            .thread_name("dgate-batch")
            .build()?;
        Ok(Self {
            threads: Some(threads),
            snapshot: Weak::new(),
            queues: BTreeMap::new(),
            turns: 0,
            finished: channel(),
        })
    }

    fn run(mut self, control: &Weak<Control>) {
        if let Some(control) = control.upgrade() {
            control.ledger.set_dispatcher(thread::current());
        }
        while let Some(control) = control.upgrade() {
            // The lock keeps a new snapshot's wake-up from reaching a thread that has decided to end.
            let mut existing = control.deliveries.dispatcher.0.lock();
            self.update(&control);
            if self.queues.is_empty() || control.for_jobs().is_none() {
                *existing = None;
                return;
            }
            drop(existing);
            let sleep = match control.leadership() {
                Some(true) => self.start_batches(&control),
                Some(false) => MAX_SLEEP,
                None => LEADER_PAUSE,
            };
            let until_sync = self.time_until_sync();
            if until_sync.is_zero() {
                self.sync(&control);
                continue;
            }
            drop(control);
            thread::park_timeout(sleep.min(until_sync));
        }
    }

    fn occupied_slots(&self) -> usize {
        self.queues.values().map(|queue| queue.batches).sum()
    }

    /// Returns how long the outcomes of the finished batches may stay unsynced.
    fn time_until_sync(&self) -> Duration {
        let is_node_full = self.occupied_slots() >= MAX_BATCHES;
        let waits = self.queues.values().filter_map(|queue| {
            let oldest = queue.unsynced.first()?;
            if is_node_full || !queue.has_free_slot() {
                return Some(Duration::ZERO);
            }
            Some(oldest.sync_by.saturating_duration_since(Instant::now()))
        });
        waits.min().unwrap_or(MAX_SLEEP)
    }

    fn sync(&mut self, control: &Control) {
        // The store reports its own failure, and rejects the outcomes of all later batches.
        let _ = control.ledger.sync();
        for queue in self.queues.values_mut() {
            queue.free_slots(u64::MAX);
        }
    }

    /// Takes note of finished batches, and of the current consumers.
    fn update(&mut self, control: &Control) {
        let now = Instant::now();
        for finished in self.finished.1.try_iter() {
            if let Some(queue) = self.queues.get_mut(&finished.queue) {
                queue.finish(finished, now);
            }
        }
        let snapshot = control.snapshot.load_full();
        if !std::ptr::eq(self.snapshot.as_ptr(), &raw const *snapshot) {
            self.snapshot = Arc::downgrade(&snapshot);
            for queue in self.queues.values_mut() {
                queue.consumer = None;
                queue.paused_until = None;
            }
            for consumer in snapshot.queue_consumers() {
                let queue = self.queues.entry(consumer.queue.clone()).or_default();
                queue.consumer = Some(Arc::new(consumer));
            }
        }
        let durable = control.ledger.last_durable_queue_change();
        self.queues.retain(|_, queue| {
            queue.free_slots(durable);
            queue
                .idle_engines
                .retain(|(_, since)| now - *since < MAX_SLEEP);
            queue.consumer.is_some() || queue.batches > 0
        });
    }

    /// Starts all batches that may run. Returns how long nothing else will, unless something changes.
    fn start_batches(&mut self, control: &Control) -> Duration {
        let mut room = MAX_BATCHES - self.occupied_slots();
        let mut waiting: Vec<_> = self.queues.values_mut().collect();
        waiting.sort_by_key(|queue| queue.last_turn);
        let mut waiting = VecDeque::from(waiting);
        let mut sleep = MAX_SLEEP;
        while room > 0
            && let Some(queue) = waiting.pop_front()
        {
            match queue.next_batch(control) {
                NextBatch::Now(positions) => {
                    let (Some(threads), Some(batch)) =
                        (&self.threads, queue.start(control, positions))
                    else {
                        continue;
                    };
                    let finished = self.finished.0.clone();
                    let dispatcher = thread::current();
                    threads.spawn_blocking(control.context.bind(move || {
                        let _ = finished.send(run(batch));
                        dispatcher.unpark();
                    }));
                    room -= 1;
                    self.turns += 1;
                    queue.last_turn = self.turns;
                    waiting.push_back(queue);
                }
                NextBatch::After(wait) => sleep = sleep.min(wait),
                NextBatch::None => {}
            }
        }
        sleep
    }
}

fn run(mut batch: Batch) -> Finished {
    // After a panic, the queue must still get its slot and its messages back.
    let has_run = catch_unwind(AssertUnwindSafe(|| batch.run())).unwrap_or(false);
    Finished {
        queue: batch.consumer.queue.clone(),
        positions: batch.positions,
        engine: batch.engine,
        has_run,
        changeset: batch.ledger.last_queue_change(),
    }
}

impl Queue {
    fn has_free_slot(&self) -> bool {
        let consumer = self.consumer.as_ref();
        consumer.is_some_and(|consumer| self.batches < consumer.settings.max_concurrency())
    }

    /// Frees the slots of the batches whose outcomes are in the changesets up to `durable`.
    fn free_slots(&mut self, durable: u64) {
        let synced = self
            .unsynced
            .extract_if(.., |batch| batch.changeset <= durable);
        self.batches -= synced.count();
    }

    fn next_batch(&mut self, control: &Control) -> NextBatch {
        let Some(QueueConsumer {
            queue, settings, ..
        }) = self.consumer.as_deref()
        else {
            return NextBatch::None;
        };
        if let Some(pause) = self
            .paused_until
            .and_then(|end| end.checked_duration_since(Instant::now()))
        {
            return NextBatch::After(pause);
        }
        if !self.has_free_slot() {
            return NextBatch::None;
        }
        let rules = BatchRules {
            max_size: settings.max_batch_size(),
            timeout_ms: settings.max_batch_timeout().as_millis() as u64,
            max_retries: settings.max_retries(),
            running: &self.running_ids,
        };
        control.ledger.next_batch(queue, &rules, clock::now()).unwrap_or_else(|error| {
            tracing::warn!(target: LOG_TARGET, namespace = queue.namespace, queue = queue.name, %error, "a queue cannot be read");
            self.paused_until = Some(Instant::now() + FAILURE_PAUSE);
            NextBatch::After(FAILURE_PAUSE)
        })
    }

    /// Returns `None` if the gateway is shutting down.
    fn start(&mut self, control: &Control, positions: Vec<Position>) -> Option<Batch> {
        let consumer = self.consumer.clone()?;
        let running = control.count_run();
        if running.is_stopping() {
            return None;
        }
        self.batches += 1;
        self.running_ids
            .extend(positions.iter().map(|position| position.id.clone()));
        Some(Batch {
            ledger: control.ledger.clone(),
            consumer,
            positions,
            engine: self
                .idle_engines
                .pop()
                .map(|(engine, _)| engine)
                .unwrap_or_default(),
            activity: control.deliveries.activity.clone(),
            running,
        })
    }

    fn finish(&mut self, finished: Finished, now: Instant) {
        self.unsynced.push(UnsyncedBatch {
            changeset: finished.changeset,
            sync_by: now + MAX_SYNC_DELAY,
        });
        for position in &finished.positions {
            self.running_ids.remove(&position.id);
        }
        if finished.has_run {
            self.idle_engines.push((finished.engine, now));
        } else {
            self.paused_until = Some(now + FAILURE_PAUSE);
        }
    }
}
