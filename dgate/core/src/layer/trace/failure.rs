//! Writes the log records `request failed` and `response body incomplete`.
//!
//! The records include the request's details because the access log may be disabled. They are rate
//! limited because clients can trigger them at will.

use super::policy;
use crate::error::{Error, ErrorKind, Origin};
use crate::exchange::CallRecord;
use crate::exchange::Exchange;
use crate::exchange::features::spans;
use crate::log_limit::LogRateLimit;
use http::StatusCode;
use std::fmt::Display;
use std::hash::{DefaultHasher, Hash, Hasher};
use tracing::Level;

/// Maximum number of records per second for one kind of error on one route.
const MAX_RECORDS_PER_SECOND: u32 = 100;
/// The number of rate limiters. Each route and error kind hashes to one of them, so that one flood
/// does not hide other failures.
const LIMITER_COUNT: usize = 64;

/// The details of a failed request to include in the log.
pub(super) struct RequestFailure<'a> {
    pub(super) ctx: &'a Exchange,
    pub(super) method: Option<&'a str>,
    pub(super) path: Option<&'a str>,
    pub(super) status: StatusCode,
}

/// Writes a record with the request's fields and any additional fields.
macro_rules! record {
    ($failed:expr, $level:expr, $($rest:tt)*) => {
        if spans::has_debug_token(&$failed.ctx) {
            record!(@ policy::DEBUG_TARGET, $failed, $level, $($rest)*)
        } else {
            record!(@ "dgate_core::layer::trace", $failed, $level, $($rest)*)
        }
    };
    (@ $target:expr, $failed:expr, $level:expr, $kind:expr, $error:expr, $message:literal $(, $($name:ident).+ = $value:expr)*) => {
        // Do not check `tracing::enabled!` first. If no event follows that call, a per-layer filter
        // drops the thread's next event.
        if let Some(suppressed) = $failed.admit($level, $kind) {
            let ctx = $failed.ctx;
            let chosen = CallRecord::selected_name(&ctx);
            tracing::event!(
                target: $target,
                $level,
                {
                    "exchange.id" = ctx.id(),
                    namespace = ctx.namespace().as_deref(),
                    route = ctx.route().map(|route| &*route.name),
                    service = chosen.as_deref().or_else(|| ctx.route()?.service.as_deref()),
                    error.kind = $kind.code(),
                    $($($name).+ = $value,)*
                    error = %policy::mask_ip_in_message(&$error.to_string(), ctx.client_ip()),
                    method = $failed.method,
                    path = $failed.path,
                    status = $failed.status.as_u16(),
                    client = ctx.client_ip().and_then(policy::mask_ip).map(tracing::field::display),
                    consumer = ctx.identity().map(|identity| identity.name.as_str()),
                    revision = ctx.revision(),
                    trace_id = ctx.trace_id(),
                    suppressed = (suppressed > 0).then_some(suppressed)
                },
                $message
            );
        }
    };
}

impl RequestFailure<'_> {
    /// Logs the reason for an error response. Client errors use the debug level, internal errors
    /// use error, and all others use warn.
    pub(super) fn log(&self, error: &Error) {
        macro_rules! log_at {
            ($level:expr) => {
                record!(
                    self,
                    $level,
                    error.kind(),
                    error,
                    "request failed",
                    error.source = error.origin().as_str(),
                    upstream = error.upstream(),
                    attempts = error.attempts()
                )
            };
        }
        match (error.origin(), error.kind()) {
            // Log at info because many clients hide the response body, which names the limit to
            // raise.
            (_, ErrorKind::BodyTooLarge) => log_at!(Level::INFO),
            (Origin::Client, _) => log_at!(Level::DEBUG),
            (_, ErrorKind::Internal) => log_at!(Level::ERROR),
            _ => log_at!(Level::WARN),
        }
    }

    /// Logs a response whose body failed after the head was sent.
    pub(super) fn log_incomplete(&self, kind: ErrorKind, cause: &dyn Display) {
        let upstream = CallRecord::endpoint_name(self.ctx);
        record!(
            self,
            Level::WARN,
            kind,
            cause,
            "response body incomplete",
            upstream = upstream.as_deref()
        );
    }

    /// Applies the rate limit, as [`LogRateLimit::admit`] does. Debug-level records and requests
    /// with a debug token are exempt.
    fn admit(&self, level: Level, kind: ErrorKind) -> Option<u64> {
        static LIMITERS: [LogRateLimit; LIMITER_COUNT] =
            [const { LogRateLimit::new(MAX_RECORDS_PER_SECOND) }; LIMITER_COUNT];
        if level == Level::DEBUG || spans::has_debug_token(self.ctx) {
            return Some(0);
        }
        let route = self.ctx.route();
        let mut hasher = DefaultHasher::new();
        (kind, route.map(|route| (&route.namespace, &route.name))).hash(&mut hasher);
        LIMITERS[hasher.finish() as usize % LIMITER_COUNT].admit()
    }
}
