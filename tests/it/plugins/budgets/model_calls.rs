//! Tests of model calls that could bypass a budget without being counted.

use super::{provider, token_usage};
use dgate_tests::client::{Conn, Reply, get};
use dgate_tests::gateway::{call, proxy_to};
use dgate_tests::process::Process;
use dgate_tests::upstream::{RawUpstream, RecordedRequest, TestUpstream};
use serde_json::{Value, json};

/// A service with a budget of 150 tokens, which admits two [`chat`] calls. `module` is the source
/// of an optional module on the route.
fn budget_bundle(url: &str, module: Option<&str>) -> Value {
    let budget = json!({"count": "tokens", "limit": 150, "window": "30d", "by": "global"});
    let mut resources = proxy_to(url);
    resources["services"][0]["plugins"] =
        json!([token_usage(), {"name": "rate-limit", "config": budget}]);
    if let Some(source) = module {
        resources["modules"] = json!([{"name": "m", "source": source}]);
        resources["routes"][0]["modules"] = json!(["m"]);
    }
    resources
}

fn start(resources: Value) -> Process {
    Process::start(json!({"log": {"format": "text"}, "resources": resources}))
}

/// Sends a chat request whose prompt has 100 tokens, both by the gateway's estimate and according
/// to [`provider`].
async fn chat(process: &Process, method: &str) -> Reply {
    let body = (method == "POST").then(|| json!({"model": "m", "prompt": "x".repeat(399)}));
    call(
        process.addr(),
        method,
        "/v1/completions",
        &[("tokens", "100")],
        body,
    )
    .await
}

/// Asserts the number of model calls that the metrics show with this `accuracy`.
async fn assert_call_metric(process: &Process, accuracy: &str, calls: u64) {
    let metrics = get(process.admin_addr(), "/metrics").await.text();
    assert!(
        metrics.contains(&format!("accuracy=\"{accuracy}\"}} {calls}\n")),
        "{metrics}"
    );
}

#[tokio::test]
async fn counts_module_call_once() {
    let source = r#"export async function requestHandler(ctx) {
      const response = await ctx.next(new Request(ctx.request, { method: "POST", body: "{}" }));
      if (!response.ok) return response;
      const answer = await response.json();
      return ctx.request.method === "POST" ? Response.json(answer) : new Response("a summary");
    }"#;
    let provider = provider();
    let process = start(budget_bundle(&provider.url(), Some(source)));

    // Each request makes one call of 100 tokens, whether the module returns the usage (POST) or not
    // (GET).
    for (method, expected) in [("POST", 200), ("GET", 200), ("GET", 429)] {
        assert_eq!(chat(&process, method).await.status, expected);
    }
    assert_eq!(provider.requests().len(), 2);
    assert_call_metric(&process, "exact", 2).await;
    assert_call_metric(&process, "estimated", 0).await;
}

#[tokio::test]
async fn blocks_only_model_calls_when_exhausted() {
    let provider = provider();
    let process = start(budget_bundle(&provider.url(), None));
    for expected in [200, 200, 429] {
        assert_eq!(chat(&process, "POST").await.status, expected);
    }

    // The budget is now exhausted, but endpoints that call no model stay available.
    for (path, expected) in [
        ("/v1/messages/count_tokens", 200),
        ("/v1/responses/input_tokens", 200),
        ("/v1beta/models/m:countTokens", 200),
        ("/v1/moderations", 200),
        ("/v1/files", 200),
        ("/api/show", 200),
        ("/tickets/mcp/", 200),
        // A model call cannot pass as a free endpoint through its query or an escaped `?`.
        ("/v1/messages?path=/count_tokens", 429),
        ("/v1/messages%3F/count_tokens", 429),
        // This endpoint runs a model at some providers, such as Mistral.
        ("/v1/conversations", 429),
    ] {
        let body = Some(json!({"model": "m"}));
        let reply = call(process.addr(), "POST", path, &[], body).await;
        assert_eq!(reply.status, expected, "{path}");
    }
}

#[tokio::test]
async fn limits_model_call_that_module_makes_for_exempt_path() {
    let source = r#"export function requestHandler(ctx) {
      return ctx.next(new Request(new URL("/v1/completions", ctx.url), ctx.request));
    }"#;
    let provider = provider();
    let process = start(budget_bundle(&provider.url(), Some(source)));

    // `/mcp` itself calls no model, but the module turns each request into a model call.
    for expected in [200, 200, 429] {
        let headers = [("tokens", "100")];
        let reply = call(process.addr(), "POST", "/mcp", &headers, Some(json!({}))).await;
        assert_eq!(reply.status, expected);
    }
}

#[tokio::test]
async fn ends_module_loop_when_exhausted() {
    let source = r#"export async function requestHandler(ctx) {
      for (let call = 0; call < 5; call++) {
        const response = await ctx.next(new Request(ctx.request, { method: "POST", body: "{}" }));
        if (!response.ok) return response;
        await response.json();
      }
      return new Response("done");
    }"#;
    let provider = provider();
    let process = start(budget_bundle(&provider.url(), Some(source)));

    // The module attempts five calls, but two of 100 tokens exhaust the budget of 150.
    assert_eq!(chat(&process, "GET").await.status, 429);
    assert_eq!(provider.requests().len(), 2);
}

#[tokio::test]
async fn counts_unread_response_exactly() {
    let source = r#"export async function requestHandler(ctx) {
      const response = await ctx.next(new Request(ctx.request, { method: "POST", body: "{}" }));
      await response.body.cancel();
      return new Response("done");
    }"#;
    let provider = provider();
    let process = start(budget_bundle(&provider.url(), Some(source)));
    assert_eq!(chat(&process, "GET").await.text(), "done");
    process.wait_for_line("dgate::access");
    assert_call_metric(&process, "exact", 1).await;
}

#[tokio::test]
async fn takes_usage_from_last_event_of_stream() {
    let provider = TestUpstream::with(|_: RecordedRequest| async {
        let last = json!({
            "candidates": [{"finishReason": "STOP"}],
            "usageMetadata": {"promptTokenCount": 100, "cachedContentTokenCount": 80, "candidatesTokenCount": 5},
        });
        let first = json!({"usageMetadata": {"promptTokenCount": 100}});
        let response = http::Response::builder().header("content-type", "text/event-stream");
        response
            .body(format!("data: {first}\n\ndata: {last}\n\n"))
            .unwrap()
    });
    let process = start(budget_bundle(&provider.url(), None));
    assert_eq!(chat(&process, "POST").await.status, 200);

    // Only the last event says that 80 of the 100 prompt tokens were cached.
    let record = process.wait_for_line("dgate::access");
    assert!(
        record.contains("tokens.input=20 ") && !record.contains("estimated"),
        "{record}"
    );
}

/// A 504 comes from a proxy in front of the model, so the provider may still bill the call. The
/// response has no usage, so each call is charged the 100 estimated tokens of its prompt.
#[tokio::test]
async fn charges_and_reports_estimate_for_gateway_timeout_of_provider() {
    let provider = TestUpstream::with(|_: RecordedRequest| {
        std::future::ready(
            http::Response::builder()
                .status(504)
                .body(String::new())
                .unwrap(),
        )
    });
    let process = start(budget_bundle(&provider.url(), None));
    for expected in [504, 504, 429] {
        assert_eq!(chat(&process, "POST").await.status, expected);
    }

    // Both access records are marked, but the explanation is logged only once.
    process.wait_for_line("status=429");
    let log = process.output();
    assert_eq!(log.matches("tokens.estimated=true").count(), 2, "{log}");
    assert_eq!(log.matches("are estimated").count(), 1, "{log}");
    assert_call_metric(&process, "estimated", 2).await;
}

#[tokio::test]
async fn charges_prompt_for_each_retry() {
    // The provider reads most of the request body, and then resets the connection.
    let provider = RawUpstream::start(|mut conn| async move {
        conn.read_head().await?;
        conn.read_exact(400).await?;
        conn.reset().await
    });
    let mut resources = budget_bundle(&provider.url(), None);
    resources["services"][0]["retry"] = json!({"attempts": 3, "methods": ["POST"]});
    let process = start(resources);
    assert_eq!(chat(&process, "POST").await.status, 502);
    let attempts = provider.connections();
    let record = process.wait_for_line("dgate::access");
    assert!(attempts > 1, "the request was not retried");
    let expected = format!("tokens.input={} ", attempts * 100);
    assert!(record.contains(&expected), "{record}");
}

#[tokio::test]
async fn counts_usage_that_arrives_after_module_stops_reading() {
    let source = r#"export async function requestHandler(ctx) {
      const reader = (await ctx.next(ctx.request)).body.getReader();
      await reader.read();
      await reader.cancel();
      return new Response("42");
    }"#;

    // The provider sends the usage only after the client has received the module's response.
    let (send_usage, may_send_usage) = tokio::sync::watch::channel(false);
    let provider = RawUpstream::start(move |mut conn| {
        let mut may_send_usage = may_send_usage.clone();
        async move {
            conn.read_head().await?;
            conn.write("HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n")
                .await?;
            conn.write("data: {\"choices\": [{\"finish_reason\": \"stop\"}]}\n\n")
                .await?;
            may_send_usage.changed().await.unwrap();
            conn.write("data: {\"usage\": {\"prompt_tokens\": 3, \"completion_tokens\": 900}}\n\n")
                .await?;
            conn.hold().await
        }
    });
    let process = start(budget_bundle(&provider.url(), Some(source)));
    assert_eq!(chat(&process, "POST").await.text(), "42");
    send_usage.send_replace(true);
    let record = process.wait_for_line("dgate::access");
    assert!(
        record.contains("tokens.output=900") && !record.contains("estimated"),
        "{record}"
    );
    assert_eq!(chat(&process, "POST").await.status, 429);
}

/// Requests an upgrade to this protocol, and returns the status.
async fn upgrade_status(process: &Process, protocol: &str) -> u16 {
    let mut conn = Conn::open(process.addr()).await;
    conn.send(format!("GET /v1/responses HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: {protocol}\r\n\r\n")).await;
    conn.read_head().await.status
}

/// Accepts WebSockets, and responds to other requests with 200.
fn websocket_provider() -> RawUpstream {
    RawUpstream::start(|mut conn| async move {
        let response = if conn.read_head().await?.contains("websocket") {
            "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n"
        } else {
            "HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n{\"usage\": {\"input_tokens\": 200}}"
        };
        conn.write(response).await?;
        conn.close().await
    })
}

#[tokio::test]
async fn rejects_websocket_that_would_bypass_budget() {
    let provider = websocket_provider();
    let forwarding = "export const requestHandler = (ctx) => ctx.next();";
    for module in [None, Some(forwarding)] {
        let process = start(budget_bundle(&provider.url(), module));
        assert_eq!(upgrade_status(&process, "websocket").await, 403);
        assert_eq!(upgrade_status(&process, "h2c").await, 200);
        assert_eq!(upgrade_status(&process, "TLS/1.2").await, 200);
    }
}

#[tokio::test]
async fn module_can_make_ordinary_call_during_handshake() {
    let provider = websocket_provider();
    let source = "export const requestHandler = (ctx) => ctx.next(new Request(ctx.request.url));";
    let process = start(budget_bundle(&provider.url(), Some(source)));
    assert_eq!(upgrade_status(&process, "websocket").await, 200);
}

#[tokio::test]
async fn reports_websocket_as_uncounted_if_budget_is_not_enforced() {
    let provider = websocket_provider();
    let mut resources = budget_bundle(&provider.url(), None);
    resources["services"][0]["plugins"][1]["config"]["enforce"] = json!(false);
    let process = start(resources);
    assert_eq!(upgrade_status(&process, "websocket").await, 101);
    assert!(process.wait_for_line("not counted").contains("WebSocket"));
    process.wait_for_line("tokens.uncounted=true");
    assert_call_metric(&process, "uncounted", 1).await;
}
