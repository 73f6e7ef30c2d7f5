//! Recognises distributed tracing headers.

use super::origin::is_variant_of;
use http::HeaderName;

/// Header names from W3C Trace Context and from vendor formats.
const NAMES: [&str; 8] = [
    "b3",
    "baggage",
    "grpc-trace-bin",
    "sentry-trace",
    "traceparent",
    "tracestate",
    "uber-trace-id",
    "x-cloud-trace-context",
];

/// Prefixes of vendor-specific tracing headers.
const PREFIXES: [&str; 4] = ["uberctx-", "x-amzn-trace-", "x-b3-", "x-datadog-"];

/// Whether a header carries a trace context in any known format.
pub(crate) fn carries_trace(name: &HeaderName) -> bool {
    let has_prefix = |prefix: &&str| name.as_str().starts_with(prefix);
    NAMES.iter().any(|known| is_variant_of(name, known)) || PREFIXES.iter().any(has_prefix)
}
