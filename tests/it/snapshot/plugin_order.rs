//! Tests of the order in which plugins run. The gateway moves a plugin behind one that it depends
//! on, such as a limit by consumer behind authentication, and warns if no move helps.
//!
//! A layout such as `limit | key-auth` lists the plugins of the service, and after `|` those of the
//! route. [`plugin_for`] defines its words. In an expected order, `*` marks a moved plugin.
//!
//! The list matters. Within one list, a transform that sets a credential before its check may be
//! intended, so it stays. A service's transform is meant for the upstream, not for a route's check.
//!
//! A limit that has moved behind authentication also counts failed attempts per IP address, at the
//! same rate, as a protection against brute force.

use dgate::plugin::Fact;
use dgate::{BoxError, DGate, Exchange, Flow, Guard, Plugin, Request, Setup, plugin};
use dgate_tests::fixtures::proxy_with_plugins;
use dgate_tests::gateway::{TestGateway, loaded, proxy_to};
use dgate_tests::tables::{assert_responses, send};
use dgate_tests::upstream::{RecordedRequest, TestUpstream};
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::sync::Notify;

const ANN: &str = "GET /\napikey: the-key-of-ann";
const BOB: &str = "GET /\napikey: the-key-of-bob";
const WRONG_KEY: &str = "GET /\napikey: wrong";
/// The expected warning of a change that must get none.
const NO_WARNING: &str = "";

/// Responds to every request with an empty 200.
fn empty_upstream() -> TestUpstream {
    TestUpstream::with(|_: RecordedRequest| async { http::Response::new(String::new()) })
}

/// The plugin entry for a word in a layout. Any other word names a plugin without settings. `url`
/// is the address of external authentication services.
fn plugin_for(word: &str, url: &str) -> Value {
    let limit = |by: &str| ("rate-limit", json!({"limit": 2, "window": "1h", "by": by}));
    let transform = |config: Value| ("request-transform", config);
    // The upstream's own credential, which belongs to no consumer.
    let provider = json!({"headers": {"Authorization": "Bearer provider"}});
    // A header whose value needs the consumer.
    let plan = json!({"headers": {"x-plan": "{consumer.name}"}});
    let rules = |service: &str| json!([{"backends": [{"service": service}]}]);
    let overwrite = |name: &str, value: &str| {
        transform(json!({"remove": {"headers": [name]}, "add": {"headers": {name: value}}}))
    };
    let set_plan_and_remove =
        |removed: Value| transform(json!({"placeholders": true, "set": plan, "remove": removed}));
    let key = json!({"apikey": "the-key-of-ann"});
    let (name, config) = match word {
        // Limits, by what they count.
        "limit" => limit("consumer"),
        "limit-ip" => limit("client_ip"),
        "limit-name" => limit("header:x-consumer-username"),
        "limit-plan" => limit("header:x-plan"),
        "limit-user" => limit("header:remote-user"),
        "limit-key" => limit("header:apikey"),
        "inflight" => (
            "concurrency-limit",
            json!({"max_inflight": 1, "by": "consumer"}),
        ),
        // Access checks. A `?` also admits anonymous requests.
        "acl" => ("acl", json!({"allow": ["staff"]})),
        "bearer" => (
            "key-auth",
            json!({"key_names": ["authorization"], "in": ["header"]}),
        ),
        "key?" => ("key-auth", json!({"anonymous": "guest"})),
        "jwt?" => ("jwt", json!({"anonymous": "guest"})),
        "forward" => ("forward-auth", json!({"address": url, "timeout": "60s"})),
        "oidc" => ("oidc", json!({"issuer": url, "client_id": "shop"})),
        // Transforms that replace or supply a credential.
        "swap-auth" => {
            transform(json!({"remove": {"headers": ["authorization"]}, "add": provider}))
        }
        "set-auth" => transform(json!({"set": provider})),
        "set-ann" => transform(json!({"set": {"headers": key}})),
        "as-ann" => overwrite("apikey", "the-key-of-ann"),
        "as-eve" => overwrite("apikey", "the-key-of-eve"),
        // `cy:a-long-password`, `x:y`, and a token with the issuer `cy`.
        "as-user" => overwrite("authorization", "Basic Y3k6YS1sb25nLXBhc3N3b3Jk"),
        "other-user" => overwrite("authorization", "Basic eDp5"),
        "as-issuer" => overwrite(
            "authorization",
            "Bearer eyJhbGciOiJIUzI1NiJ9.eyJpc3MiOiJjeSJ9.c2ln",
        ),
        "append-ann" => transform(json!({"append": {"query": key}})),
        "default-ann" => transform(json!({"add": {"headers": key}})),
        "no-name+plan" => set_plan_and_remove(json!({"headers": ["x-consumer-username"]})),
        "no-query-key+plan" => set_plan_and_remove(json!({"query": ["apikey"]})),
        // Further access checks.
        "basic?" => ("basic-auth", json!({"anonymous": "guest"})),
        "jwks" => (
            "jwt",
            json!({"jwks_uri": url, "issuer": "cy", "audiences": ["*"]}),
        ),
        "other-jwks" => (
            "jwt",
            json!({"jwks_uri": url, "issuer": "other", "audiences": ["*"]}),
        ),
        // Transforms that may touch a credential or need the consumer.
        "add-auth" => transform(json!({"add": provider})),
        "replace-auth" => transform(json!({"replace": provider})),
        "keep-accept" => transform(json!({"keep": {"headers": ["accept"]}})),
        "rename" => transform(json!({"rename": {"headers": {"x-token": "apikey"}}})),
        "from-cookie" => transform(
            json!({"placeholders": true, "remove": {"headers": ["apikey"]}, "add": {"headers": {"apikey": "{request.cookie.key}"}}}),
        ),
        "no-query-key" => transform(json!({"remove": {"query": ["apikey"]}})),
        "plan" => transform(json!({"placeholders": true, "set": plan})),
        "rename+plan" => transform(
            json!({"placeholders": true, "set": plan, "rename": {"headers": {"x-token": "apikey"}}}),
        ),
        "add-json" => transform(json!({"add": {"json": {"/a": 1}}})),
        "validate" => (
            "body-validation",
            json!({"body_schema": {"type": "object"}}),
        ),
        // Plugins that change or produce the response.
        "response-plan" => (
            "response-transform",
            json!({"placeholders": true, "add": plan}),
        ),
        "response-label" => (
            "response-transform",
            json!({"set": {"headers": {"x-label": "a"}}}),
        ),
        "redirect-away" => ("redirect", json!({"location": "https://new.test/"})),
        "mock-500" => ("mock", json!({"status": 500})),
        "mock-name" => (
            "mock",
            json!({"placeholders": true, "body": "{consumer.name}"}),
        ),
        // Plugins that choose a service or cache.
        "sticky-split" => (
            "traffic-split",
            json!({"rules": rules("svc"), "sticky": {"by": "consumer"}}),
        ),
        "split" => ("traffic-split", json!({"rules": rules("members")})),
        "cache-shared" => ("cache", json!({"ttl": "1m"})),
        "cache-each" => ("cache", json!({"ttl": "1m", "per_consumer": true})),
        name => (name, json!({})),
    };
    json!({"name": name, "config": config})
}

/// A bundle for `PLUGINS OF THE SERVICE | PLUGINS OF THE ROUTE`. It also contains the protected
/// service `members`, and the consumers `ann` (in the group `staff`), `bob` and `guest`.
fn layout_bundle(upstream: &TestUpstream, layout: &str) -> Value {
    let url = upstream.url();
    let list = |words: &str| -> Value {
        words
            .split_whitespace()
            .map(|word| plugin_for(word, &url))
            .collect()
    };
    let (service, route) = layout.split_once('|').unwrap();
    let mut bundle = proxy_with_plugins(url.clone(), list(route));
    bundle["services"] = json!([
        {"name": "svc", "urls": [url], "plugins": list(service)},
        {"name": "members", "urls": [url], "plugins": ["key-auth"]},
    ]);
    bundle["consumers"] = json!([
        {"name": "ann", "groups": ["staff"], "credentials": [{"key": "the-key-of-ann"}]},
        {"name": "bob", "credentials": [{"key": "the-key-of-bob"}]},
        {"name": "guest"},
    ]);
    bundle
}

/// Returns the plugins in execution order. A `*` marks each plugin that was moved.
async fn execution_order(gateway: &TestGateway) -> String {
    let request = json!({"url": "/"});
    let report = gateway
        .admin("POST", "/api/v1/explain", Some(request))
        .await
        .json();
    let mut names = Vec::new();
    for plugin in report["plugins"].as_array().unwrap() {
        let mark = if plugin["moved"].is_string() { "*" } else { "" };
        names.push(format!("{}{mark}", plugin["name"].as_str().unwrap()));
    }
    names.join(" ")
}

/// Applies a change. It must get a warning with this text, or none for [`NO_WARNING`].
async fn assert_warning(gateway: &TestGateway, change: Value, expected: &str) {
    let applied = gateway.apply(change.clone()).await;
    let warnings = applied["warnings"].as_array().into_iter().flatten();
    // Ignore the warnings about drift, revoked credentials and routes that became public, which
    // come from replacing one layout with the next.
    let text: String = warnings
        .map(Value::to_string)
        .filter(|warning| !warning.contains("belongs to the config"))
        .filter(|warning| !warning.contains("revokes the credential"))
        .filter(|warning| !warning.contains(r#""code":"opened""#))
        .collect();
    if expected == NO_WARNING {
        assert!(text.is_empty(), "unexpected `{text}` for {change}");
    } else {
        assert!(
            text.contains(expected),
            "no `{expected}` in `{text}` for {change}"
        );
    }
}

#[tokio::test]
async fn moves_only_misordered_plugins_without_warning() {
    let upstream = empty_upstream();
    let gateway = TestGateway::start(json!({}));
    for (layout, expected) in [
        // Limits and `acl` move behind the authentication that they depend on.
        ("limit | key-auth", "key-auth rate-limit*"),
        (
            "| acl limit limit-ip jwt",
            "jwt acl* rate-limit* rate-limit*",
        ),
        ("inflight | basic-auth", "basic-auth concurrency-limit*"),
        // After optional authentication, a later plugin may still identify the consumer.
        ("acl | key? jwt?", "key-auth jwt acl*"),
        ("acl | key-auth jwt", "key-auth acl* jwt"),
        ("limit-name | hmac-auth", "hmac-auth rate-limit*"),
        ("limit-user | forward", "forward-auth rate-limit*"),
        // A transform that overwrites a credential moves behind its check, unless it supplies a
        // consumer's credential or only a default.
        ("swap-auth | basic-auth", "basic-auth request-transform*"),
        ("set-auth | basic-auth", "basic-auth request-transform*"),
        ("| set-ann key-auth", "request-transform key-auth"),
        ("| keep-accept bearer", "key-auth request-transform*"),
        (
            "swap-auth | jwt? basic?",
            "jwt basic-auth request-transform*",
        ),
        ("other-user | basic-auth", "basic-auth request-transform*"),
        ("as-issuer | jwt", "jwt request-transform*"),
        ("as-issuer | other-jwks", "jwt request-transform*"),
        ("| as-ann key-auth", "request-transform key-auth"),
        ("| default-ann key-auth", "request-transform key-auth"),
        (
            "add-auth | key? basic?",
            "request-transform key-auth basic-auth",
        ),
        // Several plugins move, also behind one that has moved itself.
        ("keep-accept acl | oidc", "oidc request-transform* acl*"),
        (
            "plan limit-plan | jwt",
            "jwt request-transform* rate-limit*",
        ),
        (
            "add-json validate | hmac-auth",
            "hmac-auth request-transform* body-validation*",
        ),
        (
            "sticky-split | split key-auth",
            "key-auth traffic-split* traffic-split*",
        ),
        ("mock | key-auth", "key-auth mock*"),
        ("| acl mock-name key-auth", "key-auth acl* mock*"),
        // Nothing moves: the order is already right, or the plugin needs nothing from the later
        // one.
        ("key-auth | limit acl", "key-auth rate-limit acl"),
        ("limit-ip | forward", "rate-limit forward-auth"),
        ("limit-key | key-auth", "rate-limit key-auth"),
        ("| key-auth limit-key", "key-auth rate-limit"),
        ("rename | key-auth", "request-transform key-auth"),
        ("from-cookie | key-auth", "request-transform key-auth"),
        ("no-query-key | key-auth", "request-transform key-auth"),
        ("swap-auth | key-auth", "request-transform key-auth"),
        ("| add-auth bearer", "request-transform key-auth"),
        ("| swap-auth forward", "request-transform forward-auth"),
        ("response-plan | key-auth", "response-transform key-auth"),
        ("cache-each | key-auth", "cache key-auth"),
        ("cache-shared | key?", "cache key-auth"),
    ] {
        assert_warning(&gateway, layout_bundle(&upstream, layout), NO_WARNING).await;
        assert_eq!(execution_order(&gateway).await, expected, "{layout}");
    }
}

#[tokio::test]
async fn warns_when_no_move_fixes_order() {
    let upstream = empty_upstream();
    let gateway = TestGateway::start(json!({}));
    for (layout, expected) in [
        ("acl |", "no plugin identifies one"),
        ("limit | forward", "`by` needs the consumer"),
        ("| response-plan", "`add` needs the consumer"),
        ("| forward cache-each", "`per_consumer` needs the consumer"),
        // The transform both provides the key and needs the consumer.
        ("rename+plan | key-auth", "list it after `key-auth`"),
        // `acl` already works for `key-auth`, and a move could admit more consumers.
        ("| key? acl jwt?", "list it after `jwt`"),
        // Within one list, the order may be intended. `swap-auth | bearer` would move.
        ("| swap-auth bearer", "replaces the credential"),
        ("| set-auth bearer", "replaces the credential"),
        // The external service may rely on the changed request, so the transform cannot move.
        ("swap-auth | forward", "replaces the credential"),
        ("replace-auth | bearer", "`replace` never finds"),
        ("cache-shared | key-auth", "per_consumer"),
    ] {
        assert_warning(&gateway, layout_bundle(&upstream, layout), expected).await;
    }
}

/// Checks that a change is rejected with this text, and then restores it as stored data.
async fn assert_outdated(gateway: &TestGateway, change: Value, expected: &str) {
    for (path, status) in [("/api/v1/apply", 422), ("/api/v1/apply?restore=true", 200)] {
        let reply = gateway.admin("POST", path, Some(change.clone())).await;
        assert_eq!(reply.status, status, "{change}: {}", reply.text());
        assert!(
            reply.text().contains(expected),
            "{change}: {}",
            reply.text()
        );
    }
}

/// Checks that a change is rejected, because access control would pass an entry without a position.
async fn assert_needs_position(gateway: &TestGateway, change: Value) {
    let reply = gateway.admin("POST", "/api/v1/apply", Some(change)).await;
    assert_eq!(reply.status, 422, "{}", reply.text());
    let asks = reply.text().contains("would move in front of it");
    assert!(asks, "{}", reply.text());
}

/// If `acl` ran after `mock`, it would allow every request.
#[tokio::test]
async fn does_not_move_access_check_behind_responder() {
    let upstream = empty_upstream();
    let gateway = TestGateway::start(layout_bundle(&upstream, "| acl mock key-auth"));
    assert_responses(&gateway, json!([["GET /", 401], [BOB, 403], [ANN, 200]])).await;
}

/// A mocked error blocks the route, like a maintenance page, so it is meant to skip later plugins.
#[tokio::test]
async fn accepts_mocked_error_before_auth_without_warning() {
    let upstream = empty_upstream();
    let gateway = TestGateway::start(json!({}));
    assert_warning(
        &gateway,
        layout_bundle(&upstream, "| mock-500 key-auth acl"),
        NO_WARNING,
    )
    .await;
    assert_responses(&gateway, json!([["GET /", 500]])).await;
}

#[tokio::test]
async fn warns_about_response_transform_after_responder() {
    let upstream = empty_upstream();
    let gateway = TestGateway::start(json!({}));

    // `label` is the response header that `response-label` sets if it runs.
    for (layout, warning, label) in [
        (
            "| redirect-away response-label",
            "list it before `redirect`",
            None,
        ),
        ("mock response-label |", "list it before `mock`", None),
        ("| response-label redirect-away", NO_WARNING, Some("a")),
        ("response-label | redirect-away", NO_WARNING, Some("a")),
        // A mocked error is meant to skip later plugins.
        ("| mock-500 response-label", NO_WARNING, None),
    ] {
        assert_warning(&gateway, layout_bundle(&upstream, layout), warning).await;
        let response = send(&gateway, "GET /").await;
        assert_eq!(response.header("x-label"), label, "{layout}");
    }
}

#[tokio::test]
async fn warns_instead_of_moving_transform_that_affects_auth() {
    let upstream = empty_upstream();
    let gateway = TestGateway::start(json!({}));
    gateway.apply(layout_bundle(&upstream, "|")).await;
    // `as-user` supplies the credential of this consumer.
    let user = json!({"name": "cy", "credentials": [{"basic": {"username": "cy", "password": "a-long-password"}}]});
    gateway.apply(json!({"consumers": [user]})).await;
    for (layout, warning) in [
        // Some clients still pass, anonymously or with a key in the query, so a move would change
        // a working route. In contrast, no client can pass `| keep-accept bearer`, which moves.
        ("| keep-accept key-auth", "removes the credential"),
        ("| keep-accept jwt?", "removes the credential"),
        ("keep-accept | key? jwt? acl", "removes the credential"),
        ("swap-auth | key? basic?", "removes the credential"),
        // The plan needs a move, but the removal would then have a different effect.
        ("no-query-key+plan | key-auth", "needs the consumer"),
        ("no-name+plan | key-auth", "needs the consumer"),
    ] {
        assert_warning(&gateway, layout_bundle(&upstream, layout), warning).await;
        let order = execution_order(&gateway).await;
        assert!(
            !order.contains('*'),
            "a plugin moved in `{layout}`: {order}"
        );
    }
    assert_needs_position(
        &gateway,
        layout_bundle(&upstream, "plan keep-accept | key?"),
    )
    .await;
}

/// The service supplies a valid credential, although the route looks protected.
#[tokio::test]
async fn rejects_transform_that_lets_every_client_pass() {
    let upstream = empty_upstream();
    let user = json!({"name": "cy", "credentials": [{"basic": {"username": "cy", "password": "a-long-password"}}]});
    for layout in [
        "as-ann | key-auth",
        "append-ann | key-auth",
        "default-ann | key-auth",
        "as-user | basic-auth",
        "as-issuer | jwks",
    ] {
        let gateway = TestGateway::start(json!({}));
        gateway.apply(json!({"consumers": [user]})).await;
        let change = layout_bundle(&upstream, layout);
        assert_outdated(&gateway, change, "lets every client pass").await;
        assert!(!execution_order(&gateway).await.contains('*'), "{layout}");
    }
}

#[tokio::test]
async fn moves_transform_unless_it_supplies_a_consumers_key() {
    let upstream = empty_upstream();
    let gateway = TestGateway::start(layout_bundle(&upstream, "as-eve | key-auth"));
    let eve = |key: &str| json!({"consumers": [{"name": "eve", "credentials": [{"key": key}]}]});

    // No consumer has the key that the transform sets, so `key-auth` runs first.
    assert_responses(&gateway, json!([["GET /", 401]])).await;

    // Once a consumer has it, the transform runs first and authenticates every request.
    assert_outdated(&gateway, eve("the-key-of-eve"), "lets every client pass").await;
    assert_responses(&gateway, json!([["GET /", 200]])).await;
    assert_eq!(upstream.requests()[0].header("apikey"), None);

    // When the consumer's key changes, the transform moves back.
    assert_warning(&gateway, eve("another-key-of-eve"), NO_WARNING).await;
    assert_responses(&gateway, json!([["GET /", 401], [ANN, 200]])).await;
}

#[tokio::test]
async fn rejects_route_to_admin_api_if_first_supplied_key_passes_acl() {
    let gateway = TestGateway::start(json!({}));
    let mut change = layout_bundle(&empty_upstream(), "|");
    change["services"][0]["urls"] = json!([format!("http://{}", gateway.admin_addr())]);

    // The transform supplies both keys. Only `ann` is in the group `staff`, so with her key first,
    // every client would pass `acl` and reach the Admin API.
    for (first, second, status) in [("ann", "bob", 422), ("bob", "ann", 200)] {
        let keys = json!({"apikey": format!("the-key-of-{first}"), "x-key": format!("the-key-of-{second}")});
        change["routes"][0]["plugins"] = json!([
            {"name": "request-transform", "config": {"add": {"headers": keys}}},
            "key-auth",
            {"name": "key-auth", "config": {"key_names": ["x-key"]}},
            {"name": "acl", "config": {"allow": ["staff"]}},
        ]);
        let reply = gateway
            .admin("POST", "/api/v1/apply", Some(change.clone()))
            .await;
        assert_eq!(reply.status, status, "{first}");
    }
}

/// The limit is 2, so the third request gets 429 only if the first two were counted.
#[tokio::test]
async fn counts_auth_service_500_as_failed_attempt() {
    let auth_service = TestUpstream::with(|_: RecordedRequest| async {
        http::Response::builder()
            .status(500)
            .body(String::new())
            .unwrap()
    });
    let gateway = TestGateway::start(layout_bundle(&auth_service, "limit-user | forward"));
    assert_responses(
        &gateway,
        json!([[WRONG_KEY, 500], [WRONG_KEY, 500], [WRONG_KEY, 429]]),
    )
    .await;
}

#[tokio::test]
async fn warns_when_other_route_makes_service_plugin_misordered() {
    let upstream = empty_upstream();
    let gateway = TestGateway::start(json!({}));
    let other = |plugins: Value| json!({"routes": [{"name": "other", "paths": ["/other"], "service": "svc", "plugins": plugins}]});
    gateway
        .apply(layout_bundle(&upstream, "cache-shared limit | key-auth"))
        .await;

    // No warning while each plugin works on some route: `cache` on the public route `other`, and
    // the limit on the authenticated route `all`. Once both authenticate, `cache` works on neither.
    assert_warning(&gateway, other(json!([])), NO_WARNING).await;
    assert_warning(&gateway, other(json!(["jwt"])), "on route `all` and 1 more").await;
}

#[tokio::test]
async fn moved_limit_counts_by_consumer() {
    let upstream = empty_upstream();
    let gateway = TestGateway::start(layout_bundle(&upstream, "limit acl | key-auth"));

    // Each consumer may send two requests. `acl` rejects `bob`, who is not in `staff`.
    assert_responses(
        &gateway,
        json!([
            [BOB, 403],
            [BOB, 403],
            [BOB, 429],
            [WRONG_KEY, 401],
            [ANN, 200],
            [ANN, 200],
            [ANN, 429]
        ]),
    )
    .await;
}

#[tokio::test]
async fn blocks_ip_after_too_many_failed_attempts() {
    let upstream = empty_upstream();
    let config = json!({"proxy": {"trusted_proxies": ["127.0.0.1/32"]}});
    for layout in [
        "limit | key-auth",
        "limit limit | jwt? key?",
        "plan limit-plan | key-auth",
    ] {
        let gateway = TestGateway::configured(layout_bundle(&upstream, layout), config.clone());
        let ann_from_other_ip = format!("{ANN}\nX-Forwarded-For: 203.0.113.1");

        // Two failures use up the limit. Even a valid key then works only from another IP address.
        assert_responses(
            &gateway,
            json!([
                [WRONG_KEY, 401],
                [WRONG_KEY, 401],
                [ANN, 429],
                [WRONG_KEY, 429],
                [ann_from_other_ip, 200]
            ]),
        )
        .await;
    }
}

/// The authentication service holds a valid request while two failed attempts from the same IP
/// address use up the limit.
#[tokio::test]
async fn rejects_slow_attempt_after_parallel_failures() {
    let arrived = Arc::new(Notify::new());
    let released = Arc::new(Notify::new());
    let signals = [arrived.clone(), released.clone()];
    let auth_service = TestUpstream::with(move |req: RecordedRequest| {
        let [arrived, released] = signals.clone();
        let is_valid = req.header("apikey") == Some("the-key-of-ann");
        async move {
            if is_valid {
                arrived.notify_one();
                released.notified().await;
            }
            let status = if is_valid { 200 } else { 401 };
            http::Response::builder()
                .status(status)
                .body(String::new())
                .unwrap()
        }
    });
    let gateway = TestGateway::start(layout_bundle(&auth_service, "limit-user | forward mock"));
    let failures = async {
        arrived.notified().await;
        assert_responses(&gateway, json!([[WRONG_KEY, 401], [WRONG_KEY, 401]])).await;
        released.notify_one();
    };
    let (valid, ()) = tokio::join!(send(&gateway, ANN), failures);
    assert_eq!(valid.status, 429);
}

#[tokio::test]
async fn moved_transform_replaces_credential_after_auth() {
    let upstream = empty_upstream();
    let gateway = TestGateway::start(layout_bundle(&upstream, "swap-auth | bearer"));
    assert_responses(
        &gateway,
        json!([
            ["GET /", 401],
            ["GET /\nAuthorization: Bearer the-key-of-ann", 200]
        ]),
    )
    .await;
    assert_eq!(
        upstream.requests()[0].header("authorization"),
        Some("Bearer provider")
    );
}

#[tokio::test]
async fn keeps_failed_attempts_in_rollout_by_consumer() {
    let upstream = empty_upstream();
    let gateway = TestGateway::start(json!({}));
    gateway
        .apply(layout_bundle(&upstream, "limit | key-auth"))
        .await;
    assert_responses(&gateway, json!([[WRONG_KEY, 401]])).await;
    let changes = json!({"routes": layout_bundle(&upstream, "| acl key-auth")["routes"]});
    let rollout =
        json!({"changes": changes, "sticky": "consumer", "steps": ["100%"], "interval": "1h"});
    let reply = gateway
        .admin("POST", "/api/v1/rollout", Some(rollout))
        .await;
    assert_eq!(reply.status, 201, "{}", reply.text());

    // `bob` gets 403 from the candidate's `acl`. The wrong key is the second failure, including the
    // one before the rollout, so the IP address is blocked.
    assert_responses(
        &gateway,
        json!([[ANN, 200], [BOB, 403], [WRONG_KEY, 401], [ANN, 429]]),
    )
    .await;
}

/// An application's plugin. As `billing` it declares that it needs the consumer, and as `silent` it
/// declares nothing.
struct Billing<const DECLARES: bool>;

#[plugin]
impl<const DECLARES: bool> Plugin for Billing<DECLARES> {
    const NAME: &'static str = if DECLARES { "billing" } else { "silent" };
    type Config = ();
    fn new((): (), setup: &Setup) -> Result<Self, BoxError> {
        if DECLARES {
            setup.needs("", Fact::Consumer);
        }
        Ok(Self)
    }
    fn guard(&self, _: &Exchange, _: &mut Request) -> Flow<Guard> {
        Ok(Guard::Passed)
    }
}

#[tokio::test]
async fn orders_application_plugins_by_declarations() {
    let upstream = empty_upstream();
    let builder = DGate::builder()
        .plugin::<Billing<true>>()
        .plugin::<Billing<false>>();
    let gateway = TestGateway::serving(builder.loaded(loaded(json!({}), json!({}))));
    for (layout, expected, warning) in [
        ("billing | jwt", "jwt billing*", NO_WARNING),
        // `silent` might identify the consumer, or rely on the transform before it.
        ("| silent acl", "silent acl", NO_WARNING),
    ] {
        assert_warning(&gateway, layout_bundle(&upstream, layout), warning).await;
        assert_eq!(execution_order(&gateway).await, expected, "{layout}");
    }
    assert_needs_position(
        &gateway,
        layout_bundle(&upstream, "keep-accept | silent jwt"),
    )
    .await;
}

#[tokio::test]
async fn rejects_placeholder_before_its_authentication() {
    let gateway = TestGateway::start(json!({}));
    let forward_auth =
        json!({"name": "forward-auth", "config": {"address": "http://127.0.0.1:1/check"}});

    // `forward-auth` sets `Remote-User` only after the transform has run.
    for (header, expected) in [("Remote-User", "which runs later"), ("Accept", NO_WARNING)] {
        let headers = json!({"x-user": format!("{{request.header.{header}}}")});
        let config = json!({"placeholders": true, "set": {"headers": headers}});
        let mut bundle = proxy_to("http://127.0.0.1:1");
        bundle["routes"][0]["plugins"] =
            json!([{"name": "request-transform", "config": config}, forward_auth]);
        if expected == NO_WARNING {
            assert_warning(&gateway, bundle, expected).await;
        } else {
            assert_outdated(&gateway, bundle, expected).await;
        }
    }
}
