//! Tracks a module version's WebSockets and broadcast listeners: it limits the sockets' number and
//! memory, and notifies both when the version is replaced.

use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// A receiver with more unread bytes has fallen behind.
pub(crate) const HIGH_WATER_MARK: usize = 64 * 1024;

/// Added to each message's size, so that the number of empty messages is bounded too.
pub(crate) const MESSAGE_OVERHEAD: usize = 64;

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
    /// Whether the module belongs to no configuration, and so is never retired.
    is_standalone: AtomicBool,
    /// The broadcast listeners in all engines of the module's group.
    pub(crate) listeners: ListenerCount,
    /// Higher for a later version of the module.
    version: u64,
    versions: Arc<Versions>,
}

/// The versions of one module.
#[derive(Default)]
struct Versions {
    latest: AtomicU64,
    /// The versions that a configuration contains.
    in_use: watch::Sender<BTreeSet<u64>>,
}

impl ModuleSockets {
    /// `previous` belongs to the version that this one is meant to replace.
    pub(crate) fn new(
        is_used_in_source: bool,
        listeners: ListenerCount,
        previous: Option<&Self>,
    ) -> Arc<Self> {
        let versions = previous.map_or_default(|previous| previous.versions.clone());
        Arc::new(Self {
            is_used_in_source,
            listeners,
            version: versions.latest.fetch_add(1, Relaxed),
            versions,
            ..Self::default()
        })
    }

    /// Keeps the version running without a lease.
    pub(crate) fn set_standalone(&self) {
        self.is_standalone.store(true, Relaxed);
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
        let in_use = &self.versions.in_use;
        in_use.send_if_modified(|in_use| in_use.insert(self.version));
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

    /// Waits until the version has been retired for `grace`. There is no grace without a later
    /// version, that is, after a deletion or an aborted rollout.
    pub(crate) async fn ended(&self, grace: Duration) {
        self.retired().await;
        let mut in_use = self.versions.in_use.subscribe();
        let withdrawn = in_use.wait_for(|in_use| in_use.range(self.version..).next().is_none());
        drop(tokio::time::timeout(grace, withdrawn).await);
    }
}

/// Counts the broadcast channels that have a listener.
#[derive(Clone, Default)]
pub(crate) struct ListenerCount(Arc<AtomicUsize>);

impl ListenerCount {
    pub(crate) fn any(&self) -> bool {
        self.0.load(Relaxed) > 0
    }

    pub(crate) fn token(&self) -> ListenerToken {
        self.0.fetch_add(1, Relaxed);
        ListenerToken(self.clone())
    }
}

/// Counts as a listener until it is dropped.
pub(crate) struct ListenerToken(ListenerCount);

impl Drop for ListenerToken {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Relaxed);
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
        let sockets = &self.0;
        if sockets.is_standalone.load(Relaxed) {
            return;
        }
        let in_use = &sockets.versions.in_use;
        in_use.send_if_modified(|in_use| in_use.remove(&sockets.version));
        sockets.is_retired.store(true, Relaxed);
        sockets.retirement.notify_waiters();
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
        self.resize_within(size, self.limit)
    }

    /// Counts a message that waits for one receiver, which may have a quarter of the limit. Those
    /// that have fallen behind share three quarters, so they never displace the others.
    pub(crate) fn add_message(&mut self, length: usize) -> bool {
        let size = self.size + length + MESSAGE_OVERHEAD;
        let quarter = self.limit / 4;
        let total_limit = if self.size > HIGH_WATER_MARK {
            self.limit - quarter
        } else {
            self.limit
        };
        size <= quarter && self.resize_within(size, total_limit)
    }

    /// Reverts [`Self::add_message`].
    pub(crate) fn remove_message(&mut self, length: usize) {
        self.resize(self.size - length - MESSAGE_OVERHEAD);
    }

    fn resize_within(&mut self, size: usize, limit: usize) -> bool {
        let change = |total: usize| {
            let new_total = total - self.size + size;
            (new_total <= limit).then_some(new_total)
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
