//! Tests of the native plugins in a whole gateway. `tests/plugins` tests them without one.

mod authentication;
mod body_validation;
pub(crate) mod budgets;
mod cache_auth;
mod cache_changes;
mod cache_collapsing;
mod cache_consumers;
mod cache_outages;
mod cache_privacy;
mod cache_purge;
mod cache_rules;
mod cache_settings;
mod cache_transforms;
mod changed_bodies;
mod combinations;
mod compress;
mod compress_load;
mod consumer_scopes;
mod cors;
mod csrf;
mod error_pages;
mod fault_injection;
mod files;
mod files_downloads;
mod files_private;
mod forward_auth;
mod hmac_auth;
mod htpasswd;
mod identity_headers;
mod jwt;
mod jwt_scopes;
mod jwt_without_issuer;
mod lifecycle;
mod mirror;
mod oidc;
mod openapi;
pub(crate) mod quotas;
mod request_transform;
mod response_transform;
mod schema_check;
mod token_usage;
mod traffic_split;
mod trusted_values;
mod warnings;
mod zones;

use dgate_tests::fixtures::proxy_with_plugins;
use dgate_tests::gateway::{TestGateway, proxy_to};
use dgate_tests::tables::assert_responses;
use dgate_tests::upstream::{RecordedRequest, TestUpstream};
use http::Response;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

/// A gateway in front of a `header_driven_upstream`.
struct Site {
    gateway: TestGateway,
    upstream: TestUpstream,
}

impl Site {
    /// Starts a gateway whose only route has these plugins.
    fn with(plugins: Value) -> Self {
        let upstream = header_driven_upstream();
        Self {
            gateway: TestGateway::start(proxy_with_plugins(upstream.url(), plugins)),
            upstream,
        }
    }

    /// Starts a gateway whose only plugin is [`cache_ignoring_controls`].
    fn with_cache(config: Value) -> Self {
        Self::with(json!([cache_ignoring_controls(config)]))
    }

    async fn assert_responses(&self, rows: Value) {
        assert_responses(&self.gateway, rows).await;
    }
}

/// An upstream controlled by request headers: `Status` sets the status, each `Say-X` sets the
/// response header `X`, and `Size` sets the body length. The request's sequence number starts the
/// body and is also sent in the `N` header.
fn header_driven_upstream() -> TestUpstream {
    let count = AtomicUsize::new(0);
    TestUpstream::with(move |req: RecordedRequest| {
        let number = count.fetch_add(1, SeqCst) + 1;
        let status: u16 = req
            .header("status")
            .map_or(200, |text| text.parse().unwrap());
        let mut response = Response::builder().status(status).header("n", number);
        for (name, value) in &req.headers {
            if let Some(name) = name.as_str().strip_prefix("say-") {
                response = response.header(name, value);
            }
        }
        let size = req.header("size").map_or(0, |text| text.parse().unwrap());
        let mut body = number.to_string();
        body.extend(
            ('a'..='z')
                .cycle()
                .take(usize::saturating_sub(size, body.len())),
        );
        std::future::ready(
            response
                .body(if matches!(status, 204 | 304) {
                    String::new()
                } else {
                    body
                })
                .unwrap(),
        )
    })
}

/// A `cache` entry whose key omits the headers that control a [`header_driven_upstream`], so that a
/// request without them can be a hit.
fn cache_ignoring_controls(mut config: Value) -> Value {
    config["ignore_headers"] = json!([
        "say-age",
        "say-cache-control",
        "say-content-encoding",
        "say-content-type",
        "say-etag",
        "say-set-cookie",
        "say-vary",
        "say-x-new",
        "size",
        "status",
    ]);
    json!({"name": "cache", "config": config})
}

/// The gateway's metrics in the Prometheus text format.
async fn metrics(gateway: &TestGateway) -> String {
    gateway.admin("GET", "/metrics", None).await.text()
}

/// An echo upstream behind a gateway with these plugins and consumers.
fn start_echo_site(plugins: Value, consumers: Value) -> (TestGateway, TestUpstream) {
    let upstream = TestUpstream::echo();
    let mut bundle = proxy_to(upstream.url());
    bundle["routes"][0]["plugins"] = plugins;
    bundle["consumers"] = consumers;
    (TestGateway::start(bundle), upstream)
}

/// Checks the headers of the last request. `null` stands for a missing one.
fn assert_received_headers(upstream: &TestUpstream, expected: Value) {
    let forwarded_request = upstream.requests().pop().unwrap();
    for (name, value) in expected.as_object().unwrap() {
        assert_eq!(forwarded_request.header(name), value.as_str(), "{name}");
    }
}

/// A JSON array of distinct items that collide in a hash function that ignores brackets, as the
/// one of `jsonschema` does.
fn arrays_with_equal_hashes() -> String {
    let item = |number: u32| {
        let bits = (0..15).map(|bit| if number >> bit & 1 == 0 { "[]" } else { "[[]]" });
        format!("[{}]", Vec::from_iter(bits).join(","))
    };
    format!("[{}]", Vec::from_iter((0..15_000).map(item)).join(","))
}
