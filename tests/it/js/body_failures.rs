//! Tests of whether the status, the access log and the metrics attribute a failed body to the
//! client, the upstream or the module.

use super::{assert_problem, loopback_permissions, modules_bundle};
use dgate_tests::client::{Conn, DEADLINE, get, poll_until, send_raw, start_get};
use dgate_tests::fixtures::with_fields;
use dgate_tests::process::Process;
use dgate_tests::upstream::{RawUpstream, TestUpstream};
use serde_json::{Value, json};

const UNFINISHED_RESPONSE: &str =
    "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nfirst\r\n";

/// A gateway in its own process, so that the log and the metrics belong to one test. Its route
/// allows uploads of 8 bytes, and the module has the upstream's URL in `UP`.
fn start_gateway(source: &str, upstream: &str) -> Process {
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

/// The sum of `dgate_module_errors_total`.
async fn module_errors(gateway: &Process) -> u64 {
    let metrics = get(gateway.admin_addr(), "/metrics").await.text();
    let lines = metrics
        .lines()
        .filter(|line| line.starts_with("dgate_module_errors_total"));
    lines
        .map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap())
        .sum()
}

/// An upstream that closes the connection after the first chunk.
fn breaking_upstream() -> RawUpstream {
    RawUpstream::start(|mut conn| async move {
        conn.read_head().await?;
        conn.write(UNFINISHED_RESPONSE).await?;
        conn.close().await
    })
}

/// A module that replaces the response body with this JavaScript expression.
fn response_modifier_with_body(body: &str) -> String {
    format!(
        "export const responseModifier = async ({{ response }}) => new Response({body}, response);"
    )
}

#[tokio::test]
async fn blames_upstream_for_broken_response() {
    let upstream = breaking_upstream();
    for body in [
        "response.body.pipeThrough(new TextDecoderStream()).pipeThrough(new TextEncoderStream())",
        "response.body.pipeThrough(new CompressionStream('gzip'))",
        "new HTMLRewriter().transform(response).body",
        "await new Response(response.body.pipeThrough(new TransformStream())).text()",
        // A wrapper that keeps the original error as its cause still counts as the upstream's.
        "await response.text().catch((cause) => { throw Object.assign(new Error('wrapped', { cause }), { code: cause.code }); })",
    ] {
        let gateway = start_gateway(&response_modifier_with_body(body), &upstream.url());
        let mut client = start_get(gateway.addr(), "/m/").await;
        drop(client.try_response().await);
        assert_eq!(logged_error(&gateway), "upstream_reset", "{body}");
        assert_eq!(module_errors(&gateway).await, 0, "{body}");
    }
}

/// The exceptions only imitate a failed body, with its `code` or with the name `AbortError`.
#[tokio::test]
async fn blames_module_for_its_own_exception() {
    let upstream = breaking_upstream();
    for body in [
        "await response.text().catch(({ code }) => { throw Object.assign(new Error('my own'), { code }); })",
        "new ReadableStream({ pull() { throw new DOMException('my own', 'AbortError'); } })",
    ] {
        let gateway = start_gateway(&response_modifier_with_body(body), &upstream.url());
        let mut client = start_get(gateway.addr(), "/m/").await;
        drop(client.try_response().await);
        assert_eq!(logged_error(&gateway), "module_error", "{body}");
        poll_until(DEADLINE, body, async || module_errors(&gateway).await == 1).await;
    }
}

#[tokio::test]
async fn responds_413_however_module_forwards_oversized_upload() {
    let upstream = TestUpstream::echo();
    let piped =
        "new Request(ctx.request, { body: ctx.request.body.pipeThrough(new TransformStream()) })";
    for source in [
        format!("export const requestModifier = (ctx) => {piped};"),
        format!("export const requestHandler = (ctx) => ctx.next({piped});"),
        format!("export const requestHandler = (ctx) => fetch(UP, {piped});"),
        "export const requestHandler = (ctx) => fetch(UP, ctx.request);".to_owned(),
    ] {
        let gateway = start_gateway(&source, &upstream.url());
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
async fn does_not_blame_module_for_disconnect() {
    let upstream = RawUpstream::start(|mut conn| async move {
        conn.read_head().await?;
        conn.write(UNFINISHED_RESPONSE).await?;
        conn.hold().await
    });
    let source = "export function responseModifier(ctx) {
        const { readable, writable } = new TransformStream();
        ctx.waitUntil(ctx.response.body.pipeTo(writable));
        return new Response(readable, ctx.response);
    }";
    let gateway = start_gateway(source, &upstream.url());
    let mut client = start_get(gateway.addr(), "/m/").await;
    client.read_head().await;
    client.reset();

    // The aborted pipe is only a warning.
    let line = gateway.wait_for_line("waitUntil: AbortError");
    assert!(line.contains("WARN"), "{line}");
    assert_eq!(logged_error(&gateway), "client_closed");
    assert_eq!(module_errors(&gateway).await, 0);
}

#[tokio::test]
async fn does_not_blame_module_for_aborted_call() {
    let upstream = RawUpstream::silent();
    let source = "export const requestHandler = (ctx) => ctx.next(ctx.request, { signal: ctx.request.signal });";
    let gateway = start_gateway(source, &upstream.url());
    let mut client = start_get(gateway.addr(), "/m/").await;
    poll_until(DEADLINE, "the call", async || upstream.connections() == 1).await;
    // A half-close aborts the signal before it cancels the request.
    client.finish().await;
    assert_eq!(logged_error(&gateway), "client_closed");
    assert_eq!(module_errors(&gateway).await, 0);
}

/// Hooks that wait for the whole upload, each in another way.
const UPLOAD_READERS: [(&str, &str); 4] = [
    (
        "buffers",
        "export const requestModifier = async ({ request }) => new Request(request, { body: await request.bytes() });",
    ),
    (
        "iterates",
        "export async function requestHandler(ctx) { for await (const _ of ctx.request.body); return 'read'; }",
    ),
    (
        "fetches",
        "export const requestHandler = (ctx) => fetch(UP, ctx.request);",
    ),
    (
        "pipes",
        "export const requestHandler = ({ request }) => fetch(UP, { method: 'PUT', body: request.body.pipeThrough(new TransformStream()) });",
    ),
];

/// Serves each of [`UPLOAD_READERS`] under its name, with these module limits and service fields.
fn start_upload_readers(upstream: &RawUpstream, limits: Value, service: Value) -> Process {
    let url = upstream.url();
    let sources = UPLOAD_READERS.map(|(name, hook)| (name, format!("const UP = '{url}'; {hook}")));
    let fields = with_fields(loopback_permissions(), &json!({"limits": limits}));
    let modules: Vec<_> = sources
        .iter()
        .map(|(name, source)| (*name, source.as_str(), fields.clone()))
        .collect();
    let mut bundle = modules_bundle(&modules, Some(&url));
    bundle["services"][0] = with_fields(bundle["services"][0].take(), &service);
    Process::start(json!({"log": {"format": "json"}, "resources": bundle}))
}

/// Sends the beginning of an upload, with the request ID `id`.
async fn start_upload(gateway: &Process, module: &str, id: &str, framing: &str) -> Conn {
    let mut client = Conn::open(gateway.addr()).await;
    let head = format!("PUT /{module}/ HTTP/1.1\r\nHost: h\r\nX-Request-Id: {id}\r\n");
    client.send(head + framing).await;
    client
}

// The framing header of a 9-byte upload, and only its first two bytes.
const PARTIAL_SIZED_BODY: &str = "Content-Length: 9\r\n\r\nab";
const PARTIAL_CHUNKED_BODY: &str = "Transfer-Encoding: chunked\r\n\r\n9\r\nab";

/// Waits for the access record of this request ID, and returns its status.
async fn logged_status(gateway: &Process, id: &str) -> Value {
    let mut status = Value::Null;
    poll_until(DEADLINE, id, async || {
        let output = gateway.output();
        let mut records = output.lines().flat_map(serde_json::from_str::<Value>);
        let record = records.find(|r| r["target"] == "dgate::access" && r["exchange.id"] == id);
        status = record.unwrap_or_default()["status"].take();
        !status.is_null()
    })
    .await;
    status
}

#[tokio::test]
async fn responds_408_when_upload_stalls() {
    let upstream = RawUpstream::silent();
    let timeouts = json!({"timeouts": {"request": "600ms"}});
    let gateway = start_upload_readers(&upstream, json!({"wall": "500ms"}), timeouts);
    for (name, _) in UPLOAD_READERS {
        let mut client = start_upload(&gateway, name, name, PARTIAL_SIZED_BODY).await;
        assert_problem(&client.read_response().await, 408, "request_timeout");
    }
    assert_eq!(module_errors(&gateway).await, 0);
}

#[tokio::test]
async fn applies_request_timeout_to_buffered_upload() {
    let upstream = RawUpstream::silent();
    let timeouts = json!({"timeouts": {"request": "200ms"}});
    let gateway = start_upload_readers(&upstream, json!({"wall": "1h"}), timeouts);
    let mut client = start_upload(&gateway, "buffers", "paused", PARTIAL_SIZED_BODY).await;
    assert_problem(&client.read_response().await, 408, "request_timeout");
}

#[tokio::test]
async fn blames_hook_that_hangs_after_complete_upload() {
    let upstream = RawUpstream::silent();
    let gateway = start_upload_readers(&upstream, json!({"wall": "300ms"}), json!({}));
    // The hook waits for an upstream that never responds.
    let complete = "Content-Length: 2\r\n\r\nab";
    let mut client = start_upload(&gateway, "fetches", "complete", complete).await;
    assert_problem(&client.read_response().await, 500, "module_limit");
}

#[tokio::test]
async fn logs_broken_upload_as_client_error() {
    let upstream = RawUpstream::silent();
    let gateway = start_upload_readers(&upstream, json!({}), json!({}));
    for (name, _) in UPLOAD_READERS {
        // A client that closes in the middle of its upload is logged as 499.
        for (number, framing) in [PARTIAL_SIZED_BODY, PARTIAL_CHUNKED_BODY]
            .into_iter()
            .enumerate()
        {
            let id = format!("{name}-{number}");
            let mut client = start_upload(&gateway, name, &id, framing).await;
            client.finish().await;
            assert_eq!(logged_status(&gateway, &id).await, 499, "{id}");
        }

        // `zz` is not a valid chunk size.
        let malformed = "Transfer-Encoding: chunked\r\n\r\n2\r\nab\r\nzz\r\n";
        let _client = start_upload(&gateway, name, name, malformed).await;
        assert_eq!(logged_status(&gateway, name).await, 400, "{name}");
    }
    assert_eq!(module_errors(&gateway).await, 0);
}

/// The log has 499 for such an upload, but that status is never sent. A client that has closed only
/// its sending side can still read the response, and gets 400.
#[tokio::test]
async fn responds_400_to_truncated_upload() {
    let source = "export const requestHandler = (ctx) => ctx.request.text();";
    let gateway = super::gateway(&[("reads", source, json!({}))], None);
    for partial_body in [PARTIAL_SIZED_BODY, PARTIAL_CHUNKED_BODY] {
        let mut conn = Conn::open(gateway.addr()).await;
        conn.send(format!("PUT /reads/ HTTP/1.1\r\nHost: h\r\n{partial_body}"))
            .await;
        conn.finish().await;
        assert_eq!(conn.read_response().await.status, 400, "{partial_body}");
    }
}
