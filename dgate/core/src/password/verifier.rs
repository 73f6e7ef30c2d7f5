//! Verifies passwords on blocking threads behind a bounded queue, and caches successful results for
//! a minute.

use super::{Digests, verify};
use crate::expiring::{Entry, ExpiringCache};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OnceCell, Semaphore};

/// How long a successful verification is cached.
const CACHE_TTL: Duration = Duration::from_secs(60);
/// The maximum number of cached results, which take about 10 MB.
const CACHE_CAPACITY: u64 = 65_536;
/// The maximum time in the queue. With the slowest hashes, a full queue would otherwise outlast
/// client timeouts.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);

/// Concurrency limits for password verification, which prevent a brute-force attack from occupying
/// every core.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The maximum number of concurrent password verifications.
    pub max_concurrent: usize,
    /// The maximum number of queued requests. Each waits for at most 5 seconds.
    pub waiting: usize,
    /// The maximum number of queued requests per client, so that one client cannot fill the queue.
    pub max_queued_per_client: usize,
}

/// The result of verifying a password.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The password is correct.
    Right,
    /// The password is wrong.
    Wrong,
    /// The password was not checked, because the queue was full or the wait timed out.
    Busy,
}

/// The digest of a hash and a password.
type AttemptDigest = [u8; 32];

/// A password verifier with concurrency limits and a cache of successful results.
pub struct Verifier {
    digests: Digests,
    verified: ExpiringCache<AttemptDigest, ()>,
    /// Running and queued verifications. Concurrent requests with the same password share one.
    running: Mutex<HashMap<AttemptDigest, Arc<OnceCell<Verdict>>>>,
    permits: Arc<Semaphore>,
    waiting: Semaphore,
    max_queued_per_client: usize,
    queued_per_client: Mutex<HashMap<u128, usize>>,
}

/// A guard that counts one request against its client's queue limit.
struct QueueEntry<'a> {
    verifier: &'a Verifier,
    client: u128,
}

impl<'a> QueueEntry<'a> {
    fn take(verifier: &'a Verifier, client: u128) -> Option<Self> {
        let mut all = verifier.queued_per_client.lock();
        let queued_count = all.entry(client).or_default();
        if *queued_count >= verifier.max_queued_per_client {
            return None;
        }
        *queued_count += 1;
        Some(Self { verifier, client })
    }
}

impl Drop for QueueEntry<'_> {
    fn drop(&mut self) {
        let mut all = self.verifier.queued_per_client.lock();
        if let Some(queued_count) = all.get_mut(&self.client) {
            *queued_count -= 1;
            if *queued_count == 0 {
                all.remove(&self.client);
            }
        }
    }
}

/// One request's handle to a verification that concurrent requests may share.
struct SharedVerification<'a> {
    verifier: &'a Verifier,
    digest: AttemptDigest,
    verdict: Arc<OnceCell<Verdict>>,
}

impl<'a> SharedVerification<'a> {
    fn start_or_join(verifier: &'a Verifier, digest: AttemptDigest) -> Self {
        let verdict = verifier.running.lock().entry(digest).or_default().clone();
        Self {
            verifier,
            digest,
            verdict,
        }
    }
}

impl Drop for SharedVerification<'_> {
    /// Removes the verification from the map once it completes or its last request is cancelled.
    fn drop(&mut self) {
        let mut running = self.verifier.running.lock();
        // Release the reference under the lock, so that one of two concurrently cancelled requests
        // always sees itself as the last.
        let cell = std::mem::take(&mut self.verdict);
        let is_current = running
            .get(&self.digest)
            .is_some_and(|entry| Arc::ptr_eq(entry, &cell));
        // A count of 2 means that only the map and this request still refer to the verification.
        if is_current && (cell.initialized() || Arc::strong_count(&cell) == 2) {
            running.remove(&self.digest);
        }
    }
}

impl Verifier {
    /// Creates a verifier with the given limits and an empty cache.
    pub fn new(limits: Limits) -> Self {
        Self {
            digests: Digests::default(),
            verified: ExpiringCache::with_count(CACHE_CAPACITY),
            running: Mutex::default(),
            permits: Arc::new(Semaphore::new(limits.max_concurrent)),
            waiting: Semaphore::new(limits.waiting),
            max_queued_per_client: limits.max_queued_per_client,
            queued_per_client: Mutex::default(),
        }
    }

    /// Returns whether a successful verification of this password and hash is cached.
    pub fn is_known(&self, hash: &str, password: &str) -> bool {
        let digest = self.digests.of(&[hash, password]);
        self.verified.get(&digest).is_some()
    }

    /// Verifies a password against a hash. `client` is the key for the per-client queue limit.
    ///
    /// For an unknown user, set `exists` to false and pass any other user's hash. Verification then
    /// takes the usual time, but never returns `Right`.
    pub async fn verify(
        &self,
        hash: &str,
        password: String,
        exists: bool,
        client: u128,
    ) -> Verdict {
        let digest = if exists {
            self.digests.of(&[hash, &password])
        } else {
            self.digests.of(&["nobody", hash, &password])
        };
        if self.verified.get(&digest).is_some() {
            return Verdict::Right;
        }
        let shared = SharedVerification::start_or_join(self, digest);
        // If this request is cancelled, `OnceCell` runs the initializer of another waiting request.
        let verdict = shared.verdict.get_or_init(async || {
            match self.verify_in_queue(hash, password, client).await {
                Verdict::Right if exists => {
                    self.verified
                        .insert(digest, Entry::new(()).with_ttl(CACHE_TTL));
                    Verdict::Right
                }
                Verdict::Busy => Verdict::Busy,
                Verdict::Right | Verdict::Wrong => Verdict::Wrong,
            }
        });
        *verdict.await
    }

    async fn verify_in_queue(&self, hash: &str, password: String, client: u128) -> Verdict {
        let Some(_client_entry) = QueueEntry::take(self, client) else {
            return Verdict::Busy;
        };
        let Ok(_waiting) = self.waiting.try_acquire() else {
            return Verdict::Busy;
        };
        let permit =
            tokio::time::timeout(QUEUE_TIMEOUT, self.permits.clone().acquire_owned()).await;
        let Ok(Ok(permit)) = permit else {
            return Verdict::Busy;
        };
        let hash = hash.to_owned();
        let verified = tokio::task::spawn_blocking(move || {
            // Held until the verification ends, even if the request is cancelled.
            let _permit = permit;
            verify(&password, &hash)
        });
        match verified.await {
            Ok(true) => Verdict::Right,
            _ => Verdict::Wrong,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use argon2::{Argon2, PasswordHasher};
    use std::sync::LazyLock;

    const LIMITS: Limits = Limits {
        max_concurrent: 2,
        waiting: 128,
        max_queued_per_client: 16,
    };

    /// A cheap hash of `open sesame`.
    static HASH: LazyLock<String> = LazyLock::new(|| {
        let cheap = argon2::Params::new(8, 1, 1, None).unwrap();
        let argon2 = Argon2::new(Default::default(), Default::default(), cheap);
        let hash = argon2.hash_password_with_salt(b"open sesame", b"salt of tests");
        hash.unwrap().to_string()
    });

    #[tokio::test]
    async fn caches_correct_passwords_only() {
        let verifier = Verifier::new(LIMITS);
        let verify = async |password: &str, exists| {
            verifier.verify(&HASH, password.to_owned(), exists, 1).await
        };
        assert_eq!(verify("open sesame", true).await, Verdict::Right);
        assert_eq!(verify("open", true).await, Verdict::Wrong);
        // An unknown user is rejected even if the password matches the hash and is cached.
        assert_eq!(verify("open sesame", false).await, Verdict::Wrong);
        // With a full queue, only cached passwords pass.
        let held_permits = verifier
            .waiting
            .try_acquire_many(LIMITS.waiting as u32)
            .unwrap();
        assert_eq!(verify("open sesame", true).await, Verdict::Right);
        for (password, exists) in [("open", true), ("open sesame", false)] {
            assert_eq!(verify(password, exists).await, Verdict::Busy);
        }
        drop(held_permits);
        assert_eq!(verify("open", true).await, Verdict::Wrong);
    }

    #[tokio::test(start_paused = true)]
    async fn reports_busy_after_the_maximum_waiting_time() {
        let verifier = Verifier::new(LIMITS);
        let all = verifier.permits.available_permits() as u32;
        let held_permits = verifier.permits.clone().acquire_many_owned(all).await;
        let verdict = verifier
            .verify(&HASH, "open sesame".to_owned(), true, 1)
            .await;
        assert_eq!(verdict, Verdict::Busy);
        drop(held_permits);
    }

    #[tokio::test(start_paused = true)]
    async fn one_client_cannot_fill_the_queue() {
        let verifier = Verifier::new(LIMITS);
        let all = verifier.permits.available_permits() as u32;
        let held_permits = verifier.permits.clone().acquire_many_owned(all).await;
        let guesses = futures_util::future::join_all(
            (0..2 * LIMITS.waiting).map(|n| verifier.verify(&HASH, format!("guess {n}"), true, 1)),
        );
        // Otherwise tokio's task budget delays some guesses until the queue has room again.
        let guesses = tokio::task::unconstrained(guesses);
        let other_client = async {
            tokio::task::yield_now().await;
            drop(held_permits);
            verifier
                .verify(&HASH, "open sesame".to_owned(), true, 2)
                .await
        };
        let (guesses, other_client) = futures_util::future::join(guesses, other_client).await;
        assert_eq!(other_client, Verdict::Right);
        let waited = guesses.iter().filter(|entry| **entry == Verdict::Wrong);
        assert_eq!(waited.count(), LIMITS.max_queued_per_client);
        assert!(verifier.queued_per_client.lock().is_empty());
    }

    #[tokio::test]
    async fn requests_with_the_same_password_share_one_verification() {
        let verifier = Verifier::new(LIMITS);
        let requests = (0..4 * LIMITS.waiting)
            .map(|_| verifier.verify(&HASH, "open sesame".to_owned(), true, 1));
        let verdicts = futures_util::future::join_all(requests).await;
        assert!(verdicts.iter().all(|verdict| *verdict == Verdict::Right));
    }
}
