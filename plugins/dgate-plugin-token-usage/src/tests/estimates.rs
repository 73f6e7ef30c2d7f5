//! Tests token estimation for calls that end before the provider reports usage.

use super::*;
use dgate_core::Error;
use std::time::Duration;
use tokio::time::sleep;

fn post(path: &str, body: impl ToString) -> Request {
    http::Request::post(path)
        .body(Body::from(body.to_string()))
        .unwrap()
}

/// Returns the usage logged for a client that disconnects after the first event. The provider waits
/// `delay` before each event.
async fn usage_after_disconnect(events: Vec<String>, delay: Duration) -> ([u64; 3], bool) {
    let slow = provider_fn(move |req: Request| {
        let events = stream::iter(events.clone())
            .then(move |event| sleep(delay).map(|()| io::Result::Ok(event)));
        async {
            req.into_body().collect().await.unwrap();
            ([("content-type", EVENTS)], Body::from_stream(events))
        }
    });
    let (ctx, req) = request(CHAT);
    let response = slow.layer(plugin_with_price(1)).answer(req).await.unwrap();
    response.into_body().frame().await.unwrap().unwrap();
    sleep(Duration::from_secs(60)).await;
    logged_usage(&ctx)
}

#[tokio::test(start_paused = true)]
async fn waits_briefly_for_usage_only_after_complete_output() {
    let finish = event(&json!({"choices": [{"finish_reason": "stop"}]}));
    let unfinished = event(&json!({"choices": [{"finish_reason": null}]}));
    let text_done = event(&json!({"type": "response.output_text.done", "text": "a"}));
    let short_delay = Duration::from_millis(300);
    for (mut events, delay, expected) in [
        (vec![finish.clone()], short_delay, ([10, 0, 5], false)),
        (vec![text_done], short_delay, ([10, 0, 5], false)),
        (vec![unfinished], short_delay, ([100, 0, 0], true)),
        (vec![finish.clone()], 10 * short_delay, ([100, 0, 0], true)),
        // A second choice is still being written.
        (
            vec![finish, event(&text_chunk("a"))],
            short_delay,
            ([100, 0, 1], true),
        ),
    ] {
        events.push(usage_event());
        assert_eq!(
            usage_after_disconnect(events.clone(), delay).await,
            expected,
            "{events:?}"
        );
    }
}

#[tokio::test]
async fn charges_a_failed_prompt_only_if_it_was_delivered() {
    for (kind, is_sent, input) in [
        (ErrorKind::UpstreamTimeout, true, 100),
        (ErrorKind::UpstreamReset, true, 100),
        (ErrorKind::UpstreamTimeout, false, 0),
        (ErrorKind::ConnectTimeout, true, 0),
        (ErrorKind::CircuitOpen, false, 0),
    ] {
        let failing = Pipeline::new(tower::service_fn(move |req: Request| async move {
            if is_sent {
                req.into_body().collect().await.unwrap();
            }
            Err::<Response, BoxError>(Error::new(kind).into())
        }));
        let (ctx, req) = request(CHAT);
        assert!(
            failing
                .layer(plugin_with_price(1))
                .layer(plugin_with_price(1))
                .answer(req)
                .await
                .is_err()
        );
        assert_eq!(logged_usage(&ctx), ([input, 0, 0], input > 0), "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_start_of_a_recent_prompt_is_estimated_as_cached() {
    let prices = json!({"prices": {"*": {"input": 10, "cached": 1, "output": 10}}});
    let stack = sse_provider(&[event(&text_chunk("a"))]).layer(plugin(prices));
    let manual = "tea ".repeat(20_000);
    let cached = async |model: &str, messages: &[&str]| {
        let req = post(CHAT, json!({"model": model, "messages": messages}));
        let ([_, cached, _], _) = logged_usage(&send(&stack, req).await);
        cached
    };
    assert_eq!(cached("m", &[&manual]).await, 0);
    let repeated = cached("m", &[&manual, &"new ".repeat(5000)]).await;
    assert!((18_000..=20_000).contains(&repeated), "{repeated}");
    assert_eq!(cached("m", &["another start", &manual]).await, 0);
    assert_eq!(cached("another model", &[&manual]).await, 0);
    sleep(Duration::from_secs(3600)).await;
    assert_eq!(cached("m", &[&manual]).await, 0);
}

#[tokio::test]
async fn images_and_escapes_do_not_inflate_an_estimate() {
    let stack = json_provider("{}").layer(plugin_with_price(1));
    let image = "A".repeat(50_000);
    let text = "\\u8336".repeat(40);
    let body = format!(
        r#"{{"prompt": "{text}", "images": ["{image}", "{image}"], "source": {{"document_url": "data:;base64,{image}"}}}}"#
    );
    let ctx = send(&stack, post("/unknown", body)).await;
    assert_eq!(logged_usage(&ctx), ([30, 0, 0], true));
}

#[tokio::test]
async fn a_call_that_cannot_be_estimated_is_marked() {
    let stack = json_provider(json!({"id": "batch_1"})).layer(plugin_with_price(1));
    for (path, mark) in [("/v1/batches", Some(json!(true))), ("/v1/files", None)] {
        let ctx = send(&stack, post(path, json!({"input_file_id": "file_1"}))).await;
        assert_eq!(ctx.log_field("tokens.uncounted"), mark);
    }
}

#[tokio::test]
async fn anthropic_prompt_caching_is_opt_in() {
    let prices = json!({"prices": {"*": {"input": 10, "cached": 1, "output": 10}}});
    let stack = json_provider("{}").layer(plugin(prices));
    for (member, is_cached) in [("metadata", false), ("cache_control", true)] {
        let body = json!({"messages": ["tea ".repeat(5000)], member: {}});
        send(&stack, post("/v1/messages", &body)).await;
        let ([_, cached, _], _) = logged_usage(&send(&stack, post("/v1/messages", &body)).await);
        assert_eq!(cached > 0, is_cached);
    }
}
