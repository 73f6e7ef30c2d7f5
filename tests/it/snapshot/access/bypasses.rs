//! Tests of each kind of authentication bypass, and of intentional setups that resemble one.

use super::*;
use dgate_tests::fixtures::with_fields;

/// Applies `bundle`, and asserts that its warnings and the access report show exactly one bypass,
/// whose example request succeeds without credentials. `expected` has the form
/// `<public route> around <protected route>`. Returns the warning's message.
pub(super) async fn assert_single_bypass(
    fixture: &AccessFixture,
    bundle: Value,
    expected: &str,
) -> String {
    fixture.reset().await;
    let warnings = fixture.set(bundle.clone()).await;
    assert_eq!(
        summarize(&warnings),
        [format!("side_door {expected}")],
        "{bundle}"
    );
    assert_eq!(warnings, fixture.bypasses());
    assert_eq!(
        fixture.send_example(&warnings[0]).await.status,
        200,
        "{}",
        warnings[0]
    );
    warnings[0]["detail"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn explains_each_kind_of_bypass() {
    let fixture = AccessFixture::new();
    let no_fields = || json!({});
    let stripped = || json!({"strip_path": true});

    // A protected route, a public route that bypasses it, and part of the warning.
    let cases = [
        // The public route outranks the protected one by its host or its priority.
        (
            admin(),
            public_route("open", "/**", json!({"hosts": ["wiki.test"]})),
            "its host outranks",
        ),
        (
            admin(),
            public_route(
                "open",
                "/**",
                json!({"hosts": ["*.test"], "methods": ["PURGE"]}),
            ),
            "`PURGE http://any-name.test/admin",
        ),
        (
            admin(),
            public_route("open", "/admin/**", json!({"priority": 1})),
            "its priority outranks",
        ),
        (
            admin(),
            public_route("open", "/{tenant}/users", json!({"priority": 1})),
            "/admin/users`",
        ),
        (
            protected_route("admin", "/**", json!({"hosts": ["a.test"], "priority": -1})),
            public_route("open", "/**", no_fields()),
            "authentication on the service",
        ),
        // Clients outside the list fall through to the public route.
        (
            public_route("admin", "/admin/**", json!({"clients": [OFFICE]})),
            public_route("open", "/**", no_fields()),
            "`ip-restriction`",
        ),
        // The protected pattern was probably meant as a prefix, but leaves out the paths below it.
        (
            protected_route("admin", "/api", no_fields()),
            public_route("open", "/**", no_fields()),
            "to `/api/**`",
        ),
        (
            protected_route("admin", "/api/", no_fields()),
            public_route("open", "/{*rest}", no_fields()),
            "to `/api/**`",
        ),
        (
            protected_route("admin", "/api/*", no_fields()),
            public_route("open", "/api/**", no_fields()),
            "to `/api/**`",
        ),
        (
            protected_route("admin", "/{team}/settings", no_fields()),
            public_route("open", "/**", no_fields()),
            "to `/{team}/settings/**`",
        ),
        // `strip_path` lets the public route reach the protected paths of the upstream.
        (
            admin(),
            public_route("open", "/v1/**", stripped()),
            "`GET http://localhost/v1/admin/x`",
        ),
        (
            protected_route("admin", "/**", no_fields()),
            public_route("open", "/public/**", stripped()),
            "every other path",
        ),
        (
            protected_route("admin", "/panel/**", stripped()),
            public_route("open", "/**", no_fields()),
            "every other path",
        ),
        (
            protected_route("admin", "/a/**", stripped()),
            public_route("open", "/b/**", stripped()),
            "/b/x`",
        ),
        // `upstream_path` does the same.
        (
            admin(),
            public_route("open", "/old/{*rest}", json!({"upstream_path": "/{rest}"})),
            "/old/admin/x`",
        ),
        (
            protected_route("admin", "/users/{id}", no_fields()),
            public_route("open", "/u/{n}", json!({"upstream_path": "/users/{n}"})),
            "/u/x`",
        ),
        (
            protected_route("admin", "/report.html", no_fields()),
            public_route("open", "/{page}", json!({"upstream_path": "/{page}.html"})),
            "/report`",
        ),
        (
            protected_route(
                "admin",
                "/p/**",
                json!({"upstream_path": "/v2{request.path}"}),
            ),
            public_route("open", "/v2/**", no_fields()),
            "/v2/p/x`",
        ),
        // Two host patterns overlap.
        (
            protected_route("admin", "/admin/**", json!({"hosts": ["api.*"]})),
            public_route("open", "/**", json!({"hosts": ["*.test"], "priority": 1})),
            "http://api.any-name.test/",
        ),
    ];
    for (protected, public, expected_text) in cases {
        let detail = assert_single_bypass(
            &fixture,
            json!({"routes": [protected, public]}),
            "open around admin",
        )
        .await;

        // Every message also names the tag that would accept the bypass.
        assert!(
            detail.contains(expected_text) && detail.contains("`opens:admin`"),
            "expected {expected_text}: {detail}"
        );
    }
}

#[tokio::test]
async fn does_not_warn_about_deliberate_setups() {
    let fixture = AccessFixture::new();
    let no_fields = || json!({});
    let everything = || protected_route("all", "/**", no_fields());
    let with_module = json!({"modules": ["gate"]});
    let redirecting =
        json!({"plugins": [plugin("redirect", json!({"location": "/b"}))], "hosts": ["old.test"]});
    let split = plugin(
        "traffic-split",
        json!({"rules": [{"backends": [{"service": "other"}]}]}),
    );
    let mut public_part = public_route("docs", "/**", json!({"hosts": ["a.test"]}));
    public_part["paths"] = json!(["/", "/admin/help/**"]);

    // Pairs of routes in which the public one is a deliberate exception, or reaches nothing
    // protected.
    let cases = [
        // Exceptions to a route that protects everything: by path, method, port or host.
        [
            everything(),
            public_route("health", "/health", json!({"priority": 5})),
        ],
        [
            everything(),
            public_route("hooks", "/webhooks/**", json!({"hosts": ["a.test"]})),
        ],
        [
            everything(),
            public_route("health", "/health", json!({"upstream_path": "/healthz"})),
        ],
        [
            everything(),
            public_route("read", "/**", json!({"methods": ["GET"], "priority": 1})),
        ],
        [
            everything(),
            public_route("inside", "/**", json!({"ports": [8081]})),
        ],
        [
            everything(),
            public_route("www", "/**", json!({"hosts": ["www.test"]})),
        ],
        // Protected parts of a public site: a prefix, a method, a file and a single item. Unlike a
        // plain `/api`, a path with `methods`, a dot or a final parameter is not taken for a prefix.
        [site(), admin()],
        [
            site(),
            protected_route("order", "/orders", json!({"methods": ["POST"]})),
        ],
        [site(), protected_route("login", "/report.pdf", no_fields())],
        [site(), protected_route("one", "/users/{id}", no_fields())],
        // A separate route for some clients.
        [
            site(),
            public_route("office", "/**", json!({"clients": [OFFICE]})),
        ],
        // The paths below the protected one have a public route of their own.
        [
            protected_route("index", "/files", no_fields()),
            public_route("files", "/files/**", no_fields()),
        ],
        // Only reading is public.
        [
            protected_route("write", "/api/**", json!({"strip_path": true})),
            public_route(
                "read",
                "/api/**",
                json!({"strip_path": true, "methods": ["GET"]}),
            ),
        ],
        // The public route is for another host.
        [
            protected_route("api", "/api", json!({"hosts": ["a.test"]})),
            public_route("b", "/**", json!({"hosts": ["b.test"], "strip_path": true})),
        ],
        // The public route has another service.
        [
            protected_route("api", "/api", no_fields()),
            public_route("elsewhere", "/**", json!({"service": "other"})),
        ],
        // A module may check the request.
        [
            protected_route("api", "/api", no_fields()),
            public_route("guarded", "/**", with_module),
        ],
        // A redirect does not reach the upstream.
        [admin(), public_route("old", "/**", redirecting)],
        // The public route names a part of the protected prefix.
        [admin(), public_part],
        // The split sends all requests to another service.
        [
            protected_route("api", "/api", no_fields()),
            public_route("split", "/**", json!({"plugins": [split]})),
        ],
        // Tags accept the bypass.
        [
            admin(),
            public_route(
                "wiki",
                "/**",
                json!({"hosts": ["wiki.test"], "tags": ["opens:admin"]}),
            ),
        ],
        [
            admin(),
            public_route(
                "wiki",
                "/**",
                json!({"hosts": ["wiki.test"], "tags": ["opens:*"]}),
            ),
        ],
    ];
    let other_url = format!("{}/other", fixture.upstream.url());
    let services = json!([{"name": "app", "urls": [fixture.upstream.url()]}, {"name": "other", "urls": [other_url]}]);
    let modules = json!([{"name": "gate", "source": "export function requestModifier() {}"}]);
    for routes in cases {
        fixture.reset().await;
        let warnings = fixture
            .set(json!({"routes": routes, "services": services, "modules": modules}))
            .await;
        assert!(warnings.is_empty(), "{routes:?}: {warnings:?}");
        let bypasses = fixture.bypasses();
        assert!(bypasses.is_empty(), "{routes:?}: {bypasses:?}");
    }
}

#[tokio::test]
async fn finds_bypass_through_equivalent_destination() {
    let fixture = AccessFixture::new();
    let port = fixture.upstream.addr().port();
    let services = json!([
        {"name": "app", "urls": [fixture.upstream.url()]},
        {"name": "alias", "urls": [format!("http://LOCALHOST:{port}/")]},
    ]);
    let folder = tempfile::tempdir().unwrap();
    std::fs::create_dir(folder.path().join("api")).unwrap();
    std::fs::write(folder.path().join("api/x"), "private").unwrap();
    let files = |suffix: &str| {
        plugin(
            "files",
            json!({"root": format!("{}{suffix}", folder.path().display())}),
        )
    };
    let split = plugin(
        "traffic-split",
        json!({"rules": [{"backends": [{"service": "app"}]}]}),
    );
    let modules = json!([
        {"name": "shop", "source": "export function requestHandler() { return 'shop' }"},
        {"name": "log", "source": "export function requestModifier() {}"},
    ]);

    // The fields of the protected route, and those of a public route that reaches the same thing.
    // In each case, `/api` does not cover `/api/x`, so the public `/**` serves it.
    let cases = [
        // Another service with the same endpoint.
        (json!({}), json!({"service": "alias"})),
        // A traffic split to the same service.
        (json!({}), json!({"service": null, "plugins": [split]})),
        // The same service, behind a module that both routes have.
        (json!({"modules": ["log"]}), json!({"modules": ["log"]})),
        // The same request handler.
        (
            json!({"service": null, "modules": ["shop"]}),
            json!({"service": null, "modules": ["shop"]}),
        ),
        // The same folder, under another spelling of its path.
        (
            json!({"service": null, "plugins": ["key-auth", files("")]}),
            json!({"service": null, "plugins": [files("/api/..")]}),
        ),
    ];
    for (mut protected, public) in cases {
        if protected["plugins"].is_null() {
            protected["plugins"] = json!(["key-auth"]);
        }
        let routes = [
            public_route("api", "/api", protected),
            public_route("open", "/**", public),
        ];
        let bundle = json!({"routes": routes, "services": services, "modules": modules});
        assert_single_bypass(&fixture, bundle, "open around api").await;
    }
}

#[tokio::test]
async fn uses_namespace_host_in_example() {
    let fixture = AccessFixture::new();
    let in_shop = || json!({"namespace": "shop"});
    let mut bundle = json!({
        "namespaces": [{"name": "default"}, {"name": "shop"}],
        "services": [{"namespace": "shop", "name": "app", "urls": [fixture.upstream.url()]}],
        "routes": [protected_route("api", "/api", in_shop()), public_route("site", "/**", in_shop())],
    });

    // Without a domain, no request reaches the namespace.
    assert!(fixture.set(bundle.clone()).await.is_empty());

    bundle["domains"] = json!([{"namespace": "shop", "name": "shop", "patterns": ["*.shop.test"]}]);
    let warnings = fixture.set(bundle).await;
    assert_eq!(summarize(&warnings), ["side_door shop/site around api"]);
    assert_eq!(warnings[0]["url"], "http://any-name.shop.test/api/x");
    assert_eq!(fixture.send_example(&warnings[0]).await.status, 200);
}

/// A module with assets and these `asset_fields`, behind the public route `site`. With
/// `protected_path`, the route `secret` protects a part of it.
fn asset_bundle(protected_path: Option<&str>, asset_fields: Value) -> Value {
    let pages = || json!({"service": null, "modules": ["pages"]});
    let files = assets(&["/index.html", "/report.html", "/private/a.txt"]);
    let source = "export default { fetch: () => new Response('', { status: 401 }) }";
    let module =
        json!({"name": "pages", "source": source, "assets": with_fields(files, &asset_fields)});
    let mut routes = vec![public_route("site", "/**", pages())];
    routes.extend(protected_path.map(|path| protected_route("secret", path, pages())));
    json!({"modules": [module], "routes": routes})
}

/// A rule that serves the private assets below `/open`.
const REWRITE_RULE: &str = "/open/* /private/:splat 200";

#[tokio::test]
async fn finds_html_asset_served_without_extension() {
    let fixture = AccessFixture::new();
    let bundle = asset_bundle(Some("/report.html"), json!({}));
    let detail = assert_single_bypass(&fixture, bundle, "site around secret").await;
    assert!(detail.contains("add `/report` to the paths"), "{detail}");

    // Protecting the path that the warning advises leaves no bypass.
    fixture.set(asset_bundle(Some("/report"), json!({}))).await;
    assert!(fixture.bypasses().is_empty());
}

#[tokio::test]
async fn finds_rewrite_rule_that_reaches_protected_assets() {
    let fixture = AccessFixture::new();
    let bundle = asset_bundle(Some("/private/**"), json!({"redirects": REWRITE_RULE}));
    let detail = assert_single_bypass(&fixture, bundle, "site around secret").await;
    assert!(
        detail.contains("/open/a.txt") && detail.contains(REWRITE_RULE),
        "{detail}"
    );
}

#[tokio::test]
async fn finds_rewrite_rule_that_skips_run_worker_first() {
    let fixture = AccessFixture::new();
    let fields = json!({"redirects": REWRITE_RULE, "run_worker_first": ["/private/*"]});
    let bundle = asset_bundle(None, fields);
    // No route is protected here. The module `pages` rejects `/private/*` itself, but the rule
    // serves those files without running it.
    let detail = assert_single_bypass(&fixture, bundle, "site around pages").await;
    assert!(
        detail.contains("add `/open/a.txt` to `run_worker_first`"),
        "{detail}"
    );
}

#[tokio::test]
async fn finds_no_bypass_of_assets_without_rewrite_rule() {
    let fixture = AccessFixture::new();
    let fields = json!({"run_worker_first": ["/private/*"]});
    fixture.set(asset_bundle(Some("/private/**"), fields)).await;
    assert!(fixture.bypasses().is_empty());
}

/// A stream with these fields to the upstream of `app`, in the namespace `db`, which has an
/// `ip-restriction`. The routes are in `default`.
fn stream_bundle(fixture: &AccessFixture, stream_fields: Value, routes: &[Value]) -> Value {
    let tcp = format!("tcp://{}", fixture.upstream.addr());
    let stream = json!({"namespace": "db", "name": "db", "ports": [5432], "service": "db"});
    json!({
        "namespaces": [{"name": "default"}, {"name": "db", "plugins": [office_only()]}],
        "services": [{"name": "app", "urls": [fixture.upstream.url()]}, {"namespace": "db", "name": "db", "urls": [tcp]}],
        "streams": [with_fields(stream, &stream_fields)],
        "routes": routes,
    })
}

#[tokio::test]
async fn finds_stream_that_bypasses_namespace_plugin() {
    let fixture = AccessFixture::new();
    let warnings = fixture.set(stream_bundle(&fixture, json!({}), &[])).await;
    assert_eq!(
        summarize(&warnings),
        ["side_door db/db around ip-restriction"]
    );
    assert_eq!(warnings[0]["url"], "tcp://localhost:5432");
}

#[tokio::test]
async fn finds_stream_that_bypasses_route_of_other_namespace() {
    let fixture = AccessFixture::new();
    fixture.set(stream_bundle(&fixture, json!({}), &[])).await;
    let with_admin = stream_bundle(&fixture, json!({}), &[admin()]);
    assert_eq!(
        summarize(&fixture.set(with_admin).await),
        ["side_door db/db around default/admin"]
    );
}

#[tokio::test]
async fn omits_bypass_of_namespace_that_reader_cannot_see() {
    let fixture = AccessFixture::new();
    fixture
        .set(stream_bundle(&fixture, json!({}), &[admin()]))
        .await;
    let snapshot = fixture.gateway.control().snapshot().load_full();
    let team_summary =
        snapshot.access_summary(&Key::new(Kind::Stream, "db", "db"), &|name| name == "db");

    // The stream bypasses `ip-restriction` in `db`, and the route `admin` in `default`. A reader of
    // `db` gets only one of these warnings.
    assert_eq!(team_summary.unwrap().warnings.len(), 1);
}

#[tokio::test]
async fn client_allowlist_removes_stream_bypass() {
    let fixture = AccessFixture::new();
    fixture
        .set(stream_bundle(&fixture, json!({}), &[admin()]))
        .await;
    let restricted = stream_bundle(&fixture, json!({"clients": [OFFICE]}), &[admin()]);
    assert!(fixture.set(restricted).await.is_empty());
    assert_eq!(fixture.access_level("db"), "address");
    assert!(fixture.bypasses().is_empty());
}

#[tokio::test]
async fn opens_tags_on_stream_suppress_bypass_warnings_but_not_opened_warning() {
    let fixture = AccessFixture::new();
    let restricted = stream_bundle(&fixture, json!({"clients": [OFFICE]}), &[admin()]);
    fixture.set(restricted).await;

    // `::/0` allows every IPv6 client, so the stream becomes public.
    let fields =
        json!({"clients": ["::/0"], "tags": ["opens:ip-restriction", "opens:default/admin"]});
    let warnings = fixture
        .set(stream_bundle(&fixture, fields, &[admin()]))
        .await;
    // The tags accept both `side_door` warnings. `opened` reports that this change has removed the
    // stream's own protection, so it names the stream twice.
    assert_eq!(summarize(&warnings), ["opened db/db around db"]);
}

#[tokio::test]
async fn names_source_object_for_stream_from_kubernetes() {
    let fixture = AccessFixture::new();
    let fields = json!({"clients": ["::/0"], "tags": ["source:TCPRoute/shop/db"]});
    fixture
        .set(stream_bundle(&fixture, fields, &[admin()]))
        .await;
    let detail = fixture.bypasses()[0]["detail"].to_string();
    assert!(detail.contains("TCPRoute `shop/db`"), "{detail}");

    // The stream is generated from that object, so advice to edit its fields or tags would not help.
    assert!(
        !detail.contains("`clients`") && !detail.contains("opens:"),
        "{detail}"
    );
}

#[tokio::test]
async fn finds_bypass_through_only_host_with_optional_client_certificate() {
    let fixture = AccessFixture::new();
    let port = fixture.gateway.addr().port();
    let mut optional = mtls();
    optional["required"] = false.into();
    let bundle = json!({
        "domains": [
            {"name": "partners", "patterns": ["*.p.test"], "ports": [port], "mtls": mtls()},
            {"name": "www", "patterns": ["www.p.test"], "ports": [port], "mtls": optional},
        ],
        "routes": [
            protected_route("admin", "/admin/**", json!({"hosts": ["*.p.test"], "ports": [port]})),
            public_route("open", "/**", json!({"hosts": ["*.p.test"], "ports": [port], "priority": 1})),
        ],
    });
    let detail = assert_single_bypass(&fixture, bundle, "open around admin").await;
    // All other hosts require a client certificate, so only this one admits anonymous clients.
    assert!(detail.contains("www.p.test"), "{detail}");
}

#[tokio::test]
async fn advises_a_filter_for_a_route_from_kubernetes() {
    let fixture = AccessFixture::new();
    let fields = json!({"priority": 1, "tags": ["source:HTTPRoute/shop/site"]});
    let routes = [admin(), public_route("open", "/admin/**", fields)];
    fixture.set_routes(json!(routes)).await;
    let detail = fixture.bypasses()[0]["detail"].to_string();
    assert!(detail.contains("HTTPRoute `shop/site`"), "{detail}");
    assert!(detail.contains("with a Filter"), "{detail}");
    assert!(!detail.contains("opens:"), "{detail}");
}
