//! Tests of sticky sessions (`load_balancer.sticky`). In assertions, `a` means that the server `a`
//! has responded, and `a+` that the response also sets a new sticky cookie.

use super::*;
use dgate_tests::fixtures::proxy_to_service;
use dgate_tests::upstream::RawUpstream;

/// A service whose sticky cookie is named `at`.
fn sticky_service(urls: impl serde::Serialize) -> Value {
    json!({"urls": urls, "load_balancer": {"sticky": "at"}})
}

async fn get_with_headers(gateway: SocketAddr, path: &str, headers: &str) -> Reply {
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n");
    send_raw(gateway, request).await
}

/// The name and the value of the cookie that a response sets.
fn cookie_of(reply: &Reply) -> Option<String> {
    Some(reply.header("set-cookie")?.split(';').next()?.to_owned())
}

/// A client that keeps its cookie.
#[derive(Default)]
pub(super) struct Browser {
    cookie: String,
}

impl Browser {
    /// Returns the name of the responding server, followed by `+` if the response sets the cookie.
    pub(super) async fn get(&mut self, gateway: SocketAddr, path: &str) -> String {
        let reply = match self.cookie.as_str() {
            "" => get(gateway, path).await,
            cookie => get_with_headers(gateway, path, &format!("Cookie: {cookie}\r\n")).await,
        };
        let Some(cookie) = cookie_of(&reply) else {
            return server_of(&reply);
        };
        self.cookie = cookie;
        format!("{}+", server_of(&reply))
    }

    /// Returns a new client whose cookie selects this server.
    pub(super) async fn at(gateway: SocketAddr, server: &str) -> Self {
        for _ in 0..200 {
            let mut browser = Self::default();
            if browser.get(gateway, "/").await == format!("{server}+") {
                return browser;
            }
        }
        panic!("no client gets {server}");
    }

    /// Asserts that several requests reach this server, and get no new cookie.
    pub(super) async fn assert_stays(&mut self, gateway: SocketAddr, server: &str) {
        for _ in 0..6 {
            assert_eq!(self.get(gateway, "/").await, server);
        }
    }
}

#[tokio::test]
async fn keeps_client_on_its_endpoint_with_each_policy() {
    let upstreams = servers();
    for policy in ["round_robin", "random", "least_request", "peak_ewma"] {
        let mut service = sticky_service(urls(&upstreams));
        service["load_balancer"]["policy"] = policy.into();
        let gateway = TestGateway::start(proxy_to_service(service));
        let mut browser = Browser::default();
        let first = browser.get(gateway.addr(), "/deep/page").await;
        let first_server = first.strip_suffix('+').unwrap();
        browser.assert_stays(gateway.addr(), first_server).await;
    }
}

#[tokio::test]
async fn explain_shows_cookie_name() {
    let a = Server::new("a");
    for policy in ["round_robin", "random", "least_request", "peak_ewma"] {
        let mut service = sticky_service([a.url()]);
        service["load_balancer"]["policy"] = policy.into();
        let gateway = TestGateway::start(proxy_to_service(service));
        assert_eq!(explain_service(&gateway).await["sticky"], "at", "{policy}");
    }
}

#[tokio::test]
async fn sets_cookie_attributes() {
    let a = Server::new("a");
    let mut service = sticky_service([a.url()]);
    // This rewrite must not apply to the sticky cookie, which keeps `Path=/`.
    service["cookie_path"] = json!({"/": "/app"});
    let config = json!({"proxy": {"trusted_proxies": ["127.0.0.1/32"]}});
    let gateway = TestGateway::configured(proxy_to_service(service), config);
    for (headers, secure_attribute) in [("", ""), ("X-Forwarded-Proto: https\r\n", "; Secure")] {
        let reply = get_with_headers(gateway.addr(), "/deep/page", headers).await;
        let (_, attributes) = reply.header("set-cookie").unwrap().split_once(';').unwrap();
        assert_eq!(
            attributes,
            format!(" Path=/; HttpOnly; SameSite=Lax{secure_attribute}")
        );
    }
}

struct CookieCase {
    /// The client's `Cookie` header.
    sent: String,
    /// Whether the gateway sets a new cookie.
    is_replaced: bool,
    /// The `Cookie` header that the upstream receives.
    forwarded: Option<&'static str>,
}

/// Headers with and without `valid`, which is the cookie that selects `server`.
fn cookie_cases(valid: &str, server: &Server) -> Vec<CookieCase> {
    let many_ids: Vec<_> = (0..200).map(|n| format!("{n:016x}")).collect();
    let accepted = |sent, forwarded| CookieCase {
        sent,
        is_replaced: false,
        forwarded,
    };
    let replaced = |sent, forwarded| CookieCase {
        sent,
        is_replaced: true,
        forwarded,
    };
    vec![
        accepted(valid.to_owned(), None),
        accepted(format!("x=1; {valid}; y=2"), Some("x=1; y=2")),
        accepted(format!("x=1\r\nCookie: {valid}"), Some("x=1")),
        // An invalid cookie of the same name comes before or after the valid one.
        accepted(format!("at=0123456789abcdef; {valid}"), None),
        accepted(format!("{valid}; at=old"), None),
        // Other cookies with similar names.
        replaced("cat=1; atx=2".to_owned(), Some("cat=1; atx=2")),
        // Values that are empty, not ASCII, a plain address, truncated, or 200 unknown ids.
        replaced("at=".to_owned(), None),
        replaced("at=äääääääa.".to_owned(), None),
        replaced(format!("at={}", server.upstream.addr()), None),
        replaced(valid[..valid.len() - 1].to_owned(), None),
        replaced(format!("at={}", many_ids.join(".")), None),
    ]
}

#[tokio::test]
async fn replaces_only_invalid_cookies() {
    let a = Server::new("a");
    let gateway = TestGateway::start(proxy_to_service(sticky_service([a.url()])));
    let valid = Browser::at(gateway.addr(), "a").await.cookie;
    for CookieCase {
        sent, is_replaced, ..
    } in cookie_cases(&valid, &a)
    {
        let reply = get_with_headers(gateway.addr(), "/", &format!("Cookie: {sent}\r\n")).await;
        let new_cookie = cookie_of(&reply);
        assert_eq!(reply.status, 200, "{sent}");
        assert_eq!(new_cookie.is_some(), is_replaced, "{sent}");
        if let Some(new_cookie) = new_cookie {
            assert!(new_cookie.starts_with(&valid), "{sent}: {new_cookie}");
            assert!(new_cookie.len() < 150, "the cookie grows: {new_cookie}");
        }
    }
}

#[tokio::test]
async fn removes_only_sticky_cookie_from_request() {
    let a = Server::new("a");
    let gateway = TestGateway::start(proxy_to_service(sticky_service([a.url()])));
    let valid = Browser::at(gateway.addr(), "a").await.cookie;
    for CookieCase {
        sent, forwarded, ..
    } in cookie_cases(&valid, &a)
    {
        get_with_headers(gateway.addr(), "/", &format!("Cookie: {sent}\r\n")).await;
        assert_eq!(
            a.last_request_header("cookie").as_deref(),
            forwarded,
            "{sent}"
        );
    }
}

#[tokio::test]
async fn moves_client_off_unhealthy_endpoint() {
    let upstreams = servers();
    let mut service = sticky_service(urls(&upstreams[..2]));
    service["health_check"] = quick_checks();
    let gateway = TestGateway::start(proxy_to_service(service));
    let mut browser = Browser::at(gateway.addr(), "a").await;
    upstreams[0].set_status(500);
    wait_for_health(&gateway, 0, "unhealthy").await;
    assert_eq!(browser.get(gateway.addr(), "/").await, "b+");

    // The client does not return after the endpoint has recovered.
    upstreams[0].set_status(200);
    wait_for_health(&gateway, 0, "healthy").await;
    browser.assert_stays(gateway.addr(), "b").await;
}

#[tokio::test]
async fn moves_client_on_retry_only_if_endpoint_is_down() {
    let [a, b, _] = servers();
    let gateway = TestGateway::start(proxy_to_service(sticky_service([a.url(), b.url()])));
    let mut browser = Browser::at(gateway.addr(), "a").await;

    // A retry after an error response does not move the client.
    a.set_status(502);
    assert_eq!(browser.get(gateway.addr(), "/").await, "b");
    assert_eq!(b.last_request_header("cookie"), None);
    a.set_status(200);
    browser.assert_stays(gateway.addr(), "a").await;

    // A retry after a refused connection does.
    drop(a);
    assert_eq!(browser.get(gateway.addr(), "/").await, "b+");
}

#[tokio::test]
async fn sets_no_cookie_on_error_response() {
    let a = Server::new("a");
    a.set_status(500);
    let gateway = TestGateway::start(proxy_to_service(sticky_service([a.url()])));
    // With a cookie, the result would be `a+`.
    assert_eq!(Browser::default().get(gateway.addr(), "/").await, "a");
}

#[tokio::test]
async fn moves_only_clients_of_removed_endpoints() {
    let [a, b, c] = servers();
    let gateway = TestGateway::start(proxy_to_service(sticky_service([a.url(), b.url()])));
    let mut browser = Browser::at(gateway.addr(), "a").await;
    put_service(&gateway, sticky_service([c.url(), b.url(), a.url()])).await;
    browser.assert_stays(gateway.addr(), "a").await;

    // An endpoint with weight 0 keeps its clients, and gets no new ones.
    let draining = json!([{"url": a.url(), "weight": 0}, b.url()]);
    put_service(&gateway, sticky_service(draining)).await;
    browser.assert_stays(gateway.addr(), "a").await;
    assert_eq!(distribution(gateway.addr(), 4).await, "b=4");

    // The client moves when its endpoint is removed, and does not move back.
    put_service(&gateway, sticky_service([b.url()])).await;
    assert_eq!(browser.get(gateway.addr(), "/").await, "b+");
    put_service(&gateway, sticky_service([a.url(), b.url()])).await;
    browser.assert_stays(gateway.addr(), "b").await;
}

#[tokio::test]
async fn shares_cookie_name_between_services() {
    let upstreams = servers();
    let mut resources = proxy_to_service(sticky_service(urls(&upstreams)));
    let mut other = sticky_service(urls(&upstreams));
    other["name"] = "other".into();
    resources["services"].as_array_mut().unwrap().push(other);
    let route = json!({"name": "other", "paths": ["/other"], "service": "other"});
    resources["routes"].as_array_mut().unwrap().push(route);
    let gateway = TestGateway::start(resources);
    let mut browser = Browser::at(gateway.addr(), "a").await;

    // The second service adds its endpoint to the cookie, which then works for both services.
    let first_response = browser.get(gateway.addr(), "/other").await;
    let other_server = first_response.strip_suffix('+').unwrap();
    for _ in 0..4 {
        assert_eq!(browser.get(gateway.addr(), "/").await, "a");
        assert_eq!(browser.get(gateway.addr(), "/other").await, other_server);
    }
}

#[tokio::test]
async fn keeps_one_endpoint_per_rollout_version() {
    let [a, b, c] = servers();
    let d = Server::new("d");
    let gateway = TestGateway::start(proxy_to_service(sticky_service([a.url(), b.url()])));
    let mut browser = Browser::at(gateway.addr(), "a").await;
    let changes = proxy_to_service(sticky_service([c.url(), d.url()]));
    let rollout = json!({"changes": changes, "steps": ["50%"], "interval": "1h", "sticky": "none"});
    let started = gateway
        .admin("POST", "/api/v1/rollout", Some(rollout))
        .await;
    assert_eq!(started.status, 201, "{}", started.text());
    let mut seen = std::collections::BTreeSet::new();
    for _ in 0..60 {
        seen.insert(browser.get(gateway.addr(), "/").await);
    }
    let seen = Vec::from_iter(seen).join(" ");

    // The live version keeps `a`, and the candidate chooses one endpoint once.
    assert!(seen == "a c c+" || seen == "a d d+", "{seen}");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn keeps_cookies_valid_after_restart_only_with_same_storage() {
    use super::dns::{Dns, Zone};
    let a = Server::new("a");
    // `pods.test` has two addresses. This server is at the second one, and sends no `X-Server`, so
    // `Browser` names it by its status, `200`.
    let _second = TestUpstream::echo_at(SocketAddr::from(([127, 0, 0, 2], a.port())));
    let mut zone = Zone::default();
    zone.hosts.extend([("pods.test", 1), ("pods.test", 2)]);
    let dns = Dns::start(zone).await;
    let mut config = dns.config();
    config["storage"] = json!({"path": "data"});
    config["resources"] =
        proxy_to_service(sticky_service([format!("http://pods.test:{}", a.port())]));
    let gateway = Process::start(config.clone());
    let mut first = Browser::at(gateway.addr(), "a").await;
    let mut second = Browser::at(gateway.addr(), "200").await;
    let gateway = gateway.kill().serve(&[]);
    second.assert_stays(gateway.addr(), "200").await;
    first.assert_stays(gateway.addr(), "a").await;

    // A gateway with separate storage has a different cookie key, so it replaces the cookie.
    let other = Process::start(config);
    assert!(first.get(other.addr(), "/").await.ends_with('+'));
}

#[tokio::test]
async fn keeps_websocket_handshakes_on_one_endpoint() {
    let switching = |name: &str| {
        RawUpstream::with_response(format!(
            "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\nX-Server: {name}\r\n\r\n"
        ))
    };
    let a = switching("a");
    let b = switching("b");
    let gateway = TestGateway::start(proxy_to_service(sticky_service([a.url(), b.url()])));
    let handshake = async |cookie: &str| {
        let mut conn = Conn::open(gateway.addr()).await;
        conn.send(format!(
            "GET / HTTP/1.1\r\nHost: localhost\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\
             Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nCookie: {cookie}\r\n\r\n"
        ))
        .await;
        conn.read_head().await
    };
    // The first handshake has only an unrelated cookie.
    let first = handshake("x=1").await;
    assert_eq!(first.status, 101);
    for _ in 0..3 {
        let next = handshake(&cookie_of(&first).unwrap()).await;
        assert_eq!(server_of(&next), server_of(&first));
        assert_eq!(cookie_of(&next), None);
    }
}

#[tokio::test]
async fn cache_does_not_store_sticky_cookie() {
    let a = Server::new("a");
    let mut resources = proxy_to_service(sticky_service([a.url()]));
    resources["routes"][0]["plugins"] = json!([{"name": "cache", "config": {"ttl": "1h"}}]);
    let gateway = TestGateway::start(resources);
    let mut browser = Browser::default();
    assert_eq!(browser.get(gateway.addr(), "/").await, "a+");
    // A new client gets the cached response. Without `+`, it has not received the first client's
    // cookie.
    assert_eq!(Browser::default().get(gateway.addr(), "/").await, "a");
}

#[tokio::test]
async fn bypasses_cache_only_for_other_cookies() {
    let a = Server::new("a");
    let mut resources = proxy_to_service(sticky_service([a.url()]));
    resources["routes"][0]["plugins"] = json!([{"name": "cache", "config": {"ttl": "1h"}}]);
    let gateway = TestGateway::start(resources);
    let mut browser = Browser::at(gateway.addr(), "a").await;

    // With only the sticky cookie, each path reaches the upstream once.
    for path in ["/", "/second", "/second"] {
        assert_eq!(browser.get(gateway.addr(), path).await, "a");
    }
    assert_eq!(a.upstream.requests().len(), 2);

    // The cookie of `dgate/challenge` does not count either.
    browser.cookie.push_str("; dgate_challenge=1");
    browser.get(gateway.addr(), "/").await;
    assert_eq!(a.upstream.requests().len(), 2);

    // With another cookie, even a cached path reaches the upstream.
    browser.cookie.push_str("; session=1");
    browser.get(gateway.addr(), "/").await;
    assert_eq!(a.upstream.requests().len(), 3);
}

#[tokio::test]
async fn marks_only_response_with_cookie_private() {
    const PUBLIC: &str = "public, max-age=600, s-maxage=900";
    let upstream = TestUpstream::with(async |_| {
        let response = http::Response::builder().header("cache-control", PUBLIC);
        response
            .header("cdn-cache-control", "max-age=900")
            .body("a")
            .unwrap()
    });
    for plugins in [json!([]), json!([{"name": "cache"}])] {
        let mut resources = proxy_to_service(sticky_service([upstream.url()]));
        resources["routes"][0]["plugins"] = plugins;
        let gateway = TestGateway::start(resources);
        let first = get(gateway.addr(), "/").await;
        assert_eq!(first.header("cache-control"), Some("private, max-age=600"));
        assert_eq!(first.header("cdn-cache-control"), None);
        let cookie = format!("Cookie: {}\r\n", cookie_of(&first).unwrap());
        let second = get_with_headers(gateway.addr(), "/", &cookie).await;
        assert_eq!(second.header("cache-control"), Some(PUBLIC));
    }

    // Two requests without the cache, and one with it.
    assert_eq!(upstream.requests().len(), 3);
}

#[tokio::test]
async fn shares_cookie_between_gateways_with_same_key() {
    let upstreams = servers();
    let with_key = |key: &str| {
        let mut service = sticky_service(urls(&upstreams));
        service["load_balancer"]["sticky_key"] = key.into();
        service
    };
    let first = TestGateway::start(proxy_to_service(with_key("one")));
    let second = TestGateway::start(proxy_to_service(with_key("one")));
    let mut browser = Browser::at(first.addr(), "b").await;
    browser.assert_stays(second.addr(), "b").await;
    // With another key, the cookie is invalid and is replaced.
    put_service(&second, with_key("two")).await;
    assert!(browser.get(second.addr(), "/").await.ends_with('+'));
}

#[tokio::test]
async fn rejects_invalid_settings() {
    let a = Server::new("a");
    let gateway = TestGateway::start(proxy_to_service(sticky_service([a.url()])));
    for (balancing, expected) in [
        (json!({"sticky": "at", "policy": "hash"}), "`policy: hash`"),
        (json!({"sticky_key": "a"}), "needs `sticky`"),
        (json!({"sticky": "at", "sticky_key": ""}), "is empty"),
        (
            json!({"sticky": "at", "sticky_key": "${secret:a}"}),
            "secret",
        ),
        (json!({"sticky_cookie": {}}), "needs `sticky`"),
        (
            json!({"sticky": "at", "sticky_cookie": {"path": "/a;b"}}),
            "sticky_cookie.path",
        ),
        (
            json!({"sticky": "at", "sticky_cookie": {"domain": ""}}),
            "sticky_cookie.domain",
        ),
        (
            json!({"sticky": "at", "sticky_cookie": {"max_age": "0s"}}),
            "sticky_cookie.max_age",
        ),
        (
            json!({"sticky": "at", "sticky_cookie": {"value_prefix": "x"}}),
            "sticky_cookie.value_prefix",
        ),
        (json!({"sticky": ""}), "name of a cookie"),
        (json!({"sticky": "a b"}), "name of a cookie"),
        (json!({"sticky": "a=b"}), "name of a cookie"),
        (json!({"sticky": "cookie:id"}), "name of a cookie"),
        (json!({"sticky": "a".repeat(129)}), "name of a cookie"),
    ] {
        let service = json!({"urls": [a.url()], "load_balancer": balancing});
        let reply = gateway.admin("PUT", "/api/v1/service/default/svc", Some(service));
        let reply = reply.await;
        let text = reply.text();
        assert_eq!(reply.status, 422, "{text}");
        assert!(
            text.contains(expected) && text.contains("/load_balancer/sticky"),
            "{text}"
        );
    }
}
