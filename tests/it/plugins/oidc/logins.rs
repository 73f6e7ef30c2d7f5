//! Tests of the OIDC login flow: the redirect to the provider, the callback, the logout link and
//! invalid settings.

use super::provider::{Browser, Provider, query_of};
use super::{Shop, add_route, oidc, oidc_proxy};
use dgate_tests::gateway::{TestGateway, proxy_to};
use dgate_tests::tables::assert_diagnostics;
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, json};

#[tokio::test]
async fn returns_to_requested_page_on_same_host_with_uncacheable_redirect() {
    let shop = Shop::start(json!({}));
    let long = format!("/search?q={}", "a-long-query,".repeat(400));
    for target in [
        "/a?b=1&c=%20&next=https://other.test/x|y",
        "//other.test/a",
        "/%2F/other.test",
        "/?",
        &long,
    ] {
        let reply = shop.browser().log_in(&shop.provider, target).await;
        assert_eq!(
            reply.header("location").unwrap(),
            format!("http://shop.test{target}")
        );
        assert_eq!(reply.header("cache-control"), Some("no-store"));
    }
}

#[tokio::test]
async fn starts_login_only_for_page_navigation() {
    let shop = Shop::start(json!({}));
    for (method, headers, status) in [
        ("GET", "Accept: text/html,*/*\r\n", 302),
        ("GET", "Accept: */*\r\n", 401),
        ("GET", "Accept: text/html\r\nSec-Fetch-Mode: cors\r\n", 401),
        (
            "GET",
            "Sec-Fetch-Mode: navigate\r\nSec-Purpose: prefetch\r\n",
            401,
        ),
        (
            "GET",
            "Accept: text/html\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n",
            401,
        ),
        ("POST", "Sec-Fetch-Mode: navigate\r\n", 401),
    ] {
        let mut browser = shop.browser();
        assert_eq!(
            browser.send(method, "/", headers).await.status,
            status,
            "{headers}"
        );
        let has_login_cookie = !browser.cookies.is_empty();
        let is_redirected = status == 302;
        assert_eq!(has_login_cookie, is_redirected, "{headers}");
    }
    assert!(shop.upstream.requests().is_empty());
}

#[tokio::test]
async fn returns_each_tab_to_its_page_despite_limit_on_login_cookies() {
    let shop = Shop::start(json!({}));
    let mut browser = shop.browser();
    let mut callbacks = Vec::new();
    for tab in 0..20 {
        callbacks.push(
            shop.provider
                .authorize(&browser.open(&format!("/{tab}")).await),
        );
    }
    assert_eq!(browser.cookies.len(), 5);

    // Only the five latest logins keep their cookies. Tab 1 has lost its cookie and there is no
    // session, so it restarts the login. That is safe, because the newer cookies show that the
    // browser accepts cookies. The clone keeps the resulting session out of `browser`.
    let again = browser.clone().log_in(&shop.provider, &callbacks[1]).await;
    assert_eq!(again.header("location"), Some("http://shop.test/1"));

    // Tab 0 has lost its cookie too, but finds the session that the other tabs have created.
    for tab in [19, 17, 18, 0] {
        assert_eq!(
            browser
                .open(&callbacks[tab])
                .await
                .header("location")
                .unwrap(),
            format!("http://shop.test/{tab}")
        );
    }
}

/// A browser without any cookie may have cookies disabled, so a restart could loop forever.
#[tokio::test]
async fn links_to_page_instead_of_restarting_login_for_callback_without_cookie() {
    let shop = Shop::start(json!({}));
    let mut owner = shop.browser();
    let callback = shop.provider.authorize(&owner.open("/a?b='c'&d").await);
    let mut other_browser = shop.browser();
    let page = other_browser.open(&callback).await;
    let text = page.text();
    assert_eq!(page.status, 400, "{text}");
    assert!(
        text.contains("href=\"http://shop.test/a?b=&#39;c&#39;&amp;d\""),
        "{text}"
    );
    assert!(other_browser.cookies.is_empty());

    // The other browser has not used up the authorization code.
    assert_eq!(owner.open(&callback).await.status, 302);
}

#[tokio::test]
async fn rejects_invalid_callback_without_ending_login() {
    let shop = Shop::start(json!({}));
    let mut browser = shop.browser();
    let callback = shop.provider.authorize(&browser.open("/a?b='c'&d").await);
    let truncated = &callback[..callback.len() - 2];
    for invalid_callback in [
        "/oidc/callback",
        "/oidc/callback?state=a.b&code=c",
        truncated,
    ] {
        let reply = browser.open(invalid_callback).await;
        assert_eq!(reply.status, 400, "{invalid_callback}");
    }
    assert_eq!(browser.open(&callback).await.status, 302);
}

#[tokio::test]
async fn returns_to_page_when_back_button_repeats_callback() {
    let shop = Shop::start(json!({}));
    let mut browser = shop.browser();
    let callback = shop.provider.authorize(&browser.open("/a?b='c'&d").await);
    for _ in 0..2 {
        let reply = browser.open(&callback).await;
        assert_eq!(reply.header("location"), Some("http://shop.test/a?b='c'&d"));
    }
    assert_eq!(browser.fetch("/").await.status, 200);
}

#[tokio::test]
async fn derives_urls_and_cookie_security_from_origin_visible_to_browser() {
    let provider = Provider::start();
    let upstream = TestUpstream::echo();
    let trust_loopback = json!({"proxy": {"trusted_proxies": ["127.0.0.1"]}});
    let gateway = TestGateway::configured(
        oidc_proxy(upstream.url(), &provider, json!({})),
        trust_loopback,
    );
    // Each row has the `Host` header, the headers of a proxy in front, and the expected origin.
    for (host, headers, origin) in [
        ("shop.test:8888", "", "http://shop.test:8888"),
        ("[::1]:8888", "", "http://[::1]:8888"),
        (
            "shop.test",
            "X-Forwarded-Proto: https\r\nX-Forwarded-Port: 443\r\n",
            "https://shop.test",
        ),
        (
            "inner:8000",
            "X-Forwarded-Proto: https\r\nX-Forwarded-Host: shop.test\r\n",
            "https://shop.test",
        ),
    ] {
        let mut browser = Browser {
            host: host.to_owned(),
            headers: headers.to_owned(),
            ..Browser::new(gateway.addr())
        };
        let callback = provider.authorize(&browser.open("/a").await);
        assert!(
            callback.starts_with(&format!("{origin}/oidc/callback?")),
            "{callback}"
        );
        let reply = browser.open(&callback).await;
        assert_eq!(reply.header("location").unwrap(), format!("{origin}/a"));
        let cookie = reply.header("set-cookie").unwrap();
        let is_https = origin.starts_with("https");
        assert_eq!(cookie.starts_with("__Host-"), is_https, "{cookie}");
        assert_eq!(cookie.ends_with("; Secure"), is_https, "{cookie}");
        assert_eq!(browser.fetch("/a").await.status, 200);
    }
}

/// On `shop.test`, `/admin` and `/boss` use the first provider, and `/orders` uses the second. No
/// route with the plugin matches the callback path.
fn start_with_two_providers() -> (TestGateway, [Provider; 2], TestUpstream) {
    let [staff, customers] = [(); 2].map(|()| Provider::start());
    staff.behaviour().claims = json!({"groups": []});
    let upstream = TestUpstream::echo();
    let route = |name: &str, plugins| json!({"name": name, "hosts": ["shop.test"], "paths": [format!("/{name}/**")], "methods": ["GET"], "service": "svc", "plugins": plugins});
    let mut bundle = proxy_to(upstream.url());
    bundle["routes"].as_array_mut().unwrap().extend([
        route(
            "admin",
            json!([oidc(&staff, json!({})), {"name": "acl", "config": {"deny": ["nobody"]}}]),
        ),
        route(
            "boss",
            json!([oidc(&staff, json!({"emails": ["boss@example.com"]}))]),
        ),
        route("orders", json!([oidc(&customers, json!({}))])),
    ]);
    (TestGateway::start(bundle), [staff, customers], upstream)
}

#[tokio::test]
async fn serves_several_providers_without_callback_route() {
    let (gateway, [staff, customers], _upstream) = start_with_two_providers();

    // Each provider has its own session, which routes with the same provider share.
    let mut browser = Browser::new(gateway.addr());
    assert_eq!(browser.log_in(&customers, "/orders").await.status, 302);
    assert_eq!(browser.fetch("/admin").await.status, 401);
    assert_eq!(browser.log_in(&staff, "/admin").await.status, 302);
    // `/boss` sees the session too, but its `emails` list excludes this user: 403 instead of 401.
    for (path, status) in [("/orders", 200), ("/admin", 200), ("/boss", 403)] {
        assert_eq!(browser.fetch(path).await.status, status, "{path}");
    }
}

#[tokio::test]
async fn logs_out_of_all_providers_on_post_but_not_delete() {
    let (gateway, [staff, customers], _upstream) = start_with_two_providers();
    let mut browser = Browser::new(gateway.addr());
    browser.log_in(&customers, "/orders").await;
    browser.log_in(&staff, "/admin").await;
    assert!(!browser.cookies.is_empty());

    assert_eq!(browser.send("DELETE", "/oidc/logout", "").await.status, 405);
    assert_eq!(browser.send("POST", "/oidc/logout", "").await.status, 302);
    assert!(browser.cookies.is_empty());
}

#[tokio::test]
async fn forwards_callback_path_on_host_without_plugin() {
    let (gateway, _providers, _upstream) = start_with_two_providers();
    let mut browser = Browser::new(gateway.addr());
    browser.host = "other.test".to_owned();
    assert_eq!(
        browser.open("/oidc/callback").await.json()["path"],
        "/oidc/callback"
    );
}

#[tokio::test]
async fn logout_removes_all_cookies_and_redirects_to_provider() {
    let shop = Shop::start(json!({}));
    // The session needs two cookies, and the logout must remove both.
    shop.provider.behaviour().claims = json!({"large": super::sessions::noise(4200)});
    let mut browser = shop.logged_in().await;
    assert_eq!(browser.cookies.len(), 2);
    let reply = browser.open("/oidc/logout").await;
    assert_eq!(
        query_of(reply.header("location").unwrap())["id_token_hint"],
        shop.provider.behaviour().last_tokens["id_token"]
    );
    assert!(browser.cookies.is_empty());
}

#[tokio::test]
async fn does_not_log_out_on_prefetch() {
    let shop = Shop::start(json!({}));
    let mut browser = shop.logged_in().await;
    let reply = browser
        .send("GET", "/oidc/logout", "Sec-Purpose: prefetch\r\n")
        .await;
    assert_eq!(reply.status, 403);
    assert_eq!(browser.fetch("/").await.status, 200);
}

#[tokio::test]
async fn logs_out_without_end_session_endpoint() {
    let shop = Shop::start(json!({}));
    shop.provider.behaviour().discovery = json!({"end_session_endpoint": null});
    let mut browser = shop.logged_in().await;
    assert!(
        browser
            .open("/oidc/logout")
            .await
            .text()
            .contains("You are logged out")
    );
    assert_eq!(browser.fetch("/").await.status, 401);
}

#[tokio::test]
async fn returns_from_login_link_to_own_site() {
    let shop = Shop::start(json!({}));
    for (query, target) in [
        ("", "http://shop.test/"),
        ("?next=%2Fcart%3Fa%3D1", "http://shop.test/cart?a=1"),
        ("?next=/app%23/orders", "http://shop.test/app#/orders"),
        // A path that resembles another host stays a path on this site.
        ("?next=//other.test", "http://shop.test//other.test"),
        ("?next=/%5Cother.test", "http://shop.test/\\other.test"),
        ("?next=http://shop.test/a", "http://shop.test/a"),
    ] {
        let link = format!("/oidc/login{query}");
        let mut browser = shop.browser();
        let after_login = browser.log_in(&shop.provider, &link).await;
        assert_eq!(after_login.header("location"), Some(target));
        let with_session = browser.open(&link).await;
        assert_eq!(with_session.header("location"), Some(target));
    }
}

#[tokio::test]
async fn login_link_ignores_clients_with_another_secret() {
    let config = json!({"parameters": {"ui_locales": "de"}});
    let shop = Shop::start(config.clone());
    let mut other = oidc(&shop.provider, json!({}));
    other["config"]["client_secret"] = "wrong".into();
    shop.apply(config, |bundle| {
        add_route(bundle, "other", json!([other]));
        bundle["routes"][1]["hosts"] = json!(["other.test"]);
    })
    .await;
    let mut browser = shop.browser();
    browser.log_in(&shop.provider, "/oidc/login").await;
    assert_eq!(browser.fetch("/").await.status, 200);
}

#[tokio::test]
async fn rejects_login_link_to_other_site() {
    let shop = Shop::start(json!({}));
    for next in [
        "https://other.test/",
        "http://shop.test@other.test",
        "http://shop.test%5C.other.test",
        "javascript:1",
        "/a%0Ab",
    ] {
        let reply = shop
            .browser()
            .open(&format!("/oidc/login?next={next}"))
            .await;
        assert_eq!(reply.status, 400, "{next}");
    }
}

#[tokio::test]
async fn rejects_invalid_configurations() {
    let config_with =
        |field: &str, value| json!({"issuer": "https://id.test", "client_id": "a", field: value});
    // Each row has a configuration, its error's pointer (`null` for a warning), and a message part.
    let rows = json!([
        [
            config_with("issuer", json!("http://id.test")),
            "/issuer",
            "only for loopback"
        ],
        [
            config_with("issuer", json!("id.test")),
            "/issuer",
            "expected a URL"
        ],
        [
            config_with("scopes", json!(["openid email"])),
            "/scopes/0",
            "one scope"
        ],
        [
            config_with("emails", json!(["example.com"])),
            "/emails/0",
            "`*@example.com`"
        ],
        [
            config_with("emails", json!(["*@*.example.com"])),
            "/emails/0",
            "`*@example.com`"
        ],
        [config_with("internal_url", json!("keycloak:8080")), "/internal_url", "`http://keycloak:8080`"],
        [config_with("cookie_domain", json!("*.shop.test")), "/cookie_domain", "without `*`"],
        [config_with("callback_host", json!("auth.shop.test")), "/callback_host", "needs `cookie_domain`"],
        [config_with("callback_host", json!("https://auth.shop.test")), "/callback_host", "without a scheme"],
        [
            {"issuer": "https://id.test", "client_id": "a", "cookie_domain": "shop.test", "callback_host": "myshop.test"},
            "/callback_host",
            "cannot set cookies"
        ],
        [config_with("parameters", json!({"max_age": "5m"})), "/parameters/max_age", "a number of seconds"],
        [config_with("session", json!("1s")), "/session", "at least 5s"],
        [config_with("path", json!("auth/{id}")), "/path", "expected a path"],
    ]);
    assert_diagnostics("oidc", rows).await;
}

#[tokio::test]
async fn serves_callback_only_on_route_ports() {
    let shop = Shop::start(json!({}));
    let on_ports = |ports: Value| move |bundle: &mut Value| bundle["routes"][0]["ports"] = ports;
    let own_port = shop.gateway.addr().port();
    shop.apply(json!({}), on_ports(json!([1, own_port]))).await;
    let mut browser = shop.logged_in().await;
    assert_eq!(browser.open("/").await.status, 200);

    // The gateway does not listen on port 1, so the route no longer applies.
    shop.apply(json!({}), on_ports(json!([1]))).await;
    assert_eq!(browser.open("/oidc/callback").await.status, 404);
}
