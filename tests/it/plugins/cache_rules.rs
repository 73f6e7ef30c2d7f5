//! Tests of what the cache stores, how it revalidates, and how it handles conditional and range
//! requests.
//!
//! A body starts with the number of the upstream request, so a repeated number is a hit.
//!
//! Requests control the upstream: the request header `Say-X` sets the response header `X`, `Status`
//! sets the status, and `Size` sets the body length.

use super::{Site, metrics};
use dgate_tests::client::{DEADLINE, poll_until};
use dgate_tests::fixtures::proxy_with_plugins;
use dgate_tests::gateway::TestGateway;
use dgate_tests::tables::{assert_diagnostics, send};
use dgate_tests::upstream::TestUpstream;
use http::Response;
use serde_json::json;
use std::sync::Arc;
use tokio::sync::Barrier;

#[tokio::test]
async fn includes_upstream_age_in_hit() {
    let site = Site::with_cache(json!({}));
    site.assert_responses(json!([
        ["GET /a\nSay-Cache-Control: max-age=600\nSay-Age: 100", 200, {"cache-status": "dgate; fwd=miss; stored"}],
        ["GET /a", 200, {"body": "1", "cache-status": "dgate; hit", "cache-control": "max-age=600"}],
    ])).await;
    let age: u64 = send(&site.gateway, "GET /a")
        .await
        .header("age")
        .unwrap()
        .parse()
        .unwrap();
    // At least the upstream's `Age`, and less than `max-age`.
    assert!((100..600).contains(&age));
}

#[tokio::test]
async fn misses_for_different_query_string() {
    let rows = json!([
        ["GET /a\nSay-Cache-Control: max-age=600\nSay-Age: 100", 200],
        ["GET /a?x", 200, {"body": "2", "age": null}],
    ]);
    Site::with_cache(json!({})).assert_responses(rows).await;
}

#[tokio::test]
async fn counts_upstream_age_towards_lifetime() {
    let rows = json!([
        ["GET /old\nSay-Cache-Control: max-age=600\nSay-Age: 600", 200],
        ["GET /old", 200, {"body": "2", "cache-status": "dgate; fwd=stale"}],
    ]);
    Site::with_cache(json!({})).assert_responses(rows).await;
}

#[tokio::test]
async fn counts_hits_in_metrics() {
    let site = Site::with_cache(json!({}));
    site.assert_responses(json!([
        ["GET /\nSay-Cache-Control: max-age=600", 200],
        ["GET /", 200, {"cache-status": "dgate; hit"}],
    ]))
    .await;

    assert!(metrics(&site.gateway).await.contains(
        "dgate_cache_requests_total{namespace=\"default\",place=\"route/all\",result=\"hit\"}"
    ));
}

#[tokio::test]
async fn decides_storage_by_status_headers_or_size() {
    let site = Site::with(
        json!([{"name": "cache", "config": {"ttl": "1h", "ttl_by_status": {"404": "1m", "400-499": "0s"}, "max_body": 100}}]),
    );
    // Each case has its own URL. `is_stored` is true if the second request gets the first one's body.
    for (index, (headers, is_stored)) in [
        ("Status: 200", true),
        ("Status: 404", true),
        ("Status: 403", false),
        ("Status: 500", false),
        ("Status: 302", false),
        ("Status: 302\nSay-Cache-Control: max-age=60", true),
        ("Say-Cache-Control: no-cache\nSay-ETag: \"1\"", false),
        ("Say-Cache-Control: max-age=0", false),
        ("Say-Cache-Control: max-age=60; private", false),
        ("Say-Cache-Control: x=\"a, no-store\", MAX-AGE=60", true),
        (
            "Say-Cache-Control: no-store\nSay-CDN-Cache-Control: max-age=60",
            true,
        ),
        ("Say-Pragma: no-cache", false),
        ("Say-Expires: 0", false),
        ("Say-Vary: Accept, *", false),
        ("Say-Content-Type: text/event-stream", false),
        // `max_body` is 100 bytes.
        ("Size: 100", true),
        ("Size: 101", false),
    ]
    .into_iter()
    .enumerate()
    {
        let request = format!("GET /{index}\n{headers}");
        let first = send(&site.gateway, &request).await;
        let second = send(&site.gateway, &request).await;
        assert_eq!(first.body == second.body, is_stored, "{headers}");
    }
}

#[tokio::test]
async fn keeps_each_variant_until_successful_write() {
    let config =
        json!({"ttl": "1h", "vary_headers": ["x-plan"], "ignore_headers": ["say-vary", "service"]});
    let site = Site::with(json!([{"name": "cache", "config": config}]));
    site.assert_responses(json!([
        // Each value of `Service`, even a missing or empty one, or of `X-Plan` is a variant.
        ["GET /\nService: a\nSay-Vary: Service", 200, {"body": "1"}],
        ["GET /\nService: b\nSay-Vary: Service", 200, {"body": "2"}],
        ["GET /\nSay-Vary: Service", 200, {"body": "3"}],
        ["GET /\nService: \nSay-Vary: Service", 200, {"body": "4"}],
        ["GET /\nService: a\nX-Plan: pro\nSay-Vary: Service", 200, {"body": "5"}],
        ["GET /\nService: a", 200, {"body": "1"}],
        ["GET /\nService: b", 200, {"body": "2"}],
        // A failed write keeps the variants.
        ["POST /\nStatus: 403", 403],
        ["GET /", 200, {"body": "3"}],
        // A successful write invalidates its `Location`. The two writes are requests 6 and 7.
        ["POST /other\nStatus: 303\nSay-Location: /", 303],
        ["GET /\nService: b", 200, {"body": "8"}],
    ]))
    .await;
}

#[tokio::test]
async fn serves_revalidated_response_until_upstream_replaces_it() {
    let site = Site::with_cache(json!({}));
    let always_revalidated = "Say-Cache-Control: max-age=0, must-revalidate\nSay-ETag: \"1\"\nSay-Content-Encoding: own\nSize: 5";
    site.assert_responses(json!([
        [format!("GET /\n{always_revalidated}"), 200],
        // The upstream confirms the stored body with 304, which also updates its headers.
        ["GET /\nStatus: 304\nSay-X-New: 1", 200, {"body": "1abcd", "content-length": "5", "content-encoding": "own", "x-new": "1",
            "cache-status": "dgate; fwd=stale; fwd-status=304"}],
        ["GET /\nStatus: 304\nRange: bytes=1-2", 206, {"body": "ab", "content-range": "bytes 1-2/5"}],
        ["GET /\nStatus: 304\nIf-None-Match: \"0\"", 200, {"body": "1abcd"}],
        // This 304 makes the response fresh, so the next request is a hit.
        ["GET /\nStatus: 304\nIf-None-Match: W/\"1\"\nSay-Cache-Control: max-age=600", 304],
        ["GET /", 200, {"body": "1abcd", "cache-status": "dgate; hit"}],
        // A 404 removes the stored response.
        ["GET /\nCache-Control: no-cache\nRange: bytes=0-0\nStatus: 404", 404, {"body": "6"}],
        ["GET /", 200, {"body": "7"}],
    ])).await;
    // The fourth request asked the upstream with the stored tag instead of the client's.
    assert_eq!(
        site.upstream.requests()[3].header("if-none-match"),
        Some("\"1\"")
    );
}

#[tokio::test]
async fn responds_504_to_only_if_cached_without_stored_response() {
    let rows = json!([
        // This response has no lifetime and the plugin has no `ttl`, so it is not stored.
        ["GET /", 200],
        ["GET /\nCache-Control: only-if-cached", 504, {"code": "not_cached"}],
    ]);
    Site::with_cache(json!({})).assert_responses(rows).await;
}

#[tokio::test]
async fn serves_ranges_from_stored_response() {
    let site = Site::with_cache(json!({}));
    site.assert_responses(json!([
        ["GET /\nSay-Cache-Control: max-age=600\nSay-ETag: \"1\"\nSize: 5", 200],
        ["GET /\nRange: bytes=-2", 206, {"body": "cd", "content-range": "bytes 3-4/5"}],
        ["GET /\nRange: bytes=-99", 206, {"body": "1abcd"}],
        ["GET /\nRange: bytes=4-99999999999999999999999", 206, {"body": "d"}],
        ["GET /\nRange: bytes=5-", 416, {"content-range": "bytes */5", "cache-control": null}],
        // An invalid range and multiple ranges are ignored.
        ["GET /\nRange: bytes=3-1", 200],
        ["GET /\nRange: bytes=0-0,2-2", 200, {"body": "1abcd"}],
        ["GET /\nRange: bytes=0-0\nIf-Range: \"1\"", 206, {"body": "1"}],
        ["GET /\nRange: bytes=0-0\nIf-Range: \"2\"", 200, {"body": "1abcd"}],
    ]))
    .await;
    assert_eq!(site.upstream.requests().len(), 1);
}

#[tokio::test]
async fn serves_expired_response_after_error_unless_must_revalidate() {
    let site = Site::with_cache(json!({"stale_if_error": "1h"}));
    let expired =
        |directives: &str| format!("Say-Age: 60\nSay-Cache-Control: max-age=60{directives}");
    site.assert_responses(json!([
        [format!("GET /a\n{}", expired("")), 200],
        ["GET /a\nStatus: 500", 200, {"body": "1", "cache-status": "dgate; fwd=stale; fwd-status=500"}],
        // When the upstream recovers, the client gets a new response.
        ["GET /a", 200, {"body": "3"}],
        [format!("GET /b\n{}", expired(", must-revalidate")), 200],
        ["GET /b\nStatus: 500", 500],
    ])).await;
    assert_eq!(site.upstream.requests().len(), 5);
}

#[tokio::test]
async fn serves_expired_response_while_revalidating() {
    let site = Site::with_cache(json!({"stale_if_error": "1h"}));
    site.assert_responses(json!([
        ["GET /c\nSay-Age: 60\nSay-Cache-Control: max-age=60, stale-while-revalidate=600", 200],
        ["GET /c\nSay-Cache-Control: max-age=600", 200, {"body": "1"}],
    ]))
    .await;
    poll_until(DEADLINE, "the new response", async || {
        send(&site.gateway, "GET /c").await.text() == "2"
    })
    .await;
    assert_eq!(site.upstream.requests().len(), 2);
}

#[tokio::test]
async fn skips_background_refresh_of_fresh_response() {
    let barrier = Arc::new(Barrier::new(2));
    let upstream_barrier = barrier.clone();
    let upstream = TestUpstream::with(move |req| {
        let barrier = upstream_barrier.clone();
        async move {
            let head = Response::builder().header("cache-control", "max-age=600");
            if req.header("range").is_none() {
                return head.body("abc".to_owned()).unwrap();
            }
            // The full response is stored between these two points.
            barrier.wait().await;
            barrier.wait().await;
            let head = head.status(206).header("content-range", "bytes 0-0/3");
            head.body("a".to_owned()).unwrap()
        }
    });
    let gateway = TestGateway::start(proxy_with_plugins(upstream.url(), json!(["cache"])));

    // A range request misses, which normally starts a background fetch of the whole response. The
    // barrier delays the range until another client has stored that response.
    let (partial, ()) = tokio::join!(send(&gateway, "GET /\nRange: bytes=0-0"), async {
        barrier.wait().await;
        assert_eq!(send(&gateway, "GET /").await.text(), "abc");
        barrier.wait().await;
    });
    assert_eq!(partial.text(), "a");

    // This request waits for any background fetch before it goes to the upstream.
    send(&gateway, "GET /\nCache-Control: min-fresh=900").await;

    // One upstream request for each client request, and none in the background.
    assert_eq!(upstream.requests().len(), 3);
}

#[tokio::test]
async fn validates_settings() {
    assert_diagnostics(
        "cache",
        json!([
            [{"methods": ["GET", "POST"]}, "/methods", "other methods are not stored"],
            [{"ttl_by_status": {"4xx": "1m"}}, "/ttl_by_status", "`500-599`"],
            [{"vary_headers": ["a b"]}, "/vary_headers/0", "name of a header"],
            [{"max_size": 64}, "/max_size", "64KiB"],
        ]),
    )
    .await;
}

#[tokio::test]
async fn reports_cache_on_route_without_service() {
    let site = Site::with(json!([]));
    let route = json!({"paths": ["/x"], "plugins": ["cache"]});
    let reply = site
        .gateway
        .admin("PUT", "/api/v1/route/default/x", Some(route))
        .await;
    assert!(
        reply.text().contains("the route needs a service"),
        "{}",
        reply.text()
    );
}

#[tokio::test]
async fn enforces_size_limit() {
    let site = Site::with(json!([{"name": "cache", "config": {"ttl": "1h", "max_size": "64KiB"}}]));
    for index in 0..60 {
        send(&site.gateway, &format!("GET /{index}\nSize: 4000")).await;
    }

    // At most 15 responses of 4000 bytes and their headers fit into 64 KiB.
    let purged = site
        .gateway
        .admin("DELETE", "/api/v1/cache/default", None)
        .await
        .json();
    assert!(
        (8..16).contains(&purged["purged"].as_u64().unwrap()),
        "{purged}"
    );
}

#[tokio::test]
async fn counts_variants_towards_size_limit() {
    let site = Site::with(json!([{"name": "cache", "config": {"ttl": "1h", "max_size": "64KiB"}}]));

    // Each of 20 URLs gets three variants, which together far exceed 64 KiB.
    for size in [1, 4000, 4001] {
        for index in 0..20 {
            let request = format!("GET /{index}\nSize: {size}\nSay-Vary: Size");
            send(&site.gateway, &request).await;
        }
    }
    let text = metrics(&site.gateway).await;
    let size_sample = text
        .lines()
        .find(|line| line.starts_with("dgate_cache_size_bytes{"))
        .unwrap();
    let bytes: u64 = size_sample.rsplit(' ').next().unwrap().parse().unwrap();
    assert!(bytes <= 64 * 1024, "{size_sample}");
}

#[tokio::test]
async fn does_not_serve_gzip_to_other_clients_when_upstream_omits_vary() {
    let config = json!({"ttl": "1h", "ignore_headers": ["say-content-encoding"]});
    Site::with(json!([{"name": "cache", "config": config}]))
        .assert_responses(json!([
            ["GET /\nAccept-Encoding: gzip\nSay-Content-Encoding: gzip", 200],
            ["GET /", 200, {"body": "2", "content-encoding": null}],
        ]))
        .await;
}
