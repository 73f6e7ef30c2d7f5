//! Tests of errors and panics that pass between the gateway and third-party layers.

use super::{build_and_call, end, fetch, gateway_with_stack, request};
use dgate::hook::ErrorHandlerLayer;
use dgate::layer::{BodyLimitLayer, RetryConfig, RetryLayer};
use dgate::{Body, BoxError, DGate, Error, ErrorKind, Exchange, Pipeline, Request, Response};
use dgate_tests::upstream::{ClosedPort, TestUpstream};
use http_body_util::{BodyExt, Limited};
use hyper_util::{client::legacy::Client, rt::TokioExecutor};
use std::convert::Infallible;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tower::util::{MapRequestLayer, MapResponseLayer};
use tower::{Layer, ServiceBuilder, ServiceExt, service_fn};

/// Copies the status that this layer sees to `x-seen-status`.
fn add_status_header(mut res: Response) -> Response {
    let status = res.status().as_u16();
    res.headers_mut().insert("x-seen-status", status.into());
    res
}

/// A body of five bytes without a declared length.
fn streamed_body() -> Body {
    Body::from_stream(futures_util::stream::iter([Ok::<_, Infallible>("12345")]))
}

/// Handlers that panic with the message `broken`.
fn panicking_handlers() -> [Pipeline; 2] {
    async fn panics_when_polled(_: Exchange) {
        panic!("broken")
    }
    fn panics_when_called(_: Exchange) -> std::future::Ready<()> {
        panic!("broken")
    }
    [
        Pipeline::handler(panics_when_polled),
        Pipeline::handler(panics_when_called),
    ]
}

#[tokio::test]
async fn panic_becomes_internal_error_without_its_message() {
    for stack in panicking_handlers() {
        let response = fetch(gateway_with_stack(stack), "/").await;
        assert_eq!(response.status(), 500);
        assert!(response.body().contains("internal") && !response.body().contains("broken"));
    }
}

#[tokio::test]
async fn layers_see_panics_as_500() {
    for stack in panicking_handlers() {
        let layer = MapResponseLayer::new(add_status_header);
        let on_gateway = gateway_with_stack(stack.clone()).layer(layer.clone());
        let on_route = gateway_with_stack(stack.layer(dgate::layer::axum(layer)));
        for builder in [on_gateway, on_route] {
            assert_eq!(fetch(builder, "/").await.headers()["x-seen-status"], "500");
        }
    }
}

#[tokio::test]
async fn outer_error_handler_gets_router_errors() {
    let handler = ErrorHandlerLayer::from_fn(async |_: Exchange, error: Error| {
        if error.detail().contains("/handled") {
            Ok(Response::new(Body::from(error.code())))
        } else {
            Err(error)
        }
    });
    let builder = DGate::builder()
        .layer(handler)
        .layer(MapResponseLayer::new(add_status_header));

    // The gateway has no routes. The handler responds to one error, and passes on the other.
    assert_eq!(fetch(builder.clone(), "/handled").await.body(), "no_route");
    assert_eq!(
        fetch(builder, "/other").await.headers()["x-seen-status"],
        "404"
    );
}

#[tokio::test(start_paused = true)]
async fn maps_tower_errors_to_statuses() {
    let hanging = Pipeline::handler(|_: Exchange| std::future::pending::<()>());
    let builder = gateway_with_stack(hanging).layer(MapResponseLayer::new(add_status_header));
    let overloaded = ServiceBuilder::new().load_shed().concurrency_limit(0);
    assert_eq!(
        fetch(builder.clone().layer(overloaded), "/")
            .await
            .headers()["x-seen-status"],
        "503"
    );

    let timeout = ServiceBuilder::new().timeout(Duration::from_secs(1));
    assert_eq!(
        fetch(builder.layer(timeout), "/").await.headers()["x-seen-status"],
        "504"
    );
}

#[tokio::test]
async fn limited_body_in_front_of_upstream_causes_413() {
    let upstream = TestUpstream::echo();
    let limit = MapRequestLayer::new(|req: Request| req.map(|body| Limited::new(body, 4)));
    let builder = DGate::builder().layer(limit).proxy("/", upstream.url());
    for method in ["POST", "PUT"] {
        assert_eq!(
            build_and_call(builder.clone(), request(method, "/", streamed_body()))
                .await
                .status(),
            413,
            "{method}"
        );
    }
}

#[tokio::test]
async fn body_limit_layer_in_front_of_router_causes_413() {
    let app = BodyLimitLayer::new(4).layer(axum::Router::<()>::new());
    assert_eq!(
        build_and_call(gateway_with_stack(app), request("POST", "/", "12345"))
            .await
            .status(),
        413
    );
}

#[tokio::test]
async fn retries_refused_hyper_connection() {
    let port = ClosedPort::new();
    let client = Client::builder(TokioExecutor::new()).build_http::<Body>();
    let stack = ServiceBuilder::new()
        .layer(RetryLayer::new(RetryConfig::default()))
        .concurrency_limit(1)
        .service(client);
    let req = request("POST", &format!("http://{}/", port.addr()), "a");
    let error = Error::classify(stack.oneshot(req).await.unwrap_err());
    // One attempt and the two default retries: after a failed connection, even a POST is retried.
    assert_eq!(
        (error.kind(), error.attempts()),
        (ErrorKind::UpstreamConnect, 3)
    );
}

#[tokio::test(start_paused = true)]
async fn retry_if_decides_on_unknown_errors() {
    for (method, message, attempts) in [
        ("GET", "busy", 3),
        ("GET", "broken", 1),
        // The predicate does not override the list of retryable methods.
        ("POST", "busy", 1),
    ] {
        let calls = Arc::new(AtomicU32::new(0));
        let counted = calls.clone();
        let failing = service_fn(move |_: Request| {
            counted.fetch_add(1, SeqCst);
            std::future::ready(Err::<Response, BoxError>(message.into()))
        });
        let config = RetryConfig::default().retry_if(|error| error.to_string() == "busy");
        build_and_call(
            gateway_with_stack(failing).layer(RetryLayer::new(config)),
            request(method, "/", ""),
        )
        .await;
        assert_eq!(calls.load(SeqCst), attempts, "{method} {message}");
    }
}

#[tokio::test]
async fn dropped_body_is_disconnect_only_before_declared_length() {
    // The body is dropped after five bytes.
    for (length, has_client_left) in [("5", false), ("6", true)] {
        let client_left_watch = Arc::new(OnceLock::new());
        let handler_slot = client_left_watch.clone();
        let stack = Pipeline::handler(move |ctx: Exchange| {
            handler_slot.get_or_init(|| ctx.client_disconnected());
            std::future::ready(([("content-length", length)], streamed_body()))
        });
        let gateway = gateway_with_stack(stack).build().await.unwrap();
        let Ok(response) = gateway.oneshot(request("GET", "/", "")).await;
        // Like a server, this does not poll for the end.
        response.into_body().frame().await.unwrap().unwrap();
        assert_eq!(*client_left_watch.get().unwrap().borrow(), has_client_left);
    }
}

#[tokio::test]
async fn hides_function_names_from_clients() {
    let hook = dgate::hook::RequestModifierLayer::from_fn(async |_: Exchange, _: Request| {
        Err("thrown".into())
    });
    let response = fetch(gateway_with_stack(end().layer(hook)), "/").await;
    assert!(response.body().contains("module_error"));
    // The name of a Rust function would contain `::`.
    assert!(!response.body().contains("::"));
}
