//! Logs the failure of a background refresh. No access record shows it, because the client has
//! already received the stale response.

use dgate_core::log_limit::LogRateLimit;
use dgate_core::{Error, ErrorKind, Exchange};
use http::StatusCode;

/// Each stale hit can start a refresh, so the records are rate limited.
const MAX_RECORDS_PER_SECOND: u32 = 5;

/// Why a background refresh has stored nothing.
#[derive(Clone, Copy)]
pub(crate) enum RefreshFailure<'a> {
    /// The upstream responded with an error status.
    Status(StatusCode),
    /// The request failed.
    Request(&'a Error),
    /// A circuit breaker's fallback responded.
    Fallback,
    /// The response body failed.
    Body(&'a (dyn std::error::Error + Send + Sync + 'static)),
    /// The response body was too slow.
    BodyTimeout,
}

/// The failure log of one instance of the plugin.
pub(crate) struct RefreshLog(LogRateLimit);

impl RefreshLog {
    pub(crate) fn new() -> Self {
        Self(LogRateLimit::new(MAX_RECORDS_PER_SECOND))
    }

    /// Writes a record for the request that has started the refresh.
    pub(crate) fn write(&self, ctx: &Exchange, path: &str, failure: RefreshFailure<'_>) {
        let Some(suppressed) = self.0.admit() else {
            return;
        };
        let (kind, message) = match failure {
            RefreshFailure::Status(status) => {
                (None, format!("the upstream responded with {status}"))
            }
            RefreshFailure::Request(error) => (Some(error.kind()), error.to_string()),
            RefreshFailure::Fallback => (
                Some(ErrorKind::CircuitOpen),
                "a circuit breaker's fallback responded".to_owned(),
            ),
            RefreshFailure::Body(error) => (
                Some(ErrorKind::of_response_body(error)),
                format!("the response body is incomplete: {error}"),
            ),
            RefreshFailure::BodyTimeout => (
                Some(ErrorKind::UpstreamTimeout),
                "the response body is too slow to be cached".to_owned(),
            ),
        };
        tracing::warn!(
            namespace = ctx.namespace().as_deref(),
            route = ctx.route().map(|route| &*route.name),
            exchange.id = ctx.id(),
            trace_id = ctx.trace_id(),
            path,
            error.kind = kind.map(|kind| kind.code()),
            error = message,
            suppressed = (suppressed > 0).then_some(suppressed),
            "cache refresh failed"
        );
    }
}
