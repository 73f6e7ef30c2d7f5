//! Implements `stale-if-error`, which serves an expired response when the upstream fails (RFC 5861
//! §4).

use crate::cacheable::CacheableRequest;
use crate::directives::Directives;
use crate::entry::Entry;
use crate::flights::Failure;
use dgate_core::Response;
use dgate_core::exchange::CacheResult;
use http::HeaderMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A tenth of the request timeout, up to this limit, is reserved for response modifiers.
const MAX_RESERVE: Duration = Duration::from_millis(100);

/// An entry that may replace a failure for one request.
pub(crate) struct StaleFallback<'a> {
    cacheable: &'a CacheableRequest,
    entry: &'a Entry,
}

impl<'a> StaleFallback<'a> {
    /// `None` if there is no entry, if it is too old, or if it was removed meanwhile.
    pub(crate) fn new(
        cacheable: &'a CacheableRequest,
        entry: Option<&'a Arc<Entry>>,
        directives: &Directives,
    ) -> Option<Self> {
        let entry = entry?;
        let tolerated = entry.reuse.client_tolerance(directives.stale_if_error);
        let grace = entry.reuse.stale_if_error.max(tolerated);
        if grace.is_zero() || entry.age(Instant::now()) >= entry.reuse.lifetime + grace {
            return None;
        }
        let is_still_stored = cacheable.shared.store.contains(cacheable.url, entry);
        is_still_stored.then_some(Self { cacheable, entry })
    }

    /// The latest time to serve the entry before an outer timeout cancels the request.
    pub(crate) fn deadline(self) -> Option<Instant> {
        let deadline = self.cacheable.ctx.response_deadline()?;
        let reserve = MAX_RESERVE.min(deadline.limit / 10);
        deadline.at.checked_sub(reserve)
    }

    pub(crate) fn respond(self, request: &HeaderMap, failure: Failure) -> Response {
        let cacheable = self.cacheable;
        let response = cacheable.respond(self.entry, request, Some(Instant::now()));
        cacheable.report(
            CacheResult::Stale,
            response,
            format_args!("fwd=stale; {failure}"),
        )
    }
}
