//! Decides when JavaScript waits for the worker's next turn or is offloaded to a blocking thread,
//! and queues other callers while the engine is busy.
//!
//! An *entry* is one synchronous run of JavaScript. Its cost is unknown until it ends, so the
//! engine's recent entries decide:
//!
//! - After cheap entries, the next one starts immediately.
//! - After an expensive entry, the next ones wait while the worker's time budget is exhausted.
//!   They stay on the worker and yield periodically, which costs far less than changing threads.
//! - After a slow entry, or if it processes a lot of data, an entry is offloaded. It uses the same
//!   engine either way, so modules see no difference.

use super::raw::fiber;
use dgate_model::worker::pacing::{self, Lane};
use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::{Mutex, Notify, OwnedMutexGuard};

/// The CPU time above which an entry is expensive. Waiting for a turn costs a few percent of this.
pub(crate) const EXPENSIVE_ENTRY: Duration = Duration::from_micros(100);

/// Number of entries to pace after an expensive one. A call often has several cheap entries too.
const PACED_AFTER_EXPENSIVE_ENTRY: u32 = 32;

/// The CPU time above which an entry is slow. Offloading costs about a hundredth of this.
const LONG_ENTRY: Duration = Duration::from_millis(5);

/// Number of entries to offload after a slow one.
const OFFLOADS_AFTER_LONG_ENTRY: u32 = 8;

/// The `offloads_left` value that offloads every entry.
const ALWAYS: u32 = u32::MAX;

/// The data size at which an entry is expected to be slow.
pub(super) const LARGE_DATA_BYTES: usize = 256 * 1024;

thread_local! { static IS_WORKER: Cell<bool> = const { Cell::new(false) }; }

/// Marks this thread as a worker, which enables yielding and offloading. The thread must have
/// exclusive use of its engines.
pub fn enter_worker() {
    IS_WORKER.set(true);
}

/// Whether this thread is a worker.
pub(crate) fn on_worker() -> bool {
    IS_WORKER.get()
}

/// Serializes access to an engine while an entry is offloaded or suspended.
#[derive(Default)]
pub(crate) struct EngineQueue {
    /// Whether an entry is offloaded or suspended. Waiting entries do not set this flag, because
    /// under steady load every new entry would queue behind them and the queue would never drain.
    is_busy: AtomicBool,
    /// Number of upcoming entries to offload.
    offloads_left: AtomicU32,
    /// Number of upcoming entries that wait if the worker's time budget is exhausted.
    paced_left: AtomicU32,
    mutex: Arc<Mutex<()>>,
    /// Whether an entry is suspended. That entry may have started without a permit.
    is_paused: AtomicBool,
    resumed: Notify,
    uses_wasm: AtomicBool,
}

/// Permission to enter an engine, released on drop.
pub(crate) struct EnginePermit {
    queue: Arc<EngineQueue>,
    _guard: OwnedMutexGuard<()>,
}

impl EngineQueue {
    /// Whether entering the engine could block, because another thread or a suspended entry holds
    /// it.
    pub(crate) fn is_busy(&self) -> bool {
        self.is_busy.load(Relaxed)
    }

    /// Whether the next entry should be offloaded.
    pub(crate) fn should_offload(&self) -> bool {
        // Pausing inside WebAssembly would hold up the fiber that has done so earlier.
        self.expects_slow_entry() && on_worker()
            || self.uses_wasm.load(Relaxed) && fiber::has_paused_wasm()
    }

    #[cfg(feature = "wasm")]
    pub(crate) fn set_uses_wasm(&self) {
        self.uses_wasm.store(true, Relaxed);
    }

    /// Whether the next entry is expected to be slow.
    pub(crate) fn expects_slow_entry(&self) -> bool {
        self.offloads_left.load(Relaxed) > 0
    }

    /// Whether the next entry needs an [`EnginePermit`].
    pub(crate) fn needs_permit(&self) -> bool {
        self.is_busy() || self.should_offload()
    }

    /// Whether the next entry can start immediately.
    #[inline]
    pub(crate) fn is_open(&self) -> bool {
        !self.needs_permit() && !self.needs_turn()
    }

    /// Whether the next entry must wait for the worker's next turn.
    #[inline]
    pub(crate) fn needs_turn(&self) -> bool {
        self.paced_left.load(Relaxed) > 0 && pacing::is_exhausted()
    }

    /// Waits for the worker's next turn if necessary. An entry that needs a permit waits in
    /// [`Self::acquire`] instead, which admits only one entry at a time.
    pub(crate) async fn wait_for_turn(&self) {
        if !self.needs_permit() && self.needs_turn() {
            pacing::wait(Lane::NewCalls(self.id())).await;
        }
    }

    fn id(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }

    /// Records the CPU time of an entry.
    #[inline]
    pub(crate) fn record(&self, spent: Duration) {
        let paced_left = if spent > EXPENSIVE_ENTRY {
            PACED_AFTER_EXPENSIVE_ENTRY
        } else {
            self.paced_left.load(Relaxed).saturating_sub(1)
        };
        self.paced_left.store(paced_left, Relaxed);
        let offloads_left = match self.offloads_left.load(Relaxed) {
            ALWAYS => ALWAYS,
            _ if spent > LONG_ENTRY => OFFLOADS_AFTER_LONG_ENTRY,
            offloads_left => offloads_left.saturating_sub(1),
        };
        self.offloads_left.store(offloads_left, Relaxed);
    }

    /// Treats the next entries as if they followed an expensive one.
    pub(crate) fn pace_next_entries(&self) {
        self.paced_left.store(PACED_AFTER_EXPENSIVE_ENTRY, Relaxed);
    }

    /// Treats the next entries as if they followed a slow one.
    pub(crate) fn offload_next_entries(&self) {
        self.offloads_left
            .fetch_max(OFFLOADS_AFTER_LONG_ENTRY, Relaxed);
    }

    /// Offloads all future entries.
    pub(crate) fn always_offload(&self) {
        self.offloads_left.store(ALWAYS, Relaxed);
    }

    /// Offloads at least the next entry.
    pub(crate) fn offload_next(&self) {
        self.offloads_left.fetch_max(1, Relaxed);
    }

    /// Suspends the current entry until the worker's time budget allows it to continue.
    pub(super) fn pause_until_next_turn(&self) {
        self.pause(Box::pin(pacing::wait(Lane::SuspendedCall(self.id()))));
    }

    /// Suspends the current entry so that the worker can run other tasks. Tasks that need this
    /// engine queue meanwhile.
    pub(super) fn pause(&self, until: fiber::ResumeEvent) {
        self.is_busy.store(true, Relaxed);
        self.is_paused.store(true, Relaxed);
        fiber::pause(until);
        self.is_paused.store(false, Relaxed);
        self.is_busy.store(false, Relaxed);
        self.resumed.notify_waiters();
    }

    /// Calls `wait`, which blocks the current entry's thread. Tasks that need this engine queue
    /// meanwhile, instead of blocking on its lock.
    pub(super) fn block(&self, wait: impl FnOnce()) {
        let was_busy = self.is_busy.swap(true, Relaxed);
        self.is_paused.store(!was_busy, Relaxed);
        wait();
        self.is_paused.store(false, Relaxed);
        self.is_busy.store(was_busy, Relaxed);
        self.resumed.notify_waiters();
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.is_paused.load(Relaxed)
    }

    /// Waits until all earlier entries have ended, and the worker's time budget allows another.
    pub(crate) async fn acquire(self: &Arc<Self>) -> EnginePermit {
        let guard = self.mutex.clone().lock_owned().await;
        self.wait_while_paused().await;
        if !self.should_offload() && self.needs_turn() {
            pacing::wait(Lane::NewCalls(self.id())).await;
            // An entry without a permit may have started in the meantime.
            self.wait_while_paused().await;
        }
        EnginePermit {
            _guard: guard,
            queue: self.clone(),
        }
    }

    async fn wait_while_paused(&self) {
        loop {
            let resumed = self.resumed.notified();
            if !self.is_paused() {
                return;
            }
            resumed.await;
        }
    }
}

impl EnginePermit {
    /// Marks the entry as offloaded, so the worker does not enter the engine until the permit is
    /// dropped.
    pub(crate) fn mark_offloaded(&self) {
        self.queue.is_busy.store(true, Relaxed);
    }
}

impl Drop for EnginePermit {
    fn drop(&mut self) {
        self.queue.is_busy.store(false, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::pin::pin;

    #[tokio::test]
    async fn entries_queue_only_while_one_has_left_the_worker() {
        let queue = Arc::new(EngineQueue::default());
        let permit = queue.acquire().await;
        assert!(!queue.needs_permit());
        permit.mark_offloaded();
        assert!(queue.needs_permit());
        let mut waiting = pin!(queue.acquire());
        assert!(waiting.as_mut().now_or_never().is_none());
        drop(permit);
        // New entries bypass the waiting one, which still acquires its permit.
        assert!(!queue.needs_permit());
        assert!(waiting.now_or_never().is_some());
    }
}
