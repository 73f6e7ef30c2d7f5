//! Tests of `token-usage`: the tokens in logs and statistics, which calls are charged to a budget,
//! and the key that a gateway sends to a model provider.

use super::budgets::{provider, token_usage};
use dgate_tests::client::send_raw;
use dgate_tests::gateway::{TestGateway, call};
use dgate_tests::process::Process;
use dgate_tests::upstream::{RecordedRequest, TestUpstream};
use serde_json::{Value, json};

const RED_TEAM_KEY: &str = "the-token-of-the-red-team-0123456789";

/// The namespaces `red` and `blue`, each with a route to `url` and a consumer of the same name.
fn start_two_namespaces(url: &str, mut config: Value) -> Process {
    let per_namespace = |make: &dyn Fn(&str) -> Value| Value::from_iter(["red", "blue"].map(make));
    let plugins = json!([{"name": "key-auth"}, token_usage()]);
    config["resources"] = json!({
        "namespaces": per_namespace(&|name| json!({"name": name})),
        "domains": per_namespace(&|name| json!({"namespace": name, "name": name, "patterns": [format!("{name}.test")]})),
        "consumers": per_namespace(&|name| json!({"namespace": name, "name": name, "credentials": [{"key": key_of(name)}]})),
        "services": per_namespace(&|name| json!({"namespace": name, "name": "provider", "urls": [url]})),
        "routes": per_namespace(&|name| json!({"namespace": name, "name": "all", "paths": ["/**"], "service": "provider", "plugins": plugins})),
    });
    Process::start(config)
}

fn key_of(consumer: &str) -> String {
    format!("{consumer}-0123456789abcdef")
}

/// Sends a request as this consumer, for which the provider reports `tokens`.
async fn chat(process: &Process, consumer: &str, tokens: &str) {
    let key = key_of(consumer);
    let request = format!(
        "POST /generate HTTP/1.1\r\nHost: {consumer}.test\r\napikey: {key}\r\ntokens: {tokens}\r\nContent-Length: 0\r\n\r\n"
    );
    let reply = send_raw(process.addr(), request).await;
    assert_eq!(reply.status, 200, "{}", reply.text());
}

#[tokio::test]
async fn logs_tokens_in_each_format() {
    let provider = provider();
    for (format, expected) in [
        (
            "text",
            r#"tokens.input=30 tokens.cached=0 tokens.output=0 cost=0.00003"#,
        ),
        (
            "json",
            r#""tokens.input":30,"tokens.cached":0,"tokens.output":0,"cost":0.00003"#,
        ),
        ("ecs", r#""tokens_input":30"#),
    ] {
        let process = start_two_namespaces(&provider.url(), json!({"log": {"format": format}}));
        chat(&process, "red", "30").await;
        let line = process.wait_for_line("dgate::access");
        assert!(line.contains(expected), "{line}");
    }
}

#[tokio::test]
async fn shows_team_only_tokens_of_its_namespace() {
    let provider = provider();
    let admin_key = format!("{RED_TEAM_KEY}-root");
    let keys = json!([
        {"name": "root", "key": admin_key, "role": "admin"},
        {"name": "team", "key": RED_TEAM_KEY, "role": "viewer", "namespaces": ["red"]},
    ]);
    let process = start_two_namespaces(
        &provider.url(),
        json!({"admin": {"auth": {"type": "key", "keys": keys}}}),
    );
    for (consumer, tokens) in [("red", "30"), ("blue", "500"), ("red", "12")] {
        chat(&process, consumer, tokens).await;
    }
    let token_rows = async |key: &str| {
        let authorization = format!("Bearer {key}");
        let headers = [("authorization", &*authorization)];
        let reply = call(
            process.admin_addr(),
            "GET",
            "/api/v1/stats/figures",
            &headers,
            None,
        )
        .await;
        reply.json()["tokens"]["items"].take()
    };
    let row = |name: &str, input: u64, cost: f64| json!({"namespace": name, "consumer": name, "model": "m", "input": input, "cached": 0, "output": 0, "cost": cost});

    // Red has used 30 + 12 tokens, at a price of 1 per million.
    let red = row("red", 42, 0.000042);
    assert_eq!(
        token_rows(&admin_key).await,
        json!([row("blue", 500, 0.0005), red])
    );
    assert_eq!(token_rows(RED_TEAM_KEY).await, json!([red]));
}

/// A module that sends a POST to each service named by `?to=`, whatever the client's method, and
/// returns the last response.
const CALL_EACH: &str = r#"export async function requestHandler(ctx) {
  let response;
  for (const service of ctx.query.getAll("to")) {
    await response?.text();
    response = await ctx.next(new Request(ctx.request, { method: "POST", body: "{}" }), { service });
  }
  return response;
}"#;

/// A global budget of tokens.
fn budget(tokens: u64) -> Value {
    json!({"name": "rate-limit", "config": {"count": "tokens", "limit": tokens, "window": "30d", "by": "global"}})
}

/// The services `a` and `b` behind [`CALL_EACH`].
fn two_providers(
    url: &str,
    route_plugins: Value,
    plugins_of_a: Value,
    plugins_of_b: Value,
) -> TestGateway {
    TestGateway::start(json!({
        "namespaces": [{"name": "default"}],
        "services": [{"name": "a", "urls": [url], "plugins": plugins_of_a}, {"name": "b", "urls": [url], "plugins": plugins_of_b}],
        "modules": [{"name": "each", "source": CALL_EACH}],
        "routes": [{"name": "all", "paths": ["/**"], "modules": ["each"], "plugins": route_plugins}],
    }))
}

/// The status of a request whose calls use 100 tokens each.
async fn status_of_calls(gateway: &TestGateway, method: &str, query: &str) -> u16 {
    let path = format!("/generate?{query}");
    call(gateway.addr(), method, &path, &[("tokens", "100")], None)
        .await
        .status
}

#[tokio::test]
async fn route_counts_tokens_of_call_that_service_does_not_count() {
    let provider = provider();
    let route_plugins = json!([token_usage(), budget(150)]);
    let gateway = two_providers(
        &provider.url(),
        route_plugins,
        json!([token_usage()]),
        json!([]),
    );

    // Only `a` counts its own calls. The budget of 150 is exhausted only if the route counts `b`
    // too.
    assert_eq!(status_of_calls(&gateway, "POST", "to=a&to=b").await, 200);
    assert_eq!(status_of_calls(&gateway, "POST", "to=b").await, 429);
}

#[tokio::test]
async fn charges_once_with_plugin_on_both_route_and_service() {
    let provider = provider();
    let route_plugins = json!([token_usage(), budget(150)]);
    let gateway = two_providers(
        &provider.url(),
        route_plugins,
        json!([token_usage()]),
        json!([]),
    );

    // If both instances charged the 100 tokens, the second request would be rejected.
    for expected in [200, 200, 429] {
        assert_eq!(status_of_calls(&gateway, "POST", "to=a").await, expected);
    }
}

#[tokio::test]
async fn charges_an_inherited_function_that_is_last() {
    let source = "export const position = 'last';
        export const requestHandler = () => ({ choices: [], usage: { prompt_tokens: 60, completion_tokens: 40 } });";
    let gateway = TestGateway::start(json!({
        "namespaces": [{"name": "default", "plugins": ["module/model"]}],
        "modules": [{"name": "model", "source": source}],
        "routes": [{"name": "all", "paths": ["/**"], "plugins": [token_usage(), budget(150)]}],
    }));

    for expected in [200, 200, 429] {
        assert_eq!(status_of_calls(&gateway, "POST", "").await, expected);
    }
}

#[tokio::test]
async fn charges_service_budget_only_for_that_service() {
    let provider = provider();
    let plugins_of_a = json!([token_usage(), budget(150)]);
    let gateway = two_providers(
        &provider.url(),
        json!([]),
        plugins_of_a,
        json!([token_usage()]),
    );

    // The call to `b` is not charged to the 150 tokens of `a`, so `a` admits a second call.
    assert_eq!(status_of_calls(&gateway, "POST", "to=a&to=b").await, 200);
    assert_eq!(status_of_calls(&gateway, "POST", "to=a").await, 200);
    assert_eq!(status_of_calls(&gateway, "POST", "to=a").await, 429);
    assert_eq!(status_of_calls(&gateway, "POST", "to=b").await, 200);
}

#[tokio::test]
async fn rejects_module_post_when_budget_is_spent() {
    let provider = provider();
    let gateway = two_providers(
        &provider.url(),
        json!([budget(50)]),
        json!([token_usage()]),
        json!([]),
    );

    // The client sends a GET, but the module's POST uses 100 tokens of the budget of 50.
    assert_eq!(status_of_calls(&gateway, "GET", "to=a").await, 200);
    assert_eq!(status_of_calls(&gateway, "GET", "to=a").await, 429);
}

/// The service `a` gets a secret key, which its upstream sends back. `ann` may call it.
fn start_with_provider_key() -> (TestGateway, TestUpstream) {
    let upstream = TestUpstream::with(|req: RecordedRequest| {
        let key = req.header("authorization").unwrap_or_default().to_owned();
        std::future::ready(http::Response::new(key))
    });
    let transform = json!({"name": "request-transform", "config": {"add": {"headers": {"Authorization": "${secret:key}"}}}});
    let key_auth = json!({"name": "key-auth", "config": {"key_names": ["authorization", "x-api-key"], "in": ["header"]}});
    let service =
        json!({"name": "a", "urls": [upstream.url()], "hide_client": true, "plugins": [transform]});
    let gateway = TestGateway::start(json!({
        "namespaces": [{"name": "default"}],
        "secrets": [{"name": "key", "data": "Bearer key-for-a"}],
        "consumers": [{"name": "ann", "credentials": [{"key": key_of("ann")}]}],
        "services": [service, {"name": "b", "urls": [upstream.url()]}],
        "routes": [{"name": "all", "paths": ["/**"], "service": "a", "plugins": [key_auth]}],
    }));
    (gateway, upstream)
}

#[tokio::test]
async fn sends_provider_key_only_for_authenticated_client() {
    let (gateway, _upstream) = start_with_provider_key();
    for header in ["authorization", "x-api-key"] {
        let reply = call(
            gateway.addr(),
            "POST",
            "/",
            &[(header, &key_of("ann"))],
            None,
        )
        .await;
        assert_eq!(reply.text(), "Bearer key-for-a");
    }
    assert_eq!(
        call(gateway.addr(), "POST", "/", &[], None).await.status,
        401
    );
}

/// The tokens that a prompt of 100 tokens costs if the provider sends this body with status 200.
async fn tokens_charged(content_type: &'static str, body: Vec<u8>) -> Value {
    let provider = TestUpstream::with(move |_: RecordedRequest| {
        let response = http::Response::builder().header("content-type", content_type);
        std::future::ready(response.body(dgate_core::Body::from(body.clone())).unwrap())
    });
    let mut bundle = dgate_tests::gateway::proxy_to(provider.url());
    bundle["routes"][0]["plugins"] = json!([token_usage(), budget(1000)]);
    let gateway = TestGateway::start(bundle);
    let prompt = json!({"messages": ["tea ".repeat(100)]});
    assert_eq!(
        call(gateway.addr(), "POST", "/v1/messages", &[], Some(prompt))
            .await
            .status,
        200
    );
    gateway.admin("GET", "/api/v1/budgets", None).await.json()["items"][0]["spent"].take()
}

#[tokio::test]
async fn charges_failed_event_stream_only_if_it_has_output() {
    let error = json!({"type": "error", "error": {"message": "busy"}});
    let message_start = json!({"type": "message_start", "message": {"usage": {"input_tokens": 70, "output_tokens": 1}}});
    let text = json!({"type": "content_block_delta", "delta": {"text": "two word"}});
    let failed = |usage: Value| json!({"type": "response.failed", "response": {"usage": usage}});
    for (events, expected) in [
        // Errors before any output, in the formats of different providers.
        (vec![error.clone()], 0.0),
        (vec![message_start.clone(), error.clone()], 0.0),
        (vec![json!({"type": "error", "message": "busy"})], 0.0),
        (
            vec![
                json!({"choices": [{"delta": {"role": "assistant"}}]}),
                json!({"error": {"code": 502}}),
            ],
            0.0,
        ),
        (vec![failed(Value::Null)], 0.0),
        // The error itself reports 70 + 9 tokens.
        (
            vec![failed(json!({"input_tokens": 70, "output_tokens": 9}))],
            79.0,
        ),
        // 70 reported input tokens, and an estimate of 2 for the output.
        (vec![message_start, text, error], 72.0),
        // This is not an error, so the estimate for the prompt is charged.
        (vec![json!({"error": null})], 100.0),
    ] {
        let lines: Vec<_> = events
            .iter()
            .map(|event| format!("data: {event}\n\n"))
            .collect();
        assert_eq!(
            tokens_charged("text/event-stream", lines.concat().into()).await,
            expected,
            "{lines:?}"
        );
    }
}

#[tokio::test]
async fn charges_nothing_for_json_error_with_status_200() {
    for content_type in ["application/json", "application/x-ndjson"] {
        assert_eq!(
            tokens_charged(content_type, br#"{"error": "busy"}"#.to_vec()).await,
            0.0,
            "{content_type}"
        );
    }
}

#[tokio::test]
async fn charges_nothing_for_aws_exception_frame() {
    // An AWS event stream frame: two lengths, a header and the payload, with `----` for checksums.
    let exception_frame =
        b"\0\0\0\x3c\0\0\0\x1a----\x0d:message-type\x07\0\x09exception{\"message\":\"busy\"}----";
    assert_eq!(
        tokens_charged(
            "application/vnd.amazon.eventstream",
            exception_frame.to_vec()
        )
        .await,
        0.0
    );
}
