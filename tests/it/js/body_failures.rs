//! Tests of who is blamed when a body fails while a module handles it.

use super::{assert_problem, loopback_permissions, modules_bundle};
use dgate_tests::client::{DEADLINE, get, poll_until, send_raw, start_get};
use dgate_tests::process::Process;
use dgate_tests::upstream::{RawUpstream, TestUpstream};
use serde_json::{Value, json};

const START: &str = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nfirst\r\n";

/// A gateway in its own process, so that the log and the metrics belong to one test.
fn start(source: &str, upstream: &str) -> Process {
    let source = format!("const UP = '{upstream}'; {source}");
    let mut bundle = modules_bundle(&[("m", &source, loopback_permissions())], Some(upstream));
    bundle["routes"][0]["max_body"] = "8B".into();
    Process::start(json!({"log": {"format": "json"}, "resources": bundle}))
}

/// The `error.kind` of the first access record.
fn logged_error(gateway: &Process) -> Value {
    let record: Value = serde_json::from_str(&gateway.wait_for_line("dgate::access")).unwrap();
    record["error.kind"].clone()
}

async fn module_errors(gateway: &Process) -> u64 {
    let metrics = get(gateway.admin_addr(), "/metrics").await.text();
    let lines = metrics
        .lines()
        .filter(|line| line.starts_with("dgate_module_errors_total"));
    lines
        .map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap())
        .sum()
}

fn breaking_upstream() -> RawUpstream {
    RawUpstream::start(|mut conn| async move {
        conn.read_head().await?;
        conn.write(START).await?;
        conn.close().await
    })
}

fn modifier(body: &str) -> String {
    format!(
        "export const responseModifier = async ({{ response }}) => new Response({body}, response);"
    )
}

#[tokio::test]
async fn a_broken_response_is_blamed_on_the_upstream() {
    let upstream = breaking_upstream();
    for body in [
        "response.body.pipeThrough(new TextDecoderStream()).pipeThrough(new TextEncoderStream())",
        "response.body.pipeThrough(new CompressionStream('gzip'))",
        "new HTMLRewriter().transform(response).body",
        "await new Response(response.body.pipeThrough(new TransformStream())).text()",
        "await response.text().catch((cause) => { throw Object.assign(new Error('wrapped', { cause }), { code: cause.code }); })",
    ] {
        let gateway = start(&modifier(body), &upstream.url());
        let mut client = start_get(gateway.addr(), "/m/").await;
        drop(client.try_response().await);
        assert_eq!(logged_error(&gateway), "upstream_reset", "{body}");
        assert_eq!(module_errors(&gateway).await, 0, "{body}");
    }
}

#[tokio::test]
async fn an_exception_of_the_module_itself_is_still_its_error() {
    let upstream = breaking_upstream();
    for body in [
        "await response.text().catch(({ code }) => { throw Object.assign(new Error('my own'), { code }); })",
        "new ReadableStream({ pull() { throw new DOMException('my own', 'AbortError'); } })",
    ] {
        let gateway = start(&modifier(body), &upstream.url());
        let mut client = start_get(gateway.addr(), "/m/").await;
        drop(client.try_response().await);
        assert_eq!(logged_error(&gateway), "module_error", "{body}");
        poll_until(DEADLINE, body, async || module_errors(&gateway).await == 1).await;
    }
}

#[tokio::test]
async fn an_upload_above_the_limit_gets_413_wherever_it_is_sent() {
    let upstream = TestUpstream::echo();
    let piped =
        "new Request(ctx.request, { body: ctx.request.body.pipeThrough(new TransformStream()) })";
    for source in [
        format!("export const requestModifier = (ctx) => {piped};"),
        format!("export const requestHandler = (ctx) => ctx.next({piped});"),
        format!("export const requestHandler = (ctx) => fetch(UP, {piped});"),
        "export const requestHandler = (ctx) => fetch(UP, ctx.request);".to_owned(),
    ] {
        let gateway = start(&source, &upstream.url());
        let upload = "POST /m/ HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n9\r\n123456789\r\n0\r\n\r\n";
        assert_problem(
            &send_raw(gateway.addr(), upload).await,
            413,
            "body_too_large",
        );
        assert_eq!(module_errors(&gateway).await, 0, "{source}");
    }
}

#[tokio::test]
async fn a_disconnect_that_ends_background_work_is_no_module_error() {
    let upstream = RawUpstream::start(|mut conn| async move {
        conn.read_head().await?;
        conn.write(START).await?;
        conn.hold().await
    });
    let source = "export function responseModifier(ctx) {
        const { readable, writable } = new TransformStream();
        ctx.waitUntil(ctx.response.body.pipeTo(writable));
        return new Response(readable, ctx.response);
    }";
    let gateway = start(source, &upstream.url());
    let mut client = start_get(gateway.addr(), "/m/").await;
    client.read_head().await;
    client.reset();
    assert!(
        gateway
            .wait_for_line("waitUntil: AbortError")
            .contains("WARN")
    );
    assert_eq!(logged_error(&gateway), "client_closed");
    assert_eq!(module_errors(&gateway).await, 0);
}

#[tokio::test]
async fn a_call_that_the_signal_of_the_request_aborts_is_no_module_error() {
    let upstream = RawUpstream::silent();
    let source = "export const requestHandler = (ctx) => ctx.next(ctx.request, { signal: ctx.request.signal });";
    let gateway = start(source, &upstream.url());
    let mut client = start_get(gateway.addr(), "/m/").await;
    poll_until(DEADLINE, "the call", async || upstream.connections() == 1).await;
    // A half-close aborts the signal before it cancels the request.
    client.finish().await;
    assert_eq!(logged_error(&gateway), "client_closed");
    assert_eq!(module_errors(&gateway).await, 0);
}
