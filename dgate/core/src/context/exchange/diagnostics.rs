//! Diagnostic data that an exchange collects for the access log and metrics, such as the trace ID,
//! the last upstream attempt and the handler that responded.

use super::completion::CompletionState;
use super::lazy_option::LazyOption;
use super::usage::Usage;
use super::{ErrorSlot, Exchange, LogFields, ServiceChoice};
use crate::body::Upload;
use crate::consumer::IdentitySource;
use crate::timeline::Recording;
use http::StatusCode;
use parking_lot::{Mutex, MutexGuard};
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use tokio::time::Instant;

#[derive(Default)]
pub(super) struct Diagnostics {
    pub(super) trace: Option<[u8; 32]>,
    /// Present if the gateway exports traces, or the request has a debug token.
    pub(super) recording: Option<Box<Recording>>,
    attempt: Mutex<Option<LastAttempt>>,
    response_source: ResponseSource,
    counts_consumer: AtomicBool,
    /// The service of the latest call, if a request handler has selected one.
    pub(super) service_choice: LazyOption<ServiceChoice>,
    pub(super) last_error: LazyOption<Arc<ErrorSlot>>,
    extras: OnceLock<Box<Mutex<Extras>>>,
}

/// Rarely used data, allocated on first use.
#[derive(Default)]
pub(super) struct Extras {
    pub(super) log_fields: LogFields,
    pub(super) usage: Usage,
    pub(super) completion: CompletionState,
    denial_detail: Option<String>,
    /// The first request handler that returned an error.
    failed_handler: Option<Arc<str>>,
    /// The `responded_by` value, if the final result was an error or was attributed to a plugin.
    responder: Option<Arc<str>>,
}

impl Diagnostics {
    pub(super) fn new(trace: Option<[u8; 32]>) -> Self {
        Self {
            trace,
            ..Self::default()
        }
    }
}

/// An endpoint or request handler that can write its name to the access log.
pub(crate) trait Destination: Send + Sync {
    /// Appends the name. `configured` is false for a URL from a hook, whose path may contain a
    /// secret.
    fn write_name(&self, configured: bool, out: &mut Vec<u8>);
}

/// Tracks which request handler produced the response, for the `responded_by` log field.
#[derive(Default)]
pub(crate) struct ResponseSource {
    /// The latest status that an upstream or a handler has returned, or 0.
    status: AtomicU16,
    /// Whether `handler` has returned a different status than it received.
    is_replaced: AtomicBool,
    /// The handler that replaced the response, or else the innermost one that returned any.
    handler: Mutex<Option<Arc<dyn Destination>>>,
}

impl ResponseSource {
    /// Records a new response, which no handler has replaced yet.
    #[inline]
    pub(crate) fn begin(&self, status: StatusCode) {
        self.status.store(status.as_u16(), Relaxed);
        self.is_replaced.store(false, Relaxed);
    }

    /// Records a handler's response. `may_replace` is false for handlers such as the cache, which
    /// only convert between statuses such as 200 and 304.
    #[inline]
    pub(crate) fn pass_handler(
        &self,
        handler: Arc<dyn Destination>,
        status: StatusCode,
        may_replace: bool,
    ) {
        let inner_status = self.status.load(Relaxed);
        let mut recorded_handler = self.handler.lock();
        let mut replaces = false;
        if inner_status != status.as_u16() {
            replaces = may_replace && inner_status != 0;
            self.status.store(status.as_u16(), Relaxed);
            self.is_replaced.store(replaces, Relaxed);
        }
        if replaces || recorded_handler.is_none() {
            *recorded_handler = Some(handler);
        }
    }

    #[inline]
    pub(crate) fn is_replaced(&self) -> bool {
        self.is_replaced.load(Relaxed)
    }

    #[inline]
    pub(crate) fn handler(&self) -> MutexGuard<'_, Option<Arc<dyn Destination>>> {
        self.handler.lock()
    }
}

/// The endpoint and progress of a request's most recent upstream attempt.
pub(crate) struct LastAttempt {
    pub(crate) endpoint: Arc<dyn Destination>,
    /// Whether the endpoint comes from the configuration rather than from a hook.
    pub(crate) configured: bool,
    pub(crate) state: AttemptState,
}

impl LastAttempt {
    #[inline]
    pub(crate) fn has_response(&self) -> bool {
        matches!(self.state, AttemptState::Ended { failure: None, .. })
    }
}

pub(crate) enum AttemptState {
    Running {
        /// The start time, moved earlier by the time that previous attempts spent waiting for the
        /// upload.
        begun: Instant,
        upload: Upload,
    },
    /// The response head or an error has arrived.
    Ended {
        upstream_micros: u64,
        upload_micros: u64,
        failure: Option<Box<AttemptFailure>>,
    },
}

/// The access log labels that describe where an attempt failed.
pub(crate) struct AttemptFailure {
    pub(crate) phase: Option<&'static str>,
    pub(crate) connection: Option<&'static str>,
}

impl Exchange {
    /// [`Self::trace_id`] as 32 lower-case hex digits.
    #[inline]
    pub(crate) fn trace_id_bytes(&self) -> Option<[u8; 32]> {
        self.request().diagnostics.trace
    }

    /// Returns the trace ID from the request's `traceparent`, for use as the `trace_id` log field.
    /// Returns `None` unless a gateway or trace layer created the exchange.
    pub fn trace_id(&self) -> Option<&str> {
        std::str::from_utf8(self.request().diagnostics.trace.as_ref()?).ok()
    }

    /// Clears the service and endpoint, so that the log does not attribute them to a later route.
    pub(super) fn clear_upstream_diagnostics(&self) {
        self.record_service_choice(None);
        *self.last_attempt() = None;
    }

    pub(crate) fn set_responder(&self, name: Arc<str>) {
        self.extras().responder = Some(name);
    }

    #[inline]
    pub(crate) fn responder(&self) -> Option<Arc<str>> {
        self.existing_extras()?.responder.clone()
    }

    #[inline]
    pub(crate) fn response_source(&self) -> &ResponseSource {
        &self.request().diagnostics.response_source
    }

    #[cold]
    pub(crate) fn record_failed_handler(&self, name: &str) {
        self.extras()
            .failed_handler
            .get_or_insert_with(|| name.into());
    }

    pub(crate) fn failed_handler(&self) -> Option<Arc<str>> {
        self.existing_extras()?.failed_handler.clone()
    }

    /// Includes this exchange in `dgate_consumer_requests_total`.
    pub(crate) fn enable_consumer_metrics(&self) {
        self.request()
            .diagnostics
            .counts_consumer
            .store(true, Relaxed);
    }

    /// Counts the response in the consumer's metrics. Only declared consumers are counted, because
    /// names from tokens have unbounded cardinality.
    #[inline]
    pub(crate) fn count_for_consumer(&self, status: StatusCode) {
        if self.request().diagnostics.counts_consumer.load(Relaxed)
            && let Some(identity) = self.identity()
            && !matches!(identity.source, IdentitySource::Module(_))
            && let Some(route) = self.route()
            && let Some(metrics) = route
                .consumers
                .as_ref()
                .and_then(|all| all.metrics_for(&identity.name))
        {
            metrics.record_response(&route.namespace, &identity.name, status);
        }
    }

    /// Sets `error.detail` in the access log to explain a denial that does not fail the request.
    /// Only the first call has an effect.
    #[doc(alias = "record_denial")]
    pub fn note_refusal(&self, detail: String) {
        self.trace_note(|| &detail);
        self.extras().denial_detail.get_or_insert(detail);
    }

    pub(crate) fn denial_detail(&self) -> Option<String> {
        self.existing_extras()?.denial_detail.clone()
    }

    pub(super) fn extras(&self) -> MutexGuard<'_, Extras> {
        self.request()
            .diagnostics
            .extras
            .get_or_init(Box::default)
            .lock()
    }

    #[inline]
    pub(super) fn existing_extras(&self) -> Option<MutexGuard<'_, Extras>> {
        Some(self.request().diagnostics.extras.get()?.lock())
    }

    /// Locks the record of the last upstream attempt. Hold the guard only briefly.
    #[inline]
    pub(crate) fn last_attempt(&self) -> MutexGuard<'_, Option<LastAttempt>> {
        self.request().diagnostics.attempt.lock()
    }
}
