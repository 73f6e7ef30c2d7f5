//! Tests of the OIDC session cookie, and of the refresh of its tokens.

use super::provider::{Browser, Provider};
use super::{Shop, add_route, oidc_proxy};
use dgate_tests::client::{Conn, DEADLINE, Reply, poll_until};
use dgate_tests::gateway::TestGateway;
use dgate_tests::upstream::{RawUpstream, TestUpstream};
use futures_util::future::join_all;
use serde_json::json;
use sha2::{Digest, Sha256};
use std::sync::Arc;
use tokio::sync::Semaphore;

/// A pseudo-random string that enlarges a session, as compression saves only a quarter.
pub(super) fn noise(length: usize) -> String {
    let block = |n: usize| data_encoding::BASE64URL_NOPAD.encode(&Sha256::digest(n.to_be_bytes()));
    (0..)
        .flat_map(|n| block(n).into_bytes())
        .take(length)
        .map(char::from)
        .collect()
}

/// Sends requests until one has asked the provider for a refresh, and returns its response.
pub(super) async fn wait_for_refresh(shop: &Shop, browser: &mut Browser) -> Reply {
    let before = shop.provider.behaviour().refreshes;
    let mut last = None;
    poll_until(DEADLINE, "a refresh", async || {
        last = Some(browser.fetch("/").await);
        shop.provider.behaviour().refreshes > before
    })
    .await;
    last.unwrap()
}

/// A logged-in browser whose first tokens expire after one second.
pub(super) async fn with_short_tokens(config: serde_json::Value) -> (Shop, Browser) {
    let shop = Shop::start(config);
    shop.provider.behaviour().tokens = json!({"expires_in": "1"});
    let browser = shop.logged_in().await;
    shop.provider.behaviour().tokens = json!({});
    (shop, browser)
}

#[tokio::test]
async fn withholds_session_cookie_on_route_without_plugin() {
    let shop = Shop::start(json!({}));
    shop.apply(json!({}), |bundle| add_route(bundle, "blog", json!([])))
        .await;
    let mut browser = shop.logged_in().await;
    browser.cookies.insert("a".to_owned(), "1".to_owned());
    assert_eq!(browser.fetch("/blog").await.status, 200);
    assert_eq!(shop.last_forwarded().header("cookie"), Some("a=1"));
}

#[tokio::test]
async fn forwards_token_instead_of_session_cookie() {
    let shop = Shop::start(json!({"forward_token": "id"}));
    let mut browser = shop.logged_in().await;
    // The application's own cookies must pass unchanged, even if they are not ASCII.
    browser.cookies.extend(
        [("a", "1"), ("theme", "dünkel=1")]
            .map(|(name, value)| (name.to_owned(), value.to_owned())),
    );
    assert_eq!(
        browser
            .send("GET", "/", "Authorization: Bearer own\r\n")
            .await
            .status,
        200
    );
    let token = shop.provider.behaviour().last_tokens["id_token"]
        .as_str()
        .unwrap()
        .to_owned();
    assert_eq!(
        shop.last_forwarded().headers["cookie"].as_bytes(),
        "a=1; theme=dünkel=1".as_bytes()
    );
    assert_eq!(
        shop.last_forwarded().header("authorization").unwrap(),
        format!("Bearer {token}")
    );
}

#[tokio::test]
async fn rejects_cookie_on_other_host() {
    let shop = Shop::start(json!({}));
    let browser = shop.logged_in().await;

    let mut elsewhere = Browser {
        host: "other.test".to_owned(),
        ..browser
    };
    assert_eq!(elsewhere.fetch("/").await.status, 401);
}

#[tokio::test]
async fn rejects_modified_cookie() {
    let shop = Shop::start(json!({"forward_token": "id"}));
    let mut browser = shop.logged_in().await;
    let (name, value) = browser.cookies.clone().pop_first().unwrap();

    // The cookie with one character replaced.
    let flipped = format!(
        "{}{}{}",
        &value[..60],
        if &value[60..61] == "A" { "B" } else { "A" },
        &value[61..]
    );
    for modified in [
        &flipped,
        &value[..value.len() - 1],
        // A wrong number of chunks, which precedes the dot.
        &value.replacen('1', "2", 1),
        "1.",
        "1.é",
        "",
    ] {
        browser.cookies.insert(name.clone(), modified.to_owned());
        assert_eq!(browser.fetch("/").await.status, 401, "{modified}");
    }
}

#[tokio::test]
async fn shares_one_refresh_between_requests() {
    let (shop, stale_browser) = with_short_tokens(json!({"forward_token": "access"})).await;

    // Sends eight concurrent requests, each with the cookie from before the refresh.
    let all_get_new_cookie = async || {
        let replies = join_all((0..8).map(async |_| stale_browser.clone().fetch("/").await)).await;
        assert!(replies.iter().all(|reply| reply.status == 200));
        replies.iter().all(|reply| {
            reply.header("set-cookie").is_some()
                && reply.header("cache-control") == Some("no-store")
        })
    };
    poll_until(DEADLINE, "a refresh", all_get_new_cookie).await;
    // Later requests with the old cookie reuse the same refresh.
    assert!(all_get_new_cookie().await);
    let behaviour = shop.provider.behaviour();
    assert_eq!(behaviour.refreshes, 1);
    assert_eq!(
        shop.last_forwarded().header("authorization").unwrap(),
        format!(
            "Bearer {}",
            behaviour.last_tokens["access_token"].as_str().unwrap()
        )
    );
}

#[tokio::test]
async fn keeps_values_omitted_from_refresh() {
    let (shop, mut browser) = with_short_tokens(json!({"emails": ["ann@example.com"]})).await;
    shop.provider.behaviour().tokens =
        json!({"id_token": null, "refresh_token": null, "expires_in": 1});
    assert!(
        wait_for_refresh(&shop, &mut browser)
            .await
            .header("set-cookie")
            .is_some()
    );

    // The first refresh returned no refresh token, so this one works only if the old token was
    // kept.
    shop.provider.behaviour().tokens = json!({"expires_in": null});
    assert!(
        wait_for_refresh(&shop, &mut browser)
            .await
            .header("set-cookie")
            .is_some()
    );

    // Tokens without `expires_in` are not refreshed immediately.
    let refreshes_before = shop.provider.behaviour().refreshes;
    let reply = browser.fetch("/").await;
    assert_eq!((reply.status, reply.header("set-cookie")), (200, None));
    assert_eq!(shop.provider.behaviour().refreshes, refreshes_before);
}

#[tokio::test]
async fn keeps_claims_until_provider_removes_them() {
    let shop = Shop::start(json!({"emails": ["ann@example.com"]}));
    shop.provider.behaviour().tokens = json!({"expires_in": 1});
    shop.provider.behaviour().claims = json!({"groups": ["token"]});
    let mut browser = shop.logged_in().await;
    let without_email = json!({"email": null, "email_verified": null});
    let full_userinfo =
        json!({"sub": "ann-7", "email": "ann@example.com", "groups": ["info"]}).to_string();
    let empty_userinfo = json!({"sub": "ann-7"}).to_string();
    // Each row is one refresh. A group is named after its source, the ID token or the userinfo. The
    // groups stay while the userinfo body is blank or the request is rejected.
    for (claims, userinfo, userinfo_status, groups) in [
        (&without_email, "", 200, Some("token")),
        (&without_email, "", 200, Some("token")),
        (&without_email, &full_userinfo, 200, Some("info")),
        (&without_email, "", 401, Some("info")),
        (&json!({}), &empty_userinfo, 200, None),
    ] {
        shop.provider.behaviour().claims = claims.clone();
        shop.provider.behaviour().userinfo = userinfo.to_owned();
        shop.provider.behaviour().userinfo_status = Some(userinfo_status);
        assert_eq!(wait_for_refresh(&shop, &mut browser).await.status, 200);
        assert_eq!(
            shop.last_forwarded().header("x-consumer-groups"),
            groups,
            "{claims} {userinfo}"
        );
    }
}

#[tokio::test]
async fn fails_login_while_userinfo_is_unavailable() {
    let shop = Shop::start(json!({"emails": ["ann@example.com"]}));
    shop.provider.behaviour().userinfo_status = Some(503);
    assert_eq!(shop.browser().log_in(&shop.provider, "/").await.status, 503);
}

/// Adds invalid cookies whose names resemble that of the session cookie.
fn plant_similar_cookies(browser: &mut Browser) {
    let name = browser.cookies.keys().next().unwrap().clone();
    for similar_name in [format!("a=1; {name}"), format!(" {name}")] {
        browser.cookies.insert(similar_name, "1.planted".to_owned());
    }
}

#[tokio::test]
async fn ends_copied_session_on_logout_despite_planted_cookies() {
    let shop = Shop::start(json!({}));
    let mut browser = shop.logged_in().await;
    let mut copy = browser.clone();

    plant_similar_cookies(&mut copy);
    assert_eq!(copy.fetch("/").await.status, 200);
    assert_eq!(browser.open("/oidc/logout").await.status, 302);
    assert_eq!(copy.fetch("/").await.status, 401);
}

#[tokio::test]
async fn forbids_caching_response_with_new_cookie() {
    let upstream = TestUpstream::with(|_| {
        let head = http::Response::builder()
            .header("cdn-cache-control", "max-age=60")
            .header("surrogate-control", "max-age=60");
        std::future::ready(head.body(String::new()).unwrap())
    });
    let provider = Provider::start();
    provider.behaviour().tokens = json!({"expires_in": 1});
    let gateway = TestGateway::start(oidc_proxy(upstream.url(), &provider, json!({})));
    let shop = Shop {
        gateway,
        provider,
        upstream,
    };
    let reply = wait_for_refresh(&shop, &mut shop.logged_in().await).await;
    let names = ["cache-control", "cdn-cache-control", "surrogate-control"];
    assert_eq!(
        names.map(|name| reply.header(name)),
        [Some("no-store"), None, None]
    );
}

#[tokio::test]
async fn resizes_cookies_when_claims_change() {
    let (shop, mut browser) = with_short_tokens(json!({})).await;
    shop.provider.behaviour().tokens = json!({"expires_in": 1});
    // A session is split into cookies of at most 4096 bytes.
    for (size, cookie_count) in [(13_000, 4), (5000, 2), (0, 1), (5000, 2)] {
        shop.provider.behaviour().claims =
            json!({"groups": [size.to_string()], "large": noise(size)});
        wait_for_refresh(&shop, &mut browser).await;
        assert_eq!(
            (browser.fetch("/").await.status, browser.cookies.len()),
            (200, cookie_count)
        );
        assert_eq!(
            shop.last_forwarded().header("x-consumer-groups").unwrap(),
            size.to_string()
        );
    }
}

#[tokio::test]
async fn ends_session_only_when_refresh_is_rejected() {
    // Both wait for their tokens to expire, so they run concurrently.
    tokio::join!(
        assert_rejected_refresh_ends_session(),
        assert_session_survives_provider_outage()
    );
}

async fn assert_rejected_refresh_ends_session() {
    let (shop, mut browser) = with_short_tokens(json!({})).await;
    shop.provider.behaviour().token_error = Some((400, "invalid_grant"));
    assert_eq!(wait_for_refresh(&shop, &mut browser).await.status, 401);
    assert_eq!(browser.open("/").await.status, 302);
    assert_eq!(shop.provider.behaviour().refreshes, 1);
}

async fn assert_session_survives_provider_outage() {
    let (shop, mut browser) = with_short_tokens(json!({})).await;
    shop.provider.behaviour().token_error = Some((502, "bad_gateway"));
    assert_eq!(wait_for_refresh(&shop, &mut browser).await.status, 200);
    assert_eq!(browser.fetch("/").await.status, 200);
}

#[tokio::test]
async fn refreshes_session_in_websocket_handshake_without_forwarding_cookie() {
    let upstream = RawUpstream::with_response(
        "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\nhello",
    );
    let provider = Provider::start();
    provider.behaviour().tokens = json!({"expires_in": 1});
    let gateway = TestGateway::start(oidc_proxy(upstream.url(), &provider, json!({})));
    let mut browser = Browser::new(gateway.addr());
    browser.log_in(&provider, "/").await;
    poll_until(DEADLINE, "a new cookie", async || {
        let mut conn = Conn::open(gateway.addr()).await;
        conn.send(browser.head(
            "GET",
            "/live",
            "Connection: Upgrade\r\nUpgrade: websocket\r\n",
        ))
        .await;
        let head = conn.read_head().await;
        assert_eq!(
            (head.status, conn.read_exact(5).await),
            (101, b"hello".to_vec())
        );
        head.header("set-cookie").is_some()
    })
    .await;
    assert!(!String::from_utf8_lossy(&upstream.received(0)).contains("dgate_oidc"));
}

#[tokio::test]
async fn does_not_restore_old_cookie_in_late_response() {
    // The upstream holds requests for `/poll` until the test adds a permit.
    let release = Arc::new(Semaphore::new(0));
    let gate = release.clone();
    let upstream = TestUpstream::with(move |req| {
        let gate = gate.clone();
        async move {
            if req.path() == "/poll" {
                drop(gate.acquire().await);
            }
            http::Response::new(String::new())
        }
    });
    let provider = Provider::start();
    provider.behaviour().tokens = json!({"expires_in": 1});
    let gateway = TestGateway::start(oidc_proxy(upstream.url(), &provider, json!({})));
    let shop = Shop {
        gateway,
        provider,
        upstream,
    };
    let mut browser = shop.logged_in().await;

    // The long poll is sent with the first cookie, so its response would set the second one. The
    // session is refreshed twice more before the upstream responds, so that cookie is outdated.
    let mut long_poll_browser = browser.clone();
    wait_for_refresh(&shop, &mut browser).await;
    let refresh_twice_then_release = async {
        poll_until(DEADLINE, "the poll", async || {
            shop.last_forwarded().path() == "/poll"
        })
        .await;
        for _ in 0..2 {
            wait_for_refresh(&shop, &mut browser).await;
        }
        release.add_permits(1);
    };
    let (late, ()) = tokio::join!(long_poll_browser.fetch("/poll"), refresh_twice_then_release);
    assert_eq!((late.status, late.header("set-cookie")), (200, None));
}

#[tokio::test]
async fn sets_new_cookie_in_error_handler_response() {
    let (shop, mut browser) = with_short_tokens(json!({})).await;
    let source = r#"export function requestModifier() { throw new Error("down"); }
        export const errorHandler = () => new Response("sorry", { status: 503 });"#;
    shop.apply(json!({}), |bundle| {
        bundle["modules"] = json!([{"name": "sorry", "source": source}]);
        bundle["routes"][0]["modules"] = json!(["sorry"]);
    })
    .await;
    let reply = wait_for_refresh(&shop, &mut browser).await;
    assert_eq!(reply.text(), "sorry");
    assert!(reply.header("set-cookie").is_some());
}
