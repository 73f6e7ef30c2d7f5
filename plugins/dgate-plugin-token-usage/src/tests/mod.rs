//! Tests of `token-usage` against mock providers with different response formats.

mod estimates;
mod providers;
mod surcharges;

use super::*;
use bytes::Bytes;
use dgate_core::exchange::Client;
use dgate_core::{Body, HookLayer, Pipeline};
use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::{FutureExt, StreamExt, stream};
use http_body_util::BodyExt;
use serde_json::{Value, json};
use std::io::{self, Write};

const CHAT: &str = "/v1/chat/completions";
const EVENTS: &str = "text/event-stream";
const JSON: &str = "application/json";
const DONE: &str = "data: [DONE]\n\n";

fn plugin(config: Value) -> HookLayer {
    let config = serde_json::from_value(config).unwrap();
    HookLayer::plugin(TokenUsage::new(config, &Setup::default()).unwrap())
}

fn plugin_with_price(price: u32) -> HookLayer {
    plugin(json!({"prices": {"m*": {"input": price, "output": price}}}))
}

fn provider_fn<Fut>(handler: impl Fn(Request) -> Fut + Clone + Send + Sync + 'static) -> Pipeline
where
    Fut: Future<Output: axum_core::response::IntoResponse + 'static> + Send + 'static,
{
    Pipeline::new(tower::service_fn(move |req| {
        handler(req).map(Ok::<_, BoxError>)
    }))
}

/// A mock provider that reads the request and sends `chunks`. `None` simulates a connection reset.
fn provider(headers: &[(&'static str, &'static str)], chunks: Vec<Option<Vec<u8>>>) -> Pipeline {
    let headers = headers.to_vec();
    provider_fn(move |req: Request| {
        let headers = headers.clone();
        let chunks = chunks.clone();
        async move {
            req.into_body().collect().await.unwrap();
            let chunks = chunks
                .into_iter()
                .map(|chunk| chunk.ok_or_else(|| io::Error::other("reset")));
            let mut response = Response::new(Body::from_stream(stream::iter(chunks)));
            for (name, value) in headers {
                response.headers_mut().insert(name, value.parse().unwrap());
            }
            response
        }
    })
}

fn event(data: &Value) -> String {
    format!("data: {data}\n\n")
}

fn sse_provider(events: &[String]) -> Pipeline {
    let chunks = events.iter().map(|event| Some(event.clone().into_bytes()));
    provider(&[("content-type", EVENTS)], chunks.collect())
}

fn json_provider(document: impl ToString) -> Pipeline {
    provider(
        &[("content-type", JSON)],
        vec![Some(document.to_string().into_bytes())],
    )
}

fn text_chunk(text: &str) -> Value {
    json!({"model": "m-1", "choices": [{"delta": {"content": text}}]})
}

fn with_usage(mut chunk: Value, usage: Value) -> Value {
    chunk["usage"] = usage;
    chunk
}

fn usage_event() -> String {
    event(
        &json!({"model": "m-1", "choices": [], "usage": {"prompt_tokens": 10, "completion_tokens": 5}}),
    )
}

/// Builds a streaming request with 400 bytes of text and an image.
fn request(path: &str) -> (Exchange, Request) {
    let image = json!({"image_url": {"url": "A".repeat(50_000)}});
    let body =
        json!({"model": "m", "stream": true, "messages": [{"content": ["x".repeat(399), image]}]});
    let mut req = http::Request::post(path)
        .body(Body::from(body.to_string()))
        .unwrap();
    let ctx = Exchange::new(Client::default());
    ctx.attach(&mut req);
    (ctx, req)
}

/// Returns the logged input, cached and output token counts, and whether they are estimated.
fn logged_usage(ctx: &Exchange) -> ([u64; 3], bool) {
    let count = |kind| {
        ctx.log_field(&format!("tokens.{kind}"))
            .and_then(|value| value.as_u64())
    };
    let counts = ["input", "cached", "output"].map(|kind| count(kind).unwrap_or(0));
    (counts, ctx.log_field("tokens.estimated").is_some())
}

async fn call(path: &str, provider: Pipeline) -> (Exchange, Bytes) {
    let (ctx, req) = request(path);
    let response = provider
        .layer(plugin_with_price(1))
        .answer(req)
        .await
        .unwrap();
    (
        ctx,
        response.into_body().collect().await.unwrap().to_bytes(),
    )
}

/// Reads the whole response.
async fn send(stack: &Pipeline, mut req: Request) -> Exchange {
    let ctx = Exchange::ensure(&mut req);
    let response = stack.answer(req).await.unwrap();
    response.into_body().collect().await.unwrap();
    ctx
}

#[tokio::test]
async fn the_last_reported_count_wins() {
    let start = |usage| {
        event(&json!({"type": "message_start", "message": {"model": "m-1", "usage": usage}}))
    };
    let end = |usage| event(&json!({"type": "message_delta", "delta": {}, "usage": usage}));
    for (first, last, expected) in [
        (
            json!({"input_tokens": 40, "output_tokens": 1}),
            json!({"output_tokens": 20}),
            [40, 0, 20],
        ),
        (
            json!({"input_tokens": 40}),
            json!({"input_tokens": 0, "output_tokens": 20}),
            [40, 0, 20],
        ),
        (
            json!({"input_tokens": 5000}),
            json!({"input_tokens": 30, "cache_read_input_tokens": 4970, "cache_creation_input_tokens": 2, "output_tokens": 200}),
            [32, 4970, 200],
        ),
    ] {
        let (ctx, _) = call("/v1/messages", sse_provider(&[start(first), end(last)])).await;
        assert_eq!(logged_usage(&ctx), (expected, false));
    }
}

#[tokio::test]
async fn cumulative_usage_counts_once_and_includes_reasoning() {
    let chunk = |output: u64| {
        let usage =
            json!({"prompt_tokens": 10, "completion_tokens": output, "total_tokens": 350 + output});
        event(&with_usage(text_chunk("a"), usage))
    };
    let events = [chunk(1), chunk(20), chunk(50)];
    let (ctx, body) = call(CHAT, sse_provider(&events)).await;
    assert_eq!(logged_usage(&ctx), ([10, 0, 390], false));
    assert_eq!(body, events.concat());
}

#[tokio::test]
async fn only_an_event_with_nothing_but_usage_is_hidden() {
    let usage = json!({"prompt_tokens": 10, "completion_tokens": 5});
    let filter = event(&json!({"model": "", "choices": [], "prompt_filter_results": []}));
    let late_null = event(&with_usage(text_chunk(""), Value::Null));
    for (event_with_usage, is_hidden) in [
        (usage_event(), true),
        (event(&with_usage(text_chunk(""), usage.clone())), false),
        (
            event(&json!({"choices": [{"finish_reason": "stop"}], "x_groq": {"usage": usage}})),
            false,
        ),
        (
            event(&json!({"error": {"message": "cut"}, "usage": usage})),
            false,
        ),
    ] {
        let mut events = vec![
            filter.clone(),
            event(&text_chunk("a")),
            event_with_usage,
            late_null.clone(),
            DONE.to_owned(),
        ];
        let (ctx, body) = call(CHAT, sse_provider(&events)).await;
        assert_eq!(logged_usage(&ctx), ([10, 0, 5], false));
        assert_eq!(ctx.log_field("model"), Some(json!("m-1")));
        if is_hidden {
            events.remove(2);
        }
        assert_eq!(body, events.concat());
    }
}

#[tokio::test]
async fn cached_tokens_are_taken_off_the_prompt() {
    for (details, expected) in [
        (
            json!({"cached_tokens": 9900, "audio_tokens": null}),
            [100, 9900, 100],
        ),
        (json!({"cached_tokens": null}), [10_000, 0, 100]),
        (Value::Null, [10_000, 0, 100]),
        (json!({"cached_tokens": 20_000}), [0, 10_000, 100]),
    ] {
        let usage = json!({"prompt_tokens": 10_000, "prompt_tokens_details": details, "completion_tokens": 100});
        let (ctx, _) = call(CHAT, json_provider(json!({"model": "m-1", "usage": usage}))).await;
        assert_eq!(logged_usage(&ctx), (expected, false));
        assert_eq!(ctx.log_field("cost"), Some(json!(0.0101)));
    }
}

#[tokio::test]
async fn a_missing_malformed_or_absurd_usage_is_estimated() {
    for usage in [
        "null",
        "[]",
        "{}",
        r#"{"prompt_tokens": -5, "completion_tokens": -900}"#,
        r#"{"prompt_tokens": 0, "completion_tokens": 0}"#,
        r#"{"prompt_tokens": "many", "completion_tokens": 18446744073709551615}"#,
        r#"{"prompt_tokens": 1e999, "completion_tokens": NaN}"#,
    ] {
        let document = format!(
            r#"{{"model": "m-1", "choices": [{{"text": "{}"}}], "usage": {usage}}}"#,
            "y".repeat(80)
        );
        let (ctx, body) = call(CHAT, json_provider(&document)).await;
        assert_eq!(logged_usage(&ctx), ([100, 0, 20], true), "{usage}");
        assert_eq!(body, document);
    }
}

#[tokio::test]
async fn other_apis_and_errors_cost_nothing() {
    for (path, document) in [
        ("/v1/moderations", json!({"model": "m-1", "results": []})),
        (
            "/v1/threads/7/messages",
            json!({"content": [{"text": "hello"}]}),
        ),
        ("/v1/messages/count_tokens", json!({"input_tokens": 7})),
    ] {
        assert_eq!(
            logged_usage(&call(path, json_provider(document)).await.0),
            ([0; 3], false),
            "{path}"
        );
    }
    let busy = provider_fn(|req: Request| async {
        req.into_body().collect().await.unwrap();
        http::StatusCode::TOO_MANY_REQUESTS
    });
    assert_eq!(logged_usage(&call(CHAT, busy).await.0), ([0; 3], false));
}

#[tokio::test]
async fn counts_and_strips_usage_in_compressed_streams() {
    let events = [event(&text_chunk("a")), usage_event(), DONE.to_owned()];
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(events.concat().as_bytes()).unwrap();
    let compressed = encoder.finish().unwrap();
    let headers = [("content-type", EVENTS), ("content-encoding", "gzip")];
    let in_pieces = || {
        provider(
            &headers,
            compressed
                .chunks(7)
                .map(|piece| Some(piece.to_vec()))
                .collect(),
        )
    };

    let (ctx, req) = request(CHAT);
    let response = in_pieces()
        .layer(plugin_with_price(1))
        .answer(req)
        .await
        .unwrap();
    assert_eq!(response.headers().get("content-encoding"), None);
    assert_eq!(
        response.into_body().collect().await.unwrap().to_bytes(),
        events[0].clone() + DONE
    );
    assert_eq!(logged_usage(&ctx), ([10, 0, 5], false));

    let (ctx, body) = call("/v1/responses", in_pieces()).await;
    assert_eq!(
        (logged_usage(&ctx), body),
        (([10, 0, 5], false), compressed.clone().into())
    );
}

#[tokio::test]
async fn an_unreadable_response_passes_and_costs_its_prompt() {
    for coding in ["gzip", "br"] {
        let headers = [("content-type", JSON), ("content-encoding", coding)];
        let (ctx, body) = call(
            "/v1/embeddings",
            provider(&headers, vec![Some(b"this is not compressed".to_vec())]),
        )
        .await;
        assert_eq!(
            (logged_usage(&ctx), body),
            (([100, 0, 0], true), "this is not compressed".into())
        );
    }
}

#[tokio::test]
async fn the_usage_is_reported_before_the_client_gets_the_last_event() {
    let (ctx, req) = request(CHAT);
    let stack = sse_provider(&[usage_event(), DONE.to_owned()]).layer(plugin_with_price(1));
    let mut chunks = stack
        .answer(req)
        .await
        .unwrap()
        .into_body()
        .into_data_stream();
    assert_eq!(chunks.next().await.unwrap().unwrap(), DONE);
    assert_eq!(logged_usage(&ctx), ([10, 0, 5], false));
}

#[tokio::test]
async fn a_stream_that_breaks_off_fails_and_counts_what_was_sent() {
    let text = event(&text_chunk(&"y".repeat(2000))).into_bytes();
    let (ctx, req) = request(CHAT);
    let stack =
        provider(&[("content-type", EVENTS)], vec![Some(text), None]).layer(plugin_with_price(1));
    assert!(
        stack
            .answer(req)
            .await
            .unwrap()
            .into_body()
            .collect()
            .await
            .is_err()
    );
    assert_eq!(logged_usage(&ctx), ([100, 0, 500], true));
}

#[tokio::test]
async fn a_client_that_leaves_before_the_response_pays_for_its_prompt() {
    let thinking = provider_fn(|req: Request| async {
        req.into_body().collect().await.unwrap();
        std::future::pending::<()>().await
    });
    let (ctx, req) = request(CHAT);
    assert!(
        thinking
            .layer(plugin_with_price(1))
            .answer(req)
            .now_or_never()
            .is_none()
    );
    assert_eq!(logged_usage(&ctx), ([100, 0, 0], true));
    assert_eq!(ctx.log_field("model"), Some(json!("m")));
}

#[tokio::test]
async fn two_instances_count_once_at_the_inner_price() {
    let (ctx, req) = request(CHAT);
    let stack = sse_provider(&[usage_event(), DONE.to_owned()])
        .layer(plugin_with_price(2))
        .layer(plugin_with_price(1));
    let body = stack.answer(req).await.unwrap().into_body();
    assert_eq!(body.collect().await.unwrap().to_bytes(), DONE);
    assert_eq!(logged_usage(&ctx), ([10, 0, 5], false));
    assert_eq!(ctx.log_field("cost"), Some(json!(0.00003)));
}

/// The `Accept-Encoding` and the body that the provider gets.
async fn forwarded(config: Value, path: &str, body: Body, limit: u64) -> String {
    let echo = provider_fn(|req: Request| async {
        let coding = req.headers()["accept-encoding"]
            .to_str()
            .unwrap()
            .to_owned();
        let body = req.into_body().collect().await.unwrap().to_bytes();
        format!("{coding} {}", String::from_utf8_lossy(&body))
    });
    let mut req = http::Request::post(path)
        .header("accept-encoding", "br, gzip;q=0.5")
        .body(body)
        .unwrap();
    Exchange::ensure(&mut req).set_max_buffered_body(limit, true);
    let response = echo.layer(plugin(config)).answer(req).await.unwrap();
    let text = response.into_body().collect().await.unwrap().to_bytes();
    String::from_utf8_lossy(&text).into_owned()
}

#[tokio::test]
async fn only_chat_streams_ask_for_their_usage() {
    const STREAM: &str = r#"{"stream": true}"#;
    let own_options = r#"{"seed": 123456789012345678901234567890, "stream": true, "stream_options": {"a": 1, "include_usage": false}}"#;
    assert_eq!(
        forwarded(json!({}), CHAT, own_options.into(), 1000).await,
        r#"identity {"seed":123456789012345678901234567890,"stream":true,"stream_options":{"a":1,"include_usage":true}}"#
    );
    for (config, path, body) in [
        (json!({"ask_for_usage": false}), CHAT, STREAM),
        (json!({}), "/v1/responses", STREAM),
        (json!({}), CHAT, r#"{ "stream": false }"#),
        (json!({}), CHAT, r#"{"stream": true"#),
    ] {
        assert_eq!(
            forwarded(config, path, body.into(), 1000).await,
            format!("gzip {body}")
        );
    }
    let pieces = STREAM.as_bytes().chunks(4).map(Ok::<_, io::Error>);
    let too_large = Body::from_stream(stream::iter(pieces));
    assert_eq!(
        forwarded(json!({}), CHAT, too_large, 6).await,
        format!("gzip {STREAM}")
    );
}

#[tokio::test]
async fn requests_usage_despite_encoded_paths_and_invalid_options() {
    let asked = r#"identity {"stream":true,"stream_options":{"include_usage":true}}"#;
    for (path, body) in [
        ("/v1/chat/%63ompletionS/", r#"{"stream": true}"#),
        (CHAT, r#"{"stream": true, "stream_options": false}"#),
    ] {
        assert_eq!(forwarded(json!({}), path, body.into(), 1000).await, asked);
    }
}

#[tokio::test]
async fn no_form_of_a_request_makes_its_prompt_free() {
    let text = "a b ".repeat(100);
    for (path, coding, body) in [
        ("/generate", "identity", json!({"prompt": text}).to_string()),
        (CHAT, "identity", json!({"data": text}).to_string()),
        (CHAT, "gzip", "z".repeat(100)),
    ] {
        let request = http::Request::post(path).header("content-encoding", coding);
        let mut req = request.body(Body::from(body)).unwrap();
        let ctx = Exchange::ensure(&mut req);
        let stack =
            sse_provider(&[event(&text_chunk("a")), DONE.to_owned()]).layer(plugin_with_price(1));
        stack
            .answer(req)
            .await
            .unwrap()
            .into_body()
            .collect()
            .await
            .unwrap();
        assert_eq!(logged_usage(&ctx), ([100, 0, 1], true), "{path} {coding}");
    }
}

#[tokio::test]
async fn an_inner_instance_removes_the_option_and_uses_the_outer_prices() {
    let strict = provider_fn(|req: Request| async {
        let body = req.into_body().collect().await.unwrap().to_bytes();
        assert!(!String::from_utf8_lossy(&body).contains("stream_options"));
        ([("content-type", EVENTS)], usage_event())
    });
    let (ctx, req) = request(CHAT);
    let stack = strict
        .layer(plugin(json!({"ask_for_usage": false})))
        .layer(plugin_with_price(1));
    stack
        .answer(req)
        .await
        .unwrap()
        .into_body()
        .collect()
        .await
        .unwrap();
    assert_eq!(ctx.log_field("cost"), Some(json!(0.000015)));
}
