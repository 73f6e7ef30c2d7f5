//! Benchmarks JavaScript modules without sockets: calling a hook, accessing headers and bodies,
//! creating an engine, and applying a revision that replaces a module.
//!
//! Run it with `cargo bench -p dgate --bench modules`; a name after `--` selects benchmarks.

use criterion::{BatchSize, Criterion, criterion_group, criterion_main};
use dgate::config::Node;
use dgate::control::{ChangeSet, Options};
use dgate::exchange::Client;
use dgate::js::JsModule;
use dgate::resource::read_bundle;
use dgate::{Body, DGate, Exchange, HookLayer, Hooks, Pipeline, Request, Response};
use http_body_util::BodyExt;
use serde_json::{Value, json};
use std::convert::Infallible;
use std::hint::black_box;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// Builds a request with a minimal set of headers.
fn request(body: impl Into<Body>) -> Request {
    http::Request::post("/bench?x=1")
        .header("host", "bench.test")
        .header("user-agent", "bench/1.0")
        .header("accept", "*/*")
        .header("content-type", "application/json")
        .body(body.into())
        .expect("a valid request")
}

fn module(source: &str) -> Value {
    json!({"name": "bench", "language": "javascript", "source": source})
}

fn compiled(module: &Value) -> JsModule {
    let definition = serde_json::from_value(module.clone()).expect("a module's fields");
    JsModule::compile("bench", &[definition]).expect("a valid module")
}

fn change(resources: &Value) -> ChangeSet {
    ChangeSet::bundle(read_bundle(&Node::from_json(resources)).expect("valid resources"))
}

fn exchange() -> Exchange {
    Exchange::new(Client::default())
}

fn runtime() -> Runtime {
    Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime")
}

/// Builds a JSON document with 100 items, about 2 KiB in size.
fn items() -> String {
    let items: Vec<_> = (0..100)
        .map(|id| format!("{{\"id\":{id},\"v\":{}}}", id * 7919 % 1000))
        .collect();
    format!("{{\"items\":[{}]}}", items.join(","))
}

/// Request modifiers, called in the same way as by a layer. Each iteration creates a request and an
/// exchange.
fn modifiers(c: &mut Criterion) {
    let rt = runtime();
    c.bench_function("request and exchange alone", |b| {
        b.iter(|| black_box((request(""), exchange())));
    });
    for (name, source) in [
        ("modifier/no-op", "export const requestModifier = () => {};"),
        (
            "modifier/async no-op",
            "export const requestModifier = async () => {};",
        ),
        (
            "modifier/sets a header",
            "export const requestModifier = (ctx) => { ctx.request.headers.set('x-req', '1'); };",
        ),
        (
            "modifier/reads three headers",
            "export const requestModifier = ({ request: { headers } }) => { headers.get('host') + headers.get('accept') + headers.get('x-none'); };",
        ),
    ] {
        let module = compiled(&module(source));
        c.bench_function(name, |b| {
            b.iter(|| {
                let ctx = exchange();
                rt.block_on(module.request_modifier(&ctx, request("")))
                    .expect("the hook succeeds")
            });
        });
    }
}

/// Benchmarks request handlers, including reading the response body.
fn handlers(c: &mut Criterion) {
    let rt = runtime();
    let text = items();
    for (name, source) in [
        (
            "handler/hello",
            "export const requestHandler = () => Response.json({ message: 'hello' });",
        ),
        (
            "handler/reads 2 KiB of JSON",
            "export const requestHandler = async (ctx) => { await ctx.request.json(); return ''; };",
        ),
        (
            "handler/echoes 2 KiB of JSON",
            "export const requestHandler = async (ctx) => Response.json(await ctx.request.json());",
        ),
        (
            "handler/maps and sorts 100 items",
            "export async function requestHandler(ctx) {
               const { items } = await ctx.request.json();
               const list = items.map((x) => ({ id: x.id, w: x.v * 2 })).sort((a, b) => a.w - b.w);
               return Response.json({ count: list.length, items: list });
             }",
        ),
    ] {
        let module = compiled(&module(source));
        c.bench_function(name, |b| {
            b.iter(|| {
                rt.block_on(async {
                    let ctx = exchange();
                    let response = module.request_handler(&ctx, request(text.clone())).await;
                    let body = response.expect("the hook succeeds").into_body();
                    body.collect().await.expect("an in-memory body").to_bytes()
                })
            });
        });
    }
    let source = "export const requestModifier = (ctx) => { ctx.request.headers.set('x-req', '1'); };
               export const responseModifier = (ctx) => { ctx.response.headers.set('x-res', '1'); };";
    let stub = Pipeline::new(tower::service_fn(|_: Request| async {
        Ok::<_, Infallible>(Response::new(Body::from("text")))
    }));
    let stack = stub.layer(HookLayer::shared(std::sync::Arc::new(compiled(&module(
        source,
    )))));
    c.bench_function("stack/sets request and response headers", |b| {
        b.iter(|| {
            rt.block_on(stack.answer(request("")))
                .expect("the hook succeeds")
        });
    });
}

const HELLO: &str = "export const requestHandler = () => 'hello';";

/// Benchmarks engine creation and module replacement.
fn engines(c: &mut Criterion) {
    let rt = runtime();
    let mut isolated = module(HELLO);
    isolated["isolation"] = "request".into();
    let isolated = compiled(&isolated);
    c.bench_function("engine/created, called and dropped", |b| {
        b.iter(|| {
            let ctx = exchange();
            rt.block_on(isolated.request_handler(&ctx, request("")))
                .expect("the hook succeeds")
        });
    });
    let gateway = rt
        .block_on(DGate::builder().build())
        .expect("an empty configuration is valid");
    gateway
        .control()
        .apply(
            change(&json!({"namespaces": [{"name": "default"}]})),
            &Options::default(),
        )
        .expect("the namespace is new");
    let mut n = 0;
    c.bench_function("revision/replaces a module", |b| {
        b.iter_batched(
            || {
                n += 1;
                change(&json!({"modules": [module(&format!("{HELLO} // {n}"))]}))
            },
            |change| {
                gateway
                    .control()
                    .apply(change, &Options::default())
                    .expect("a valid module")
            },
            BatchSize::PerIteration,
        );
    });
}

criterion_group! {
    name = benches;
    config = Criterion::default().sample_size(50).measurement_time(Duration::from_secs(2)).warm_up_time(Duration::from_millis(500));
    targets = modifiers, handlers, engines
}
criterion_main!(benches);
