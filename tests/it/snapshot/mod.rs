//! Tests of `dgate-snapshot`, which compiles resources into a router. This file tests how a request
//! selects its namespace and route, by domain, path, method, header and query.

mod access;
mod ambiguous_paths;
mod client_address;
mod entry_conditions;
mod explain;
mod head_requests;
mod hosts;
mod long_chains;
mod patterns;
mod placeholders;
mod plugin_order;
mod ports_and_clients;
mod query_string;
mod routes_in_code;
mod state_across_changes;
mod trailing_slash;
mod upstream_path;

use dgate::{BoxError, DGate, Exchange, Flow, Plugin, Request, Response, Setup, plugin};
use dgate_core::Body;
use dgate_tests::client::{Reply, send_raw};
use dgate_tests::gateway::{TestGateway, loaded};
use dgate_tests::upstream::TestUpstream;
use serde_json::{Map, Value, json};

/// A gateway with an echo upstream. Each route forwards to the base path `/<route name>`, so the
/// path that the upstream receives shows which route matched.
struct RouteTable {
    upstream: TestUpstream,
    gateway: TestGateway,
}

impl RouteTable {
    fn new() -> Self {
        let upstream = TestUpstream::echo();
        let gateway = TestGateway::start(json!({}));
        Self { upstream, gateway }
    }

    /// Replaces all routes. `routes` maps each name to a path, or to the fields of a route.
    async fn set(&self, routes: &Value) {
        let routes = routes.as_object().unwrap();
        let services: Vec<_> = routes
            .keys()
            .map(|name| json!({"name": name, "urls": [format!("{}/{name}", self.upstream.url())]}))
            .collect();
        let routes: Vec<_> = routes
            .iter()
            .map(|(name, fields)| {
                let mut route = match fields {
                    Value::Object(fields) => fields.clone(),
                    path => Map::from_iter([("paths".to_owned(), json!([path]))]),
                };
                route.insert("name".to_owned(), name.as_str().into());
                route.insert("service".to_owned(), name.as_str().into());
                route
            })
            .collect();
        let bundle =
            json!({"namespaces": [{"name": "default"}], "services": services, "routes": routes});
        let path = "/api/v1/apply?prune=true";
        let response = self.gateway.admin("POST", path, Some(bundle)).await;
        assert_eq!(response.status, 200, "{}", response.text());
    }

    async fn send_request(&self, method: &str, target: &str, headers: &str) -> Reply {
        let head = format!("{method} {target} HTTP/1.1\r\nHost: any.test\r\n{headers}\r\n");
        send_raw(self.gateway.addr(), head).await
    }

    /// The name of the matching route, or the status.
    async fn matched_route(&self, method: &str, target: &str, headers: &str) -> Value {
        let response = self.send_request(method, target, headers).await;
        if response.status != 200 {
            return response.status.into();
        }
        let path = response.json()["path"].as_str().unwrap().to_owned();
        path.split(['/', '?']).nth(1).unwrap().into()
    }
}

/// Each case is `[routes, targets]`. The routes are as for [`RouteTable::set`]. Each request target
/// maps to the expected route's name or status.
async fn assert_matches(cases: Value) {
    let table = RouteTable::new();
    for case in cases.as_array().unwrap() {
        let (routes, targets) = (&case[0], &case[1]);
        table.set(routes).await;
        for (target, expected) in targets.as_object().unwrap() {
            let matched = table.matched_route("GET", target, "").await;
            assert_eq!(matched, *expected, "{target} with {routes}");
        }
    }
}

#[tokio::test]
async fn ranks_segments_by_specificity() {
    assert_matches(json!([
        [{"static": "/a/b", "param": "/a/{x}", "star": "/a/*", "rest": "/a/**"},
         {"/a/b": "static", "/a/c": "param", "/a/b/c": "rest", "/a": "rest"}],
        [{"star": "/a/*", "rest": "/a/**", "all": "/**"},
         {"/a/b": "star", "/a/b/c": "rest", "/a": "rest", "/b": "all", "/": "all"}],
        // The first segment that differs decides.
        [{"early": "/a/{y}", "late": "/{x}/b"},
         {"/a/b": "early", "/a/z": "early", "/z/b": "late", "/z/z": 404}],
        // The router backtracks when a later segment does not match.
        [{"back": "/{x}/b/d", "dead-end": "/a/{y}/c"}, {"/a/b/d": "back", "/a/b/c": "dead-end"}],
        [{"deep": "/a/b/**", "shallow": "/a/**"},
         {"/a/b/c": "deep", "/a/b": "deep", "/a/c": "shallow", "/a/bc": "shallow"}],
        [{"named": "/files/{*path}", "other": "/files/index"},
         {"/files/index": "other", "/files/a": "named", "/files/a/b/c": "named", "/files": 404}],
        [{"mid": "/v/*/x", "par": "/v/{id}/x"}, {"/v/1/x": "par"}],
        [{"mid": "/v/*/x", "deep": "/v/**"}, {"/v/1/x": "mid", "/v/1/y": "deep", "/v/1/2/x": "deep"}],
        [{"root": "/", "one": "/*"}, {"/": "root", "/a": "one", "/a/b": 404}],
        [{"plain": "/{id}", "mixed": "/{a}-{b}"}, {"/1-2": "mixed", "/12": "plain"}],
    ]))
    .await;
}

#[tokio::test]
async fn ranks_priority_above_specificity() {
    assert_matches(json!([
        [{"static": "/a/b", "wide": {"paths": ["/**"], "priority": 10}, "wider": {"paths": ["/a/**"], "priority": 5}},
         {"/a/b": "wide"}],
    ]))
    .await;
}

#[tokio::test]
async fn matches_patterns_exactly() {
    assert_matches(json!([
        [{"api": "/api/**"},
         {"/api": "api", "/api/": "api", "/api/x": "api", "/api/x/y": "api", "/apix": 404, "/ap": 404, "/API/x": 404}],
        [{"user": "/users/{id}"},
         {"/users/7": "user", "/users/a.b-c": "user", "/users": 404, "/users/": 404, "/users/7/x": 404}],
        [{"date": "/{month}-{year}"},
         {"/03-2024": "date", "/032024": 404, "/03-": 404, "/-2024": 404, "/03-2024/x": 404}],
        [{"a": "/a"}, {"/a": "a", "/a/": 404, "/a//": 404, "/a?x=/b": "a"}],
        [{"many": {"paths": ["/x", "/y/{id}", "/z/**"]}},
         {"/x": "many", "/y/1": "many", "/z/1/2": "many", "/w": 404}],
    ]))
    .await;
}

#[tokio::test]
async fn normalises_paths_before_matching() {
    let routes = json!({"a": "/a/**", "b": "/b/**"});
    assert_matches(json!([
        // Dot segments are resolved, including encoded ones.
        [routes, {"/a/../b/x": "b", "/b/./x": "b", "/a/%2e%2e/b/x": "b", "/a/x/z/%2E./../y": "a", "/../b/x": "b", "/b/..": 404}],
        // An encoded slash is not a separator.
        [{"one": "/u/{id}", "two": "/u/{a}/{b}", "static": "/u/a/b"},
         {"/u/a%2Fb": "one", "/u/a%2fb": "one", "/u/a/b": "static", "/u/x%2Fy/z": "two"}],
        [{"open": "/open/{x}", "closed": "/closed"}, {"/open/..%2Fclosed": "open"}],
        // Different percent-encodings of a path are equivalent.
        [{"user": "/users/~me", "uml": "/münchen"},
         {"/%75sers/%7Eme": "user", "/users/~me": "user", "/m%C3%BCnchen": "uml", "/m%c3%bcnchen": "uml"}],
    ]))
    .await;
}

#[tokio::test]
async fn confines_requests_to_service_base_path() {
    let upstream = TestUpstream::echo();
    let gateway = TestGateway::start(json!({
        "namespaces": [{"name": "default"}],
        "services": [{"name": "based", "urls": [format!("{}/base/v2", upstream.url())]}],
        "routes": [
            {"name": "all", "paths": ["/**"], "service": "based"},
            {"name": "strip", "paths": ["/s/**"], "service": "based", "strip_path": true},
        ],
    }));
    // The target that the client sends, and the one that the upstream receives.
    for (sent, expected) in [
        ("/x?y=1", "/base/v2/x?y=1"),
        ("/a//b/", "/base/v2/a//b/"),
        ("/a%2Fb/%41", "/base/v2/a%2Fb/%41"),
        ("/../../x", "/base/v2/x"),
        ("/a/%2e%2e/%2E%2e/x?q=..", "/base/v2/x?q=.."),
        ("/s/../../x", "/base/v2/x"),
        ("/s/a/../../s/b", "/base/v2/b"),
        ("/s", "/base/v2"),
        ("/s/x%2F..%2Fy", "/base/v2/x%2F..%2Fy"),
    ] {
        let head = format!("GET {sent} HTTP/1.1\r\nHost: h\r\n\r\n");
        assert_eq!(
            send_raw(gateway.addr(), head).await.json()["path"],
            expected,
            "{sent}"
        );
    }
}

#[tokio::test]
async fn strip_path_removes_the_literal_prefix() {
    let upstream = TestUpstream::echo();
    let service = json!({"name": "svc", "urls": [upstream.url()]});
    let route = |name: &str, path: &str| json!({"name": name, "paths": [path], "service": "svc", "strip_path": true});
    let gateway = TestGateway::start(json!({
        "namespaces": [{"name": "default"}],
        "services": [service],
        "routes": [route("v1", "/strip/v1/**"), route("cut", "/cut/{id}/rest"), route("enc", "/a%20b/c/**")],
    }));
    for (sent, expected) in [
        ("/strip/v1/users/7?x=1", "/users/7?x=1"),
        ("/strip/v1", "/"),
        ("/strip/v1/", "/"),
        ("/strip/v1?x=1", "/?x=1"),
        ("/strip/v1/a%2Fb", "/a%2Fb"),
        ("/%73trip/v1/a", "/a"),
        ("/cut/5/rest", "/5/rest"),
        ("/a%20b/c/d", "/d"),
    ] {
        let head = format!("GET {sent} HTTP/1.1\r\nHost: h\r\n\r\n");
        assert_eq!(
            send_raw(gateway.addr(), head).await.json()["path"],
            expected,
            "{sent}"
        );
    }
}

async fn start_with_method_routes() -> RouteTable {
    let table = RouteTable::new();
    table
        .set(&json!({
            "read": {"paths": ["/m"], "methods": ["GET"]},
            "write": {"paths": ["/m"], "methods": ["PUT", "DELETE"]},
        }))
        .await;
    table
}

#[tokio::test]
async fn selects_route_by_method() {
    let table = start_with_method_routes().await;
    for (method, route) in [("GET", "read"), ("PUT", "write"), ("DELETE", "write")] {
        assert_eq!(table.matched_route(method, "/m", "").await, route);
    }
}

#[tokio::test]
async fn responds_405_with_supported_methods() {
    let table = start_with_method_routes().await;
    let response = table.send_request("POST", "/m", "").await;
    assert_eq!(
        (response.status, response.json()["code"].clone()),
        (405, "method_not_allowed".into())
    );
    let allow = response.header("allow").unwrap();
    let mut allow: Vec<_> = allow.split(',').map(str::trim).collect();
    allow.sort_unstable();
    assert_eq!(allow, ["DELETE", "GET", "HEAD", "PUT"]);
}

#[tokio::test]
async fn falls_back_to_wider_route_for_other_methods() {
    let table = RouteTable::new();
    let routes = json!({"narrow": {"paths": ["/n/x"], "methods": ["GET"]}, "wide": "/n/**"});
    table.set(&routes).await;
    assert_eq!(table.matched_route("GET", "/n/x", "").await, "narrow");
    assert_eq!(table.matched_route("POST", "/n/x", "").await, "wide");
}

#[tokio::test]
async fn matches_route_only_if_all_header_and_query_conditions_hold() {
    let table = RouteTable::new();
    table
        .set(&json!({
            "exact": {"paths": ["/e"], "headers": {"X-Tenant": "blue"}},
            "regex": {"paths": ["/r"], "headers": {"x-version": "/^v[12]$/"}},
            "query": {"paths": ["/q"], "query": {"mode": "full view"}},
            "query-regex": {"paths": ["/qr"], "query": {"n": "/^[0-9]+$/"}},
            "both": {"paths": ["/b"], "headers": {"x-a": "1", "x-b": "2"}, "query": {"c": "3"}},
            "any": "/p",
            "beta": {"paths": ["/p"], "headers": {"x-beta": "1"}},
        }))
        .await;
    for (target, headers, expected) in [
        ("/e", "x-tenant: blue\r\n", json!("exact")),
        ("/e", "X-Tenant: green\r\n", json!(404)),
        ("/e", "", json!(404)),
        ("/r", "X-Version: v1\r\n", json!("regex")),
        ("/r", "X-Version: v3\r\n", json!(404)),
        ("/r", "X-Version: xv1\r\n", json!(404)),
        ("/q?mode=full%20view", "", json!("query")),
        ("/q?a=1&mode=full%20view", "", json!("query")),
        ("/q?MODE=full%20view", "", json!(404)),
        ("/q?mode=half", "", json!(404)),
        ("/qr?n=12", "", json!("query-regex")),
        ("/qr?n=1x", "", json!(404)),
        ("/b?c=3", "x-a: 1\r\nx-b: 2\r\n", json!("both")),
        ("/b?c=3", "x-a: 1\r\n", json!(404)),
        ("/b", "x-a: 1\r\nx-b: 2\r\n", json!(404)),
        ("/p", "", json!("any")),
        ("/p", "x-beta: 1\r\n", json!("beta")),
    ] {
        assert_eq!(
            table.matched_route("GET", target, headers).await,
            expected,
            "{target} {headers}"
        );
    }
}

#[derive(serde::Deserialize, schemars::JsonSchema)]
struct EmptyConfig {}

/// Responds with its `namespace` and the path's `params`.
struct EchoRoute;

#[plugin]
impl Plugin for EchoRoute {
    const NAME: &'static str = "echo-route";
    type Config = EmptyConfig;
    fn new(_: EmptyConfig, _: &Setup) -> Result<Self, BoxError> {
        Ok(Self)
    }
    async fn request_handler(&self, ctx: &Exchange, _: Request) -> Flow<Response> {
        let namespace = ctx.route().map_or("", |r| &*r.namespace);
        let params = ctx.params();
        Ok(Response::new(Body::from(
            json!({"namespace": namespace, "params": params}).to_string(),
        )))
    }
}

/// A gateway whose routes can use [`EchoRoute`].
fn echo_route_gateway(bundle: Value) -> TestGateway {
    TestGateway::serving(
        DGate::builder()
            .plugin::<EchoRoute>()
            .loaded(loaded(bundle, json!({}))),
    )
}

#[tokio::test]
async fn passes_decoded_parameters_to_plugins() {
    let paths = [
        "/users/{id}",
        "/d/{month}-{year}",
        "/files/{*path}",
        "/plain",
    ];
    let routes: Vec<_> = paths
        .iter()
        .enumerate()
        .map(|(n, path)| json!({"name": format!("r{n}"), "paths": [path], "plugins": [{"name": "echo-route"}]}))
        .collect();
    let gateway =
        echo_route_gateway(json!({"namespaces": [{"name": "default"}], "routes": routes}));
    for (sent, params) in [
        ("/users/a%2Fb%20%C3%BC", json!([["id", "a/b ü"]])),
        ("/d/03-2024", json!([["month", "03"], ["year", "2024"]])),
        ("/files/x/y/z.txt", json!([["path", "x/y/z.txt"]])),
        ("/plain", json!([])),
    ] {
        let head = format!("GET {sent} HTTP/1.1\r\nHost: h\r\n\r\n");
        assert_eq!(
            send_raw(gateway.addr(), head).await.json()["params"],
            params,
            "{sent}"
        );
    }
}

/// A gateway whose namespaces each have an [`EchoRoute`] for all paths. `namespace_domains` maps
/// each name to the patterns of its domain, to the fields of its domain, or to `null` for none.
fn start_with_domains(namespace_domains: &Value) -> TestGateway {
    let mut namespaces = Vec::new();
    let mut domains = Vec::new();
    let mut routes = Vec::new();
    for (name, domain) in namespace_domains.as_object().unwrap() {
        namespaces.push(json!({"name": name}));
        routes.push(json!({"namespace": name, "name": "r", "paths": ["/**"], "plugins": [{"name": "echo-route"}]}));
        let mut fields = match domain {
            Value::Null => continue,
            Value::Array(patterns) => json!({"patterns": patterns}),
            fields => fields.clone(),
        };
        fields["namespace"] = name.as_str().into();
        fields["name"] = "d".into();
        domains.push(fields);
    }
    echo_route_gateway(json!({"namespaces": namespaces, "domains": domains, "routes": routes}))
}

#[tokio::test]
async fn selects_namespace_by_domain() {
    // Each case is `[domains, hosts]`. Each host maps to the expected namespace or status.
    let cases = json!([
        // An exact name wins over a wildcard, and a wildcard over a regular expression.
        [{"exact": ["api.example.com"], "wild": ["*.example.com"], "regex": ["/^[a-z]+\\.example\\.com$/"], "re2": ["/^x[0-9]\\.test$/"]},
         {"api.example.com": "exact", "www.example.com": "wild", "x1.test": "re2", "xy.test": 404}],
        [{"left": ["*.example.com"], "right": ["api.*"], "both": ["*shop*"]},
         {"a.example.com": "left", "a.b.example.com": "left", "api.test": "right", "api.co.uk": "right", "myshop.test": "both",
          "shop": "both", "example.com": 404, "xexample.com": 404, "xapi.test": 404}],
        // The longer wildcard wins, and a higher priority wins even over an exact name.
        [{"short": ["*.example.com"], "long": ["*.eu.example.com"], "any": ["*"]},
         {"a.eu.example.com": "long", "a.us.example.com": "short", "other.test": "any"}],
        [{"exact": ["api.example.com"], "any": {"patterns": ["*"], "priority": 5}}, {"api.example.com": "any"}],
        // Case and port are ignored.
        [{"exact": ["Api.Example.com"], "wild": ["*.Test"]},
         {"API.example.COM": "exact", "api.example.com:8443": "exact", "X.TEST:1": "wild"}],
        // A host without a domain goes to the namespace `default`, if that exists.
        [{"shop": ["shop.test"], "default": null},
         {"shop.test": "shop", "else.test": "default", "127.0.0.1": "default", "[::1]:80": "default"}],
        [{"shop": ["shop.test"]}, {"shop.test": "shop", "else.test": 404}],
    ]);
    for case in cases.as_array().unwrap() {
        let (domains, hosts) = (&case[0], &case[1]);
        let gateway = start_with_domains(domains);
        for (host, expected) in hosts.as_object().unwrap() {
            let response = send_raw(
                gateway.addr(),
                format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n"),
            )
            .await;
            let actual = if response.status == 200 {
                response.json()["namespace"].clone()
            } else {
                response.status.into()
            };
            assert_eq!(actual, *expected, "{host} with {domains}");
        }
    }
}

#[tokio::test]
async fn does_not_fall_back_from_a_selected_namespace() {
    let echo_plugins = json!([{"name": "echo-route"}]);
    let gateway = echo_route_gateway(json!({
        "namespaces": [{"name": "default"}, {"name": "shop"}],
        "domains": [{"namespace": "shop", "name": "d", "patterns": ["shop.test"]}],
        "routes": [
            {"namespace": "default", "name": "all", "paths": ["/**"], "plugins": echo_plugins},
            {"namespace": "shop", "name": "only", "paths": ["/only"], "plugins": echo_plugins},
        ],
    }));
    let get_from_shop = async |path: &str| {
        send_raw(
            gateway.addr(),
            format!("GET {path} HTTP/1.1\r\nHost: shop.test\r\n\r\n"),
        )
        .await
    };
    assert_eq!(get_from_shop("/only").await.json()["namespace"], "shop");
    assert_eq!(get_from_shop("/other").await.status, 404);
}
