//! Tests of ambiguous paths, such as `/admin%2Fx`, which servers interpret in different ways. No
//! spelling may avoid the route that protects a path, and other paths are forwarded unchanged.

use dgate_tests::client::send_raw;
use dgate_tests::gateway::TestGateway;
use dgate_tests::process::Process;
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, json};

/// A gateway with these routes, which all use one service with the base path `base`.
fn start_proxy(base: &str, routes: Value) -> (TestUpstream, TestGateway) {
    let upstream = TestUpstream::echo();
    let mut routes = routes;
    for route in routes.as_array_mut().unwrap() {
        route["service"] = "app".into();
    }
    let gateway = TestGateway::start(json!({
        "namespaces": [{"name": "default"}],
        "services": [{"name": "app", "urls": [format!("{}{base}", upstream.url())]}],
        "routes": routes,
    }));
    (upstream, gateway)
}

/// The path that the upstream got, or the status of the gateway's response.
async fn forwarded_path(gateway: &TestGateway, target: &str) -> Value {
    let head = format!("GET {target} HTTP/1.1\r\nHost: h\r\n\r\n");
    let response = send_raw(gateway.addr(), head).await;
    match response.status {
        200 => response.json()["path"].clone(),
        status => status.into(),
    }
}

/// A route that rejects the test's requests with 403.
fn blocked_route(name: &str, path: &str) -> Value {
    let deny_all = json!([{"name": "ip-restriction", "config": {"allow": ["192.0.2.1"]}}]);
    json!({"name": name, "paths": [path], "plugins": deny_all})
}

#[tokio::test]
async fn protects_every_spelling_of_path() {
    let (upstream, gateway) = start_proxy(
        "",
        json!([
            {"name": "all", "paths": ["/**"], "tags": ["opens:key"]},
            {"name": "user", "paths": ["/users/{id}"]},
            blocked_route("admin", "/admin/**"),
            blocked_route("key", "/users/root/key"),
        ]),
    );
    for (target, status) in [
        // The normalized path matches a protected route, which rejects the request.
        ("/admin", 403),
        ("//admin/", 403),
        ("///admin//x", 403),
        ("/%61dmin/x", 403),
        ("/x/../admin", 403),
        ("/x/%2e%2e/admin", 403),
        ("/x/..//admin", 403),
        ("/users//root//key", 403),
        // Servers interpret these paths in different ways, so they are rejected as ambiguous.
        ("/admin%2Fx", 400),
        ("/admin%2fx", 400),
        ("/admin%5Cx", 400),
        ("/admin\\x", 400),
        ("/admin;x=1/", 400),
        ("/admin%3Bx/", 400),
        ("/%2561dmin/x", 400),
        ("/admin%252Fx", 400),
        ("/x%2F..%2Fadmin%2Fx", 400),
        ("/x/..%5Cadmin", 400),
        ("/x//../admin", 400),
        ("/x/..;/admin", 400),
        ("/x/%2E.;a=b/admin", 400),
        ("/x/..%3B/admin", 400),
        ("/admin/../x", 400),
        ("/..%2Fadmin", 400),
        ("/users/root%2Fkey", 400),
        ("/users/..%2Fadmin", 400),
        // Constructed so that some interpretations avoid the protected route.
        ("/admin%2F%252e%252e", 400),
        ("/admin%2F..%5C..%5Cx", 400),
        ("/admin;/..%2F..%2Fx", 400),
        ("/admin%2F%2F..%2Fx", 400),
    ] {
        assert_eq!(forwarded_path(&gateway, target).await, status, "{target}");
    }
    assert!(upstream.requests().is_empty());
}

#[tokio::test]
async fn names_protected_route_in_log_but_not_in_response() {
    let mock = json!({"name": "mock"});
    let mut admin = blocked_route("admin", "/admin/**");
    admin["plugins"].as_array_mut().unwrap().push(mock.clone());
    let process = Process::start(json!({"resources": {
        "namespaces": [{"name": "default"}],
        "routes": [{"name": "all", "paths": ["/**"], "plugins": [mock]}, admin],
    }}));
    let request = "GET /admin%2Fx HTTP/1.1\r\nHost: h\r\n\r\n";
    let response = send_raw(process.addr(), request).await;
    assert_eq!(response.status, 400);
    assert!(!response.text().contains("route"), "{}", response.text());
    let line = process.wait_for_line("the path is ambiguous");
    assert!(
        line.contains("`/admin/x`") && line.contains("route `admin`"),
        "{line}"
    );
}

#[tokio::test]
async fn forwards_unambiguous_paths_unchanged() {
    let (_upstream, gateway) = start_proxy(
        "",
        json!([
            {"name": "all", "paths": ["/**"]},
            {"name": "project", "paths": ["/projects/{name}"], "plugins": [{"name": "request-id"}]},
            blocked_route("admin", "/admin/**"),
        ]),
    );
    for target in [
        "/bucket//a//b/",
        "/bucket/a/../b",
        "/bucket/a/./b",
        "/bucket/a/../../../b",
        "/bucket/a%2F..%2Fb",
        "/bucket/%2e%2E/b?x=../y",
        "/bucket/a..;b",
        "/bucket/100%25",
        "/projects/group%2Fname",
        "/a%2fb;v=1/c%5Cd",
        "/%E2%82%AC/a%20b",
    ] {
        assert_eq!(forwarded_path(&gateway, target).await, target);
    }
}

#[tokio::test]
async fn confines_paths_to_base_path() {
    let (_plain_upstream, plain) = start_proxy("/base", json!([{"name": "all", "paths": ["/**"]}]));
    let stripping_routes = json!([{"name": "all", "paths": ["/s3/**"], "strip_path": true}]);
    let (_stripping_upstream, stripping) = start_proxy("/base/", stripping_routes);

    // The gateway, the client's path, and the upstream's path. `..` is left unchanged unless it
    // would leave the base path, or precedes the stripped prefix. `%73` is `s`.
    for (gateway, sent, expected) in [
        (&plain, "/a/../b", "/base/a/../b"),
        (&plain, "/a/../../b", "/base/b"),
        (&stripping, "/s3", "/base/"),
        (&stripping, "/s3/", "/base/"),
        (&stripping, "/s3/bucket/a/../b//c", "/base/bucket/a/../b//c"),
        (&stripping, "//%733//bucket/%61", "/base//bucket/%61"),
        (&stripping, "/s3/a/../../s3/b", "/base/b"),
        (&stripping, "/x/../s3/b", "/base/b"),
    ] {
        assert_eq!(forwarded_path(gateway, sent).await, expected, "{sent}");
    }
}

#[tokio::test]
async fn forwards_paths_chosen_by_modules() {
    let source = |path: &str| {
        format!(
            "export const requestModifier = (ctx) => new Request(new URL({path}, ctx.request.url), ctx.request);"
        )
    };
    let (upstream, gateway) = start_proxy("", json!([]));
    let module = |name: &str, path: &str| json!({"name": name, "source": source(path)});
    let route = |name: &str| json!({"name": name, "paths": [format!("/{name}/**")], "strip_path": true, "service": "app", "modules": [name]});
    gateway
        .apply(json!({
            "namespaces": [{"name": "default"}],
            "services": [{"name": "app", "urls": [upstream.url()]}],
            "modules": [module("new-path", "'/v2/orders?sort=date'"), module("same-path", "'?a=b'")],
            "routes": [route("new-path"), route("same-path")],
        }))
        .await;
    assert_eq!(
        forwarded_path(&gateway, "/new-path/x").await,
        "/v2/orders?sort=date"
    );
    assert_eq!(forwarded_path(&gateway, "/same-path/x").await, "/x?a=b");
}

#[tokio::test]
async fn accepts_characters_that_clients_do_not_encode() {
    let (_upstream, gateway) = start_proxy("", json!([{"name": "all", "paths": ["/**"]}]));
    for (sent, expected) in [
        ("/v?key=\"ann\"", "/v?key=%22ann%22"),
        ("/v?a={b}|c^`d`&e=<f>", "/v?a={b}|c^`d`&e=%3Cf%3E"),
        ("/ü?ü=ü", "/ü?ü=ü"),
    ] {
        assert_eq!(forwarded_path(&gateway, sent).await, expected);
    }
}

#[tokio::test]
async fn rejects_only_paths_that_could_escape_public_route_to_protected_catch_all() {
    let (_upstream, gateway) = start_proxy(
        "",
        json!([
            blocked_route("all", "/**"),
            {"name": "public", "paths": ["/public/**", "/health", "/img/{name}", "/{name}.js", "/{lang}/docs"]},
        ]),
    );

    // Each path matches `public` in one interpretation, and only the protected `all` in another.
    for target in [
        "/admin/../public/x",
        "/admin/users/../../health",
        "/img/..%2Fsecret",
        "/img/%2e%2e%2fadmin%2fusers",
        "/img/..%5Csecret",
        "/admin;.js",
        "/admin;.js?a=b",
    ] {
        assert_eq!(forwarded_path(&gateway, target).await, 400, "{target}");
    }

    // These paths match the public route, and are forwarded unchanged.
    for target in [
        "/public/a/../b",
        "/img/group%2Fname",
        "/img/a.png;id=1",
        "/en/docs",
    ] {
        assert_eq!(forwarded_path(&gateway, target).await, target);
    }
}

#[tokio::test]
async fn rejects_another_letter_case_of_a_protected_path() {
    // The protected path, a request that differs from it only in case, and an unrelated one.
    for (protected, other_case, unrelated) in [
        ("/admin/**", "/Admin/users", "/About/Team"),
        ("/admin/**", "/%41DMIN", "/Administrator"),
        ("/admin/**", "/Admin%2Fusers", "/About%2FTeam"),
        ("/admin/**", "/Admin;v=1/users", "/About;v=1"),
        ("/admin/**", "/Admin/../x", "/About/../x"),
        ("/Admin/**", "/admin/users", "/about"),
        ("/api/{id}/keys", "/api/Ab/Keys", "/api/Ab/Name"),
        ("/münchen/**", "/M%C3%9CNCHEN/x", "/K%C3%96LN"),
        ("/Report-{id}.pdf", "/report-7.PDF", "/Report-7.txt"),
        ("/{page:admin|staff}", "/Staff", "/Stuff"),
        (r"/{*file:.+\.sql}", "/a/dump.SQL", "/a/dump.TXT"),
        ("~^/admin/", "/ADMIN/x", "/ADMINS"),
        ("~^/Admin/", "/admin/x", "/admins"),
    ] {
        let (_upstream, gateway) = start_proxy(
            "",
            json!([
                {"name": "all", "paths": ["/**"], "tags": ["opens:*"]},
                blocked_route("protected", protected),
                blocked_route("other", "~^/other/"),
            ]),
        );
        let status = forwarded_path(&gateway, other_case).await;
        assert_eq!(status, 400, "{other_case}");
        assert_eq!(forwarded_path(&gateway, unrelated).await, unrelated);
    }
}

#[tokio::test]
async fn letter_case_matters_only_if_a_stricter_route_would_win() {
    let mut exact = blocked_route("slash", "/panel/");
    exact["trailing_slash"] = "redirect".into();
    let limit = json!({"name": "rate-limit", "config": {"limit": 100}});
    let (_upstream, gateway) = start_proxy(
        "",
        json!([
            {"name": "all", "paths": ["/**"], "tags": ["opens:*"]},
            {"name": "limited", "paths": ["/shop/**"], "plugins": [limit]},
            {"name": "public", "paths": ["/api/docs/**", "/Files/**", "/static/**"]},
            blocked_route("api", "/api/**"),
            blocked_route("draft", "/api/docs/draft/**"),
            blocked_route("files", "/files/**"),
            blocked_route("private", "/files/private/**"),
            blocked_route("tenant", "/{tenant}/admin/**"),
            exact,
        ]),
    );
    for path in ["/Shop/x", "/api/docs/X", "/Files/x", "/static/Admin/x"] {
        assert_eq!(forwarded_path(&gateway, path).await, path);
    }
    for (path, status) in [
        ("/api/docs/Draft", 400),
        ("/Files/private/x", 400),
        ("/FILES/x", 400),
        ("/Panel", 400),
        // Both routes have the same check.
        ("/files/Private", 403),
    ] {
        assert_eq!(forwarded_path(&gateway, path).await, status, "{path}");
    }
}

#[tokio::test]
async fn letter_case_follows_changes_of_the_routes() {
    let filler = (0..8).map(|n| json!({"name": format!("r{n}"), "paths": [format!("/r{n}")]}));
    let mut routes = vec![json!({"name": "all", "paths": ["/**"]})];
    routes.extend(filler);
    let (_upstream, gateway) = start_proxy("", routes.into());
    let mut admin = blocked_route("admin", "/Admin/**");
    admin["service"] = "app".into();
    gateway.apply(json!({"routes": [admin]})).await;
    assert_eq!(forwarded_path(&gateway, "/admin").await, 400);
    admin["plugins"] = json!([]);
    gateway.apply(json!({"routes": [admin]})).await;
    assert_eq!(forwarded_path(&gateway, "/admin").await, "/admin");
}

#[tokio::test]
async fn rejects_a_protected_path_with_another_trailing_slash() {
    // The protected path, a request that misses it by a slash, and an unrelated one.
    for (protected, other_form, unrelated) in [
        ("/users", "/users/", "/about/"),
        ("/users", "/users//", "/users/x"),
        ("/users", "/Users/", "/"),
        ("/users", "/users%2F", "/about%2F"),
        ("/users/", "/users", "/about"),
        ("/users/{id}", "/users/7/", "/users/"),
        ("/users/{id}", "/users/7//", "/users//"),
        (r"/{*file:.+\.sql}", "/a/dump.sql/", "/a/dump.txt/"),
        ("~^/users$", "/users/", "/users/x/"),
    ] {
        let mut route = blocked_route("protected", protected);
        route["methods"] = json!(["GET"]);
        let all = json!({"name": "all", "paths": ["/**"], "tags": ["opens:*"]});
        let (_upstream, gateway) = start_proxy("", json!([all, route]));
        let status = forwarded_path(&gateway, other_form).await;
        assert_eq!(status, 400, "{protected} {other_form}");
        assert_eq!(forwarded_path(&gateway, unrelated).await, unrelated);
    }
}

#[tokio::test]
async fn trailing_slash_does_not_affect_public_exceptions() {
    let mut list = blocked_route("list", "/users");
    list["priority"] = 1.into();
    let (_upstream, gateway) = start_proxy(
        "",
        json!([
            {"name": "public", "paths": ["/users/", "/health", "/docs/{page}"], "tags": ["opens:*"]},
            blocked_route("all", "/**"),
            list,
        ]),
    );
    for path in ["/users/", "/health", "/docs/a"] {
        assert_eq!(forwarded_path(&gateway, path).await, path);
    }
}

#[tokio::test]
async fn another_letter_case_does_not_skip_csrf() {
    let (_upstream, gateway) = start_proxy(
        "",
        json!([
            {"name": "all", "paths": ["/**"]},
            {"name": "forms", "paths": ["/forms/**"], "plugins": ["csrf"]},
        ]),
    );
    for (path, status) in [("/forms/x", 403), ("/FORMS/x", 400), ("/OTHER/x", 200)] {
        let head = format!(
            "POST {path} HTTP/1.1\r\nHost: h\r\nSec-Fetch-Site: cross-site\r\nContent-Length: 0\r\n\r\n"
        );
        assert_eq!(
            send_raw(gateway.addr(), head).await.status,
            status,
            "{path}"
        );
    }
}
