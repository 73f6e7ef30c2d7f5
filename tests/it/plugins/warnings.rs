//! Warnings about settings that cannot have an effect. Similar settings that work get none.

use dgate_tests::gateway::{TestGateway, proxy_to};
use serde_json::{Value, json};

/// The expected text for settings that cause no warning.
const NO_WARNING: &str = "";

fn start_gateway() -> TestGateway {
    TestGateway::start(proxy_to("http://127.0.0.1:9"))
}

/// Checks that a route with these fields gets one warning with the `expected` text, or none for
/// `NO_WARNING`.
async fn assert_warning(gateway: &TestGateway, mut route: Value, expected: &str) {
    // The path has a capture group, so that the settings can refer to `{rest}` or `$1`.
    route["paths"] = json!(["~^/old/(?<rest>.*)"]);
    route["service"] = json!("svc");
    let path = "/api/v1/route/default/all?dry_run=true";
    let reply = gateway.admin("PUT", path, Some(route.clone())).await;
    assert_eq!(reply.status, 200, "{route}: {}", reply.text());
    let warnings = &reply.json()["warnings"];

    // The route comes from the configuration file, so editing it causes an unrelated warning.
    let is_unrelated = |warning: &&Value| warning.to_string().contains("belongs to the config");
    let all = warnings.as_array().into_iter().flatten();
    let count = all.filter(|warning| !is_unrelated(warning)).count();
    let expected_count = usize::from(expected != NO_WARNING);
    assert_eq!(count, expected_count, "{route}: {warnings}");
    assert!(
        warnings.to_string().contains(expected),
        "{route}: {warnings}"
    );
}

/// Route fields with one plugin.
fn with_plugin(name: &str, config: Value) -> Value {
    json!({"plugins": [{"name": name, "config": config}]})
}

#[tokio::test]
async fn warns_about_redirect_syntax_of_other_proxies() {
    let gateway = start_gateway();
    for (location, expected) in [
        ("/new/$1", "`$1` is sent"),
        ("${1}/v2", "`${1}` is sent"),
        ("$scheme://$host/app$2$is_args$args", "`$2` is sent"),
        ("https://a.test$request_uri", "{request.uri}"),
        ("https://a.test{uri}", "{request.uri}"),
        ("/login?next={url}", "add this parameter"),
        ("www.a.test/", "https://"),
        ("/new/{rest}", NO_WARNING),
        ("/odata/$metadata?$top=1&max=$100", NO_WARNING),
        ("index.html", NO_WARNING),
    ] {
        let config = json!({"location": location, "placeholders": true});
        assert_warning(&gateway, with_plugin("redirect", config), expected).await;
    }

    // With `placeholders: false`, the location is literal on purpose.
    let route = with_plugin(
        "redirect",
        json!({"location": "/new/$1", "placeholders": false}),
    );
    assert_warning(&gateway, route, NO_WARNING).await;
}

#[tokio::test]
async fn warns_about_nginx_variable_in_upstream_path() {
    let gateway = start_gateway();
    assert_warning(
        &gateway,
        json!({"upstream_path": "/v2$uri"}),
        "{request.path}",
    )
    .await;
}

#[tokio::test]
async fn warns_about_variables_of_other_proxies() {
    let gateway = start_gateway();
    for (text, expected) in [
        ("$1", "{rest}"),
        ("$host", "{request.host}"),
        ("$remote_addr", "{client.ip}"),
        ("$(headers.accept)", "{request.header.NAME}"),
        // `$1` within text is more likely a price or a password, and `$hostile` is not `$host`.
        ("costs $1", NO_WARNING),
        ("pa$1$hostile", NO_WARNING),
        ("{other}", NO_WARNING),
    ] {
        for (name, config) in [
            ("request-transform", json!({"add": {"query": {"a": text}}})),
            (
                "response-transform",
                json!({"add": {"headers": {"a": text}}}),
            ),
            ("mock", json!({"body": text})),
            ("error-pages", json!({"pages": {"404": {"body": text}}})),
        ] {
            assert_warning(&gateway, with_plugin(name, config), expected).await;
        }
    }

    // A body with white space is probably prose or a script, where `$host` may be intended.
    assert_warning(
        &gateway,
        with_plugin("mock", json!({"body": "ping $host"})),
        NO_WARNING,
    )
    .await;
}

#[tokio::test]
async fn warns_about_patterns_matched_literally() {
    let gateway = start_gateway();
    for (field, name, value, expected) in [
        ("headers", "user-agent", "/bot/i", "/(?i)bot/"),
        ("headers", "user-agent", "~*bot", "between slashes"),
        ("headers", "cookie", "user=test-.*", "between slashes"),
        ("headers", "authorization", "Bearer *", "not a wildcard"),
        ("headers", "a", "b ", "white space"),
        ("query", "a", "/bot/i", "/(?i)bot/"),
        ("query", "a", "^v[12]$", "between slashes"),
        ("headers", "user-agent", "/(?i)bot.*/", NO_WARNING),
        ("headers", "Accept", "*/*", NO_WARNING),
        ("query", "next", "/en/us", NO_WARNING),
        ("query", "fields", "*", NO_WARNING),
    ] {
        // The same conditions are checked on the route and in a `traffic-split` rule.
        let conditions = json!({field: {name: value}});
        let split = json!({"rules": [{"match": conditions, "backends": [{"service": "svc"}]}]});
        assert_warning(&gateway, conditions, expected).await;
        assert_warning(&gateway, with_plugin("traffic-split", split), expected).await;
    }
}

#[tokio::test]
async fn warns_about_ineffective_settings() {
    let gateway = start_gateway();
    let broad_rule = json!({"match": {"query": {"a": "1"}}, "backends": [{"service": "svc"}]});
    let narrow_rule =
        json!({"match": {"query": {"a": "1", "b": "2"}}, "backends": [{"service": "svc"}]});
    // Each case has a plugin, its settings, and a part of the warning or `NO_WARNING`.
    let cases = json!([
        ["acl", {"allow": ["a,b"]}, "one group"],
        ["acl", {"allow": ["*"]}, "not a wildcard"],
        ["acl", {"allow": ["a"], "deny": ["a"]}, "takes precedence"],
        ["acl", {"allow": ["a"], "deny": ["b"]}, NO_WARNING],
        ["body-validation", {"body_schema": {"items": {"type": "integer"}, "properties": {"type": {}}}}, NO_WARNING],
        ["compress", {"encodings": ["gzip"], "levels": {"br": 6}}, "`levels.br`"],
        ["compress", {"encodings": ["gzip"], "levels": {"gzip": 6}}, NO_WARNING],
        ["compress", {"content_types": ["text/*", "text/event-stream"]}, "remove `text/event-stream`"],
        ["concurrency-limit", {"max_inflight": 1, "queue_timeout": "5s"}, "without `queue`"],
        ["concurrency-limit", {"max_inflight": 1, "queue": 1, "queue_timeout": "0s"}, "0s"],
        ["concurrency-limit", {"max_inflight": 1, "queue": 1}, NO_WARNING],
        ["cors", {"allow_origins": ["*"], "allow_methods": ["**"]}, "literally"],
        ["cors", {"allow_origins": ["*"], "expose_headers": ["Set-Cookie"]}, "never expose"],
        ["cors", {"allow_origins": ["*"], "max_age": "600ms"}, "rounded down"],
        ["cors", {"allow_origins": [r"/\.a\.test$/"]}, "whole origin"],
        ["cors", {"allow_origins": [r"/.*\.a\.test/"], "allow_headers": ["*"]}, NO_WARNING],
        ["csrf", {"allow_origins": [r"/a\.test/"]}, "whole origin"],
        ["error-pages", {"placeholders": true, "pages": {"404": {"file": "Cargo.toml"}}}, "`body`"],
        ["files", {"root": "src", "fallback": "/lib.rs"}, "with a service"],
        ["ip-restriction", {"allow": ["10.0.0.0/8"], "deny": ["0.0.0.0/0"]}, "every request is rejected"],
        ["ip-restriction", {"allow": ["0.0.0.0"]}, "0.0.0.0/0"],
        ["ip-restriction", {"allow": ["0.0.0.0/0"], "deny": ["10.0.0.0/8"]}, NO_WARNING],
        ["jwt", {"refresh": "1h"}, "`jwks_uri`"],
        ["mirror", {"service": "svc", "without_body": true, "max_body": "1KiB"}, "`without_body`"],
        ["rate-limit", {"limit": 1, "period": "month"}, NO_WARNING],
        ["rate-limit", {"limit": 1, "period": "month", "by": "client_ip"}, NO_WARNING],
        ["rate-limit", {"limit": 1, "period": "month", "plans": {"pro": 2}}, NO_WARNING],
        ["request-transform", {"remove": {"query": ["utm_*"]}}, NO_WARNING],
        ["request-transform", {"add": {"headers": {"X-Forwarded-Proto": "https"}}}, "use `replace`"],
        ["request-transform", {"remove": {"headers": ["x-forwarded-for"]}, "add": {"headers": {"X-Forwarded-For": "a"}}}, NO_WARNING],
        ["request-transform", {"replace": {"headers": {"Host": "a.test"}}}, NO_WARNING],
        ["request-transform", {"max_body": "1KiB"}, "`json`"],
        ["response-transform", {"max_body": "1KiB"}, "`json`"],
        ["response-transform", {"remove": {"json": ["/users/*/password"]}}, NO_WARNING],
        ["response-transform", {"remove": {"headers": ["a"]}, "replace": {"headers": {"A": "b"}}}, "use `add`"],
        ["response-transform", {"remove": {"headers": ["a"]}, "rename": {"headers": {"a": "b"}}}, "never finds"],
        ["traffic-split", {"rules": [broad_rule, narrow_rule]}, "above rule 1"],
        ["traffic-split", {"rules": [narrow_rule, broad_rule]}, NO_WARNING],
    ]);
    for case in cases.as_array().unwrap() {
        // `key-auth` is for the `acl` cases, because an `acl` needs authentication.
        let route = json!({"plugins": ["key-auth", {"name": case[0], "config": case[1]}]});
        assert_warning(&gateway, route, case[2].as_str().unwrap()).await;
    }
}

#[tokio::test]
async fn warns_when_size_limit_exceeds_max_body_of_route() {
    let gateway = start_gateway();
    for (max_body, expected) in [
        ("1KiB", "raise"),
        ("1GiB", NO_WARNING),
        ("none", NO_WARNING),
    ] {
        let mut route = with_plugin("request-size-limit", json!({"max_body_bytes": "1MiB"}));
        route["max_body"] = json!(max_body);
        assert_warning(&gateway, route, expected).await;
    }
}
