//! Token buckets that all nodes of a cluster share. A plugin finds the [`Quota`] in its `Setup`, and takes
//! tokens from it in batches.
//!
//! ```
//! // Without a cluster, the plugin counts by itself.
//! assert!(dgate_core::quota::Quota::default().source().is_none());
//! ```

use crate::body::BoxFuture;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};

/// A request for tokens. Times are in nanoseconds.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Claim {
    /// The key of the bucket, which is the same on all nodes.
    pub bucket: u128,
    /// The time in which the bucket gets one token back.
    pub interval: u64,
    /// The time in which an empty bucket becomes full.
    pub capacity: u64,
    /// Number of tokens for requests that are waiting.
    pub needed: u64,
    /// Number of further tokens that all nodes together may hold for later requests. This node gets its share.
    pub spare: u64,
}

/// The answer to a [`Claim`]. Times are in nanoseconds.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Grant {
    /// Number of tokens that were taken from the bucket. It can be less than needed.
    pub tokens: u64,
    /// Number of tokens that are still in the bucket.
    pub remaining: u64,
    /// The time until the bucket has a token.
    pub wait: u64,
    /// The time until the bucket is full.
    pub full: u64,
}

/// Keeps the buckets.
pub trait Source: Send + Sync + 'static {
    /// Takes tokens from a bucket, in a limited time. Returns `None` if the source has stopped.
    fn claim(&self, claim: Claim) -> BoxFuture<Option<Grant>>;

    /// The id of this node in its cluster.
    #[doc(hidden)]
    fn node(&self) -> u64 {
        0
    }
}

/// The shared buckets of a gateway. The cluster starts after the first plugins, so the source can appear later.
#[derive(Clone, Default)]
pub struct Quota(Arc<AssertUnwindSafe<OnceLock<Box<dyn Source>>>>);

impl Quota {
    /// Sets the source for all clones. A second call does nothing.
    pub fn connect(&self, source: impl Source) {
        let _ = self.0.set(Box::new(source));
    }

    /// The source, if the gateway is part of a cluster.
    pub fn source(&self) -> Option<&dyn Source> {
        self.0.get().map(|source| &**source)
    }
}

impl fmt::Debug for Quota {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Quota").finish_non_exhaustive()
    }
}
