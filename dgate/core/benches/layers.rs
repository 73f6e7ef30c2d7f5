//! Benchmarks the per-request cost of boxed stacks by depth, of each layer alone, and of an
//! upstream. The upstream is a hyper server on the same runtime, so its result includes both ends
//! and the loopback connection.
//!
//! Run it with `cargo bench -p dgate-core`; a name after `--` selects benchmarks.

use async_trait::async_trait;
use bytes::Bytes;
use criterion::{Criterion, criterion_group, criterion_main};
use dgate_core::layer::{
    BodyLimitLayer, BreakerConfig, CircuitBreakerLayer, MaxInflightConfig, MaxInflightLayer,
    RetryConfig, RetryLayer, TimeoutLayer, TraceLayer,
};
use dgate_core::upstream::{Balancing, LoadBalancerConfig};
use dgate_core::{
    Body, Exchange, Flow, HookLayer, HookSet, Hooks, Pipeline, Request, Response, Upstream,
};
use http_body_util::{BodyExt, Full};
use hyper::service::service_fn as hyper_service;
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::hint::black_box;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tower::util::MapRequestLayer;
use tower_layer::Layer;

struct NoHooks;

impl Hooks for NoHooks {
    fn points(&self) -> HookSet {
        HookSet::NONE
    }
}

struct Modifier;

#[async_trait]
impl Hooks for Modifier {
    fn points(&self) -> HookSet {
        HookSet::REQUEST_MODIFIER
    }
    async fn request_modifier(&self, _: &Exchange, req: Request) -> Flow<Request> {
        Ok(req)
    }
}

fn empty_service() -> Pipeline {
    Pipeline::new(tower::service_fn(|_: Request| async {
        Ok::<_, Infallible>(Response::new(Body::empty()))
    }))
}

fn stack_with_depth(layers: usize) -> Pipeline {
    (0..layers).fold(empty_service(), |inner, _| {
        inner.layer(MapRequestLayer::new(|req: Request| req))
    })
}

fn runtime() -> Runtime {
    Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime")
}

/// Builds a typical request from a minimal HTTP client.
fn request() -> Request {
    http::Request::get("/bench?x=1")
        .header("host", "bench.test")
        .header("user-agent", "bench/1.0")
        .header("accept", "*/*")
        .header("accept-encoding", "gzip")
        .body(Body::empty())
        .expect("a valid request")
}

fn stacks(c: &mut Criterion) {
    let rt = runtime();
    let second = Duration::from_secs(1);
    let cases = [
        ("pipeline/0 layers", stack_with_depth(0)),
        ("pipeline/1 layer", stack_with_depth(1)),
        ("pipeline/5 layers", stack_with_depth(5)),
        ("pipeline/20 layers", stack_with_depth(20)),
        (
            "module/no hooks",
            empty_service().layer(HookLayer::shared(std::sync::Arc::new(NoHooks))),
        ),
        (
            "module/request_modifier",
            empty_service().layer(HookLayer::shared(std::sync::Arc::new(Modifier))),
        ),
        (
            "layer/timeout",
            empty_service().layer(TimeoutLayer::deadline(second)),
        ),
        (
            "layer/retry",
            empty_service().layer(RetryLayer::new(RetryConfig::default())),
        ),
        (
            "layer/body_limit",
            empty_service().layer(BodyLimitLayer::new(1 << 20)),
        ),
        (
            "layer/circuit_breaker",
            empty_service().layer(CircuitBreakerLayer::new(BreakerConfig::default())),
        ),
        (
            "layer/max_inflight",
            empty_service().layer(MaxInflightLayer::new(MaxInflightConfig::new(100))),
        ),
        (
            "layer/trace",
            Pipeline::new(TraceLayer::new().layer(empty_service())),
        ),
    ];
    c.bench_function("request alone", |b| b.iter(|| black_box(request())));
    for (name, stack) in cases {
        c.bench_function(name, |b| {
            b.iter(|| {
                rt.block_on(stack.answer(request()))
                    .expect("nothing here fails")
            });
        });
    }
}

async fn echo() -> std::net::SocketAddr {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
        .await
        .expect("a free port");
    let addr = listener.local_addr().expect("the address just bound");
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let _ = stream.set_nodelay(true);
            let service = hyper_service(|_: http::Request<hyper::body::Incoming>| async {
                Ok::<_, Infallible>(http::Response::new(Full::new(Bytes::from_static(b"hello"))))
            });
            let serving = hyper::server::conn::http1::Builder::new();
            tokio::spawn(serving.serve_connection(TokioIo::new(stream), service));
        }
    });
    addr
}

fn upstream(c: &mut Criterion) {
    let rt = runtime();
    let addr = rt.block_on(echo());
    let build = || Upstream::builder().endpoint(format!("http://{addr}"));
    let once = build().build().expect("a valid URL").pipeline();
    let retrying = build()
        .retry(RetryConfig::default())
        .build()
        .expect("a valid URL")
        .pipeline();
    let guarded = build()
        .breaker(BreakerConfig::default())
        .load_balancer(LoadBalancerConfig::new(Balancing::LeastRequest))
        .health_check(Default::default())
        .max_inflight(MaxInflightConfig::new(100))
        .build()
        .expect("a valid URL")
        .pipeline();
    for (name, stack) in [
        ("upstream/loopback GET", once),
        ("upstream/with retry", retrying),
        ("upstream/with breaker, health, load and limit", guarded),
    ] {
        c.bench_function(name, |b| {
            b.iter(|| {
                rt.block_on(async {
                    let response = stack.answer(request()).await.expect("the server responds");
                    response
                        .into_body()
                        .collect()
                        .await
                        .expect("the body completes")
                        .to_bytes()
                })
            });
        });
    }
}

criterion_group! {
    name = benches;
    config = Criterion::default().sample_size(50).measurement_time(Duration::from_secs(2)).warm_up_time(Duration::from_millis(500));
    targets = stacks, upstream
}
criterion_main!(benches);
