//! Tests of what the access audit, the warnings of changes and `explain` say about `require_auth`.
//!
//! A warning is summarized as `CODE ROUTE around PROTECTION`. With `opened`, a request that was
//! rejected before the change now passes. With `side_door`, a public route reaches a protected
//! path. `site()` is a public route for `/**`, and `admin()` protects `/admin/**` with `key-auth`.

use super::super::bypasses::assert_single_bypass;
use super::super::changes::verified_warnings;
use super::*;

/// Public routes named `public`, each of which reaches `/admin` of the service.
fn bypass_routes() -> [Value; 4] {
    [
        public_route("public", "/**", json!({"hosts": ["a.test"]})),
        public_route("public", "/v1/**", json!({"strip_path": true})),
        public_route("public", "/v1/{*rest}", json!({"upstream_path": "/{rest}"})),
        public_route("public", r"~\.css$", json!({})),
    ]
}

#[tokio::test]
async fn reports_require_auth_instead_of_blocked_bypass() {
    let fixture = AccessFixture::new();
    for bypass_route in bypass_routes() {
        let bundle = fixture.with_require_auth(json!(["/admin"]), json!([admin(), bypass_route]));
        fixture.reset().await;
        let reply = fixture.try_set(bundle).await;

        // Every warning has a `detail`, so the change gets no warning of any kind.
        assert!(
            access_warnings(&reply).is_empty() && !reply.text().contains("detail"),
            "{bypass_route}: {}",
            reply.text()
        );
        assert!(fixture.bypasses().is_empty(), "{bypass_route}");
        assert_eq!(
            fixture.report_row("public")["require_auth"],
            json!(["/admin"])
        );
    }
}

#[tokio::test]
async fn warns_about_bypass_when_require_auth_is_removed() {
    let fixture = AccessFixture::new();
    for bypass_route in bypass_routes() {
        let routes = json!([admin(), bypass_route]);
        fixture
            .set(fixture.with_require_auth(json!(["/admin"]), routes.clone()))
            .await;
        assert_eq!(
            summarize(&fixture.set_routes(routes).await),
            [
                "opened public around public",
                "side_door public around admin"
            ],
            "{bypass_route}"
        );
    }
}

#[tokio::test]
async fn warns_when_narrowing_exposes_request() {
    let fixture = AccessFixture::new();

    // `require_auth` before and after the change, the routes, and whether the change gets a
    // warning.
    for (before, after, routes, is_opened) in [
        (json!(true), json!(false), json!([site()]), true),
        (json!(true), json!(["/admin"]), json!([site()]), true),
        (json!(["/a", "/b"]), json!(["/a"]), json!([site()]), true),
        (json!(["/a"]), json!(["/a/b"]), json!([site()]), true),
        (
            json!(["/admin"]),
            json!(false),
            json!([site(), admin()]),
            true,
        ),
        // The new prefix is wider, because prefixes ignore case.
        (json!(["/a/b"]), json!(["/A/**"]), json!([site()]), false),
        // The only route has authentication of its own.
        (json!(true), json!(false), json!([admin()]), false),
    ] {
        let context = format!("from {before} to {after}");
        let warnings = verified_warnings(
            &fixture,
            fixture.with_require_auth(before, routes.clone()),
            fixture.with_require_auth(after, routes),
        )
        .await;
        assert_eq!(
            warnings,
            Vec::from_iter(is_opened.then_some("opened site around site")),
            "{context}"
        );
    }
}

#[tokio::test]
async fn reports_other_service_with_same_url_as_bypass() {
    let fixture = AccessFixture::new();
    let bypass_route = public_route(
        "public",
        "/v1/**",
        json!({"service": "alias", "strip_path": true}),
    );
    let mut bundle = fixture.with_require_auth(json!(["/admin"]), json!([bypass_route]));
    add_service(
        &mut bundle,
        json!({"name": "alias", "urls": [fixture.upstream.url()]}),
    );
    assert_single_bypass(&fixture, bundle.clone(), "public around app").await;

    // The bypass disappears when `alias` has the same setting.
    bundle["services"][1]["require_auth"] = json!(["/admin"]);
    fixture.set(bundle).await;
    assert!(fixture.bypasses().is_empty());
}

/// Explains a request for `/Admin`, which the prefix `/admin` covers despite its case.
async fn explain_admin_request(fixture: &AccessFixture) -> Value {
    let request = json!({"url": "http://localhost/Admin"});
    let reply = fixture
        .gateway
        .admin("POST", "/api/v1/explain", Some(request));
    reply.await.json()
}

#[tokio::test]
async fn counts_require_auth_in_access_level_only_for_all_paths() {
    let fixture = AccessFixture::new();
    let with_auth = site_with(json!([optional_auth()]));

    // `require_auth`, the route and its level. No client can authenticate on `site()`.
    for (setting, route, access) in [
        (json!(true), &with_auth, "login"),
        (json!(true), &site(), "nobody"),
        (json!(["/admin"]), &with_auth, "everyone"),
        (json!(["/admin"]), &site(), "everyone"),
    ] {
        let bundle = fixture.with_require_auth(setting, json!([route]));
        fixture.set(bundle.clone()).await;
        assert_eq!(fixture.access_level("site"), access, "{bundle}");
    }
}

#[tokio::test]
async fn explain_notes_require_auth_on_route_that_can_authenticate() {
    let fixture = AccessFixture::new();
    for setting in [json!(true), json!(["/admin"])] {
        let routes = json!([site_with(json!([optional_auth()]))]);
        fixture
            .set(fixture.with_require_auth(setting, routes))
            .await;
        let report = explain_admin_request(&fixture).await;
        assert_eq!(report["outcome"], "proxy", "{report}");
        assert!(
            report["notes"].to_string().contains("require_auth"),
            "{report}"
        );
    }
}

#[tokio::test]
async fn explain_predicts_403_on_route_that_cannot_authenticate() {
    let fixture = AccessFixture::new();
    for setting in [json!(true), json!(["/admin"])] {
        fixture
            .set(fixture.with_require_auth(setting, json!([site()])))
            .await;
        let report = explain_admin_request(&fixture).await;
        assert_eq!(report["response"]["status"], 403, "{report}");
    }
}

#[tokio::test]
async fn warns_about_route_that_cannot_authenticate() {
    let fixture = AccessFixture::new();
    for setting in [json!(true), json!(["/admin"])] {
        let routes = json!([site_with(json!([optional_auth()]))]);
        fixture
            .set(fixture.with_require_auth(setting.clone(), routes))
            .await;

        // The route loses its authentication. That exposes nothing, so the warning is neither
        // `opened` nor `side_door`.
        let reply = fixture
            .try_set(fixture.with_require_auth(setting, json!([site()])))
            .await;
        assert!(
            access_warnings(&reply).is_empty() && reply.text().contains("has no authentication"),
            "{}",
            reply.text()
        );
    }
}

/// Forwards `/shop/x` as `/x`.
fn stripping_route() -> Value {
    public_route("public", "/shop/**", json!({"strip_path": true}))
}

/// Forwards `/shop/x` as `/v2/x`.
fn rewriting_route() -> Value {
    public_route(
        "public",
        "/shop/{*rest}",
        json!({"upstream_path": "/v2/{rest}"}),
    )
}

#[tokio::test]
async fn prefix_as_the_client_sends_it_is_a_bypass() {
    let fixture = AccessFixture::new();
    let fallback = public_route("public", "/**", json!({"upstream_path": "/index.html"}));
    let one_page = public_route("public", "/shop/admin", json!({"upstream_path": "/admin"}));
    let to_rest = json!({"upstream_path": "/{rest}"});
    let regex = public_route("public", "~^/shop/(?<rest>.*)", to_rest.clone());
    let tenants = public_route("public", "/{tenant}/{*rest}", to_rest);
    let nested = public_route(
        "public",
        "/**",
        json!({"upstream_path": "/v2{request.path}"}),
    );

    // A prefix applies to the forwarded path, so `/shop/admin` is a mistake for `/admin`.
    for (route, prefixes, is_bypass) in [
        (stripping_route(), json!(["/admin"]), false),
        (stripping_route(), json!(["/shop/admin"]), true),
        (stripping_route(), json!(["/shop/**"]), true),
        (stripping_route(), json!(["/shop/admin", "/admin"]), false),
        (rewriting_route(), json!(["/v2/admin/**"]), false),
        (rewriting_route(), json!(["/v1/admin"]), false),
        (rewriting_route(), json!(["/shop/admin"]), true),
        (one_page, json!(["/shop/admin"]), true),
        (fallback, json!(["/admin"]), false),
        (regex, json!(["/shop/admin"]), true),
        (tenants, json!(["/admin"]), false),
        (nested, json!(["/admin"]), true),
    ] {
        fixture.reset().await;
        let bundle = fixture.with_require_auth(prefixes, json!([route]));
        let warnings = fixture.set(bundle.clone()).await;
        let expected = Vec::from_iter(is_bypass.then_some("side_door public around app"));
        assert_eq!(summarize(&warnings), expected, "{bundle}");
        for warning in &warnings {
            assert_eq!(fixture.send_example(warning).await.status, 200);
        }
    }
}

#[tokio::test]
async fn reports_protected_paths_as_clients_send_them() {
    let fixture = AccessFixture::new();

    // The route, the prefix in `require_auth`, and the client's path that maps to it, if any.
    for (route, prefix, protected) in [
        (stripping_route(), "/admin", Some("/shop/admin")),
        (stripping_route(), "/shop/admin", Some("/shop/shop/admin")),
        (rewriting_route(), "/v2/admin/**", Some("/shop/admin")),
        (rewriting_route(), "/v1/admin", None),
    ] {
        fixture
            .set(fixture.with_require_auth(json!([prefix]), json!([route])))
            .await;
        assert_eq!(
            fixture.report_row("public")["protected_paths"],
            json!(Vec::from_iter(protected)),
            "{prefix}"
        );
        // The gateway rejects the reported path, because no client can authenticate on this route.
        if let Some(path) = protected {
            assert_eq!(fixture.status_of(path).await, 403, "{path}");
        }
    }
}
