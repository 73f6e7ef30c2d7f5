//! An application's layers around the router. If one calls the router twice, the second route
//! inherits nothing from the first. A layer can also use the `Exchange` while the gateway does.

use super::{ANN, Backend, configured, get};
use axum::middleware::{Next, from_fn};
use dgate::{Body, DGate, Exchange, Request, Response};
use serde_json::{Value, json};
use std::sync::Arc;

/// Routes the request, and then a copy with the path in `x-then`, or both concurrently if
/// `x-concurrent` is `true`. Returns the copy's response, with the matched route in `x-route`.
async fn call_router_twice(req: Request, next: Next) -> Response {
    let ctx = Exchange::of(&req).unwrap().clone();
    let (mut head, _) = req.into_parts();
    let first = next
        .clone()
        .run(Request::from_parts(head.clone(), Body::empty()));
    head.uri = head.headers["x-then"].as_bytes().try_into().unwrap();
    let is_concurrent = head.headers["x-concurrent"] == "true";
    let second = next.run(Request::from_parts(head, Body::empty()));
    let mut response = if is_concurrent {
        tokio::join!(first, second).1
    } else {
        first.await;
        second.await
    };
    let route = ctx.route().unwrap().name.parse().unwrap();
    response.headers_mut().insert("x-route", route);
    response
}

/// A gateway behind [`call_router_twice`]. Ann has access to `orders` and `invoices` only.
async fn gateway_that_routes_twice(app: &Backend, tenant: &Backend) -> DGate {
    let mut resources = json!({
        "consumers": [{"name": "ann", "routes": ["orders", "invoices"], "credentials": [{"key": ANN.1}]}],
        "modules": [
            {"name": "deny", "source": "export const position = 'listed'; export default { fetch: (request, _, ctx) => request.headers.has('x-member') ? ctx.next() : new Response('', { status: 401 }) }"},
            {"name": "pass", "source": "export default { fetch: (request, _, ctx) => ctx.next() }"},
            {"name": "pause", "source": "export async function requestModifier() { await scheduler.wait(1); }"},
            {"name": "tenant", "source": format!("export const fetchUpstream = () => '{}';", tenant.url)},
        ],
        "services": [
            {"name": "app", "urls": [app.url]},
            {"name": "tenant", "urls": [tenant.url]},
            {"name": "internal", "urls": [app.url], "require_auth": true},
        ],
        "routes": [
            {"name": "new", "paths": ["/new/{id}"], "service": "app"},
            {"name": "old", "paths": ["/old/{id}"], "service": "app", "upstream_path": "/v1/{id}"},
            {"name": "orders", "paths": ["/orders"], "service": "app", "plugins": ["key-auth"]},
            {"name": "invoices", "paths": ["/invoices"], "service": "app", "plugins": ["key-auth"]},
            {"name": "billing", "paths": ["/billing"], "service": "app", "plugins": ["key-auth"]},
            {"name": "internal", "paths": ["/internal"], "service": "internal"},
            {"name": "report", "paths": ["/report"], "service": "app", "plugins": ["module/pass"]},
            {"name": "private", "paths": ["/private"], "service": "app", "plugins": ["module/deny", "module/pause"]},
            {"name": "tenant", "paths": ["/tenant"], "service": "tenant", "plugins": ["module/tenant"]},
        ],
    });
    // `app` and `internal` share a backend, so the public routes bypass `require_auth`.
    for route in resources["routes"].as_array_mut().unwrap() {
        route["tags"] = json!(["opens:internal"]);
    }
    let builder = configured(resources).layer(dgate::layer::axum(from_fn(call_router_twice)));
    builder.build().await.unwrap()
}

/// Sends Ann's requests, each of which passes the router twice.
struct TwoCalls<'a> {
    gateway: &'a DGate,
    is_concurrent: &'static str,
}

impl<'a> TwoCalls<'a> {
    /// The calls are made one after the other, or concurrently.
    fn in_each_mode(gateway: &'a DGate) -> [Self; 2] {
        ["false", "true"].map(|is_concurrent| Self {
            gateway,
            is_concurrent,
        })
    }

    /// Requests `first`, and returns the response for `second`. The `x-` headers are the arguments of
    /// [`call_router_twice`].
    async fn get(&self, first: &str, second: &str) -> http::Response<Value> {
        let headers = [
            ANN,
            ("x-then", second),
            ("x-concurrent", self.is_concurrent),
        ];
        get(self.gateway, first, &headers).await
    }
}

#[tokio::test]
async fn second_call_has_own_route_match() {
    let app = Backend::start("app").await;
    let tenant = Backend::start("tenant").await;
    let gateway = gateway_that_routes_twice(&app, &tenant).await;
    for calls in TwoCalls::in_each_mode(&gateway) {
        let response = calls.get("/new/1", "/old/2").await;
        assert_eq!(response.body()["path"], "/v1/2");
        assert_eq!(response.headers()["x-route"], "old");
    }
}

#[tokio::test]
async fn each_route_decides_access_itself() {
    let app = Backend::start("app").await;
    let tenant = Backend::start("tenant").await;
    let gateway = gateway_that_routes_twice(&app, &tenant).await;
    for calls in TwoCalls::in_each_mode(&gateway) {
        // Ann's access to the first route does not grant access to the second.
        assert_eq!(calls.get("/orders", "/billing").await.status(), 403);
        assert_eq!(calls.get("/orders", "/internal").await.status(), 403);
        // Only the second route's module decides: `private` rejects, and `report` admits.
        assert_eq!(calls.get("/report", "/private").await.status(), 401);
        assert_eq!(calls.get("/private", "/report").await.status(), 200);
    }
}

#[tokio::test]
async fn selected_upstream_stays_with_first_route() {
    let app = Backend::start("app").await;
    let tenant = Backend::start("tenant").await;
    let gateway = gateway_that_routes_twice(&app, &tenant).await;
    for calls in TwoCalls::in_each_mode(&gateway) {
        let response = calls.get("/tenant", "/new/1").await;
        assert_eq!(response.body()["backend"], "app");
    }
}

#[tokio::test]
async fn key_hidden_from_upstream_authenticates_both_calls() {
    let app = Backend::start("app").await;
    let tenant = Backend::start("tenant").await;
    let gateway = gateway_that_routes_twice(&app, &tenant).await;
    for calls in TwoCalls::in_each_mode(&gateway) {
        // Discard the requests of the previous mode.
        app.take_requests();
        let response = calls.get("/orders", "/invoices").await;
        assert_eq!(response.body()["consumer"], "ann");
        // Neither call forwards the key.
        assert_eq!(app.take_values("apikey"), ["", ""]);
    }
}

#[test]
fn exchange_methods_do_not_block_while_variables_are_borrowed() {
    let ctx = Exchange::new(Default::default());
    // The variables stay borrowed during all of the following calls, which must still return.
    let _vars = ctx.vars();

    ctx.set_personal();
    ctx.choose_no_service();
    ctx.set_attempt_headers(Default::default());
    ctx.set_identity(dgate::exchange::Identity::default());
    ctx.set_call_var(7_u8);
    dgate::reply::on_error_handler_response(&ctx, |_, _| {});

    // Getters, which return the values set above or the defaults.
    assert!(ctx.is_user_specific());
    assert!(ctx.consumer_key().is_none());
    assert!(ctx.namespace().is_none());
    assert!(ctx.response_deadline().is_none());
    assert!(ctx.id_headers().is_empty());
    assert!(!ctx.has_fetch_upstream());
    assert_eq!(ctx.fallbacks().fixed, 0);
    // An empty name stands for no service.
    assert_eq!(ctx.chosen_service().as_deref(), Some(""));
    assert_eq!(ctx.call_var(), Some(Arc::new(7_u8)));
}
