//! Tests that the `cpu` and `wall` limits of a module restart with each chunk of a stream.

use super::compile_alone;
use bytes::Bytes;
use dgate::exchange::{Client, Exchange};
use dgate::hook::{Hooks, Interrupt};
use dgate::units::Duration as Time;
use dgate::{Body, Error, ErrorKind, Request};
use dgate_model::resource::{Language, Module};
use futures_util::StreamExt;
use http_body_util::BodyExt;
use std::time::Duration;

/// A pause within the `wall` limit, in seconds. Two of them exceed the limit.
const SHORT_PAUSE: u64 = 100;
/// A pause that exceeds the `wall` limit by itself.
const LONG_PAUSE: u64 = 130;

/// Posts ten chunks, each after a pause in seconds, to a handler with this code, and returns the
/// response body. The handler's limits are 200 ms of `cpu` and 120 seconds of `wall`.
async fn post_ten_chunks(handler: &str, pause_seconds: u64) -> Result<String, Error> {
    let mut module = Module::new(
        "default",
        "m",
        Language::JavaScript,
        format!(
            "import {{ sleep }} from 'dgate'; export const requestHandler = async (ctx) => {{ {handler} }};"
        ),
    );
    module.limits.cpu = Some(Time::from_millis(200));
    module.limits.wall = Some(Time::from_secs(120));

    let chunks = futures_util::stream::iter(0..10).then(move |_| async move {
        tokio::time::sleep(Duration::from_secs(pause_seconds)).await;
        Ok::<_, Error>(http_body::Frame::data(Bytes::from("x")))
    });
    let request = Request::new(Body::new(http_body_util::StreamBody::new(chunks)));

    let module = compile_alone(&module);
    let response = match module
        .request_handler(&Exchange::new(Client::default()), request)
        .await
    {
        Ok(response) => response,
        Err(Interrupt::Fail(error)) => return Err(Error::classify(error)),
        Err(_) => panic!("a handler does not interrupt"),
    };
    let body = response
        .into_body()
        .collect()
        .await
        .map_err(|e| Error::classify(e.into()))?;
    Ok(String::from_utf8_lossy(&body.to_bytes()).into_owned())
}

#[tokio::test(start_paused = true)]
async fn applies_limits_to_each_chunk() {
    // Ten chunks take 400 ms in total, which is twice the `cpu` limit.
    let busy_40_ms = "for (const t = Date.now(); Date.now() - t < 40; );";
    let reads_upload = format!(
        "let all = ''; for await (const _ of ctx.request.body) {{ {busy_40_ms} all += 'x'; }} return all;"
    );
    let pipes_upload = format!(
        "return new Response(ctx.request.body.pipeThrough(new TransformStream({{ transform(x, c) {{ {busy_40_ms} c.enqueue(x); }} }})));"
    );

    // The module is waiting for the upload, so the client is at fault.
    for handler in [reads_upload, pipes_upload] {
        assert_eq!(
            post_ten_chunks(&handler, SHORT_PAUSE).await.unwrap(),
            "x".repeat(10),
            "{handler}"
        );
        let error = post_ten_chunks(&handler, LONG_PAUSE).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::RequestTimeout, "{handler}");
    }
}

#[tokio::test(start_paused = true)]
async fn restarts_limits_for_each_chunk_that_module_produces() {
    // Three pauses of 100 seconds exceed the `wall` limit only in total.
    let slow_stream = "let n = 0; return new Response(new ReadableStream({ async pull(c) {
        await sleep(100_000); c.enqueue(new TextEncoder().encode('x')); if (++n == 3) c.close(); } }));";
    assert_eq!(post_ten_chunks(slow_stream, 0).await.unwrap(), "xxx");
}

#[tokio::test(start_paused = true)]
async fn does_not_restart_limits_while_buffering_whole_body() {
    assert!(
        post_ten_chunks("return ctx.request.text();", SHORT_PAUSE)
            .await
            .is_err()
    );
}

#[tokio::test]
async fn does_not_restart_limits_when_module_reads_its_own_body() {
    let endless = "for (;;) for await (const _ of new Response('x').body);";
    assert_eq!(
        post_ten_chunks(endless, 0).await.unwrap_err().kind(),
        ErrorKind::ModuleLimit
    );
}

#[tokio::test(start_paused = true)]
async fn restarts_limits_for_chunks_of_other_requests() {
    // A GET opens a stream, and each POST writes one chunk to that stream.
    let source = "let listener;
        export const requestHandler = (ctx) => {
            if (ctx.request.method === 'GET') return new Response(new ReadableStream({ start(c) { listener = c; } }));
            listener.enqueue(new TextEncoder().encode('x'));
            return 'sent';
        };";
    let mut module = Module::new("default", "m", Language::JavaScript, source);
    module.limits.wall = Some(Time::from_secs(120));
    let module = compile_alone(&module);
    let call = async |method: &str| {
        let request = http::Request::builder().method(method).body(Body::empty());
        let ctx = Exchange::new(Client::default());
        let response = module.request_handler(&ctx, request.unwrap()).await;
        response.expect("a response").into_body()
    };

    // The stream stays open for 500 seconds, although `wall` is 120 seconds.
    let mut events = call("GET").await;
    for _ in 0..5 {
        tokio::time::sleep(Duration::from_secs(SHORT_PAUSE)).await;
        drop(call("POST").await);
        let chunk = events.frame().await.unwrap().unwrap();
        assert_eq!(chunk.into_data().unwrap(), "x");
    }
}
