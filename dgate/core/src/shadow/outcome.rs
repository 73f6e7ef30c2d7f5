//! How a request has ended. It is recorded in the same way for a client's request and for its shadow copy, so that a
//! rollout can compare them.

use super::Copies;
use crate::body::Response;
use crate::content::is_stream;
use crate::error::{Error, ErrorKind};
use crate::exchange::{CacheResult, Exchange, Observer};
use crate::metrics::RouteMetrics;
use crate::reply::{problem, restore_error, take_error};
use futures_util::FutureExt;
use http::{HeaderMap, StatusCode, header};
use http_body_util::BodyExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;

/// The largest response body that is kept, in bytes.
pub const MAX_BODY: usize = 1 << 20;

/// A captured response. It does not implement `Debug`, because it contains customer data.
pub struct Outcome {
    /// The status.
    pub status: StatusCode,
    /// The headers.
    pub headers: HeaderMap,
    /// Set if the response is a problem document of the gateway, or if its body broke off.
    pub error: Option<ErrorKind>,
    /// The time to the response head.
    pub latency: Duration,
    /// Whether a module has exceeded a limit.
    pub module_limit: bool,
    /// Whether the request waited for a response that a warm cache would have served.
    #[doc(hidden)]
    pub is_cache_miss: bool,
    /// Whether the response was served from the cache.
    #[doc(hidden)]
    pub is_from_cache: bool,
    /// Whether clients get no body, because of the method or the status.
    pub(super) is_bodiless: bool,
    /// Whether the body took so long that the body of a copy may miss its time limit too.
    pub(super) was_slow: bool,
    body: Option<Vec<u8>>,
    /// The share of the body in the limit for all bodies.
    share: Option<OwnedSemaphorePermit>,
}

impl Outcome {
    /// The outcome at the response head. That of an error is complete.
    pub(super) fn new(
        copies: &Copies,
        ctx: &Exchange,
        is_head: bool,
        result: &Result<Response, Error>,
        latency: Duration,
    ) -> Self {
        let new = |response: &Response, error| Self {
            status: response.status(),
            headers: response.headers().clone(),
            error,
            latency,
            module_limit: error == Some(ErrorKind::ModuleLimit),
            is_cache_miss: ctx.has_observed_miss(),
            is_from_cache: matches!(
                ctx.cache_result(),
                Some(CacheResult::Hit | CacheResult::Stale)
            ),
            is_bodiless: is_head || matches!(response.status().as_u16(), 204 | 304),
            was_slow: false,
            body: Some(Vec::new()),
            share: None,
        };
        match result {
            Ok(response) => {
                // A layer has turned this error into the response. The access record still needs it.
                let error = take_error(response);
                let outcome = new(response, error.as_ref().map(Error::kind));
                if let Some(error) = error {
                    restore_error(response, error);
                }
                outcome
            }
            Err(error) => {
                let response = problem(error, ctx.id());
                let mut outcome = new(&response, Some(error.kind()));
                if let Some(Ok(body)) = response.into_body().collect().now_or_never() {
                    outcome.keep(copies, &body.to_bytes());
                }
                outcome
            }
        }
    }

    /// The body as it was sent. `None` if it is incomplete or too large, or if too many bodies are kept.
    pub fn body(&self) -> Option<&[u8]> {
        self.body.as_deref()
    }

    /// Adds a part of the body.
    pub(super) fn keep(&mut self, copies: &Copies, data: &[u8]) {
        if self.is_bodiless {
            return;
        }
        let Some(body) = &mut self.body else {
            return;
        };
        let take = || {
            copies
                .bytes
                .clone()
                .try_acquire_many_owned(data.len() as u32)
        };
        let Some(Ok(more)) = (body.len() + data.len() <= MAX_BODY).then(take) else {
            return self.forget_body();
        };
        body.extend_from_slice(data);
        match &mut self.share {
            Some(share) => share.merge(more),
            None => self.share = Some(more),
        }
    }

    pub(super) fn forget_body(&mut self) {
        self.body = None;
        self.share = None;
    }

    /// Records that the body has failed.
    pub(super) fn note_body_failure(&mut self, kind: ErrorKind) {
        self.error = self.error.or(Some(kind));
        self.module_limit |= kind == ErrorKind::ModuleLimit;
        self.forget_body();
    }

    /// Whether the head announces a response that may never end.
    pub(super) fn is_stream(&self) -> bool {
        self.status == StatusCode::SWITCHING_PROTOCOLS
            || self
                .headers
                .get(header::CONTENT_TYPE)
                .is_some_and(is_stream)
    }
}

/// Notices what the response does not show.
#[derive(Clone, Default)]
pub(super) struct ShadowObserver {
    module_limit: Arc<AtomicBool>,
    cache_misses: Arc<AtomicU32>,
}

impl ShadowObserver {
    pub(super) fn from_exchange(ctx: &Exchange) -> Self {
        let observer = Self::default();
        ctx.set_rollout_observer(Box::new(observer.clone()));
        observer
    }

    pub(super) fn has_exceeded_limit(&self) -> bool {
        self.module_limit.load(Relaxed)
    }
}

impl Observer for ShadowObserver {
    fn responded(&self, _: &mut Response, _: Option<ErrorKind>) {}

    fn cache_misses(&self) -> Option<&AtomicU32> {
        Some(&self.cache_misses)
    }

    fn module_limit(&self) {
        self.module_limit.store(true, Relaxed);
    }

    fn ended(&self, _: Option<ErrorKind>) {}

    fn candidate(&self) -> Option<(u64, &RouteMetrics)> {
        None
    }
}
