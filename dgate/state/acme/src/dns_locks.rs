//! Serializes DNS-01 challenges that share a record name, such as the challenges for a domain and
//! its wildcard. The certificate authority (CA) may have cached the previous value, so the last
//! challenge for each name is recorded.
//!
//! The state is process-wide because record cleanup can still be running after a reload.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};
use tokio::time::Instant;

/// The maximum time that a CA is expected to cache a record, regardless of its TTL.
pub(super) const MAX_CACHE_TIME: Duration = Duration::from_mins(5);
/// A margin for resolvers, which track TTLs in whole seconds.
const ROUNDING: Duration = Duration::from_secs(1);

static LOCKS: Mutex<BTreeMap<String, Weak<AsyncMutex<()>>>> = Mutex::new(BTreeMap::new());
static LAST_CHALLENGES: Mutex<BTreeMap<String, PastChallenge>> = Mutex::new(BTreeMap::new());

/// Grants exclusive use of a record name until dropped.
pub(super) type RecordNameGuard = OwnedMutexGuard<()>;

/// A completed challenge, which the CA's resolver may have cached.
#[derive(Clone, Copy)]
pub(super) struct PastChallenge {
    pub(super) ended: Instant,
    /// The record's TTL, or zero if unknown.
    pub(super) ttl: Duration,
    pub(super) was_accepted: bool,
}

impl PastChallenge {
    /// Returns when the value expires from resolver caches.
    pub(super) fn cached_until(&self) -> Instant {
        if self.ttl.is_zero() {
            return self.ended;
        }
        self.ended + self.ttl.min(MAX_CACHE_TIME) + ROUNDING
    }

    fn is_recent(&self) -> bool {
        self.ended.elapsed() <= MAX_CACHE_TIME + ROUNDING
    }
}

/// Waits for exclusive use of a record name.
pub(super) async fn acquire(name: &str) -> RecordNameGuard {
    lock_for(name).lock_owned().await
}

fn lock_for(name: &str) -> Arc<AsyncMutex<()>> {
    let mut locks = LOCKS.lock();
    locks.retain(|_, lock| lock.strong_count() > 0);
    let lock = locks.get(name).and_then(Weak::upgrade).unwrap_or_default();
    locks.insert(name.to_owned(), Arc::downgrade(&lock));
    lock
}

pub(super) fn record_challenge(record_name: &str, challenge: PastChallenge) {
    let mut challenges = LAST_CHALLENGES.lock();
    challenges.retain(|_, challenge| challenge.is_recent());
    challenges.insert(record_name.to_owned(), challenge);
}

/// Returns the last challenge for a record name if resolvers may still cache its value.
pub(super) fn recent_challenge(record_name: &str) -> Option<PastChallenge> {
    let challenges = LAST_CHALLENGES.lock();
    challenges
        .get(record_name)
        .copied()
        .filter(PastChallenge::is_recent)
}
