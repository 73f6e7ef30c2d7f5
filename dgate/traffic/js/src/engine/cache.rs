//! The in-memory cache behind `dgate/cache` and `caches`. Modules in a namespace share one cache,
//! and each private module and each shipped plugin has its own.

use dgate_core::expiring::{Entry, ExpiringCache};
use std::sync::Arc;
use std::time::Duration;
use time::OffsetDateTime;

/// Maximum total size of one cache, in bytes.
const CAPACITY: u64 = 32 * 1024 * 1024;
/// Maximum size of an entry, including its key and any response headers.
const MAX_ENTRY_BYTES: u64 = 2 * 1024 * 1024;
/// Estimated memory per entry in addition to its key and value.
const ENTRY_OVERHEAD_BYTES: usize = 128;

/// The namespace or the private module to which a cache belongs.
#[derive(PartialEq, Eq, Hash)]
pub(crate) struct CacheOwner {
    pub(crate) namespace: String,
    pub(crate) private_module: Option<String>,
    /// A shipped plugin keeps counters and limits, which other modules must not evict or change.
    pub(crate) shipped_plugin: Option<String>,
    /// An owner that is deleted and created again gets an empty cache.
    pub(crate) created_at: OffsetDateTime,
}

/// One owner's cache. Eviction favours keeping recent and frequently used entries.
#[derive(Clone)]
pub(crate) struct Cache(pub(crate) Arc<Values>);

/// Each value is JSON or a serialized response.
pub(crate) type Values = ExpiringCache<Key, Arc<[u8]>>;

/// The two APIs have separate keys, so that neither can read or replace an entry of the other.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) enum Key {
    /// A key of `dgate/cache`.
    Value(Box<str>),
    /// The hash of a `caches` key.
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

impl Cache {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Values::with_weight(CAPACITY, MAX_ENTRY_BYTES)))
    }

    pub(crate) fn insert(&self, key: Key, value: Arc<[u8]>, ttl: Option<Duration>) {
        let entry = new_entry(&key, value, ttl);
        self.0.insert(key, entry);
    }

    /// Atomically adds to an integer, and returns the sum. `ttl` applies only to a new entry.
    /// `None` if the value or the sum is not a safe integer.
    pub(crate) fn increment(&self, key: &Key, by: i64, ttl: Option<Duration>) -> Option<i64> {
        let to_json = |number: i64| Arc::<[u8]>::from(number.to_string().as_bytes());
        let mut sum = Some(by);
        self.0
            .update_or_insert(key, new_entry(key, to_json(by), ttl), |value| {
                sum = add(value, by);
                if let Some(sum) = sum {
                    *value = to_json(sum);
                }
            });
        sum
    }
}

fn add(json: &[u8], by: i64) -> Option<i64> {
    let sum = serde_json::from_slice::<i64>(json).ok()?.checked_add(by)?;
    (sum.unsigned_abs() < 1 << f64::MANTISSA_DIGITS).then_some(sum)
}

fn new_entry(key: &Key, value: Arc<[u8]>, ttl: Option<Duration>) -> Entry<Arc<[u8]>> {
    let size = key.len() + value.len() + ENTRY_OVERHEAD_BYTES;
    let entry = Entry::new(value).with_weight(size as u64);
    match ttl {
        Some(ttl) => entry.with_ttl(ttl),
        None => entry,
    }
}

#[cfg(test)]
mod tests {
    use super::{Cache, Key};

    #[test]
    fn concurrent_increments_are_all_counted() {
        let cache = Cache::new();
        let key = Key::Value("count".into());
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for _ in 0..2_000 {
                        cache.increment(&key, 1, None);
                    }
                });
            }
        });
        assert_eq!(cache.increment(&key, 0, None), Some(8_000));
    }
}
