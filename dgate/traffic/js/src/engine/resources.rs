//! Engine resources that outlive individual requests: sockets, and the tasks that poll sockets and
//! timers.
//!
//! An engine is *retired* when it stops accepting requests, and *closed* once its remaining
//! requests have finished. Closing ends its sockets and tasks, so nothing reconnects. Both steps
//! are safe on any thread, even outside a Tokio runtime.

use super::call::Call;
use super::module_info::ModuleInfo;
use dgate_model::broadcast::Inbox;
use parking_lot::Mutex;
use std::sync::atomic::{
    AtomicBool, AtomicU64,
    Ordering::{Relaxed, SeqCst},
};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

/// How long the sockets and timers of a group of modules live.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SocketLifetime {
    /// The modules import no socket API. Timers end with their request.
    NoSockets,
    /// Sockets and timers belong to the engine.
    PerEngine,
    /// Sockets and timers end with their request, because the group has a `hyperdrive` binding.
    PerRequest,
}

impl SocketLifetime {
    pub(crate) fn has_sockets(self) -> bool {
        self != Self::NoSockets
    }
}

/// For each module index, the module that supplies `env` and permissions to code running outside a
/// request. Set after the group's first engine has loaded.
pub(crate) type BackgroundIdentities = Arc<OnceLock<Vec<Arc<ModuleInfo>>>>;

/// The interface through which an engine manages a socket.
pub(crate) trait Connection: Send + Sync {
    /// Closes the socket immediately. Must not run JavaScript or require a Tokio runtime.
    fn close(&self);

    /// Returns the total number of bytes sent and received.
    fn bytes_transferred(&self) -> u64;
}

struct OpenSocket {
    id: u64,
    /// The ID of the call that opened the socket, or 0 for top-level code.
    opener: u64,
    connection: Weak<dyn Connection>,
    /// Set by [`EngineResources::close_idle_sockets`].
    last_activity: Option<Activity>,
}

/// When a socket was first seen with this number of transferred bytes.
#[derive(Clone, Copy)]
struct Activity {
    bytes: u64,
    at: Instant,
}

/// An engine's lifecycle state, open sockets and I/O tasks.
pub(crate) struct EngineResources {
    pub(crate) socket_lifetime: SocketLifetime,
    pub(super) modules: BackgroundIdentities,
    is_retired: AtomicBool,
    is_broken: AtomicBool,
    is_closed: AtomicBool,
    discards_shadow_requests: AtomicBool,
    sockets: Mutex<Vec<OpenSocket>>,
    /// The engine-owned calls, each of which has an I/O task.
    calls: Mutex<Vec<Arc<Call>>>,
    /// CPU time used by `calls` since an I/O task last collected it, in nanoseconds.
    pub(crate) cpu_time_nanos: AtomicU64,
    /// Set when the engine's first broadcast channel opens.
    pub(crate) inbox: OnceLock<Arc<Inbox>>,
    /// Whether channels have stopped receiving, because their module version has ended.
    pub(crate) has_lost_listeners: AtomicBool,
}

impl EngineResources {
    pub(crate) fn new(socket_lifetime: SocketLifetime, modules: BackgroundIdentities) -> Arc<Self> {
        Arc::new(Self {
            socket_lifetime,
            modules,
            is_retired: AtomicBool::new(false),
            is_broken: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
            discards_shadow_requests: AtomicBool::new(false),
            sockets: Mutex::default(),
            calls: Mutex::default(),
            cpu_time_nanos: AtomicU64::new(0),
            inbox: OnceLock::new(),
            has_lost_listeners: AtomicBool::new(false),
        })
    }

    /// Whether the engine has ever had a broadcast channel.
    #[inline]
    pub(crate) fn has_channels(&self) -> bool {
        self.inbox.get().is_some()
    }

    /// Stops the engine from receiving new requests. Returns false if it was already retired.
    pub(crate) fn retire(&self) -> bool {
        // `EngineInstance::remove_awaited` explains the ordering.
        !self.is_retired.swap(true, SeqCst)
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.is_retired.load(SeqCst)
    }

    /// Marks the engine for replacement. Returns false if it is already marked or needs no
    /// replacement.
    pub(super) fn mark_broken(&self) -> bool {
        !self.is_retired()
            && !self.discards_shadow_requests()
            && !self.is_broken.swap(true, Relaxed)
    }

    pub(crate) fn is_broken(&self) -> bool {
        self.is_broken.load(Relaxed)
    }

    /// Closes all sockets and stops the I/O tasks. Returns false if the engine was already closed.
    pub(crate) fn close(&self) -> bool {
        if self.is_closed.swap(true, Relaxed) {
            return false;
        }
        self.close_sockets(|_| true);
        self.wake_tasks();
        true
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Relaxed)
    }

    /// Discards all further shadow requests in this engine, because one of them was denied a
    /// connection.
    pub(crate) fn discard_shadow_requests(&self) {
        self.discards_shadow_requests.store(true, Relaxed);
    }

    pub(crate) fn discards_shadow_requests(&self) -> bool {
        self.discards_shadow_requests.load(Relaxed)
    }

    /// Registers an engine-owned call for [`Self::wake_tasks`].
    pub(crate) fn add_call(&self, call: Arc<Call>) {
        self.calls.lock().push(call);
    }

    pub(crate) fn wake_tasks(&self) {
        for call in &*self.calls.lock() {
            call.waker.wake();
        }
    }

    pub(crate) fn socket_count(&self) -> usize {
        self.sockets.lock().len()
    }

    pub(super) fn add_socket(
        self: &Arc<Self>,
        id: u64,
        opener: u64,
        connection: Weak<dyn Connection>,
    ) -> SocketRegistration {
        self.sockets.lock().push(OpenSocket {
            id,
            opener,
            connection,
            last_activity: None,
        });
        let resources = self.clone();
        SocketRegistration { id, resources }
    }

    pub(super) fn close_socket(&self, id: u64) {
        self.close_sockets(|socket| socket.id == id);
    }

    /// Closes the sockets that a call has opened.
    pub(crate) fn close_sockets_opened_by(&self, call: &Call) {
        self.close_sockets(|socket| socket.opener == call.id);
    }

    /// Closes sockets that have been idle for `max_idle`. Activity is sampled each time this method
    /// runs.
    pub(crate) fn close_idle_sockets(&self, max_idle: Duration) {
        // Drop the connections after unlocking, because dropping a `SocketRegistration` takes the
        // lock.
        let mut connections = Vec::new();
        for socket in self.sockets.lock().iter_mut() {
            let Some(connection) = socket.connection.upgrade() else {
                continue;
            };
            let bytes = connection.bytes_transferred();
            if socket.last_activity.is_none_or(|last| last.bytes != bytes) {
                socket.last_activity = Some(Activity {
                    bytes,
                    at: Instant::now(),
                });
            }
            connections.push(connection);
        }
        drop(connections);
        self.close_sockets(|socket| {
            socket
                .last_activity
                .is_some_and(|last| last.at.elapsed() >= max_idle)
        });
    }

    fn close_sockets(&self, is_chosen: impl Fn(&OpenSocket) -> bool) {
        // Close the sockets after unlocking, because dropping a `SocketRegistration` takes the
        // lock.
        let chosen: Vec<_> = self
            .sockets
            .lock()
            .extract_if(.., |socket| is_chosen(socket))
            .collect();
        for connection in chosen
            .iter()
            .filter_map(|socket| socket.connection.upgrade())
        {
            connection.close();
        }
    }
}

/// Keeps a socket registered with its engine until dropped.
pub(crate) struct SocketRegistration {
    pub(super) id: u64,
    resources: Arc<EngineResources>,
}

impl Drop for SocketRegistration {
    fn drop(&mut self) {
        let mut sockets = self.resources.sockets.lock();
        sockets.retain(|socket| socket.id != self.id);
    }
}
