//! The worker whose requests use a slot with lasting sockets. The tasks of `resident` run there too.

use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use tokio::runtime::Handle;

pub(super) struct Home {
    worker: AtomicUsize,
    runtime: Mutex<Option<Handle>>,
    /// Whether a request has entered the slot since [`Self::take_visit`].
    is_visited: AtomicBool,
}

impl Home {
    pub(super) fn new() -> Self {
        Self {
            worker: AtomicUsize::new(usize::MAX),
            runtime: Mutex::default(),
            is_visited: AtomicBool::new(false),
        }
    }

    /// Records that a request of this thread's worker has entered the slot.
    pub(super) fn visit(&self) {
        self.is_visited.store(true, Relaxed);
        let worker = dgate_core::upstream::worker();
        if self.worker.load(Relaxed) != worker
            && let Ok(current) = Handle::try_current()
        {
            let mut runtime = self.runtime.lock();
            *runtime = Some(current);
            self.worker.store(worker, Relaxed);
        }
    }

    pub(super) fn take_visit(&self) -> bool {
        self.is_visited.swap(false, Relaxed)
    }

    /// The runtime and the index of the worker, unless it is this one.
    pub(super) fn other_than(&self, worker: usize) -> Option<(Handle, usize)> {
        if self.worker.load(Relaxed) == worker {
            return None;
        }
        let runtime = self.runtime.lock();
        Some((runtime.clone()?, self.worker.load(Relaxed)))
    }
}
