//! Tests of how `explain` reports the matching route, and why other routes do not match.

use super::{assert_note, explain, explain_get, pairs, with_routes};
use dgate_tests::gateway::TestGateway;
use serde_json::{Value, json};

/// `name reason` for each route that the report lists beside the match.
fn other_route_reasons(report: &Value) -> Vec<String> {
    pairs(&report["other_routes"], "name", "reason")
}

/// `name detail` for each route that the report lists beside the match.
fn other_route_details(report: &Value) -> Vec<String> {
    pairs(&report["other_routes"], "name", "detail")
}

/// Explains a request for the route `user`, beside routes that miss it in various ways. Their
/// conditions have the secret value `hunter2`.
async fn explain_among_near_misses() -> Value {
    let mut bundle = with_routes(json!([
        {"name": "user", "paths": ["/other", "/users/{id}"], "methods": ["GET"]},
        {"name": "write", "paths": ["/users/{id}"], "methods": ["PUT", "POST"]},
        {"name": "beta", "paths": ["/users/{id}"], "headers": {"x-beta": "hunter2"}},
        {"name": "paged", "paths": ["/users/{id}"], "query": {"page": "hunter2"}},
        {"name": "slash", "paths": ["/users/{id}/"]},
        {"name": "upper", "paths": ["/Users/{id}"]},
        {"name": "intern", "paths": ["/users/{id}"], "hosts": ["intern.test"]},
        {"name": "low", "paths": ["/users/*"], "priority": -1},
        {"name": "all", "paths": ["/**"]},
        {"name": "unrelated", "paths": ["/orders/{id}"]},
        {"name": "blog", "hosts": ["blog.test"]},
    ]));
    bundle["namespaces"] = json!([{"name": "default"}, {"name": "shop"}]);
    bundle["domains"] = json!([
        {"name": "www", "patterns": ["x.example", "*.test"]},
        {"namespace": "shop", "name": "shop", "patterns": ["shop.test"]},
    ]);
    let mock = json!({"name": "mock", "config": {"body": "x"}});
    let foreign =
        json!({"namespace": "shop", "name": "foreign", "paths": ["/users/**"], "plugins": [mock]});
    bundle["routes"].as_array_mut().unwrap().push(foreign);
    let gateway = TestGateway::start(bundle);
    explain_get(&gateway, "http://A.test:8080/users/a%20b?page=2").await
}

#[tokio::test]
async fn describes_matching_route_with_its_domain() {
    let report = explain_among_near_misses().await;
    assert_eq!(
        report["domain"],
        json!({"name": "www", "pattern": "*.test", "priority": 0})
    );
    assert_eq!(
        report["route"],
        json!({"name": "user", "path": "/users/{id}", "methods": ["GET"], "priority": 0, "access": "everyone", "params": {"id": "a b"}})
    );
}

#[tokio::test]
async fn lists_near_misses_before_other_matches() {
    let report = explain_among_near_misses().await;
    let expected = [
        "write it accepts only POST, PUT",
        "beta it needs the header `x-beta`",
        "paged it requires a different value for the query parameter `page`",
        "slash it matches `/users/a%20b/`, with the trailing slash",
        "upper it matches `/Users/a%20b`, and paths are case-sensitive",
        "intern it is only for `intern.test`",
        "foreign it matches, but is in namespace `shop`, which has a domain for `shop.test`",
        "low it matches too, but has priority -1, and route `user` has 0",
        "all it matches too, but `/users/{id}` is more specific",
    ];
    assert_eq!(other_route_details(&report), expected);
}

#[tokio::test]
async fn does_not_reveal_values_of_conditions() {
    let report = explain_among_near_misses().await;
    assert!(!report.to_string().contains("hunter2"), "{report}");
}

#[tokio::test]
async fn names_each_precedence_rule() {
    // Both routes match the request below. The report must say why the second one loses.
    for (winner, loser, expected_detail) in [
        (
            json!({"paths": ["/**"], "priority": 1}),
            json!({"paths": ["/a/1"]}),
            "has priority 0",
        ),
        (
            json!({"hosts": ["a.test"]}),
            json!({"paths": ["/a/1"]}),
            "before those without hosts",
        ),
        (
            json!({"hosts": ["a.test"]}),
            json!({"hosts": ["b.test", "*.test"]}),
            "`a.test` comes before `*.test`",
        ),
        (
            json!({"paths": ["~^/a"]}),
            json!({"paths": ["/a/{id}"]}),
            "a regular expression comes before",
        ),
        (
            json!({"paths": ["~^/a/[0-9]"]}),
            json!({"paths": ["~^/a"]}),
            "the longer regular expression",
        ),
        (
            json!({"paths": ["/a/1"]}),
            json!({"paths": ["~^/a"]}),
            "`/a/1` is more specific",
        ),
        (
            json!({"paths": ["/a/{*rest}"]}),
            json!({"paths": ["/a/**"]}),
            "`/a/{*rest}` is more specific",
        ),
        (
            json!({"paths": ["/a/{x}"], "query": {"q": "1"}}),
            json!({"paths": ["/a/{y}"]}),
            "more conditions",
        ),
        (
            json!({"paths": ["/a/{x}"], "methods": ["GET"]}),
            json!({"paths": ["/a/{y}"]}),
            "lists its methods explicitly",
        ),
        (
            json!({"paths": ["/a/1"]}),
            json!({"paths": ["/a/1/"], "trailing_slash": "ignore"}),
            "`trailing_slash`",
        ),
        (
            json!({"paths": ["/a/1"], "query": {"q": "1"}}),
            // `//` is an empty regular expression, which matches any value.
            json!({"paths": ["/a/1"], "query": {"q": "//"}}),
            "by its name",
        ),
    ] {
        let mut routes = json!([winner, loser]);
        routes[0]["name"] = "first".into();
        routes[1]["name"] = "second".into();
        let gateway = TestGateway::start(with_routes(routes));
        let report = explain_get(&gateway, "http://a.test/a/1?q=1").await;
        assert_eq!(report["route"]["name"], "first", "{report:#}");
        assert!(
            other_route_details(&report)[0].contains(expected_detail),
            "{expected_detail}: {report:#}"
        );
    }
}

#[tokio::test]
async fn lists_nearest_routes_for_unmatched_request() {
    let gateway = TestGateway::start(with_routes(json!([
        {"name": "orders", "paths": ["/api/orders/{id}"], "methods": ["GET"]},
        {"name": "docs", "paths": ["/docs/"]},
    ])));
    // Each URL, and the name and reason of each route that nearly matches it.
    for (url, expected) in [
        ("/api/odrers/7", &["orders path"][..]),
        ("/API/Orders/7", &["orders case"]),
        ("/api/orders/7/", &["orders trailing_slash"]),
        ("/docs", &["docs trailing_slash"]),
        ("/api/invoices/7", &[]),
    ] {
        let report = explain_get(&gateway, url).await;
        assert_eq!(report["outcome"], "no_route");
        assert_eq!(report["response"]["status"], 404);
        assert_eq!(other_route_reasons(&report), expected, "{url}");
    }
}

#[tokio::test]
async fn lists_allowed_methods_for_unmatched_method() {
    let route = json!({"name": "orders", "paths": ["/api/orders/{id}"], "methods": ["GET"]});
    let gateway = TestGateway::start(with_routes(json!([route])));
    let report = explain(
        &gateway,
        json!({"method": "DELETE", "url": "/api/orders/7"}),
    )
    .await;
    assert_eq!(report["response"]["headers"], json!({"allow": "GET, HEAD"}));
    assert_eq!(other_route_reasons(&report), ["orders method"]);
}

#[tokio::test]
async fn notes_get_route_that_serves_head() {
    let route = json!({"name": "orders", "paths": ["/api/orders/{id}"], "methods": ["GET"]});
    let gateway = TestGateway::start(with_routes(json!([route])));
    let report = explain(&gateway, json!({"method": "HEAD", "url": "/api/orders/7"})).await;
    assert_eq!(report["route"]["name"], "orders");
    assert_note(&report, "because it lists GET");
}

#[tokio::test]
async fn names_namespace_without_domain() {
    let mock = json!({"name": "mock", "config": {"body": "x"}});
    let gateway = TestGateway::start(json!({
        "namespaces": [{"name": "shop"}],
        "routes": [{"namespace": "shop", "name": "all", "paths": ["/**"], "plugins": [mock]}],
    }));
    let report = explain_get(&gateway, "http://shop.test/").await;
    assert_eq!(report["response"]["status"], 404);
    assert_eq!(
        other_route_details(&report),
        ["all it matches, but is in namespace `shop`, which has no domain"]
    );
}

fn start_with_protected_admin_route() -> TestGateway {
    TestGateway::start(with_routes(json!([
        {"name": "admin", "paths": ["/admin/**"], "plugins": [{"name": "key-auth"}]},
        {"name": "all", "paths": ["/**"]},
    ])))
}

#[tokio::test]
async fn names_route_reachable_by_ambiguous_path() {
    let gateway = start_with_protected_admin_route();
    let report = explain_get(&gateway, "/admin;v=1/x").await;
    assert_eq!(report["outcome"], "rejected");
    let reason = report["response"]["reason"].as_str().unwrap();
    assert!(reason.contains("route `admin`"), "{reason}");
}

#[tokio::test]
async fn shows_normalized_path_that_selects_route() {
    let gateway = start_with_protected_admin_route();
    let report = explain_get(&gateway, "/%61dmin/x").await;
    assert_eq!(report["request"]["normalized_path"], "/admin/x");
    assert_eq!(report["route"]["name"], "admin");
}

/// A gateway that redirects `a.test` to HTTPS, and trusts proxies in 10.0.0.0/8.
fn start_with_https_redirect() -> TestGateway {
    let mut bundle =
        with_routes(json!([{"name": "app", "paths": ["/app/**"], "strip_path": true}]));
    bundle["domains"] = json!([{"name": "www", "patterns": ["a.test"], "redirect_https": true}]);
    TestGateway::configured(
        bundle,
        json!({"proxy": {"trusted_proxies": ["10.0.0.0/8"]}}),
    )
}

/// A request from a proxy at `peer` that has terminated TLS for the client 203.0.113.7.
fn request_from_proxy(peer: &str) -> Value {
    let headers = json!({"x-forwarded-proto": "https", "x-forwarded-for": "203.0.113.7"});
    json!({"url": "http://a.test/app/x?y=1", "headers": headers, "client_ip": peer})
}

#[tokio::test]
async fn explains_https_redirect_behind_untrusted_proxy() {
    let gateway = start_with_https_redirect();
    let report = explain(&gateway, request_from_proxy("192.0.2.1")).await;
    assert_eq!(report["response"]["status"], 308);
    assert_eq!(
        report["response"]["headers"]["location"],
        "https://a.test/app/x?y=1"
    );
    assert_eq!(report["request"]["client_ip"], "192.0.2.1");
    assert_note(
        &report,
        "`x-forwarded-proto` is ignored, because 192.0.2.1 is not in",
    );
}

#[tokio::test]
async fn uses_forwarding_headers_of_trusted_proxy() {
    let gateway = start_with_https_redirect();
    let report = explain(&gateway, request_from_proxy("::ffff:10.0.0.1")).await;
    assert_eq!(report["outcome"], "proxy");
    assert_eq!(report["request"]["client_ip"], "203.0.113.7");
    assert_eq!(report["notes"], json!([]));
}

#[tokio::test]
async fn notes_https_url_without_https_listener() {
    let gateway = start_with_https_redirect();
    let report = explain_get(&gateway, "https://a.test/app/x").await;
    assert_eq!(report["outcome"], "proxy");
    assert_note(&report, "no HTTPS listener");
}

/// A gateway on which `strict.test` requires a client certificate, and `open.test` does not.
fn start_with_certificate_domain() -> TestGateway {
    let mut bundle = with_routes(json!([{"name": "all", "paths": ["/**"]}]));
    let authority = dgate_tests::tls::Authority::new("clients");
    bundle["domains"] = json!([
        {"name": "strict", "patterns": ["strict.test"], "mtls": {"ca_cert": authority.pem()}},
        {"name": "open", "patterns": ["open.test"]},
    ]);
    TestGateway::start(bundle)
}

#[tokio::test]
async fn notes_required_client_certificate() {
    let gateway = start_with_certificate_domain();
    let report = explain_get(&gateway, "https://strict.test/").await;
    assert_eq!(report["outcome"], "proxy");
    assert_note(&report, "needs a client certificate");
}

#[tokio::test]
async fn predicts_421_for_certificate_host_on_other_connection() {
    let gateway = start_with_certificate_domain();
    // The connection has no TLS, or is for a host that requires no client certificate.
    for url in ["http://strict.test/", "https://open.test/"] {
        let report = explain(
            &gateway,
            json!({"url": url, "headers": {"host": "strict.test"}}),
        )
        .await;
        assert_eq!(report["response"]["status"], 421, "{report:#}");
    }
}

#[tokio::test]
async fn keeps_other_match_when_omitting_thousands_of_routes() {
    let tenant = |n| json!({"name": format!("tenant-{n}"), "hosts": [format!("t{n}.test")], "paths": ["/api/cart"]});
    let mut routes: Vec<Value> = (0..2000).map(tenant).collect();
    routes.push(json!({"name": "greedy", "paths": ["~cart"], "priority": 5}));
    let gateway = TestGateway::start(with_routes(routes.into()));
    let report = explain_get(&gateway, "http://t1234.test/api/cart").await;
    assert_eq!(report["route"]["name"], "greedy");

    // Five near misses are listed, and then the one route that also matches.
    let listed = other_route_reasons(&report);
    assert_eq!(listed.len(), 6, "{listed:?}");
    assert_eq!(listed[5], "tenant-1234 priority");
    assert_eq!(report["other_routes_omitted"], 1994);
}

#[tokio::test]
async fn lists_longest_paths_for_other_hosts_and_counts_each_route_once() {
    let tenant = |n| json!({"name": format!("r{n}"), "hosts": [format!("a{n}.test"), format!("b{n}.test")], "paths": ["/api/**"]});
    let mut routes: Vec<Value> = (0..9).map(tenant).collect();
    routes.push(json!({"name": "wordy", "hosts": ["z.test"], "paths": ["/api/cart"]}));
    routes.push(json!({"name": "wide", "hosts": ["a1.test", "y.test"], "paths": ["/{any}/**"]}));
    let gateway = TestGateway::start(with_routes(routes.into()));
    let report = explain_get(&gateway, "http://a1.test/api/cart").await;
    assert_eq!(report["route"]["name"], "r1");
    assert_eq!(
        other_route_reasons(&report),
        [
            "wordy host",
            "r0 host",
            "r2 host",
            "r3 host",
            "r4 host",
            "wide precedence"
        ]
    );
    assert_eq!(report["other_routes_omitted"], 4);
}

#[tokio::test]
async fn suggests_catch_all_for_path_meant_as_prefix() {
    let gateway = TestGateway::start(with_routes(json!([
        {"name": "root", "paths": ["/"], "hosts": ["root.test"]},
        {"name": "site", "paths": ["/**"], "hosts": ["site.test"]},
        {"name": "home", "paths": ["/"], "hosts": ["site.test"]},
        {"name": "api", "paths": ["/api"]},
        {"name": "docs", "paths": ["/docs/"]},
        {"name": "files", "paths": ["/files/*"]},
        {"name": "orders", "paths": ["/api/orders/**"]},
    ])));
    // Each URL, and the route that gets a hint, with the suggested pattern.
    for (url, expected) in [
        ("http://a.test/api/users/7", Some(("api", "`/api/**`"))),
        ("http://a.test/docs/intro", Some(("docs", "`/docs/**`"))),
        (
            "http://a.test/files/img/a.png",
            Some(("files", "`/files/**`")),
        ),
        ("http://root.test/shop", Some(("root", "`/**`"))),
        ("http://site.test/api/users", Some(("api", "`/api/**`"))),
        ("http://site.test/shop", None),
        ("http://a.test/api/orders/7", None),
    ] {
        let mut hints = other_route_details(&explain_get(&gateway, url).await);
        hints.retain(|detail| detail.contains("for a prefix"));
        if let Some((route, pattern)) = expected {
            assert_eq!(hints.len(), 1, "{url}: {hints:?}");
            assert!(hints[0].starts_with(route), "{url}: {hints:?}");
            assert!(hints[0].contains(pattern), "{url}: {hints:?}");
        } else {
            assert!(hints.is_empty(), "{url}: {hints:?}");
        }
    }
}
