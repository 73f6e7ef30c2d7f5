//! Tests of paths with axum's extractors and routers: dot segments must not bypass a check, and a
//! nested router's prefix must stay stripped.

use super::get;
use super::layers::{backend, pipeline_to};
use crate::program::request;
use async_trait::async_trait;
use axum::Router;
use axum::extract::Path;
use axum::middleware::from_fn;
use axum::response::IntoResponse;
use dgate::layer::rewrite::upstream_path;
use dgate::{DGate, Exchange, Flow, HookLayer, HookSet, Hooks, Next, Request, Response, for_axum};
use http::StatusCode;
use std::collections::HashMap;
use tower::ServiceExt;

/// Middleware that responds with 403 unless the path parameter `user` is `ann`.
async fn only_ann(
    Path(params): Path<HashMap<String, String>>,
    req: Request,
    next: axum::middleware::Next,
) -> Response {
    if params["user"] != "ann" {
        return StatusCode::FORBIDDEN.into_response();
    }
    next.run(req).await
}

#[tokio::test]
async fn dot_segments_cannot_bypass_path_parameter_check() {
    let app = backend("app", 200);
    let stack = pipeline_to(&app).layer(dgate::layer::axum(from_fn(only_ann)));
    let gateway = DGate::builder()
        .route("/u/{user}/**", stack)
        .build()
        .await
        .unwrap();
    for (path, status) in [
        ("/u/bob/x", 403),
        // The dot segments change the value of `user`.
        ("/u/bob/../ann/x", 400),
        ("/u/bob/%2e%2e/ann/x", 400),
        // These dot segments leave `user` unchanged.
        ("/u/ann/a/../x", 200),
    ] {
        assert_eq!(get(&gateway, path, &[]).await.status(), status, "{path}");
    }
    assert_eq!(app.requests().len(), 1);
}

#[tokio::test]
async fn tower_layer_allows_dot_segments_in_object_keys() {
    let store = backend("store", 200);
    let stack = pipeline_to(&store).layer(tower_http::cors::CorsLayer::permissive());
    let gateway = DGate::builder()
        .route("/{bucket}/{*key}", stack)
        .build()
        .await
        .unwrap();
    // As in an object store, `a/../b` is a key. The layer does not read path parameters.
    assert_eq!(get(&gateway, "/photos/a/../b", &[]).await.status(), 200);
}

#[tokio::test]
async fn dot_segments_cannot_bypass_axum_router() {
    let app = backend("app", 200);
    let router: Router = Router::new()
        .route_service("/u/{user}", for_axum::service(pipeline_to(&app)))
        .layer(from_fn(only_ann));
    let gateway = DGate::builder().route("/**", router).build().await.unwrap();
    for (path, status) in [("/u/ann", 200), ("/u/bob/../ann", 400)] {
        assert_eq!(get(&gateway, path, &[]).await.status(), status, "{path}");
    }
}

/// Calls the inner service, and then responds with the path that an upstream would receive.
struct PathAfterCall;

#[async_trait]
impl Hooks for PathAfterCall {
    fn points(&self) -> HookSet {
        HookSet::REQUEST_HANDLER
    }

    async fn request_handler_with_next(
        &self,
        ctx: &Exchange,
        req: Request,
        next: Next,
    ) -> Flow<Response> {
        let uri = req.uri().clone();
        next.run(req).await?;
        Ok(upstream_path(ctx, uri.path()).to_owned().into_response())
    }
}

#[tokio::test]
async fn nest_prefix_stays_stripped_after_plugin_calls_next() {
    let docs: Router = Router::new()
        .fallback(async || "page")
        .layer(for_axum::layer(HookLayer::new(PathAfterCall)));
    let mut req = request("GET", "/docs/intro", "");
    req.headers_mut().insert("host", "a.test".parse().unwrap());
    let Ok(response) = Router::new().nest_service("/docs", docs).oneshot(req).await;
    let body = axum::body::to_bytes(response.into_body(), usize::MAX)
        .await
        .unwrap();
    assert_eq!(body, "/intro");
}
