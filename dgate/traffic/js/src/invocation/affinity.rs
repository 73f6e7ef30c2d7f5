//! Tracks which worker last used an engine with persistent sockets or broadcast channels, so that
//! the engine's tasks can run on the same worker. Also detects when the engine's module version has
//! been replaced.

use crate::engine::call::Call;
use crate::engine::websockets::ModuleSockets;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// The worker that last served a request with an engine, and the engine's module version.
pub(super) struct WorkerAffinity {
    worker: AtomicUsize,
    runtime: Mutex<Option<Handle>>,
    /// Whether a request has used the engine since [`Self::take_was_used`].
    was_used: AtomicBool,
    version: OnceLock<Arc<ModuleSockets>>,
    /// The worker of the task that delivers broadcasts. Dropping the sender ends the task.
    pub(super) delivery: Mutex<Option<(Option<usize>, oneshot::Sender<()>)>>,
}

impl WorkerAffinity {
    pub(super) fn new() -> Self {
        Self {
            worker: AtomicUsize::new(usize::MAX),
            runtime: Mutex::default(),
            was_used: AtomicBool::new(false),
            version: OnceLock::new(),
            delivery: Mutex::default(),
        }
    }

    /// Records that a request on the current worker used the engine.
    pub(super) fn record_request(&self, call: &Call) {
        self.was_used.store(true, Relaxed);
        // A standalone module belongs to no configuration, so it must not be treated as outdated.
        if self.version.get().is_none() && !call.module.sockets.is_retired() {
            let _ = self.version.set(call.module.sockets.clone());
        }
        let worker = dgate_core::upstream::worker();
        if self.worker.load(Relaxed) != worker
            && let Ok(current) = Handle::try_current()
        {
            let mut runtime = self.runtime.lock();
            *runtime = Some(current);
            self.worker.store(worker, Relaxed);
        }
    }

    /// Whether the module version has been removed from all configurations. Its group is usually
    /// dropped with the last request, but a `ctx` stored in a global can keep the group alive.
    pub(super) fn is_outdated(&self) -> bool {
        self.version
            .get()
            .is_some_and(|version| version.is_retired())
    }

    pub(super) fn take_was_used(&self) -> bool {
        self.was_used.swap(false, Relaxed)
    }

    /// Returns the preferred worker's runtime and index if it differs from `worker`.
    pub(super) fn migration_target(&self, worker: usize) -> Option<(Handle, usize)> {
        if self.worker.load(Relaxed) == worker {
            return None;
        }
        let runtime = self.runtime.lock();
        Some((runtime.clone()?, self.worker.load(Relaxed)))
    }
}
