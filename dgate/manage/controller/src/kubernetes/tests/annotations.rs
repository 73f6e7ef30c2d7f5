//! Tests the translation of ingress-nginx annotations.

use super::fixture::Fixture;
use dgate_tests::upstream::RawUpstream;

/// Basic credentials for `ann:first` and `ann:second`, followed by their htpasswd entries.
pub(super) const FIRST: &str = "Authorization: Basic YW5uOmZpcnN0";
pub(super) const SECOND: &str = "Authorization: Basic YW5uOnNlY29uZA==";
pub(super) const FIRST_LINE: &str = "ann:{SHA}4JlqN8E9RMOwYHSTnUP6N1m9MsE=";
const SECOND_HASH: &str = "{SHA}NS94KaI4SwAcwSsMJhPHVkVKH2o=";

#[tokio::test]
async fn rewrite_target_replaces_the_whole_path() {
    let mut fixture = Fixture::new().await;
    let cases = [
        ("/$2", "/shop(/|$)(.*)", "/SHOP/a%20b?x=1", "a /a%20b?x=1"),
        ("/", "/shop", "/shop/cart", "a /"),
        (
            "/v2/$1/$3",
            "/(?:old|new)/([a-z(]+)",
            "/old/users",
            "a /v2/users/",
        ),
        ("/$2/${1}x", r"/(?P<first>\d+)\((\w+)", "/7(b", "a /b/7x"),
        (
            "/index.php?page=$1",
            "/wiki/(.*)",
            "/wiki/start?x=1",
            "a /index.php?x=1&page=start",
        ),
        ("/plain?", "/drop", "/drop?x=1", "a /plain"),
        (
            "https://new.test/$1",
            "/original",
            "/original/other",
            "302 https://new.test/",
        ),
        ("/$geoip_city", "/odd", "/odd", "500"),
    ];
    for (target, path, request, outcome) in cases {
        fixture.nginx(
            "web",
            &format!("{{rewrite-target: '{target}'}}"),
            &[&format!("Other {path} a")],
        );
        fixture.expect(&[(request, outcome)]).await;
    }
}

#[tokio::test]
async fn a_regex_on_the_same_host_preserves_exact_paths_and_authentication() {
    let mut fixture = Fixture::new().await;
    fixture.secret("users", &[("auth", FIRST_LINE)]);
    fixture.nginx("assets", "{}", &["Exact /assets b"]);
    fixture.nginx(
        "admin",
        "{auth-type: basic, auth-secret: users}",
        &["Prefix /admin c"],
    );
    fixture.expect(&[("/ADMIN", "404")]).await;
    fixture.nginx("all", "{rewrite-target: /$1}", &["Other /(.*) a"]);
    fixture
        .expect(&[
            ("/assets", "b /assets"),
            ("/assets/x", "a"),
            ("/ADMIN/x", "401"),
            ("/administer", "401"),
        ])
        .await;
}

#[tokio::test]
async fn an_unsupported_lookahead_never_exposes_protected_paths() {
    let mut fixture = Fixture::new().await;
    fixture.nginx("site", "{}", &["Prefix / a"]);
    fixture.nginx(
        "open",
        "{use-regex: 'true'}",
        &["Other /public/(?!session).* b"],
    );
    fixture.nginx(
        "shut",
        "{use-regex: 'true', whitelist-source-range: 10.0.0.0/8}",
        &["Other /private/(?!health).* b"],
    );
    fixture
        .expect(&[("/public/x", "a"), ("/private/x", "500"), ("/else", "a")])
        .await;
    fixture.assert_warning("Ingress open", "look-around");
    fixture.nginx(
        "shut",
        "{use-regex: 'true', enable-cors: 'true'}",
        &["Other /(?!api).* b"],
    );
    fixture.expect(&[("/api", "a")]).await;
    fixture.nginx(
        "shut",
        "{use-regex: 'true', whitelist-source-range: 10.0.0.0/8}",
        &["Other /adm(?!x)|/secret b"],
    );
    fixture.expect(&[("/secret", "500")]).await;
}

#[tokio::test]
async fn a_host_with_tls_redirects_even_without_a_secret() {
    let mut fixture = Fixture::new().await;
    fixture.ingress(
        "site",
        "{}",
        &["Prefix / a"],
        "{ingressClassName: nginx, host: app.test, tls: [{hosts: [app.test]}]}",
    );
    fixture.nginx("beside", "{}", &["Prefix /beside b"]);
    fixture.nginx("plain", "{ssl-redirect: 'false'}", &["Prefix /plain b"]);
    fixture.nginx(
        "solver",
        "{}",
        &["Exact /.well-known/acme-challenge/token c"],
    );
    let table = [
        ("/x?y=1", "308 https://app.test/x?y=1"),
        ("/x | X-Forwarded-Proto: https", "308"),
        ("/beside", "308"),
        ("/plain", "b"),
        ("/.well-known/acme-challenge/token", "c"),
    ];
    fixture.expect(&table).await;
    fixture.delete("Ingress site");
    fixture.expect(&[("/beside", "b")]).await;
}

#[tokio::test]
async fn redirects_need_no_backend() {
    let mut fixture = Fixture::new().await;
    fixture.nginx(
        "moved",
        "{permanent-redirect: 'https://new.test$request_uri', permanent-redirect-code: '308'}",
        &["Prefix /old none"],
    );
    fixture.nginx("root", "{app-root: /start}", &["Prefix /start a"]);
    fixture
        .expect(&[
            ("/old/x?y=1", "308 https://new.test/old/x?y=1"),
            ("/", "302 /start"),
            ("/start", "a"),
        ])
        .await;
}

#[tokio::test]
async fn unsupported_restrictions_fail_closed_and_name_the_annotation() {
    let mut fixture = Fixture::new().await;
    fixture.nginx("site", "{}", &["Prefix / a"]);
    let cases = [
        ("{stream-snippet: 'deny all;'}", "stream-snippet"),
        ("{auth-type: digest, auth-secret: users}", "auth-type"),
        (
            "{auth-type: basic, auth-secret: missing}",
            "Secret shop/missing does not exist",
        ),
        ("{auth-type: basic, auth-secret: blog/users}", "auth-secret"),
        ("{auth-url: 'http://$http_x_target/'}", "auth-url"),
        ("{enable-modsecurity: 'true'}", "enable-modsecurity"),
        ("{whitelist-source-range: ','}", "whitelist-source-range"),
        ("{whitelist-source-range: office}", "office"),
        (
            "{configuration-snippet: 'add_header A b; deny all;'}",
            "`deny`",
        ),
        (
            "{configuration-snippet: 'add_header A b#; deny all;'}",
            "`deny`",
        ),
        (
            "{configuration-snippet: 'if ($a) { add_header A b; }'}",
            "`if`",
        ),
        (
            "{auth-url: 'http://login', auth-snippet: 'return 403;'}",
            "auth-snippet",
        ),
        ("{auth-url: login}", "auth-url"),
        ("{auth-tls-verify-client: 'on'}", "auth-tls-secret"),
        ("{proxy-ssl-verify: 'on'}", "proxy-ssl-secret"),
        ("{limit-rps: many}", "limit-rps"),
        ("{backend-protocol: FCGI}", "backend-protocol"),
        ("{canary: yes please}", "canary"),
        (
            "{alb.ingress.kubernetes.io/inbound-cidrs: 10.0.0.0/8}",
            "inbound-cidrs",
        ),
        ("{dgate.io/filter: login}", "dgate.io/filter"),
        (
            "{traefik.ingress.kubernetes.io/router.middlewares: login}",
            "router.middlewares",
        ),
    ];
    for (annotations, cause) in cases {
        fixture.ingress(
            "admin",
            annotations,
            &["Prefix /admin b"],
            "{ingressClassName: dgate, host: app.test}",
        );
        fixture.expect(&[("/admin/x", "500"), ("/", "a")]).await;
        fixture.assert_warning("Ingress admin", cause);
    }
}

#[tokio::test]
async fn harmless_annotations_only_warn() {
    let mut fixture = Fixture::new().await;
    let annotations = "{proxy-buffer-size: 8k, proxy-read-timeout: 60s, enable-modsecurity: 'false', configuration-snippet: ''}";
    fixture.nginx("web", annotations, &["Prefix / a"]);
    fixture.expect(&[("/", "a")]).await;
    fixture.assert_warning("Ingress web", "proxy-buffer-size");
    fixture.assert_warning("Ingress web", "proxy-read-timeout");
    assert_eq!(fixture.warnings("Ingress web").lines().count(), 2);
}

#[tokio::test]
async fn a_wrong_value_that_restricts_nothing_only_warns() {
    let mut fixture = Fixture::new().await;
    for (name, value) in [
        ("proxy-body-size", "100Mi"),
        ("ssl-redirect", "no"),
        ("permanent-redirect", "new.test"),
        ("backend-protocol", "WS"),
        ("cors-max-age", "1h"),
        ("cors-allow-origin", "https://a.test/page"),
        ("cors-allow-methods", "GET POST"),
        ("cors-allow-headers", "A;B"),
        ("limit-burst-multiplier", "1.5"),
        ("limit-whitelist", "office"),
        ("session-cookie-name", "a b"),
        ("session-cookie-max-age", "2d"),
        ("session-cookie-samesite", "yes"),
        ("session-cookie-path", "shop"),
        ("default-backend", "missing"),
        ("custom-headers", "missing"),
        ("server-alias", "~^www"),
        ("auth-cache-key", "$remote_user"),
        ("auth-keepalive", "10"),
    ] {
        let annotations = format!("{{enable-cors: 'true', affinity: cookie, {name}: '{value}'}}");
        fixture.nginx("web", &annotations, &["Prefix / a"]);
        fixture.expect(&[("/", "a")]).await;
        fixture.assert_warning("Ingress web", name);
    }
}

#[tokio::test]
async fn two_ingresses_give_one_user_different_passwords() {
    let mut fixture = Fixture::new().await;
    fixture.secret("file", &[("auth", FIRST_LINE)]);
    fixture.secret("map", &[("ann", SECOND_HASH)]);
    fixture.nginx(
        "one",
        "{auth-type: basic, auth-secret: file}",
        &["Prefix /one a"],
    );
    fixture.nginx(
        "two",
        "{auth-type: basic, auth-secret: shop/map, auth-secret-type: auth-map}",
        &["Prefix /two b"],
    );
    fixture.sync().await;
    for (path, auth, outcome) in [
        ("/one", FIRST, "a"),
        ("/one", SECOND, "401"),
        ("/two", FIRST, "401"),
        ("/two", SECOND, "b"),
    ] {
        fixture
            .expect(&[(&format!("{path} | {auth}"), outcome)])
            .await;
    }
}

#[tokio::test]
async fn the_sign_in_redirect_uses_the_request_host_and_includes_cors_headers() {
    let mut fixture = Fixture::new().await;
    let auth = RawUpstream::with_response(
        "HTTP/1.1 401 Unauthorized\r\nContent-Length: 0\r\nConnection: close\r\n\r\n",
    );
    let annotations = format!(
        "{{auth-url: '{}/check', auth-signin: 'https://$host/start?rd=$escaped_request_uri', upstream-vhost: inner.test,
          enable-cors: 'true', cors-allow-origin: 'https://*.page.test'}}",
        auth.url()
    );
    fixture.nginx("web", &annotations, &["Prefix / a"]);
    fixture
        .expect(&[(
            "/x?a=1&b=2",
            "302 https://app.test/start?rd=%2Fx%3Fa%3D1%26b%3D2",
        )])
        .await;
    for (origin, is_allowed) in [
        ("https://a.page.test", true),
        ("https://a.b.page.test", false),
        ("https://a.page.test.evil", false),
    ] {
        let reply = fixture.gateway.send(&format!("/ | Origin: {origin}")).await;
        assert_eq!(
            reply.header("access-control-allow-origin"),
            is_allowed.then_some(origin)
        );
    }
}

#[tokio::test]
async fn cors_for_all_origins_allows_no_credentials() {
    let mut fixture = Fixture::new().await;
    fixture.nginx("web", "{enable-cors: 'true'}", &["Prefix / a"]);
    fixture.expect(&[("/", "a")]).await;
    let reply = fixture.gateway.send("/ | Origin: https://any.test").await;
    assert_eq!(reply.header("access-control-allow-origin"), Some("*"));
    assert_eq!(reply.header("access-control-allow-credentials"), None);
    assert_eq!(fixture.warnings("Ingress web"), "");
}

#[tokio::test]
async fn the_paths_of_an_ingress_share_their_limit() {
    let mut fixture = Fixture::new().await;
    fixture.nginx(
        "web",
        "{limit-rpm: '1', limit-burst-multiplier: '1'}",
        &["Prefix /one a", "Prefix /two b"],
    );
    fixture
        .expect(&[
            ("/one", "a"),
            ("/two", "b"),
            ("/one", "503"),
            ("/two", "503"),
        ])
        .await;
}

#[tokio::test]
async fn affinity_sets_the_cookie_of_ingress_nginx() {
    let mut fixture = Fixture::new().await;
    fixture.nginx(
        "web",
        "{affinity: cookie, upstream-vhost: inner.test}",
        &["Prefix / a"],
    );
    fixture.expect(&[("/", "a")]).await;
    assert!(
        fixture
            .gateway
            .send("/")
            .await
            .header("set-cookie")
            .unwrap()
            .starts_with("INGRESSCOOKIE=")
    );
    assert_eq!(fixture.gateway.forwarded("/", "host").await, ["inner.test"]);
}

#[tokio::test]
async fn a_canary_inherits_access_checks_and_requires_endpoints() {
    let mut fixture = Fixture::new().await;
    fixture.nginx("main", "{}", &["Prefix / a"]);
    fixture.ingress(
        "elsewhere",
        "{}",
        &["Prefix / b"],
        "{ingressClassName: nginx, host: other.test}",
    );
    fixture.nginx(
        "next",
        "{canary: 'true', canary-by-header: X-Next, canary-by-cookie: next, canary-weight: '100'}",
        &["Prefix / b"],
    );
    let table = [
        ("/", "b"),
        ("/ | Cookie: x=1; next=never", "a"),
        ("/ | X-Next: always | Cookie: next=never", "b"),
        ("/ | X-Next: never", "a"),
    ];
    fixture.expect(&table).await;

    fixture.delete("EndpointSlice b");
    fixture.expect(&[("/", "a")]).await;
    fixture.service("b");
    fixture.nginx(
        "main",
        "{whitelist-source-range: 10.0.0.0/8}",
        &["Prefix / a"],
    );
    fixture.expect(&[("/", "403")]).await;
    fixture.delete("Ingress main");
    fixture.expect(&[("/", "404")]).await;
    fixture.assert_warning("Ingress next", "no other Ingress has `app.test/`");
}

#[tokio::test]
async fn an_invalid_canary_does_not_affect_the_main_ingress() {
    let mut fixture = Fixture::new().await;
    fixture.nginx("main", "{}", &["Prefix / a"]);
    fixture.nginx(
        "next",
        "{canary: 'true', canary-by-header: X-Next, canary-by-header-pattern: '('}",
        &["Prefix / b"],
    );
    fixture.expect(&[("/", "a")]).await;
    fixture.assert_warning("Ingress next", "canary-by-header-pattern");
    let long_cookie = format!(
        "{{canary: 'true', canary-by-cookie: {}}}",
        "x".repeat(50_000)
    );
    fixture.nginx("next", &long_cookie, &["Prefix / b"]);
    fixture.expect(&[("/", "a")]).await;
}
