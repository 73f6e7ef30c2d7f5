//! Tests of the spans that a gateway gives to its exporter, and of the trace context that upstreams
//! get.
//!
//! The last argument of `TracedGateway::start` is the share of requests that the gateway samples.
//! In a request's trace, `spans[0]` is the server span.

mod failures;
mod sampling;

use super::debug_tokens::token;
use dgate_core::internal::timeline::{Kind, Sampling, Span, Trace, Tracer, Value as Attribute};
use dgate_tests::client::{Conn, DEADLINE, Reply, get, poll_until, send_raw};
use dgate_tests::gateway::{TestGateway, proxy_to};
use dgate_tests::upstream::{RawUpstream, TestUpstream};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

/// The trace ID and the parent span ID that clients send in `traceparent`.
const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
const PARENT: &str = "b7ad6b7169203331";

/// A gateway whose exported traces are collected in memory.
struct TracedGateway {
    gateway: TestGateway,
    traces: Arc<Mutex<Vec<Trace>>>,
}

impl TracedGateway {
    /// Starts a gateway that samples this share of the requests.
    fn start(bundle: Value, ratio: f64) -> Self {
        Self::configured(bundle, json!({}), ratio)
    }

    fn configured(bundle: Value, config: Value, ratio: f64) -> Self {
        let gateway = TestGateway::configured(bundle, config);
        let traces = Arc::default();
        let traced = Self { gateway, traces };
        traced.set_sampling(ratio, true);
        traced
    }

    /// Replaces the tracer with one that samples in this way.
    fn set_sampling(&self, ratio: f64, parent_based: bool) {
        let traces = self.traces.clone();
        let sampling = Sampling {
            ratio,
            parent_based,
        };
        let tracer = Tracer::new(sampling, move |trace| traces.lock().unwrap().push(trace));
        dgate_program::inner_gateway(self.gateway.gateway()).set_tracer(Some(tracer));
    }

    async fn get(&self, target: &str, headers: &str) -> Reply {
        send_raw(self.gateway.addr(), request(target, headers)).await
    }

    /// Sends a request without reading its response.
    async fn start_request(&self, target: &str, headers: &str) -> Conn {
        let mut conn = Conn::open(self.gateway.addr()).await;
        conn.send(request(target, headers)).await;
        conn
    }

    /// Waits for the next exported trace.
    async fn next_trace(&self) -> Trace {
        let has_one = async || !self.traces.lock().unwrap().is_empty();
        poll_until(DEADLINE, "a trace", has_one).await;
        self.traces.lock().unwrap().remove(0)
    }
}

fn request(target: &str, headers: &str) -> String {
    format!("GET {target} HTTP/1.1\r\nHost: shop.test:8080\r\n{headers}\r\n")
}

/// A `traceparent` header line with these flags: `01` is sampled, and `00` is not.
fn traceparent_line(flags: &str) -> String {
    format!("traceparent: 00-{TRACE}-{PARENT}-{flags}\r\n")
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The `traceparent` of a child of this span.
fn child_traceparent(trace: &Trace, span: &Span) -> String {
    format!("00-{}-{}-01", hex(&trace.id), hex(&span.id))
}

fn find_span<'a>(trace: &'a Trace, name: &str) -> &'a Span {
    let found = trace.spans.iter().find(|span| span.name == name);
    found.unwrap_or_else(|| panic!("no span `{name}` in {trace:#?}"))
}

fn client_spans(trace: &Trace) -> Vec<&Span> {
    let is_client = |span: &&Span| span.kind == Kind::Client;
    trace.spans.iter().filter(is_client).collect()
}

/// Asserts that the span has each attribute once, or not at all if its expected value is `null`.
#[track_caller]
fn assert_attributes(span: &Span, expected: Value) {
    for (key, value) in expected.as_object().unwrap() {
        let all = span.attributes.iter().filter(|(known, _)| known == key);
        let found = all.map(|(_, value)| match value {
            Attribute::Text(text) => json!(text),
            Attribute::Int(number) => json!(number),
            Attribute::Bool(flag) => json!(flag),
        });
        let expected = Vec::from_iter((!value.is_null()).then(|| value.clone()));
        assert_eq!(found.collect::<Vec<_>>(), expected, "{key} in {span:#?}");
    }
}

/// A route to `upstream` with the module `shop`. `OTHER` in its source becomes the URL of `other`.
fn with_module(upstream: &TestUpstream, other: &TestUpstream, source: &str) -> Value {
    let source = source.replace("OTHER", &other.url());
    let mut bundle = proxy_to(upstream.url());
    bundle["modules"] =
        json!([{"name": "shop", "source": source, "permissions": {"net": [other.addr()]}}]);
    bundle["routes"][0]["modules"] = json!(["shop"]);
    bundle
}

#[tokio::test]
async fn exports_span_tree_with_conventional_attributes() {
    let upstream = TestUpstream::echo();
    let other = TestUpstream::echo();
    let auth = TestUpstream::echo();
    let source = "export async function requestHandler(ctx) {
        await fetch('OTHER/hook/secret?key=secret');
        return ctx.next();
    }";
    let mut bundle = with_module(&upstream, &other, source);
    bundle["routes"][0]["paths"] = json!(["/carts/**", "/orders/{id}", "/orders/new"]);
    bundle["routes"][0]["plugins"] =
        json!([{"name": "forward-auth", "config": {"address": auth.url() + "/check"}}]);
    let traced = TracedGateway::start(bundle, 0.0);
    let headers = traceparent_line("01")
        + "tracestate: a=1\r\ntracestate: b=2\r\nUser-Agent: curl/8\r\nAuthorization: secret\r\n";
    let reply = traced.get("/orders/7?key=secret", &headers).await;
    let trace = traced.next_trace().await;
    assert_continues_trace_of_client(&trace);
    assert_server_span_describes_request(&trace, &reply);
    assert_has_no_secret(&trace);
    assert_each_call_has_client_span(&trace, &auth, &other, &upstream);
}

fn assert_continues_trace_of_client(trace: &Trace) {
    assert_eq!(hex(&trace.id), TRACE);
    assert_eq!(hex(&trace.spans[0].parent.unwrap()), PARENT);
    assert_eq!(trace.state.as_deref(), Some("a=1,b=2"));
}

fn assert_server_span_describes_request(trace: &Trace, reply: &Reply) {
    let root = &trace.spans[0];
    assert_eq!((&*root.name, root.kind), ("GET /orders/{id}", Kind::Server));
    let attributes = json!({
        "http.request.method": "GET", "http.route": "/orders/{id}", "url.path": "/orders/7", "url.scheme": "http",
        "server.address": "shop.test", "server.port": 8080, "client.address": "127.0.0.1", "user_agent.original": "curl/8",
        "network.protocol.version": "1.1", "http.response.status_code": 200, "error.type": null,
        "http.response.body.size": reply.body.len(), "dgate.route": "all", "dgate.service": "svc",
    });
    assert_attributes(root, attributes);
}

fn assert_has_no_secret(trace: &Trace) {
    assert!(!format!("{trace:?}").contains("secret"), "{trace:#?}");
}

fn assert_each_call_has_client_span(
    trace: &Trace,
    auth: &TestUpstream,
    other: &TestUpstream,
    upstream: &TestUpstream,
) {
    let root = &trace.spans[0];
    let plugin = find_span(trace, "plugin forward-auth request");
    let module = find_span(trace, "module shop handler");
    assert_eq!([plugin.parent, module.parent], [Some(root.id); 2]);
    // Each server that was called, with the span that called it.
    let calls = [(auth, plugin), (other, module), (upstream, module)];
    assert_eq!(client_spans(trace).len(), calls.len());
    for (span, (server, caller)) in client_spans(trace).into_iter().zip(calls) {
        let received = &server.requests()[0];
        assert_eq!(
            received.header("traceparent"),
            Some(&*child_traceparent(trace, span))
        );
        assert!(received.header("tracestate").unwrap().starts_with("a=1"));
        assert_eq!(span.parent, Some(caller.id));
        let times = [root.start, caller.start, span.start, span.end, root.end];
        assert!(times.is_sorted(), "{times:?}");
        let attributes = json!({
            "url.full": server.url(), "server.address": "127.0.0.1", "server.port": server.addr().port(),
            "http.response.status_code": 200, "http.request.resend_count": null,
        });
        assert_attributes(span, attributes);
    }
}

#[tokio::test]
async fn names_span_after_matched_pattern() {
    let upstream = TestUpstream::echo();
    let mut bundle = proxy_to(upstream.url());
    bundle["routes"][0]["paths"] = json!([
        "/carts",
        "~^/orders/[0-9]+$",
        "/f/{name}.png",
        "/f/{name}.css"
    ]);
    bundle["routes"][0]["trailing_slash"] = "ignore".into();
    let traced = TracedGateway::start(bundle, 1.0);
    for (path, pattern) in [
        ("/orders/7", "~^/orders/[0-9]+$"),
        ("/f/a.css", "/f/{name}.css"),
        ("/c%61rts", "/carts"),
        ("/carts/", "/carts"),
    ] {
        assert_eq!(traced.get(path, "").await.status, 200);
        let root = &traced.next_trace().await.spans[0];
        assert_eq!(root.name, format!("GET {pattern}"));
        assert_attributes(root, json!({"http.route": pattern, "dgate.route": "all"}));
    }
}

#[tokio::test]
async fn creates_span_for_each_retry() {
    let count = AtomicUsize::new(0);
    let upstream = TestUpstream::with(move |_| {
        let is_first_attempt = count.fetch_add(1, Relaxed) == 0;
        let status = if is_first_attempt { 503 } else { 404 };
        async move { http::Response::builder().status(status).body("").unwrap() }
    });
    let mut bundle = proxy_to(upstream.url());
    bundle["services"][0]["retry"] = json!({"attempts": 1});
    let traced = TracedGateway::start(bundle, 1.0);
    assert_eq!(traced.get("/", "").await.status, 404);
    let trace = traced.next_trace().await;
    let root = &trace.spans[0];
    let attempts = client_spans(&trace);
    assert_eq!(attempts.len(), 2);
    for (span, received) in attempts.iter().zip(upstream.requests()) {
        let sent: Vec<_> = received.headers.get_all("traceparent").iter().collect();
        assert_eq!(sent, [&child_traceparent(&trace, span)]);
        assert_eq!(span.parent, Some(root.id));
    }
    assert_attributes(attempts[0], json!({"error.type": "503"}));
    let second = json!({"error.type": "404", "http.request.resend_count": 1});
    assert_attributes(attempts[1], second);
    assert_eq!(root.error, None, "a 4xx status is not a server error");
    assert_eq!(root.parent, None, "a new trace has no parent");
}

#[tokio::test]
async fn records_error_type_in_spans() {
    // The upstream disconnects during the body for `/half`, and otherwise before the head.
    let upstream = RawUpstream::start(|mut conn| async move {
        if conn.read_head().await?.contains("/half") {
            conn.write("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nabc")
                .await?;
        }
        conn.close().await
    });
    let mut bundle = proxy_to(upstream.url());
    bundle["services"][0]["retry"] = json!({"attempts": 0});
    bundle["routes"][0]["paths"] = json!(["/api/**"]);
    let traced = TracedGateway::start(bundle, 1.0);
    traced.get("/api/reset", "").await;
    let trace = traced.next_trace().await;
    assert_eq!(trace.spans.len(), 2);
    for span in &trace.spans {
        assert_attributes(span, json!({"error.type": "upstream_reset"}));
        assert!(span.error.as_ref().unwrap().contains("closed"));
    }

    // A reset during the body has the same type, although the status was 200.
    let mut conn = Conn::open(traced.gateway.addr()).await;
    conn.send(request("/api/half", "")).await;
    assert!(conn.try_response().await.is_err());
    let broken = json!({"error.type": "upstream_reset", "http.response.status_code": 200});
    assert_attributes(&traced.next_trace().await.spans[0], broken);
}

#[tokio::test]
async fn limits_client_controlled_span_values() {
    let upstream = TestUpstream::echo();
    let mut bundle = proxy_to(upstream.url());
    // The request below matches no route.
    bundle["routes"][0]["paths"] = json!(["/api/**"]);
    let traced = TracedGateway::start(bundle, 1.0);

    let path = "x".repeat(3000);
    let agent = "ü".repeat(300);
    let oversized_request =
        format!("BREW /{path} HTTP/1.1\r\nHost: h\r\nUser-Agent: a{agent}\r\n\r\n");
    send_raw(traced.gateway.addr(), oversized_request).await;
    let root = &traced.next_trace().await.spans[0];

    // An unknown method does not become the span's name.
    assert_eq!((&*root.name, &root.error), ("HTTP", &None));
    // Values are cut to 256 bytes, or to 255 if the limit would split a `ü`.
    let attributes = json!({
        "http.request.method": "_OTHER", "http.request.method_original": "BREW", "http.route": null,
        "url.path": format!("/{}", &path[..255]), "user_agent.original": format!("a{}", &agent[..254]),
        "http.response.status_code": 404, "dgate.error.kind": "no_route",
    });
    assert_attributes(root, attributes);
}

/// Sends a part of a body for `/stream`, switches protocols for `/socket`, and then stays silent.
fn stalling_upstream() -> RawUpstream {
    RawUpstream::start(|mut conn| async move {
        let head = conn.read_head().await?;
        if head.contains("/stream") {
            conn.write("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nabc")
                .await?;
        } else if head.contains("/socket") {
            conn.write("HTTP/1.1 101 OK\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n")
                .await?;
        }
        conn.hold().await
    })
}

#[tokio::test]
async fn keeps_span_open_during_body_until_disconnect() {
    let upstream = stalling_upstream();
    let traced = TracedGateway::start(proxy_to(upstream.url()), 1.0);
    let mut conn = traced.start_request("/stream", "").await;
    conn.read_head().await;
    conn.read_exact(3).await;
    assert!(traced.traces.lock().unwrap().is_empty());
    conn.reset();
    let disconnected =
        json!({"dgate.error.kind": "client_closed", "http.response.status_code": 200});
    assert_attributes(&traced.next_trace().await.spans[0], disconnected);
}

#[tokio::test]
async fn cancels_attempt_span_on_disconnect_before_response() {
    let upstream = stalling_upstream();
    let traced = TracedGateway::start(proxy_to(upstream.url()), 1.0);

    let conn = traced.start_request("/silent", "").await;
    poll_until(DEADLINE, "the attempt", async || {
        upstream.connections() == 1
    })
    .await;
    conn.reset();
    let mut trace = traced.next_trace().await;
    // The span of the attempt may be exported separately.
    if trace.spans.len() == 1 {
        trace.spans.extend(traced.next_trace().await.spans);
    }
    let disconnected =
        json!({"dgate.error.kind": "client_closed", "http.response.status_code": null});
    assert_attributes(&trace.spans[0], disconnected);
    assert_attributes(&trace.spans[1], json!({"dgate.cancelled": true}));
}

#[tokio::test]
async fn ends_span_of_websocket_after_handshake() {
    let upstream = stalling_upstream();
    let traced = TracedGateway::start(proxy_to(upstream.url()), 1.0);

    // A WebSocket may stay open for days.
    let mut conn = traced
        .start_request("/socket", "Connection: upgrade\r\nUpgrade: websocket\r\n")
        .await;
    assert_eq!(conn.read_head().await.status, 101);
    let switched = json!({"http.response.status_code": 101, "dgate.error.kind": null});
    assert_attributes(&traced.next_trace().await.spans[0], switched);
}

#[tokio::test]
async fn starts_new_trace_for_invalid_traceparent() {
    let upstream = TestUpstream::echo();
    let traced = TracedGateway::start(proxy_to(upstream.url()), 1.0);
    // A zero trace ID, a zero parent ID, upper case, a forbidden version, an extra field, garbage,
    // and an empty value.
    for invalid in [
        format!("00-{}-{PARENT}-01", "0".repeat(32)),
        format!("00-{TRACE}-{}-01", "0".repeat(16)),
        format!("00-{}-{PARENT}-01", TRACE.to_uppercase()),
        format!("ff-{TRACE}-{PARENT}-01"),
        format!("00-{TRACE}-{PARENT}-01-more"),
        "ü".repeat(40),
        String::new(),
    ] {
        let headers = format!("traceparent: {invalid}\r\ntracestate: a=1\r\n");
        assert_eq!(traced.get("/", &headers).await.status, 200);
        let trace = traced.next_trace().await;
        let received = upstream.requests().pop().unwrap();
        assert_eq!((trace.spans[0].parent, &trace.state), (None, &None));
        assert_ne!(hex(&trace.id), TRACE);
        assert_eq!(
            received.headers["traceparent"],
            child_traceparent(&trace, &trace.spans[1])
        );
        assert_eq!(received.header("tracestate"), None);
    }
}

#[tokio::test]
async fn continues_trace_of_later_traceparent_version() {
    let upstream = TestUpstream::echo();
    let traced = TracedGateway::start(proxy_to(upstream.url()), 1.0);

    // Version `01`, with unknown flags and an extra field.
    let later = format!("traceparent: 01-{TRACE}-{PARENT}-f9-more\r\n");
    traced.get("/", &later).await;
    let trace = traced.next_trace().await;
    let received = upstream.requests().pop().unwrap();
    assert_eq!(hex(&trace.id), TRACE);
    assert_eq!(
        received.headers["traceparent"],
        child_traceparent(&trace, &trace.spans[1])
    );
}

#[tokio::test]
async fn keeps_context_of_unsampled_request() {
    let upstream = TestUpstream::echo();
    let other = TestUpstream::echo();
    let source = "export async function requestModifier() { await fetch('OTHER'); }";
    let traced = TracedGateway::start(with_module(&upstream, &other, source), 1.0);
    let assert_context_passes = async |flags: &str, is_fetch_traced: bool| {
        let headers = traceparent_line(flags) + "tracestate: a=1\r\n";
        traced.get("/", &headers).await;
        let sent = format!("00-{TRACE}-{PARENT}-{flags}");
        for (server, has_context) in [(&upstream, true), (&other, is_fetch_traced)] {
            let received = server.requests().pop().unwrap();
            assert_eq!(
                received.header("traceparent"),
                has_context.then_some(&*sent)
            );
            assert_eq!(received.header("tracestate"), has_context.then_some("a=1"));
        }
    };
    // The client has not sampled the request.
    assert_context_passes("00", true).await;
    // The client has sampled it, but the gateway's own ratio of 0 decides.
    traced.set_sampling(0.0, false);
    assert_context_passes("01", true).await;
    // Without a tracer, the upstream still gets the context, but `fetch` does not.
    dgate_program::inner_gateway(traced.gateway.gateway()).set_tracer(None);
    assert_context_passes("01", false).await;

    assert_exported_nothing_before_debug_token(&traced).await;
}

/// A debug token always produces a trace, so it must be the first one exported.
async fn assert_exported_nothing_before_debug_token(traced: &TracedGateway) {
    traced.set_sampling(0.0, true);
    let token = token(traced.gateway.admin_addr()).await;
    let headers = format!("{}x-dgate-debug: {token}\r\n", traceparent_line("00"));
    traced.get("/debugged", &headers).await;
    let trace = traced.next_trace().await;
    assert_attributes(&trace.spans[0], json!({"url.path": "/debugged"}));
    assert!(!format!("{trace:?}").contains(&token));
}

fn by_ratio(ratio: f64) -> Sampling {
    Sampling {
        ratio,
        parent_based: false,
    }
}

fn by_parent_or_ratio(ratio: f64) -> Sampling {
    Sampling {
        ratio,
        parent_based: true,
    }
}

/// Returns how many of `requests` requests are sampled. `header` gives each request's header from
/// the request's number.
fn count_sampled(
    sampling: Sampling,
    requests: u64,
    header: impl Fn(u64) -> (&'static str, String),
) -> usize {
    use dgate_core::layer::trace::{Record, begin_recorded};
    let count = Arc::new(AtomicUsize::new(0));
    let counter = count.clone();
    let tracer = Tracer::new(sampling, move |_| _ = counter.fetch_add(1, Relaxed));
    for (name, value) in (1..=requests).map(header) {
        let request = http::Request::get("/").header(name, value);
        let mut request = request.body(dgate_core::Body::empty()).unwrap();
        // `false`: the request has no debug token.
        let ctx = begin_recorded(&mut request, Default::default(), Some(&tracer), false);
        // Ends the request, which exports its trace if it is sampled.
        drop(Record::new(ctx, &request));
    }
    count.load(Relaxed)
}

#[test]
fn keeps_sample_rate_for_sequential_ids() {
    let count = count_sampled(by_ratio(0.1), 5000, |n| {
        ("x-request-id", format!("{n:032x}"))
    });
    assert!((400..600).contains(&count), "{count}");
}

#[test]
fn limits_rate_of_traces_forced_by_clients() {
    let started = std::time::Instant::now();
    let sampled_traceparent = |_| ("traceparent", format!("00-{TRACE}-{PARENT}-01"));
    let count = count_sampled(by_parent_or_ratio(0.0), 10_000, sampled_traceparent);

    // Clients can force at most 1000 traces per second.
    let max_count = (started.elapsed().as_secs() as usize + 2) * 1000;
    assert!((1000..=max_count).contains(&count), "{count}");
}

#[test]
fn traces_all_flagged_requests_at_full_sample_rate() {
    let sampled_traceparent = |_| ("traceparent", format!("00-{TRACE}-{PARENT}-01"));
    assert_eq!(
        count_sampled(by_parent_or_ratio(1.0), 2500, sampled_traceparent),
        2500
    );
}

#[test]
fn keeps_sample_rate_for_repeated_request_id() {
    // The request id becomes the trace id.
    let count = count_sampled(by_parent_or_ratio(0.5), 1000, |_| {
        ("x-request-id", TRACE.to_owned())
    });
    assert!((350..650).contains(&count), "{count}");
}

#[tokio::test]
async fn continues_trace_in_mirrored_request() {
    let upstream = TestUpstream::echo();
    let mirror = TestUpstream::echo();
    let mut bundle = proxy_to(upstream.url());
    let copy = json!({"name": "copy", "urls": [mirror.url()]});
    bundle["services"].as_array_mut().unwrap().push(copy);
    bundle["routes"][0]["plugins"] = json!([
        {"name": "cache", "config": {"ttl": "5m"}},
        {"name": "mirror", "config": {"service": "copy"}},
    ]);
    let traced = TracedGateway::start(bundle, 1.0);
    get(traced.gateway.addr(), "/").await;
    let trace = traced.next_trace().await;
    poll_until(DEADLINE, "the copy", async || mirror.requests().len() == 1).await;
    let copied = &mirror.requests()[0];
    assert_eq!(
        copied.headers["traceparent"],
        child_traceparent(&trace, &trace.spans[0])
    );
    assert_eq!(client_spans(&trace).len(), 1, "the mirror has no span");
}

#[tokio::test]
async fn creates_no_attempt_span_for_cache_hit() {
    let upstream = TestUpstream::echo();
    let mut bundle = proxy_to(upstream.url());
    bundle["routes"][0]["plugins"] = json!([{"name": "cache", "config": {"ttl": "5m"}}]);
    let traced = TracedGateway::start(bundle, 1.0);
    get(traced.gateway.addr(), "/").await;
    let _miss = traced.next_trace().await;

    get(traced.gateway.addr(), "/").await;
    let hit = traced.next_trace().await;
    let names: Vec<_> = hit.spans.iter().map(|span| &span.name).collect();
    let expected = ["GET /**", "plugin cache request", "plugin cache handler"];
    assert_eq!(names, expected);
}

#[tokio::test]
async fn exports_span_of_background_fetch_separately() {
    // The fetch cannot finish until the request's own spans have been exported.
    let gate = Arc::new(tokio::sync::Notify::new());
    let waiting = gate.clone();
    let other = TestUpstream::with(move |_| {
        let waiting = waiting.clone();
        async move {
            waiting.notified().await;
            http::Response::new("")
        }
    });
    let upstream = TestUpstream::echo();
    let source = "export function requestModifier(ctx) {
        ctx.waitUntil(fetch('OTHER'));
    }";
    let traced = TracedGateway::start(with_module(&upstream, &other, source), 1.0);
    traced.get("/", "").await;
    let first = traced.next_trace().await;
    gate.notify_one();
    let later = traced.next_trace().await;
    assert_eq!((later.id, later.spans.len()), (first.id, 1));
    let module = find_span(&first, "module shop request");
    assert_eq!(later.spans[0].parent, Some(module.id));
}

#[tokio::test]
async fn lets_hook_remove_trace_context() {
    let upstream = TestUpstream::echo();
    let source =
        "export function requestModifier(ctx) { ctx.request.headers.delete('traceparent'); }";
    let traced = TracedGateway::start(with_module(&upstream, &upstream, source), 1.0);
    traced.get("/", "").await;
    assert_eq!(upstream.requests()[0].header("traceparent"), None);
}

#[tokio::test]
async fn limits_spans_per_request() {
    let upstream = TestUpstream::echo();
    let other = TestUpstream::echo();
    let source = "export async function requestModifier() { for (let i = 0; i < 45; i++) await fetch('OTHER'); }";
    let mut bundle = with_module(&upstream, &other, source);
    let mut module = bundle["modules"][0].take();
    module["limits"] = json!({"cpu": "5s", "wall": "20s"});
    let names = ["a", "b", "c"];
    let modules = names.map(|name| {
        module["name"] = name.into();
        module.clone()
    });
    bundle["modules"] = json!(modules);
    bundle["routes"][0]["modules"] = json!(names);
    let traced = TracedGateway::start(bundle, 1.0);
    assert_eq!(traced.get("/", "").await.status, 200);
    let trace = traced.next_trace().await;

    // The root and 128 children are kept. Each module has a hook and 45 fetches, and there is one
    // attempt.
    assert_eq!((trace.spans.len(), trace.dropped), (129, 3 * 46 + 1 - 128));
    // The attempt's span was dropped, so the upstream gets the root as its parent.
    let received = &upstream.requests()[0];
    assert_eq!(
        received.headers["traceparent"],
        child_traceparent(&trace, &trace.spans[0])
    );
}
