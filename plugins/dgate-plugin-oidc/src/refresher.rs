//! Ensures that only one node in a cluster refreshes a session. A node claims the refresh by
//! atomically creating a record, and then stores the outcome there for the other nodes. A
//! standalone gateway stores nothing.

use crate::history::RefreshOutcome;
use crate::seal::{CookieCipher, RecordId, record_id};
use crate::session::Session;
use crate::time::now;
use dgate_core::BoxError;
use dgate_core::expiring::{Entry, ExpiringCache};
use dgate_core::plugin::{RecordEvent, Records, Subscription};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const COLLECTION: &str = "oidc.refreshes";
/// The encryption context for a stored cookie, which prevents anyone who reads the storage from
/// using the value as a session cookie.
const SEALED_COOKIE: &str = "refresh";

/// If the refreshing node fails, another node takes over after this time.
const CLAIM_TTL: Duration = Duration::from_secs(6);
/// How often a slow refresh renews its claim.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);
/// How long to wait for another node's refresh. Exceeds the sum of a refresh's request timeouts.
const MAX_WAIT: Duration = Duration::from_secs(60);
/// The cluster-wide retry delay after the provider failed to respond.
const POSTPONED_TTL: Duration = Duration::from_secs(50);
/// How long the outcome remains available to other nodes.
const OUTCOME_TTL: Duration = Duration::from_secs(300);
/// The timeout for acquiring a claim. Longer than a leader election.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(3);
/// How long requests wait for the outcome to be stored. The write continues afterwards.
const STORE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a node refreshes without coordination after a failed claim, in milliseconds.
const UNCOORDINATED_MS: u64 = 10_000;
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// The number of replaced sessions that a node remembers.
const MAX_REPLACED: u64 = 150_000;

/// The stored state of a refresh.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Progress {
    Running,
    Renewed(String),
    Refused,
    Postponed,
}

/// The result of trying to claim a refresh.
enum ClaimResult {
    /// This node refreshes. It holds the claim, or its write is still pending.
    Claimed,
    /// This node refreshes without coordination.
    Uncoordinated,
    /// Another node has already completed the refresh.
    Done(RefreshOutcome),
}

/// Coordinates refreshes for all clients.
pub(crate) struct Refresher {
    records: Records,
    /// The sessions that some node refreshes or has refreshed.
    replaced: Arc<ExpiringCache<RecordId, ()>>,
    uncoordinated_until: AtomicU64,
    _subscription: Subscription,
}

impl Refresher {
    pub(crate) fn new(records: &Records) -> Result<Self, BoxError> {
        let records = records.in_collection(COLLECTION);
        let replaced = Arc::new(ExpiringCache::with_count(MAX_REPLACED));
        let watcher = replaced.clone();
        let subscription = records.watch(move |event| {
            let RecordEvent::Put(record) = event else {
                return;
            };
            if matches!(Progress::deserialize(&record.data), Ok(Progress::Postponed)) {
                watcher.remove(&record.id);
            } else {
                watcher.insert(record.id.clone(), Entry::new(()));
            }
        })?;
        Ok(Self {
            records,
            replaced,
            uncoordinated_until: AtomicU64::new(0),
            _subscription: subscription,
        })
    }

    /// Whether the refresh token of a session is used up, or about to be.
    pub(crate) fn is_replaced(&self, session: &Session) -> bool {
        self.replaced.get(&record_id(&session.id)).is_some()
    }

    /// Runs `refresh` unless another node does. `cipher` must be the session's cipher.
    pub(crate) async fn run_once(
        &self,
        session: &Session,
        cipher: &CookieCipher,
        refresh: impl Future<Output = RefreshOutcome>,
    ) -> RefreshOutcome {
        let id = record_id(&session.id);
        self.replaced.insert(id.clone(), Entry::new(()));
        let claim = timeout(MAX_WAIT, self.claim_or_wait(&id, session, cipher)).await;
        let outcome = match claim.unwrap_or(ClaimResult::Done(RefreshOutcome::Postponed)) {
            ClaimResult::Done(outcome) => outcome,
            ClaimResult::Uncoordinated => refresh.await,
            ClaimResult::Claimed => {
                let outcome = self.keep_claim_during(&id, refresh).await;
                if let Ok(Err(error)) =
                    timeout(STORE_TIMEOUT, self.store(&id, &outcome, session, cipher)).await
                {
                    tracing::warn!(%error, "cannot share a session refresh with the other nodes");
                }
                outcome
            }
        };
        if matches!(outcome, RefreshOutcome::Postponed) {
            self.replaced.remove(&id);
        }
        outcome
    }

    async fn keep_claim_during(
        &self,
        id: &str,
        refresh: impl Future<Output = RefreshOutcome>,
    ) -> RefreshOutcome {
        let mut refresh = std::pin::pin!(refresh);
        loop {
            if let Ok(outcome) = timeout(RENEWAL_INTERVAL, &mut refresh).await {
                return outcome;
            }
            // If this fails, the other nodes cannot claim the refresh either.
            let _ = timeout(
                STORE_TIMEOUT,
                self.records.put(id, Progress::Running, Some(CLAIM_TTL)),
            )
            .await;
        }
    }

    async fn claim_or_wait(
        &self,
        id: &str,
        session: &Session,
        cipher: &CookieCipher,
    ) -> ClaimResult {
        if !self.records.are_replicated() {
            return ClaimResult::Uncoordinated;
        }
        loop {
            match self.read(id).await {
                Some(Progress::Running) => {}
                Some(Progress::Renewed(sealed)) => {
                    let cookie =
                        cipher.open::<String>(SEALED_COOKIE, &session.scope, sealed.as_bytes());
                    return ClaimResult::Done(cookie.map_or(RefreshOutcome::Postponed, |cookie| {
                        RefreshOutcome::Renewed(cookie.into())
                    }));
                }
                Some(Progress::Refused) => return ClaimResult::Done(RefreshOutcome::Rejected),
                Some(Progress::Postponed) => return ClaimResult::Done(RefreshOutcome::Postponed),
                None if now() < self.uncoordinated_until.load(Relaxed) => {
                    return ClaimResult::Uncoordinated;
                }
                None if self.claim(id).await => return ClaimResult::Claimed,
                None => {}
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn read(&self, id: &str) -> Option<Progress> {
        let records = self.records.clone();
        let id = id.to_owned();
        let stored = tokio::task::spawn_blocking(move || records.get(&id))
            .await
            .ok()?;
        serde_json::from_value(stored.ok()??.data).ok()
    }

    /// Returns whether this node should refresh. Without a quorum it proceeds anyway, because the
    /// upstream needs valid tokens.
    async fn claim(&self, id: &str) -> bool {
        let created = self.records.create(id, Progress::Running, CLAIM_TTL);
        let error = match timeout(CLAIM_TIMEOUT, created).await {
            Ok(Ok(is_created)) => return is_created,
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no result within {CLAIM_TIMEOUT:?}"),
        };
        tracing::warn!(
            error,
            "cannot coordinate a session refresh with the cluster; each node refreshes independently"
        );
        self.uncoordinated_until
            .store(now() + UNCOORDINATED_MS, Relaxed);
        true
    }

    async fn store(
        &self,
        id: &str,
        outcome: &RefreshOutcome,
        session: &Session,
        cipher: &CookieCipher,
    ) -> Result<(), BoxError> {
        let (progress, ttl) = match outcome {
            RefreshOutcome::Renewed(cookie) => {
                let sealed = cipher.seal(SEALED_COOKIE, &session.scope, &&**cookie)?;
                (Progress::Renewed(sealed), OUTCOME_TTL)
            }
            RefreshOutcome::Rejected => (Progress::Refused, OUTCOME_TTL),
            RefreshOutcome::Postponed => (Progress::Postponed, POSTPONED_TTL),
        };
        self.records.put(id, progress, Some(ttl)).await
    }
}
