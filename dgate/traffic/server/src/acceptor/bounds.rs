//! Limits listener connections, in total and per client IP address.

use super::balance::Assignment;
use super::idle::{EvictionHandle, EvictionQueue};
use crate::report::{Details, OPEN_FILES_HINT, Reason};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize};
use std::task::Waker;
use std::time::{Duration, Instant};
use tokio::sync::Notify;

const LOG_TARGET: &str = "dgate::server::acceptor::bounds";

/// How long `dgate status` reports a waiting client or a failed `accept`, so that it does not flap.
const REPORT_TIME: Duration = Duration::from_secs(10);
/// Number of locks for the map of clients.
const SHARDS: usize = 16;
/// How long a waiting client waits for an idle connection to close before trying the next one.
const IDLE_CLOSE_TIMEOUT: Duration = Duration::from_millis(100);
/// If the open file limit allows fewer connections than this, warn at startup. Otherwise, warn only
/// when the limit is nearly reached.
const FEW_CONNECTIONS: usize = 4096;

/// Limits the number of connections, for all listeners and workers together.
#[derive(Debug, Default)]
pub struct ConnectionLimiter {
    /// 0 means unlimited.
    max: AtomicUsize,
    /// The number of connections that the open file limit allows. 0 means unlimited.
    descriptors: AtomicUsize,
    /// Whether the warning that `descriptors` is below `max` has been logged.
    warned: AtomicBool,
    /// Whether these are the proxy's configurable limits. Other listeners have fixed limits.
    is_proxy: bool,
    per_ip: AtomicU32,
    /// Set until the server starts accepting connections.
    paused: AtomicBool,
    open: AtomicUsize,
    /// Wakes the accept loops when a connection closes or a limit changes.
    freed: Notify,
    eviction_queue: Arc<EvictionQueue>,
    /// When a client last waited for a slot.
    last_wait: Mutex<Option<Instant>>,
    /// When `accept` last failed, and why.
    last_accept_failure: Mutex<Option<(Instant, String)>>,
    /// The number of open connections per client IP address.
    clients: [Mutex<HashMap<IpAddr, u32>>; SHARDS],
}

impl ConnectionLimiter {
    /// Allows `max` connections in total, and `per_ip` from one IP address.
    pub fn new(max: Option<usize>, per_ip: Option<u32>) -> Self {
        let limiter = Self::default();
        limiter.set(max, per_ip);
        limiter
    }

    /// Creates the proxy's limiter, which accepts no connections until [`Self::release`] is called.
    pub(crate) fn paused(max: Option<usize>, per_ip: Option<u32>) -> Self {
        Self {
            paused: true.into(),
            is_proxy: true,
            ..Self::new(max, per_ip)
        }
    }

    /// Starts accepting connections.
    pub(crate) fn release(&self) {
        self.paused.store(false, SeqCst);
        self.warn_if_descriptor_limited(0);
        self.freed.notify_waiters();
    }

    /// Changes the limits without closing any connections. Connections are counted per IP address
    /// only while `per_ip` is set.
    pub(crate) fn set(&self, max: Option<usize>, per_ip: Option<u32>) {
        self.max.store(max.unwrap_or(0), SeqCst);
        self.per_ip.store(per_ip.unwrap_or(0), Relaxed);
        self.freed.notify_waiters();
    }

    /// Sets how many connections the open file limit allows.
    pub(crate) fn set_descriptor_limit(&self, connections: Option<usize>) {
        self.descriptors.store(connections.unwrap_or(0), SeqCst);
        self.freed.notify_waiters();
    }

    /// The maximum number of connections in total.
    pub(crate) fn limit(&self) -> Option<usize> {
        self.lowest_limit().map(|(limit, _)| limit)
    }

    /// The lower of the two total limits, and the reason that is reported when it is reached.
    fn lowest_limit(&self) -> Option<(usize, Reason)> {
        let max = self.max.load(SeqCst);
        let descriptors = self.descriptors.load(SeqCst);
        if descriptors > 0 && (max == 0 || descriptors < max) {
            return Some((descriptors, Reason::Descriptors));
        }
        if max == 0 {
            return None;
        }
        Some((max, self.reason_for_listener(Reason::MaxConnections)))
    }

    /// Returns `reason` for the proxy, and `InternalListener` for all other listeners.
    fn reason_for_listener(&self, reason: Reason) -> Reason {
        if self.is_proxy {
            reason
        } else {
            Reason::InternalListener
        }
    }

    /// Warns once if the open file limit is the effective limit. That is common, so a high limit is
    /// reported only at 80% usage.
    fn warn_if_descriptor_limited(&self, open: usize) {
        if let Some((limit, Reason::Descriptors)) = self.lowest_limit()
            && (limit < FEW_CONNECTIONS || open >= limit / 5 * 4)
            && !self.warned.swap(true, Relaxed)
        {
            tracing::warn!(
                target: LOG_TARGET,
                limit,
                hint = OPEN_FILES_HINT,
                "the limit of open files allows fewer connections than `max_connections`"
            );
        }
    }

    /// The number of open connections.
    pub(crate) fn open_connections(&self) -> usize {
        self.open.load(SeqCst)
    }

    /// Returns a permit for a connection from `peer`, or `None` if its IP address is at the limit.
    /// [`ConnectionLimiter::wait_for_capacity`] enforces the total limit beforehand, so that
    /// clients wait instead of being rejected.
    pub(crate) fn admit(
        self: &Arc<Self>,
        peer: SocketAddr,
        listen: &dyn Display,
    ) -> Option<Permit> {
        let ip = self.count(peer, listen)?;
        let mut permit = self.admit_unknown();
        permit.ip = ip;
        Some(permit)
    }

    /// Returns a permit for a connection whose client is not known yet. [`Permit::count`] applies
    /// the per-IP limit later.
    pub(super) fn admit_unknown(self: &Arc<Self>) -> Permit {
        let open = self.open.fetch_add(1, SeqCst) + 1;
        self.warn_if_descriptor_limited(open);
        Permit {
            limiter: self.clone(),
            ip: None,
            assignment: None,
        }
    }

    /// Counts a connection against its client's IP address. Returns `None` if the client is at the
    /// limit, and `Some(None)` if there is no per-IP limit.
    fn count(&self, client: SocketAddr, listen: &dyn Display) -> Option<Option<IpAddr>> {
        let per_ip = self.per_ip.load(Relaxed);
        if per_ip == 0 {
            return Some(None);
        }
        let ip = client.ip().to_canonical();
        let mut clients = self.shard(&ip).lock();
        let count = clients.entry(ip).or_insert(0);
        if *count >= per_ip {
            drop(clients);
            self.reason_for_listener(Reason::MaxPerIp).report(Details {
                client: Some(client),
                listen: Some(listen),
                limit: Some(per_ip as usize),
                ..Details::default()
            });
            return None;
        }
        *count += 1;
        Some(Some(ip))
    }

    /// Returns whether a connection from `ip` would be admitted immediately.
    #[cfg(feature = "http3")]
    pub(crate) fn has_capacity_for(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        let per_ip = self.per_ip.load(Relaxed);
        let count = || self.shard(&ip).lock().get(&ip).copied().unwrap_or(0);
        self.reached_limit().is_none() && (per_ip == 0 || count() < per_ip)
    }

    /// Waits for [`Self::release`].
    pub(crate) async fn released(&self) {
        while self.paused.load(SeqCst) {
            let mut freed = pin!(self.freed.notified());
            freed.as_mut().enable();
            if self.paused.load(SeqCst) {
                freed.await;
            }
        }
    }

    /// Returns the total connection limit if it has been reached.
    pub(crate) fn reached_limit(&self) -> Option<(usize, Reason)> {
        self.lowest_limit()
            .filter(|(limit, _)| self.open_connections() >= *limit)
    }

    /// Waits while the limit is reached, and closes idle connections meanwhile. Several workers may
    /// check at the same time, so each can admit one connection too many.
    pub(crate) async fn wait_for_capacity(&self) {
        while self.reached_limit().is_some() {
            let mut freed = pin!(self.freed.notified());
            // Registered before the second check, or a connection that closes in between would be
            // missed.
            freed.as_mut().enable();
            if self.reached_limit().is_some() {
                *self.last_wait.lock() = Some(Instant::now());
                self.close_idle();
                let _ = tokio::time::timeout(IDLE_CLOSE_TIMEOUT, freed).await;
            }
        }
    }

    /// Returns the limit if it made a client wait within the last [`REPORT_TIME`].
    pub(crate) fn recently_reached_limit(&self) -> Option<(usize, Reason)> {
        let last_wait = (*self.last_wait.lock())?;
        self.lowest_limit()
            .filter(|_| last_wait.elapsed() < REPORT_TIME)
    }

    pub(super) fn record_accept_failure(&self, cause: String) {
        *self.last_accept_failure.lock() = Some((Instant::now(), cause));
    }

    /// Returns the cause if `accept` failed within the last [`REPORT_TIME`].
    pub(crate) fn recent_accept_failure(&self) -> Option<String> {
        let (time, cause) = self.last_accept_failure.lock().clone()?;
        (time.elapsed() < REPORT_TIME).then_some(cause)
    }

    /// Closes the oldest idle connection, if there is one.
    pub(super) fn close_idle(&self) {
        self.eviction_queue.evict_oldest();
    }

    fn shard(&self, ip: &IpAddr) -> &Mutex<HashMap<IpAddr, u32>> {
        let hash = match ip {
            IpAddr::V4(ip) => ip.octets()[3] ^ ip.octets()[2],
            IpAddr::V6(ip) => ip.octets().iter().fold(0, |all, byte| all ^ byte),
        };
        &self.clients[usize::from(hash) % SHARDS]
    }
}

/// A slot in a listener's connection limit, released when dropped.
#[derive(Debug)]
pub struct Permit {
    limiter: Arc<ConnectionLimiter>,
    /// The IP address that this connection counts against.
    ip: Option<IpAddr>,
    /// Counts the connection for its worker, if there are several.
    pub(super) assignment: Option<Assignment>,
}

impl Permit {
    /// Applies the per-IP limit to a permit from [`ConnectionLimiter::admit_unknown`]. Returns
    /// `false` if the address is at the limit.
    pub(crate) fn count(&mut self, client: SocketAddr, listen: &dyn Display) -> bool {
        let counted = self.limiter.count(client, listen);
        self.ip = counted.flatten();
        counted.is_some()
    }

    /// Queues this idle connection for eviction. `task` is woken when a new client needs its slot.
    pub(crate) fn mark_evictable(&self, task: &Waker) -> EvictionHandle {
        self.limiter.eviction_queue.add(task)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if let Some(ip) = self.ip {
            let mut clients = self.limiter.shard(&ip).lock();
            if let Some(count) = clients.get_mut(&ip) {
                *count -= 1;
                if *count == 0 {
                    clients.remove(&ip);
                }
            }
        }
        let before = self.limiter.open.fetch_sub(1, SeqCst);
        // Wakes all workers, because a single one may have no client waiting.
        if self.limiter.limit().is_some_and(|limit| before >= limit) {
            self.limiter.freed.notify_waiters();
        }
    }
}
