//! Tracks which requests need a received body.
//!
//! An open body holds a connection, and often a concurrency permit. JavaScript objects may refer to
//! it for much longer than it is needed, in a global variable or an uncollected cycle. They
//! therefore do not own it. An owner holds a [`BodyLease`]:
//!
//! - The hook that was passed the body, and each call that has fetched, cloned or read it, or a
//!   stream derived from it ([`CallBodies`]).
//! - Afterwards, their request ([`RequestBodies`]), because the module's later hooks and its
//!   `waitUntil` work may still use the body.
//! - The gateway while it sends the body, and a method such as `text()` while it reads the body.
//!
//! When the last lease is dropped, the body is cancelled, unless it has a grace period in which it
//! can finish (`bridge/body_grace.rs`).

use super::module_info::ModuleInfo;
use dgate_core::Exchange;
use dgate_core::internal::ExchangeInternals;
use dgate_core::internal::exchange::CompletionHooks;
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::runtime::Handle;

/// The first and the longest interval between checks for the end of the `requestComplete` hooks.
const FIRST_CHECK: Duration = Duration::from_millis(5);
const LONGEST_CHECK: Duration = Duration::from_secs(1);

/// A body that counts its leases.
pub(crate) trait LeasedBody: Send + Sync {
    /// Whether more data can arrive.
    fn is_open(&self) -> bool;

    /// Creates a lease, unless the body has ended.
    fn lease(self: Arc<Self>) -> Option<BodyLease>;

    /// Removes a lease. After the last one, the body is cancelled or starts its grace period.
    fn release(self: Arc<Self>);
}

/// Keeps a body from being cancelled. The reference is weak, so that a body without readers is
/// still dropped immediately.
pub(crate) struct BodyLease(Weak<dyn LeasedBody>);

impl BodyLease {
    /// Wraps a lease that `body` has already counted.
    pub(crate) fn new(body: Weak<dyn LeasedBody>) -> Self {
        Self(body)
    }

    fn is_open(&self) -> bool {
        self.0.upgrade().is_some_and(|body| body.is_open())
    }
}

impl Drop for BodyLease {
    fn drop(&mut self) {
        if let Some(body) = self.0.upgrade() {
            body.release();
        }
    }
}

/// A list with at most one lease for each body.
#[derive(Default)]
struct Leases(SmallVec<BodyLease, 1>);

impl Leases {
    fn add(&mut self, lease: BodyLease) {
        // An engine's own call never ends, so its list must not grow with each `fetch`.
        self.0.retain(|known| known.0.strong_count() > 0);
        if !self.0.iter().any(|known| known.0.ptr_eq(&lease.0)) {
            self.0.push(lease);
        }
    }
}

/// The bodies that one call has fetched, cloned or read.
#[derive(Default)]
pub(crate) struct CallBodies {
    leases: Mutex<Leases>,
    /// Lets calls without bodies avoid the lock.
    has_leases: AtomicBool,
    /// The fetched body from which the call has most recently received a chunk.
    streamed: Mutex<Option<Weak<dyn LeasedBody>>>,
    /// Whether the call has passed data to the stream of another call.
    has_fed_others: AtomicBool,
    /// Counts the call's `FetchedRead`s.
    pub(super) fetched_reads: AtomicU32,
}

impl CallBodies {
    pub(super) fn add(&self, lease: BodyLease) {
        self.leases.lock().add(lease);
        self.has_leases.store(true, Relaxed);
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        !self.has_leases.load(Relaxed)
    }

    /// Whether the call is waiting for a chunk of a fetched body.
    pub(crate) fn is_reading_fetched(&self) -> bool {
        self.fetched_reads.load(Relaxed) > 0
    }

    /// Records that the call has received a chunk of a fetched body.
    pub(crate) fn set_streamed(&self, body: Weak<dyn LeasedBody>) {
        *self.streamed.lock() = Some(body);
    }

    /// Returns a lease for another call, into whose stream this call writes while it reads a
    /// fetched body. A module can fan out a body in any way, so no link between the two streams
    /// needs to exist.
    pub(crate) fn lease_for_subscriber(&self) -> Option<BodyLease> {
        let body = self.streamed.lock().as_ref()?.upgrade()?;
        let lease = body.lease()?;
        self.has_fed_others.store(true, Relaxed);
        Some(lease)
    }

    /// Whether [`Self::lease_for_subscriber`] has returned a lease since the last check.
    pub(crate) fn take_has_fed_others(&self) -> bool {
        self.has_fed_others.swap(false, Relaxed)
    }

    /// Removes all leases, and returns the ones for open bodies.
    pub(crate) fn take_open(&self) -> impl Iterator<Item = BodyLease> + use<> {
        self.has_leases.store(false, Relaxed);
        let leases = std::mem::take(&mut *self.leases.lock());
        leases.0.into_iter().filter(BodyLease::is_open)
    }
}

/// A handle to the bodies that one module's hooks have left open for a request. The request holds
/// one handle until it has ended, and the background work of each of the module's calls holds
/// another. Dropping the last handle releases the bodies.
///
/// Each module has its own list, because one module's stream can be another module's body. With a
/// common list, the stream would wait for the body to be cancelled, and the body for the stream.
#[derive(Clone)]
pub(crate) struct RequestBodies(Arc<Mutex<Leases>>);

/// The [`RequestBodies`] of an exchange, by module name.
#[derive(Clone, Default)]
struct Registrations(BTreeMap<Arc<str>, Registration>);

#[derive(Clone, Default)]
struct Registration {
    bodies: Weak<Mutex<Leases>>,
    /// Whether the request has taken its own handle.
    is_held: bool,
    /// The handle of a request that does not report its end. It is dropped with the exchange.
    _untracked: Option<RequestBodies>,
}

impl RequestBodies {
    pub(crate) fn for_module(exchange: &Exchange, module: &ModuleInfo) -> Self {
        let mut locals = exchange.request_locals();
        let Registrations(registrations) = locals.get_or_insert_default();
        let registration = registrations.entry(module.name.clone()).or_default();
        let bodies = registration.bodies.upgrade().unwrap_or_default();
        registration.bodies = Arc::downgrade(&bodies);
        Self(bodies)
    }

    /// Keeps a body open until the request and its background work have ended.
    #[cold]
    pub(crate) fn adopt(exchange: &Exchange, module: &ModuleInfo, lease: BodyLease) {
        let bodies = Self::for_module(exchange, module);
        bodies.0.lock().add(lease);
        if !CompletionHooks::have_finished(exchange) {
            bodies.hold_for_request(exchange, module);
        }
    }

    fn hold_for_request(&self, exchange: &Exchange, module: &ModuleInfo) {
        // A shadow request can be dropped without reporting its end.
        let reports_end = exchange.is_tracked() && !exchange.is_shadow();
        let mut locals = exchange.request_locals();
        let Registrations(registrations) = locals.get_or_insert_default();
        let registration = registrations.entry(module.name.clone()).or_default();
        if std::mem::replace(&mut registration.is_held, true) {
            return;
        }
        match Handle::try_current() {
            Ok(runtime) if reports_end => {
                drop(locals);
                runtime.spawn(self.clone().hold_until_completed(exchange.clone()));
            }
            _ => registration._untracked = Some(self.clone()),
        }
    }

    async fn hold_until_completed(self, exchange: Exchange) {
        exchange.ended().await;
        let mut interval = FIRST_CHECK;
        while !CompletionHooks::have_finished(&exchange) {
            tokio::time::sleep(interval).await;
            interval = LONGEST_CHECK.min(interval * 2);
        }
    }
}
