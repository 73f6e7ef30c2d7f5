//! Tests of a route's `trace_sample`, and of `proxy.trace_context_from`, which makes a gateway
//! ignore the trace context of its clients.
//!
//! The last argument of `TracedGateway::start` is the share of requests that the gateway samples.

use super::super::debug_tokens::token;
use super::{
    PARENT, TRACE, TracedGateway, assert_attributes, child_traceparent, client_spans, hex,
    traceparent_line, with_module,
};
use dgate_core::exchange::Client;
use dgate_core::internal::timeline::{Sampling, Tracer};
use dgate_core::layer::trace::{Record, begin_recorded, sample_by_route};
use dgate_tests::gateway::{TestGateway, proxy_to};
use dgate_tests::process::Process;
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Adds a copy of the route for `/own`, with its own `trace_sample`. Other paths, such as
/// `/usual`, keep the gateway's sample rate.
fn with_sampled_route(mut bundle: Value, share: &str) -> Value {
    let mut route = bundle["routes"][0].clone();
    route["name"] = "own".into();
    route["paths"] = json!(["/own", "/own/{id}"]);
    route["trace_sample"] = share.into();
    bundle["routes"].as_array_mut().unwrap().push(route);
    bundle
}

/// The `traceparent` of the upstream's last request. It ends with `-00` if it is not sampled.
fn last_traceparent(upstream: &TestUpstream) -> String {
    let received = upstream.requests().pop().unwrap();
    received.header("traceparent").unwrap().to_owned()
}

/// Writes a route with this `trace_sample`, and returns the text of the Admin API's response.
async fn put_sampled_route(gateway: &TestGateway, share: &str) -> String {
    let route = json!({"paths": ["/own"], "service": "svc", "trace_sample": share});
    let path = "/api/v1/route/default/own";
    gateway.admin("PUT", path, Some(route)).await.text()
}

/// Sets `trace_context_from` and `trusted_proxies`.
fn context_from(from: &str, proxies: &[&str]) -> Value {
    json!({"proxy": {"trace_context_from": from, "trusted_proxies": proxies}})
}

#[tokio::test]
async fn passes_context_through_untraced_route() {
    let upstream = TestUpstream::echo();
    let other = TestUpstream::echo();
    let source = "export async function requestModifier() { await fetch('OTHER'); }";
    let bundle = with_sampled_route(with_module(&upstream, &other, source), "0%");
    let traced = TracedGateway::start(bundle, 1.0);

    // Without a context from the client, both servers get the same new, unsampled one.
    traced.get("/own", "").await;
    assert!(last_traceparent(&upstream).ends_with("-00"));
    assert_eq!(last_traceparent(&other), last_traceparent(&upstream));

    // The client's context is forwarded unchanged.
    traced.get("/own", &traceparent_line("01")).await;
    for server in [&upstream, &other] {
        assert_eq!(last_traceparent(server), format!("00-{TRACE}-{PARENT}-01"));
    }

    // The requests above were not traced, so this one is the first to be exported.
    traced.get("/usual", "").await;
    assert_attributes(
        &traced.next_trace().await.spans[0],
        json!({"url.path": "/usual"}),
    );
    assert!(traced.traces.lock().unwrap().is_empty());
}

#[tokio::test]
async fn lets_route_force_tracing() {
    let upstream = TestUpstream::echo();
    let traced = TracedGateway::start(with_sampled_route(proxy_to(upstream.url()), "100%"), 0.0);
    for parent_based in [true, false] {
        traced.set_sampling(0.0, parent_based);
        // This request is not sampled, so the next trace is that of `/own/7`.
        traced.get("/usual", "").await;
        let headers = traceparent_line("00") + "tracestate: a=1\r\n";
        traced.get("/own/7", &headers).await;
        let trace = traced.next_trace().await;
        assert_eq!(trace.spans[0].name, "GET /own/{id}");
        assert_eq!(hex(&trace.spans[0].parent.unwrap()), PARENT);
        assert_eq!(trace.state.as_deref(), Some("a=1"));
        assert_eq!(
            last_traceparent(&upstream),
            child_traceparent(&trace, client_spans(&trace)[0])
        );
    }
}

#[tokio::test]
async fn traces_debug_token_on_untraced_route() {
    let upstream = TestUpstream::echo();
    let traced = TracedGateway::start(with_sampled_route(proxy_to(upstream.url()), "0%"), 0.0);
    let token = token(traced.gateway.admin_addr()).await;
    let header = format!("x-dgate-debug: {token}\r\n");
    let reply = traced.get("/own", &header).await;
    assert!(reply.header("server-timing").is_some());
    assert_attributes(
        &traced.next_trace().await.spans[0],
        json!({"dgate.route": "own"}),
    );
}

#[test]
fn keeps_route_sample_rate_for_sequential_ids() {
    for parent_based in [true, false] {
        // The route's rate decides how many of 2000 requests are traced, not the gateway's 0.5.
        for (share, expected) in [
            (0.0, 0..=0),
            (0.1, 100..=300),
            (0.9, 1700..=1900),
            (1.0, 2000..=2000),
        ] {
            let count = Arc::new(AtomicUsize::new(0));
            let counter = count.clone();
            let sampling = Sampling {
                ratio: 0.5,
                parent_based,
            };
            let tracer = Tracer::new(sampling, move |_| _ = counter.fetch_add(1, Relaxed));
            for id in 1..=2000 {
                let header = format!("00-{id:032x}-{PARENT}-01");
                let request = http::Request::get("/").header("traceparent", header);
                let mut request = request.body(dgate_core::Body::empty()).unwrap();
                // `false`: the request has no debug token.
                let ctx = begin_recorded(&mut request, Client::default(), Some(&tracer), false);
                sample_by_route(&ctx, &mut request, &tracer, share);
                drop(Record::new(ctx, &request));
            }
            let count = count.load(Relaxed);
            assert!(expected.contains(&count), "{share}: {count}");
        }
    }
}

#[tokio::test]
async fn rejects_invalid_sample_rate() {
    let gateway = TestGateway::start(proxy_to("http://127.0.0.1:1"));

    assert!(
        put_sampled_route(&gateway, "101%")
            .await
            .contains("at most 100%")
    );
    assert!(
        put_sampled_route(&gateway, "none")
            .await
            .contains("percentage")
    );
}

#[tokio::test]
async fn warns_about_sample_rate_without_export() {
    let bundle = proxy_to("http://127.0.0.1:1");
    let gateway = TestGateway::start(bundle.clone());

    assert!(
        put_sampled_route(&gateway, "5%")
            .await
            .contains("exports no traces")
    );

    let collector = TestUpstream::echo();
    let telemetry = json!({"otlp": {"endpoint": collector.url()}});
    let exporting = Process::start(json!({"telemetry": telemetry, "resources": bundle}));
    let route = json!({"paths": ["/own"], "service": "svc", "trace_sample": "5%"});
    let response = exporting
        .call_api("PUT", "route/default/own", Some(route))
        .await;
    assert_eq!(response.status, 201);
    assert!(!response.text().contains("exports no traces"));
}

#[tokio::test]
async fn ignores_sampled_flag_of_untrusted_client() {
    let upstream = TestUpstream::echo();
    let bundle = with_sampled_route(proxy_to(upstream.url()), "100%");
    let traced = TracedGateway::configured(bundle, context_from("none", &["127.0.0.1"]), 0.0);
    traced.get("/forced", &traceparent_line("01")).await;
    let sent = last_traceparent(&upstream);
    assert!(sent.ends_with("-00") && !sent.contains(TRACE), "{sent}");
    // This route is always traced. Its trace is the first one, so `/forced` was not exported.
    traced.get("/own", "").await;
    assert_attributes(
        &traced.next_trace().await.spans[0],
        json!({"url.path": "/own"}),
    );
}

#[tokio::test]
async fn replaces_trace_context_of_untrusted_client() {
    let upstream = TestUpstream::echo();
    let traced =
        TracedGateway::configured(proxy_to(upstream.url()), context_from("none", &[]), 1.0);
    // The client must not choose the trace ID through `x-request-id` either.
    let headers = format!("{}x-request-id: {TRACE}\r\n", traceparent_line("00"));
    traced.get("/", &headers).await;
    let trace = traced.next_trace().await;
    assert_ne!(hex(&trace.id), TRACE);
    assert_eq!(trace.spans[0].parent, None);
    assert_eq!(
        last_traceparent(&upstream),
        child_traceparent(&trace, client_spans(&trace)[0])
    );
    // The client's context remains as a link.
    let link = trace.spans[0].link.unwrap();
    assert_eq!([hex(&link.trace_id), hex(&link.span_id)], [TRACE, PARENT]);
}

#[tokio::test]
async fn removes_context_of_untrusted_client_without_export() {
    let upstream = TestUpstream::echo();
    let config = context_from("trusted_proxies", &["10.0.0.0/8"]);
    let traced = TracedGateway::configured(proxy_to(upstream.url()), config, 0.0);
    dgate_program::inner_gateway(traced.gateway.gateway()).set_tracer(None);
    let headers = traceparent_line("01")
        + "tracestate: a=1\r\nbaggage: b=2\r\nx-b3-sampled: 1\r\nuberctx-a: 1\r\n";
    // Each header is sent twice, and both copies must be removed.
    traced.get("/", &headers.repeat(2)).await;
    let received = upstream.requests().pop().unwrap();
    assert_eq!(received.headers.get_all("traceparent").iter().count(), 1);
    assert!(!last_traceparent(&upstream).contains(TRACE));
    for name in ["tracestate", "baggage", "x-b3-sampled", "uberctx-a"] {
        assert_eq!(received.header(name), None, "{name}");
    }
}

#[tokio::test]
async fn keeps_context_of_trusted_clients() {
    // The client is a trusted proxy, or all clients are trusted by default.
    for config in [context_from("trusted_proxies", &["127.0.0.1"]), json!({})] {
        let upstream = TestUpstream::echo();
        let traced = TracedGateway::configured(proxy_to(upstream.url()), config, 1.0);
        // The client has not sampled this request, so the next trace is that of `/`.
        traced.get("/hidden", &traceparent_line("00")).await;
        traced
            .get("/", &(traceparent_line("01") + "baggage: b=2\r\n"))
            .await;
        let trace = traced.next_trace().await;
        assert_eq!(hex(&trace.id), TRACE);
        assert_attributes(&trace.spans[0], json!({"url.path": "/"}));
        assert_eq!(trace.spans[0].link, None);
        assert_eq!(upstream.requests()[1].header("baggage"), Some("b=2"));
    }
}
