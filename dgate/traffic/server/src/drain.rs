//! Graceful shutdown of connections. It costs nothing during normal operation.
//!
//! Every connection and every tunnel holds a [`Guard`], which is a slot with the waker of its task,
//! written once. A poll reads one atomic that changes three times in the life of the process, so
//! connections need no channel and no additional future. [`Drain::start`] raises the level and
//! wakes every slot. [`Drain::force`] does so again when `shutdown_timeout` is over.
//!
//! ```ignore
//! let drain = Drain::new();
//! let guard = drain.guard();                 // one per connection
//! drain.start();                             // SIGTERM
//! if tokio::time::timeout(limit, drain.wait_idle()).await.is_err() {
//!     drain.force();                         // ends the rest
//! }
//! ```

use std::{
    fmt,
    future::{Future, poll_fn},
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
    task::{Poll, Waker},
};

use parking_lot::Mutex;

/// The progress of the shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Level {
    /// Normal operation.
    Running = 0,
    /// New connections are still accepted, and HTTP/1 responses tell their clients to reconnect.
    Leaving = 1,
    /// Requests in flight finish, and new connections are refused.
    Draining = 2,
    /// The grace period has expired, and all connections close immediately.
    Forced = 3,
}

/// Coordinates a graceful shutdown. Clones share the same state.
#[derive(Clone)]
pub struct Drain {
    inner: Arc<Inner>,
}

/// A guard held by a connection, tunnel or listener. It receives shutdown notifications, and
/// graceful shutdown waits until it is dropped.
///
/// Use a guard from only one task at a time, because only the most recently registered waker is
/// called.
pub struct Guard {
    inner: Arc<Inner>,
    slot: u32,
    is_connection: bool,
}

struct Inner {
    level: AtomicU8,
    table: Mutex<Table>,
    /// Each background task of a module holds a clone. A [`Guard`] would take the lock for each
    /// request.
    background_tasks: Arc<()>,
}

/// One lock for the counts, slots and waiters. It is taken twice per connection, and never per
/// request.
#[derive(Default)]
struct Table {
    slots: Vec<Slot>,
    /// The first free slot. Each free slot names the next one.
    free: Option<u32>,
    connections: usize,
    holds: usize,
    /// The tasks in [`Drain::wait_idle`].
    waiters: Vec<Waker>,
}

enum Slot {
    Free(Option<u32>),
    Taken(Option<Waker>),
}

impl Drain {
    /// Creates a shutdown coordinator in the running state.
    pub fn new() -> Self {
        Self {
            inner: Arc::new(Inner {
                level: AtomicU8::new(Level::Running as u8),
                table: Mutex::new(Table::default()),
                background_tasks: Arc::default(),
            }),
        }
    }

    /// Registers a connection or tunnel. [`Drain::open`] counts it, and the shutdown waits for it.
    pub fn guard(&self) -> Guard {
        self.register(true)
    }

    /// Registers a task, such as a listener, that shutdown must wait for but that does not count as
    /// an open connection.
    pub fn hold(&self) -> Guard {
        self.register(false)
    }

    pub(super) fn background_token(&self) -> Arc<()> {
        self.inner.background_tasks.clone()
    }

    /// Returns whether modules still have background work for completed requests.
    /// [`Drain::wait_idle`] does not wait for that work. Used by `dgate-program`.
    pub fn has_background_work(&self) -> bool {
        Arc::strong_count(&self.inner.background_tasks) > 1
    }

    /// Makes HTTP/1 connections close after their next response. Used by `dgate-program`.
    pub fn announce(&self) {
        self.inner.raise(Level::Leaving);
    }

    /// Starts a graceful shutdown and notifies all guards. Further calls have no effect.
    pub fn start(&self) {
        self.inner.raise(Level::Draining);
    }

    /// Forces all remaining connections and tunnels to close.
    pub fn force(&self) {
        self.inner.raise(Level::Forced);
    }

    /// Returns the current shutdown phase.
    pub fn level(&self) -> Level {
        self.inner.level()
    }

    /// Whether a shutdown has started.
    pub fn is_draining(&self) -> bool {
        self.level() >= Level::Draining
    }

    /// Number of open connections and tunnels.
    pub fn open(&self) -> usize {
        self.inner.table.lock().connections
    }

    /// Waits until a shutdown has started.
    pub fn draining(&self) -> impl Future<Output = ()> + Send + use<> {
        let hold = self.hold();
        async move { hold.draining().await }
    }

    /// Waits until all guards are dropped. This completes immediately if none exist, so call it
    /// after [`Drain::start`], when no new guards are created.
    pub fn wait_idle(&self) -> impl Future<Output = ()> + Send + use<> {
        let inner = self.inner.clone();
        poll_fn(move |cx| {
            let mut table = inner.table.lock();
            if table.is_idle() {
                return Poll::Ready(());
            }
            if !table.waiters.iter().any(|w| w.will_wake(cx.waker())) {
                table.waiters.push(cx.waker().clone());
            }
            Poll::Pending
        })
    }

    fn register(&self, is_connection: bool) -> Guard {
        let slot = self.inner.table.lock().insert(is_connection);
        Guard {
            inner: self.inner.clone(),
            slot,
            is_connection,
        }
    }
}

impl super::Server {
    /// Returns the server's shutdown coordinator, which lets another task force the shutdown.
    pub fn drain(&self) -> Drain {
        self.drain.clone()
    }
}

impl Default for Drain {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for Drain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Drain")
            .field("level", &self.level())
            .field("open", &self.open())
            .finish()
    }
}

impl Guard {
    /// Returns the shutdown coordinator that this guard is registered with.
    pub(super) fn drain(&self) -> Drain {
        Drain {
            inner: self.inner.clone(),
        }
    }

    /// Returns the current shutdown phase, using a single atomic load.
    #[inline]
    pub fn level(&self) -> Level {
        self.inner.level()
    }

    /// Registers a waker to be called when the shutdown phase changes. Check [`Guard::level`] after
    /// registering.
    pub fn watch(&self, waker: &Waker) {
        let mut table = self.inner.table.lock();
        if let Slot::Taken(registered) = &mut table.slots[self.slot as usize]
            && !registered.as_ref().is_some_and(|w| w.will_wake(waker))
        {
            *registered = Some(waker.clone());
        }
    }

    /// Waits until shutdown starts. The future is safe to poll again after completion.
    pub fn draining(&self) -> impl Future<Output = ()> + Send {
        self.reached(Level::Draining)
    }

    /// Waits until the shutdown grace period ends. The future is safe to poll again after
    /// completion.
    pub fn forced(&self) -> impl Future<Output = ()> + Send {
        self.reached(Level::Forced)
    }

    fn reached(&self, level: Level) -> impl Future<Output = ()> + Send {
        poll_fn(move |cx| {
            if self.level() < level {
                self.watch(cx.waker());
                // Checked again, because the level may have changed before the waker was
                // registered.
                if self.level() < level {
                    return Poll::Pending;
                }
            }
            Poll::Ready(())
        })
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        let waiters = self
            .inner
            .table
            .lock()
            .remove(self.slot, self.is_connection);
        waiters.into_iter().for_each(Waker::wake);
    }
}

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Guard")
            .field("level", &self.level())
            .finish_non_exhaustive()
    }
}

impl Inner {
    #[inline]
    fn level(&self) -> Level {
        match self.level.load(Ordering::Acquire) {
            0 => Level::Running,
            1 => Level::Leaving,
            2 => Level::Draining,
            _ => Level::Forced,
        }
    }

    fn raise(&self, level: Level) {
        let wakers: Vec<Waker> = {
            let table = self.table.lock();
            // Changed under the lock, so that a waker registered afterwards finds the new level.
            if self.level.fetch_max(level as u8, Ordering::AcqRel) >= level as u8 {
                return;
            }
            let slot_waker = |slot: &Slot| match slot {
                Slot::Taken(waker) => waker.clone(),
                Slot::Free(_) => None,
            };
            table.slots.iter().filter_map(slot_waker).collect()
        };
        wakers.into_iter().for_each(Waker::wake);
    }
}

impl Table {
    fn is_idle(&self) -> bool {
        self.connections == 0 && self.holds == 0
    }

    fn count(&mut self, is_connection: bool) -> &mut usize {
        if is_connection {
            &mut self.connections
        } else {
            &mut self.holds
        }
    }

    fn insert(&mut self, is_connection: bool) -> u32 {
        *self.count(is_connection) += 1;
        if let Some(slot) = self.free {
            if let Slot::Free(next) = self.slots[slot as usize] {
                self.free = next;
            }
            self.slots[slot as usize] = Slot::Taken(None);
            return slot;
        }
        let slot = u32::try_from(self.slots.len()).expect("fewer than 2^32 sockets exist");
        self.slots.push(Slot::Taken(None));
        slot
    }

    /// Frees the slot. Returns the waiters if it was the last one.
    fn remove(&mut self, slot: u32, is_connection: bool) -> Vec<Waker> {
        *self.count(is_connection) -= 1;
        self.slots[slot as usize] = Slot::Free(self.free);
        self.free = Some(slot);
        if self.is_idle() {
            std::mem::take(&mut self.waiters)
        } else {
            Vec::new()
        }
    }
}
