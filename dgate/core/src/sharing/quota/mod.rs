//! Token buckets that several gateways share, in a cluster or through Redis. A plugin finds the
//! [`Quota`] in its `Setup`, and takes tokens from it in batches. A [`Meter`] counts usage per
//! calendar period.
//!
//! ```
//! // Without a cluster, the plugin counts locally.
//! assert!(dgate_core::quota::Quota::default().source().is_none());
//! ```

pub(crate) mod calendar;
pub(crate) mod meter;
pub(crate) mod table;
pub(crate) mod usage;

pub use calendar::Period;
pub use meter::Meter;
pub use usage::{AccountOwner, UsageLabel};

use crate::body::{BoxError, BoxFuture};
use meter::Metering;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};

/// The limit of an account that is counted but never rejected. It exceeds every limit that can be
/// configured, and is finite so that it can be stored as JSON.
pub const UNLIMITED: f64 = 1e15;

/// Parses a limit in a consumer's metadata: a number, or a string that contains only a number, as
/// token claims and environment variables often do.
pub fn parse_limit(value: &serde_json::Value) -> Option<f64> {
    let number: f64 = match value.as_str() {
        Some(text) => text.trim().parse().ok()?,
        None => value.as_f64()?,
    };
    number.is_finite().then_some(number)
}

/// A request for tokens from a shared token bucket. Durations are in nanoseconds.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Claim {
    /// The key of the bucket, which is the same on all nodes.
    pub bucket: u128,
    /// The time to refill one token, in nanoseconds.
    pub interval: u64,
    /// The time to refill an empty bucket completely, in nanoseconds.
    pub capacity: u64,
    /// The number of tokens needed by requests that are already waiting.
    pub needed: u64,
    /// The total number of extra tokens that nodes may prefetch for later requests. This node
    /// receives a share of them.
    pub spare: u64,
    /// The number of unused tokens to put back first. `None` if no node ever returns tokens to this
    /// bucket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub returned: Option<u64>,
}

/// The response to a [`Claim`]. Durations are in nanoseconds.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Grant {
    /// The number of tokens granted, which may be fewer than requested.
    pub tokens: u64,
    /// Number of tokens that are still in the bucket.
    pub remaining: u64,
    /// The time until the next token is available, in nanoseconds.
    pub wait: u64,
    /// The time until the bucket is full.
    pub full: u64,
}

/// A backend that stores shared token buckets.
pub trait Source: Send + Sync + 'static {
    /// Takes tokens from a bucket. Must complete within a bounded time, and returns `None` if the
    /// backend has stopped.
    fn claim(&self, claim: Claim) -> BoxFuture<Option<Grant>>;

    /// The id of this node in its cluster.
    fn node(&self) -> u64 {
        0
    }
}

/// A charge against a budget account.
#[non_exhaustive]
#[derive(Clone, Copy, Debug)]
pub struct Charge {
    /// The key of the account, which is the same on all gateways.
    pub account: u128,
    /// The new refill rate: how much the account's recorded spending decreases per second.
    pub rate: f64,
    /// The amount to add to the account's spending.
    pub amount: f64,
    /// The spending threshold above which the charge is not applied.
    pub ceiling: f64,
}

impl Charge {
    /// Creates a charge of `amount` that applies only if the account has not spent more than
    /// `ceiling`.
    pub fn new(account: u128, rate: f64, amount: f64, ceiling: f64) -> Self {
        Self {
            account,
            rate,
            amount,
            ceiling,
        }
    }
}

/// An external store for token buckets and budget accounts. The gateway keeps a local copy of each
/// account that it uses.
pub trait Store: Source {
    /// Returns whether the local copy of an account is recent enough to enforce the limit.
    fn is_current(&self, account: u128) -> bool;

    /// Refreshes the local copy of an account within a bounded time. A new copy starts with
    /// `spent_earlier` as its spending, which decreases at `rate`.
    fn load(&self, account: u128, rate: f64, spent_earlier: f64) -> BoxFuture<()>;

    /// Returns the account's spending according to the local copy.
    fn spent(&self, account: u128) -> f64;

    /// Returns the account's current refill rate per second, if the local copy contains it.
    fn rate(&self, _account: u128) -> Option<f64> {
        None
    }

    /// Applies a charge to the local copy immediately, and to the server asynchronously. Returns
    /// the account's previous spending.
    fn charge(&self, charge: Charge) -> f64;

    /// Returns whether any changes have yet to reach the server, in which case shutdown waits
    /// briefly.
    fn has_unsent_changes(&self) -> bool;

    /// Returns the error that made the gateway fall back to local counting, if any.
    fn failure(&self) -> Option<String>;
}

/// A handle to the gateway's shared token buckets. The backend may be connected later, because the
/// cluster starts after the first plugins are created.
#[derive(Clone, Default)]
pub struct Quota(Arc<AssertUnwindSafe<Sources>>);

#[derive(Default)]
struct Sources {
    cluster: OnceLock<Box<dyn Source>>,
    store: OnceLock<Box<dyn Store>>,
    metering: OnceLock<Arc<Metering>>,
}

impl Quota {
    /// Sets the token bucket backend for all clones of this handle. Only the first call has an
    /// effect.
    pub fn connect(&self, source: impl Source) {
        let _ = self.metering().node.set(source.node());
        let _ = self.0.cluster.set(Box::new(source));
    }

    /// Returns the token bucket backend: the `counters` store if one is configured, or otherwise
    /// the cluster, if any.
    pub fn source(&self) -> Option<&dyn Source> {
        match self.store() {
            Some(store) => Some(store),
            None => self.0.cluster.get().map(|source| &**source),
        }
    }

    /// Sets the store for all clones. Must be called before the first plugin is created. Used by
    /// `dgate-program`.
    #[doc(hidden)]
    pub fn set_store(&self, store: impl Store) {
        let _ = self.0.store.set(Box::new(store));
    }

    /// Returns the external store, if `counters` is configured.
    pub fn store(&self) -> Option<&dyn Store> {
        self.0.store.get().map(|store| &**store)
    }

    /// Creates a meter for calendar quotas. If `is_shared` is true and `counters` is configured,
    /// usage is counted in the external store.
    ///
    /// # Errors
    /// The stored counts cannot be read.
    pub fn meter(&self, period: Period, is_shared: bool) -> Result<Meter, BoxError> {
        Meter::new(self.metering().clone(), period, is_shared)
    }

    /// Returns the state shared by all meters. Used by `dgate-admin`, `dgate-control` and
    /// `dgate-program`.
    #[doc(hidden)]
    pub fn metering(&self) -> &Arc<Metering> {
        self.0.metering.get_or_init(Arc::default)
    }

    /// Whether a meter has been created, or there are more than `handles` clones of this handle.
    pub(crate) fn is_used_beyond(&self, handles: usize) -> bool {
        Arc::strong_count(&self.0) > handles || self.0.metering.get().is_some()
    }

    /// Returns this node's ID, or `None` outside a cluster.
    pub fn node(&self) -> Option<u64> {
        self.0.cluster.get().map(|source| source.node())
    }
}

impl fmt::Debug for Quota {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Quota").finish_non_exhaustive()
    }
}
