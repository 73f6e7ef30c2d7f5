//! Tests of `dgate-program`: the builder, the binary's startup and commands, and applications that
//! combine a gateway with tower and axum.

mod attempts;
mod builder;
mod calls;
mod config;
mod control;
mod dev;
mod dev_bundles;
mod endpoints;
mod environment;
mod error_types;
mod errors;
mod final_calls;
mod for_axum;
mod global_plugins;
mod handlers;
mod kept_upstream;
mod layers;
mod lifecycle;
mod module_commands;
mod module_new;
mod module_queues;
mod next;
mod own_tls;
mod parity;
mod programs;
mod project_tests;
mod route_changes;
mod several_gateways;
mod several_runtimes;
mod shutdown;
mod storage_metrics;
mod streams;
mod test_runner;
mod watch;

use dgate::pipeline::CompatibleService;
use dgate::{Body, Builder, DGate, Exchange, Pipeline, Request};
use tower::ServiceExt;

/// A request without `Host`.
fn request(method: &str, path: &str, body: impl Into<Body>) -> Request {
    http::Request::builder()
        .method(method)
        .uri(path)
        .body(body.into())
        .unwrap()
}

/// Builds the gateway, sends one request without a socket, and reads the whole response.
async fn build_and_call(builder: Builder, request: Request) -> http::Response<String> {
    let Ok(response) = builder.build().await.unwrap().oneshot(request).await;
    let (head, body) = response.into_parts();
    let body = axum::body::to_bytes(body, usize::MAX).await.unwrap();
    http::Response::from_parts(head, String::from_utf8(body.to_vec()).unwrap())
}

/// Builds the gateway, and sends one GET request.
async fn fetch(builder: Builder, path: &str) -> http::Response<String> {
    build_and_call(builder, request("GET", path, "")).await
}

/// A gateway with one route for all paths.
fn gateway_with_stack(stack: impl CompatibleService) -> Builder {
    DGate::builder().route("/**", stack)
}

/// A service that responds with `end`.
fn end() -> Pipeline {
    Pipeline::handler(async |_: Exchange| "end")
}
