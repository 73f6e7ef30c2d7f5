//! Caches the results of token refreshes on this node, so that requests with an old session cookie
//! do not reuse its refresh token.

use crate::session::SessionId;
use dgate_core::expiring::{Entry, ExpiringCache};
use futures_util::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How long a refresh result is kept after the new cookie was sent to the browser.
const DELIVERED_TTL: Duration = Duration::from_secs(60);
/// How long an undelivered result is kept. The browser still has the old cookie, whose refresh
/// token was consumed.
const UNDELIVERED_TTL: Duration = Duration::from_secs(86_400);
/// The size of the refresh cache, in bytes.
const MAX_CACHE_BYTES: u64 = 64 * 1024 * 1024;
/// The capacity for rejected refreshes. At least the newest 100,000 are retained.
const MAX_REJECTED: u64 = 150_000;
/// Maximum memory per session, in bytes.
pub(crate) const MAX_SESSION_BYTES: u64 = 1024 * 1024;

/// The result of a token refresh.
#[derive(Clone)]
pub(crate) enum RefreshOutcome {
    /// The cookie of the new session.
    Renewed(Arc<str>),
    /// The session ends.
    Rejected,
    /// The provider is unavailable, and the session continues.
    Postponed,
}

/// A running or completed refresh, shared by concurrent requests.
#[derive(Clone)]
pub(crate) struct SharedRefresh {
    /// The start time, in Unix milliseconds.
    pub(crate) began: u64,
    /// The approximate memory usage in bytes.
    pub(crate) weight: u32,
    pub(crate) result: Shared<BoxFuture<'static, RefreshOutcome>>,
    /// Whether the refresh has failed or its new cookie was sent to the browser. The entry then
    /// only needs a short TTL.
    pub(crate) has_short_ttl: bool,
}

impl SharedRefresh {
    pub(crate) fn into_entry(self) -> Entry<Self> {
        let lifetime = if self.has_short_ttl {
            DELIVERED_TTL
        } else {
            UNDELIVERED_TTL
        };
        let weight = self.weight.into();
        Entry::new(self).with_weight(weight).with_ttl(lifetime)
    }
}

/// The refresh history of all sessions that use one cookie name.
pub(crate) struct RefreshHistory {
    /// Recent refreshes. A failed entry's TTL also acts as the retry delay.
    pub(crate) refreshes: ExpiringCache<SessionId, SharedRefresh>,
    /// The sessions whose refresh token the provider rejected.
    pub(crate) rejected: ExpiringCache<SessionId, ()>,
    /// The `groups_claim` of all clients that share the sessions.
    pub(crate) groups_claims: Mutex<BTreeSet<String>>,
}

impl RefreshHistory {
    pub(crate) fn new() -> Self {
        Self {
            refreshes: ExpiringCache::with_weight(MAX_CACHE_BYTES, MAX_SESSION_BYTES),
            rejected: ExpiringCache::with_count(MAX_REJECTED),
            groups_claims: Mutex::default(),
        }
    }

    /// Shortens a refresh's TTL to one minute once it has failed or its cookie was delivered.
    pub(crate) fn shorten_ttl(&self, id: &SessionId) {
        if let Some(mut refresh) = self.refreshes.get(id)
            && !refresh.has_short_ttl
        {
            refresh.has_short_ttl = true;
            self.refreshes.insert(*id, refresh.into_entry());
        }
    }
}
