//! Passes random values to native functions and classes, and returns random values from hooks. The
//! process must not panic or report an internal error, and its engine instances must keep working.
//!
//! Failures print their seed. `FUZZ_SEED` sets the first seed, and `FUZZ_SECONDS` sets the
//! duration.

use super::{call_handler, compiled, exchange, module, text};
use crate::JsModule;
use crate::bridge::body_buffer::{BodyCursor, BodySource};
use crate::bridge::context::Context as JsContext;
use crate::bridge::incoming::{Incoming, RequestHead};
use crate::bridge::response::Response as JsResponse;
use crate::engine::call::{Call, ExchangeRef};
use crate::engine::failure::{Failure, Limit};
use crate::engine::invoke::Invoke;
use crate::invocation::Invocation;
use dgate_core::hook::Hooks;
use dgate_core::{Body, Error, ErrorKind, Request, Response};
use rquickjs::{Class, Context, Ctx, Function, Module, Object, Promise, Runtime, Value};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Once};
use std::time::{Duration, Instant};

const FUZZER: &str = include_str!("fuzz.js");

/// Number of calls per invocation.
const STEPS: usize = 1500;

pub(super) fn env_number(name: &str, default: u64) -> u64 {
    let given = std::env::var(name).ok();
    given.and_then(|v| v.parse().ok()).unwrap_or(default)
}

/// Runs one round per seed, until at least `min_rounds` rounds have run and `FUZZ_SECONDS` has
/// elapsed.
async fn rounds(min_rounds: u64, mut run_round: impl AsyncFnMut(u64)) {
    let end = Instant::now() + Duration::from_secs(env_number("FUZZ_SECONDS", 0));
    let first = env_number("FUZZ_SEED", 1);
    let mut seed = first;
    while seed < first + min_rounds || Instant::now() < end {
        let before = panics();
        run_round(seed).await;
        assert_eq!(
            panics(),
            before,
            "a host function panicked with seed {seed}"
        );
        seed += 1;
    }
    eprintln!("seeds {first} to {}", seed - 1);
}

/// Number of panics in this thread. They have to be counted, because a module can catch them like
/// exceptions.
pub(super) fn panics() -> usize {
    thread_local!(static COUNT: Arc<AtomicUsize> = Arc::default());
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            let _ = COUNT.try_with(|count| count.fetch_add(1, Relaxed));
            before(info);
        }));
    });
    COUNT.with(|count| count.load(Relaxed))
}

/// The names that the engine itself defines, which are not tested here.
fn builtins() -> Vec<String> {
    let runtime = Runtime::new().unwrap();
    let context = Context::full(&runtime).unwrap();
    context.with(|ctx| ctx.eval("Object.getOwnPropertyNames(globalThis)").unwrap())
}

fn begin<'js>(ctx: &Ctx<'js>, call: Arc<Call>, seed: u64) -> rquickjs::Result<Value<'js>> {
    let native: Promise = Module::import(ctx, "dgate:native")?;
    ctx.drain_jobs().unwrap();
    let native: Object = native.result().unwrap()?;
    let headers = || http::HeaderMap::from_iter([(http::header::COOKIE, "a=b".parse().unwrap())]);
    let body = || BodyCursor::fetched(Body::from("some text"), BodySource::Request);
    let uri = "/a?b=c".parse().unwrap();
    let head = RequestHead {
        method: http::Method::POST,
        uri,
        headers: headers(),
        https: false,
    };
    let request = Incoming::new(head, body());
    let response = JsResponse::original(http::StatusCode::OK, headers(), body());
    let response = Class::instance(ctx.clone(), response)?;
    let context = JsContext::new(call, Some(request), Some(response));
    let roots = Object::new(ctx.clone())?;
    roots.set("native", native.get::<_, Value>("default")?)?;
    roots.set("context", Class::instance(ctx.clone(), context)?)?;
    let run: Function = ctx.eval(format!(
        r#"({{ native, context }}, builtins, seed) => {{
            {FUZZER}
            // A job must not throw, so only built-in modules queue jobs, with a function that catches.
            const runJob = (callback) => {{ try {{ callback(); }} catch {{}} }};
            const queueJob = (callback) => native.queueJob(runJob, callback);
            const queueTick = (callback) => native.queueTick(runJob, callback);
            const roots = {{ native: {{ ...native, queueJob, queueTick }}, context }};
            for (const name of Object.getOwnPropertyNames(globalThis)) if (!builtins.includes(name)) roots[name] = globalThis[name];
            const fuzz = fuzzer(roots, builtins, seed);
            const {{ setPromiseClass }} = native;
            for (let i = 0; i < {STEPS}; i++) if (i % 2) fuzz.step(); else fuzz.callMember();
            // With a random value as the class of promises, the next round could not import anything.
            setPromiseClass(Promise);
            return `${{fuzz.functions.length}} ${{fuzz.called.size}} ${{fuzz.successes()}}`;
        }}"#
    ))?;
    run.invoke((roots, builtins(), seed as f64))
}

#[tokio::test]
async fn natives_and_classes_accept_random_calls() {
    let mut module = module("export const requestHandler = () => 'fine';");
    module.limits.cpu = Some(dgate_core::units::Duration::from_secs(10));
    let module = compiled(&module);
    let mut done = 0;
    let mut failed = 0;
    let mut max_counts = (0, 0, 0);
    rounds(7, async |seed| {
        let call = Call::new(module.0.meta.clone(), ExchangeRef::Strong(exchange()));
        let instance = module.0.group.first_engine().wait().await.unwrap();
        let mut invocation = Invocation::new(instance, call.clone(), tokio::time::Instant::now());
        let finished_call = call.clone();
        let ended = invocation
            .run(
                move |ctx, _| begin(ctx, call, seed),
                |_, _, value| value.get::<String>(),
            )
            .await;
        match ended {
            Ok(counts) => {
                let counts: Vec<u32> = counts.split(' ').map(|n| n.parse().unwrap()).collect();
                done += 1;
                max_counts = (
                    max_counts.0.max(counts[0]),
                    max_counts.1.max(counts[1]),
                    max_counts.2.max(counts[2]),
                );
            }
            Err(Failure::Limit(_)) => failed += 1,
            Err(Failure::Thrown(thrown)) => panic!("seed {seed}: {thrown:?}"),
            Err(Failure::Internal(what)) => panic!("seed {seed}: {what}"),
        }
        // Simulate an exceeded limit, so that `waitUntil` work does not overlap with the next
        // invocation.
        let _ = finished_call.exceeded.set(Limit::Wall);
        drop(invocation);
        assert_eq!(
            call_handler(&module).await.unwrap(),
            "fine",
            "after seed {seed}"
        );
    })
    .await;
    eprintln!("{done} rounds, {failed} ended by limits, functions/called/succeeded {max_counts:?}");
    assert!(
        done > failed && max_counts.0 > 100 && max_counts.2 > 100,
        "{done} {failed} {max_counts:?}"
    );
}

/// A module whose hooks use their context randomly and return random values.
fn random_hooks_module() -> JsModule {
    let known = serde_json::to_string(&builtins()).unwrap();
    let mut module = module(format!(
        r#"import * as cache from "dgate/cache"; import {{ collection }} from "dgate/state"; import * as secrets from "dgate/secrets"; import * as crypto2 from "dgate/crypto";
        {FUZZER}
        const builtins = {known};
        let seed = 0;
        const wild = (kind) => (ctx, error) => {{
            const more = {{ ctx, error, cache, collection, secrets, crypto2 }};
            const roots = {{ ...more }};
            for (const name of ["Headers", "Request", "Response", "URL", "URLSearchParams", "ReadableStream", "AbortController", "AbortSignal", "fetch", "structuredClone", "setTimeout"]) roots[name] = globalThis[name];
            const fuzz = fuzzer(roots, builtins, Number(ctx.params.seed ?? ctx.request?.headers.get("x-seed")) * 5 + kind);
            const pick = () => {{
                const made = [new Response("a"), new Response(new ReadableStream({{ pull(c) {{ fuzz.step(); c.enqueue(new Uint8Array(1)); c.close(); }} }})), new Request("http://h/", {{ method: "POST", body: "x" }}), ctx.request, ctx.response, ctx.request?.clone(), undefined, "http://127.0.0.1:1", fuzz.value(), fuzz.value()];
                return made[fuzz.next(made.length)];
            }};
            for (let i = 0; i < 40; i++) if (i % 2) fuzz.step(); else fuzz.callMember();
            try {{ if (fuzz.next(4) === 0) ctx.request = pick(); }} catch {{}}
            try {{ if (fuzz.next(4) === 0) ctx.response = pick(); }} catch {{}}
            if (fuzz.next(3) === 0) ctx.waitUntil(fuzz.value());
            if (fuzz.next(3) === 0) ctx.state[String(fuzz.next(3))] = fuzz.value();
            if (fuzz.next(6) === 0) throw fuzz.value();
            return fuzz.next(2) ? pick() : Promise.resolve().then(pick);
        }};
        export const requestModifier = wild(0), fetchUpstream = wild(1), requestHandler = wild(2), responseModifier = wild(3), errorHandler = wild(4);
        export const healthy = 1;
        "#
    ));
    module.limits.cpu = Some(dgate_core::units::Duration::from_millis(300));
    module.limits.wall = Some(dgate_core::units::Duration::from_millis(200));
    compiled(&module)
}

#[tokio::test]
async fn hooks_may_do_and_return_anything() {
    let module = random_hooks_module();
    let assert_not_internal = |error: &Error, seed| {
        assert_ne!(error.kind(), ErrorKind::Internal, "seed {seed}: {error:?}");
    };
    let mut completed = 0;
    let mut failed = 0;
    rounds(50, async |seed| {
        let ctx = exchange();
        let request = || {
            let mut request = Request::new(Body::from("the body"));
            *request.method_mut() = http::Method::POST;
            let headers = request.headers_mut();
            headers.insert("x-seed", seed.to_string().parse().unwrap());
            headers.insert("host", "h".parse().unwrap());
            request
        };
        let head = request().into_parts().0;
        let mut record = |ended: Result<String, Error>| match ended {
            Ok(_) => completed += 1,
            Err(error) => {
                assert_not_internal(&error, seed);
                failed += 1;
            }
        };
        match module.request_modifier(&ctx, request()).await {
            Ok(request) => record(text(Ok(Response::new(request.into_body()))).await),
            Err(end) => record(text(Err(end)).await),
        }
        match module.fetch_upstream(&ctx, &head).await {
            Ok(_) => record(Ok(String::new())),
            Err(end) => record(text(Err(end)).await),
        }
        record(text(module.request_handler(&ctx, request()).await).await);
        let response = Response::new(Body::from("from upstream"));
        record(text(module.response_modifier(&ctx, response).await).await);
        let error = Error::new(ErrorKind::NoEndpoint);
        match module.error_handler(&ctx, error).await {
            Ok(response) => record(text(Ok(response)).await),
            Err(error) => record(Err(error)),
        }
    })
    .await;
    eprintln!("{completed} completed, {failed} failed");
    assert!(completed > 20 && failed > 20, "{completed} {failed}");
}
