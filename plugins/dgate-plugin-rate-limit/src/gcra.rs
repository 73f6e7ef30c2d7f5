//! The generic cell rate algorithm (GCRA, ITU-T I.371), with one number per key.
//!
//! The number is the time at which the key's bucket will be full again. Each request moves it ahead
//! by one interval, and is rejected if it would be further ahead than a burst allows. There is no
//! background task, and at most 114,688 keys are stored.

use dgate_core::key::IdentityHasher;
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::hash::BuildHasherDefault;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;

/// Number of shards, so that requests with different keys rarely need the same lock.
pub(crate) const SHARDS: usize = 64;

/// Maximum number of keys per shard: the capacity of a hash map with 2048 buckets. All shards
/// together need at most 4.5 MiB.
pub(crate) const KEYS_PER_SHARD: usize = 1792;

type Shard = HashMap<u128, u64, BuildHasherDefault<IdentityHasher>>;

/// A rate and a burst size.
#[derive(Clone, Copy, Debug)]
pub struct Rate {
    /// The emission interval, which is the time to replenish one request, in nanoseconds.
    pub(crate) interval: u64,
    /// The time to replenish a whole burst, in nanoseconds.
    pub(crate) capacity: u64,
}

/// The result of checking a request against a rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// How long to wait before retrying, or `None` if the request is allowed.
    pub wait: Option<Duration>,
    /// The number of additional requests that would currently be allowed.
    pub remaining: u64,
    /// The time until the whole burst is available again.
    pub full: Duration,
}

impl Verdict {
    /// Returns whether the request is within the rate limit.
    pub fn allowed(&self) -> bool {
        self.wait.is_none()
    }
}

impl Rate {
    /// Creates a rate of `limit` requests per `window`, with bursts of up to `burst` requests.
    ///
    /// Returns `None` if the limit or burst is 0, or if the rate exceeds 10⁶ requests per second.
    /// This maximum keeps the interval, which is stored in whole nanoseconds, accurate to 0.1%.
    pub fn new(limit: u32, window: Duration, burst: u32) -> Option<Self> {
        let nanos = u64::try_from(window.as_nanos()).ok()?;
        let interval = nanos.checked_div(u64::from(limit))?;
        if interval < 1000 || burst == 0 {
            return None;
        }
        Some(Self {
            interval,
            capacity: interval.saturating_mul(u64::from(burst)),
        })
    }

    /// The burst size in requests.
    pub(crate) fn burst(self) -> u64 {
        self.capacity / self.interval
    }

    /// Returns the reset time to report. If no requests remain, this is the time until the next one
    /// is allowed, as in `Retry-After`. Otherwise, it is the time until the whole burst is
    /// available.
    pub(crate) fn reset(self, verdict: Verdict) -> Duration {
        match verdict.wait {
            Some(wait) => wait,
            None if verdict.remaining > 0 => verdict.full,
            None => {
                let rest_of_burst = Duration::from_nanos(self.capacity - self.interval);
                // Clamp because a cluster's verdict is an estimate, and a rollout's verdict may use
                // another rate.
                let next = verdict.full.saturating_sub(rest_of_burst);
                next.clamp(Duration::from_nanos(1), Duration::from_nanos(self.interval))
            }
        }
    }

    /// The same rate, with a burst that is `reserve` requests smaller. One request is always left.
    pub(crate) fn without(self, reserve: u32) -> Self {
        let reserved = self.interval.saturating_mul(reserve.into());
        Self {
            capacity: self.capacity.saturating_sub(reserved).max(self.interval),
            ..self
        }
    }

    /// Combines the higher of the two rates with the larger of the two bursts.
    pub(crate) fn most_permissive(self, other: Self) -> Self {
        let interval = self.interval.min(other.interval);
        Self {
            interval,
            capacity: interval.saturating_mul(self.burst().max(other.burst())),
        }
    }

    /// Rescales `used` nanoseconds from the `other` rate to this one, preserving the request count
    /// up to a whole burst.
    pub(crate) fn converted(self, used: u64, other: Self) -> u64 {
        let used = u128::from(used) * u128::from(self.interval) / u128::from(other.interval);
        used.min(u128::from(self.capacity)) as u64
    }

    /// Evaluates a request at `now` for a bucket that is full at `full_at`. Returns the new
    /// `full_at` and the verdict.
    fn decide(self, full_at: u64, now: u64) -> (u64, Verdict) {
        let full_at = full_at.max(now);
        let next = full_at.saturating_add(self.interval);
        let used = next - now;
        if used > self.capacity {
            let verdict = Verdict {
                wait: Some(Duration::from_nanos(used - self.capacity)),
                remaining: 0,
                full: Duration::from_nanos(full_at - now),
            };
            return (full_at, verdict);
        }
        let verdict = Verdict {
            wait: None,
            remaining: (self.capacity - used) / self.interval,
            full: Duration::from_nanos(used),
        };
        (next, verdict)
    }
}

/// A rate limit's token buckets, indexed by key.
#[derive(Debug)]
pub struct Buckets {
    rate: Rate,
    started: Instant,
    storage: Storage,
}

/// For each key, the time at which its bucket is full, in nanoseconds since [`Buckets::started`].
#[derive(Debug)]
enum Storage {
    /// All requests share one key, which needs neither a map nor a lock.
    Single(AtomicU64),
    Sharded(Shards),
}

/// The shards take 2.5 KiB and are allocated lazily, because most authentication failure counters
/// are never used.
#[derive(Debug, Default)]
struct Shards(OnceLock<Box<[Mutex<Shard>]>>);

impl Shards {
    fn all(&self) -> &[Mutex<Shard>] {
        self.0
            .get_or_init(|| (0..SHARDS).map(|_| Mutex::default()).collect())
    }

    fn lock(&self, key: u128) -> MutexGuard<'_, Shard> {
        self.all()[shard_index(key)].lock()
    }

    fn get(&self, key: u128) -> Option<u64> {
        self.0.get()?[shard_index(key)].lock().get(&key).copied()
    }
}

impl Buckets {
    /// Creates a limiter with one token bucket per key. Each bucket starts full.
    pub fn new(rate: Rate) -> Self {
        Self::with_storage(rate, Storage::Sharded(Shards::default()))
    }

    /// Creates a single bucket for all keys.
    pub fn single(rate: Rate) -> Self {
        Self::with_storage(rate, Storage::Single(AtomicU64::new(0)))
    }

    /// Copies the buckets to a new rate, preserving the number of consumed requests.
    pub(crate) fn converted(&self, rate: Rate) -> Self {
        let now = u64::try_from(self.started.elapsed().as_nanos()).unwrap_or(u64::MAX);
        let used = |full_at: u64| rate.converted(full_at.saturating_sub(now), self.rate);
        let copy = |shard: &Mutex<Shard>| {
            let mut shard = shard.lock().clone();
            for full_at in shard.values_mut() {
                *full_at = used(*full_at);
            }
            Mutex::new(shard)
        };
        let storage = match &self.storage {
            Storage::Single(full_at) => {
                Storage::Single(AtomicU64::new(used(full_at.load(Relaxed))))
            }
            Storage::Sharded(shards) => {
                let copies: Box<[_]> = shards.all().iter().map(copy).collect();
                Storage::Sharded(Shards(copies.into()))
            }
        };
        Self::with_storage(rate, storage)
    }

    fn with_storage(rate: Rate, storage: Storage) -> Self {
        Self {
            rate,
            started: Instant::now(),
            storage,
        }
    }

    /// Counts a request for a key ([`dgate_core::key::KeyHasher`]) at the current time.
    pub fn take(&self, key: u128) -> Verdict {
        self.take_at(key, self.started.elapsed())
    }

    /// The verdict that a request would get now.
    pub(crate) fn peek(&self, key: u128) -> Verdict {
        let now = u64::try_from(self.started.elapsed().as_nanos()).unwrap_or(u64::MAX);
        let full_at = match &self.storage {
            Storage::Single(full_at) => full_at.load(Relaxed),
            Storage::Sharded(shards) => shards.get(key).unwrap_or_default(),
        };
        let (_, verdict) = self.rate.decide(full_at, now);
        verdict
    }

    /// Refunds a counted request.
    pub(crate) fn refund(&self, key: u128) {
        let refunded = |full_at: u64| full_at.saturating_sub(self.rate.interval);
        match &self.storage {
            Storage::Single(full_at) => {
                let _ = full_at.try_update(Relaxed, Relaxed, |full_at| Some(refunded(full_at)));
            }
            Storage::Sharded(shards) => {
                if let Some(full_at) = shards.lock(key).get_mut(&key) {
                    *full_at = refunded(*full_at);
                }
            }
        }
    }

    /// Counts a request at the given time, measured from when the buckets were created. Calls need
    /// not be in chronological order.
    pub fn take_at(&self, key: u128, since: Duration) -> Verdict {
        self.take_with(self.rate, key, since)
    }

    /// Like [`Self::take`], but a request must leave `reserve` requests in the bucket.
    pub(crate) fn take_with_reserve(&self, reserve: u32, key: u128) -> Verdict {
        self.take_with(self.rate.without(reserve), key, self.started.elapsed())
    }

    fn take_with(&self, rate: Rate, key: u128, since: Duration) -> Verdict {
        let now = u64::try_from(since.as_nanos()).unwrap_or(u64::MAX);
        match &self.storage {
            Storage::Single(full_at) => {
                let mut current = full_at.load(Relaxed);
                loop {
                    let (next, verdict) = rate.decide(current, now);
                    if !verdict.allowed() {
                        return verdict;
                    }
                    match full_at.compare_exchange_weak(current, next, Relaxed, Relaxed) {
                        Ok(_) => return verdict,
                        Err(other) => current = other,
                    }
                }
            }
            Storage::Sharded(shards) => {
                let mut shard = shards.lock(key);
                if let Some(full_at) = shard.get_mut(&key) {
                    let (next, verdict) = rate.decide(*full_at, now);
                    *full_at = next;
                    return verdict;
                }
                if shard.len() >= KEYS_PER_SHARD {
                    make_room(&mut shard, now);
                }
                let (next, verdict) = rate.decide(0, now);
                shard.insert(key, next);
                verdict
            }
        }
    }
}

/// Uses the upper half of the key, because the map of a shard uses the lower half as its hash.
fn shard_index(key: u128) -> usize {
    (key >> 64) as usize % SHARDS
}

/// Removes keys with full buckets, which are equivalent to unknown keys. If there are too few, also
/// removes the quarter that is closest to full, because this changes the limit least.
fn make_room(shard: &mut Shard, now: u64) {
    shard.retain(|_, full_at| *full_at > now);
    if shard.len() > KEYS_PER_SHARD / 4 * 3 {
        let mut times: Vec<u64> = shard.values().copied().collect();
        let (_, threshold, _) = times.select_nth_unstable(KEYS_PER_SHARD / 4);
        let threshold = *threshold;
        shard.retain(|_, full_at| *full_at > threshold);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_the_number_of_keys() {
        let hourly = Rate::new(10, Duration::from_secs(3600), 10).unwrap();
        let buckets = Buckets::new(hourly);
        let drained = u128::from(u64::MAX);
        for _ in 0..10 {
            assert!(buckets.take_at(drained, Duration::ZERO).allowed());
        }
        for key in 0..150_000u128 {
            buckets.take_at(key << 64 | key, Duration::from_nanos(key as u64));
        }
        let Storage::Sharded(shards) = &buckets.storage else {
            unreachable!()
        };
        let kept: usize = shards.all().iter().map(|s| s.lock().len()).sum();
        assert!(kept <= SHARDS * KEYS_PER_SHARD, "{kept}");
        // A key that has used up its burst is removed last.
        assert!(!buckets.take_at(drained, Duration::from_secs(1)).allowed());
    }
}
