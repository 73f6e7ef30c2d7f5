//! Tests of path patterns with regular expressions: matching, precedence, errors and warnings.

use super::echo_route_gateway;
use super::hosts::{assert_route_rejected, assert_routing, try_apply_routes};
use dgate_tests::cli::assert_exit_code;
use dgate_tests::client::send_to_url;
use dgate_tests::gateway::TestGateway;
use dgate_tests::process::TestDir;
use serde_json::{Value, json};

const EXIT_INVALID_CONFIG: i32 = 78;

#[tokio::test]
async fn matches_parameter_against_whole_regex() {
    let token = "0123456789abcdef".repeat(2);
    assert_routing(json!([
        [{"token": "/t/{token:[a-f0-9]{32}}"},
         {format!("/t/{token}"): "token", format!("/t/{token}0"): 404, "/t/abc": 404}],
        [{"either": "/{x:a|b}"}, {"/a": "either", "/b": "either", "/ab": 404, "/ax": 404, "/xb": 404}],
        [{"segment": "/{x:[^/]+}"}, {"/a": "segment", "/a%2Fb": "segment", "/a/b": 404}],
        [{"group": "/{x:(?:ab)*c}"}, {"/c": "group", "/ababc": "group", "/ac": 404}],
        [{"digits": "/{x:[0-9]*}"}, {"/12": "digits", "/%31": "digits", "/": 404}],
        [{"image": "/img-{id:[0-9]+}.png"}, {"/img-7.png": "image", "/img-x.png": 404, "/img-7xpng": 404}],
        [{"php": "/{*path:.+\\.php}"}, {"/a.php": "php", "/a/b.php": "php", "/a%0Ab.php": "php", "/a.php/b": 404}],
        // Each route keeps its own expression.
        [{"locale": "/{locale:en|de}/about", "number": "/{id:[0-9]+}/about", "any": "/{name}/about", "news": "/{locale:en|de}/news"},
         {"/en/about": "locale", "/7/about": "number", "/ann/about": "any", "/de/news": "news", "/ann/news": 404}],
    ]))
    .await;
}

#[tokio::test]
async fn searches_regex_in_decoded_path() {
    assert_routing(json!([
        [{"end": "~\\.(css|js)$"}, {"/a/b.css": "end", "/b.js?v=1": "end", "/b.css/x": 404, "/b?x=.css": 404, "/b.CSS": 404}],
        [{"inside": "~/v[0-9]/"}, {"/v1/": "inside", "/a/v1/b": "inside", "/a/v1": 404}],
        [{"case": "~(?i)^/api/x$"}, {"/API/X": "case", "/%61pi//x": "case", "/y/../api/x": "case"}],
        // `%2F` and `%25` stay encoded.
        [{"text": "~^/ü b$", "slash": "~^/a%2Fb$", "percent": "~^/100%25$"},
         {"/%C3%BC%20b": "text", "/a%2Fb": "slash", "/a%2fb": "slash", "/a/b": 404, "/100%25": "percent"}],
        // `\d` and `\w` match only ASCII. `%D9%A1` is an Arabic-Indic digit.
        [{"digit": "~^/d/\\d$", "word": "/w/{x:\\w+}"}, {"/d/1": "digit", "/d/%D9%A1": 404, "/w/a_1": "word", "/w/%C3%BC": 404}],
        // Without `~`, a path is not a regular expression.
        [{"literal": "/^a$/"}, {"/^a$/": "literal", "/a": 404}],
    ]))
    .await;
}

#[tokio::test]
async fn passes_named_groups_as_parameters() {
    let route = |name: &str, path: &str| json!({"name": name, "paths": [path], "plugins": [{"name": "echo-route"}]});
    let gateway = echo_route_gateway(json!({"namespaces": [{"name": "default"}], "routes": [
        route("groups", "~^(?:/(?<lang>en|de))?/(docs|help)/(?<page>.*)"),
        route("number", "/u/{id:[0-9]+}"),
        route("name", "/u/{name}"),
    ]}));
    for (target, params) in [
        (
            "/en/docs/a%20b/c",
            json!([["lang", "en"], ["page", "a b/c"]]),
        ),
        ("/docs/a", json!([["page", "a"]])),
        ("/de/help/", json!([["lang", "de"]])),
        ("/u/7", json!([["id", "7"]])),
        ("/u/ann", json!([["name", "ann"]])),
    ] {
        assert_eq!(
            send_to_url(gateway.addr(), target, "").await.json()["params"],
            params,
            "{target}"
        );
    }
}

#[tokio::test]
async fn ranks_regex_directly_below_fixed_paths() {
    assert_routing(json!([
        [{"fixed": "/api/account", "regex": "~^/api/a", "prefix": "/api/account/**", "param": "/api/{x}"},
         {"/api/account": "fixed", "/api/account/all": "regex", "/api/ab": "regex", "/api/b": "param"}],
        [{"css": "~\\.css$", "static": "/static/**"}, {"/static/a.css": "css", "/static/a.js": "static"}],
    ]))
    .await;
}

#[tokio::test]
async fn ranks_longer_regex_first() {
    let short = "~^/api/users/[0-9]+";
    let long = "~^/api/users/[0-9]+/profile";
    assert_routing(json!([
        // Neither the names nor the age of the routes decide.
        [{"a": short, "b": long}, {"/api/users/30/profile": "b", "/api/users/30": "a"}],
        [{"a": long, "b": short}, {"/api/users/30/profile": "a", "/api/users/30": "b"}],
        [{"a": long, "b": {"paths": [short], "priority": 1}}, {"/api/users/30/profile": "b"}],
        // The length of the expression counts, not that of the match.
        [{"greedy": "~^/.*", "long": "~^/ap[i]"}, {"/api/users": "long"}],
    ]))
    .await;
}

#[tokio::test]
async fn ranks_each_path_of_route_separately() {
    assert_routing(json!([
        [{"list": {"paths": ["/a/b", "~^/c"]}, "regex": "~^/[ac]/[a-z]+", "fixed": "/c/d"},
         {"/a/b": "list", "/c/d": "fixed", "/c/e": "regex", "/c": "list"}],
    ]))
    .await;
}

#[tokio::test]
async fn falls_back_from_regex_route_whose_conditions_fail() {
    assert_routing(json!([
        // `//` matches any value of the query parameter `v`.
        [{"long": {"paths": ["~^/a/b"], "methods": ["PUT"]}, "short": {"paths": ["~^/a"], "query": {"v": "//"}}, "rest": "/**"},
         {"PUT /a/b": "long", "/a/b?v=x": "short", "/a/b": "rest"}],
    ]))
    .await;
}

#[tokio::test]
async fn ranks_routes_in_documented_order() {
    let segments = [
        "/v1",
        "/v{n}",
        "/{x:v[0-9]}",
        "/{x}",
        "/*",
        "/{*x:v.+}",
        "/**",
    ];
    let conditions = [
        json!({"paths": ["/v1"], "query": {"a": "1", "b": "2"}}),
        json!({"paths": ["/v1"], "query": {"a": "1"}}),
        json!({"paths": ["/v1"], "methods": ["GET"]}),
    ];

    // From highest to lowest rank. Each entry wins over the next, whichever name it has.
    let order: Vec<Value> = conditions
        .into_iter()
        .chain(segments.map(Value::from))
        .collect();
    let cases = order.windows(2).flat_map(|pair| {
        [
            json!([{"a": pair[0], "b": pair[1]}, {"/v1?a=1&b=2": "a"}]),
            json!([{"a": pair[1], "b": pair[0]}, {"/v1?a=1&b=2": "b"}]),
        ]
    });
    assert_routing(cases.collect()).await;
}

#[tokio::test]
async fn treats_only_equal_regexes_as_conflict() {
    let gateway = TestGateway::start(json!({}));
    for (paths, status) in [
        (["~^/a", "~^/a"], 409),
        (["/{x:[0-9]+}", "/{y:[0-9]+}"], 409),
        (["~^/a", "~^/b"], 200),
        (["/{x:[0-9]+}", "/{x:[a-z]+}"], 200),
    ] {
        let response =
            try_apply_routes(&gateway, &paths.map(|path| json!({"paths": [path]}))).await;
        assert_eq!(response.status, status, "{paths:?}: {}", response.text());
    }
}

#[tokio::test]
async fn rejects_invalid_paths_with_hint() {
    let gateway = TestGateway::start(json!({}));
    for (path, message) in [
        ("~^/api/(", "unclosed group"),
        ("/u/{id:[0-9}", "not closed"),
        ("~", "empty"),
        ("/u/{id:}", "empty"),
        ("~^/(?!admin)", "a route of its own"),
        ("~^/(a)\\1", "backreferences"),
        ("~*^/a", "`~(?i)…` ignores case"),
        ("~ ^/a", "follows `~` directly"),
        ("^/a$", "a regular expression with `~`"),
        ("/{*path:.+}/x", "nothing can follow"),
    ] {
        assert_route_rejected(
            &gateway,
            json!({"paths": ["/ok", path]}),
            "paths/1",
            message,
        )
        .await;
    }
}

#[test]
fn check_reports_position_of_each_warning() {
    let file = r#"version: 1
proxy:
  response_headers: { X-Ip: "$remote_addr" }
  client_ip_headers: [X-Client]
  placeholders: true
resources:
  namespaces: [{ name: default }, { name: shop }]
  routes:
    - name: a
      namespace: shop
      hosts: [shop.test]
      paths: [/a, /^api$/]
      plugins:
        - name: mock
          config: { body: "{client.ip}" }
"#;
    let dir = TestDir::new().file("dgate.yaml", file);
    let output = assert_exit_code(dir.run(&["check", "dgate.yaml"]), 0).stderr;

    // The `line:column` of each warning in the file above, and a part of its message.
    for (position, message) in [
        ("3:21", "is sent as it is written"),
        ("4:22", "`proxy.trusted_proxies`"),
        ("11:15", "a domain of namespace `shop`"),
        ("12:19", "begins with `~`"),
        ("15:27", "`placeholders: true`"),
    ] {
        let prefix = format!("dgate.yaml:{position}: warning: ");
        let is_expected = |line: &str| line.starts_with(&prefix) && line.contains(message);
        assert!(output.lines().any(is_expected), "{position}: {output}");
    }
}

#[test]
fn check_reports_position_of_invalid_regex() {
    let file = r#"version: 1
resources:
  routes:
    - name: a
      paths: [/a, '~^/(']
      plugins: [mock]
"#;
    let dir = TestDir::new().file("dgate.yaml", file);
    let output = assert_exit_code(dir.run(&["check", "dgate.yaml"]), EXIT_INVALID_CONFIG).stderr;
    assert!(output.contains("dgate.yaml:5:19: "), "{output}");
}

#[tokio::test]
async fn protects_every_route_kind_from_ambiguous_paths() {
    let expected = json!({
        // These reach the protected route.
        "/admin/1": 401, "//admin/1": 401, "/%61dmin/%31": 401, "/x/../admin/1": 401,
        // An upstream might interpret these as protected paths.
        "/admin%2F1": 400, "/admin%5C1": 400, "/admin;v=1/1": 400, "/x//../admin/1": 400,
        // No interpretation of these is protected.
        "/projects/group%2Fname": "open", "/a//b": "open",
    });
    let mut cases = Vec::new();
    for mut guarded in [
        json!({"paths": ["~^/admin/"]}),
        json!({"paths": ["/admin/{id:[0-9]+}"]}),
        json!({"paths": ["/admin/{*rest:[0-9]+}"]}),
        json!({"paths": ["/admin/1/"], "trailing_slash": "ignore"}),
        json!({"paths": ["/admin/**"], "hosts": ["any.test"]}),
    ] {
        guarded["plugins"] = json!([{"name": "key-auth"}]);
        cases.push(json!([{"guarded": guarded, "open": "/**"}, expected]));
    }
    // The routes of other hosts do not make a path ambiguous.
    let guarded =
        json!({"paths": ["/admin/**"], "hosts": ["a.test"], "plugins": [{"name": "key-auth"}]});
    cases.push(json!([{"guarded": guarded, "open": "/**"}, {"a.test/admin%2F1": 400, "b.test/admin%2F1": "open"}]));
    assert_routing(cases.into()).await;
}
