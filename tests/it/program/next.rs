//! Request handlers that pass a request on with `Next`, and how hook layers call their inner
//! service.
//!
//! `end()` responds with the text `end`.

use super::{build_and_call, end, fetch, gateway_with_stack, request};
use dgate::hook::{Handlers, RequestModifierLayer, ResponseModifierLayer};
use dgate::layer::{RetryConfig, RetryLayer};
use dgate::{
    Body, BoxError, Error, Exchange, Flow, Guard, HookLayer, HookSet, Hooks, Interrupt, Next,
    Pipeline, Plugin, Request, Response, Setup, Upstream, plugin,
};
use dgate_tests::upstream::{ClosedPort, TestUpstream};
use http::StatusCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use tokio::sync::mpsc;
use tower::limit::ConcurrencyLimitLayer;
use tower::{Layer, ServiceBuilder, ServiceExt};

type ResponseFuture = dgate::BoxFuture<Result<Response, BoxError>>;

/// A handler that is a function of the request and its `Next`.
struct Handler(Box<dyn Fn(Request, Next) -> ResponseFuture + Send + Sync>);

#[plugin(crate = ::dgate)]
impl Plugin for Handler {
    const NAME: &'static str = "handler";
    type Config = ();
    fn new((): (), _: &Setup) -> Result<Self, BoxError> {
        Ok(Self(Box::new(|req, next| next.run(req))))
    }
    async fn request_handler(&self, _: &Exchange, req: Request, next: Next) -> Flow<Response> {
        Ok(self.0(req, next).await?)
    }
}

/// A layer whose request handler is this function.
fn handler<F>(handle: impl Fn(Request, Next) -> F + Send + Sync + 'static) -> HookLayer
where
    F: Future<Output = Result<Response, BoxError>> + Send + 'static,
{
    HookLayer::plugin(Handler(Box::new(move |req, next| {
        Box::pin(handle(req, next))
    })))
}

fn pass_through() -> HookLayer {
    HookLayer::plugin(Handler::new((), &Setup::default()).unwrap())
}

async fn body_text(body: Body) -> String {
    String::from_utf8(
        axum::body::to_bytes(body, usize::MAX)
            .await
            .unwrap()
            .to_vec(),
    )
    .unwrap()
}

/// A handler that changes the inner response's body to `name(body)`.
fn wrapping_handler(name: &'static str) -> HookLayer {
    handler(move |req, next| async move {
        let (head, body) = next.run(req).await?.into_parts();
        let body = format!("{name}({})", body_text(body).await);
        Ok(http::Response::builder()
            .status(head.status)
            .body(body.into())?)
    })
}

#[tokio::test]
async fn handlers_run_in_order_before_service() {
    let origin = TestUpstream::with(async |_| Response::new(Body::from("end")));
    let upstream = Upstream::builder().endpoint(origin.url()).build().unwrap();
    let axum = Pipeline::new(axum::routing::get(async || "end"));
    for service in [end(), upstream.pipeline(), axum] {
        let stack = Pipeline::builder()
            .layer(wrapping_handler("a"))
            .layer(pass_through())
            .layer(wrapping_handler("b"));
        assert_eq!(
            fetch(gateway_with_stack(stack.service(service)), "/")
                .await
                .body(),
            "a(b(end))"
        );
    }
}

#[tokio::test]
async fn last_handler_without_service_gets_404() {
    let stack = pass_through().layer(Pipeline::of(Handlers));
    assert_eq!(fetch(gateway_with_stack(stack), "/").await.status(), 404);
}

#[tokio::test]
async fn calling_next_twice_runs_later_modifiers_twice() {
    let request_modifier_calls = Arc::new(AtomicUsize::new(0));
    let response_modifier_calls = Arc::new(AtomicUsize::new(0));
    let request_counter = request_modifier_calls.clone();
    let response_counter = response_modifier_calls.clone();
    let twice = handler(|req, next| async move {
        let (one, two) = tokio::try_join!(next.run(req), next.run(request("GET", "/", "")))?;
        let joined = body_text(one.into_body()).await + &body_text(two.into_body()).await;
        Ok(Response::new(joined.into()))
    });
    let stack = Pipeline::builder()
        .layer(twice)
        .layer(RequestModifierLayer::from_fn(move |_, req| {
            request_counter.fetch_add(1, Relaxed);
            async { Ok(req) }
        }))
        .layer(ResponseModifierLayer::from_fn(move |_, res| {
            response_counter.fetch_add(1, Relaxed);
            async { Ok(res) }
        }))
        .layer(wrapping_handler("b"));
    assert_eq!(
        fetch(gateway_with_stack(stack.service(end())), "/")
            .await
            .body(),
        "b(end)b(end)"
    );
    assert_eq!(request_modifier_calls.load(Relaxed), 2);
    assert_eq!(response_modifier_calls.load(Relaxed), 2);
}

#[tokio::test]
async fn handler_can_forward_body_after_reading_it() {
    let origin = TestUpstream::with(async |req| Response::new(Body::from(req.body)));
    let appends_to_body = handler(|req, next| async move {
        let (head, body) = req.into_parts();
        let longer = body_text(body).await + " and more";
        next.run(Request::from_parts(head, longer.into())).await
    });
    let stack = appends_to_body.layer(Upstream::builder().endpoint(origin.url()).build().unwrap());
    let mut req = request("POST", "/", "text");
    // The length of the original body must not truncate the longer one.
    req.headers_mut().insert("content-length", 4.into());
    assert_eq!(
        build_and_call(gateway_with_stack(stack), req).await.body(),
        "text and more"
    );
}

fn unreachable_upstream(port: &ClosedPort) -> Upstream {
    let url = format!("http://{}", port.addr());
    Upstream::builder().endpoint(url).build().unwrap()
}

#[tokio::test]
async fn handler_receives_service_error() {
    let down = ClosedPort::new();
    let upstream = unreachable_upstream(&down);
    let reports_error_code = handler(|req, next| async move {
        let error = Error::classify(next.run(req).await.unwrap_err());
        Ok(Response::new(error.code().into()))
    });
    assert_eq!(
        fetch(gateway_with_stack(reports_error_code.layer(upstream)), "/")
            .await
            .body(),
        "upstream_connect_failed"
    );
}

#[tokio::test]
async fn service_error_keeps_status_through_handler() {
    let down = ClosedPort::new();
    let upstream = unreachable_upstream(&down);
    assert_eq!(
        fetch(gateway_with_stack(pass_through().layer(upstream)), "/")
            .await
            .status(),
        502
    );
}

#[tokio::test]
async fn next_can_run_after_handler_has_responded() {
    let (next_sender, mut next_receiver) = mpsc::unbounded_channel();
    let keeps_next = handler(move |_, next| {
        next_sender.send(next).unwrap();
        async { Ok(Response::new("stale".into())) }
    });
    let stack = Pipeline::builder().layer(keeps_next).service(end());
    assert_eq!(fetch(gateway_with_stack(stack), "/").await.body(), "stale");

    let next = next_receiver.recv().await.unwrap();
    let late_response = next.run(request("GET", "/", "")).await;
    assert_eq!(body_text(late_response.unwrap().into_body()).await, "end");
}

#[tokio::test]
async fn retry_calls_handler_for_each_attempt() {
    let flaky = Pipeline::handler(async |ctx: Exchange| match ctx.attempt() {
        0 => (StatusCode::BAD_GATEWAY, "down"),
        _ => (StatusCode::OK, "end"),
    });
    let stack = Pipeline::builder()
        .layer(RetryLayer::new(RetryConfig::default()))
        .layer(wrapping_handler("a"));
    assert_eq!(
        fetch(gateway_with_stack(stack.service(flaky)), "/")
            .await
            .body(),
        "a(end)"
    );
}

#[tokio::test]
async fn hook_layer_uses_capacity_reserved_by_poll_ready() {
    let modifier = RequestModifierLayer::from_fn(async |_, req| Ok(req));
    let mut stack = ServiceBuilder::new()
        .layer(modifier)
        .layer(ConcurrencyLimitLayer::new(1))
        .service(end());
    // `poll_ready` reserves the only slot, so the call would hang if the layer waited for another.
    for _ in 0..3 {
        let response = (&mut stack).oneshot(request("GET", "/", "")).await;
        assert_eq!(response.unwrap().status(), 200);
    }
}

#[tokio::test]
async fn request_modifier_layer_runs_guard() {
    struct Rejects;
    impl Hooks for Rejects {
        fn points(&self) -> HookSet {
            HookSet::GUARD
        }
        fn guard(&self, _: &Exchange, _: &mut Request) -> Flow<Guard> {
            Err(Interrupt::reply(StatusCode::FORBIDDEN))
        }
    }
    let stack = RequestModifierLayer::new(Rejects).layer(end());
    assert_eq!(fetch(gateway_with_stack(stack), "/").await.status(), 403);
}
