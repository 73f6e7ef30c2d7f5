//! A consumer's `scopes`, and `consumer_scopes` of the authentication plugins.

use data_encoding::BASE64;
use dgate_tests::gateway::{TestGateway, call};
use jsonwebtoken::{EncodingKey, Header, encode};
use serde_json::{Value, json};

fn secret(name: &str) -> String {
    format!("the-secret-of-{name}-which-has-at-least-32-bytes")
}

/// All consumers have the same API key, user name and JWT issuer, with their own secrets.
fn consumer(name: &str, scope: &str) -> Value {
    let credentials = json!([
        {"key": "same"},
        {"basic": {"username": "admin", "password": secret(name)}},
        {"jwt": {"key": "same", "secret": secret(name)}},
    ]);
    json!({"name": name, "scopes": [scope], "credentials": credentials})
}

/// A route for `/NAME` that responds with the consumer's name.
fn route(name: &str, plugin: &str, config: Value) -> Value {
    let respond =
        json!({"name": "mock", "config": {"body": "{consumer.name}", "placeholders": true}});
    let plugins = json!([{"name": plugin, "config": config}, respond]);
    json!({"name": name, "paths": [format!("/{name}")], "plugins": plugins})
}

fn bundle(plugin: &str) -> Value {
    json!({
        "consumers": [consumer("ann", "shop"), consumer("bob", "blog")],
        "routes": [
            route("shop", plugin, json!({"consumer_scopes": ["shop"]})),
            route("both", plugin, json!({"consumer_scopes": ["blog", "shop"]})),
            route("plain", plugin, json!({})),
        ],
    })
}

/// Returns the consumer's name, or the status of a rejection.
async fn identify(gateway: &TestGateway, path: &str, header: (&str, &str)) -> String {
    let reply = call(gateway.addr(), "GET", path, &[header], None).await;
    if reply.status == 200 {
        return reply.text();
    }
    reply.status.to_string()
}

#[tokio::test]
async fn a_key_belongs_to_the_first_accepted_scope() {
    let gateway = TestGateway::start(bundle("key-auth"));
    let key = ("apikey", "same");
    for (path, expected) in [("/shop", "ann"), ("/both", "bob"), ("/plain", "401")] {
        assert_eq!(identify(&gateway, path, key).await, expected);
    }
    let deletion = gateway
        .admin("DELETE", "/api/v1/consumer/default/bob", None)
        .await;
    assert_eq!(deletion.status, 204);
    assert_eq!(identify(&gateway, "/both", key).await, "ann");
}

#[tokio::test]
async fn user_names_and_issuers_are_separate_in_each_scope() {
    let basic: fn(&str) -> String = |name| {
        let pair = format!("admin:{}", secret(name));
        format!("Basic {}", BASE64.encode(pair.as_bytes()))
    };
    let bearer: fn(&str) -> String = |name| {
        let claims = json!({"iss": "same", "exp": 4_102_444_800_u64});
        let key = EncodingKey::from_secret(secret(name).as_bytes()).unwrap();
        format!(
            "Bearer {}",
            encode(&Header::default(), &claims, &key).unwrap()
        )
    };
    for (plugin, authorization) in [("basic-auth", basic), ("jwt", bearer)] {
        let gateway = TestGateway::start(bundle(plugin));
        for (path, name, expected) in [
            ("/shop", "ann", "ann"),
            ("/shop", "bob", "401"),
            ("/both", "bob", "bob"),
            ("/plain", "ann", "401"),
        ] {
            let value = authorization(name);
            let actual = identify(&gateway, path, ("authorization", &value)).await;
            assert_eq!(actual, expected, "{plugin} {path} {name}");
        }
    }
}

#[tokio::test]
async fn rejects_duplicates_in_a_scope_and_anonymous_consumers_outside_it() {
    let gateway = TestGateway::start(bundle("key-auth"));
    let guest = |scope: &str| json!({"name": "guest", "scopes": [scope]});
    let optional = json!({"anonymous": "guest", "consumer_scopes": ["shop"]});
    let optional = route("optional", "key-auth", optional);
    gateway
        .apply(json!({"consumers": [guest("shop")], "routes": [optional]}))
        .await;
    let outside = route("outside", "key-auth", json!({"anonymous": "guest"}));
    for (change, expected) in [
        (
            json!({"consumers": [consumer("eve", "shop")]}),
            "the same key",
        ),
        (json!({"consumers": [guest("blog")]}), "guest"),
        (json!({"routes": [outside]}), "guest"),
    ] {
        let reply = gateway.admin("POST", "/api/v1/apply", Some(change)).await;
        assert!(matches!(reply.status, 409 | 422), "{}", reply.text());
        assert!(reply.text().contains(expected), "{}", reply.text());
    }
}

#[tokio::test]
async fn a_module_cannot_authenticate_a_consumer_of_another_scope() {
    let mut bundle = bundle("key-auth");
    let source = "export const authenticate = (ctx) => ctx.request.headers.get('user');";
    bundle["modules"] = json!([{"name": "trust", "source": source}]);
    bundle["consumers"][1] = consumer("bob", "default");
    bundle["routes"] = json!([route("plain", "module/trust", json!({}))]);
    let gateway = TestGateway::start(bundle);
    assert_eq!(identify(&gateway, "/plain", ("user", "bob")).await, "bob");
    for name in ["ann", "unknown"] {
        assert_eq!(identify(&gateway, "/plain", ("user", name)).await, "401");
    }
}

#[tokio::test]
async fn warns_when_a_consumer_loses_its_scopes() {
    let gateway = TestGateway::start(bundle("key-auth"));
    let applied = gateway.apply(json!({"consumers": [{"name": "ann"}]})).await;
    assert!(
        applied.to_string().contains("without `scopes`"),
        "{applied}"
    );
}

#[tokio::test]
async fn warns_when_a_consumer_loses_its_routes_unless_scopes_replace_them() {
    let gateway = TestGateway::start(bundle("key-auth"));
    for (before, after, warns) in [
        ("shop", "shop", true),
        ("default", "default", true),
        ("default", "shop", false),
    ] {
        let limited = json!({"name": "eve", "scopes": [before], "routes": ["shop"]});
        gateway.apply(json!({"consumers": [limited]})).await;
        let unlimited = json!({"name": "eve", "scopes": [after]});
        let applied = gateway.apply(json!({"consumers": [unlimited]})).await;
        let has_warning = applied.to_string().contains("without `routes`");
        assert_eq!(has_warning, warns, "{before} to {after}: {applied}");
    }
}
