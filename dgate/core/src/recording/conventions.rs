//! The parts of OpenTelemetry's [HTTP semantic
//! conventions](https://opentelemetry.io/docs/specs/semconv/http/) that apply to both spans and
//! metrics.

use crate::error::{ErrorKind, Origin};

/// Replaces unknown methods, so that clients cannot create unbounded cardinality.
pub(super) const OTHER_METHOD: &str = "_OTHER";

const KNOWN_METHODS: [&str; 10] = [
    "GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH", "QUERY",
];

pub(super) fn known_method(method: &str) -> Option<&'static str> {
    KNOWN_METHODS.into_iter().find(|known| *known == method)
}

/// Whether an error is reported in `error.type`. Client errors with a 4xx status are not.
pub(super) fn is_failure(kind: ErrorKind) -> bool {
    kind.origin() != Origin::Client || kind.status().is_server_error()
}
