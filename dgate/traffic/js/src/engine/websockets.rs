//! Tracks a module version's WebSockets: it limits their number and memory, and notifies them when
//! the version is replaced.

use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use tokio::sync::Notify;

/// State shared by all WebSockets of one module version.
#[derive(Default)]
pub(crate) struct ModuleSockets {
    /// Whether any module in the group accesses `webSocket`. Otherwise `fetch` proxies a client's
    /// WebSocket unchanged.
    pub(crate) is_used_in_source: bool,
    connections: Arc<AtomicUsize>,
    bytes: Arc<AtomicUsize>,
    lease: Mutex<Weak<Lease>>,
    is_retired: AtomicBool,
    retirement: Notify,
}

impl ModuleSockets {
    pub(crate) fn new(is_used_in_source: bool) -> Arc<Self> {
        Arc::new(Self {
            is_used_in_source,
            ..Self::default()
        })
    }

    /// Reserves a connection. Returns `None` if the limit is reached.
    pub(crate) fn count_connection(&self, limit: usize) -> Option<SocketReservation> {
        let mut reservation = SocketReservation::new(&self.connections, limit);
        reservation.resize(1).then_some(reservation)
    }

    /// Creates an empty memory reservation for buffered messages.
    pub(crate) fn buffer(&self, limit: usize) -> SocketReservation {
        SocketReservation::new(&self.bytes, limit)
    }

    /// Returns the lease that a configuration holds while it contains this module version.
    pub(crate) fn lease(self: &Arc<Self>) -> Arc<Lease> {
        let mut current_lease = self.lease.lock();
        if let Some(lease) = current_lease.upgrade() {
            return lease;
        }
        let lease = Arc::new(Lease(self.clone()));
        *current_lease = Arc::downgrade(&lease);
        lease
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.is_retired.load(Relaxed)
    }

    /// Waits until no configuration contains this version.
    pub(crate) async fn retired(&self) {
        let notified = self.retirement.notified();
        if !self.is_retired() {
            notified.await;
        }
    }
}

/// Keeps a module version's WebSockets open. Only configurations hold leases, so the sockets close
/// when the last one is dropped.
pub(crate) struct Lease(Arc<ModuleSockets>);

impl Lease {
    pub(crate) fn sockets(&self) -> &Arc<ModuleSockets> {
        &self.0
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.0.is_retired.store(true, Relaxed);
        self.0.retirement.notify_waiters();
    }
}

/// A reservation against a shared limit, released on drop.
pub(crate) struct SocketReservation {
    total: Arc<AtomicUsize>,
    limit: usize,
    size: usize,
}

impl SocketReservation {
    fn new(total: &Arc<AtomicUsize>, limit: usize) -> Self {
        Self {
            total: total.clone(),
            limit,
            size: 0,
        }
    }

    pub(crate) fn size(&self) -> usize {
        self.size
    }

    /// Returns false, and changes nothing, if the total would exceed the limit.
    pub(crate) fn resize(&mut self, size: usize) -> bool {
        let change = |total: usize| {
            let new_total = total - self.size + size;
            (new_total <= self.limit).then_some(new_total)
        };
        if self.total.try_update(Relaxed, Relaxed, change).is_err() {
            return false;
        }
        self.size = size;
        true
    }
}

impl Drop for SocketReservation {
    fn drop(&mut self) {
        self.total.fetch_sub(self.size, Relaxed);
    }
}
