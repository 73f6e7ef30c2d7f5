//! What a node remembers about sessions: refreshes, refusals and logouts.

use crate::session::{Session, SessionId};
use futures_util::future::{BoxFuture, Shared};
use moka::Expiry;
use moka::policy::EvictionPolicy;
use moka::sync::Cache;
use std::hash::Hash;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long requests with the old cookie get the result of a refresh, after a response has carried it.
const DELIVERED: Duration = Duration::from_secs(60);
/// The same without such a response. The browser has then only the old cookie, whose refresh token is used up.
const UNDELIVERED: Duration = Duration::from_secs(86_400);
/// The memory for recent refreshes, in bytes.
const MAX_RECENT: u64 = 64 * 1024 * 1024;
/// The number of refusals, and of logouts, that a node remembers.
const MAX_ENDED: u64 = 100_000;

/// A refresh that runs or has ended. Its result is the new session.
#[derive(Clone)]
pub(crate) struct Flight {
    pub(crate) began: u64,
    pub(crate) weight: u32,
    pub(crate) result: Shared<BoxFuture<'static, Option<Arc<Session>>>>,
    /// See [`History::settle`].
    pub(crate) is_settled: bool,
}

struct Lifetime;

impl Expiry<SessionId, Flight> for Lifetime {
    fn expire_after_create(&self, _: &SessionId, flight: &Flight, _: Instant) -> Option<Duration> {
        Some(if flight.is_settled {
            DELIVERED
        } else {
            UNDELIVERED
        })
    }

    fn expire_after_update(
        &self,
        id: &SessionId,
        flight: &Flight,
        now: Instant,
        _: Option<Duration>,
    ) -> Option<Duration> {
        self.expire_after_create(id, flight, now)
    }
}

/// The history of the sessions in one cookie name.
pub(crate) struct History {
    /// This also sets the pause after a provider has not responded.
    pub(crate) recent: Cache<SessionId, Flight>,
    /// When the provider has refused. A session that is forgotten gets its grace again.
    pub(crate) refused: Cache<SessionId, u64>,
    /// Without this, a response that is under way would bring a session back after its logout.
    logged_out: Cache<u64, ()>,
}

/// The default policy may reject a new entry when the cache is full.
fn ended<K: Hash + Eq + Send + Sync + 'static, V: Clone + Send + Sync + 'static>() -> Cache<K, V> {
    Cache::builder()
        .eviction_policy(EvictionPolicy::lru())
        .max_capacity(MAX_ENDED)
        .build()
}

impl History {
    pub(crate) fn new() -> Self {
        Self {
            recent: Cache::builder()
                .eviction_policy(EvictionPolicy::lru())
                .weigher(|_, flight: &Flight| flight.weight)
                .max_capacity(MAX_RECENT)
                .expire_after(Lifetime)
                .build(),
            refused: ended(),
            logged_out: ended(),
        }
    }

    /// Starts the last minute of a refresh, because it has failed or a response has its cookie.
    pub(crate) fn settle(&self, id: &SessionId) {
        if let Some(flight) = self.recent.get(id).filter(|flight| !flight.is_settled) {
            self.recent.insert(
                *id,
                Flight {
                    is_settled: true,
                    ..flight
                },
            );
        }
    }

    pub(crate) fn log_out(&self, session: &Session) {
        self.logged_out.insert(session.content.login, ());
    }

    pub(crate) fn is_logged_out(&self, session: &Session) -> bool {
        self.logged_out.contains_key(&session.content.login)
    }
}
