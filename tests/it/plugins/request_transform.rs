//! Tests of `method` and `keep` in `request-transform`.

use super::{assert_received_headers, start_echo_site};
use dgate_tests::client::get;
use dgate_tests::gateway::{TestGateway, proxy_to};
use dgate_tests::tables::{assert_diagnostics, assert_responses, send};
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, json};

#[tokio::test]
async fn sets_content_length_0_when_new_method_expects_body() {
    for (method, length) in [
        ("POST", Some("0")),
        ("PUT", Some("0")),
        ("PATCH", Some("0")),
        ("DELETE", None),
    ] {
        let upstream = TestUpstream::echo();
        let mut bundle = proxy_to(upstream.url());
        bundle["routes"][0]["plugins"] =
            json!([{"name": "request-transform", "config": {"method": method}}]);
        let gateway = TestGateway::configured(bundle, json!({}));
        assert_eq!(get(gateway.addr(), "/").await.status, 200);
        assert_eq!(
            upstream.requests()[0].header("content-length"),
            length,
            "{method}"
        );
    }
}

fn transform(config: &Value) -> Value {
    json!({"name": "request-transform", "config": config})
}

#[tokio::test]
async fn keep_passes_only_the_listed_fields() {
    let request = "POST /?page=1&debug=1&page=2\nX-Team: red\nx-team: blue\nCookie: a=1\nContent-Type: text/plain\n\nbody";
    let all_parameters = "/?page=1&debug=1&page=2";
    let only_page = "/?page=1&page=2";
    // Each row has the settings, and what the upstream gets: the path, the number of `X-Team`
    // headers, and other headers, where `null` means absent.
    let rows = json!([
        [{"keep": {"headers": ["x-TEAM"], "query": ["page"]}}, only_page, 2, {"cookie": null, "content-type": null, "content-length": "4"}],
        [{"keep": {"query": []}}, "/", 2, {"cookie": "a=1", "content-type": "text/plain"}],
        [{"keep": {"headers": []}}, all_parameters, 0, {"cookie": null}],
        [{"keep": {"headers": ["Cookie"]}, "add": {"headers": {"X-Team": "own"}}}, all_parameters, 1, {"cookie": "a=1", "x-team": "own"}],
        // Renamed fields need not be listed.
        [{"keep": {"headers": [], "query": []}, "rename": {"headers": {"Cookie": "X-Old"}, "query": {"debug": "d"}}}, "/?d=1", 0, {"x-old": "a=1"}],
        // The gateway's own headers pass unless `remove` names them.
        [{"keep": {"headers": []}, "remove": {"headers": ["X-Real-IP"]}}, all_parameters, 0, {"x-real-ip": null, "x-forwarded-for": "127.0.0.1"}],
    ]);
    for row in rows.as_array().unwrap() {
        let (gateway, upstream) = start_echo_site(json!([transform(&row[0])]), json!([]));
        assert_eq!(send(&gateway, request).await.json()["body"], "body");
        let forwarded_request = upstream.requests().pop().unwrap();
        let team_headers = forwarded_request.headers.get_all("x-team").iter().count();
        assert_eq!(row[1], forwarded_request.uri.to_string(), "{row}");
        assert_eq!(row[2], team_headers, "{row}");
        assert_received_headers(&upstream, row[3].clone());
    }
}

#[tokio::test]
async fn keep_rejects_invalid_header_names() {
    let rows = json!([
        [{"keep": {"headers": ["Accept", "X-*"]}}, "/keep/headers/1", "by its whole name"],
        [{"keep": {"headers": ["a b"]}}, "/keep/headers/0", "invalid header name"],
    ]);
    assert_diagnostics("request-transform", rows).await;
}

#[tokio::test]
async fn empty_keep_list_passes_gateway_and_protocol_headers() {
    // `key-auth` is there to add `X-Consumer-Username`.
    let plugins = json!([{"name": "key-auth", "config": {"anonymous": "guest"}}, transform(&json!({"keep": {"headers": []}}))]);
    let (gateway, upstream) = start_echo_site(plugins, json!([{"name": "guest"}]));
    // Each row has a request and the headers that the upstream gets, where `null` means absent.
    let rows = json!([
        ["GET /\nX-Request-Id: id-1\nCDN-Loop: edge\nX-Forwarded-User: root\nSec-WebSocket-Protocol: chat", {
            "x-request-id": "id-1", "x-consumer-username": "guest", "x-forwarded-host": "a.test", "x-forwarded-proto": "http",
            "x-real-ip": "127.0.0.1", "cdn-loop": "edge", "x-forwarded-user": null, "sec-websocket-protocol": null}],
        ["POST /\nContent-Encoding: gzip\n\npacked", {"content-encoding": "gzip", "content-length": "6"}],
        ["GET /\nConnection: upgrade\nUpgrade: websocket\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\nSec-WebSocket-Version: 13", {
            "connection": "upgrade", "upgrade": "websocket", "sec-websocket-key": "dGhlIHNhbXBsZSBub25jZQ==", "sec-websocket-version": "13"}],
        ["POST /\nContent-Type: application/grpc\nTE: trailers\nGrpc-Encoding: gzip\n\nframe", {
            "content-type": "application/grpc", "te": "trailers", "grpc-encoding": "gzip"}],
    ]);
    for row in rows.as_array().unwrap() {
        assert_responses(&gateway, json!([[row[0], 200]])).await;
        assert_received_headers(&upstream, row[1].clone());
    }
}

#[tokio::test]
async fn wildcard_removes_all_headers_except_the_framing() {
    let plugins = json!([transform(&json!({"remove": {"headers": ["*"]}}))]);
    let (gateway, upstream) = start_echo_site(plugins, json!([]));
    let reply = send(&gateway, "POST /\nX-Team: red\n\nbody").await;
    assert_eq!(reply.json()["body"], "body");
    assert_received_headers(&upstream, json!({"x-team": null, "content-length": "4"}));
}

#[tokio::test]
async fn rejects_wildcards_that_would_match_nothing() {
    let rows = json!([
        [{"keep": {"query": ["page*"]}}, "/keep/query/0", "only in `remove`"],
        [{"rename": {"headers": {"My-*": "New"}}}, "/rename/headers/My-*", "only in `remove`"],
        [{"rename": {"query": {"a": "b*"}}}, "/rename/query/a", "the whole name"],
        [{"set": {"json": {"/*/a": 1}}}, "/set/json/~1*~1a", "only in `remove`"],
        [{"remove": {"json": ["/**/a"]}}, "/remove/json/0", "for each level"],
        [{"remove": {"json": ["/users[0]/a"]}}, "/remove/json/0", "for each level"],
        [{"remove": {"json": ["/users/.*/a"]}}, "/remove/json/0", "regular expression"],
        [{"remove": {"json": ["/a, /b"]}}, "/remove/json/0", "is one name"],
        [{"remove": {"headers": ["X-Internal-.*"]}}, "/remove/headers/0", "regular expression"],
        [{"remove": {"headers": ["X-A|X-B"]}}, "/remove/headers/0", "regular expression"],
        [{"remove": {"query": ["^utm_"]}}, "/remove/query/0", "regular expression"],
        [{"remove": {"query": ["filter.*", "a, b"]}}, "/remove/query/1", "is one name"],
    ]);
    assert_diagnostics("request-transform", rows).await;
}

#[tokio::test]
async fn upstream_receives_the_configured_host() {
    let host = json!({"headers": {"Host": "shop.internal"}});
    for (config, is_sent) in [
        (json!({"set": host}), true),
        (json!({"replace": host}), true),
        (json!({"remove": {"headers": ["host"]}, "add": host}), true),
        (json!({"remove": {"headers": ["h*"]}, "add": host}), true),
        (json!({"add": host}), false),
        (json!({"rename": {"headers": {"X-Absent": "Host"}}}), false),
    ] {
        let (gateway, upstream) = start_echo_site(json!([transform(&config)]), json!([]));
        assert_responses(&gateway, json!([["GET /", 200]])).await;
        let endpoint = upstream.url().replace("http://", "");
        let expected = if is_sent {
            "shop.internal"
        } else {
            endpoint.as_str()
        };
        assert_received_headers(&upstream, json!({"host": expected}));
    }
}
