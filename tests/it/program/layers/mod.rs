//! Modules and plugins as tower layers, in stacks that an application builds.

mod adapters;
mod binding;
mod diagnostics;
mod in_place;
mod random;
mod shutdown;

use super::{build_and_call, end, fetch, gateway_with_stack, request};
use axum::response::IntoResponse;
use dgate::js::JsModule;
use dgate::pipeline::CompatibleService;
use dgate::{BoxError, Builder, Exchange, Pipeline, Request, Response, Upstream};
use http::StatusCode;
use serde_json::json;
use std::future::{Ready, ready};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::task::{Context, Poll};
use tower::{Service, ServiceExt, service_fn};
use tracing_subscriber::util::SubscriberInitExt;

fn module(source: &str) -> JsModule {
    let module = serde_json::from_value(json!({"name": "m", "source": source})).unwrap();
    JsModule::compile("m", &[module]).unwrap()
}

/// Authentication in a Worker-style request handler.
fn auth_module() -> JsModule {
    module(
        "export default { fetch: (req, _, ctx) => req.headers.has('x-key') ? ctx.next() : new Response('', { status: 401 }) }",
    )
}

/// Authentication in a function, which hides its inner service.
fn auth_function(inner: Pipeline) -> impl CompatibleService<Res = Response, Err = BoxError> {
    service_fn(
        move |req: Request| -> dgate::BoxFuture<Result<Response, BoxError>> {
            if req.headers().contains_key("x-key") {
                return inner.answer(req);
            }
            Box::pin(ready(Ok(StatusCode::UNAUTHORIZED.into_response())))
        },
    )
}

/// A new request without the extensions of the original.
fn rebuild(req: Request) -> Request {
    let mut new = request(req.method().as_str(), req.uri().path(), "");
    *new.headers_mut() = req.headers().clone();
    new
}

fn unused_upstream() -> Upstream {
    Upstream::builder().build().unwrap()
}

/// Counts the requests that reach the application.
#[derive(Clone, Default)]
struct Application(Arc<AtomicU32>);

impl Application {
    fn respond(&self) -> Response {
        self.0.fetch_add(1, SeqCst);
        ([("cache-control", "public, max-age=60")], "report").into_response()
    }

    fn pipeline(&self) -> Pipeline {
        let app = self.clone();
        Pipeline::handler(move |_: Exchange| ready(app.respond()))
    }

    fn take_calls(&self) -> u32 {
        self.0.swap(0, SeqCst)
    }
}

/// An application that holds a client, and responds itself.
#[derive(Clone)]
struct AppWithClient<C>(Application, C);

/// Holds an upstream without naming it in a type argument.
#[derive(Clone)]
struct OpaqueClient {
    _upstream: Upstream,
}

impl<C> Service<Request> for AppWithClient<C> {
    type Response = Response;
    type Error = BoxError;
    type Future = Ready<Result<Response, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Request) -> Self::Future {
        ready(Ok(self.0.respond()))
    }
}

/// The result of [`statuses_with_then_without_key`] if authentication works.
const ONLY_KEY_ADMITTED: [u16; 3] = [200, 200, 401];

/// The statuses of two authenticated requests and an unauthenticated one.
async fn statuses_with_then_without_key(builder: Builder, method: &str) -> Vec<u16> {
    let gateway = builder.build().await.unwrap();
    let mut statuses = Vec::new();
    for has_key in [true, true, false] {
        let mut req = request(method, "http://a.test/report", "");
        if has_key {
            req.headers_mut().insert("x-key", 1.into());
        }
        let Ok(response) = gateway.clone().oneshot(req).await;
        statuses.push(response.status().as_u16());
        axum::body::to_bytes(response.into_body(), usize::MAX)
            .await
            .unwrap();
    }
    statuses
}

/// Captures this thread's log output until dropped.
struct Log {
    file: tempfile::NamedTempFile,
    _guard: tracing::subscriber::DefaultGuard,
}

impl Log {
    fn capture() -> Self {
        let file = tempfile::NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt().with_writer(Arc::new(file.reopen().unwrap()));
        let _guard = subscriber.finish().set_default();
        Self { file, _guard }
    }

    fn lines_with(&self, part: &str) -> Vec<String> {
        let text = std::fs::read_to_string(self.file.path()).unwrap();
        text.lines()
            .filter(|line| line.contains(part))
            .map(str::to_owned)
            .collect()
    }
}

/// The warnings about the order of layers that `build` logs.
fn order_warnings<T>(build: impl FnOnce() -> T) -> Vec<String> {
    let log = Log::capture();
    build();
    log.lines_with("order of layers")
}

#[track_caller]
fn assert_warns_once<T>(expected: &str, build: impl FnOnce() -> T) {
    let logged = order_warnings(build);
    assert!(
        logged.len() == 1 && logged[0].contains(expected),
        "{logged:?}"
    );
}
