//! Captures a request's response and latency. The original request and its shadow copy are captured
//! in the same way, so that a rollout can compare them.

use super::ShadowSource;
use crate::body::Response;
use crate::content::is_stream;
use crate::error::{Error, ErrorKind};
use crate::exchange::CacheScope;
use crate::exchange::features::observer::Observer;
use crate::exchange::features::observer::Observers;
use crate::exchange::features::uses::{Use, UseRecorder};
use crate::exchange::{CacheResult, Exchange};
use crate::metrics::RouteMetrics;
use crate::reply::{problem, restore_error, take_error};
use futures_util::FutureExt;
use http::{HeaderMap, StatusCode, header};
use http_body_util::BodyExt;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;

/// The maximum size of a captured response body, in bytes.
pub const MAX_BODY: usize = 1 << 20;

/// A captured response. It does not implement `Debug`, because it contains customer data.
pub struct Outcome {
    /// The response status.
    pub status: StatusCode,
    /// The response headers.
    pub headers: HeaderMap,
    /// The error, if the gateway generated an error response or the body was truncated.
    pub error: Option<ErrorKind>,
    /// The time to the response head.
    pub latency: Duration,
    /// Whether a module has exceeded a limit.
    pub module_limit: bool,
    /// Whether the request waited for a response that a warm cache would have served.
    // Used by `dgate-snapshot`.
    #[doc(hidden)]
    pub is_cache_miss: bool,
    /// Whether the response was served from the cache.
    // Used by `dgate-snapshot`.
    #[doc(hidden)]
    pub is_from_cache: bool,
    /// The services, endpoints and modules that the request has used.
    // Used by `dgate-snapshot`.
    #[doc(hidden)]
    pub resource_uses: Vec<Use>,
    /// Whether the request method or response status rules out a body.
    pub(super) is_bodiless: bool,
    /// Whether the body streamed so slowly that a timeout in the copy's body is not a failure.
    pub(super) was_slow: bool,
    body: Option<Vec<u8>>,
    /// This body's reservation in the total buffer budget.
    buffer_permit: Option<OwnedSemaphorePermit>,
}

impl Outcome {
    /// Captures the response head. For an error, the generated body is captured too.
    pub(super) fn new(
        copies: &ShadowSource,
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
            is_cache_miss: CacheScope::has_observed_miss(ctx),
            is_from_cache: matches!(
                ctx.cache_result(),
                Some(CacheResult::Hit | CacheResult::Stale)
            ),
            resource_uses: Vec::new(),
            is_bodiless: is_head || matches!(response.status().as_u16(), 204 | 304),
            was_slow: false,
            body: Some(Vec::new()),
            buffer_permit: None,
        };
        match result {
            Ok(response) => {
                // A layer may have generated this response from an error. Restore the error
                // afterwards, because the access log needs it.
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
                    outcome.append_body(copies, &body.to_bytes());
                }
                outcome
            }
        }
    }

    /// Returns the captured body, or `None` if it is incomplete, is too large, or exceeded the
    /// total buffer budget.
    pub fn body(&self) -> Option<&[u8]> {
        self.body.as_deref()
    }

    /// Appends a body chunk, or discards the captured body if a limit is exceeded.
    pub(super) fn append_body(&mut self, copies: &ShadowSource, data: &[u8]) {
        if self.is_bodiless {
            return;
        }
        let Some(body) = &mut self.body else {
            return;
        };
        let reserve = || {
            copies
                .buffer_budget
                .clone()
                .try_acquire_many_owned(data.len() as u32)
        };
        let Some(Ok(permit)) = (body.len() + data.len() <= MAX_BODY).then(reserve) else {
            return self.discard_body();
        };
        body.extend_from_slice(data);
        match &mut self.buffer_permit {
            Some(buffer_permit) => buffer_permit.merge(permit),
            None => self.buffer_permit = Some(permit),
        }
    }

    pub(super) fn discard_body(&mut self) {
        self.body = None;
        self.buffer_permit = None;
    }

    /// Records that the body has failed.
    pub(super) fn record_body_failure(&mut self, kind: ErrorKind) {
        self.error = self.error.or(Some(kind));
        self.module_limit |= kind == ErrorKind::ModuleLimit;
        self.discard_body();
    }

    /// Whether the response head indicates an upgrade or a potentially endless stream.
    pub(super) fn is_stream(&self) -> bool {
        self.status == StatusCode::SWITCHING_PROTOCOLS
            || self
                .headers
                .get(header::CONTENT_TYPE)
                .is_some_and(is_stream)
    }
}

/// Records events that are not visible in the response: exceeded module limits, cache misses and
/// uses.
#[derive(Clone, Default)]
pub(super) struct ShadowObserver {
    module_limit: Arc<AtomicBool>,
    cache_misses: Arc<AtomicU32>,
    uses: Arc<CollectedUses>,
}

/// Holds a request's uses, which count only if its copy is not discarded.
#[derive(Default)]
struct CollectedUses(Mutex<Vec<Use>>);

impl UseRecorder for CollectedUses {
    fn record(&self, used: Use) {
        used.add_to(&mut self.0.lock());
    }
}

impl ShadowObserver {
    pub(super) fn from_exchange(ctx: &Exchange) -> Self {
        let observer = Self::default();
        Observers::set_rollout(ctx, Box::new(observer.clone()));
        observer
    }

    pub(super) fn take_uses(&self) -> Vec<Use> {
        std::mem::take(&mut self.uses.0.lock())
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

    fn use_recorder(&self) -> Option<Arc<dyn UseRecorder>> {
        Some(self.uses.clone())
    }

    fn module_limit(&self) {
        self.module_limit.store(true, Relaxed);
    }

    fn ended(&self, _: Option<ErrorKind>) {}

    fn candidate(&self) -> Option<(u64, &RouteMetrics)> {
        None
    }
}
