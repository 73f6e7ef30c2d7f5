//! The in-memory cache behind `dgate/cache` and `caches`. Modules in a namespace share one cache,
//! and each private module and each shipped plugin has its own.
//!
//! During a rollout, the candidate's writes go to an *overlay*, which only the candidate reads. A
//! commit merges the overlay into the cache, and any other ending drops it. Counters are always
//! shared, so that a limit applies to both versions together.

use super::revertible::{RolloutResult, RolloutResults};
use arc_swap::ArcSwap;
use dgate_core::expiring::{Entry, ExpiringCache};
use dgate_core::internal::exchange::ChangedModules;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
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

impl CacheOwner {
    /// Modules that share a cache also share their broadcast channels.
    pub(crate) fn channel_scope(&self) -> Arc<str> {
        let namespace = &self.namespace;
        match (&self.private_module, &self.shipped_plugin) {
            (Some(module), _) => format!("{namespace}/module/{module}").into(),
            (None, Some(plugin)) => format!("{namespace}/plugin/{plugin}").into(),
            (None, None) => namespace.as_str().into(),
        }
    }
}

/// One owner's cache. Eviction favours keeping recent and frequently used entries.
#[derive(Clone)]
pub(crate) struct Cache(pub(crate) Arc<CacheStore>);

pub(crate) struct CacheStore {
    shared: Values,
    /// There can be several, because the requests of an ended rollout may still be running.
    overlays: ArcSwap<Vec<Arc<Overlay>>>,
    /// The last rollout whose overlay was merged, or 0. Its remaining requests count as live.
    committed_rollout: AtomicU64,
}

/// What one rollout's candidate has written.
struct Overlay {
    changed: Arc<ChangedModules>,
    values: Values,
}

/// A cache as one call of a module sees it.
pub(crate) struct CacheView {
    store: Arc<CacheStore>,
    module: Arc<str>,
    /// Set if a rollout's candidate serves the request.
    candidate: Option<Arc<ChangedModules>>,
}

type Values = ExpiringCache<Key, Value>;

#[derive(Clone)]
enum Value {
    /// JSON or a serialized response.
    Bytes(Arc<[u8]>),
    /// The result of an increment. It is never in an overlay.
    Counter(i64),
    /// In an overlay, hides the shared value.
    Deleted,
}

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

impl Value {
    fn integer(&self) -> Option<i64> {
        match self {
            Self::Bytes(json) => serde_json::from_slice(json).ok(),
            Self::Counter(count) => Some(*count),
            Self::Deleted => None,
        }
    }

    fn into_bytes(self) -> Option<Arc<[u8]>> {
        match self {
            Self::Bytes(bytes) => Some(bytes),
            Self::Counter(count) => Some(count.to_string().as_bytes().into()),
            Self::Deleted => None,
        }
    }
}

impl Cache {
    pub(crate) fn new() -> Self {
        Self(Arc::new(CacheStore {
            shared: Values::with_weight(CAPACITY, MAX_ENTRY_BYTES),
            overlays: ArcSwap::default(),
            committed_rollout: AtomicU64::new(0),
        }))
    }

    /// `candidate` is set if a rollout's candidate serves the request in which `module` runs.
    pub(crate) fn view(
        &self,
        module: Arc<str>,
        candidate: Option<Arc<ChangedModules>>,
    ) -> CacheView {
        let store = self.0.clone();
        let candidate =
            candidate.filter(|changed| changed.rollout != store.committed_rollout.load(Relaxed));
        CacheView {
            store,
            module,
            candidate,
        }
    }

    /// Merges or drops the overlays of the rollouts that have ended.
    pub(crate) fn settle(&self, results: RolloutResults<'_>) {
        let store = &self.0;
        for overlay in store.overlays.load_full().iter() {
            let rollout = overlay.changed.rollout;
            let Some(result) = results(rollout) else {
                continue;
            };
            if result == RolloutResult::Committed {
                store.committed_rollout.store(rollout, Relaxed);
                for key in overlay.values.keys_with_expired() {
                    store.publish(overlay, &key);
                }
            }
            store.overlays.rcu(|all| {
                let others = all.iter().filter(|other| other.changed.rollout != rollout);
                others.cloned().collect::<Vec<_>>()
            });
        }
    }
}

impl CacheStore {
    fn overlay(&self, rollout: u64) -> Option<Arc<Overlay>> {
        let overlays = self.overlays.load();
        overlays
            .iter()
            .find(|overlay| overlay.changed.rollout == rollout)
            .cloned()
    }

    fn overlay_or_new(&self, changed: &Arc<ChangedModules>) -> Arc<Overlay> {
        loop {
            let known = self.overlays.load_full();
            if let Some(overlay) = self.overlay(changed.rollout) {
                return overlay;
            }
            let mut all = Vec::clone(&known);
            all.push(Arc::new(Overlay {
                changed: changed.clone(),
                values: Values::with_weight(CAPACITY, MAX_ENTRY_BYTES),
            }));
            self.overlays.compare_and_swap(&known, Arc::new(all));
        }
    }

    fn is_counter(&self, key: &Key) -> bool {
        matches!(self.shared.get(key), Some(Value::Counter(_)))
    }

    /// Moves an overlay's entry to the shared values, unless the key has since become a counter.
    fn publish(&self, overlay: &Overlay, key: &Key) {
        if self.is_counter(key) {
            overlay.values.remove(key);
        } else if matches!(overlay.values.get(key), Some(Value::Deleted)) {
            overlay.values.remove(key);
            self.shared.remove(key);
        } else {
            overlay.values.move_to(key, &self.shared);
        }
    }
}

impl CacheView {
    pub(crate) fn get(&self, key: &Key) -> Option<Arc<[u8]>> {
        let own = self
            .own_overlay()
            .and_then(|overlay| overlay.values.get(key));
        own.or_else(|| self.store.shared.get(key))?.into_bytes()
    }

    pub(crate) fn insert(&self, key: Key, bytes: Arc<[u8]>, ttl: Option<Duration>) {
        let value = Value::Bytes(bytes);
        if let Some(changed) = &self.candidate {
            let is_isolated = match key {
                // Even an unchanged module may store the response of a changed service.
                Key::Response(_) => true,
                Key::Value(_) if !changed.names.contains(&self.module) => false,
                // Assigning a number to a counter resets it for both versions.
                Key::Value(_) => !self.store.is_counter(&key) || value.integer().is_none(),
            };
            if is_isolated {
                let entry = new_entry(&key, value, ttl);
                self.store.overlay_or_new(changed).values.insert(key, entry);
                return;
            }
        }
        if matches!(key, Key::Value(_)) {
            // What an unchanged module writes, such as a job, is valid for both versions.
            for overlay in self.store.overlays.load().iter() {
                if !overlay.changed.names.contains(&self.module) {
                    overlay.values.remove(&key);
                }
            }
        }
        let entry = new_entry(&key, value, ttl);
        self.store.shared.insert(key, entry);
    }

    /// Returns whether the key had a value.
    pub(crate) fn remove(&self, key: &Key) -> bool {
        let had_value = self.get(key).is_some();
        if let Some(changed) = &self.candidate
            && changed.names.contains(&self.module)
            && matches!(self.store.shared.get(key), Some(Value::Bytes(_)))
        {
            let entry = new_entry(key, Value::Deleted, None);
            self.store
                .overlay_or_new(changed)
                .values
                .insert(key.clone(), entry);
            return had_value;
        }
        // A value that the live version invalidates is outdated for the candidate too.
        for overlay in self.store.overlays.load().iter() {
            overlay.values.remove(key);
        }
        self.store.shared.remove(key);
        had_value
    }

    /// Atomically adds to an integer, and returns the sum. `ttl` applies only to a new entry.
    /// `None` if the value or the sum is not a safe integer.
    pub(crate) fn increment(&self, key: &Key, by: i64, ttl: Option<Duration>) -> Option<i64> {
        // The candidate may have initialized or reset the counter before it was one.
        if let Some(overlay) = self.own_overlay()
            && let Some(value) = overlay.values.get(key)
        {
            if !matches!(value, Value::Deleted) && value.integer().is_none() {
                return None;
            }
            self.store.publish(&overlay, key);
        }
        let mut sum = Some(by);
        let initial = new_entry(key, Value::Counter(by), ttl);
        self.store.shared.update_or_insert(key, initial, |value| {
            sum = add(value, by);
            if let Some(sum) = sum {
                *value = Value::Counter(sum);
            }
        });
        sum
    }

    fn own_overlay(&self) -> Option<Arc<Overlay>> {
        self.store.overlay(self.candidate.as_ref()?.rollout)
    }
}

fn add(value: &Value, by: i64) -> Option<i64> {
    let sum = value.integer()?.checked_add(by)?;
    (sum.unsigned_abs() < 1 << f64::MANTISSA_DIGITS).then_some(sum)
}

fn new_entry(key: &Key, value: Value, ttl: Option<Duration>) -> Entry<Value> {
    let value_size = match &value {
        Value::Bytes(bytes) => bytes.len(),
        Value::Counter(_) | Value::Deleted => 0,
    };
    let size = key.len() + value_size + ENTRY_OVERHEAD_BYTES;
    let entry = Entry::new(value).with_weight(size as u64);
    match ttl {
        Some(ttl) => entry.with_ttl(ttl),
        None => entry,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &str) -> Key {
        Key::Value(name.into())
    }

    fn live(cache: &Cache, module: &str) -> CacheView {
        cache.view(module.into(), None)
    }

    /// A view in a request of a rollout that changes the module `app`.
    fn candidate(cache: &Cache, module: &str) -> CacheView {
        let changed = ChangedModules {
            rollout: 7,
            names: [Arc::from("app")].into(),
        };
        cache.view(module.into(), Some(Arc::new(changed)))
    }

    fn set(view: &CacheView, name: &str, number: i64) {
        view.insert(key(name), number.to_string().as_bytes().into(), None);
    }

    fn get(view: &CacheView, name: &str) -> Option<i64> {
        Value::Bytes(view.get(&key(name))?).integer()
    }

    #[test]
    fn concurrent_increments_are_all_counted() {
        let view = live(&Cache::new(), "app");
        let count = key("count");
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for _ in 0..2_000 {
                        view.increment(&count, 1, None);
                    }
                });
            }
        });
        assert_eq!(view.increment(&count, 0, None), Some(8_000));
    }

    #[test]
    fn only_a_commit_shares_the_writes_of_a_changed_module() {
        let old = [Some(1), Some(1), None];
        let new = [Some(2), None, Some(3)];
        let read = |view: &CacheView| ["replaced", "deleted", "added"].map(|name| get(view, name));
        for (result, expected, late) in [
            (RolloutResult::Discarded, old, None),
            (RolloutResult::Committed, new, Some(4)),
        ] {
            let cache = Cache::new();
            let before = live(&cache, "app");
            set(&before, "replaced", 1);
            set(&before, "deleted", 1);
            let next = candidate(&cache, "app");
            set(&next, "replaced", 2);
            assert!(next.remove(&key("deleted")));
            set(&next, "added", 3);
            cache.settle(&|_| None);
            assert_eq!(read(&before), old);
            assert_eq!(read(&candidate(&cache, "other")), new);

            cache.settle(&|_| Some(result));
            assert_eq!(read(&before), expected);
            set(&candidate(&cache, "app"), "late", 4);
            assert_eq!(get(&before, "late"), late);
        }
    }

    #[test]
    fn counters_are_shared_even_if_the_candidate_initializes_or_resets_them() {
        let cache = Cache::new();
        let before = live(&cache, "app");
        let next = candidate(&cache, "app");
        set(&next, "count", 10);
        assert_eq!(next.increment(&key("count"), 1, None), Some(11));
        assert_eq!(before.increment(&key("count"), 1, None), Some(12));
        assert_eq!(get(&next, "count"), Some(12));
        set(&next, "count", 0);
        assert_eq!(before.increment(&key("count"), 1, None), Some(1));
        next.remove(&key("count"));
        assert_eq!(get(&before, "count"), None);
    }

    #[test]
    fn unchanged_modules_and_live_deletions_reach_both_versions() {
        let cache = Cache::new();
        let before = live(&cache, "app");
        let next = candidate(&cache, "app");
        set(&candidate(&cache, "other"), "ban", 1);
        assert_eq!(get(&before, "ban"), Some(1));

        set(&next, "rate", 2);
        set(&before, "rate", 3);
        assert_eq!(get(&next, "rate"), Some(2));
        set(&live(&cache, "job"), "rate", 4);
        assert_eq!(get(&next, "rate"), Some(4));
        set(&next, "rate", 5);
        before.remove(&key("rate"));
        assert_eq!(get(&next, "rate"), None);
    }
}
