//! Tests of which requests `csrf` rejects as cross-site. `assert_responses` sends `Host: a.test`.

use dgate_tests::client::send_raw;
use dgate_tests::gateway::{TestGateway, proxy_to};
use dgate_tests::tables::{assert_diagnostics, assert_responses};
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, json};

/// A gateway with this server configuration, and with `csrf`, which allows two other origins.
fn csrf_gateway(config: Value) -> (TestGateway, TestUpstream) {
    let upstream = TestUpstream::echo();
    let mut bundle = proxy_to(upstream.url());
    let allowed = ["https://admin.test", "https://*.pay.test"];
    bundle["routes"][0]["plugins"] =
        json!([{"name": "csrf", "config": {"allow_origins": allowed}}]);
    (TestGateway::configured(bundle, config), upstream)
}

#[tokio::test]
async fn rejects_unsafe_requests_from_other_origins() {
    let (gateway, _upstream) = csrf_gateway(json!({}));
    let rows = json!([
        // Not a browser, or the browser reports that no other origin is involved.
        ["POST /", 200],
        ["POST /\nSec-Fetch-Site: none", 200],
        ["POST /\nSec-Fetch-Site: same-origin\nOrigin: https://rewritten-by-a-proxy.test", 200],
        ["POST /\nSec-Fetch-Site: same-origin\nOrigin: null", 200],
        // Origins in `allow_origins`.
        ["POST /\nSec-Fetch-Site: cross-site\nOrigin: https://admin.test", 200],
        ["POST /\nOrigin: https://eu.pay.test", 200],
        // Without `Sec-Fetch-Site`, `Origin` must match the host.
        ["POST /\nOrigin: http://a.test", 200],
        ["POST /\nOrigin: https://a.test", 200],
        // Safe methods are not checked.
        ["GET /\nSec-Fetch-Site: cross-site\nOrigin: https://evil.test", 200],
        ["OPTIONS /\nSec-Fetch-Site: cross-site\nOrigin: https://evil.test", 200],
        // Any other `Sec-Fetch-Site` is rejected, even with a matching `Origin`.
        ["POST /\nSec-Fetch-Site: cross-site", 403, {"code": "forbidden"}],
        ["PUT /\nSec-Fetch-Site: same-site\nOrigin: https://blog.a.test", 403],
        ["PATCH /\nSec-Fetch-Site: cross-site\nOrigin: http://a.test", 403],
        // Origins that match neither the host nor `allow_origins`.
        ["DELETE /\nOrigin: null", 403],
        ["POST /\nOrigin: http://a.test:9999", 403],
        ["POST /\nOrigin: http://a.test.evil.test", 403],
        ["POST /\nOrigin: http://admin.test", 403],
        ["POST /\nOrigin: https://evil.test\nX-Forwarded-Host: evil.test", 403],
        // A WebSocket handshake is checked, although it is a GET.
        ["GET /\nOrigin: https://evil.test\nConnection: upgrade\nUpgrade: websocket", 403],
        ["GET /\nOrigin: http://a.test\nConnection: upgrade\nUpgrade: websocket", 200],
    ]);
    assert_responses(&gateway, rows).await;
}

#[tokio::test]
async fn normalizes_hosts_before_comparing() {
    let (gateway, _upstream) = csrf_gateway(json!({}));
    for (host, origin, status) in [
        ("A.test:443", "https://a.test", 200),
        ("a.test:80", "http://a.test", 200),
        ("[::1]:8443", "https://[::1]:8443", 200),
        ("a.test:443", "http://a.test", 403),
        ("a.test", "https://a.test:8443", 403),
    ] {
        let request = format!("POST / HTTP/1.1\r\nHost: {host}\r\nOrigin: {origin}\r\n\r\n");
        assert_eq!(
            send_raw(gateway.addr(), request).await.status,
            status,
            "{host} {origin}"
        );
    }
}

#[tokio::test]
async fn uses_origin_reported_by_trusted_proxy() {
    let (gateway, _upstream) = csrf_gateway(json!({"proxy": {"trusted_proxies": ["127.0.0.1"]}}));
    let proxied_request = |origin| {
        format!("POST /\nX-Forwarded-Host: shop.test\nX-Forwarded-Proto: https\nOrigin: {origin}")
    };
    assert_responses(
        &gateway,
        json!([
            [proxied_request("https://shop.test"), 200],
            [proxied_request("http://shop.test"), 403]
        ]),
    )
    .await;
}

#[tokio::test]
async fn validates_allowed_origins() {
    let rows = json!([
        [{"allow_origins": ["https://a.test/"]}, "/allow_origins/0", "without a path"],
        [{"allow_origins": ["*"]}, "/allow_origins/0", "disables CSRF protection"],
    ]);
    assert_diagnostics("csrf", rows).await;
}

#[tokio::test]
async fn rejects_get_that_becomes_post_after_check() {
    let (gateway, upstream) = csrf_gateway(json!({}));
    let csrf = json!({"name": "csrf"});
    let to_post = json!({"name": "request-transform", "config": {"method": "POST"}});
    for (plugins, status) in [(json!([csrf, to_post]), 422), (json!([to_post, csrf]), 200)] {
        let mut bundle = proxy_to(upstream.url());
        bundle["routes"][0]["plugins"] = plugins;
        let reply = gateway.admin("POST", "/api/v1/apply", Some(bundle)).await;
        assert_eq!(reply.status, status, "{}", reply.text());
        assert_eq!(reply.text().contains("list `csrf` after"), status == 422);
    }
}

#[tokio::test]
async fn checks_get_that_becomes_post_before_check() {
    let (gateway, upstream) = csrf_gateway(json!({}));
    let to_post = json!({"name": "request-transform", "config": {"method": "POST"}});
    let mut bundle = proxy_to(upstream.url());
    bundle["routes"][0]["plugins"] = json!([to_post, {"name": "csrf"}]);
    gateway.apply(bundle).await;
    let rows = json!([["GET /\nSec-Fetch-Site: cross-site", 403]]);
    assert_responses(&gateway, rows).await;
}
