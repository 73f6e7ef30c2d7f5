//! Tests of which requests own a received body. The modules keep their objects in global
//! variables, so the garbage collector cannot release anything. `kept_bodies.rs` covers the bodies
//! that may finish without an owner.

use super::{gateway, loopback_permissions, modules_bundle};
use dgate_tests::client::{Conn, get, poll_until, start_get};
use dgate_tests::gateway::TestGateway;
use dgate_tests::upstream::RawUpstream;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Shorter than the `wall` limit, which would also end a module's reads.
const WAIT_LIMIT: Duration = Duration::from_secs(20);

const UNFINISHED_RESPONSE: &str =
    "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nfirst\r\n";

/// An upstream that sends the chunk `first`, and waits for a permit of `finish` before it sends
/// the chunk `-last`.
pub(super) struct PausedUpstream {
    pub(super) server: RawUpstream,
    pub(super) finish: Arc<Semaphore>,
    /// Gets a permit for each response that the gateway cancels.
    cancelled: Arc<Semaphore>,
}

impl PausedUpstream {
    pub(super) fn start() -> Self {
        let finish = Arc::new(Semaphore::new(0));
        let cancelled = Arc::new(Semaphore::new(0));
        let shared = (finish.clone(), cancelled.clone());
        let server = RawUpstream::start(move |mut conn| {
            let (finish, cancelled) = shared.clone();
            async move {
                conn.read_head().await?;
                conn.write(UNFINISHED_RESPONSE).await?;
                tokio::select! {
                    _ = conn.hold() => cancelled.add_permits(1),
                    permit = finish.acquire() => {
                        permit.unwrap().forget();
                        conn.write("5\r\n-last\r\n0\r\n\r\n").await?;
                    }
                }
                Ok(())
            }
        });
        Self {
            server,
            finish,
            cancelled,
        }
    }

    /// A gateway whose module reaches this upstream through the constant `UP` or through
    /// `ctx.next()`. The module can store objects in the global array `retained`.
    pub(super) fn gateway(&self, source: &str) -> TestGateway {
        self.gateway_with_limits(source, json!({}))
    }

    pub(super) fn gateway_with_limits(&self, source: &str, limits: Value) -> TestGateway {
        let mut fields = loopback_permissions();
        fields["limits"] = limits;
        let url = self.server.url();
        let source = format!("const UP = '{url}', retained = []; {source}");
        gateway(&[("m", &source, fields)], Some(&url))
    }

    /// Waits until the gateway has cancelled one response.
    pub(super) async fn expect_cancelled(&self, case: &str) {
        let permit = timeout(WAIT_LIMIT, self.cancelled.acquire()).await;
        permit.expect(case).unwrap().forget();
    }
}

/// Sends a request, and reads the response up to its first chunk.
pub(super) async fn start_stream(gateway: &TestGateway) -> Conn {
    let mut client = start_get(gateway.addr(), "/m/").await;
    client.read_head().await;
    assert_eq!(client.read_exact(10).await, b"5\r\nfirst\r\n");
    client
}

/// Polls `?result` until the module responds with this text.
async fn expect_result(gateway: &TestGateway, expected: &str) {
    poll_until(WAIT_LIMIT, expected, async || {
        get(gateway.addr(), "/m/?result").await.text() == expected
    })
    .await;
}

#[tokio::test]
async fn cancels_unused_service_bodies_when_request_ends() {
    for source in [
        "export async function requestHandler(ctx) { retained.push(await ctx.next()); return 'done'; }",
        "export async function requestHandler(ctx) { retained.push((await ctx.next()).clone()); return 'done'; }",
        "export async function requestHandler(ctx) { retained.push(await ctx.next()); throw new Error('no'); }",
        "export async function requestHandler(ctx) { retained.push((await ctx.next()).body.tee()); return 'done'; }",
        "export async function requestModifier(ctx) { retained.push(await ctx.next(UP, { service: 'svc' })); return new Response('done'); }",
        "export function responseModifier(ctx) { retained.push(ctx); return new Response('done'); }",
    ] {
        let upstream = PausedUpstream::start();
        let gateway = upstream.gateway(source);
        get(gateway.addr(), "/m/").await;
        upstream.expect_cancelled(source).await;
    }
}

/// The second client keeps the engine busy, which prolongs the operations of ended requests.
#[tokio::test]
async fn cancels_only_upstream_of_disconnected_client() {
    for source in [
        "export async function responseModifier(ctx) {
            const reader = ctx.response.body.getReader();
            await reader.read();
            reader.releaseLock();
            retained.push(ctx);
        }",
        "export async function requestHandler(ctx) {
            const { body } = await ctx.next();
            return new Response(ReadableStream.from((async function* () { yield* body; })()));
        }",
        "export async function requestHandler(ctx) {
            const reader = (await ctx.next()).body.getReader(), { readable, writable } = new TransformStream();
            const writer = writable.getWriter();
            (async () => {
                for (let read; !(read = await reader.read()).done; ) await writer.write(read.value);
                await writer.close();
            })();
            return new Response(readable);
        }",
    ] {
        let upstream = PausedUpstream::start();
        let gateway = upstream.gateway(source);
        let mut remaining_client = start_stream(&gateway).await;
        start_stream(&gateway).await.reset();
        upstream.expect_cancelled(source).await;
        upstream.finish.add_permits(1);
        assert_eq!(remaining_client.read_exact(15).await, b"5\r\n-last\r\n0\r\n\r\n");
    }
}

#[tokio::test]
async fn runs_generator_finally_after_disconnect() {
    let upstream = PausedUpstream::start();
    let gateway = upstream.gateway(
        "let result = 'running';
        async function* relay(body) { try { yield* body; } finally { result = 'cleaned up'; } }
        export async function requestHandler(ctx) {
            return ctx.query.has('result') ? result : new Response(ReadableStream.from(relay((await ctx.next()).body)));
        }",
    );
    start_stream(&gateway).await.reset();
    expect_result(&gateway, "cleaned up").await;
}

#[tokio::test]
async fn rejects_reading_cancelled_body_later() {
    let upstream = PausedUpstream::start();
    let gateway = upstream.gateway(
        "export async function requestHandler(ctx) {
            if (ctx.query.has('result')) return retained[0].text().catch(String);
            return retained.push(await ctx.next());
        }",
    );
    get(gateway.addr(), "/m/").await;
    upstream.expect_cancelled("the first request").await;
    assert_eq!(
        get(gateway.addr(), "/m/?result").await.text(),
        "AbortError: the request that received this body has ended: read the body in `ctx.waitUntil`"
    );
}

/// The response has arrived completely, so later requests can still read it.
#[tokio::test]
async fn keeps_small_received_response_readable() {
    let upstream = RawUpstream::with_response("HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nkeys");
    let source = "let cached;
        export async function requestHandler(ctx) {
            if (cached) return cached.clone().text();
            cached = await fetch(ctx.query.get('up'));
            return 'fetched';
        }";
    let gateway = gateway(&[("m", source, loopback_permissions())], None);
    get(gateway.addr(), &format!("/m/?up={}", upstream.url())).await;
    for _ in 0..2 {
        assert_eq!(get(gateway.addr(), "/m/").await.text(), "keys");
    }
}

/// In each case, the body is first read after the request that has fetched it has ended.
#[tokio::test]
async fn keeps_body_open_for_later_work() {
    const EARLIER_HOOK: &str = "let result = 'unread', start;
        const started = new Promise((resolve) => { start = resolve; });
        const read = async (ctx) => { await started; result = await ctx.state.response.text(); };
        export async function requestModifier(ctx) {
            if (ctx.query.has('result')) { start(); return new Response(result); }
            ctx.state.response = await fetch(UP);
        }";
    for later_hook in [
        "export function requestHandler(ctx) { ctx.waitUntil(read(ctx)); return 'done'; }",
        "export const requestHandler = () => 'done';
        export async function requestComplete(ctx) { if (ctx.state.response) await read(ctx); }",
    ] {
        let upstream = PausedUpstream::start();
        let source = format!(
            "const UP = '{}'; {EARLIER_HOOK} {later_hook}",
            upstream.server.url()
        );
        let mut bundle = modules_bundle(&[("m", &source, loopback_permissions())], None);
        bundle["routes"][0] = json!({"name": "m", "paths": ["/m/**"], "plugins": ["module/m"]});
        let gateway = TestGateway::configured(bundle, json!({"proxy": {"workers": 1}}));
        assert_eq!(get(gateway.addr(), "/m/").await.text(), "done");

        // The first `?result` lets `read` start, and the upstream then completes the body.
        expect_result(&gateway, "unread").await;
        upstream.finish.add_permits(1);
        expect_result(&gateway, "first-last").await;
    }
}

#[tokio::test]
async fn keeps_shared_response_open_for_each_clone() {
    let upstream = PausedUpstream::start();
    let gateway = upstream.gateway(
        "let shared;
        export const requestHandler = async (ctx) => (await (shared ??= ctx.next())).clone();",
    );

    // The one upstream response stays open until the last of three overlapping clients has left.
    let first = start_stream(&gateway).await;
    let second = start_stream(&gateway).await;
    first.reset();
    let third = start_stream(&gateway).await;
    second.reset();
    third.reset();
    upstream.expect_cancelled("the last client").await;
    assert_eq!(upstream.server.connections(), 1);
}

/// The second client never reads the service's body itself, because a read is already pending.
#[tokio::test]
async fn keeps_service_response_open_for_derived_streams() {
    for origin in ["body", "body.pipeThrough(new TransformStream())"] {
        let upstream = PausedUpstream::start();
        let gateway = upstream.gateway(&format!(
            "let rest;
            export async function requestHandler(ctx) {{
                const branches = (rest ?? (await ctx.next()).{origin}).tee();
                rest = branches[0];
                return new Response(branches[1]);
            }}"
        ));
        let first = start_stream(&gateway).await;
        let mut second = start_stream(&gateway).await;
        first.reset();
        // The gateway has noticed the reset when it has served a later client.
        start_stream(&gateway).await.reset();
        upstream.finish.add_permits(1);
        assert_eq!(second.read_exact(15).await, b"5\r\n-last\r\n0\r\n\r\n");
    }
}

/// These bodies are created in the module instead of received, so later requests can read them.
#[tokio::test]
async fn keeps_large_module_response_after_its_request() {
    let source = "const text = 'x'.repeat(200_000), retained = {};
        const build = {
            text: () => new Response(text),
            blob: () => new Response(new Blob([text]).stream()),
            body: () => new Response(new Response(text).body),
            piped: () => new Response(new Response(text).body.pipeThrough(new TransformStream())),
            data: () => fetch(`data:,${text}`),
        };
        export async function requestHandler({ query }) {
            const kind = query.get('kind');
            if (retained[kind]) return retained[kind].clone();
            retained[kind] = await build[kind]();
            return 'built';
        }";
    let bundle = modules_bundle(&[("m", source, json!({"limits": {"cpu": "10s"}}))], None);
    let gateway = TestGateway::configured(bundle, json!({"proxy": {"workers": 1}}));
    for kind in ["text", "blob", "body", "piped", "data"] {
        let path = format!("/m/?kind={kind}");
        assert_eq!(get(gateway.addr(), &path).await.text(), "built");
        for _ in 0..2 {
            let length = get(gateway.addr(), &path).await.text().len();
            assert_eq!(length, 200_000, "{kind}");
        }
    }
}
