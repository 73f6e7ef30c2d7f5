//! Partitions cached responses by the request headers that a module might use for authentication.
//!
//! The gateway cannot know which header carries a module's credential or identifies the user to the
//! upstream. On routes with modules, responses therefore vary by every header that might identify a
//! user. Such entries have a synthetic header name in their `Vary` list, so other entries incur no
//! overhead.

use dgate_core::Exchange;
use http::{HeaderMap, HeaderName, HeaderValue, header};

/// Represents all custom headers.
pub(crate) const CUSTOM: HeaderName = HeaderName::from_static("dgate-custom-headers");
/// Represents all custom headers, `Cookie` and `Authorization`.
pub(crate) const CREDENTIALS: HeaderName = HeaderName::from_static("dgate-credentials");
/// Represents all custom headers and the credentials added by the gateway.
pub(crate) const ADDED_CREDENTIALS: HeaderName = HeaderName::from_static("dgate-added-credentials");

/// Represents the consumer and `ctx.state`, from which a hook has selected the upstream. Unlike the
/// other synthetic names, it does not separate users, and may precede one of them.
pub(crate) const SELECTION_CONTEXT: HeaderName = HeaderName::from_static("dgate-selection-context");

pub(crate) fn is_synthetic_header(name: &HeaderName) -> bool {
    name == CUSTOM || name == CREDENTIALS || name == ADDED_CREDENTIALS
}

/// Returns the request headers that a synthetic `name` represents, sorted by name, or `None` for a
/// real header name.
pub(crate) fn represented_by<'a>(
    name: &HeaderName,
    ignored: &[HeaderName],
    ctx: &Exchange,
    headers: &'a HeaderMap,
) -> Option<Vec<(&'a HeaderName, &'a HeaderValue)>> {
    if !is_synthetic_header(name) {
        return None;
    }
    let with_credentials = name == CREDENTIALS;
    let id_headers = ctx.id_headers();
    let is_in_key = |(name, _): &(&HeaderName, &HeaderValue)| match **name {
        _ if ignored.contains(name) || id_headers.contains(name) => false,
        header::COOKIE | header::AUTHORIZATION => with_credentials,
        _ => !is_non_identifying(name.as_str()),
    };
    let mut found: Vec<_> = headers.iter().filter(is_in_key).collect();
    found.sort_by_key(|&(name, _)| name.as_str());
    Some(found)
}

/// Whether browsers, proxies or tracers send this header for their own purposes.
fn is_non_identifying(name: &str) -> bool {
    const PREFIXES: [&str; 7] = [
        "accept-",
        "content-",
        "if-",
        "sec-",
        "x-b3-",
        "x-datadog-",
        "x-envoy-",
    ];
    const SUFFIXES: [&str; 4] = ["request-id", "correlation-id", "trace-id", "client-ip"];
    is_browser_header(name)
        || is_proxy_header(name)
        || PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        || SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
}

fn is_browser_header(name: &str) -> bool {
    matches!(
        name,
        "accept"
            | "cache-control"
            | "connection"
            | "dnt"
            | "host"
            | "keep-alive"
            | "origin"
            | "pragma"
            | "priority"
            | "range"
            | "referer"
            | "te"
            | "upgrade-insecure-requests"
            | "user-agent"
    )
}

/// Matches proxy and tracing headers that vary between requests. Constant headers are harmless in a
/// key.
fn is_proxy_header(name: &str) -> bool {
    matches!(
        name,
        "b3" | "baggage"
            | "cdn-loop"
            | "cf-connecting-ip"
            | "cf-ray"
            | "cloudfront-viewer-address"
            | "forwarded"
            | "newrelic"
            | "postman-token"
            | "sentry-trace"
            | "traceparent"
            | "tracestate"
            | "via"
            | "x-amz-cf-id"
            | "x-azure-clientip"
            | "x-azure-ref"
            | "x-azure-socketip"
            | "x-cloud-trace-context"
            | "x-forwarded-for"
            | "x-original-forwarded-for"
            | "x-real-ip"
            | "x-request-start"
            | "x-timer"
            | "x-varnish"
    )
}
