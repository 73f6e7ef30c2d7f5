//! Measures the load of the workers, and reports a worker that stands still.
//!
//! A thread reads two numbers that tokio keeps anyway: the busy time, and how often the worker has parked or woken up.
//! The workers therefore do nothing for it, and idle ones are not woken. tokio stores both numbers whenever a worker looks
//! for I/O. If a worker is awake and they stay the same, it serves no connection.

use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};
use tokio::runtime::RuntimeMetrics;

const LOG_TARGET: &str = "dgate::server::watchdog";

/// A worker stands still if it has not looked for I/O for this long.
const STALL_THRESHOLD: Duration = Duration::from_secs(1);
/// The time between two samples while all workers sleep.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The same while one is awake.
const BUSY_INTERVAL: Duration = Duration::from_millis(250);

const STALLS: &str = "dgate_worker_stalls_total";
const STALLED: &str = "dgate_worker_stalled";

/// The running workers of a server.
#[derive(Default)]
pub(super) struct Workers(Mutex<Vec<Worker>>);

/// Owns the thread, which ends when this is dropped.
pub(super) struct Watchdog {
    _stop: mpsc::Sender<()>,
}

/// A worker is watched until this is dropped.
pub(super) struct Watched<'a> {
    workers: &'a Workers,
    index: usize,
}

struct Worker {
    index: usize,
    runtime: RuntimeMetrics,
    /// tokio's numbers at the last sample, and when they were first seen.
    park_count: u64,
    reported_busy: Duration,
    unchanged_since: Instant,
    sampled_at: Instant,
    /// The busy time, with that of a task that is still running.
    busy: Duration,
    is_stalled: bool,
    stalls: u64,
}

impl Watchdog {
    pub(super) fn start(workers: Arc<Workers>) -> io::Result<Self> {
        let (_stop, stopped) = mpsc::channel();
        let watch = move || {
            let mut pause = IDLE_INTERVAL;
            while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                pause = IDLE_INTERVAL;
                for worker in workers.0.lock().iter_mut() {
                    if worker.sample() {
                        pause = BUSY_INTERVAL;
                    }
                }
            }
        };
        let thread = std::thread::Builder::new().name("dgate-watchdog".to_owned());
        thread.spawn(watch)?;
        Ok(Self { _stop })
    }
}

impl Workers {
    /// Adds a worker with its runtime, which has one thread.
    pub(super) fn watch(&self, index: usize, runtime: RuntimeMetrics) -> Watched<'_> {
        let now = Instant::now();
        self.0.lock().push(Worker {
            index,
            runtime,
            park_count: 0,
            reported_busy: Duration::ZERO,
            unchanged_since: now,
            sampled_at: now,
            busy: Duration::ZERO,
            is_stalled: false,
            stalls: 0,
        });
        Watched {
            workers: self,
            index,
        }
    }

    /// Returns the index of a worker that stood still at the last sample.
    pub(super) fn first_stalled(&self) -> Option<usize> {
        let workers = self.0.lock();
        workers
            .iter()
            .find(|worker| worker.is_stalled)
            .map(|worker| worker.index)
    }

    /// Sets the metrics of all workers.
    pub(super) fn publish(&self) {
        for worker in self.0.lock().iter_mut() {
            worker.sample();
            let labels = [("worker", worker.index.to_string())];
            // The counters of the facade have no fractions.
            metrics::gauge!("dgate_worker_busy_seconds_total", &labels)
                .set(worker.busy.as_secs_f64());
            metrics::counter!(STALLS, &labels).absolute(worker.stalls);
            metrics::gauge!(STALLED, &labels).set(u8::from(worker.is_stalled));
        }
    }
}

impl Drop for Watched<'_> {
    fn drop(&mut self) {
        let mut workers = self.workers.0.lock();
        workers.retain(|worker| worker.index != self.index);
    }
}

impl Worker {
    /// Returns whether the worker is awake.
    fn sample(&mut self) -> bool {
        let now = Instant::now();
        let park_count = self.runtime.worker_park_unpark_count(0);
        let reported_busy = self.runtime.worker_total_busy_duration(0);
        if park_count != self.park_count || reported_busy != self.reported_busy {
            if std::mem::take(&mut self.is_stalled) {
                let stalled_ms =
                    reported_busy.saturating_sub(self.reported_busy).as_millis() as u64;
                tracing::warn!(target: LOG_TARGET, worker = self.index, stalled_ms, "a worker runs again");
            }
            self.park_count = park_count;
            self.reported_busy = reported_busy;
            self.unchanged_since = now;
        }
        let is_awake = park_count & 1 == 0;
        let running = if is_awake {
            now - self.unchanged_since
        } else {
            Duration::ZERO
        };
        // The start of a long task is seen late. That time is added gradually, so that the rate stays at most 1.
        self.busy = (reported_busy + running).clamp(self.busy, self.busy + (now - self.sampled_at));
        self.sampled_at = now;
        if running >= STALL_THRESHOLD && !std::mem::replace(&mut self.is_stalled, true) {
            self.stalls += 1;
            tracing::warn!(
                target: LOG_TARGET,
                worker = self.index,
                hint = "look for a plugin or module that blocks, and for a lack of CPU or memory",
                "a worker stands still: its connections wait"
            );
        }
        is_awake
    }
}
