//! The cluster-wide session revocation list. A session cookie remains decryptable after logout, so
//! every request is checked against this list. Each logout is stored as a replicated plugin record
//! until all affected sessions have expired.
//!
//! A logout targets a *subject*: one login, one provider session or a user. A session is revoked if
//! it began no later than a logout of any of its subjects.

use crate::config::OidcConfig;
use crate::seal::{RecordId, record_id};
use crate::time::now;
use dgate_core::BoxError;
use dgate_core::expiring::{Entry, ExpiringCache};
use dgate_core::jwt::Claims;
use dgate_core::plugin::{Record, RecordEvent, Records, Subscription};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The capacity for logouts in memory. At least the newest 100,000 are retained.
const MAX_CACHED_LOGOUTS: u64 = 150_000;
/// The timeout for persisting a logout.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);

/// Identifies a client by namespace, issuer and client ID, so that one namespace's provider cannot
/// revoke another's sessions.
#[derive(PartialEq)]
pub(crate) struct Registration(Value);

/// The set of sessions that a logout revokes.
#[derive(Serialize)]
enum Subject<'a> {
    /// One login at this gateway.
    Login(u64),
    /// A session at the provider: the claim `sid`.
    ProviderSession(&'a Value),
    /// All of a user's sessions.
    Person(&'a Value),
    /// A user's sessions whose ID token has no `sid`. Some providers only include it in logout
    /// tokens.
    PersonWithoutSid(&'a Value),
}

/// The subjects through which a session or token can be revoked.
pub(crate) struct Subjects {
    ids: Vec<RecordId>,
    /// The last [`KnownLogouts::version`] at which the session was known to be valid.
    valid_at_version: AtomicU64,
}

impl Registration {
    pub(crate) fn new(namespace: &str, config: &OidcConfig) -> Self {
        Self(json!([namespace, config.issuer, config.client_id]))
    }

    fn id(&self, subject: Subject<'_>) -> RecordId {
        record_id(json!([self.0, subject]).to_string().as_bytes())
    }

    /// Returns the subject ID of a single login.
    pub(crate) fn login(&self, login: u64) -> RecordId {
        self.id(Subject::Login(login))
    }

    /// Returns the subjects that a session or token with these claims belongs to.
    pub(crate) fn subjects(&self, claims: &Claims, login: Option<u64>) -> Subjects {
        let user = claims.get("sub").unwrap_or(&Value::Null);
        let session = match claims.get("sid") {
            Some(id) => Subject::ProviderSession(id),
            None => Subject::PersonWithoutSid(user),
        };
        let mut ids = vec![self.id(session), self.id(Subject::Person(user))];
        ids.extend(login.map(|login| self.login(login)));
        Subjects {
            ids,
            valid_at_version: AtomicU64::new(0),
        }
    }

    /// Returns the subjects that a logout token revokes.
    pub(crate) fn revoked_subjects(&self, claims: &Claims) -> Vec<RecordId> {
        let text = |name: &str| claims.get(name).filter(|value| value.is_string());
        let user = text("sub");
        let subjects = match text("sid") {
            Some(id) => [
                Some(Subject::ProviderSession(id)),
                user.map(Subject::PersonWithoutSid),
            ],
            None => [user.map(Subject::Person), None],
        };
        subjects
            .into_iter()
            .flatten()
            .map(|subject| self.id(subject))
            .collect()
    }
}

/// A stored logout.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Logout {
    /// Sessions that began at or before this time are revoked.
    pub(crate) at: u64,
    /// Identifies the logout token, if the provider has sent one.
    pub(crate) token: Option<RecordId>,
}

/// The logouts of all clients.
pub(crate) struct Logouts {
    records: Records,
    known: Arc<KnownLogouts>,
    _subscription: Subscription,
}

struct KnownLogouts {
    by_subject: ExpiringCache<RecordId, Logout>,
    /// Incremented by each logout. Requests skip the lookup while it is unchanged.
    version: AtomicU64,
}

impl KnownLogouts {
    fn add(&self, subject: RecordId, logout: Logout, ttl: Duration) {
        if self
            .by_subject
            .get(&subject)
            .is_some_and(|known| known.at > logout.at)
        {
            return;
        }
        self.by_subject
            .insert(subject, Entry::new(logout).with_ttl(ttl));
        self.version.fetch_add(1, Ordering::Release);
    }

    fn add_record(&self, record: &Record) {
        let Ok(logout) = Logout::deserialize(&record.data) else {
            return;
        };
        let time_left = record
            .expires_at
            .and_then(|at| at.duration_since(dgate_core::clock::now()).ok());
        if let Some(ttl) = time_left {
            self.add(record.id.clone(), logout, ttl);
        }
    }
}

impl Logouts {
    pub(crate) fn new(records: Records) -> Result<Self, BoxError> {
        let known = Arc::new(KnownLogouts {
            by_subject: ExpiringCache::with_count(MAX_CACHED_LOGOUTS),
            version: AtomicU64::new(0),
        });
        let watcher = known.clone();
        let subscription = records.watch(move |event| match event {
            RecordEvent::All(records) => {
                records.iter().for_each(|record| watcher.add_record(record))
            }
            RecordEvent::Put(record) => watcher.add_record(record),
            _ => {}
        })?;
        Ok(Self {
            records,
            known,
            _subscription: subscription,
        })
    }

    /// Whether a logout has ended a session that began at this time.
    pub(crate) fn is_revoked(&self, subjects: &Subjects, began: u64) -> bool {
        let version = self.known.version.load(Ordering::Acquire);
        if subjects.valid_at_version.load(Ordering::Relaxed) == version {
            return false;
        }
        if self
            .latest_logout_time(subjects)
            .is_some_and(|at| began <= at)
        {
            return true;
        }
        subjects.valid_at_version.store(version, Ordering::Relaxed);
        false
    }

    /// Returns a new session's start time, which follows all known logouts even if another node's
    /// clock is ahead.
    pub(crate) fn start_time(&self, subjects: &Subjects) -> u64 {
        let after_logouts = self
            .latest_logout_time(subjects)
            .map_or(0, |at| at.saturating_add(1));
        now().max(after_logouts)
    }

    fn latest_logout_time(&self, subjects: &Subjects) -> Option<u64> {
        let logouts = subjects
            .ids
            .iter()
            .filter_map(|id| self.known.by_subject.get(id));
        logouts.map(|logout| logout.at).max()
    }

    /// Revokes a subject's sessions, which last at most `ttl`. On error, the revocation only
    /// applies on this node.
    pub(crate) async fn add(
        &self,
        subject: RecordId,
        mut logout: Logout,
        ttl: Duration,
    ) -> Result<(), BoxError> {
        // A replayed logout token must not revoke newer sessions.
        if let Some(known) = self.known.by_subject.get(&subject)
            && known.token == logout.token
        {
            logout.at = known.at;
        }
        self.known.add(subject.clone(), logout.clone(), ttl);
        if !self.records.are_stored() {
            return Ok(());
        }
        let write = self.records.put(&subject, logout, Some(ttl));
        let result = tokio::time::timeout(WRITE_TIMEOUT, write).await;
        result.map_err(|_| format!("the write did not complete within {WRITE_TIMEOUT:?}"))?
    }
}
