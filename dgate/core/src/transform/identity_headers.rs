//! The names of *identity headers*, which tell an upstream who the client is. Plugins and modules
//! declare them, and the router removes them from clients' requests.

use super::is_framing;
use crate::authenticate::{claims_identity, is_same_name};
use http::HeaderName;
use std::sync::Arc;

/// Headers that are never identity headers, whatever a plugin writes into them. They describe the
/// request, are set by the gateway, or carry a credential that the upstream verifies itself.
const ORDINARY_HEADERS: [&str; 24] = [
    "accept",
    "accept-encoding",
    "accept-language",
    "authorization",
    "cache-control",
    "cdn-loop",
    "content-encoding",
    "content-type",
    "cookie",
    "host",
    "origin",
    "proxy-authorization",
    "referer",
    "traceparent",
    "tracestate",
    "user-agent",
    "via",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-port",
    "x-forwarded-prefix",
    "x-forwarded-proto",
    "x-real-ip",
    "x-request-id",
];

/// Whether a header needs no protection as an identity header. Ingress has already removed a
/// client's `X-Consumer-*`, so any that remain are genuine.
pub fn is_never_identity_header(name: &HeaderName) -> bool {
    ORDINARY_HEADERS.contains(&name.as_str()) || is_framing(name) || claims_identity(name)
}

/// A lowercase header name, or the prefix of such names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HeaderPattern {
    name: Arc<str>,
    is_prefix: bool,
}

impl HeaderPattern {
    /// Parses `Remote-User` or `Remote-*`. Returns `None` if no identity header can match.
    pub fn parse(text: &str) -> Option<Self> {
        let start = text.strip_suffix('*');
        let name: HeaderName = start.unwrap_or(text).parse().ok()?;
        let is_prefix = start.is_some();
        if !is_prefix && is_never_identity_header(&name) {
            return None;
        }
        let name = name.as_str().into();
        Some(Self { name, is_prefix })
    }

    /// The name or the prefix, in the form that [`Self::parse`] accepts.
    pub fn text(&self) -> String {
        let wildcard = if self.is_prefix { "*" } else { "" };
        format!("{}{wildcard}", self.name)
    }

    /// Any separator matches, as in `Remote_User`.
    pub fn matches(&self, name: &HeaderName) -> bool {
        let text = name.as_str();
        let start = text.get(..self.name.len()).filter(|_| self.is_prefix);
        is_same_name(start.unwrap_or(text), &self.name) && !is_never_identity_header(name)
    }
}
