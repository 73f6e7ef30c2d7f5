//! Per-key concurrency limiters. Each in-flight request holds a permit, excess requests wait in a
//! bounded queue, and idle keys are removed.

use dgate_core::Key;
use dgate_core::concurrency_limiter::{AdmissionLimits, Allowance, ConcurrencyLimiter, Permit};
use dgate_core::key::{IdentityHasher, KeyHasher};
use parking_lot::Mutex;
use std::any::Any;
use std::collections::HashMap;
use std::hash::BuildHasherDefault;
use std::sync::Arc;

/// Number of shards, so that requests with different keys rarely need the same lock.
const SHARDS: usize = 64;

type Shard = HashMap<u128, Arc<ConcurrencyLimiter>, BuildHasherDefault<IdentityHasher>>;

/// The limiters for all keys. Only keys with an active or queued request are stored, which bounds
/// memory usage.
#[derive(Debug)]
pub(crate) struct KeyedLimiters {
    /// Computes a request's key, such as a hash of its IP address.
    pub(crate) keys: KeyHasher,
    /// The concurrency limit, queue length and queue timeout for each key.
    pub(crate) allowance: Allowance,
    by_key: LimiterMap,
    /// Keeps the list of zones alive while a zone is in use.
    _zones: Option<Arc<dyn Any + Send + Sync>>,
}

/// Maps keys to limiters. Clones share the same limiters.
#[derive(Clone, Debug)]
enum LimiterMap {
    /// All requests share one key, which needs no map.
    Global(Arc<ConcurrencyLimiter>),
    Sharded(Arc<[Mutex<Shard>]>),
}

impl KeyedLimiters {
    pub(crate) fn new(by: Key, allowance: Allowance) -> Self {
        Self {
            by_key: match by {
                Key::Global => LimiterMap::Global(Arc::default()),
                _ => LimiterMap::Sharded((0..SHARDS).map(|_| Mutex::default()).collect()),
            },
            keys: KeyHasher::new(by),
            allowance,
            _zones: None,
        }
    }

    /// Creates the instance that the plugin entries of a zone share.
    pub(crate) fn in_zone(
        by: Key,
        allowance: Allowance,
        zones: Arc<dyn Any + Send + Sync>,
    ) -> Self {
        Self {
            _zones: Some(zones),
            ..Self::new(by, allowance)
        }
    }

    /// Creates the instance for a rollout candidate, which shares its limiters with `live`.
    pub(crate) fn sharing_with(live: &Self, allowance: Allowance) -> Self {
        Self {
            by_key: live.by_key.clone(),
            keys: live.keys.clone(),
            allowance: allowance.sharing_with(&live.allowance),
            _zones: None,
        }
    }

    /// Waits for a permit in FIFO order. Returns `None` if the queue is full or the wait times out.
    pub(crate) async fn acquire(
        self: &Arc<Self>,
        key: u128,
        limits: AdmissionLimits,
    ) -> Option<KeyedPermit> {
        let entry = self.entry(key);
        let permit = entry.limiter.as_ref()?.acquire(limits).await?;
        Some(KeyedPermit {
            _permit: permit,
            _entry: entry,
        })
    }

    fn shard(&self, key: u128) -> Option<&Mutex<Shard>> {
        match &self.by_key {
            LimiterMap::Global(_) => None,
            // The map uses the lower half of the key as its hash.
            LimiterMap::Sharded(shards) => Some(&shards[(key >> 64) as usize % SHARDS]),
        }
    }

    /// Returns a reference to a key's limiter without acquiring a permit.
    fn entry(self: &Arc<Self>, key: u128) -> EntryRef {
        let limiter = match &self.by_key {
            LimiterMap::Global(limiter) => limiter.clone(),
            LimiterMap::Sharded(shards) => shards[(key >> 64) as usize % SHARDS]
                .lock()
                .entry(key)
                .or_default()
                .clone(),
        };
        EntryRef {
            limiters: self.clone(),
            key,
            limiter: Some(limiter),
        }
    }

    /// Number of keys with a request in flight or waiting.
    #[cfg(test)]
    fn key_count(&self) -> usize {
        match &self.by_key {
            LimiterMap::Global(_) => 1,
            LimiterMap::Sharded(shards) => shards.iter().map(|s| s.lock().len()).sum(),
        }
    }
}

/// Keeps the entry of a key from being removed.
#[derive(Debug)]
struct EntryRef {
    limiters: Arc<KeyedLimiters>,
    key: u128,
    /// `None` only during drop.
    limiter: Option<Arc<ConcurrencyLimiter>>,
}

impl Drop for EntryRef {
    fn drop(&mut self) {
        if let Some(limiter) = self.limiter.take()
            && let Some(shard) = self.limiters.shard(self.key)
        {
            // The reference count only changes under this lock, so the last user sees exactly two
            // references: its own and the map's.
            let mut shard = shard.lock();
            if Arc::strong_count(&limiter) == 2 {
                shard.remove(&self.key);
            }
            drop(limiter);
        }
    }
}

/// A permit for one key, released on drop.
#[derive(Debug)]
pub(crate) struct KeyedPermit {
    /// References the key's limiter, so it must be dropped before `_entry` checks the reference
    /// count.
    _permit: Permit,
    _entry: EntryRef,
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
    use std::time::Duration;

    fn limiters(limit: u32, queue: u32) -> Arc<KeyedLimiters> {
        let allowance = Allowance::new(limit, queue, Duration::from_secs(1));
        Arc::new(KeyedLimiters::new(Key::ClientIp, allowance))
    }

    async fn acquire(limiters: &Arc<KeyedLimiters>, key: u128) -> Option<KeyedPermit> {
        limiters
            .acquire(key, limiters.allowance.limits_for(|| false))
            .await
    }

    #[tokio::test]
    async fn removes_keys_without_requests() {
        let limiters = limiters(1, 0);
        let first = acquire(&limiters, 7).await.unwrap();
        assert!(acquire(&limiters, 7).await.is_none());
        let other = acquire(&limiters, 8).await.unwrap();
        assert_eq!(limiters.key_count(), 2);
        drop(first);
        assert_eq!(limiters.key_count(), 1);
        assert!(acquire(&limiters, 7).await.is_some());
        drop(other);
        assert_eq!(limiters.key_count(), 0);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 16)]
    async fn threads_never_exceed_the_limit() {
        let limiters = limiters(3, 4);
        let in_flight = Arc::new(AtomicU32::new(0));
        let peak = Arc::new(AtomicU32::new(0));
        let mut tasks = tokio::task::JoinSet::new();
        for _ in 0..16 {
            let limiters = limiters.clone();
            let in_flight = in_flight.clone();
            let peak = peak.clone();
            tasks.spawn(async move {
                for _ in 0..2_000 {
                    if let Some(permit) = acquire(&limiters, 7).await {
                        peak.fetch_max(in_flight.fetch_add(1, Relaxed) + 1, Relaxed);
                        in_flight.fetch_sub(1, Relaxed);
                        drop(permit);
                    }
                }
            });
        }
        tasks.join_all().await;
        assert!((1..=3).contains(&peak.load(Relaxed)));
        assert_eq!(limiters.key_count(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn removes_keys_after_a_waiting_request_times_out() {
        let limiters = limiters(1, 1);
        let permit = acquire(&limiters, 7).await.unwrap();
        assert!(acquire(&limiters, 7).await.is_none());
        drop(permit);
        assert_eq!(limiters.key_count(), 0);
    }
}
