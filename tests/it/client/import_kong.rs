//! Tests of `dgate import` for Kong files. Most tests serve the output and send requests to it.

use dgate_tests::client::{Reply, send_lines};
use dgate_tests::process::{Process, TestDir};
use dgate_tests::upstream::TestUpstream;

/// Imports a file, in which `@UP@` is the address of the upstream, and serves the output.
pub(super) fn serve_imported(text: &str, options: &[&str], upstream: &TestUpstream) -> Process {
    let text = text.replace("@UP@", &upstream.addr().to_string());
    let dir = TestDir::new().file("source.yaml", &text);
    let output = super::assert_succeeds(&dir, &[&["import", "source.yaml"], options].concat());
    dir.file("dgate.yaml", &output.replace(":8443", "127.0.0.1:0"))
        .env("DGATE_PROXY__LISTEN", "127.0.0.1:0")
        .env("DGATE_PROXY__TRUSTED_PROXIES", "127.0.0.1")
        .env("DGATE_ADMIN__LISTEN", "127.0.0.1:0")
        .env("DGATE_LOG__FORMAT", "json")
        .serve(&[])
}

/// Sends a method and target, followed by header lines. The default host is `site.test`.
async fn send_to_site(gateway: &Process, request: &str) -> Reply {
    let mut headers = "Connection: close\r\n".to_owned();
    if !request.contains("Host:") {
        headers.push_str("Host: site.test\r\n");
    }
    send_lines(gateway.addr(), &headers, request).await
}

/// Each case has a request, and the path that the upstream gets, or else the status.
async fn assert_outcomes(gateway: &Process, cases: &[(&str, &str)]) {
    for (request, expected) in cases {
        let reply = send_to_site(gateway, request).await;
        let outcome = match reply.status {
            200 => reply.json()["path"].as_str().unwrap().to_owned(),
            status => status.to_string(),
        };
        assert_eq!(outcome, *expected, "{request}");
    }
}

#[tokio::test]
async fn prevents_bypass_of_denying_route() {
    let file = r#"_format_version: "3.0"
services:
  - url: http://@UP@
    routes:
      - {name: open, paths: [/]}
      - {name: delete, paths: [/], methods: [DELETE], plugins: [{name: key-auth}]}
      - {name: debug, paths: [/], headers: {x-debug: ["1"]}, plugins: [{name: key-auth}]}
      - {name: named, paths: [/named], headers: {x-consumer-id: ["1"]}, plugins: [{name: key-auth}]}
"#;
    let upstream = TestUpstream::echo();
    let gateway = serve_imported(file, &[], &upstream);
    let cases = [
        ("GET /a", "/a"),
        ("DELETE /a", "401"),
        // Neither a lower-case method nor a hop-by-hop header falls through to the route `open`.
        ("delete /a", "400"),
        ("GET /a\nX-Debug: 1", "401"),
        ("GET /a\nX-Debug: 1\nConnection: x-debug", "400"),
        // A route that matches on a consumer header cannot be translated, so it is blocked.
        ("GET /named\nX-Consumer-ID: 1", "500"),
    ];
    assert_outcomes(&gateway, &cases).await;
}

#[tokio::test]
async fn routes_requests_like_kong() {
    let file = r#"_format_version: "3.0"
services:
  - {url: "http://@UP@/short", routes: [{paths: [/merchant]}, {paths: [/embed]}, {paths: [/a, /a-alternate]}]}
  - {url: "http://@UP@/long", routes: [{paths: [/merchant/post, /merchant/post.php]}]}
  - {url: "http://@UP@/both", routes: [{paths: [/portal/api/v1, /portal]}]}
  - {url: "http://@UP@/aux", routes: [{paths: [/portal/aux]}]}
  - {url: "http://@UP@/regex", routes: [{paths: ['~/v\d+']}, {paths: ['~/v1/(.*)/x$'], regex_priority: 1}]}
  - url: http://@UP@
    routes:
      - {paths: [/user], strip_path: false}
      - {paths: [/folder/]}
      - {paths: [/reads], methods: [GET], strip_path: false}
      - {paths: [/beta], headers: {X-Version: [One, Two]}}
      - {paths: [/port], hosts: ["*.shop.test:81"]}
      - {paths: [/listener], hosts: ["site.test:8000"]}
      - {expression: 'lower(http.path) ~ "^/v[0-9]+/accounts$"', strip_path: false}
      - {paths: [/secure], protocols: [https]}
      - {paths: [/moved], protocols: [https], https_redirect_status_code: 308}
      - {expression: 'http.path == "/folder/"', plugins: [{name: request-termination, config: {status_code: 403}}]}
      - paths: ['~/items/(\d+)$']
        plugins: [{name: request-transformer, config: {replace: {uri: "/stock/$(uri_captures[1])"}}}]
"#;
    let upstream = TestUpstream::echo();
    let gateway = serve_imported(file, &[], &upstream);
    let cases = [
        // The longest path wins, even if its route has a shorter one.
        ("GET /merchant/post.php?form=2", "/long?form=2"),
        ("GET /portal/aux", "/aux"),
        ("GET /a-alternate", "/short"),
        // Only the first occurrence is stripped.
        ("GET /embed/embed/x", "/short/embed/x"),
        // A prefix is compared as a string, so it can end inside a segment.
        ("GET /users/7", "/users/7"),
        ("GET /merchant/posters", "/long/ers"),
        // The trailing slash is part of the prefix. The exact expression takes `/folder/` itself.
        ("GET /folder", "404"),
        ("GET /folder/", "403"),
        ("GET /folder/a", "/a"),
        // Regular expressions, and their priority.
        ("GET /v2", "/regex"),
        ("GET /v1/a", "/regex/a"),
        ("GET /v1/a/x", "/regex"),
        ("GET /items/7", "/stock/7"),
        // Methods, headers and hosts. 8000 is the port of Kong's default listener.
        ("GET /reads", "/reads"),
        ("POST /reads", "404"),
        // As in Kong, a preflight does not match a route without OPTIONS.
        (
            "OPTIONS /reads\nOrigin: http://a.test\nAccess-Control-Request-Method: GET",
            "404",
        ),
        ("GET /beta\nX-Version: two", "/"),
        ("GET /beta\nX-Version: twofold", "404"),
        ("GET /port\nHost: a.shop.test:81", "/"),
        ("GET /port\nHost: a.shop.test", "404"),
        ("GET /listener", "/"),
        ("GET /listener\nHost: site.test:81", "404"),
        // An expression that ignores case, then routes that require HTTPS.
        ("GET /V1/Accounts", "/V1/Accounts"),
        ("GET /secure", "426"),
        ("GET /secure\nX-Forwarded-Proto: https", "/"),
        ("GET /moved", "308"),
    ];
    assert_outcomes(&gateway, &cases).await;
}

#[tokio::test]
async fn applies_auth_acl_and_rate_limits_like_kong() {
    let file = r#"_format_version: "3.0"
plugins:
  - {name: rate-limiting, config: {hour: 2, limit_by: header, header_name: X-Client}, service: counted}
  - {name: cors, config: {credentials: true}}
  - {name: correlation-id, config: {echo_downstream: true}}
services:
  - {name: site, url: "http://@UP@", routes: [{paths: [/]}]}
  - name: counted
    url: http://@UP@
    routes:
      - {paths: [/one/]}
      - {paths: [/two/], plugins: [{name: key-auth}]}
      - {paths: [/own/], plugins: [{name: rate-limiting, config: {hour: 100}}]}
  - name: members
    url: http://@UP@
    plugins: [{name: key-auth}, {name: response-transformer, config: {add: {headers: ["X-Edge:1"]}}}]
    routes:
      - {paths: [/admin], plugins: [{name: acl, config: {whitelist: [staff]}}]}
      - {paths: [/both], plugins: [{name: basic-auth}, {name: acl, config: {allow: [staff]}}]}
      - {name: plans, paths: [/plan], plugins: [{name: rate-limiting, config: {hour: 1}}]}
      - {paths: [/lua], plugins: [{name: pre-function, config: {access: [return]}}]}
      - {paths: [/cached], plugins: [{name: proxy-cache, config: {strategy: memory}}]}
      - paths: [/either]
        plugins: [{name: key-auth, config: {anonymous: c0}}, {name: basic-auth, config: {anonymous: nobody}}]
consumers:
  - {username: nobody, id: c0, plugins: [{name: request-termination, config: {status_code: 401}}]}
  - {username: bob, keyauth_credentials: [{key: b}], basicauth_credentials: [{username: bob, password: x}]}
  - username: ann
    keyauth_credentials: [{key: a}]
    acls: [{group: staff}]
    plugins: [{name: rate-limiting, route: plans, config: {hour: 2}}]
"#;
    let upstream = TestUpstream::echo();
    let gateway = serve_imported(file, &[], &upstream);
    let cases = [
        // The key `a` belongs to ann, who is in `staff`. The key `b` and `Ym9iOng=` belong to bob.
        ("GET /admin", "401"),
        ("GET /admin.php", "401"),
        ("GET /admin\napikey: b", "403"),
        ("GET /admin\napikey: a", "/"),
        // The authentication plugin that Kong runs last sets the consumer.
        ("GET /both\napikey: a", "401"),
        ("GET /both\napikey: a\nAuthorization: Basic Ym9iOng=", "403"),
        // Either credential is enough. The anonymous consumer is denied by an `acl`, hence 403.
        ("GET /either", "403"),
        ("GET /either\napikey: a", "/"),
        ("GET /either\nAuthorization: Basic Ym9iOng=", "/"),
        // The route's limit is 1, but ann has her own limit of 2.
        ("GET /plan\napikey: b", "/"),
        ("GET /plan\napikey: b", "429"),
        ("GET /plan\napikey: a", "/"),
        ("GET /plan\napikey: a", "/"),
        ("GET /plan\napikey: a", "429"),
        // The routes of a service share its count, unless they have their own limit.
        ("GET /one/\nX-Client: 1", "/"),
        ("GET /two/\nX-Client: 1\napikey: b", "/"),
        ("GET /one/\nX-Client: 1", "429"),
        ("GET /own/\nX-Client: 1", "/"),
        // A cached response still requires authentication.
        ("GET /cached\napikey: a", "/"),
        ("GET /cached", "401"),
        // Lua cannot be translated, so the route is blocked, with or without a key.
        ("GET /lua", "500"),
        ("GET /lua.php\napikey: a", "500"),
    ];
    assert_outcomes(&gateway, &cases).await;

    // As in Kong, `cors` and `response-transformer` also apply to a rejection.
    let rejected = send_to_site(&gateway, "GET /admin\nOrigin: http://a.test").await;
    assert_eq!(
        rejected.header("access-control-allow-origin"),
        Some("http://a.test")
    );
    assert_eq!(rejected.header("x-edge"), Some("1"));
}

#[tokio::test]
async fn stream_plugin_does_not_replace_http_plugin() {
    let file = r#"_format_version: "3.0"
plugins: [{name: ip-restriction, config: {allow: [10.0.0.0/8]}}]
services:
  - url: http://@UP@
    routes: [{paths: [/]}]
    plugins: [{name: ip-restriction, protocols: [tcp], config: {allow: [127.0.0.1]}}]
"#;
    let upstream = TestUpstream::echo();
    let gateway = serve_imported(file, &[], &upstream);
    // The service's plugin allows this client only for TCP, so the global plugin still applies.
    assert_outcomes(&gateway, &[("GET /", "403")]).await;
}

#[tokio::test]
async fn strips_forged_consumer_headers() {
    let file = r#"_format_version: "3.0"
services: [{url: "http://@UP@", routes: [{paths: [/]}], plugins: [{name: key-auth}]}]
consumers: [{username: ann, keyauth_credentials: [{key: a}]}]
"#;
    let upstream = TestUpstream::echo();
    let gateway = serve_imported(file, &[], &upstream);
    for name in [
        "X-Anonymous-Consumer",
        "X-Consumer-ID",
        "X-Consumer-Custom-ID",
        "X-Consumer-Username",
        "X-Consumer-Groups",
        "X-Credential-Identifier",
    ] {
        let request = format!("GET /\napikey: a\n{name}: forged");
        let echo = send_to_site(&gateway, &request).await.json();
        let received = echo["headers"].as_array().unwrap();
        assert!(received.iter().all(|pair| pair[1] != "forged"), "{echo}");
    }
}

#[tokio::test]
async fn sends_consumer_headers_upstream() {
    let file = r#"_format_version: "3.0"
services:
  - url: http://@UP@
    routes: [{paths: [/]}]
    plugins:
      - {name: key-auth, config: {anonymous: guest}}
      - {name: request-transformer, config: {add: {headers: ["X-User:$(headers.x_consumer_username)"]}}}
consumers:
  - {username: guest}
  - {username: ann, id: c1, custom_id: "7", keyauth_credentials: [{key: a}]}
"#;
    let upstream = TestUpstream::echo();
    let gateway = serve_imported(file, &[], &upstream);
    let names = [
        "x-anonymous-consumer",
        "x-consumer-id",
        "x-consumer-custom-id",
        "x-user",
    ];
    // The client's headers, and the values of `names` at the upstream. A missing header is empty.
    let cases = [
        (
            "X-Anonymous-Consumer: false\nX-Consumer-ID: c1",
            ["true", "", "", "guest"],
        ),
        (
            "X-Anonymous-Consumer: true\nX-User: root\napikey: a",
            ["", "c1", "7", "ann"],
        ),
    ];
    for (headers, expected) in cases {
        let echo = send_to_site(&gateway, &format!("GET /\n{headers}"))
            .await
            .json();
        let received = echo["headers"].as_array().unwrap();
        let values = names.map(|name| {
            let pair = received.iter().find(|pair| pair[0] == name);
            pair.map_or("", |pair| pair[1].as_str().unwrap())
        });
        assert_eq!(values, expected, "{echo}");
    }
}

/// The unknown plugin `own` blocks the route, so the import adds a `mock` that returns 500. The
/// import also checks its output, and must not warn that this `mock` responds before `key-auth`.
#[test]
fn does_not_warn_about_blocked_route_with_auth() {
    let file = "_format_version: '3.0'
services: [{url: 'http://app', routes: [{paths: [/]}], plugins: [{name: key-auth}, {name: own}]}]";
    let dir = TestDir::new().file("kong.yml", file);
    let output = super::assert_exit_code(dir.run(&["import", "kong.yml"]), 0);
    assert!(output.stdout.contains("returns 500"), "{output:?}");
    assert!(!output.stderr.contains("key-auth"), "{output:?}");
}

#[test]
fn reports_line_of_yaml_error() {
    let dir = TestDir::new().file(
        "kong.yml",
        "_format_version: '3.0'\nservices:\n  - a: b: c\n",
    );
    let output = super::assert_exit_code(dir.run(&["import", "kong.yml"]), 78);
    assert!(
        output.stdout.is_empty() && output.stderr.contains("kong.yml:3:"),
        "{output:?}"
    );
}

#[test]
fn rejects_options_for_other_import_formats() {
    let dir = TestDir::new().file("kong.yml", "_format_version: '3.0'\n");
    for option in ["--validate-bodies", "--upstream=http://app", "--key=k"] {
        let output = super::assert_exit_code(dir.run(&["import", "kong.yml", option]), 78);
        assert!(output.stderr.contains("apply only to"), "{output:?}");
    }
}

#[tokio::test]
async fn translates_hide_client_headers() {
    let file = r#"_format_version: "3.0"
services:
  - url: http://@UP@
    plugins: [{name: rate-limiting, config: {hour: 1, hide_client_headers: true}}]
    routes:
      - {paths: [/hidden]}
      - {paths: [/shown], plugins: [{name: rate-limiting, config: {hour: 1}}]}
"#;
    let upstream = TestUpstream::echo();
    let gateway = serve_imported(file, &[], &upstream);
    for status in [200, 429] {
        let reply = send_to_site(&gateway, "GET /hidden").await;
        assert_eq!(reply.status, status);
        for name in ["ratelimit", "ratelimit-policy", "ratelimit-limit"] {
            assert_eq!(reply.header(name), None, "{name} with {status}");
        }
    }
    let reply = send_to_site(&gateway, "GET /shown").await;
    assert!(reply.header("ratelimit").is_some());
}

#[tokio::test]
async fn caches_only_listed_content_types() {
    let file = r#"_format_version: "3.0"
services:
  - url: http://@UP@
    routes: [{paths: [/]}]
    plugins: [{name: proxy-cache, config: {strategy: memory, content_type: ["text/csv; charset=utf-8"]}}]
"#;
    // The path selects the content type: `/csv` returns `text/csv`.
    let upstream = TestUpstream::with(async |req| {
        let response = http::Response::builder();
        let response = response.header("content-type", format!("text{}", req.path()));
        response.body("text").unwrap()
    });
    let gateway = serve_imported(file, &[], &upstream);
    for request in ["GET /html", "GET /html", "GET /csv", "GET /csv"] {
        assert_eq!(send_to_site(&gateway, request).await.status, 200);
    }
    let requests = upstream.requests();
    let paths = Vec::from_iter(requests.iter().map(|request| request.path()));
    // Only the second request for CSV was served from the cache.
    assert_eq!(paths, ["/html", "/html", "/csv"]);
}

#[tokio::test]
async fn global_cors_keeps_404_of_unrouted_paths() {
    let file = r#"_format_version: "3.0"
plugins: [{name: cors}]
services: [{url: "http://@UP@", routes: [{paths: [/api]}]}]
"#;
    let upstream = TestUpstream::echo();
    let gateway = serve_imported(file, &[], &upstream);
    let headers = "Origin: http://a.test\nAccess-Control-Request-Method: PUT";
    let routed_preflight = send_to_site(&gateway, &format!("OPTIONS /api\n{headers}")).await;
    assert_eq!(routed_preflight.status, 200);
    assert_eq!(
        routed_preflight.header("access-control-allow-origin"),
        Some("*")
    );
    let unrouted_preflight = send_to_site(&gateway, &format!("OPTIONS /other\n{headers}")).await;
    assert_eq!(unrouted_preflight.status, 404);
    let unrouted_get = send_to_site(&gateway, "GET /other\nOrigin: http://a.test").await;
    assert_eq!(unrouted_get.status, 404);
    assert_eq!(
        unrouted_get.header("access-control-allow-origin"),
        Some("*")
    );
}

const ALLOW_PRIVATE_NETWORK: &str = "access-control-allow-private-network";

fn preflight(path: &str, origin: &str) -> String {
    format!(
        "OPTIONS {path}\nOrigin: {origin}\nAccess-Control-Request-Method: GET\nAccess-Control-Request-Private-Network: true"
    )
}

#[tokio::test]
async fn applies_cors_like_kong() {
    let file = r#"_format_version: "3.0"
plugins: [{name: cors, config: {private_network: true, origins: ["http://a.test"]}}]
services:
  - url: "http://@UP@"
    routes:
      - {paths: [/get], methods: [GET]}
      - {paths: [/both], methods: [GET, OPTIONS]}
"#;
    let upstream = TestUpstream::echo();
    let gateway = serve_imported(file, &[], &upstream);

    // A preflight succeeds on a route that accepts OPTIONS.
    let allowed = send_to_site(&gateway, &preflight("/both", "http://a.test")).await;
    let methods = "GET,HEAD,PUT,PATCH,POST,DELETE,OPTIONS,TRACE,CONNECT";
    assert_eq!(
        allowed.header("access-control-allow-methods"),
        Some(methods)
    );
    assert_eq!(allowed.header(ALLOW_PRIVATE_NETWORK), Some("true"));

    // Another origin gets no private network access.
    let foreign = send_to_site(&gateway, &preflight("/both", "http://b.test")).await;
    assert_eq!(foreign.header(ALLOW_PRIVATE_NETWORK), None);

    // A route without OPTIONS does not match a preflight, but serves a simple request.
    let unrouted = send_to_site(&gateway, &preflight("/get", "http://a.test")).await;
    assert_eq!(unrouted.status, 404);
    let simple = send_to_site(&gateway, "GET /get\nOrigin: http://a.test").await;
    assert_eq!(simple.status, 200);
    assert_eq!(
        simple.header("access-control-allow-origin"),
        Some("http://a.test")
    );
}

#[tokio::test]
async fn translates_calendar_limits_to_quotas() {
    let upstream = TestUpstream::echo();
    for period in ["day", "month"] {
        let file = r#"_format_version: "3.0"
services:
  - {url: "http://@UP@", routes: [{paths: [/]}], plugins: [{name: rate-limiting, config: {PERIOD: 7}}]}
"#;
        let gateway = serve_imported(&file.replace("PERIOD", period), &[], &upstream);
        let reply = send_to_site(&gateway, "GET /").await;
        // The policy is named after the key and the period, and `q` is its quota.
        let policy = reply.header("ratelimit-policy").unwrap();
        assert!(
            policy.starts_with(&format!("\"client_ip-{period}\";q=7;")),
            "{policy}"
        );
    }
}

#[tokio::test]
async fn denies_groups_whose_names_look_like_patterns() {
    let file = r#"_format_version: "3.0"
consumers:
  - {username: ann, keyauth_credentials: [{key: ann}], acls: [{group: "team-*"}]}
  - {username: bob, keyauth_credentials: [{key: bob}], acls: [{group: "~a|b"}]}
  - {username: eve, keyauth_credentials: [{key: eve}], acls: [{group: team-one}]}
services:
  - url: http://@UP@
    routes: [{paths: [/], plugins: [{name: key-auth}, {name: acl, config: {deny: ["team-*", "~a|b"]}}]}]
"#;
    let upstream = TestUpstream::echo();
    let gateway = serve_imported(file, &[], &upstream);
    let cases = [
        ("GET /a\napikey: ann", "403"),
        ("GET /a\napikey: bob", "403"),
        ("GET /a\napikey: eve", "/a"),
    ];
    assert_outcomes(&gateway, &cases).await;
}
