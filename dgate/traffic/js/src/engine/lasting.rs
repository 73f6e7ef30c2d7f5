//! What an engine owns beyond its requests: its sockets, and the tasks that poll them and its timers.
//!
//! An engine is *retired* when it gets no new requests, and *closed* when those that it had have ended. Closing ends its
//! sockets and its tasks, so nothing connects again. Any thread may do both, also outside a runtime.

use super::call::Call;
use super::meta::ModuleInfo;
use parking_lot::Mutex;
use std::sync::atomic::{
    AtomicBool, AtomicU64,
    Ordering::{Relaxed, SeqCst},
};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

/// How long the sockets and timers of a group of modules live.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lifetimes {
    /// It imports no sockets. Timers end with their request.
    Plain,
    /// Sockets and timers belong to the engine.
    Lasting,
    /// Sockets and timers end with their request, because it has a binding `hyperdrive`.
    PerRequest,
}

impl Lifetimes {
    pub(crate) fn has_sockets(self) -> bool {
        self != Self::Plain
    }
}

/// The module whose `env` and permissions apply to code that belongs to no request, by the index of the module in which that
/// code began. It is set after the first engine of the group has loaded.
pub(crate) type OwnModules = Arc<OnceLock<Vec<Arc<ModuleInfo>>>>;

/// A socket, for the engine that owns it.
pub(crate) trait Connection: Send + Sync {
    /// Closes it at once. It must not run JavaScript, and must not need a runtime.
    fn close(&self);

    /// The number of bytes that it has sent and received.
    fn bytes_transferred(&self) -> u64;
}

struct OpenSocket {
    id: u64,
    /// The call that has opened it, or 0 for the top level.
    opener: u64,
    connection: Weak<dyn Connection>,
    /// Set by [`Lasting::close_idle_sockets`].
    last_activity: Option<Activity>,
}

/// When a socket was first seen with this number of transferred bytes.
#[derive(Clone, Copy)]
struct Activity {
    bytes: u64,
    at: Instant,
}

/// The lasting state of one engine.
pub(crate) struct Lasting {
    pub(crate) lifetimes: Lifetimes,
    pub(super) modules: OwnModules,
    is_retired: AtomicBool,
    is_broken: AtomicBool,
    is_closed: AtomicBool,
    discards_copies: AtomicBool,
    sockets: Mutex<Vec<OpenSocket>>,
    /// The calls whose tasks poll the operations of the engine.
    calls: Mutex<Vec<Arc<Call>>>,
    /// The CPU time of these calls, in nanoseconds, until their tasks take it.
    pub(crate) spent_nanos: AtomicU64,
}

impl Lasting {
    pub(crate) fn new(lifetimes: Lifetimes, modules: OwnModules) -> Arc<Self> {
        Arc::new(Self {
            lifetimes,
            modules,
            is_retired: AtomicBool::new(false),
            is_broken: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
            discards_copies: AtomicBool::new(false),
            sockets: Mutex::default(),
            calls: Mutex::default(),
            spent_nanos: AtomicU64::new(0),
        })
    }

    /// Sends new requests to another engine. Returns false if that has happened before.
    pub(crate) fn retire(&self) -> bool {
        // `Slot::remove_awaited` explains the ordering.
        !self.is_retired.swap(true, SeqCst)
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.is_retired.load(SeqCst)
    }

    /// Asks for a replacement of the engine. Returns false if it needs none, or has asked before.
    pub(super) fn mark_broken(&self) -> bool {
        !self.is_retired() && !self.discards_copies() && !self.is_broken.swap(true, Relaxed)
    }

    pub(crate) fn is_broken(&self) -> bool {
        self.is_broken.load(Relaxed)
    }

    /// Ends the sockets and the tasks. Returns false if that has happened before.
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

    /// Discards all shadow copies in this engine from now on, because it could not connect for one of them.
    pub(crate) fn discard_copies(&self) {
        self.discards_copies.store(true, Relaxed);
    }

    pub(crate) fn discards_copies(&self) -> bool {
        self.discards_copies.load(Relaxed)
    }

    /// Adds a call of the engine, whose task [`Self::wake_tasks`] wakes.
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
    ) -> SocketPlace {
        self.sockets.lock().push(OpenSocket {
            id,
            opener,
            connection,
            last_activity: None,
        });
        let lasting = self.clone();
        SocketPlace { id, lasting }
    }

    pub(super) fn close_socket(&self, id: u64) {
        self.close_sockets(|socket| socket.id == id);
    }

    /// Closes the sockets that a call has opened.
    pub(crate) fn close_sockets_of(&self, call: &Call) {
        self.close_sockets(|socket| socket.opener == call.id);
    }

    /// Closes the sockets that have transferred nothing since a call at least `max_idle` ago.
    pub(crate) fn close_idle_sockets(&self, max_idle: Duration) {
        // Dropping a connection may drop its place, which needs the lock.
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
        // Closing may drop a place, which needs the lock.
        let chosen: Vec<_> = self
            .sockets
            .lock()
            .extract_if(.., |socket| is_chosen(socket))
            .collect();
        for connection in chosen.iter().filter_map(|one| one.connection.upgrade()) {
            connection.close();
        }
    }
}

/// Counts an open socket in its engine until it is dropped.
pub(crate) struct SocketPlace {
    pub(super) id: u64,
    lasting: Arc<Lasting>,
}

impl Drop for SocketPlace {
    fn drop(&mut self) {
        let mut sockets = self.lasting.sockets.lock();
        sockets.retain(|socket| socket.id != self.id);
    }
}
