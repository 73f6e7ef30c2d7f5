//! Tests of protections that cannot work. They are errors in new input, and keep their meaning where
//! they are stored.

use dgate_tests::gateway::TestGateway;
use dgate_tests::process::TestDir;
use serde_json::{Value, json};

use super::{Storage, condition, expect_status};

const URL: &str = "http://127.0.0.1:9";
const STAMP: &str = "export function responseModifier() {}";
const GUARD: &str = "export const position = 'listed', requestHandler = (ctx) => ctx.next();";
const CHECK: &str = "export const requestModifier = () => new Response(null, { status: 403 });";
const FUNCTION: &str = "export const requestHandler = () => 'own';";

fn plugin(name: &str, config: Value) -> Value {
    json!({"name": name, "config": config})
}

fn allowlist() -> Value {
    plugin("ip-restriction", json!({"allow": ["10.0.0.0/8"]}))
}

fn budget() -> Value {
    plugin(
        "rate-limit",
        json!({"limit": 9, "period": "day", "count": "tokens"}),
    )
}

/// A route with these fields to the service `app`.
fn route_with(mut route: Value) -> Value {
    route["name"] = json!("r");
    route["service"] = json!("app");
    if route["paths"].is_null() {
        route["paths"] = json!(["/r"]);
    }
    json!({"services": [{"name": "app", "urls": [URL]}], "routes": [route]})
}

fn with_plugins(plugins: Value) -> Value {
    route_with(json!({"plugins": plugins}))
}

fn with_service(field: &str, value: Value, route: Value) -> Value {
    let mut bundle = route_with(route);
    bundle["services"][0][field] = value;
    bundle
}

fn with_module(source: &str, route: Value) -> Value {
    let mut bundle = route_with(route);
    bundle["modules"] = json!([{"name": "m", "source": format!("{STAMP} {source}")}]);
    bundle
}

/// A route with these plugins, where `m` is a function and `other` has this source.
fn with_function_and(source: &str, plugins: Value) -> Value {
    let mut bundle = with_module(FUNCTION, json!({"plugins": plugins}));
    let other = json!({"name": "other", "source": source});
    bundle["modules"].as_array_mut().unwrap().push(other);
    bundle
}

/// A route with these fields, where `m` is a function and `other` checks requests in a modifier.
fn with_function_and_check(route: Value) -> Value {
    let mut bundle = with_module(FUNCTION, route);
    let other = json!({"name": "other", "source": CHECK});
    bundle["modules"].as_array_mut().unwrap().push(other);
    bundle
}

/// A route with these fields, whose service lists the module `other` with this source. `m` has a
/// request modifier.
fn with_inherited(source: &str, route: Value) -> Value {
    let mut bundle = with_module(CHECK, route);
    let other = json!({"name": "other", "source": source});
    bundle["modules"].as_array_mut().unwrap().push(other);
    bundle["services"][0]["plugins"] = json!(["module/other"]);
    bundle
}

/// A route with these plugins, where `other` is a guard, and `m` has this source and a response
/// modifier.
fn with_guard_and(source: &str, plugins: Value) -> Value {
    let mut bundle = with_module(source, json!({"plugins": plugins}));
    let other = json!({"name": "other", "source": GUARD});
    bundle["modules"].as_array_mut().unwrap().push(other);
    bundle
}

fn set_header() -> Value {
    plugin(
        "request-transform",
        json!({"set": {"headers": {"x-role": "admin"}}}),
    )
}

/// A route with a cost budget and these `prices`, where `m` prices no call.
fn with_cost_hook(prices: Value) -> Value {
    let usage = plugin("token-usage", json!({"price_with": "m", "prices": prices}));
    let mut limit = budget();
    limit["config"]["count"] = json!("cost");
    with_module(
        "export function tokenCost() {}",
        json!({"plugins": [usage, limit]}),
    )
}

/// Bundles, each with a part of its error.
fn ineffective_protections() -> Vec<(&'static str, Value)> {
    let protected =
        |field: &str, value: Value| route_with(json!({"plugins": ["key-auth"], field: value}));
    let deny =
        |group: &str| with_plugins(json!(["key-auth", plugin("acl", json!({"deny": [group]}))]));
    let alone = |name: &str, config: Value| with_plugins(json!([plugin(name, config)]));
    let as_plugin = |source: &str| with_module(source, json!({"plugins": ["module/m"]}));
    let limit = plugin("rate-limit", json!({"limit": 1, "window": "1s"}));
    let redirect = plugin("redirect", json!({"location": "/new"}));
    let blocked = plugin("mock", json!({"status": 403}));
    let redaction = plugin("response-transform", json!({"remove": {"json": ["/key"]}}));
    let optional_key = plugin("key-auth", json!({"anonymous": "guest"}));
    let denylist = plugin("acl", json!({"deny": ["banned"]}));
    let mut early_denylist = with_plugins(json!([optional_key, denylist, "basic-auth"]));
    early_denylist["consumers"] = json!([{"name": "guest"}]);
    let operation = json!({"post": {"requestBody": {"$ref": "#/missing"}}});
    let document = json!({"openapi": "3.1.0", "info": {}, "paths": {"/r": operation}});
    vec![
        (
            "accept every value",
            alone("openapi", json!({"document": document})),
        ),
        ("it never runs", with_plugins(json!(["mock", "csrf"]))),
        ("it never runs", with_plugins(json!([redirect, limit]))),
        (
            "it may never run",
            with_module(FUNCTION, json!({"plugins": ["module/m", limit]})),
        ),
        (
            "it may never run",
            with_module(FUNCTION, json!({"plugins": ["module/m", "csrf"]})),
        ),
        (
            "it never runs",
            with_service("plugins", json!(["mock", "csrf"]), json!({})),
        ),
        ("`{id}`", protected("paths", json!(["/users/:id"]))),
        ("`{id}`", protected("paths", json!(["/users/:id.json"]))),
        ("`{id}`", protected("paths", json!(["/users/<int:id>"]))),
        ("`{slug}`", protected("paths", json!(["/docs/[...slug]"]))),
        ("omit `methods`", protected("methods", json!(["*"]))),
        ("omit `methods`", protected("methods", json!(["ANY"]))),
        (
            "`{id}`",
            route_with(json!({"paths": ["/a/:id"], "plugins": [redaction]})),
        ),
        ("is one path", protected("paths", json!(["/a,/b"]))),
        ("begins with `~`", protected("paths", json!(["/^/api$/"]))),
        ("begins with `~`", protected("paths", json!(["/(a|b)/**"]))),
        ("begins with `~`", protected("paths", json!(["/a/[0-9]+"]))),
        ("begins with `~`", protected("paths", json!(["/admin$"]))),
        ("`~^/admin`", protected("paths", json!(["~^admin"]))),
        ("`{_id}`", protected("paths", json!(["/users/:_id"]))),
        ("is one method", protected("methods", json!(["GET|POST"]))),
        ("`POST`", protected("methods", json!(["PSOT"]))),
        ("`DELETE`", protected("methods", json!(["DEL"]))),
        (
            "not a wildcard",
            protected("headers", json!({"x-role": "admin*"})),
        ),
        (
            "`{id}`",
            route_with(json!({"paths": ["/a/<id>"], "plugins": [blocked]})),
        ),
        (
            "`{id}`",
            with_service("plugins", json!(["key-auth"]), json!({"paths": ["/a/:id"]})),
        ),
        (
            "not encrypted",
            with_service("tls", json!({"server_name": "a.test"}), json!({})),
        ),
        (
            "item 2 of `urls`",
            json!({"services": [{"name": "app", "urls": ["https://127.0.0.1:9", "h2c://127.0.0.1:9"], "tls": {"server_name": "a.test"}}]}),
        ),
        (
            "identifies users",
            alone("cache", json!({"ignore_headers": ["Authorization"]})),
        ),
        (
            "one header name",
            alone(
                "rate-limit",
                json!({"limit": 1, "window": "1s", "by": "header:x-*"}),
            ),
        ),
        (
            "one header name",
            alone(
                "concurrency-limit",
                json!({"max_inflight": 1, "by": "header:x-a|x-b"}),
            ),
        ),
        (
            "invisible character",
            alone(
                "response-transform",
                json!({"remove": {"json": ["/key\u{200b}"]}}),
            ),
        ),
        (
            "invisible character",
            alone("cache", json!({"bypass": {"cookies": ["session\u{a0}"]}})),
        ),
        (
            "it may never run",
            with_function_and(GUARD, json!(["module/m", "module/other"])),
        ),
        (
            "it may never run",
            with_function_and_check(json!({"plugins": ["module/m", "module/other"]})),
        ),
        (
            "it may never run",
            with_function_and_check(json!({"modules": ["m", "other"]})),
        ),
        (
            "it may never run",
            with_function_and_check(json!({"plugins": ["module/m"], "modules": ["other"]})),
        ),
        (
            "it may never run",
            with_inherited(FUNCTION, json!({"plugins": ["csrf"]})),
        ),
        (
            "it may never run",
            with_inherited(FUNCTION, json!({"modules": ["m"]})),
        ),
        (
            "also moves guards",
            with_inherited(GUARD, json!({"request_handlers": "last"})),
        ),
        (
            "`key-auth` would move in front of it",
            with_inherited(GUARD, json!({"plugins": ["module/m", "key-auth"]})),
        ),
        (
            "`ip-restriction` would move in front of it",
            with_guard_and(
                "export function requestComplete() {}",
                json!(["module/other", "module/m", allowlist()]),
            ),
        ),
        (
            "precedes `key-auth` of a later list",
            with_inherited(CHECK, json!({"plugins": ["key-auth"]})),
        ),
        ("calls can be free", with_cost_hook(json!({}))),
        ("too early", early_denylist),
        ("white space", deny("a ")),
        ("regular expression", deny("a|b")),
        ("one group", deny("a, b")),
        ("one item", deny("a - b")),
        ("regular expression", deny("^guest.*")),
        (
            "U+200B",
            json!({"consumers": [{"name": "c", "groups": ["banned\u{200b}"]}]}),
        ),
        (
            "regular expression",
            alone("cache", json!({"vary_headers": ["x-*"]})),
        ),
        (
            "literally",
            alone("cache", json!({"bypass": {"cookies": ["^session"]}})),
        ),
        (
            "cross-site GET",
            with_plugins(json!([
                "csrf",
                plugin("request-transform", json!({"method": "POST"}))
            ])),
        ),
        (
            "all websites",
            alone("csrf", json!({"allow_origins": ["*"]})),
        ),
        (
            "0.0.0.0/0",
            alone("ip-restriction", json!({"deny": ["0.0.0.0"]})),
        ),
        (
            "under `properties`",
            alone(
                "body-validation",
                json!({"body_schema": {"a": {"type": "string"}}}),
            ),
        ),
        ("add `token-usage`", with_plugins(json!([budget()]))),
        (
            "add `token-usage`",
            with_service("plugins", json!([budget()]), json!({})),
        ),
        (
            "never sees",
            with_module(
                "export const position = 'before-auth', requestModifier = () => {};",
                json!({"plugins": ["key-auth", "module/m"]}),
            ),
        ),
        ("not exported", as_plugin("function authenticate() {}")),
        ("not exported", as_plugin("const errorHandler = () => {};")),
        (
            "not exported",
            with_module("function requestModifier() {}", json!({"modules": ["m"]})),
        ),
        (
            "name it `requestModifier`",
            with_module(
                "export function requestModifer() {}",
                json!({"modules": ["m"]}),
            ),
        ),
        (
            "name it `authenticate`",
            as_plugin("export default (() => ({ Authenticate() {} }))();"),
        ),
        (
            "name it `authenticate`",
            as_plugin("class Hooks { authenicate() {} } export default new Hooks();"),
        ),
        (
            "not a function",
            as_plugin("export const authenticate = undefined;"),
        ),
        (
            "default export",
            as_plugin("export default function authenticate() {}"),
        ),
        (
            "no `authenticate`",
            as_plugin("export const credentials = [{ header: 'x-token' }];"),
        ),
    ]
}

#[tokio::test]
async fn new_input_is_rejected() {
    let gateway = TestGateway::start(json!({}));
    for (message, bundle) in ineffective_protections() {
        let rejected = gateway
            .admin("POST", "/api/v1/apply", Some(bundle.clone()))
            .await;
        assert_eq!(rejected.status, 422, "{bundle}: {}", rejected.text());
        assert!(
            rejected.text().contains(message),
            "{bundle}: {}",
            rejected.text()
        );
    }
}

#[tokio::test]
async fn stored_value_has_a_condition_and_blocks_no_other_change() {
    for (message, mut bundle) in ineffective_protections() {
        let storage = Storage::with(bundle.clone());
        let gateway = storage.serve();
        let problem = condition(&gateway, "outdated_values").await;
        assert!(problem.to_string().contains(message), "{bundle}: {problem}");
        assert!(gateway.control().snapshot().load().errors().is_empty());

        let other = json!({"name": "other", "paths": ["/other"], "plugins": ["mock"]});
        gateway.apply(json!({"routes": [other]})).await;
        for list in bundle.as_object_mut().unwrap().values_mut() {
            list[0]["tags"] = json!(["edited"]);
        }
        gateway.apply(bundle).await;
    }
}

#[tokio::test]
async fn similar_values_that_work_are_accepted() {
    let maintenance = plugin("mock", json!({"status": 503}));
    let as_plugin = |source: &str| with_module(source, json!({"plugins": ["module/m"]}));
    let last = |name: &str| json!({"name": name, "position": "last"});
    let before_auth = json!({"name": "module/m", "position": "before-auth"});
    let http_log = plugin(
        "dgate/http-log",
        json!({"url": "https://logs.example.com/"}),
    );
    let bandwidth_limit = plugin("dgate/bandwidth-limit", json!({"limit": "1MiB"}));
    let gateway = TestGateway::start(json!({}));
    for bundle in [
        with_inherited(GUARD, json!({"plugins": [before_auth, "key-auth"]})),
        with_guard_and(CHECK, json!([allowlist(), "module/other", "module/m"])),
        with_guard_and(CHECK, json!(["module/m", "module/other", allowlist()])),
        with_guard_and(CHECK, json!(["module/other", allowlist(), "module/m"])),
        with_guard_and(CHECK, json!(["module/other", "module/m", maintenance])),
        with_guard_and(
            "",
            json!(["module/other", "module/m", set_header(), "key-auth"]),
        ),
        with_guard_and(
            "",
            json!(["module/other", set_header(), http_log, "key-auth"]),
        ),
        with_guard_and(CHECK, json!([bandwidth_limit, "key-auth", "module/m"])),
        with_inherited(GUARD, json!({"plugins": [allowlist(), "module/m"]})),
        with_inherited(GUARD, json!({"plugins": [set_header(), allowlist()]})),
        with_inherited(FUNCTION, json!({"plugins": [before_auth, allowlist()]})),
        with_cost_hook(json!({"*": {"input": 5, "output": 25}})),
        with_plugins(json!([allowlist(), "mock"])),
        with_plugins(json!(["mock", allowlist()])),
        with_plugins(json!([maintenance, allowlist()])),
        with_function_and(GUARD, json!(["module/other", "module/m"])),
        with_function_and(GUARD, json!([last("module/m"), "module/other"])),
        with_function_and_check(json!({"plugins": ["module/other", "module/m"]})),
        with_function_and_check(json!({"modules": ["other", "m"]})),
        with_module(FUNCTION, json!({"plugins": ["module/m", allowlist()]})),
        with_module(FUNCTION, json!({"plugins": [last("module/m"), "csrf"]})),
        with_service("plugins", json!(["mock"]), json!({"plugins": ["key-auth"]})),
        route_with(json!({"paths": ["/users/:id"]})),
        route_with(json!({"paths": ["~^/users/:id$"], "plugins": ["key-auth"]})),
        with_plugins(json!([
            "key-auth",
            plugin("acl", json!({"deny": ["cn=a,dc=b", "/staff/a"]}))
        ])),
        with_service(
            "plugins",
            json!([budget()]),
            json!({"plugins": ["token-usage"]}),
        ),
        as_plugin("export function isAuthenticated() {} // function authenticate() {}"),
        as_plugin(
            "function authenticate() {} export const requestModifier = () => authenticate();",
        ),
        as_plugin("export const credentials = { user: 'a' };"),
        with_module("export function requestModifer() {}", json!({})),
    ] {
        let path = "apply?dry_run=true";
        expect_status(gateway.admin_addr(), "POST", path, Some(bundle), 200).await;
    }
}

#[tokio::test]
async fn change_of_another_resource_cannot_defeat_a_protection() {
    let gateway = TestGateway::start(json!({}));
    let mut bundle = with_module("", json!({"plugins": ["module/m", "token-usage"]}));
    bundle["services"][0]["plugins"] = json!([budget()]);
    gateway.apply(bundle).await;
    let unmetered = route_with(json!({"plugins": ["module/m"]}));
    let misspelt = with_module("export function authenicate() {}", json!({}));
    for change in [
        json!({"routes": unmetered["routes"]}),
        json!({"modules": misspelt["modules"]}),
    ] {
        expect_status(gateway.admin_addr(), "POST", "apply", Some(change), 422).await;
    }
}

#[tokio::test]
async fn stored_mistake_admits_no_further_guard() {
    let storage = Storage::with(with_plugins(json!(["mock", "csrf"])));
    let gateway = storage.serve();
    let limit = plugin("rate-limit", json!({"limit": 1}));
    let change = with_plugins(json!(["mock", "csrf", limit]));
    expect_status(gateway.admin_addr(), "POST", "apply", Some(change), 422).await;
}

/// A public `/**` and a protected `/admin/**` with these fields, to one service.
fn site_with_admin(mut admin: Value) -> Value {
    admin["paths"] = json!(["/admin/**"]);
    admin["plugins"] = json!(["key-auth"]);
    let mut bundle = route_with(admin);
    let site = json!({"name": "site", "paths": ["/**"], "service": "app"});
    bundle["routes"].as_array_mut().unwrap().push(site);
    bundle
}

#[tokio::test]
async fn protected_route_beside_public_one_needs_a_host_of_its_namespace() {
    let domain = |host: &str| json!({"namespace": "shop", "name": "d", "patterns": [host]});
    let gateway = TestGateway::start(json!({
        "namespaces": [{"name": "default"}, {"name": "shop"}],
        "domains": [domain("shop.test")],
    }));
    let foreign = site_with_admin(json!({"hosts": ["shop.test"]}));
    let rejected = gateway.admin("POST", "/api/v1/apply", Some(foreign)).await;
    assert_eq!(rejected.status, 422, "{}", rejected.text());
    assert!(rejected.text().contains("belong to other namespaces"));

    gateway
        .apply(site_with_admin(json!({"hosts": ["shop.test", "own.test"]})))
        .await;
    // The route does not keep another namespace from taking its last host.
    gateway.apply(json!({"domains": [domain("*.test")]})).await;
}

#[test]
fn protected_route_beside_public_one_needs_a_listener_outside_a_cluster() {
    let cluster = json!({"listen": "127.0.0.1:7000", "secret": "0123456789abcdef0123456789abcdef"});
    for (ports, is_in_cluster, is_valid) in [
        (json!([443]), false, false),
        (json!([443, 8081]), false, true),
        (json!([443]), true, true),
    ] {
        let resources = site_with_admin(json!({"ports": ports}));
        let mut config =
            json!({"version": 1, "proxy": {"listen": "127.0.0.1:8081"}, "resources": resources});
        if is_in_cluster {
            config["storage"] = json!({"path": "data"});
            config["cluster"] = cluster.clone();
        }
        let dir = TestDir::new().file("dgate.yaml", &config.to_string());
        let output = dir.run(&["check", "dgate.yaml"]);
        assert_eq!(output.code == Some(0), is_valid, "{config}: {output:?}");
        let is_reported = output.stderr.contains("none of its `ports` has a listener");
        assert_eq!(is_reported, !is_valid, "{config}: {output:?}");
    }
}
