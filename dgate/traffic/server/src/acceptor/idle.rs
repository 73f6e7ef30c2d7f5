//! Tracks idle connections that can be evicted, oldest first, when the connection limit is reached.
//!
//! When a connection's timer finds it idle, the connection joins the `EvictionQueue` and receives
//! an `EvictionHandle`. The acceptor evicts the oldest entry to free a slot for a new client. A new
//! request cancels the entry with one atomic store, and the timer removes it later, so requests
//! never lock the queue.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::SeqCst;
use std::task::Waker;
use std::time::Duration;

/// How long a connection must be idle before it becomes evictable. Until then, another request is
/// likely.
pub(crate) const EVICTION_DELAY: Duration = Duration::from_secs(1);
/// The eviction delay before the first request, which clients do not retry if the connection
/// closes.
pub(crate) const EVICTION_DELAY_UNUSED: Duration = Duration::from_secs(10);
/// The eviction delay for HTTP/2, measured from the last data that the client acknowledged.
pub(crate) const EVICTION_DELAY_HTTP2: Duration = Duration::from_secs(4);

// The values of `IdleConnection::state`.
const QUEUED: u8 = 0;
const EVICTED: u8 = 1;
const CANCELLED: u8 = 2;

/// The queue of evictable idle connections, shared by all workers.
#[derive(Debug, Default)]
pub(super) struct EvictionQueue(Mutex<Queue>);

#[derive(Debug, Default)]
struct Queue {
    last_sequence: u64,
    connections: BTreeMap<u64, Arc<IdleConnection>>,
}

#[derive(Debug)]
struct IdleConnection {
    state: AtomicU8,
    task: Waker,
    sequence: u64,
    queue: Arc<EvictionQueue>,
}

/// An idle connection's entry in the eviction queue. Dropping it removes the entry.
#[derive(Debug)]
pub(crate) struct EvictionHandle(Arc<IdleConnection>);

impl EvictionQueue {
    /// Adds a connection to the queue. `task` is woken when the connection is selected for
    /// eviction.
    pub(super) fn add(self: &Arc<Self>, task: &Waker) -> EvictionHandle {
        let mut queue = self.0.lock();
        queue.last_sequence += 1;
        let connection = Arc::new(IdleConnection {
            state: AtomicU8::new(QUEUED),
            task: task.clone(),
            sequence: queue.last_sequence,
            queue: self.clone(),
        });
        queue
            .connections
            .insert(connection.sequence, connection.clone());
        EvictionHandle(connection)
    }

    /// Asks the oldest idle connection to close. It stays open if a request has arrived in the
    /// meantime.
    pub(super) fn evict_oldest(&self) {
        loop {
            let Some((_, connection)) = self.0.lock().connections.pop_first() else {
                return;
            };
            if connection
                .state
                .compare_exchange(QUEUED, EVICTED, SeqCst, SeqCst)
                .is_ok()
            {
                return connection.task.wake_by_ref();
            }
        }
    }
}

impl EvictionHandle {
    /// Returns whether a new client needs the slot.
    pub(crate) fn is_evicted(&self) -> bool {
        self.0.state.load(SeqCst) == EVICTED
    }

    /// Prevents eviction, because the connection is active again.
    pub(crate) fn cancel(&self) {
        self.0.state.store(CANCELLED, SeqCst);
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        self.0.state.load(SeqCst) == CANCELLED
    }
}

impl Drop for EvictionHandle {
    fn drop(&mut self) {
        self.0.queue.0.lock().connections.remove(&self.0.sequence);
    }
}
