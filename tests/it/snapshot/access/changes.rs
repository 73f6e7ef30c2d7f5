//! Tests of the access warnings that a change to any kind of resource can produce.

use super::*;

/// Applies `before` and then `after`, and returns a summary of the second change's warnings. Also
/// checks that each warning's example request works, and that repeating the change gives no
/// warning.
pub(super) async fn verified_warnings(
    fixture: &AccessFixture,
    before: Value,
    after: Value,
) -> Vec<String> {
    fixture.set(before).await;
    let warnings = fixture.set(after.clone()).await;
    for warning in warnings.iter().filter(|warning| warning["url"].is_string()) {
        assert_eq!(fixture.send_example(warning).await.status, 200, "{warning}");
    }
    assert!(fixture.set(after).await.is_empty());
    summarize(&warnings)
}

#[tokio::test]
async fn warns_when_removing_auth() {
    let fixture = AccessFixture::new();
    let no_fields = || json!({});
    let mut two_hosts = admin();
    two_hosts["hosts"] = json!(["a.test", "b.test"]);

    // The routes before and after the change, and its warning.
    let cases = [
        // The protected route is deleted.
        (
            vec![site(), admin()],
            vec![site()],
            "opened site around admin",
        ),
        // It loses its authentication.
        (
            vec![admin()],
            vec![public_route("admin", "/admin/**", no_fields())],
            "opened admin around admin",
        ),
        // A public route replaces it.
        (
            vec![admin()],
            vec![public_route("staff", "/admin/**", no_fields())],
            "opened staff around admin",
        ),
        // A public route takes over one of its paths.
        (
            vec![admin()],
            vec![admin(), public_route("help", "/admin/help", no_fields())],
            "opened help around admin",
        ),
        // It is narrowed to a longer prefix.
        (
            vec![site(), admin()],
            vec![
                site(),
                protected_route("admin", "/admin/users/**", no_fields()),
            ],
            "opened site around admin",
        ),
        // It is narrowed to one method.
        (
            vec![site(), admin()],
            vec![
                site(),
                protected_route("admin", "/admin/**", json!({"methods": ["GET"]})),
            ],
            "opened site around admin",
        ),
        // It loses a host.
        (
            vec![site(), two_hosts],
            vec![
                site(),
                protected_route("admin", "/admin/**", json!({"hosts": ["a.test"]})),
            ],
            "opened site around admin",
        ),
        // Its prefix becomes an exact path.
        (
            vec![site(), admin()],
            vec![site(), protected_route("admin", "/admin", no_fields())],
            "side_door site around admin",
        ),
    ];
    for (before, after, expected) in cases {
        let warnings = verified_warnings(
            &fixture,
            json!({"routes": before}),
            json!({"routes": after}),
        )
        .await;
        assert_eq!(warnings, [expected], "{after:?}");
    }
}

#[tokio::test]
async fn omits_example_url_when_no_matching_request_can_be_generated() {
    let fixture = AccessFixture::new();
    // No ASCII value matches this expression.
    let fields = || json!({"headers": {"x-beta": r"/^[\x{100}-\x{200}]$/"}});
    fixture
        .set_routes(json!([protected_route("beta", "/**", fields())]))
        .await;
    let warnings = fixture
        .set_routes(json!([public_route("beta", "/**", fields())]))
        .await;
    assert_eq!(summarize(&warnings), ["opened beta around beta"]);
    assert_eq!(warnings[0].get("url"), Some(&Value::Null));
}

#[tokio::test]
async fn warns_when_deleted_route_uncovers_bypass() {
    let fixture = AccessFixture::new();
    let wiki = public_route("wiki", "/**", json!({"hosts": ["wiki.test"]}));
    // `wiki` outranks `admin` by its host, but `cover` protects the same paths on that host.
    let cover = protected_route("cover", "/admin/**", json!({"hosts": ["wiki.test"]}));
    let before = json!({"routes": [admin(), wiki, cover]});
    let warnings = verified_warnings(&fixture, before, json!({"routes": [admin(), wiki]})).await;
    assert_eq!(
        warnings,
        ["opened wiki around cover", "side_door wiki around admin"]
    );
}

#[tokio::test]
async fn warns_when_other_resource_makes_route_public() {
    let fixture = AccessFixture::new();
    let url = fixture.upstream.url();
    let routes = [site()];
    let for_staff = [public_route(
        "site",
        "/**",
        json!({"plugins": [optional_auth(), staff_only()]}),
    )];
    let domain = |name: &str, mtls: Value| {
        let mut domain = json!({"name": name, "patterns": [format!("{name}.test")]});
        if !mtls.is_null() {
            domain["mtls"] = mtls;
        }
        domain
    };
    let partners = domain("partners", mtls());

    // The resources before and after the change. The route itself stays the same.
    let cases = [
        // The service loses its authentication.
        (
            json!({"services": [{"name": "app", "urls": [url], "plugins": ["key-auth"]}], "routes": routes}),
            json!({"routes": routes}),
        ),
        // The namespace loses its allowlist.
        (
            json!({"namespaces": [{"name": "default", "plugins": [office_only()]}], "routes": routes}),
            json!({"routes": routes}),
        ),
        // The anonymous consumer joins the allowed group.
        (
            json!({"routes": for_staff}),
            json!({"routes": for_staff, "consumers": [{"name": "guest", "groups": ["staff"]}]}),
        ),
        // The domain that requires a certificate is deleted.
        (
            json!({"domains": [partners], "routes": routes}),
            json!({"routes": routes}),
        ),
        // A second domain requires no certificate.
        (
            json!({"domains": [partners], "routes": routes}),
            json!({"domains": [partners, domain("www", Value::Null)], "routes": routes}),
        ),
    ];
    for (before, after) in cases {
        let warnings = verified_warnings(&fixture, before.clone(), after).await;
        assert_eq!(warnings, ["opened site around site"], "{before}");
    }
}

#[tokio::test]
async fn warns_when_service_url_creates_bypass() {
    let fixture = AccessFixture::new();
    let bundle = |blog_url: String| {
        json!({
            "services": [{"name": "app", "urls": [fixture.upstream.url()]}, {"name": "blog", "urls": [blog_url]}],
            "routes": [admin(), public_route("blog", "/blog/**", json!({"service": "blog", "strip_path": true}))],
        })
    };
    let warnings = verified_warnings(
        &fixture,
        // `blog` moves from an unrelated endpoint to the endpoint of `app`.
        bundle("http://127.0.0.1:1".into()),
        bundle(fixture.upstream.url()),
    )
    .await;
    assert_eq!(warnings, ["side_door blog around admin"]);
}

#[tokio::test]
async fn warns_when_host_moves_to_other_namespace() {
    let fixture = AccessFixture::new();
    let url = fixture.upstream.url();
    let after = json!({
        "namespaces": [{"name": "default"}, {"name": "shop"}],
        "services": [{"name": "app", "urls": [url]}, {"namespace": "shop", "name": "app", "urls": [url]}],
        "routes": [site(), protected_route("cart", "/**", json!({"namespace": "shop"}))],
    });
    let mut before = after.clone();
    before["domains"] = json!([{"namespace": "shop", "name": "shop", "patterns": ["shop.test"]}]);

    // Without the domain, requests for `shop.test` reach the public `site` in `default`.
    assert_eq!(
        verified_warnings(&fixture, before, after).await,
        ["opened site around shop/cart"]
    );
}

#[tokio::test]
async fn does_not_repeat_known_bypass() {
    let fixture = AccessFixture::new();
    let api = protected_route("api", "/api", json!({}));
    let before = json!({"routes": [site(), api]});
    let after = json!({"routes": [public_route("site", "/**", json!({"tags": ["web"]})), api]});
    assert!(verified_warnings(&fixture, before, after).await.is_empty());
    assert_eq!(
        summarize(&fixture.bypasses()),
        ["side_door site around api"]
    );
}

#[tokio::test]
async fn summarizes_warnings_after_first_hundred() {
    let fixture = AccessFixture::new();
    // `site` bypasses each of these routes, because their patterns leave out the paths below them.
    let protected_routes =
        (0..130).map(|n| protected_route(&format!("r{n}"), &format!("/r{n}"), json!({})));
    let routes: Vec<_> = protected_routes.chain([site()]).collect();
    let reply = fixture.try_set(json!({"routes": routes})).await;
    assert_eq!(access_warnings(&reply).len(), 100);
    assert!(reply.text().contains("not listed (30 more)"));
    assert_eq!(fixture.bypasses().len(), 130);
}

#[tokio::test]
async fn stops_counting_routes_that_lose_requests_to_one_route() {
    let fixture = AccessFixture::new();
    let tenant = |n: usize| {
        let fields = json!({"headers": {"x-tenant": format!("t{n}")}});
        protected_route(&format!("r{n}"), "/**", fields)
    };
    let mut routes: Vec<_> = (0..130).map(tenant).collect();
    fixture.set(json!({"routes": routes})).await;
    routes.push(public_route("health", "/health", json!({})));
    let reply = fixture.try_set(json!({"routes": routes})).await;
    assert_eq!(access_warnings(&reply).len(), 100);
    assert!(reply.text().contains("not listed (at least 1 more)"));
}

/// The route `block`, which responds with 403 to every request.
fn block(path: &str) -> Value {
    let plugins = [plugin("mock", json!({"status": 403}))];
    public_route("block", path, json!({"service": null, "plugins": plugins}))
}

#[tokio::test]
async fn warns_when_blocking_route_stops_applying() {
    let fixture = AccessFixture::new();
    let blocked = json!({"routes": [site(), block("/admin/**")]});
    let for_a_host = public_route("site", "/**", json!({"hosts": ["a.test"]}));

    // The blocking route is deleted, or `site` outranks it by its host.
    for after in [vec![site()], vec![for_a_host, block("/admin/**")]] {
        let warnings = verified_warnings(&fixture, blocked.clone(), json!({"routes": after})).await;
        assert_eq!(warnings, ["opened site around block"], "{after:?}");
    }
}

#[tokio::test]
async fn does_not_warn_about_exception_to_route_that_blocks_everything() {
    let fixture = AccessFixture::new();
    let added = json!({"routes": [block("/**"), public_route("docs", "/docs/**", json!({}))]});
    assert!(
        verified_warnings(&fixture, json!({"routes": [block("/**")]}), added)
            .await
            .is_empty()
    );
}

#[tokio::test]
async fn does_not_warn_when_maintenance_page_ends() {
    let plugins = [plugin("mock", json!({"status": 503}))];
    let page = public_route(
        "page",
        "/**",
        json!({"service": null, "priority": 1, "plugins": plugins}),
    );
    let before = json!({"routes": [site(), page]});
    let warnings =
        verified_warnings(&AccessFixture::new(), before, json!({"routes": [site()]})).await;
    assert!(warnings.is_empty(), "{warnings:?}");
}

#[tokio::test]
async fn warns_when_route_is_slightly_narrowed() {
    let fixture = AccessFixture::new();
    // A prefix becomes a list of the usual depths and methods.
    let fixed_depths = json!({"paths": ["/admin", "/admin/{a}", "/admin/{a}/{b}"], "methods": ["GET", "POST", "PUT", "PATCH", "DELETE"]});
    let warnings = verified_warnings(
        &fixture,
        json!({"routes": [site(), admin()]}),
        json!({"routes": [site(), protected_route("admin", "/", fixed_depths)]}),
    )
    .await;
    assert_eq!(warnings, ["opened site around admin"]);
}

#[tokio::test]
async fn path_stays_protected_when_its_trailing_slash_is_no_longer_ignored() {
    let fixture = AccessFixture::new();
    let routes = |fields| json!([site(), protected_route("admin", "/a.json", fields)]);
    fixture
        .set_routes(routes(json!({"trailing_slash": "ignore"})))
        .await;
    let warnings = fixture.set_routes(routes(json!({}))).await;
    assert!(warnings.is_empty(), "{warnings:?}");
    assert_eq!(fixture.status_with("/a.json/", "").await, 400);
}

#[tokio::test]
async fn warns_when_deleted_regex_uncovers_bypass() {
    let fixture = AccessFixture::new();
    let api = protected_route("api", "/api", json!({}));
    let before = json!({"routes": [site(), api, protected_route("below", "~^/api/.*", json!({}))]});
    let warnings = verified_warnings(&fixture, before, json!({"routes": [site(), api]})).await;
    assert_eq!(
        warnings,
        ["opened site around below", "side_door site around api"]
    );
}

#[tokio::test]
async fn warns_when_wildcard_domain_is_removed() {
    let fixture = AccessFixture::new();
    let url = fixture.upstream.url();
    let after = json!({
        "namespaces": [{"name": "default"}, {"name": "shop"}],
        "services": [{"name": "app", "urls": [url]}, {"namespace": "shop", "name": "app", "urls": [url]}],
        "routes": [site(), protected_route("cart", "/**", json!({"namespace": "shop", "hosts": ["eu.shop.test"]}))],
    });
    let mut before = after.clone();
    before["domains"] = json!([{"namespace": "shop", "name": "shop", "patterns": ["*.shop.test"]}]);

    // Without the domain, requests for `eu.shop.test` reach the public `site` in `default`.
    assert_eq!(
        verified_warnings(&fixture, before, after).await,
        ["opened site around shop/cart"]
    );
}

#[tokio::test]
async fn finds_rewrite_bypass_whichever_route_is_added_first() {
    let fixture = AccessFixture::new();
    let rewrite_on_host = |host: &str, path: &str| json!({"hosts": [host], "upstream_path": path});
    let pairs = [
        // Only the public route changes the path.
        (
            admin(),
            public_route(
                "open",
                "/v1/**",
                json!({"strip_path": true, "hosts": ["a.test"]}),
            ),
        ),
        // Only the protected route changes it.
        (
            protected_route(
                "admin",
                "/p/{*rest}",
                rewrite_on_host("a.test", "/v2/admin/{rest}"),
            ),
            public_route("open", "/v2/**", json!({})),
        ),
        // Both change it, and their hosts differ in case.
        (
            protected_route(
                "admin",
                "/p/{*rest}",
                rewrite_on_host("A.test", "/v2/admin/{rest}"),
            ),
            public_route(
                "open",
                "/q/{*rest}",
                rewrite_on_host("a.test", "/v2/{rest}"),
            ),
        ),
        // The protected route changes it, for a host pattern that includes the public host.
        (
            protected_route(
                "admin",
                "/p/**",
                rewrite_on_host("*.test", "/v2{request.path}"),
            ),
            public_route("open", "/v2/p/**", json!({"hosts": ["a.test"]})),
        ),
    ];
    for (protected, public) in pairs {
        for first in [&protected, &public] {
            fixture.reset().await;
            let warnings = verified_warnings(
                &fixture,
                json!({"routes": [first]}),
                json!({"routes": [protected, public]}),
            )
            .await;
            assert_eq!(warnings, ["side_door open around admin"], "{first}");
            assert_eq!(summarize(&fixture.bypasses()), warnings);
        }
    }
}
