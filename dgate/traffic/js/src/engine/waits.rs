//! Tracks when a hook is waiting for I/O that has its own timeout. The default `limits.wall`
//! excludes this time, under the conditions in `invocation/wall.rs`.

use std::sync::atomic::{AtomicU16, Ordering::Relaxed};

/// The kind of I/O that a hook is waiting for.
#[derive(Clone, Copy)]
pub(crate) enum WaitKind {
    /// The response to `ctx.next`.
    Next,
    /// A chunk of a service's response.
    ServiceChunk,
    /// A chunk of the response to a `fetch`.
    FetchedChunk,
    /// A chunk of the client's request body. Even an explicit `limits.wall` excludes this time.
    UploadChunk,
    /// The client's whole request body. This time does count, because the buffer occupies memory,
    /// but if `limits.wall` expires meanwhile, the client is at fault.
    Upload,
}

/// The number of active waits of each kind.
#[derive(Default)]
pub(crate) struct WaitCounts([AtomicU16; 5]);

impl WaitCounts {
    pub(super) fn add(&self, kind: WaitKind) {
        self.0[kind as usize].fetch_add(1, Relaxed);
    }

    pub(super) fn remove(&self, kind: WaitKind) {
        self.0[kind as usize].fetch_sub(1, Relaxed);
    }

    pub(crate) fn has(&self, kind: WaitKind) -> bool {
        self.0[kind as usize].load(Relaxed) > 0
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.iter().all(|count| count.load(Relaxed) == 0)
    }
}
