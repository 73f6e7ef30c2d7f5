//! Partitions cached responses by the request headers that a module or the upstream might use for
//! authentication.
//!
//! The gateway cannot know which header carries a credential or identifies the user to the
//! upstream. Responses that are not explicitly shareable therefore vary by every header that might
//! identify a user. Such entries have a synthetic header name in their `Vary` list, so other
//! entries incur no overhead.

use crate::policy::Policy;
use dgate_core::Exchange;
use http::{HeaderMap, HeaderName, HeaderValue};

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

/// Returns the request's custom headers, sorted by name. `with_credentials` adds `Cookie` and
/// `Authorization`.
pub(crate) fn in_request<'a>(
    policy: &Policy,
    ctx: &Exchange,
    headers: &'a HeaderMap,
    with_credentials: bool,
) -> Vec<(&'a HeaderName, &'a HeaderValue)> {
    let public_host = ctx.client().address.as_ref().map(|address| &address.host);
    let mut found = Vec::new();
    for (name, value) in headers {
        let is_in_key = match name.as_str() {
            // Every request has these headers, so they are tested first.
            "host" | "traceparent" | "x-request-id" | "x-forwarded-for" | "x-forwarded-port"
            | "x-forwarded-proto" | "x-real-ip" => false,
            // The URL covers the public host, but a plugin may have named a tenant instead.
            "x-forwarded-host" => public_host != Some(value),
            "authorization" | "cookie" => with_credentials,
            other => !is_non_identifying(other),
        };
        // The URL key already covers `vary_headers`.
        if is_in_key && !policy.ignore_headers.contains(name) && !policy.vary_headers.contains(name)
        {
            found.push((name, value));
        }
    }
    if found.is_empty() {
        return found;
    }
    let id_headers = ctx.id_headers();
    found.retain(|&(name, _)| !id_headers.contains(name));
    found.sort_by_key(|&(name, _)| name.as_str());
    found
}

/// Whether browsers, proxies or tracers send this header for their own purposes.
///
/// A vendor's whole prefix is rarely safe to list: `cf-access-`, `cloudfront-viewer-cert-`,
/// `sec-username`, `x-amzn-oidc-` and `x-forwarded-user` all carry identities.
fn is_non_identifying(name: &str) -> bool {
    const PREFIXES: [&str; 19] = [
        "accept-",
        "content-",
        "if-",
        "sec-ch-",
        "sec-fetch-",
        "cf-ip",
        "cf-region",
        "cloudfront-is-",
        "cloudfront-viewer-country",
        "fly-forwarded-",
        "ot-tracer-",
        "uberctx-",
        "x-amzn-tls-",
        "x-appengine-city",
        "x-b3-",
        "x-datadog-",
        "x-envoy-",
        "x-instana-",
        "x-vercel-ip-",
    ];
    const SUFFIXES: [&str; 8] = [
        "request-id",
        "correlation-id",
        "trace-id",
        "span-id",
        "traceparent",
        "client-ip",
        "connecting-ip",
        "forwarded-for",
    ];
    is_browser_header(name)
        || is_proxy_header(name)
        || is_tracing_header(name)
        || PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        || SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
}

fn is_browser_header(name: &str) -> bool {
    matches!(
        name,
        "accept"
            | "alt-used"
            | "cache-control"
            | "connection"
            | "device-memory"
            | "dnt"
            | "downlink"
            | "dpr"
            | "ect"
            | "keep-alive"
            | "origin"
            | "postman-token"
            | "pragma"
            | "priority"
            | "purpose"
            | "range"
            | "referer"
            | "rtt"
            | "save-data"
            | "sec-browsing-topics"
            | "sec-gpc"
            | "sec-purpose"
            | "sec-speculation-tags"
            | "service-worker"
            | "te"
            | "upgrade"
            | "upgrade-insecure-requests"
            | "user-agent"
            | "viewport-width"
            | "width"
            | "x-moz"
            | "x-purpose"
    )
}

/// Matches the headers in which CDNs and load balancers describe a request's connection, location
/// or path through their network.
fn is_proxy_header(name: &str) -> bool {
    matches!(
        name,
        "akamai-grn"
            | "akamai-origin-hop"
            | "cdn-loop"
            | "cf-connecting-ipv6"
            | "cf-device-type"
            | "cf-ew-via"
            | "cf-metro-code"
            | "cf-postal-code"
            | "cf-pseudo-ipv4"
            | "cf-ray"
            | "cf-timezone"
            | "cf-visitor"
            | "cloudfront-forwarded-proto"
            | "cloudfront-viewer-address"
            | "cloudfront-viewer-asn"
            | "cloudfront-viewer-city"
            | "cloudfront-viewer-http-version"
            | "cloudfront-viewer-latitude"
            | "cloudfront-viewer-longitude"
            | "cloudfront-viewer-metro-code"
            | "cloudfront-viewer-postal-code"
            | "cloudfront-viewer-time-zone"
            | "cloudfront-viewer-tls"
            | "connect-time"
            | "early-data"
            | "fastly-client"
            | "fastly-ff"
            | "fastly-orig-accept-encoding"
            | "fastly-ssl"
            | "fly-region"
            | "forwarded"
            | "rndr-id"
            | "total-route-time"
            | "via"
            | "x-akamai-edgescape"
            | "x-amz-cf-id"
            | "x-appengine-country"
            | "x-appengine-region"
            | "x-appengine-user-ip"
            | "x-arr-log-id"
            | "x-azure-clientip"
            | "x-azure-ja4-fingerprint"
            | "x-azure-ref"
            | "x-azure-requestchain"
            | "x-azure-socketip"
            | "x-client-port"
            | "x-forwarded-scheme"
            | "x-forwarded-server"
            | "x-forwarded-ssl"
            | "x-queue-start"
            | "x-request-start"
            | "x-scheme"
            | "x-timer"
            | "x-varnish"
            | "x-vercel-id"
    )
}

fn is_tracing_header(name: &str) -> bool {
    matches!(
        name,
        "b3" | "baggage"
            | "correlation-context"
            | "grpc-trace-bin"
            | "newrelic"
            | "request-context"
            | "sentry-trace"
            | "sw8"
            | "sw8-correlation"
            | "sw8-x"
            | "tracestate"
            | "x-cloud-trace-context"
            | "x-dynatrace"
            | "x-honeycomb-trace"
            | "x-newrelic-id"
            | "x-newrelic-transaction"
            | "x-ot-span-context"
    )
}
