//! Tracks idle connections that can be closed, oldest first, when the connection limit is reached.
//!
//! When a connection's timer finds it idle, it adds an *offer* to this queue, which marks the
//! connection as evictable. The acceptor *takes* the oldest offer to free a slot for a new client.
//! A new request *withdraws* the offer with one atomic store, and the timer removes it later, so
//! requests never lock the queue.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::SeqCst;
use std::task::Waker;
use std::time::Duration;

/// How long a connection must be idle before it offers its slot. Until then, another request is
/// likely.
pub(crate) const OFFER_DELAY: Duration = Duration::from_secs(1);
/// The offer delay before the first request, which clients do not retry if the connection closes.
pub(crate) const OFFER_DELAY_UNUSED: Duration = Duration::from_secs(10);
/// The offer delay for HTTP/2, measured from the last data that the client acknowledged.
pub(crate) const OFFER_DELAY_HTTP2: Duration = Duration::from_secs(4);

const OPEN: u8 = 0;
const TAKEN: u8 = 1;
const WITHDRAWN: u8 = 2;

/// The queue of evictable idle connections, shared by all workers.
#[derive(Debug, Default)]
pub(super) struct IdleOffers(Mutex<Queue>);

#[derive(Debug, Default)]
struct Queue {
    last_number: u64,
    connections: BTreeMap<u64, Arc<IdleConnection>>,
}

#[derive(Debug)]
struct IdleConnection {
    state: AtomicU8,
    task: Waker,
    number: u64,
    offers: Arc<IdleOffers>,
}

/// An idle connection's entry in the eviction queue. Dropping it removes the entry.
#[derive(Debug)]
pub(crate) struct IdleOffer(Arc<IdleConnection>);

impl IdleOffers {
    /// Adds a connection to the queue. `task` is woken when the connection is selected for
    /// eviction.
    pub(super) fn add(self: &Arc<Self>, task: &Waker) -> IdleOffer {
        let mut queue = self.0.lock();
        queue.last_number += 1;
        let connection = Arc::new(IdleConnection {
            state: AtomicU8::new(OPEN),
            task: task.clone(),
            number: queue.last_number,
            offers: self.clone(),
        });
        queue
            .connections
            .insert(connection.number, connection.clone());
        IdleOffer(connection)
    }

    /// Asks the oldest idle connection to close. It stays open if a request has arrived in the
    /// meantime.
    pub(super) fn take_oldest(&self) {
        loop {
            let Some((_, connection)) = self.0.lock().connections.pop_first() else {
                return;
            };
            if connection
                .state
                .compare_exchange(OPEN, TAKEN, SeqCst, SeqCst)
                .is_ok()
            {
                return connection.task.wake_by_ref();
            }
        }
    }
}

impl IdleOffer {
    /// Returns whether a new client needs the slot.
    pub(crate) fn is_taken(&self) -> bool {
        self.0.state.load(SeqCst) == TAKEN
    }

    pub(crate) fn withdraw(&self) {
        self.0.state.store(WITHDRAWN, SeqCst);
    }

    pub(crate) fn is_withdrawn(&self) -> bool {
        self.0.state.load(SeqCst) == WITHDRAWN
    }
}

impl Drop for IdleOffer {
    fn drop(&mut self) {
        self.0.offers.0.lock().connections.remove(&self.0.number);
    }
}
