//! Writes the log records `request failed` and `response body incomplete`.
//!
//! They name their request, because the access log may be off. Clients can cause them at will, so their rate is limited.

use super::policy;
use crate::error::{Error, ErrorKind, Origin};
use crate::exchange::Exchange;
use crate::log_limit::LogRateLimit;
use http::StatusCode;
use std::fmt::Display;
use std::hash::{DefaultHasher, Hash, Hasher};
use tracing::Level;

/// Maximum number of records per second for one kind of error on one route.
const PER_SECOND: u32 = 100;
/// The number of limits. Routes and kinds share them by a hash, so that one flood does not hide other failures.
const LIMITS: usize = 64;

/// The request that has failed.
pub(super) struct RequestFailure<'a> {
    pub(super) ctx: &'a Exchange,
    pub(super) method: Option<&'a str>,
    pub(super) path: Option<&'a str>,
    pub(super) status: StatusCode,
}

/// Writes a record with the fields of the request, and further ones.
macro_rules! record {
    ($failed:expr, $level:expr, $($rest:tt)*) => {
        if $failed.ctx.has_debug_token() {
            record!(@ policy::DEBUG_TARGET, $failed, $level, $($rest)*)
        } else {
            record!(@ "dgate_core::layer::trace", $failed, $level, $($rest)*)
        }
    };
    (@ $target:expr, $failed:expr, $level:expr, $kind:expr, $error:expr, $message:literal $(, $($name:ident).+ = $value:expr)*) => {
        // Not `tracing::enabled!` first: if no event follows it, a filter of a layer drops the next event of the thread.
        if let Some(suppressed) = $failed.admit($level, $kind) {
            let ctx = $failed.ctx;
            let chosen = ctx.service_choice().map(|choice| choice.name);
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
                    error = %policy::text(&$error.to_string(), ctx.client_ip()),
                    method = $failed.method,
                    path = $failed.path,
                    status = $failed.status.as_u16(),
                    client = ctx.client_ip().and_then(policy::address).map(tracing::field::display),
                    consumer = ctx.identity().map(|who| who.name.as_str()),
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
    /// Logs the reason for an error response: errors of clients at debug, bugs of the gateway at error, all others at
    /// warn.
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
            // Many clients do not show the response, which names the limit to raise.
            (_, ErrorKind::BodyTooLarge) => log_at!(Level::INFO),
            (Origin::Client, _) => log_at!(Level::DEBUG),
            (_, ErrorKind::Internal) => log_at!(Level::ERROR),
            _ => log_at!(Level::WARN),
        }
    }

    /// Logs a response that breaks off after its head.
    pub(super) fn log_incomplete(&self, kind: ErrorKind, cause: &dyn Display) {
        let upstream = self.ctx.last_attempt().as_ref().map(|last| {
            let mut name = Vec::new();
            last.endpoint.write_name(last.configured, &mut name);
            String::from_utf8_lossy(&name).into_owned()
        });
        record!(
            self,
            Level::WARN,
            kind,
            cause,
            "response body incomplete",
            upstream = upstream.as_deref()
        );
    }

    /// See [`LogRateLimit::admit`]. Somebody who turns on `debug`, or sends a debug token, wants all records.
    fn admit(&self, level: Level, kind: ErrorKind) -> Option<u64> {
        static RATES: [LogRateLimit; LIMITS] = [const { LogRateLimit::new(PER_SECOND) }; LIMITS];
        if level == Level::DEBUG || self.ctx.has_debug_token() {
            return Some(0);
        }
        let route = self.ctx.route();
        let mut hasher = DefaultHasher::new();
        (kind, route.map(|route| (&route.namespace, &route.name))).hash(&mut hasher);
        RATES[hasher.finish() as usize % LIMITS].admit()
    }
}
