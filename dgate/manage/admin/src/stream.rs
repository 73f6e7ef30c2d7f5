//! Server-sent event responses for logs, revisions and traces.
//!
//! A stream outlives its initial authentication, so it ends when the request's credential no longer
//! grants the same permissions, or when the Admin API closes. A client that reconnects is
//! authenticated again.

use super::Shared;
use super::access::Policy;
use super::auth::{Caller, caller};
use super::problem::ApiError;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures_util::stream::{self, Stream, StreamExt};
use http::{HeaderMap, header};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

/// The keep-alive interval. Proxies close connections that are idle for more than about a minute.
pub(super) const KEEP_ALIVE: Duration = Duration::from_secs(15);

/// How often the credential is rechecked, because tokens expire without notice. A configuration
/// change also triggers a check.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of concurrent revision streams, because each reads every revision.
const MAX_FOLLOWERS: usize = 64;

/// Limits the number of concurrent revision streams. Log streams have a separate limit.
#[derive(Clone)]
pub(super) struct FollowerLimit(Arc<Semaphore>);

impl Default for FollowerLimit {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_FOLLOWERS)))
    }
}

impl FollowerLimit {
    /// Acquires a permit for one stream, or fails with 503.
    pub(super) fn try_acquire(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        self.0.clone().try_acquire_owned().map_err(|_| {
            let detail =
                format!("{MAX_FOLLOWERS} clients follow the revisions already: try again later");
            ApiError::unavailable("too_many_readers", detail)
        })
    }
}

/// Whether the request accepts `text/event-stream`.
pub(super) fn is_requested(headers: &HeaderMap) -> bool {
    let lines = headers.get_all(header::ACCEPT).iter();
    lines
        .filter_map(|line| line.to_str().ok())
        .any(|line| line.contains("text/event-stream"))
}

/// Builds the `lost` event, which reports dropped events. `count` is `None` if their number is
/// unknown.
pub(super) fn lost_event(count: Option<u64>) -> Event {
    let data = serde_json::json!({"lost": count});
    Event::default().event("lost").data(data.to_string())
}

/// Streams events to the current caller. `headers` are the request headers, used to reauthenticate.
pub(super) fn respond(
    shared: &Shared,
    headers: HeaderMap,
    events: impl Stream<Item = Event> + Send + 'static,
) -> Response {
    let authorization = Authorization {
        shared: shared.clone(),
        headers,
        caller: caller(),
        policy: shared.policy.load_full(),
        valid_until: Instant::now(),
    };
    let start = (Box::pin(events), authorization);
    let permitted = stream::unfold(start, |(mut events, mut authorization)| async move {
        loop {
            let next = timeout_at(authorization.valid_until, events.next()).await;
            if !authorization.is_still_valid().await {
                return None;
            }
            if let Ok(event) = next {
                return Some((Ok::<_, Infallible>(event?), (events, authorization)));
            }
        }
    });
    let mut closed = shared.closed.clone();
    let events = permitted.take_until(async move { while closed.changed().await.is_ok() {} });
    let events = Sse::new(events).keep_alive(KeepAlive::new().interval(KEEP_ALIVE));
    // Without this header, nginx holds events back until its buffer is full.
    ([("x-accel-buffering", "no")], events).into_response()
}

/// The state needed to reauthenticate a stream's caller.
struct Authorization {
    shared: Shared,
    headers: HeaderMap,
    caller: Caller,
    /// The policy used for the last check.
    policy: Arc<Policy>,
    valid_until: Instant,
}

impl Authorization {
    async fn is_still_valid(&mut self) -> bool {
        let policy = self.shared.policy.load_full();
        if Arc::ptr_eq(&policy, &self.policy) && Instant::now() < self.valid_until {
            return true;
        }
        let checked = policy.auth.check(&self.headers).await;
        self.policy = policy;
        self.valid_until = Instant::now() + RECHECK_INTERVAL;
        checked.is_ok_and(|caller| caller == self.caller)
    }
}
