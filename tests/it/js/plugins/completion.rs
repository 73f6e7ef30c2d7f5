//! Tests of `requestComplete`, and of the `http-log` plugin in a running gateway.

use super::{assert_contains, module_plugin_bundle, push, start};
use dgate_tests::client::{Conn, DEADLINE, get, poll_until, send_raw};
use dgate_tests::fixtures::plugin;
use dgate_tests::gateway::TestGateway;
use dgate_tests::process::{Process, TestDir};
use dgate_tests::tables::assert_responses;
use dgate_tests::upstream::{RawUpstream, TestUpstream};
use serde_json::{Value, json};

/// A `requestComplete` hook that posts its result to `config.url`.
const REPORT: &str = "export async function requestComplete(ctx, result) {
  const report = { ...result, path: ctx.url.pathname, consumer: ctx.consumer?.name, stateValue: ctx.state.map?.get('key') };
  await fetch(ctx.config.url, { method: 'POST', body: JSON.stringify(report) });
}\n";

/// A route whose first plugin reports to `sink`.
fn reporting_bundle(upstream: &TestUpstream, sink: &TestUpstream, source: &str) -> Value {
    let entry = plugin("module/m", json!({"url": sink.url()}));
    let mut resources = module_plugin_bundle(upstream, source, json!([entry]));
    resources["modules"][0]["permissions"] = json!({"net": ["127.0.0.1"]});
    resources
}

/// The JSON bodies that the sink has received.
fn received_reports(sink: &TestUpstream) -> Vec<Value> {
    let requests = sink.requests().into_iter();
    requests
        .map(|request| serde_json::from_slice(&request.body).unwrap())
        .collect()
}

/// Shuts the gateway down, so that no report can follow. Returns one row per report,
/// with the values of `fields`. The rows are sorted, because reports arrive in any order.
fn shut_down_and_collect(mut gateway: TestGateway, sink: &TestUpstream, fields: &[&str]) -> Value {
    gateway.drain(DEADLINE);
    gateway.wait();
    let mut rows = Vec::new();
    for report in received_reports(sink) {
        rows.push(Value::from_iter(
            fields.iter().map(|field| report[*field].clone()),
        ));
    }
    rows.sort_by_key(Value::to_string);
    rows.into()
}

#[tokio::test]
async fn reports_outcome_of_each_kind_of_request() {
    let upstream = TestUpstream::with(|_| async {
        let response = http::Response::builder().header("cache-control", "public, max-age=600");
        response.body("hello").unwrap()
    });
    let sink = TestUpstream::echo();
    let handler = "export const errorHandler = () => new Response('no', { status: 418 });";
    let mut resources = reporting_bundle(&upstream, &sink, &[REPORT, handler].concat());
    push(&mut resources["routes"][0]["plugins"], json!("key-auth"));
    push(&mut resources["routes"][0]["plugins"], json!("cache"));
    let gateway = start(resources);
    let cacheable_request = "GET /a\napikey: key-of-ann-0123456789";
    assert_responses(
        &gateway,
        json!([
            [cacheable_request, 200],
            [cacheable_request, 200],
            ["GET /b", 418]
        ]),
    )
    .await;
    let upload = "POST /c HTTP/1.1\r\nHost: h\r\napikey: key-of-ann-0123456789\r\n\
        Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n";
    send_raw(gateway.addr(), upload).await;
    let fields = [
        "path", "status", "attempts", "bytesIn", "bytesOut", "consumer", "error", "upstream",
    ];
    let expected = json!([
        // A cache hit, a cache miss, a rejection that the error handler replaces, and an upload.
        ["/a", 200, 0, 0, 5, "ann", null, null],
        ["/a", 200, 1, 0, 5, "ann", null, upstream.url()],
        ["/b", 418, 0, 0, 2, null, "unauthorized", null],
        ["/c", 200, 1, 3, 5, "ann", null, upstream.url()],
    ]);
    assert_eq!(shut_down_and_collect(gateway, &sink, &fields), expected);
}

#[tokio::test]
async fn reports_a_disconnect_with_the_modules_state_in_every_isolation() {
    for isolation in ["shared", "request", "thread"] {
        let upstream = TestUpstream::with(|_| std::future::pending::<dgate::Response>());
        let sink = TestUpstream::echo();
        let modifier =
            "export function requestModifier(ctx) { ctx.state.map = new Map([['key', 7]]) }";
        let mut resources = reporting_bundle(&upstream, &sink, &[REPORT, modifier].concat());
        resources["modules"][0]["isolation"] = json!(isolation);
        let gateway = start(resources);

        // `select!` drops the `get` once the upstream has the request, which disconnects the
        // client.
        tokio::select! {
            _ = get(gateway.addr(), "/") => panic!("the upstream never responds"),
            () = poll_until(DEADLINE, "the request", async || upstream.requests().len() == 1) => {}
        }
        let outcomes = shut_down_and_collect(gateway, &sink, &["status", "error", "stateValue"]);
        assert_eq!(outcomes, json!([[499, "client_closed", 7]]), "{isolation}");
    }
}

/// The Worker calls the service `other` twice, and its own `requestComplete` throws. The reporting
/// module on that service must still report exactly once, with the status that the client has
/// received.
#[tokio::test]
async fn reports_once_for_parallel_service_calls_despite_failing_hook() {
    let upstream = TestUpstream::echo();
    let sink = TestUpstream::echo();
    let worker = "export default {
        async fetch(request, env, ctx) {
          await Promise.all([1, 2].map(() => ctx.next(new Request(request.url), { service: 'other' })));
          return new Response(null, { status: 202 });
        },
        requestComplete() { throw new Error('failed'); } };";
    let mut resources = reporting_bundle(&upstream, &sink, REPORT);

    let plugins = resources["routes"][0]["plugins"].take();
    push(
        &mut resources["services"],
        json!({"name": "other", "urls": [upstream.url()], "plugins": plugins}),
    );
    push(
        &mut resources["modules"],
        json!({"name": "worker", "source": worker}),
    );
    resources["routes"][0]["plugins"] = json!(["module/worker"]);
    let gateway = start(resources);
    assert_responses(&gateway, json!([["GET /", 202]])).await;
    assert_eq!(upstream.requests().len(), 2);
    assert_eq!(
        shut_down_and_collect(gateway, &sink, &["status"]),
        json!([[202]])
    );
}

#[tokio::test]
async fn explain_lists_completion_hook() {
    let upstream = TestUpstream::echo();
    let sink = TestUpstream::echo();
    let source = [REPORT, "export function requestModifier() {}"].concat();
    let gateway = start(reporting_bundle(&upstream, &sink, &source));
    let dir = TestDir::new().env(
        "DGATE_ADMIN_API",
        &format!("http://{}", gateway.admin_addr()),
    );
    assert_contains(
        &dir.run(&["explain", "/"]).stdout,
        "request_modifier, request_complete",
    );
}

#[tokio::test]
async fn runs_completion_hook_of_an_item_of_modules() {
    for other_hook in ["", "export function requestModifier() {}"] {
        let upstream = TestUpstream::echo();
        let sink = TestUpstream::echo();
        let source = REPORT.replace("ctx.config.url", "ctx.env.SINK") + other_hook;
        let mut resources = reporting_bundle(&upstream, &sink, &source);
        resources["routes"][0]["plugins"] = json!([]);
        resources["routes"][0]["modules"] = json!([{"name": "m", "env": {"SINK": sink.url()}}]);
        let gateway = start(resources);
        assert_responses(&gateway, json!([["GET /", 200]])).await;
        assert_eq!(
            shut_down_and_collect(gateway, &sink, &["status"]),
            json!([[200]])
        );
    }
}

#[test]
fn module_run_waits_for_completion_hook() {
    let source = "import { sleep } from 'dgate';
        export const requestHandler = () => 'ok';
        export async function requestComplete(ctx, { status }) { await sleep(20); console.log('ended with', status); }";
    let output = TestDir::new()
        .file("m.ts", source)
        .run(&["module", "run", "m.ts"]);
    assert_contains(&output.stderr, "ended with 200");
}

#[tokio::test]
async fn http_log_sends_its_last_batch_during_shutdown() {
    let upstream = TestUpstream::echo();
    let sink = TestUpstream::echo();
    let source = include_str!("../../../../plugins/js/http-log/http-log.ts");
    let mut process =
        Process::start(json!({"resources": reporting_bundle(&upstream, &sink, source)}));
    get(process.addr(), "/last").await;
    process.signal("TERM");
    assert_eq!(process.wait(DEADLINE), Some(0));
    assert_eq!(received_reports(&sink)[0][0]["path"], "/last");
}

#[tokio::test]
async fn http_log_masks_the_client_and_redacts_secrets() {
    let upstream = TestUpstream::echo();
    let sink = TestUpstream::echo();
    let source = include_str!("../../../../plugins/js/http-log/http-log.ts");
    let mut resources = reporting_bundle(&upstream, &sink, source);
    resources["secrets"] = json!([{"name": "token", "data": "a-secret-value-0123456789"}]);
    let config = json!({"set": {"headers": {"x-token": "${secret:token}"}}});
    push(
        &mut resources["routes"][0]["plugins"],
        plugin("request-transform", config),
    );
    let mut process = Process::start(json!({"resources": resources, "log": {"client": "network"}}));
    get(process.addr(), "/a/a-secret-value-0123456789").await;
    process.signal("TERM");
    assert_eq!(process.wait(DEADLINE), Some(0));
    let record = &received_reports(&sink)[0][0];
    assert_eq!(record["client"], "127.0.0.0");
    assert_eq!(record["path"], "/a/<hidden>");
}

/// The client's text frame `hi`, masked with zeros.
const CLIENT_FRAME: &[u8] = b"\x81\x82\0\0\0\0hi";
const SERVER_FRAME: &[u8] = b"\x81\x05hello";

/// Exchanges one frame in each direction, and checks the counts in the log and in the hook.
async fn assert_counts_websocket_bytes(handler: &str) {
    let upstream = RawUpstream::start(|mut conn| async move {
        conn.read_head().await?;
        conn.write("HTTP/1.1 101 OK\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n")
            .await?;
        conn.read_exact(CLIENT_FRAME.len()).await?;
        conn.write(SERVER_FRAME).await?;
        conn.read_to_end().await?;
        conn.close().await
    });
    let sink = TestUpstream::echo();
    let mut resources = reporting_bundle(&sink, &sink, &[REPORT, handler].concat());
    resources["services"][0]["urls"] = json!([upstream.url()]);
    push(&mut resources["routes"][0]["plugins"], json!("key-auth"));
    let process = Process::start(json!({"resources": resources, "log": {"format": "json"}}));

    let mut client = Conn::open(process.addr()).await;
    let handshake = "GET / HTTP/1.1\r\nHost: h\r\napikey: key-of-ann-0123456789\r\n\
        Connection: upgrade\r\nUpgrade: websocket\r\n\
        Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n";
    client.send(handshake).await;
    assert_eq!(client.read_head().await.status, 101);
    client.send(CLIENT_FRAME).await;
    assert_eq!(client.read_exact(SERVER_FRAME.len()).await, SERVER_FRAME);
    drop(client);

    let record: Value = serde_json::from_str(&process.wait_for_line("websocket closed")).unwrap();
    assert_eq!(record["bytes_in"], CLIENT_FRAME.len(), "{record}");
    assert_eq!(record["bytes_out"], SERVER_FRAME.len(), "{record}");
    assert_eq!(record["closed_by"], "client");
    assert_eq!(record["consumer"], "ann");
    poll_until(DEADLINE, "the report", async || !sink.requests().is_empty()).await;
    let report = &received_reports(&sink)[0];
    assert_eq!(report["socketBytesIn"], CLIENT_FRAME.len(), "{report}");
    assert_eq!(report["socketBytesOut"], SERVER_FRAME.len(), "{report}");
}

#[tokio::test]
async fn counts_bytes_of_proxied_websocket() {
    assert_counts_websocket_bytes("").await;
}

#[tokio::test]
async fn counts_bytes_of_websocket_that_module_accepts() {
    assert_counts_websocket_bytes(
        "export function requestHandler() {
            const [client, server] = Object.values(new WebSocketPair());
            server.accept();
            server.addEventListener('message', () => server.send('hello'));
            return new Response(null, { status: 101, webSocket: client });
        }",
    )
    .await;
}
