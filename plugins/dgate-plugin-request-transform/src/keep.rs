//! Implements `keep`, the allowlists of headers and query parameters to forward.

use dgate_core::FieldError;
use dgate_core::authenticate::{claims_identity, drop_all};
use dgate_core::grpc::is_grpc;
use dgate_core::transform::is_framing;
use http::{HeaderMap, HeaderName, header};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Allowlists of fields to forward. An omitted list keeps all fields, and an empty list keeps none.
#[non_exhaustive]
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(inline)]
pub struct Allowlists {
    /// The headers to keep, in addition to headers that the connection requires or the gateway
    /// sets. By default, all are kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub headers: Option<Vec<String>>,
    /// The query parameters to keep. By default, all are kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub query: Option<Vec<String>>,
}

/// Headers required for the connection, the body or loop detection, and headers set by the gateway.
pub(crate) const ALWAYS_ALLOWED: [&str; 13] = [
    "host",
    "expect",
    "content-encoding",
    "via",
    "cdn-loop",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-port",
    "x-forwarded-prefix",
    "x-forwarded-proto",
    "x-real-ip",
    "x-request-id",
    "traceparent",
];

/// Removes the headers that are not listed.
pub(crate) struct Filter(Vec<HeaderName>);

impl Filter {
    /// Returns `None` if there is no allowlist. Headers that will be `renamed` are allowed too.
    pub(crate) fn new<'c>(
        listed: Option<&'c [String]>,
        renamed: impl Iterator<Item = &'c String>,
    ) -> Result<Option<Self>, FieldError> {
        let Some(listed) = listed else {
            return Ok(None);
        };
        let mut names: Vec<HeaderName> = renamed.filter_map(|name| name.parse().ok()).collect();
        for (index, name) in listed.iter().enumerate() {
            let invalid = || {
                FieldError::new(
                    format!("/keep/headers/{index}"),
                    format!("invalid header name `{name}`: list each header by its whole name"),
                )
            };
            if name.contains('*') {
                return Err(invalid());
            }
            names.push(name.parse().map_err(|_| invalid())?);
        }
        Ok(Some(Self(names)))
    }

    pub(crate) fn apply(&self, headers: &mut HeaderMap) {
        let is_upgrade = headers.contains_key(header::UPGRADE);
        let is_grpc = is_grpc(headers);
        drop_all(headers, |name| {
            let text = name.as_str();
            let is_needed_by_protocol = is_upgrade && text.starts_with("sec-websocket-")
                || is_grpc
                    && matches!(
                        text,
                        "content-type" | "grpc-encoding" | "grpc-accept-encoding" | "grpc-timeout"
                    );
            !(self.0.contains(name)
                || ALWAYS_ALLOWED.contains(&text)
                || is_framing(name)
                || claims_identity(name)
                || is_needed_by_protocol)
        });
    }
}
