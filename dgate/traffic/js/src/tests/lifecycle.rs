//! Tests of the invocation lifecycle: reentrant calls, background work, cancellation and exceeded
//! limits must not affect other requests.

use super::fuzz::{env_number, panics};
use super::{call_handler, compiled, exchange, module, text};
use crate::JsModule;
use crate::invocation::instance::EngineInstance;
use dgate_core::hook::Hooks;
use dgate_core::{Body, ErrorKind, Request};
use http_body_util::BodyExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

/// Cases in which converting an argument runs module code that re-enters the object being called.
const REENTRANCY_CASES: &[(&str, &str)] = &[
    (
        "append",
        "const h = new Headers({ a: 'b' }); h.append('x', { toString() { return new Headers(h).get('a'); } }); return h.get('x');",
    ),
    (
        "set",
        "const h = new Headers({ a: 'b' }); h.set({ toString() { return [...h][0][0]; } }, { toString() { return [...h][0][1]; } }); return h.get('a');",
    ),
    (
        "request",
        "const r = new Request('http://h/', { headers: { a: 'b' } }); r.headers.append('x', { toString() { return new Request(r).headers.get('a'); } }); return r.headers.get('x');",
    ),
    (
        "get",
        "const h = new Headers({ a: 'b' }); return h.get({ toString() { h.set('a', 'c'); return 'a'; } }) === 'c' ? 'b' : 'no';",
    ),
    (
        "stream",
        "const s = new ReadableStream({ pull(c) { c.close(); } }); const r = new Request('http://h/', { method: 'POST', body: s }); const get = s.getReader; s.getReader = function () { new Request(r); r.headers; r.clone(); return get.call(s); }; try { await fetch(r); } catch {} return 'b';",
    ),
    (
        "clone",
        "const r = new Request('http://h/', { method: 'POST', body: new ReadableStream() }); const tee = r.body.tee; r.body.tee = function () { try { new Request(r); } catch {} try { fetch(r); } catch {} return tee.call(this); }; r.clone(); return 'b';",
    ),
    (
        "json",
        "const r = new Request('http://h/', { method: 'POST', body: '{}' }); ctx.request = r; Object.defineProperty(Object.prototype, 'then', { configurable: true, get() { delete Object.prototype.then; try { new Request(r); } catch {} try { ctx.url.href; } catch {} try { ctx.request = new Request(r); } catch {} } }); await r.json(); return 'b';",
    ),
    (
        "replace",
        "ctx.request.headers.get('a'); const s = new ReadableStream({ pull(c) { c.close(); } }); const r = new Response(s); s.getReader = function () { r.headers.set('a', 'b'); r.clone(); return 1; }; try { new Response(r.body); } catch {} return 'b';",
    ),
];

#[tokio::test]
async fn arguments_may_use_the_called_object() {
    let mut failures = Vec::new();
    for (name, body) in REENTRANCY_CASES {
        let source = format!("export const requestHandler = async (ctx) => {{ {body} }};");
        let module = compiled(&module(source));
        let before = panics();
        let found = call_handler(&module).await.map_err(|e| e.to_string());
        if found.as_deref() != Ok("b") || panics() != before {
            failures.push(format!("{name}: {found:?}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Waits until the module's engine instance is idle, and returns it.
async fn idle(module: &JsModule) -> Arc<EngineInstance> {
    let instance = module.0.group.first_engine().wait().await.unwrap();
    let begun = Instant::now();
    while !instance.occupancy.is_empty() {
        assert!(begun.elapsed() < Duration::from_secs(10), "still running");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    instance
}

#[tokio::test]
async fn background_work_ends_with_its_promise() {
    for handler in [
        "(ctx) => { ctx.waitUntil(sleep(5)); return 'b'; }",
        "(ctx) => { ctx.waitUntil(Promise.resolve()); return 'b'; }",
        "(ctx) => { ctx.waitUntil(5); return 'b'; }",
        "(ctx) => { ctx.waitUntil(Promise.reject(new Error('no'))); return 'b'; }",
        "(ctx) => { ctx.waitUntil(new Promise((r) => setTimeout(() => ctx.waitUntil(sleep(1).then(r)), 1))); return 'b'; }",
        "async (ctx) => { ctx.waitUntil(sleep(5)); await sleep(1); ctx.waitUntil(sleep(5)); return 'b'; }",
        "(ctx) => new Response(new ReadableStream({ start(c) { c.enqueue(new Uint8Array([98])); c.close(); } }))",
        "(ctx) => { const work = Promise.resolve(); work.then = (a, b) => { for (let i = 0; i < 9; i++) a(), b(); }; ctx.waitUntil(work); return 'b'; }",
    ] {
        let source =
            format!("import {{ sleep }} from 'dgate'; export const requestHandler = {handler};");
        let module = compiled(&module(source));
        assert_eq!(call_handler(&module).await.unwrap(), "b", "{handler}");
        idle(&module).await;
    }
}

/// Otherwise, every request under load would leave operations behind.
#[tokio::test]
async fn unfinished_operations_continue_only_while_another_hook_may_wait() {
    let source = "export const requestHandler = async (ctx) => {
        const n = (await ctx.request.text()).length;
        if (n === 1) await new Promise(() => {});
        if (n === 2) AbortSignal.timeout(60_000);
        if (n === 3) setTimeout(() => {}, 60_000);
        if (n === 4) setInterval(() => {}, 60_000);
        return 'b';
    };";
    let module = compiled(&module(source));
    let instance = module.0.group.first_engine().wait().await.unwrap();
    let send = async |n: usize| {
        let request = Request::new(Body::from("x".repeat(n)));
        text(module.request_handler(&exchange(), request).await).await
    };
    for n in [2, 3, 4] {
        assert_eq!(send(n).await.unwrap(), "b");
        assert_eq!(instance.occupancy.background_count(), 0, "{n}");
    }
    {
        let mut waiting = std::pin::pin!(send(1));
        let mut now = Context::from_waker(Waker::noop());
        assert!(waiting.as_mut().poll(&mut now).is_pending());
        for (n, left) in [(2, 0), (3, 1), (4, 2), (2, 2)] {
            assert_eq!(send(n).await.unwrap(), "b");
            assert_eq!(instance.occupancy.background_count(), left, "{n}");
        }
    }
    idle(&module).await;
}

#[tokio::test]
async fn equal_timers_run_in_order() {
    let source = "export const requestHandler = async () => {
        const order = [];
        await Promise.all(Array.from({ length: 200 }, (_, n) => new Promise((resolve) => setTimeout(() => resolve(order.push(n)), 0))));
        return order.every((n, at) => n === at) ? 'b' : order;
    };";
    assert_eq!(call_handler(&compiled(&module(source))).await.unwrap(), "b");
}

#[tokio::test]
async fn timers_can_be_cleared_before_and_inside_their_callback() {
    let source = "export const requestHandler = async () => {
        const ran = [];
        const second = setTimeout(() => ran.push('never'), 0);
        clearTimeout(second); clearTimeout(undefined); clearTimeout('x'); clearTimeout(1e9);
        await new Promise((resolve) => {
            const timer = setInterval(() => {
                if (ran.push('interval') < 3) return;
                clearInterval(timer);
                setTimeout(resolve, 5);
            }, 1);
        });
        return ran.join();
    };";
    let output = call_handler(&compiled(&module(source))).await.unwrap();
    assert_eq!(output, "interval,interval,interval");
}

/// A handler that exercises each kind of asynchronous wait, and responds with the request's number.
const WAITING: &str = r#"
import { sleep } from "dgate";
import * as cache from "dgate/cache";
import { collection } from "dgate/state";
let gate = Promise.resolve(), waiting = [];
export const requestHandler = async (ctx) => {
    const n = (await ctx.request.text()).length;
    const mine = [n];
    switch (n % 8) {
        case 0: for (let i = 0; i < 20; i++) await sleep(i % 3); break;
        case 1: await (gate = Promise.race([gate, sleep(2)]).catch(() => {})); break;
        case 2: await new Promise((r) => setTimeout(r, n % 5)); break;
        case 3: await Promise.all(Array.from({ length: 30 }, (_, i) => sleep(i % 4))); break;
        case 4: waiting.push(n); await Promise.allSettled([sleep(1), sleep(2)]); waiting.pop(); break;
        case 5: { const s = new ReadableStream({ async pull(c) { await sleep(1); c.enqueue(new Uint8Array(1)); if (mine.push(0) > 9) c.close(); } }); return new Response(s, { headers: { n } }); }
        case 6: ctx.waitUntil(sleep(3)); await sleep(1); break;
        case 7: { const c = collection("c"); await Promise.allSettled([c.put(String(n), { n }), c.get("1"), c.list({})]); await cache.set(String(n), n); break; }
    }
    return new Response(null, { headers: { n } });
};
"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn aborted_invocations_do_not_disturb_others() {
    let module = compiled(&module(WAITING));
    let seed = env_number("FUZZ_SEED", 1);
    eprintln!("seed {seed}");
    let random = Arc::new(parking_lot::Mutex::new(fastrand::Rng::with_seed(seed)));
    let end = Instant::now() + Duration::from_secs(3);
    let completed = Arc::new(AtomicU32::new(0));
    let cancelled = Arc::new(AtomicU32::new(0));
    let client = || {
        let module = module.clone();
        let random = random.clone();
        let completed = completed.clone();
        let cancelled = cancelled.clone();
        async move {
            // On a slow machine, continue until there are enough completed and cancelled requests.
            let has_enough = || completed.load(Relaxed) > 100 && cancelled.load(Relaxed) > 100;
            while Instant::now() < end || !has_enough() {
                let (n, after, read) = {
                    let mut random = random.lock();
                    (random.usize(1..200), random.u64(..20_000), random.bool())
                };
                let request = Request::new(Body::from("x".repeat(n)));
                let ctx = exchange();
                let round_trip = async {
                    let response = module.request_handler(&ctx, request).await;
                    let response = response.unwrap_or_else(|_| panic!("{n} failed"));
                    assert_eq!(response.headers()["n"].to_str().unwrap(), n.to_string());
                    // The others drop the body without reading it.
                    if read {
                        let body = response.into_body().collect().await.unwrap().to_bytes();
                        assert_eq!(body.len(), if n % 8 == 5 { 9 } else { 0 });
                    }
                };
                if after < 10_000 {
                    match tokio::time::timeout(Duration::from_micros(after), round_trip).await {
                        Ok(()) => completed.fetch_add(1, Relaxed),
                        Err(_) => cancelled.fetch_add(1, Relaxed),
                    }
                } else {
                    round_trip.await;
                    completed.fetch_add(1, Relaxed)
                };
            }
        }
    };
    let tasks: Vec<_> = (0..48).map(|_| tokio::spawn(client())).collect();
    for task in tasks {
        let ended = tokio::time::timeout(Duration::from_secs(60), task).await;
        ended.expect("a request hangs").unwrap();
    }
    let completed = completed.load(Relaxed);
    let cancelled = cancelled.load(Relaxed);
    eprintln!("{completed} completed, {cancelled} cancelled");
    let instance = idle(&module).await;
    assert!(instance.memory() < 8 << 20, "{} bytes", instance.memory());
}

/// Measures only the engine's allocations, excluding unused space in their pages.
#[tokio::test]
async fn an_idle_instance_uses_little_memory() {
    let module = compiled(&module("export const requestHandler = () => 'fine';"));
    assert_eq!(call_handler(&module).await.unwrap(), "fine");
    let memory = idle(&module).await.memory();
    assert!(memory < 600 << 10, "{memory} bytes");
}

/// Asserts that `body` exceeds `limit` on every call, and that a new engine instance then serves
/// requests.
async fn assert_exceeds_limit(limit: &str, body: &str) {
    let source = format!(
        "import {{ sleep }} from 'dgate'; export const requestHandler = async (ctx) => {{ if (await ctx.request.text()) return 'fine'; {body} }};"
    );
    let mut module = module(source);
    module.limits.memory = Some(dgate_core::units::Size::mib(8));
    module.limits.wall = Some(dgate_core::units::Duration::from_secs(20));
    let module = compiled(&module);
    for _ in 0..dgate_core::fuzz::sample_size(3) {
        let error = match call_handler(&module).await {
            Err(error) => error,
            Ok(text) => panic!("{body}: {text}"),
        };
        let wanted = format!("`{limit}`");
        let names_limit =
            error.kind() == ErrorKind::ModuleLimit && error.detail().contains(&wanted);
        assert!(names_limit, "{body}: {error:?}");
        let request = Request::new(Body::from("well?"));
        let output = text(module.request_handler(&exchange(), request).await).await;
        assert_eq!(output.unwrap(), "fine", "after {body}");
    }
}

#[tokio::test]
async fn enforces_the_memory_limit_everywhere() {
    let grow = [
        "const a = []; for (;;) a.push({});",
        "const a = []; for (;;) a.push({ a });",
        "const a = []; for (;;) a.push(new Uint8Array(1 << 16));",
        "const a = []; for (;;) a.push(() => a);",
        "const a = []; for (;;) a.push(new Promise(() => {}));",
        "const a = []; for (let i = 0; ; i++) a.push('x' + i);",
        "const a = {}; for (let i = 0; ; i++) a['x' + i] = i;",
        "const a = []; for (;;) a.push(new Headers({ b: 'c' }));",
        "const a = []; for (;;) a.push(new Response('x'.repeat(99)).body);",
        "const h = new Headers(); globalThis.h = h; const a = []; globalThis.a = a; for (;;) a.push({});",
    ];
    for body in grow {
        for before in ["", "await null;", "await sleep(0);"] {
            assert_exceeds_limit("memory", &format!("{before} {body}")).await;
        }
    }
    assert_exceeds_limit("memory", "const s = new ReadableStream({ pull(c) { const a = []; for (;;) a.push({}); } }); await s.getReader().read();").await;
    assert_exceeds_limit(
        "memory",
        "setTimeout(() => { const a = []; for (;;) a.push({}); }, 1); await new Promise(() => {});",
    )
    .await;
    assert_exceeds_limit("memory", "const a = []; const f = async () => { for (;;) { a.push({}); await null; } }; await Promise.all([f(), f()]);").await;
    assert_exceeds_limit("memory", "const a = []; const f = (x) => { a.push(x); return Promise.resolve().then(f).then(f); }; await f();").await;
    assert_exceeds_limit("memory", "const a = []; async function* g() { for (;;) yield a.push({}); } for await (const _ of g());").await;
}

#[tokio::test]
async fn enforces_the_stack_limit_everywhere() {
    for body in [
        "const f = (n) => 1 + f(n + 1); f(0);",
        "const f = async (n) => { await f(n + 1); }; await f(0);",
        "const f = async () => { try { return await f(); } finally { f(); throw 1; } }; await f();",
        "async function* g() { yield* g(); } for await (const _ of g());",
        "const f = () => new Promise((r) => r({ get then() { return f(); } })); await f();",
        "const f = () => structuredClone({ get a() { return f(); } }); f();",
        "const o = { toString: () => new Headers({ a: o }).get('a') }; `${o}`;",
        "const o = { toJSON: () => JSON.stringify(o) }; JSON.stringify(o);",
        "const o = { toJSON: () => Response.json(o) }; Response.json(o);",
        "const f = () => { JSON.stringify(new Date()); f(); }; f();",
        "const f = () => JSON.parse('1', f); f();",
        "const f = () => { new Headers(new Map()); f(); }; f();",
        "const b = new Blob(['x']); const f = () => { new Response(b); f(); }; f();",
        "const f = () => { try { atob('*'); } catch {} try { new Headers({ '': 1 }); } catch {} f(); }; f();",
        "const f = () => { ctx.waitUntil(1); f(); }; f();",
        "const p = new Proxy({}, { get: () => p.x }); p.x;",
        "const f = () => new ReadableStream({ start: f }); f();",
        "let a = []; for (let i = 0; i < 20000; i++) a = [a]; return a;",
        "let a = []; for (let i = 0; i < 20000; i++) a = [a]; structuredClone(a);",
        "JSON.parse('['.repeat(200000));",
    ] {
        // From several depths, because each function needs a different amount of stack.
        let count = dgate_core::fuzz::sample_size(8) as usize;
        for depth in [0, 21, 1, 2, 3, 5, 8, 13].into_iter().take(count) {
            let mut module = module(format!(
                "const down = (n, f) => (n ? down(n - 1, f) : f());
                export const requestHandler = (ctx) => ctx.params.fine ?? down({depth}, async () => {{ {body} return 'survived'; }});
                export const responseModifier = () => {{}};"
            ));
            module.limits.cpu = Some(dgate_core::units::Duration::from_millis(200));
            module.limits.wall = Some(dgate_core::units::Duration::from_secs(1));
            let module = compiled(&module);
            // Some functions catch the exception. In any case, the process must survive without
            // reporting a bug.
            if let Err(error) = call_handler(&module).await {
                assert_ne!(error.kind(), ErrorKind::Internal, "{body}: {error:?}");
            }
            let response = dgate_core::Response::new(Body::from("x"));
            let output = text(module.response_modifier(&exchange(), response).await).await;
            assert_eq!(output.unwrap(), "x", "after {body}");
        }
    }
}

/// Tries many CPU limits, because the interrupt must coincide with the end of an async function.
#[tokio::test]
async fn survives_a_cpu_timeout_at_the_memory_limit() {
    for millis in 100..130 {
        let mut module = module(
            "const f = async () => { try { return await f(); } finally { f(); throw 1; } };
            export const requestHandler = () => f();",
        );
        module.limits.memory = Some(dgate_core::units::Size::mib(4));
        module.limits.cpu = Some(dgate_core::units::Duration::from_millis(millis));
        let error = call_handler(&compiled(&module)).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ModuleLimit, "{error:?}");
    }
}
