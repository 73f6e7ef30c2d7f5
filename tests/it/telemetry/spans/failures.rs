//! Tests that a failed span records the cause of the failure.
//!
//! The last argument of `TracedGateway::start` is the share of requests that the gateway samples.
//! In a trace, `spans[0]` is the server span.

use super::{TracedGateway, assert_attributes, client_spans, find_span, with_module};
use data_encoding::BASE64URL_NOPAD;
use dgate_core::internal::timeline::{Exception, Span};
use dgate_tests::client::Conn;
use dgate_tests::gateway::proxy_to;
use dgate_tests::upstream::{ClosedPort, RawUpstream, TestUpstream};
use serde_json::{Value, json};

/// The exception of a span, which must have failed.
#[track_caller]
fn exception(span: &Span) -> &Exception {
    assert!(span.error.is_some(), "{span:#?}");
    let found = span.exception.as_deref();
    found.unwrap_or_else(|| panic!("no exception in {span:#?}"))
}

fn upstream_with_status(status: u16) -> TestUpstream {
    TestUpstream::with(move |_| async move {
        http::Response::builder().status(status).body("").unwrap()
    })
}

/// A route with the module `shop`, which never calls an upstream.
fn module_bundle(source: &str) -> Value {
    let unused = TestUpstream::echo();
    with_module(&unused, &unused, source)
}

#[tokio::test]
async fn records_exception_in_server_and_module_spans_but_not_in_response() {
    let source = "function price() { throw new RangeError('no such discount'); }
        export function requestHandler() { price(); }";
    let traced = TracedGateway::start(module_bundle(source), 1.0);
    let reply = traced.get("/", "").await;
    assert!(!reply.text().contains("discount"));
    let trace = traced.next_trace().await;
    for span in [&trace.spans[0], find_span(&trace, "module shop handler")] {
        let thrown = exception(span);
        assert_eq!(thrown.name, "RangeError");
        assert_eq!(thrown.message, "no such discount");
        assert!(thrown.stack.contains("price"), "{thrown:?}");
    }
}

#[tokio::test]
async fn redacts_and_truncates_exception_message() {
    let source = "export default { fetch(request, env) {
        throw new Error(`bad key ${env.KEY} ${'ü'.repeat(50000)}`);
    } }";
    let mut bundle = module_bundle(source);
    bundle["secrets"] = json!([{"name": "key", "data": "hunter2-hunter2"}]);
    bundle["modules"][0]["env"] = json!({"KEY": {"secret": "key"}});
    let traced = TracedGateway::start(bundle, 1.0);
    assert_eq!(traced.get("/", "").await.status, 500);
    let trace = traced.next_trace().await;
    let message = &exception(&trace.spans[0]).message;
    assert!(message.starts_with("bad key <hidden> ü"), "{message}");
    assert!(message.len() <= 1024);
    assert!(!format!("{trace:?}").contains("hunter2"));
}

#[tokio::test]
async fn leaves_no_partial_secret_in_truncated_exception() {
    // A message is truncated at 1024 bytes, which is inside the secret.
    let source = "export function requestHandler() {
        throw new Error('.'.repeat(1014) + 'split-by-the-cut');
    }";
    let mut bundle = module_bundle(source);
    bundle["secrets"] = json!([{"name": "key", "data": "split-by-the-cut"}]);
    // A plugin uses the secret, which registers it for redaction.
    let config = json!({"add": {"headers": {"x-key": "${secret:key}"}}});
    bundle["routes"][0]["plugins"] = json!([{"name": "request-transform", "config": config}]);
    let traced = TracedGateway::start(bundle, 1.0);
    assert_eq!(traced.get("/", "").await.status, 500);
    let trace = traced.next_trace().await;
    let message = &exception(&trace.spans[0]).message;
    assert!(message.ends_with(".<hidden>"), "{message}");
}

#[tokio::test]
async fn records_cause_of_broken_stream_without_secrets() {
    let source = "export default { fetch(request, env) {
        return new Response(new ReadableStream({ async pull(stream) {
            stream.enqueue(new Uint8Array(1));
            await new Promise((resolve) => setTimeout(resolve, 1));
            throw new Error(`lost ${env.KEY}`);
        } }));
    } }";
    let mut bundle = module_bundle(source);
    bundle["secrets"] = json!([{"name": "key", "data": "hunter2-hunter2"}]);
    bundle["modules"][0]["env"] = json!({"KEY": {"secret": "key"}});
    let traced = TracedGateway::start(bundle, 1.0);
    let mut conn = Conn::open(traced.gateway.addr()).await;
    conn.send(super::request("/", "")).await;
    let trace = traced.next_trace().await;
    let message = &exception(&trace.spans[0]).message;
    assert!(message.contains("lost <hidden>"), "{message}");
}

#[tokio::test]
async fn records_cause_of_failed_attempt_without_query() {
    let closed = ClosedPort::new();
    let plain = TestUpstream::echo();
    let silent = RawUpstream::silent();
    // A closed port, TLS to a plain HTTP server, and a server that never responds.
    for (url, request_timeout, name, cause) in [
        (
            format!("http://{}", closed.addr()),
            "60s",
            "upstream_connect_failed",
            "refused",
        ),
        (
            format!("https://{}", plain.addr()),
            "60s",
            "upstream_connect_failed",
            "TLS",
        ),
        (silent.url(), "100ms", "upstream_timeout", "100ms"),
    ] {
        let mut bundle = proxy_to(url);
        bundle["services"][0]["retry"] = json!({"attempts": 0});
        bundle["services"][0]["timeouts"] = json!({"request": request_timeout});
        let traced = TracedGateway::start(bundle, 1.0);
        traced.get("/?key=hunter2", "").await;
        let trace = traced.next_trace().await;
        let failure = exception(&trace.spans[0]);
        assert_eq!(failure.name, name);
        assert!(failure.message.contains(cause), "{failure:?}");
        assert!(!format!("{trace:?}").contains("hunter2"));
    }
}

#[tokio::test]
async fn fails_spans_on_upstream_status_without_exception() {
    // Both statuses fail the span of the attempt, but only 500 fails the server span.
    for (status, server_error) in [(500, Some("500")), (404, None)] {
        let upstream = upstream_with_status(status);
        let traced = TracedGateway::start(proxy_to(upstream.url()), 1.0);
        traced.get("/", "").await;
        let trace = traced.next_trace().await;
        assert_attributes(&trace.spans[0], json!({"error.type": server_error}));
        let server_span_must_fail = server_error.is_some();
        assert_eq!(trace.spans[0].error.is_some(), server_span_must_fail);
        assert!(client_spans(&trace)[0].error.is_some());
        assert!(trace.spans.iter().all(|span| span.exception.is_none()));
    }
}

#[tokio::test]
async fn records_no_exception_for_rejected_client() {
    let upstream = TestUpstream::echo();
    let mut bundle = proxy_to(upstream.url());
    bundle["routes"][0]["plugins"] = json!([{"name": "key-auth"}]);
    let traced = TracedGateway::start(bundle, 1.0);
    assert_eq!(traced.get("/", "").await.status, 401);
    let trace = traced.next_trace().await;
    assert!(trace.spans.iter().all(|span| span.exception.is_none()));
}

#[tokio::test]
async fn records_cause_of_failed_auth_call() {
    let upstream = TestUpstream::echo();
    let closed = ClosedPort::new();
    let mut bundle = proxy_to(upstream.url());
    let config = json!({"address": format!("http://{}/check", closed.addr())});
    bundle["routes"][0]["plugins"] = json!([{"name": "forward-auth", "config": config}]);
    let traced = TracedGateway::start(bundle, 1.0);
    assert_eq!(traced.get("/", "").await.status, 503);
    let trace = traced.next_trace().await;
    for span in [&trace.spans[0], client_spans(&trace)[0]] {
        assert!(exception(span).message.contains("refused"), "{span:#?}");
    }
}

#[tokio::test]
async fn names_unreachable_key_set_in_each_trace() {
    let provider = upstream_with_status(502);
    let mut bundle = proxy_to(provider.url());
    let config = json!({"jwks_uri": provider.url() + "/keys?key=hunter2", "issuer": "shop", "audiences": ["*"]});
    bundle["routes"][0]["plugins"] = json!([{"name": "jwt", "config": config}]);
    let traced = TracedGateway::start(bundle, 1.0);
    // A JWT whose verification needs a key from the provider.
    let parts = [
        r#"{"alg":"RS256","kid":"a"}"#,
        r#"{"iss":"shop","sub":"a","exp":9999999999}"#,
        "signature",
    ];
    let token = parts.map(|part| BASE64URL_NOPAD.encode(part.as_bytes()));
    let header = format!("Authorization: Bearer {}\r\n", token.join("."));
    // The second request causes no fetch of its own.
    for _ in 0..2 {
        assert_eq!(traced.get("/", &header).await.status, 503);
        let trace = traced.next_trace().await;
        let message = &exception(&trace.spans[0]).message;
        assert!(
            message.contains("key set cannot be fetched: status 502"),
            "{message}"
        );
        assert!(!format!("{trace:?}").contains("hunter2"));
    }
}
