//! Each entry wraps the entries after it, and a handler stays behind its protection.

use super::admission::{Site, admitted_by};
use super::{ANN, Backend, configured, get};
use dgate::{Body, BoxError, Exchange, Flow, Request, Setup};
use dgate_tests::client::Reply;
use dgate_tests::gateway::{TestGateway, call};
use serde_json::{Value, json};

const TOKEN: (&str, &str) = ("x-token", "1");

async fn status(site: &Site, headers: &[(&str, &str)]) -> u16 {
    site.get("/", headers).await.status
}

#[tokio::test]
async fn a_guard_sees_the_client_and_not_a_later_transform() {
    let site = Site::start(&[]).await;
    for plugins in [
        &["token", "set-token"][..],
        &["token", "set-token", "any-address"],
    ] {
        site.with_plugins(plugins).await;
        assert_eq!(status(&site, &[]).await, 401, "{plugins:?}");
        assert_eq!(status(&site, &[TOKEN]).await, 200, "{plugins:?}");
    }
}

#[tokio::test]
async fn later_entries_never_see_the_rejection_of_a_guard() {
    let site = Site::start(&[]).await;
    site.with_plugins(&["deny-worker", "fallback"]).await;
    assert_eq!(status(&site, &[]).await, 403);

    site.with_plugins(&["token", "one-request"]).await;
    for (headers, expected) in [(&[][..], 401), (&[TOKEN], 200), (&[TOKEN], 429)] {
        assert_eq!(status(&site, headers).await, expected);
    }
}

#[tokio::test]
async fn a_handler_follows_access_control_in_any_list() {
    let site = Site::start(&[]).await;
    for (check, expected) in [("key-auth", 401), ("ip-restriction", 403), ("blocked", 403)] {
        site.configure([&["function"], &[], &[check], &[]]).await;
        assert_eq!(status(&site, &[]).await, expected, "{check}");
    }
}

#[tokio::test]
async fn an_entry_that_overtakes_a_guard_cannot_serve() {
    let site = Site::start(&[]).await;
    for plugins in [
        ["token", "reply", "any-address"],
        ["deny-worker", "fallback", "any-address"],
        ["token", "fallback", "key-auth"],
        ["deny-later", "fallback", "any-address"],
    ] {
        site.with_overtaker(plugins).await;
        assert_eq!(status(&site, &[]).await, 500, "{plugins:?}");
    }
    for (plugins, expected) in [
        (["token", "moved", "any-address"], "moved"),
        (["function", "idle-modifier", "any-address"], "function"),
        (["idle-handler", "idle-response", "any-address"], "backend"),
    ] {
        let reply = site.with_overtaker(plugins).await.get("/", &[]).await;
        assert_eq!(admitted_by(&reply), Some(expected), "{plugins:?}");
    }
}

#[tokio::test]
async fn a_cache_hit_passes_the_entries_after_a_handler() {
    let site = Site::start(&[]).await;
    site.with_plugins(&["cache", "idle-handler", "two-requests"])
        .await;
    for expected in [200, 200, 429] {
        assert_eq!(status(&site, &[]).await, expected);
    }
    assert_eq!(site.app.take_requests().len(), 1);
}

/// One route, the services `app` and `other`, and some modules.
fn resources(mut route: Value, app: &Backend, other: &Backend) -> Value {
    let modules = [
        ("function", "export const requestHandler = () => 'content';"),
        (
            "check",
            "export const requestModifier = (ctx) => ctx.request.headers.has('x-token') ? undefined : new Response(null, { status: 403 });",
        ),
        (
            "signer",
            "export const position = 'last';
            export const requestHandler = (ctx) => ctx.next(ctx.request, { headers: { 'x-token': ctx.url.pathname } });",
        ),
        (
            "guard",
            "export const position = 'listed';
            export const requestHandler = (ctx) => ctx.request.headers.has('x-token') ? ctx.next() : new Response(null, { status: 401 });",
        ),
        (
            "echo",
            "export const responseModifier = (ctx) => { ctx.response.headers.set('x-seen', ctx.request.headers.get('x-token') ?? 'none'); };",
        ),
        (
            "download",
            "export const requestModifier = () => Response.redirect('https://files.test/a?signature=s', 307);",
        ),
        (
            "choose",
            "export const position = 'listed';
            export const requestHandler = (ctx) => ctx.next(ctx.request, { service: 'other' });",
        ),
        (
            "paths",
            "export const requestHandler = (ctx) => ctx.next(new URL(ctx.url.pathname === '/old' ? '/new' : ctx.url.pathname, ctx.url));",
        ),
    ];
    route["name"] = "all".into();
    route["paths"] = json!(["/**"]);
    json!({
        "modules": modules.map(|(name, source)| json!({"name": name, "source": source})),
        "services": [{"name": "app", "urls": [app.url]}, {"name": "other", "urls": [other.url]}],
        "routes": [route],
    })
}

async fn route_with(route: Value, app: &Backend, other: &Backend) -> dgate::DGate {
    let builder = configured(resources(route, app, other));
    builder.build().await.unwrap()
}

/// Like [`route_with`], for a route that is an error in new input.
async fn stored_route(route: Value, app: &Backend) -> TestGateway {
    let mut all = resources(route, app, app);
    all["consumers"] = json!([{"name": "ann", "credentials": [{"key": ANN.1}]}]);
    let gateway = TestGateway::start(json!({}));
    gateway.restore(all).await;
    gateway
}

async fn get_root(gateway: &TestGateway, headers: &[(&str, &str)]) -> Reply {
    call(gateway.addr(), "GET", "/", headers, None).await
}

#[tokio::test]
async fn a_stored_function_passes_later_checks_without_a_service_or_with_the_setting() {
    let app = Backend::start("app").await;
    for route in [
        json!({"plugins": ["module/function", "module/check"]}),
        json!({"modules": ["function", "check"]}),
        json!({"service": "app", "request_handlers": "last", "plugins": ["module/function", "module/check"]}),
    ] {
        let gateway = stored_route(route.clone(), &app).await;
        assert_eq!(get_root(&gateway, &[]).await.status, 403, "{route}");
        assert_eq!(get_root(&gateway, &[TOKEN]).await.text(), "content");
    }
}

#[tokio::test]
async fn a_conditional_response_does_not_run_a_function_before_access_control() {
    let app = Backend::start("app").await;
    let allowlist = json!({"name": "ip-restriction", "config": {"allow": ["10.0.0.0/8"]}});
    let when = json!({"headers": {"x-token": "1"}});
    for responder in [
        json!({"name": "mock", "when": when}),
        json!({"name": "redirect", "config": {"location": "/b"}, "when": when}),
    ] {
        for (check, expected) in [(json!("key-auth"), 401), (allowlist.clone(), 403)] {
            let route = json!({"plugins": ["module/function", responder, check]});
            let gateway = stored_route(route.clone(), &app).await;
            let status = get_root(&gateway, &[TOKEN]).await.status;
            assert_eq!(status, expected, "{route}");
        }
    }
}

fn set_token(value: &str) -> Value {
    json!({"name": "request-transform", "config": {"set": {"headers": {"x-token": value}}}})
}

#[tokio::test]
async fn a_handler_does_not_hide_a_transform_from_a_later_module() {
    let app = Backend::start("app").await;
    let plugins = json!(["module/guard", set_token("set"), "module/echo", "key-auth"]);
    let gateway = route_with(json!({"service": "app", "plugins": plugins}), &app, &app).await;
    let response = get(&gateway, "/", &[ANN, TOKEN]).await;
    assert_eq!(response.headers()["x-seen"], "set");
}

#[tokio::test]
async fn a_transform_that_needs_the_consumer_still_follows_a_guard() {
    let app = Backend::start("app").await;
    let denylist = json!({"name": "acl", "config": {"deny": ["banned"]}});
    let headers = json!({"x-token": "set", "x-user": "{consumer.name}"});
    let transform = json!({"name": "request-transform", "config": {"set": {"headers": headers}}});
    let plugins = json!(["module/guard", transform, "key-auth", denylist]);
    let gateway = route_with(json!({"service": "app", "plugins": plugins}), &app, &app).await;
    assert_eq!(get(&gateway, "/", &[ANN]).await.status(), 401);
    assert_eq!(get(&gateway, "/", &[ANN, TOKEN]).await.status(), 200);
    assert_eq!(app.take_values("x-user"), ["ann"]);
}

#[tokio::test]
async fn the_setting_keeps_a_later_redirect_behind_a_guard() {
    let app = Backend::start("app").await;
    for (handler, expected) in [("module/guard", 401), ("module/function", 307)] {
        let plugins = [handler, "module/download"];
        let route = json!({"service": "app", "request_handlers": "last", "plugins": plugins});
        let gateway = stored_route(route, &app).await;
        assert_eq!(get_root(&gateway, &[]).await.status, expected);
        assert_eq!(get_root(&gateway, &[TOKEN]).await.status, 307);
    }
}

#[tokio::test]
async fn a_guard_with_assets_precedes_a_later_handler() {
    let site = Site::start(&[]).await;
    site.with_plugins(&["token-with-assets", "function"]).await;
    assert_eq!(status(&site, &[]).await, 401);
    assert_eq!(
        admitted_by(&site.get("/", &[TOKEN]).await),
        Some("function")
    );
}

#[tokio::test]
async fn a_last_handler_follows_later_checks_and_the_upstream_path() {
    let app = Backend::start("app").await;
    let plugins = ["module/signer", "module/check"];
    let route = json!({"service": "app", "upstream_path": "/v2{request.path}", "plugins": plugins});
    let gateway = route_with(route, &app, &app).await;
    assert_eq!(get(&gateway, "/a", &[]).await.status(), 403);
    assert_eq!(get(&gateway, "/a", &[TOKEN]).await.status(), 200);
    assert_eq!(app.take_values("x-token"), ["/v2/a"]);
}

#[tokio::test]
async fn upstream_path_applies_unless_a_handler_has_set_another_path() {
    let app = Backend::start("app").await;
    let route =
        json!({"service": "app", "upstream_path": "/v2{request.path}", "modules": ["paths"]});
    let gateway = route_with(route, &app, &app).await;
    for (path, expected) in [("/a", "/v2/a"), ("/old", "/new")] {
        assert_eq!(get(&gateway, path, &[]).await.body()["path"], expected);
    }
}

#[tokio::test]
async fn a_call_to_a_chosen_service_passes_the_later_entries() {
    let (app, other) = (Backend::start("app").await, Backend::start("other").await);
    let plugins = ["module/choose", "key-auth", "module/check"];
    let gateway = route_with(json!({"service": "app", "plugins": plugins}), &app, &other).await;
    assert_eq!(get(&gateway, "/", &[ANN]).await.status(), 403);
    let response = get(&gateway, "/", &[ANN, TOKEN]).await;
    assert_eq!(response.body()["backend"], "other");
    assert!(app.take_requests().is_empty());
}

/// Replaces the request with one that has none of its extensions.
struct Rebuild;

#[dgate::plugin]
impl dgate::Plugin for Rebuild {
    const NAME: &'static str = "rebuild";
    type Config = ();
    fn new((): (), _: &Setup) -> Result<Self, BoxError> {
        Ok(Self)
    }
    async fn request_modifier(&self, _: &Exchange, req: Request) -> Flow<Request> {
        let mut new = Request::new(Body::empty());
        *new.uri_mut() = req.uri().clone();
        Ok(new)
    }
}

#[tokio::test]
async fn the_cache_separates_chosen_services_behind_a_new_request() {
    let (app, other) = (Backend::start("app").await, Backend::start("other").await);
    let source = "export const position = 'listed';
    export const requestHandler = (ctx) =>
        ctx.request.headers.has('accept') ? ctx.next(ctx.request, { service: 'other' }) : ctx.next();";
    let plugins = json!([{"name": "cache", "config": {"ttl": "1h"}}, "module/choose", "rebuild"]);
    let builder = configured(json!({
        "modules": [{"name": "choose", "source": source}],
        "services": [{"name": "app", "urls": [app.url]}, {"name": "other", "urls": [other.url]}],
        "routes": [{"name": "all", "paths": ["/**"], "service": "app", "plugins": plugins}],
    }));
    let gateway = builder.plugin::<Rebuild>().build().await.unwrap();
    let chosen = [("accept", "*/*")];
    for (headers, backend) in [(&chosen[..], "other"), (&[], "app"), (&chosen, "other")] {
        let response = get(&gateway, "/", headers).await;
        assert_eq!(response.body()["backend"], backend);
    }
}
