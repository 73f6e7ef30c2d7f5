//! A request handler runs where its layer is written, whatever the inner service is. Also tests
//! the warnings about the order of layers, and the `authenticate` export of a module layer.

use super::*;
use dgate::hook::RequestHandlerLayer;
use dgate::layer::{BreakerConfig, CircuitBreakerLayer, TimeoutLayer};
use dgate::{DGate, Error, ErrorKind, HookLayer, plugin};
use dgate_plugin_cache::Cache;
use dgate_plugin_forward_auth::ForwardAuth;
use futures_util::FutureExt;
use std::time::Duration;
use tower::util::{BoxCloneSyncService, MapRequestLayer};
use tower::{Layer, ServiceBuilder};

fn cache() -> HookLayer {
    plugin::new::<Cache>(Default::default()).unwrap()
}

/// A module that responds with 200 and the code of the inner service's error.
fn fallback() -> JsModule {
    module(
        "export default { async fetch(_, env, ctx) { return new Response((await (await ctx.next()).json()).code) } }",
    )
}

/// Checks that [`auth_module`] keeps an unauthenticated request from `service`, which calls `app`.
async fn assert_protected<S: CompatibleService>(app: &Application, service: S) {
    let boxed = Pipeline::builder()
        .layer(auth_module())
        .service(service.clone());
    let typed = ServiceBuilder::new()
        .load_shed()
        .layer(auth_module())
        .service(service);
    for builder in [gateway_with_stack(boxed), gateway_with_stack(typed)] {
        let name = std::any::type_name::<S>();
        assert_eq!(
            statuses_with_then_without_key(builder, "DELETE").await,
            ONLY_KEY_ADMITTED,
            "{name}"
        );
        assert_eq!(app.take_calls(), 2, "{name}");
    }
}

#[tokio::test]
async fn auth_protects_any_inner_service() {
    let app = Application::default();

    // Services that contain an `Upstream`, but respond themselves.
    assert_protected(&app, AppWithClient(app.clone(), unused_upstream())).await;
    assert_protected(
        &app,
        AppWithClient(
            app.clone(),
            OpaqueClient {
                _upstream: unused_upstream(),
            },
        ),
    )
    .await;

    // Services that replace the request, and so lose its extensions.
    assert_protected(&app, app.pipeline().layer(MapRequestLayer::new(rebuild))).await;
    assert_protected(&app, MapRequestLayer::new(rebuild).layer(app.pipeline())).await;

    // A request handler that responds instead of its `Upstream`.
    let responder = app.clone();
    let handler = RequestHandlerLayer::from_fn(move |_, _| ready(Ok(responder.respond())));
    assert_protected(&app, handler.layer(unused_upstream())).await;
}

#[tokio::test]
async fn auth_outside_cache_checks_every_hit() {
    let app = Application::default();
    let cached = || app.pipeline().layer(cache());
    let buffered = ServiceBuilder::new()
        .buffer(8)
        .service(auth_function(cached()));
    for builder in [
        gateway_with_stack(buffered),
        gateway_with_stack(auth_function(cached())),
        gateway_with_stack(cached().layer(auth_module())),
    ] {
        assert_eq!(
            statuses_with_then_without_key(builder, "GET").await,
            ONLY_KEY_ADMITTED
        );
        assert_eq!(app.take_calls(), 1, "the second request is a cache hit");
    }
}

#[tokio::test]
async fn global_cache_stays_behind_route_auth() {
    let app = Application::default();
    let router = axum::Router::new().fallback_service(dgate::for_axum::service(app.pipeline()));
    let config = "{version: 1, proxy: {plugins: [cache]}}";
    for builder in [
        gateway_with_stack(app.pipeline().layer(auth_module())),
        gateway_with_stack(auth_module().layer(Pipeline::end(router))),
    ] {
        let builder = builder.config_yaml(config, &[]).global_plugins(true);
        assert_eq!(
            statuses_with_then_without_key(builder, "GET").await,
            ONLY_KEY_ADMITTED
        );
        assert_eq!(app.take_calls(), 1, "the second request is a cache hit");
    }
}

#[tokio::test]
async fn global_cache_needs_a_declared_end() {
    let router = axum::Router::new();
    for builder in [
        gateway_with_stack(auth_module().layer(router.clone())),
        gateway_with_stack(BoxCloneSyncService::new(auth_module().layer(router))),
    ] {
        let builder = builder.config_yaml("{version: 1, proxy: {plugins: [cache]}}", &[]);
        let error = builder.global_plugins(true).build().await.unwrap_err();
        assert!(error.to_string().contains("`Pipeline::end(…)`"), "{error}");
    }
}

#[tokio::test]
async fn fallback_sees_inner_errors() {
    let stack = Pipeline::builder()
        .layer(fallback())
        .layer(CircuitBreakerLayer::new(
            BreakerConfig::default()
                .min_requests(1)
                .open_for(Duration::from_secs(60)),
        ))
        .layer(TimeoutLayer::deadline(Duration::from_millis(1)))
        .service(Pipeline::handler(|_: Exchange| {
            std::future::pending::<()>()
        }));
    // The timeout of the first request opens the circuit for the second.
    for code in ["upstream_timeout", "circuit_open"] {
        let response = fetch(gateway_with_stack(stack.clone()), "/").await;
        assert_eq!(response.status(), 200);
        assert_eq!(response.body(), code);
    }
}

#[tokio::test]
async fn load_shedding_sees_concurrency_limit_through_hook_layer() {
    let calls_next_twice = module(
        "export default { async fetch(_, env, ctx) { await ctx.next(); return ctx.next() } }",
    );
    for (layer, status) in [
        (cache(), 200),
        (HookLayer::new(calls_next_twice), 200),
        (HookLayer::new(auth_module()), 401),
    ] {
        let mut stack = ServiceBuilder::new()
            .load_shed()
            .layer(layer)
            .concurrency_limit(1)
            .service(end());
        let get = || request("GET", "/", "");

        // The first call holds the only slot, so a second one is shed.
        let first = ServiceExt::<Request>::ready(&mut stack)
            .await
            .unwrap()
            .call(get());
        let shed = stack.clone().oneshot(get()).await.unwrap_err();
        assert_eq!(Error::classify(shed).kind(), ErrorKind::Overloaded);
        assert_eq!(first.await.unwrap().status(), status);

        // The slot is free again.
        assert_eq!(stack.oneshot(get()).await.unwrap().status(), status);
    }
}

/// An authentication plugin. The tests send it no request, so its address is never used.
fn forward_auth() -> HookLayer {
    let config = serde_json::from_value(json!({"address": "http://127.0.0.1:1"})).unwrap();
    plugin::new::<ForwardAuth>(config).unwrap()
}

#[tokio::test]
async fn warns_about_responding_plugin_outside_auth() {
    let auth = forward_auth();
    let timeout = TimeoutLayer::deadline(Duration::from_secs(1));
    let advice = "move `forward-auth` outside `cache`";
    // The outermost layer is the last one on a `Pipeline`, but the first on a `ServiceBuilder`.
    assert_warns_once(advice, || end().layer(&auth).layer(timeout).layer(cache()));
    assert_warns_once(advice, || {
        ServiceBuilder::new()
            .layer(cache())
            .layer(&auth)
            .service(unused_upstream())
    });
}

#[tokio::test]
async fn rejects_route_with_cache_outside_auth() {
    let build = |stack: Pipeline| DGate::builder().route("/**", stack).build();
    let Err(error) = build(end().layer(forward_auth()).layer(cache())).await else {
        panic!("a cache hit would skip authentication");
    };
    let message = error.to_string();
    assert!(
        message.contains("move `forward-auth` outside `cache`"),
        "{message}"
    );
    build(end().layer(cache()).layer(forward_auth()))
        .await
        .unwrap();
}

#[tokio::test]
async fn warns_about_responding_plugin_around_router() {
    assert_warns_once("wraps the router", || {
        DGate::builder().layer(cache()).build().now_or_never()
    });
}

#[tokio::test]
async fn does_not_warn_about_responding_plugin_inside_auth() {
    let auth = forward_auth();
    let timeout = TimeoutLayer::deadline(Duration::from_secs(1));
    let logged = order_warnings(|| {
        end()
            .layer(cache())
            .layer(timeout)
            .layer(&auth)
            .layer(fallback())
    });
    assert!(logged.is_empty(), "{logged:?}");
}

/// A module whose `authenticate` export admits requests with `x-key`.
const AUTHENTICATE_BY_KEY: &str = "export const authenticate = (ctx) => ctx.request.headers.has('x-key') ? { name: 'ann' } : new Response('', { status: 401 });";

#[tokio::test]
async fn warns_about_cache_outside_authenticate_export() {
    let stack = end().layer(module(AUTHENTICATE_BY_KEY));
    assert_warns_once("`authenticate`", || stack.layer(cache()));
}

#[tokio::test]
async fn module_layer_runs_authenticate_export() {
    let stack = end().layer(module(AUTHENTICATE_BY_KEY));
    assert_eq!(
        statuses_with_then_without_key(gateway_with_stack(stack), "GET").await,
        ONLY_KEY_ADMITTED
    );
}

#[tokio::test]
async fn authenticate_export_fails_closed_without_required_config() {
    let schema = "export const configSchema = { type: 'object', required: ['realm'] };";
    let unconfigured = end().layer(module(&[AUTHENTICATE_BY_KEY, schema].concat()));
    assert_eq!(
        statuses_with_then_without_key(gateway_with_stack(unconfigured), "GET").await,
        [500; 3]
    );
}

#[tokio::test]
async fn explains_401_for_unknown_consumer_name() {
    let log = Log::capture();
    let stack = end().layer(module("export const authenticate = () => 'ann';"));
    assert_eq!(
        statuses_with_then_without_key(gateway_with_stack(stack), "GET").await,
        [401; 3]
    );
    assert_eq!(log.lines_with("return { name } instead").len(), 1);
}
