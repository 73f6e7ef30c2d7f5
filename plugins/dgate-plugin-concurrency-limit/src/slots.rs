//! Per-key concurrency limiters. Each in-flight request holds a permit, excess requests wait in a
//! bounded queue, and idle keys are removed.

use dgate_core::Key;
use dgate_core::key::{Bits, Keys};
use dgate_core::places::{self, AdmissionLimits, Allowance, Places};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::hash::BuildHasherDefault;
use std::sync::Arc;

/// Number of shards, so that requests with different keys rarely need the same lock.
const SHARDS: usize = 64;

type Shard = HashMap<u128, Arc<Places>, BuildHasherDefault<Bits>>;

/// The limiters for all keys. Only keys with an active or queued request are stored, which bounds
/// memory usage.
#[derive(Debug)]
pub(crate) struct Slots {
    pub(crate) keys: Keys,
    pub(crate) allowance: Allowance,
    by_key: ByKey,
}

/// Maps keys to limiters. Clones share the same limiters.
#[derive(Clone, Debug)]
enum ByKey {
    /// All requests share one key, which needs no map.
    One(Arc<Places>),
    Many(Arc<[Mutex<Shard>]>),
}

impl Slots {
    pub(crate) fn new(by: Key, allowance: Allowance) -> Self {
        Self {
            by_key: match by {
                Key::Global => ByKey::One(Arc::default()),
                _ => ByKey::Many((0..SHARDS).map(|_| Mutex::default()).collect()),
            },
            keys: Keys::new(by),
            allowance,
        }
    }

    /// Creates the instance for a rollout candidate, which shares its limiters with `live`.
    pub(crate) fn sharing_with(live: &Self, allowance: Allowance) -> Self {
        Self {
            by_key: live.by_key.clone(),
            keys: live.keys.clone(),
            allowance: allowance.sharing_with(&live.allowance),
        }
    }

    /// Waits for a permit in FIFO order. Returns `None` if the queue is full or the wait times out.
    pub(crate) async fn enter(
        self: &Arc<Self>,
        key: u128,
        limits: AdmissionLimits,
    ) -> Option<KeyedPermit> {
        let entry = self.entry(key);
        let permit = entry.slot.as_ref()?.enter(limits).await?;
        Some(KeyedPermit {
            _permit: permit,
            _entry: entry,
        })
    }

    fn shard(&self, key: u128) -> Option<&Mutex<Shard>> {
        match &self.by_key {
            ByKey::One(_) => None,
            // The map uses the lower half of the key as its hash.
            ByKey::Many(shards) => Some(&shards[(key >> 64) as usize % SHARDS]),
        }
    }

    /// Returns a reference to a key's limiter without acquiring a permit.
    fn entry(self: &Arc<Self>, key: u128) -> EntryRef {
        let slot = match &self.by_key {
            ByKey::One(slot) => slot.clone(),
            ByKey::Many(shards) => shards[(key >> 64) as usize % SHARDS]
                .lock()
                .entry(key)
                .or_default()
                .clone(),
        };
        EntryRef {
            slots: self.clone(),
            key,
            slot: Some(slot),
        }
    }

    /// Number of keys with a request in flight or waiting.
    #[cfg(test)]
    fn key_count(&self) -> usize {
        match &self.by_key {
            ByKey::One(_) => 1,
            ByKey::Many(shards) => shards.iter().map(|s| s.lock().len()).sum(),
        }
    }
}

/// Keeps the entry of a key from being removed.
#[derive(Debug)]
struct EntryRef {
    slots: Arc<Slots>,
    key: u128,
    /// `None` only during drop.
    slot: Option<Arc<Places>>,
}

impl Drop for EntryRef {
    fn drop(&mut self) {
        if let Some(slot) = self.slot.take()
            && let Some(shard) = self.slots.shard(self.key)
        {
            // The reference count only changes under this lock, so the last user sees exactly two
            // references: its own and the map's.
            let mut shard = shard.lock();
            if Arc::strong_count(&slot) == 2 {
                shard.remove(&self.key);
            }
            drop(slot);
        }
    }
}

/// A permit for one key, released on drop.
#[derive(Debug)]
pub(crate) struct KeyedPermit {
    /// References the key's limiter, so it must be dropped before `_entry` checks the reference
    /// count.
    _permit: places::Place,
    _entry: EntryRef,
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
    use std::time::Duration;

    fn slots(limit: u32, queue: u32) -> Arc<Slots> {
        let allowance = Allowance::new(limit, queue, Duration::from_secs(1));
        Arc::new(Slots::new(Key::ClientIp, allowance))
    }

    async fn enter(slots: &Arc<Slots>, key: u128) -> Option<KeyedPermit> {
        slots.enter(key, slots.allowance.limits_for(|| false)).await
    }

    #[tokio::test]
    async fn removes_keys_without_requests() {
        let slots = slots(1, 0);
        let first = enter(&slots, 7).await.unwrap();
        assert!(enter(&slots, 7).await.is_none());
        let other = enter(&slots, 8).await.unwrap();
        assert_eq!(slots.key_count(), 2);
        drop(first);
        assert_eq!(slots.key_count(), 1);
        assert!(enter(&slots, 7).await.is_some());
        drop(other);
        assert_eq!(slots.key_count(), 0);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 16)]
    async fn threads_never_exceed_the_limit() {
        let slots = slots(3, 4);
        let by_key = Arc::new(AtomicU32::new(0));
        let peak = Arc::new(AtomicU32::new(0));
        let mut tasks = tokio::task::JoinSet::new();
        for _ in 0..16 {
            let slots = slots.clone();
            let by_key = by_key.clone();
            let peak = peak.clone();
            tasks.spawn(async move {
                for _ in 0..2_000 {
                    if let Some(permit) = enter(&slots, 7).await {
                        peak.fetch_max(by_key.fetch_add(1, Relaxed) + 1, Relaxed);
                        by_key.fetch_sub(1, Relaxed);
                        drop(permit);
                    }
                }
            });
        }
        tasks.join_all().await;
        assert!((1..=3).contains(&peak.load(Relaxed)));
        assert_eq!(slots.key_count(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn removes_keys_after_a_waiting_request_times_out() {
        let slots = slots(1, 1);
        let permit = enter(&slots, 7).await.unwrap();
        assert!(enter(&slots, 7).await.is_none());
        drop(permit);
        assert_eq!(slots.key_count(), 0);
    }
}
