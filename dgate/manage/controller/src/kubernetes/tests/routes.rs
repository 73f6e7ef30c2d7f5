//! Tests the translation of HTTPRoute and GRPCRoute.

use super::fixture::Fixture;
use std::collections::BTreeSet;

/// Formats a route rule as YAML. `matches` and `filters` are comma-separated list items.
pub(super) fn rule(service: &str, matches: &str, filters: &str) -> String {
    format!(
        "{{matches: [{matches}], filters: [{filters}], backendRefs: [{{name: {service}, port: 80}}]}}"
    )
}

pub(super) fn list(rules: &[String]) -> String {
    format!("[{}]", rules.join(", "))
}

pub(super) fn prefix(path: &str) -> String {
    format!("{{path: {{type: PathPrefix, value: '{path}'}}}}")
}

#[tokio::test]
async fn the_host_comes_first_and_other_paths_reach_wider_routes() {
    let mut fixture = Fixture::new().await;
    fixture.route_for("any", "[]", &list(&[rule("a", "", "")]));
    fixture.route_for(
        "wild",
        "['*.test']",
        &list(&[rule("b", &prefix("/long/path"), "")]),
    );
    fixture.route("exact", &list(&[rule("c", &prefix("/long"), "")]));
    fixture
        .expect(&[
            ("/long/path", "c"),
            ("x.y.test/long/path", "b"),
            ("/else", "a"),
            ("x.org/long", "a"),
        ])
        .await;
}

#[tokio::test]
async fn conditions_select_between_rewritten_and_plain_prefixes() {
    let mut fixture = Fixture::new().await;
    let strip =
        "{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}}";
    let with_header = "{path: {value: /api}, headers: [{name: X-Next, value: /1/}, {name: x-next, value: ignored}]}";
    let with_regex =
        "{path: {value: /api}, queryParams: [{type: RegularExpression, name: v, value: '[0-9]+'}]}";
    fixture.route(
        "web",
        &list(&[
            rule("a", &prefix("/api"), strip),
            rule("b", with_header, ""),
            rule("c", with_regex, ""),
        ]),
    );
    let table = [
        ("/api/x", "a /x"),
        ("/api/x | X-Next: /1/", "b"),
        ("/api/x | X-Next: 1", "a"),
        ("/api?v=12", "c"),
        ("/api?v=1x", "a"),
    ];
    fixture.expect(&table).await;
}

#[tokio::test]
async fn an_unmatched_method_falls_through_to_broader_routes_or_404() {
    let mut fixture = Fixture::new().await;
    fixture.route("web", &list(&[rule("a", "{method: POST}", "")]));
    fixture.expect(&[("POST /", "a"), ("/", "404")]).await;
    fixture.route_for("any", "[]", &list(&[rule("b", "", "")]));
    fixture.expect(&[("POST /", "a"), ("/", "b")]).await;
}

#[tokio::test]
async fn a_match_for_get_excludes_head() {
    let mut fixture = Fixture::new().await;
    fixture.route("web", &list(&[rule("a", "{method: GET}", "")]));
    fixture.expect(&[("/", "a"), ("HEAD /", "404")]).await;
}

#[tokio::test]
async fn a_new_route_changes_no_other() {
    let mut fixture = Fixture::new().await;
    fixture.route(
        "old",
        &list(&[rule("a", &prefix("/one"), ""), rule("a", "", "")]),
    );
    fixture.sync().await;
    let before = fixture.desired().clone();
    fixture.route(
        "new",
        &list(&[
            rule("a", &prefix("/two"), ""),
            rule("a", &prefix("/one/longer"), ""),
        ]),
    );
    fixture.sync().await;
    assert!(
        before
            .iter()
            .all(|(key, value)| fixture.desired()[key] == *value)
    );
}

#[tokio::test]
async fn replacing_a_prefix_neither_loses_nor_doubles_a_slash() {
    let mut fixture = Fixture::new().await;
    let cases = [
        (
            "/service/",
            "/api/service/",
            "/service/version",
            "/api/service/version",
        ),
        ("/", "/prefix/", "/test", "/prefix/test"),
        ("/foo", "/xyz", "/foo/", "/xyz/"),
        ("/foo", "", "/foo", "/"),
        ("/foo", "/", "/foo/a%2Fb?x=1", "/a%2Fb?x=1"),
        ("/a.b", "/{client.ip}", "/a.b/c", "/%7Bclient.ip%7D/c"),
    ];
    for (old, new, request, forwarded) in cases {
        let filter = format!(
            "{{type: URLRewrite, urlRewrite: {{path: {{type: ReplacePrefixMatch, replacePrefixMatch: '{new}'}}}}}}"
        );
        fixture.route("web", &list(&[rule("a", &prefix(old), &filter)]));
        fixture
            .expect(&[(request, &format!("a {forwarded}"))])
            .await;
    }
}

#[tokio::test]
async fn a_redirect_has_the_port_of_its_scheme_or_of_the_gateway() {
    let mut fixture = Fixture::new().await;
    let listener = fixture.settings.ports.remove(&80).unwrap();
    fixture.settings.ports.insert(8000, listener);
    fixture.listeners("[{name: http, port: 8000, protocol: HTTP}]");
    let cases = [
        ("{scheme: https}", "302 https://app.test/x?y=1"),
        (
            "{hostname: new.test, statusCode: 308}",
            "308 http://new.test:8000/x?y=1",
        ),
        ("{port: 80}", "302 http://app.test/x?y=1"),
        ("{scheme: https, port: 80}", "302 https://app.test:80/x?y=1"),
    ];
    for (redirect, outcome) in cases {
        fixture.route(
            "web",
            &format!("[{{filters: [{{type: RequestRedirect, requestRedirect: {redirect}}}]}}]"),
        );
        fixture.expect(&[("app.test:1234/x?y=1", outcome)]).await;
    }
}

#[tokio::test]
async fn a_header_value_cannot_read_a_secret_of_the_gateway() {
    let mut fixture = Fixture::new().await;
    let filter = "{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: X-Text, value: 'a ${secret:key} {client.ip}'}]}}";
    fixture.route("web", &list(&[rule("a", "", filter)]));
    fixture.expect(&[("/", "a")]).await;
    assert_eq!(
        fixture.gateway.forwarded("/", "x-text").await,
        ["a ${secret:key} {client.ip}"]
    );
}

#[tokio::test]
async fn weights_can_be_zero_repeated_or_for_a_missing_service() {
    let mut fixture = Fixture::new().await;
    let cases: [(&str, &[&str]); 5] = [
        (
            "{name: a, port: 80, weight: 100}, {name: b, port: 80, weight: 0}",
            &["a /"],
        ),
        (
            "{name: a, port: 80}, {name: a, port: 80}, {name: b, port: 80}",
            &["a /", "b /"],
        ),
        (
            "{name: a, port: 80}, {name: missing, port: 80}",
            &["500", "a /"],
        ),
        ("{name: a, port: 80, weight: 0}", &["500"]),
        ("", &["500"]),
    ];
    for (backends, expected) in cases {
        fixture.route("web", &format!("[{{backendRefs: [{backends}]}}]"));
        fixture.sync().await;
        let mut outcomes = BTreeSet::new();
        for _ in 0..60 {
            outcomes.insert(fixture.gateway.response_summary("/").await);
        }
        assert_eq!(Vec::from_iter(outcomes), expected, "{backends}");
    }
}

#[tokio::test]
async fn a_grant_must_name_the_group_the_kind_and_the_service() {
    let mut fixture = Fixture::new().await;
    fixture.service("blog/posts");
    fixture.route(
        "web",
        "[{backendRefs: [{name: posts, namespace: blog, port: 80}]}]",
    );
    let from = "{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: shop}";
    let cases = [
        (from, "{group: '', kind: Service}", "blog/posts"),
        (from, "{group: '', kind: Service, name: other}", "500"),
        (from, "{group: example.com, kind: Service}", "500"),
        (
            "{group: example.com, kind: HTTPRoute, namespace: shop}",
            "{group: '', kind: Service}",
            "500",
        ),
        (
            from,
            "{group: '', kind: Service, name: posts}",
            "blog/posts",
        ),
    ];
    for (from, to, outcome) in cases {
        fixture.put(
            "ReferenceGrant blog/routes",
            &format!("{{from: [{from}], to: [{to}]}}"),
        );
        fixture.expect(&[("/", outcome)]).await;
    }
    fixture.delete("ReferenceGrant blog/routes");
    fixture.expect(&[("/", "500")]).await;
    assert_eq!(
        fixture.conditions("HTTPRoute web", "/parents/0"),
        "Accepted ResolvedRefs:RefNotPermitted"
    );
}

#[tokio::test]
async fn a_catch_all_listener_does_not_serve_a_specific_listeners_hosts() {
    let mut fixture = Fixture::new().await;
    fixture.service("blog/posts");
    fixture.listeners(
        "[{name: all, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}},
          {name: own, port: 80, protocol: HTTP, hostname: app.test}]",
    );
    fixture.route_for("blog/any", "[]", &list(&[rule("posts", "", "")]));
    fixture.route("blog/named", &list(&[rule("posts", &prefix("/login"), "")]));
    fixture.route("web", &list(&[rule("a", &prefix("/own"), "")]));
    fixture
        .expect(&[
            ("/own", "a"),
            ("/login", "404"),
            ("/", "404"),
            ("other.test/", "blog/posts"),
        ])
        .await;
}

#[tokio::test]
async fn a_selector_follows_the_labels_of_a_namespace() {
    let mut fixture = Fixture::new().await;
    let selector = "{matchExpressions: [{key: tier, operator: In, values: [public]}]}";
    fixture.listeners(&format!("[{{name: http, port: 80, protocol: HTTP, allowedRoutes: {{namespaces: {{from: Selector, selector: {selector}}}}}}}]"));
    fixture.route("web", &list(&[rule("a", "", "")]));
    for (tier, outcome) in [("inner", "404"), ("public", "a"), ("inner", "404")] {
        fixture.put_object(
            "Namespace shop",
            serde_json::json!({"metadata": {"labels": {"tier": tier}}}),
        );
        fixture.expect(&[("/", outcome)]).await;
    }
}

#[tokio::test]
async fn an_unknown_filter_or_invalid_match_fails_closed() {
    let mut fixture = Fixture::new().await;
    let auth = "{type: ExternalAuth}";
    let broken = "{path: {type: RegularExpression, value: '/private/(?!x).*'}}";
    fixture.route(
        "web",
        &list(&[
            rule("a", "", ""),
            rule("b", &prefix("/admin"), auth),
            rule("b", broken, auth),
        ]),
    );
    fixture
        .expect(&[("/", "a"), ("/admin", "500"), ("/private/y", "500")])
        .await;
    assert_eq!(
        fixture.conditions("HTTPRoute web", "/parents/0"),
        "Accepted ResolvedRefs PartiallyInvalid"
    );
    fixture.route("web", &list(&[rule("b", "", auth)]));
    fixture.expect(&[("/", "500")]).await;
    assert_eq!(
        fixture.conditions("HTTPRoute web", "/parents/0"),
        "Accepted:UnsupportedValue ResolvedRefs"
    );
}

#[tokio::test]
async fn cors_wildcards_echo_the_request_when_credentials_are_allowed() {
    let mut fixture = Fixture::new().await;
    let cors = "{type: CORS, cors: {allowOrigins: ['*'], allowMethods: ['*'], allowHeaders: ['*'], exposeHeaders: [etag], allowCredentials: true}}";
    fixture.route("web", &list(&[rule("a", "", cors)]));
    fixture.expect(&[("/", "a")]).await;
    let preflight = "OPTIONS / | Origin: https://x.test | Access-Control-Request-Method: PROPFIND | Access-Control-Request-Headers: x-key";
    let reply = fixture.gateway.send(preflight).await;
    assert_eq!(
        reply.header("access-control-allow-origin"),
        Some("https://x.test")
    );
    assert_eq!(reply.header("access-control-allow-headers"), Some("x-key"));
    assert_eq!(reply.header("access-control-expose-headers"), Some("etag"));
    assert_eq!(
        reply.header("access-control-allow-methods"),
        Some("PROPFIND")
    );
}

#[tokio::test]
async fn mirrors_and_timeouts_are_accepted_and_a_missing_mirror_only_warns() {
    let mut fixture = Fixture::new().await;
    let mirror = |name| {
        format!(
            "{{type: RequestMirror, requestMirror: {{percent: 50, backendRef: {{name: {name}, port: 80}}}}}}"
        )
    };
    let filters = [mirror("b"), mirror("c"), mirror("missing")].join(", ");
    let timeouts = "{request: 0s, backendRequest: 1h30m}";
    fixture.route(
        "web",
        &format!(
            "[{{filters: [{filters}], timeouts: {timeouts}, backendRefs: [{{name: a, port: 80}}]}}]"
        ),
    );
    fixture.expect(&[("/", "a")]).await;
    assert_eq!(
        fixture.warnings("HTTPRoute web"),
        "requests are not mirrored, because Service shop/missing does not exist\n"
    );
}

#[tokio::test]
async fn a_grpc_route_prefers_the_method_then_the_service_and_speaks_http2() {
    let mut fixture = Fixture::new().await;
    let rules = [
        rule("a", "{method: {method: Get}}", ""),
        rule("b", "{method: {service: shop.Orders}}", ""),
        rule(
            "c",
            "{method: {type: Exact, service: shop.Orders, method: List}}",
            "",
        ),
    ];
    fixture.put(
        "GRPCRoute web",
        &format!("{{parentRefs: [{{name: edge}}], rules: {}}}", list(&rules)),
    );
    let table = [
        ("POST /shop.Users/Get", "a"),
        ("POST /shop.Orders/Get", "b"),
        ("POST /shop.Orders/List", "c"),
        ("POST /shop.Users/List", "404"),
    ];
    fixture.expect(&table).await;
    assert_eq!(
        fixture.gateway.send("POST /shop.Users/Get").await.json()["version"],
        "HTTP/2.0"
    );
}
