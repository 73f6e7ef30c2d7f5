//! Tests that a protection that cannot work is an error in new input, and that a stored one keeps
//! its meaning.

use dgate_tests::gateway::{TestGateway, proxy_to};
use dgate_tests::tables::assert_responses;
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, json};

const UNUSED_URL: &str = "http://127.0.0.1:1";

async fn assert_rejected(gateway: &TestGateway, change: &Value, expected: &str) {
    let reply = gateway
        .admin("POST", "/api/v1/apply", Some(change.clone()))
        .await;
    let text = reply.text();
    assert_eq!(reply.status, 422, "{change}: {text}");
    assert!(text.contains(expected), "{change}: {text}");
}

/// Checks that a bundle is rejected as new input, but can be restored and then written again.
async fn assert_outdated(bundle: Value, expected: &str) -> TestGateway {
    let gateway = TestGateway::start(json!({}));
    assert_rejected(&gateway, &bundle, expected).await;
    let warnings = gateway.restore(bundle.clone()).await["warnings"].to_string();
    assert!(warnings.contains(expected), "{bundle}: {warnings}");
    gateway.apply(bundle).await;
    gateway
}

async fn assert_accepted(bundle: Value) {
    TestGateway::start(json!({})).apply(bundle).await;
}

fn with_plugins(plugins: Value) -> Value {
    let mut bundle = proxy_to(UNUSED_URL);
    bundle["routes"][0]["plugins"] = plugins;
    bundle
}

fn plugin(name: &str, config: Value) -> Value {
    json!({"name": name, "config": config})
}

#[tokio::test]
async fn rejects_guard_after_responder() {
    let allowlist = plugin("ip-restriction", json!({"allow": ["10.0.0.0/8"]}));
    let redirect = plugin("redirect", json!({"location": "https://a.test/"}));
    let limit = plugin("rate-limit", json!({"limit": 1, "window": "1m"}));
    for (responder, status) in [(json!("mock"), 200), (redirect, 302)] {
        for guard in [&allowlist, &limit, &json!("key-auth"), &json!("csrf")] {
            let bundle = with_plugins(json!([responder, guard]));
            let gateway = assert_outdated(bundle, "it never runs").await;
            assert_responses(&gateway, json!([["GET /", status]])).await;
            assert_accepted(with_plugins(json!([guard, responder]))).await;
        }
    }
}

#[tokio::test]
async fn accepts_maintenance_page_before_guard() {
    let unavailable = plugin("mock", json!({"status": 503}));
    assert_accepted(with_plugins(json!([unavailable, "key-auth"]))).await;
    let mut bundle = with_plugins(json!(["key-auth"]));
    bundle["namespaces"][0]["plugins"] = json!(["mock"]);
    assert_accepted(bundle).await;
}

#[tokio::test]
async fn rejects_protected_route_that_cannot_match() {
    for (field, value) in [
        ("paths", json!(["/users/:id"])),
        ("paths", json!(["/users/<id>"])),
        ("paths", json!(["/a,/b"])),
        ("paths", json!(["/a", "/b - /c"])),
        ("paths", json!(["/^/admin$/"])),
        ("methods", json!(["PSOT"])),
        ("headers", json!({"x-tenant": "^a$"})),
    ] {
        let mut public = proxy_to(UNUSED_URL);
        public["routes"][0][field] = value;
        assert_accepted(public.clone()).await;
        let blocked = plugin("mock", json!({"status": 403}));
        for (list, guard) in [("services", json!("key-auth")), ("routes", blocked)] {
            let mut bundle = public.clone();
            bundle[list][0]["plugins"] = json!([guard]);
            assert_outdated(bundle, "protection would not apply").await;
        }
    }
}

#[tokio::test]
async fn rejects_guard_added_to_service_of_route_that_cannot_match() {
    let mut bundle = proxy_to(UNUSED_URL);
    bundle["routes"][0]["paths"] = json!(["/users/:id"]);
    let gateway = TestGateway::start(bundle);
    let service = json!({"name": "svc", "urls": [UNUSED_URL], "plugins": ["key-auth"]});
    assert_rejected(&gateway, &json!({"services": [service]}), "`{id}`").await;
}

fn with_module(source: &str, field: &str, entry: &str) -> Value {
    let mut bundle = proxy_to(UNUSED_URL);
    let source = format!("{source}\nexport function responseModifier() {{}}");
    bundle["modules"] = json!([{"name": "m", "source": source}]);
    bundle["routes"][0][field] = json!([entry]);
    bundle
}

#[tokio::test]
async fn rejects_listed_module_whose_hook_is_never_called() {
    for (source, expected) in [
        ("function authenticate() {}", "it is not exported"),
        ("const requestModifier = () => {};", "it is not exported"),
        ("function errorHandler() {}", "it is not exported"),
        ("export function authenicate() {}", "name it `authenticate`"),
        ("export default { Authenticate() {} };", "name it `auth"),
        ("export const request_handler = () => {};", "name it `req"),
        ("export const authenticate = true;", "is not a function"),
        ("export default function authenticate() {}", "`default`"),
        (
            "export const credentials = [{ header: 'x-token' }];",
            "no `authenticate`",
        ),
    ] {
        assert_outdated(with_module(source, "plugins", "module/m"), expected).await;
        assert_outdated(with_module(source, "modules", "m"), expected).await;
    }
}

#[tokio::test]
async fn accepts_module_with_unrelated_names() {
    for source in [
        "// function authenticate() {}",
        "export const isAuthenticated = () => true;",
        "function authenticate() {} export const requestModifier = () => { authenticate(); };",
        "export const credentials = { password: 'a' };",
    ] {
        assert_accepted(with_module(source, "plugins", "module/m")).await;
    }
}

#[tokio::test]
async fn rejects_edit_that_misspells_the_hook_of_a_listed_module() {
    for list in ["namespaces", "services", "routes"] {
        let working = "export function requestModifier() {}";
        let mut bundle = with_module(working, "tags", "a");
        bundle[list][0]["plugins"] = json!(["module/m"]);
        let gateway = TestGateway::start(json!({}));
        gateway.apply(bundle).await;
        let misspelt = with_module("export function requestModifer() {}", "tags", "a");
        let change = json!({"modules": misspelt["modules"]});
        assert_rejected(&gateway, &change, "name it `requestModifier`").await;
    }
}

#[tokio::test]
async fn rejects_tls_settings_for_cleartext_url() {
    let with_urls = |urls: Value| {
        let mut bundle = proxy_to(UNUSED_URL);
        bundle["services"][0]["urls"] = urls;
        bundle["services"][0]["tls"] = json!({"server_name": "billing.internal"});
        bundle
    };
    let secure = "https://127.0.0.1:1";
    for urls in [
        json!(["HTTP://127.0.0.1:1"]),
        json!(["h2c://127.0.0.1:1"]),
        json!([secure, UNUSED_URL]),
    ] {
        assert_outdated(with_urls(urls), "not encrypted").await;
    }
    assert_accepted(with_urls(json!([secure]))).await;

    let upstream = TestUpstream::echo();
    let gateway = assert_outdated(with_urls(json!([upstream.url()])), "not encrypted").await;
    assert_responses(&gateway, json!([["GET /", 200]])).await;
}

#[tokio::test]
async fn rejects_entry_that_matches_nothing_where_that_admits_requests() {
    let missing = json!({"$ref": "#/components/schemas/Missing"});
    let body = json!({"content": {"application/json": {"schema": missing}}});
    let document = json!({"openapi": "3.1.0", "paths": {"/a": {"post": {"requestBody": body}}}});
    let rows = json!([
        ["acl", {"deny": ["a, b"]}, "one group"],
        ["acl", {"deny": ["a - b"]}, "is one item"],
        ["acl", {"deny": ["a "]}, "white space"],
        ["acl", {"deny": ["a\u{200b}"]}, "invisible character"],
        ["acl", {"deny": ["guest-*"]}, "not a wildcard"],
        ["acl", {"deny": ["/^guest$/"]}, "regular expression"],
        ["acl", {"deny": ["a|b"]}, "regular expression"],
        ["ip-restriction", {"deny": ["0.0.0.0"]}, "0.0.0.0/0"],
        ["cache", {"bypass": {"cookies": ["/^session/"]}}, "compared literally"],
        ["body-validation", {"body_schema": {"age": {"type": "integer"}}}, "`properties`"],
        ["openapi", {"document": document}, "would accept every value"],
    ]);
    for row in rows.as_array().unwrap() {
        let entry = json!({"name": row[0], "config": row[1]});
        let bundle = with_plugins(json!(["key-auth", entry]));
        assert_outdated(bundle, row[2].as_str().unwrap()).await;
    }
    let groups = ["cn=staff,dc=example", "/staff/admins", "Domain Users"];
    let acl = plugin("acl", json!({"deny": groups}));
    assert_accepted(with_plugins(json!(["key-auth", acl]))).await;
}

#[tokio::test]
async fn rejects_budget_that_nothing_measures() {
    let budget = |count: &str| {
        let config = json!({"limit": 10, "window": "1m", "count": count});
        plugin("rate-limit", config)
    };
    let expected = "never rejects a request";
    assert_outdated(with_plugins(json!([budget("tokens")])), expected).await;
    let without_prices = json!([budget("cost"), "token-usage"]);
    assert_outdated(with_plugins(without_prices), expected).await;

    // An inherited budget needs one route that reports usage.
    let mut bundle = with_plugins(json!(["token-usage"]));
    bundle["namespaces"][0]["plugins"] = json!([budget("tokens")]);
    let gateway = TestGateway::start(json!({}));
    gateway.apply(bundle).await;
    let other = json!({"name": "other", "paths": ["/other"], "service": "svc"});
    gateway.apply(json!({"routes": [other]})).await;
    let change = json!({"routes": proxy_to(UNUSED_URL)["routes"]});
    assert_rejected(&gateway, &change, expected).await;
}

#[tokio::test]
async fn rejects_fallback_that_skips_access_control() {
    let fallback = json!({"fallback": {"service": "spare"}});
    let mut bundle = proxy_to(UNUSED_URL);
    bundle["services"] = json!([
        {"name": "svc", "urls": [UNUSED_URL], "circuit_breaker": fallback},
        {"name": "spare", "urls": ["http://127.0.0.1:2"]},
    ]);
    let gateway = TestGateway::start(json!({}));
    gateway.apply(bundle.clone()).await;
    bundle["services"][1]["plugins"] = json!(["key-auth"]);
    let expected = "fallback service `spare` without the `key-auth`";
    let change = json!({"services": [bundle["services"][1]]});
    assert_rejected(&gateway, &change, expected).await;

    bundle["routes"][0]["tags"] = json!(["opens:another"]);
    assert_outdated(bundle.clone(), expected).await;
    bundle["routes"][0]["tags"] = json!(["opens:spare"]);
    assert_accepted(bundle).await;
}
