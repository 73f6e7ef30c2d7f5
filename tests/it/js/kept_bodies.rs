//! Tests of bodies that a module keeps for later requests, or shares between them.

use super::body_owners::{PausedUpstream, start_stream};
use super::{assert_problem, gateway, loopback_permissions, metric};
use dgate_tests::client::{Conn, get, send_head, start_get};
use dgate_tests::gateway::TestGateway;
use dgate_tests::upstream::RawUpstream;
use serde_json::json;
use std::time::Duration;

/// Serves a clone of one fetched response to every request. `?ping` does not touch it.
const MEMOIZE: &str = "let kept;
    export async function requestHandler(ctx) {
        if (ctx.query.has('ping')) return 'pong';
        kept ??= await fetch(UP);
        return kept.clone();
    }";

/// Completes another request, so that the gateway has released the bodies of the previous one.
async fn ping(gateway: &TestGateway) {
    assert_eq!(get(gateway.addr(), "/m/?ping").await.text(), "pong");
}

async fn assert_later_clients_get_whole_body(upstream: &PausedUpstream, gateway: &TestGateway) {
    ping(gateway).await;
    upstream.finish.add_permits(1);
    for _ in 0..2 {
        assert_eq!(get(gateway.addr(), "/m/").await.text(), "first-last");
    }
    assert_eq!(upstream.server.connections(), 1);
}

#[tokio::test]
async fn memoized_response_survives_head_request() {
    let upstream = PausedUpstream::start();
    let gateway = upstream.gateway(MEMOIZE);
    let head = send_head(gateway.addr(), "HEAD", "/m/", "Host: h\r\n").await;
    assert_eq!(head.status, 200);
    assert_later_clients_get_whole_body(&upstream, &gateway).await;
}

#[tokio::test]
async fn memoized_response_survives_disconnect() {
    let upstream = PausedUpstream::start();
    let gateway = upstream.gateway(MEMOIZE);
    start_stream(&gateway).await.reset();
    assert_later_clients_get_whole_body(&upstream, &gateway).await;
}

/// The pipe's read is pending when the first request ends.
#[tokio::test]
async fn stored_pipe_outlives_its_request() {
    let upstream = PausedUpstream::start();
    let gateway = upstream.gateway(
        "let kept;
        export async function requestHandler(ctx) {
            if (ctx.query.has('ping')) return 'pong';
            if (kept) return kept.clone();
            const { promise, resolve } = Promise.withResolvers();
            const transform = (chunk, out) => resolve(out.enqueue(chunk));
            const pipe = new TransformStream({ transform }, {}, { highWaterMark: 10 });
            kept = new Response((await fetch(UP)).body.pipeThrough(pipe));
            await promise;
            return 'stored';
        }",
    );
    assert_eq!(get(gateway.addr(), "/m/").await.text(), "stored");
    assert_later_clients_get_whole_body(&upstream, &gateway).await;
}

/// A part of the body is already buffered when a later request sends the response itself.
#[tokio::test]
async fn stored_response_is_sent_from_its_first_byte() {
    let upstream = PausedUpstream::start();
    let gateway = upstream.gateway(
        "export async function requestHandler(ctx) {
            if (ctx.query.has('ping')) return 'pong';
            return retained.pop() ?? retained.push(await fetch(UP));
        }",
    );
    assert_eq!(get(gateway.addr(), "/m/").await.text(), "1");
    ping(&gateway).await;
    let mut client = start_stream(&gateway).await;
    upstream.finish.add_permits(1);
    assert_eq!(client.read_exact(15).await, b"5\r\n-last\r\n0\r\n\r\n");
}

#[tokio::test]
async fn keeps_only_bodies_that_finish_within_wall_limit() {
    let upstream = PausedUpstream::start();
    let source = "export async function requestHandler(ctx) {
            if (ctx.query.has('ping')) return 'pong';
            if (ctx.query.has('read')) return Promise.all(retained.map((kept) => kept.clone().text().catch(String)));
            if (ctx.query.has('send')) return retained[1].clone();
            return retained.push(await fetch(UP), await fetch(UP));
        }";
    let gateway = upstream.gateway_with_limits(source, json!({"wall": "3s"}));
    assert_eq!(get(gateway.addr(), "/m/").await.text(), "2");
    ping(&gateway).await;
    upstream.finish.add_permits(1);
    upstream.expect_cancelled("the second body").await;

    let results = get(gateway.addr(), "/m/?read").await.json();
    assert_eq!(results[0], "first-last");
    let failure = results[1].as_str().unwrap();
    assert!(failure.starts_with("AbortError"), "{failure}");
    assert!(failure.contains("`limits.wall`"), "{failure}");
    // The client gets an error instead of a 200 whose body is cut.
    assert_problem(&get(gateway.addr(), "/m/?send").await, 500, "module_error");
}

#[tokio::test]
async fn cancels_unreachable_fetched_body_before_wall_limit() {
    for statement in [
        "await fetch(UP);",
        "await (await fetch(UP)).body.getReader().read();",
        "(await fetch(UP)).body.tee();",
        "ctx.state.response = await fetch(UP);",
    ] {
        let upstream = PausedUpstream::start();
        let source =
            format!("export async function requestHandler(ctx) {{ {statement} return 'done'; }}");
        let gateway = upstream.gateway_with_limits(&source, json!({"wall": "5m"}));
        assert_eq!(get(gateway.addr(), "/m/").await.text(), "done");
        upstream.expect_cancelled(statement).await;
    }
}

#[tokio::test]
async fn kept_body_leaves_most_memory_to_requests() {
    const MIB: usize = 1024 * 1024;
    let upstream = RawUpstream::start(|mut conn| async move {
        let is_large = conn.read_head().await?.starts_with("GET /large");
        let length = if is_large { 64 * MIB } else { MIB };
        let head =
            format!("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n");
        conn.write(head).await?;
        // The gateway cancels the large body.
        let _ = conn.write(vec![b'a'; length]).await;
        Ok(())
    });
    let source = format!(
        "let kept;
        export async function requestHandler() {{
            kept ??= await fetch('{url}/large');
            return (await (await fetch('{url}/small')).arrayBuffer()).byteLength;
        }}",
        url = upstream.url()
    );
    let mut fields = loopback_permissions();
    fields["limits"] = json!({"memory": "16MiB"});
    let gateway = gateway(&[("m", &source, fields)], None);
    for _ in 0..20 {
        assert_eq!(get(gateway.addr(), "/m/").await.text(), MIB.to_string());
    }
}

/// An upstream that sends the chunk `x` until its connection closes.
fn ticking_upstream() -> RawUpstream {
    RawUpstream::start(|mut conn| async move {
        conn.read_head().await?;
        conn.write("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
            .await?;
        while conn.write("1\r\nx\r\n").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    })
}

/// Subscribes, and waits for the first tick.
async fn subscribe(gateway: &TestGateway) -> Conn {
    let mut client = start_get(gateway.addr(), "/m/").await;
    assert_eq!(client.read_head().await.status, 200);
    read_ticks(&mut client, 1).await;
    client
}

/// Reads at least this many ticks. One chunk can contain several.
async fn read_ticks(client: &mut Conn, mut count: usize) {
    while count > 0 {
        count -= usize::from(client.read_exact(1).await == b"x");
    }
}

/// The second subscriber reads for twice the `wall` limit after the first one has left.
async fn assert_subscriber_outlives_first(handler: &str) {
    let upstream = ticking_upstream();
    let source = format!(
        "const UP = '{}', subscribers = new Set(); let shared, next;
        export async function requestHandler() {{ {handler} }}",
        upstream.url()
    );
    let mut fields = loopback_permissions();
    fields["limits"] = json!({"wall": "2s"});
    let gateway = gateway(&[("m", &source, fields)], None);
    let first = subscribe(&gateway).await;
    let mut second = subscribe(&gateway).await;
    first.reset();
    read_ticks(&mut second, 40).await;
    assert_eq!(upstream.connections(), 1);
    let errors = metric(&gateway, "dgate_module_errors_total", &["module=\"m\""]).await;
    assert_eq!(errors, 0.0);
}

#[tokio::test]
async fn branch_of_tee_outlives_first_subscriber() {
    assert_subscriber_outlives_first(
        "const branches = (shared ?? (await fetch(UP)).body).tee();
        shared = branches[0];
        return new Response(branches[1]);",
    )
    .await;
}

#[tokio::test]
async fn shared_read_outlives_first_subscriber() {
    assert_subscriber_outlives_first(
        "shared ??= (await fetch(UP)).body.getReader();
        const read = () => (next ??= shared.read().finally(() => { next = undefined; }));
        return new Response(new ReadableStream({ async pull(out) { out.enqueue((await read()).value); } }));",
    )
    .await;
}

#[tokio::test]
async fn broadcast_loop_outlives_first_subscriber() {
    assert_subscriber_outlives_first(
        "shared ??= fetch(UP).then(async ({ body }) => {
            for await (const chunk of body) for (const out of subscribers) out.enqueue(chunk);
        });
        let own;
        return new Response(new ReadableStream({
            start(out) { subscribers.add(own = out); },
            cancel() { subscribers.delete(own); },
        }));",
    )
    .await;
}

#[tokio::test]
async fn keeps_small_upload_for_later_request() {
    let source = "let kept;
        export function requestHandler({ request }) {
            if (request.method === 'GET') return kept.text();
            kept = request.clone();
            return 'queued';
        }";
    let gateway = gateway(&[("m", source, json!({}))], None);
    // The body arrives with the head, or after the response.
    for (early, late) in [("event", ""), ("ev", "ent")] {
        let mut client = Conn::open(gateway.addr()).await;
        let head = "POST /m/ HTTP/1.1\r\nHost: h\r\nContent-Length: 5\r\n\r\n";
        client.send([head, early].concat()).await;
        assert_eq!(client.read_response().await.text(), "queued");
        client.send(late).await;
        assert_eq!(get(gateway.addr(), "/m/").await.text(), "event");
    }
}
