//! Migration hints for fields that were renamed after DGate 1 and 2. The old names are rejected
//! with an error that names the replacement.

use super::Kind;
use crate::input::{Diagnostic, DiagnosticKind, join, steps};

/// Each legacy field and its replacement. Legacy names are normalized to lower case, without
/// underscores or version 2's `ms` suffix.
const FIELDS: [(Kind, &str, &str); 10] = [
    (Kind::Service, "retries", "`retry.attempts`"),
    (Kind::Service, "retrytimeout", "`retry.backoff.base`"),
    (Kind::Service, "connecttimeout", "`timeouts.connect`"),
    (Kind::Service, "requesttimeout", "`timeouts.request`"),
    (Kind::Service, "tlsskipverify", "`tls.skip_verify`"),
    (Kind::Service, "http2only", "`protocol`: `http2` or `h2c`"),
    (Kind::Module, "payload", SOURCE),
    (Kind::Module, "payloadraw", SOURCE),
    (Kind::Module, "payloadfile", SOURCE),
    (Kind::Module, "moduletype", "`type`"),
];

const SOURCE: &str = "`source` with plain text, and `api: v1` for a module of those versions";

/// Adds migration hints to errors about legacy fields of the resource at `prefix`.
pub(super) fn explain(kind: Kind, prefix: &str, errors: &mut [Diagnostic]) {
    for error in errors {
        let name = steps(&error.pointer).last().unwrap_or_default();
        let normalized = name.to_lowercase().replace('_', "");
        let normalized = normalized.strip_suffix("ms").unwrap_or(&normalized);
        let found = FIELDS
            .iter()
            .find(|row| (row.0, row.1) == (kind, normalized));
        if let Some((_, _, new)) = found
            && error.pointer == join(prefix, &name)
        {
            error.detail = format!("unknown field `{name}` (DGate 1 and 2): use {new}");
            error.kind = DiagnosticKind::UnknownField;
        }
    }
}
