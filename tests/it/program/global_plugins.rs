//! Tests of routes defined in code, with global plugins and with their own.

use super::end;
use axum::extract::Path;
use axum::routing::get;
use dgate::{Builder, DGate, RouteMatch};
use dgate_plugin_key_auth::{KeyAuth, KeyAuthConfig};
use dgate_tests::client::{self, Reply, send_raw};
use dgate_tests::gateway::{TestGateway, loaded};
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, json};
use tower::ServiceExt;

const KEY: &str = "the-key-of-ann-0123456789";
const NO_WARNINGS: [&str; 0] = [];

/// A gateway with these global plugins and the consumer `ann`.
fn with_plugins(plugins: Value) -> Builder {
    let bundle = json!({"consumers": [{"name": "ann", "credentials": [{"key": KEY}]}]});
    DGate::builder().loaded(loaded(bundle, json!({"proxy": {"plugins": plugins}})))
}

async fn status(gateway: &TestGateway, path: &str) -> u16 {
    client::get(gateway.addr(), path).await.status
}

async fn get_with_key(gateway: &TestGateway, path: &str, key: &str) -> Reply {
    let request = format!("GET {path} HTTP/1.1\r\nHost: h\r\napikey: {key}\r\n\r\n");
    send_raw(gateway.addr(), &request).await
}

/// The warnings of the active snapshot.
fn warnings(gateway: &TestGateway) -> Vec<String> {
    let snapshot = gateway.control().snapshot().load();
    let details = snapshot.warnings().map(|warning| warning.detail.clone());
    details.collect()
}

/// A global `key-auth` applies to `/api/**` and `/users/{id}`, but not to `/healthz`.
fn start_with_global_auth(upstream: &TestUpstream) -> TestGateway {
    let health = RouteMatch::path("/healthz").global_plugins(false);
    let builder = with_plugins(json!(["key-auth"]))
        .proxy("/api/**", upstream.url())
        .route("/users/{id}", get(async |Path(id): Path<String>| id))
        .route_matching(health, end());
    TestGateway::serving(builder)
}

#[tokio::test]
async fn global_auth_protects_routes_by_default() {
    let upstream = TestUpstream::echo();
    let gateway = start_with_global_auth(&upstream);
    assert_eq!(status(&gateway, "/api/a").await, 401);
    assert_eq!(status(&gateway, "/users/7").await, 401);
    assert_eq!(status(&gateway, "/healthz").await, 200);
    // A dot segment does not extend the opt-out to another route.
    assert_eq!(status(&gateway, "/healthz/../users/7").await, 401);
    assert_eq!(get_with_key(&gateway, "/users/7", KEY).await.text(), "7");
    assert_eq!(get_with_key(&gateway, "/api/a", KEY).await.status, 200);
}

#[tokio::test]
async fn global_auth_names_consumer_to_upstream() {
    let upstream = TestUpstream::echo();
    let gateway = start_with_global_auth(&upstream);
    get_with_key(&gateway, "/api/a", KEY).await;
    let received = upstream.requests().pop().unwrap();
    assert_eq!(received.header("x-consumer-username"), Some("ann"));
}

#[tokio::test]
async fn does_not_warn_about_route_that_opts_out() {
    let upstream = TestUpstream::echo();
    let gateway = start_with_global_auth(&upstream);
    assert_eq!(warnings(&gateway), NO_WARNINGS);
}

#[tokio::test]
async fn explains_global_auth_of_code_routes() {
    let upstream = TestUpstream::echo();
    let gateway = start_with_global_auth(&upstream);
    for (path, first_plugin, access) in [
        ("/users/7", json!("key-auth"), "login"),
        // No plugin applies, and `code` means that only the route's own code may reject requests.
        ("/healthz", Value::Null, "code"),
    ] {
        let body = Some(json!({"url": path}));
        let report = gateway.admin("POST", "/api/v1/explain", body).await;
        assert_eq!(report.json()["plugins"][0]["name"], first_plugin, "{path}");
        assert_eq!(report.json()["route"]["access"], access, "{path}");
    }
}

#[tokio::test]
async fn route_can_opt_in_when_the_builder_opts_out() {
    let inside = RouteMatch::path("/inside").global_plugins(true);
    let builder = with_plugins(json!(["key-auth"]))
        .global_plugins(false)
        .route("/open", end())
        .route_matching(inside, end());
    let gateway = TestGateway::serving(builder);
    assert_eq!(status(&gateway, "/open").await, 200);
    assert_eq!(status(&gateway, "/inside").await, 401);
}

fn orders(entry: Value) -> RouteMatch {
    RouteMatch::path("/orders/**").name("orders").plugin(entry)
}

#[tokio::test]
async fn own_entry_has_its_condition_and_appears_in_the_audit() {
    let entry = json!({"name": "key-auth", "unless": {"paths": ["/orders/status"]}});
    let builder = with_plugins(json!([]))
        .route_matching(orders(entry), end())
        .route("/open", end());
    let gateway = TestGateway::serving(builder);
    assert_eq!(status(&gateway, "/orders/7").await, 401);
    assert_eq!(get_with_key(&gateway, "/orders/7", KEY).await.status, 200);
    assert_eq!(status(&gateway, "/orders/status").await, 200);
    assert_eq!(status(&gateway, "/open").await, 200);

    let audit = gateway
        .admin("GET", "/api/v1/access?in_code=true", None)
        .await
        .json();
    let mut items = audit["items"].as_array().unwrap().iter();
    let item = items.find(|item| item["key"] == "default/orders").unwrap();
    assert_eq!(item["checks"][0]["name"], "key-auth");
    assert_eq!(item["checks"][0]["origin"], "route");
}

#[tokio::test]
async fn exempt_route_keeps_its_own_entries() {
    let route = orders(json!("key-auth")).global_plugins(false);
    let deny_all = json!([{"name": "ip-restriction", "config": {"allow": ["10.0.0.0/8"]}}]);
    let gateway = TestGateway::serving(with_plugins(deny_all).route_matching(route, end()));
    assert_eq!(status(&gateway, "/orders/7").await, 401);
    assert_eq!(get_with_key(&gateway, "/orders/7", KEY).await.status, 200);
}

#[tokio::test]
async fn secret_of_an_own_entry_cannot_be_deleted() {
    let entry = json!({"name": "key-auth", "config": {"key_names": ["${secret:name}"]}});
    let bundle = json!({
        "consumers": [{"name": "ann", "credentials": [{"key": KEY}]}],
        "secrets": [{"name": "name", "data": "apikey"}],
    });
    let builder = DGate::builder().loaded(loaded(bundle, json!({})));
    let gateway = TestGateway::serving(builder.route_matching(orders(entry), end()));
    assert_eq!(get_with_key(&gateway, "/orders/7", KEY).await.status, 200);

    let deletion = gateway
        .admin("DELETE", "/api/v1/secret/default/name", None)
        .await;
    assert!(deletion.status >= 400, "{}", deletion.status);
    assert_eq!(get_with_key(&gateway, "/orders/7", KEY).await.status, 200);
}

#[tokio::test]
async fn invalid_name_or_entry_prevents_startup() {
    for (route, expected) in [
        (RouteMatch::path("/a").plugin("key-auth"), "needs a name"),
        (RouteMatch::path("/a").name("A B"), "invalid name"),
        (
            orders(json!({"name": "cors", "confg": {}})),
            "unknown field `confg`",
        ),
        (orders(json!("no-such-plugin")), "unknown plugin"),
        (orders(json!("module/absent")), "absent"),
        (
            orders(json!({"name": "mock", "config": {"body": "${secret:absent}"}})),
            "absent",
        ),
        (
            orders(json!("mock"))
                .plugin(json!({"name": "rate-limit", "config": {"limit": 1, "window": "1h"}})),
            "it never runs",
        ),
    ] {
        // Declared resources are compiled on another path than stored ones.
        for builder in [DGate::builder(), with_plugins(json!([]))] {
            let builder = builder.route_matching(route.clone(), end());
            let error = builder.build().await.unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}

#[tokio::test]
async fn module_entry_selects_a_service() {
    let upstream = TestUpstream::echo();
    let source =
        "export default { fetch: (request, env, ctx) => ctx.next(request, { service: 'up' }) }";
    let bundle = json!({
        "services": [{"name": "up", "urls": [upstream.url()]}],
        "modules": [{"name": "choose", "source": source}],
    });
    let builder = DGate::builder().loaded(loaded(bundle, json!({})));
    let gateway =
        TestGateway::serving(builder.route_matching(orders(json!("module/choose")), end()));
    assert_eq!(status(&gateway, "/orders/7").await, 200);
    assert_eq!(upstream.requests().len(), 1);
}

#[tokio::test]
async fn own_modifier_between_an_inherited_guard_and_authentication_needs_a_position() {
    let bundle = json!({
        "namespaces": [{"name": "default", "plugins": ["module/guard"]}],
        "modules": [
            {"name": "guard", "source": "export const position = 'listed'; export const requestHandler = (ctx) => ctx.next();"},
            {"name": "change", "source": "export const requestModifier = () => {};"},
        ],
    });
    let route = orders(json!("module/change")).plugin("key-auth");
    let builder = DGate::builder().loaded(loaded(bundle, json!({})));
    let error = builder.route_matching(route, end()).build().await;
    let error = error.unwrap_err().to_string();
    assert!(error.contains("would move in front of it"), "{error}");
}

#[tokio::test]
async fn own_entry_does_not_reach_an_open_admin_api() {
    let port = dgate_tests::process::ReservedPort::any();
    let address = port.addr();
    let bundle = json!({"services": [{"name": "admin", "urls": [format!("http://{address}")]}]});
    let rules = json!({"rules": [{"backends": [{"service": "admin", "weight": 1}]}]});
    let config = json!({"proxy": {"listen": "127.0.0.1:0"}, "admin": {"listen": address}});
    let route = orders(json!({"name": "traffic-split", "config": rules}));
    let builder = DGate::builder().loaded(loaded(bundle, config));
    let started = builder.route_matching(route, end()).start_embedded().await;
    let error = started.err().unwrap().to_string();
    assert!(error.contains("the address of the Admin API"), "{error}");
}

fn key_auth_layer() -> dgate::HookLayer {
    dgate::plugin::new::<KeyAuth>(KeyAuthConfig::default()).unwrap()
}

#[tokio::test]
async fn layer_around_the_router_knows_the_consumers_and_their_routes() {
    let ann = json!({"name": "ann", "routes": ["orders"], "credentials": [{"key": KEY}]});
    let builder = DGate::builder()
        .loaded(loaded(json!({"consumers": [ann]}), json!({})))
        .layer(key_auth_layer())
        .route_matching(RouteMatch::path("/orders").name("orders"), end())
        .route("/other", end());
    let gateway = TestGateway::serving(builder);
    assert_eq!(status(&gateway, "/orders").await, 401);
    assert_eq!(get_with_key(&gateway, "/orders", "wrong").await.status, 401);
    assert_eq!(get_with_key(&gateway, "/orders", KEY).await.status, 200);
    assert_eq!(get_with_key(&gateway, "/other", KEY).await.status, 403);
}

#[tokio::test]
async fn layer_outside_a_gateway_says_that_it_has_no_consumers() {
    let request = http::Request::builder().header("apikey", KEY);
    let request = request.body(dgate::Body::empty()).unwrap();
    let result = end().layer(key_auth_layer()).oneshot(request).await;
    let error = result.unwrap_err().to_string();
    assert!(error.contains("knows no consumers"), "{error}");
}

#[tokio::test]
async fn removes_identity_headers_that_another_route_gives() {
    let upstream = TestUpstream::echo();
    let config = json!({"address": upstream.url(), "upstream_headers": ["Remote-User"]});
    let route = orders(json!({"name": "forward-auth", "config": config}));
    let builder = with_plugins(json!([]))
        .route_matching(route, end())
        .proxy("/open", upstream.url());
    let gateway = TestGateway::serving(builder);
    let request = "GET /open HTTP/1.1\r\nHost: h\r\nRemote-User: ann\r\n\r\n";
    assert_eq!(send_raw(gateway.addr(), request).await.status, 200);
    assert_eq!(
        upstream.requests().pop().unwrap().header("remote-user"),
        None
    );
}

fn namespace_with_auth() -> Value {
    json!({"namespaces": [{"name": "default", "plugins": ["key-auth"]}]})
}

#[tokio::test]
async fn applies_namespace_auth_added_later() {
    let gateway = TestGateway::serving(with_plugins(json!([])).route("/inside", end()));
    assert_eq!(status(&gateway, "/inside").await, 200);
    gateway.apply(namespace_with_auth()).await;
    assert_eq!(status(&gateway, "/inside").await, 401);
}

#[tokio::test]
async fn namespace_auth_follows_consumer_changes() {
    let inside = RouteMatch::path("/inside");
    let gateway = TestGateway::serving(with_plugins(json!([])).route_matching(inside, end()));
    gateway.apply(namespace_with_auth()).await;

    let key = "the-key-of-bob-0123456789";
    let bob = json!({"consumers": [{"name": "bob", "credentials": [{"key": key}]}]});
    gateway.apply(bob).await;
    assert_eq!(get_with_key(&gateway, "/inside", key).await.status, 200);
    let path = "/api/v1/consumer/default/bob";
    gateway.admin("DELETE", path, None).await;
    assert_eq!(get_with_key(&gateway, "/inside", key).await.status, 401);
}

#[tokio::test]
async fn missing_dependency_of_a_global_plugin_prevents_startup() {
    for (config, expected) in [
        (json!({"key_names": ["${secret:absent}"]}), "absent"),
        (json!({"anonymous": "guest"}), "guest"),
    ] {
        let builder = with_plugins(json!([{"name": "key-auth", "config": config}]));
        let error = builder.route("/**", end()).build().await.unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[tokio::test]
async fn global_cache_survives_unrelated_changes() {
    let upstream = TestUpstream::echo();
    let cache = json!([{"name": "cache", "config": {"ttl": "1h"}}]);
    let builder = with_plugins(cache);
    let gateway = TestGateway::serving(builder.proxy("/**", upstream.url()));
    assert_eq!(status(&gateway, "/a").await, 200);
    let other = json!({"routes": [{"name": "other", "paths": ["/other"], "plugins": ["mock"]}]});
    gateway.apply(other).await;
    assert_eq!(status(&gateway, "/a").await, 200);
    // The second response came from the cache.
    assert_eq!(upstream.requests().len(), 1);
}

#[tokio::test]
async fn global_cors_handles_preflight() {
    // The preflight is answered although `oidc` is listed before `cors`.
    let provider = TestUpstream::echo();
    let oidc = json!({"issuer": provider.url(), "client_id": "shop"});
    let plugins = json!([
        {"name": "oidc", "config": oidc},
        {"name": "cors", "config": {"allow_origins": ["https://shop.test"]}},
    ]);
    let builder = with_plugins(plugins);
    let gateway = TestGateway::serving(builder.route("/orders", end()));
    let preflight = "OPTIONS /orders HTTP/1.1\r\nHost: h\r\nOrigin: https://shop.test\r\n\
        Access-Control-Request-Method: GET\r\n\r\n";
    let allowed = send_raw(gateway.addr(), preflight).await;
    let origin = allowed.header("access-control-allow-origin");
    assert_eq!((allowed.status, origin), (200, Some("https://shop.test")));
}

#[tokio::test]
async fn global_plugin_serves_its_own_path() {
    let provider = TestUpstream::echo();
    let oidc = json!({"issuer": provider.url(), "client_id": "shop"});
    let plugins = json!([{"name": "oidc", "config": oidc}]);
    let builder = with_plugins(plugins);
    let gateway = TestGateway::serving(builder.route("/orders", end()));
    let body = Some(json!({"url": "/oidc/callback"}));
    let report = gateway.admin("POST", "/api/v1/explain", body).await;
    assert_eq!(
        report.json()["summary"],
        "plugin `oidc` serves the path `/oidc/callback` itself"
    );
}

#[tokio::test]
async fn suggests_fixes_for_mistyped_route_matches() {
    let misspelt = RouteMatch::path("/c").method("PSOT".parse().unwrap());
    let builder = with_plugins(json!([]))
        .proxy("/users/:id", "http://127.0.0.1:1")
        .route("/a/<name>", end())
        // A colon inside a segment is not a mistake, so this route causes no warning.
        .route("/b/{id}/items:batch", end())
        .route_matching(misspelt, end());
    let messages = warnings(&TestGateway::serving(builder));
    assert_eq!(messages.len(), 3, "{messages:?}");
    assert!(messages[0].starts_with("application route `/users/:id`: "));
    for (warning, suggestion) in messages.iter().zip(["`{id}`?", "`{name}`?", "`POST`?"]) {
        assert!(warning.ends_with(suggestion), "{warning}");
    }
}

#[tokio::test]
async fn namespace_auth_module_runs_before_short_circuiting_middleware() {
    let source = "export default { fetch: (request, env, ctx) =>
        request.headers.has('apikey') ? ctx.next() : new Response('', { status: 401 }) }";
    let bundle = json!({
        "namespaces": [{"name": "default", "plugins": ["module/auth"]}],
        "modules": [{"name": "auth", "source": source}],
    });
    // Like a cache, this middleware responds without calling its inner service.
    let responding =
        axum::middleware::from_fn(|_: dgate::Request, _: axum::middleware::Next| async {
            "stored"
        });
    let stack = dgate::Pipeline::builder()
        .layer(dgate::layer::axum(responding))
        .service(end());
    let builder = DGate::builder()
        .loaded(loaded(bundle, json!({})))
        .route("/report", stack)
        .route("/users/{id}", get(async |Path(id): Path<String>| id));
    let gateway = TestGateway::serving(builder);
    for (path, body) in [("/report", "stored"), ("/users/7", "7")] {
        assert_eq!(status(&gateway, path).await, 401);
        assert_eq!(get_with_key(&gateway, path, KEY).await.text(), body);
    }
}
