//! The values behind `dgate/cache` and `caches`. All modules of a namespace share them.

use moka::Expiry;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Maximum size of the keys and values of a namespace.
const CAPACITY: u64 = 32 * 1024 * 1024;

/// The values of a namespace. The most used ones stay.
#[derive(Clone)]
pub(crate) struct Cache(pub(crate) Arc<Values>);

pub(crate) type Values = moka::sync::Cache<Key, Entry>;

/// The two APIs have separate keys, so that neither can read or replace an entry of the other.
#[derive(PartialEq, Eq, Hash)]
pub(crate) enum Key {
    /// A key of `dgate/cache`.
    Value(Box<str>),
    /// The digest of a key of `caches`.
    Response(Box<[u8]>),
}

impl Key {
    fn len(&self) -> usize {
        match self {
            Self::Value(key) => key.len(),
            Self::Response(digest) => digest.len(),
        }
    }
}

/// A value as JSON or a response, and its time to live.
type Entry = (Arc<[u8]>, Option<Duration>);

struct Ttl;

impl Expiry<Key, Entry> for Ttl {
    fn expire_after_create(&self, _: &Key, entry: &Entry, _: Instant) -> Option<Duration> {
        entry.1
    }

    fn expire_after_update(
        &self,
        _: &Key,
        entry: &Entry,
        _: Instant,
        _: Option<Duration>,
    ) -> Option<Duration> {
        entry.1
    }
}

impl Cache {
    pub(crate) fn new() -> Self {
        let weigh = |key: &Key, entry: &Entry| {
            u32::try_from(key.len() + entry.0.len() + 128).unwrap_or(u32::MAX)
        };
        let cache = moka::sync::Cache::builder().max_capacity(CAPACITY);
        Self(Arc::new(cache.weigher(weigh).expire_after(Ttl).build()))
    }
}
