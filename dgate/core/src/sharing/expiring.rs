//! A cache of limited size whose entries can expire.
//!
//! New entries are always admitted. When the cache is full, three quarters of its capacity hold the
//! newest entries, and the rest holds frequently read entries. Expired entries are never returned,
//! and insertions purge them before they displace valid ones.

use quick_cache::sync::{Cache, DefaultLifecycle, EntryAction, EntryResult};
use quick_cache::{DefaultHashBuilder, OptionsBuilder, Weighter};
use std::convert::Infallible;
use std::hash::Hash;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
// The fake timers of `dgate module test` can move this clock.
use tokio::time::Instant;

/// The share of the capacity for entries that are read often.
const HOT_SHARE: f64 = 0.25;
/// The number of expiry sweeps per capacity's worth of insertions. Each sweep visits all entries.
const SWEEPS_PER_CAPACITY: u64 = 8;
/// Each shard has its own lock, and an equal part of the capacity.
const MAX_SHARDS: u64 = 16;

/// A cached value with its weight and expiry time.
#[derive(Clone)]
pub struct Entry<V> {
    value: V,
    weight: u64,
    expires: Option<Instant>,
}

impl<V> Entry<V> {
    /// Creates an entry with a weight of 1 and no expiry.
    pub fn new(value: V) -> Self {
        Self {
            value,
            weight: 1,
            expires: None,
        }
    }

    /// Sets the entry's weight, which counts towards the cache's capacity.
    #[must_use]
    pub fn with_weight(mut self, weight: u64) -> Self {
        // An entry without weight would never be evicted.
        self.weight = weight.max(1);
        self
    }

    /// Sets the entry's time to live, measured from now.
    #[must_use]
    pub fn with_ttl(mut self, time: Duration) -> Self {
        self.expires = Instant::now().checked_add(time);
        self
    }

    fn has_expired(&self) -> bool {
        self.expires.is_some_and(|time| time <= Instant::now())
    }
}

#[derive(Clone)]
struct ByWeight;

impl<K, V> Weighter<K, Entry<V>> for ByWeight {
    fn weight(&self, _: &K, entry: &Entry<V>) -> u64 {
        entry.weight
    }
}

/// A thread-safe, bounded cache with per-entry expiry.
pub struct ExpiringCache<K, V> {
    entries: Cache<K, Entry<V>, ByWeight>,
    /// The total weight of expiring entries inserted since the last sweep.
    unswept: AtomicU64,
}

impl<K: Eq + Hash + Clone, V: Clone> ExpiringCache<K, V> {
    /// Creates a cache that holds up to `count` entries of weight 1.
    pub fn with_count(count: u64) -> Self {
        Self::with_weight(count, 64)
    }

    /// Creates a cache whose total weight is limited to `capacity`. Entries heavier than
    /// `max_weight` might not be stored.
    pub fn with_weight(capacity: u64, max_weight: u64) -> Self {
        // quick_cache rejects an entry that is heavier than its shard's hot allocation.
        let possible_shards = (capacity as f64 * HOT_SHARE) as u64 / max_weight.max(1);
        let shards = 1 << possible_shards.clamp(1, MAX_SHARDS).ilog2();
        let options = OptionsBuilder::new()
            .weight_capacity(capacity)
            .estimated_items_capacity(32 * shards)
            .shards(shards)
            .hot_allocation(HOT_SHARE)
            .build()
            .expect("the capacity is set, and the share is between 0 and 1");
        let hasher = DefaultHashBuilder::default();
        Self {
            entries: Cache::with_options(options, ByWeight, hasher, DefaultLifecycle::default()),
            unswept: AtomicU64::new(0),
        }
    }

    /// Returns the unexpired value for a key, and records the access for the eviction policy.
    pub fn get(&self, key: &K) -> Option<V> {
        let entry = self.entries.get(key)?;
        if entry.has_expired() {
            self.entries.remove_if(key, Entry::has_expired);
            return None;
        }
        Some(entry.value)
    }

    /// Returns the value for a key, inserting the result of `make` if there is none. `make` must be
    /// fast, because it blocks other threads that request the same key.
    pub fn get_or_insert_with(&self, key: &K, make: impl FnOnce() -> Entry<V>) -> V {
        if let Some(value) = self.get(key) {
            return value;
        }
        let Ok(entry) = self
            .entries
            .get_or_insert_with(key, || Ok::<_, Infallible>(make()));
        self.count(&entry);
        entry.value
    }

    /// Adds or replaces an entry.
    pub fn insert(&self, key: K, entry: Entry<V>) {
        self.count(&entry);
        self.entries.insert(key, entry);
    }

    /// Atomically changes a value, or inserts `initial` if there is none. A changed entry keeps its
    /// weight and expiry. `update` runs under a lock, so it must be quick. Used by `dgate-js`.
    #[doc(hidden)]
    pub fn update_or_insert(&self, key: &K, initial: Entry<V>, update: impl FnOnce(&mut V)) {
        let found = self.entries.entry(key, None, |_, entry| {
            if entry.has_expired() {
                *entry = initial.clone();
            } else {
                update(&mut entry.value);
            }
            EntryAction::Retain(())
        });
        if let EntryResult::Vacant(vacant) = found {
            // This fails only if a concurrent write has replaced the entry.
            let _ = vacant.insert(initial.clone());
            self.count(&initial);
        }
    }

    /// Removes an entry. Returns whether the key had a value.
    pub fn remove(&self, key: &K) -> bool {
        let removed = self.entries.remove(key);
        removed.is_some_and(|(_, entry)| !entry.has_expired())
    }

    /// Moves the entry for `key`, with its expiry, to another cache. Used by `dgate-js`.
    #[doc(hidden)]
    pub fn move_to(&self, key: &K, other: &Self) {
        if let Some((key, entry)) = self.entries.remove(key)
            && !entry.has_expired()
        {
            other.insert(key, entry);
        }
    }

    /// Returns the keys, including those of expired entries. Used by `dgate-js`.
    #[doc(hidden)]
    pub fn keys_with_expired(&self) -> Vec<K> {
        self.entries.iter().map(|(key, _)| key).collect()
    }

    /// Accounts for an inserted entry and sweeps expired entries when due.
    fn count(&self, entry: &Entry<V>) {
        if entry.expires.is_none() {
            return;
        }
        let sweep_threshold = self.entries.capacity() / SWEEPS_PER_CAPACITY;
        let unswept = self.unswept.fetch_add(entry.weight, Relaxed) + entry.weight;
        // The swap ensures that only one of several concurrent threads sweeps.
        if unswept >= sweep_threshold && self.unswept.swap(0, Relaxed) >= sweep_threshold {
            let now = Instant::now();
            self.entries
                .retain(|_, entry| entry.expires.is_none_or(|time| time > now));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expired_entry_has_no_value() {
        let cache = ExpiringCache::with_count(10);
        for key in ["read", "removed", "replaced"] {
            cache.insert(key, Entry::new(1).with_ttl(Duration::ZERO));
        }
        cache.insert("lasting", Entry::new(2).with_ttl(Duration::MAX));
        assert_eq!(cache.get(&"read"), None);
        assert!(!cache.remove(&"removed"));
        assert_eq!(cache.get_or_insert_with(&"replaced", || Entry::new(3)), 3);
        assert_eq!(cache.get_or_insert_with(&"lasting", || Entry::new(3)), 2);
        assert!(cache.remove(&"lasting"));
    }

    #[test]
    fn a_full_cache_keeps_the_newest_entries() {
        let cache = ExpiringCache::with_count(16_000);
        for key in 0..100_000 {
            cache.insert(key, Entry::new(()));
        }
        assert!(cache.entries.weight() <= 16_000);
        // The shards fill unevenly, so this is less than three quarters.
        assert!((90_000..100_000).all(|key| cache.get(&key).is_some()));
    }

    #[test]
    fn expired_entries_do_not_displace_the_others() {
        let cache = ExpiringCache::with_count(16_000);
        let long_lived = 50_000..53_000;
        for key in 0..100_000 {
            let mut entry = Entry::new(());
            if !long_lived.contains(&key) {
                entry = entry.with_ttl(Duration::ZERO);
            }
            cache.insert(key, entry);
        }
        assert!(long_lived.into_iter().all(|key| cache.get(&key).is_some()));
    }

    #[test]
    fn a_full_cache_accepts_the_heaviest_entry() {
        let cache = ExpiringCache::with_weight(32_000, 1_100);
        for key in 0..1_000 {
            cache.insert(key, Entry::new(()).with_weight(1_100));
            assert!(cache.get(&key).is_some(), "{key}");
        }
        assert!(cache.entries.weight() <= 32_000);
    }
}
