//! Tests of a service's `outbound_proxy` and of `proxy.fetch_proxy`. Only the test's proxy resolves
//! the names below `far.test`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use data_encoding::BASE64;
use dgate_core::internal::upstream::{HttpsProxy, ProxySettings};
use dgate_core::upstream::{Resolve, Resolved};
use dgate_core::{Body, BoxError, BoxFuture, Error, ErrorKind, Request, Target, Upstream};
use dgate_tests::cli::{assert_exit_code, assert_succeeds, client};
use dgate_tests::client::{Conn, DEADLINE, get, poll_until, send_head, send_raw};
use dgate_tests::fixtures::{mock_route, proxy_to_service, route_bundle};
use dgate_tests::gateway::TestGateway;
use dgate_tests::process::{Process, TestDir};
use dgate_tests::upstream::{ClosedPort, RawUpstream, TestProxy, TestUpstream};
use serde_json::{Value, json};

use crate::core::upstream::tls::{acceptor, authority, serve_with};

const PASSWORD: &str = "p@ss/word:1";

fn basic(password: &str) -> String {
    format!(
        "Basic {}",
        BASE64.encode(format!("ann:{password}").as_bytes())
    )
}

fn far(addr: SocketAddr) -> String {
    format!("api.far.test:{}", addr.port())
}

/// A bundle whose service logs in to the proxy with the secret `proxy`.
fn through(proxy_url: &str, mut service: Value) -> Value {
    service["outbound_proxy"] =
        json!({"url": proxy_url, "username": "ann", "password": "${secret:proxy}"});
    let mut bundle = proxy_to_service(service);
    bundle["secrets"] = json!([{"name": "proxy", "data": PASSWORD}]);
    bundle
}

#[tokio::test]
async fn pools_connections_and_keeps_the_password_from_upstream_log_and_export() {
    let upstream = TestUpstream::echo();
    let proxy = TestProxy::start();
    proxy.require(&basic(PASSWORD));
    let service = json!({"urls": [format!("http://{}", far(upstream.addr()))]});
    let gateway = Process::start(json!({
        "log": {"level": "trace"}, "proxy": {"workers": 1}, "resources": through(&proxy.url(), service),
    }));

    for _ in 0..3 {
        assert_eq!(get(gateway.addr(), "/").await.status, 200);
    }
    assert_eq!(proxy.destinations(), [far(upstream.addr())]);
    assert_eq!(upstream.requests()[0].header("proxy-authorization"), None);

    let cli = client(&gateway);
    let explained = assert_succeeds(&cli, &["explain", "http://localhost/"]);
    assert!(
        explained.contains("connects through the proxy 127.0.0.1:"),
        "{explained}"
    );
    let shown = explained + &assert_succeeds(&cli, &["export"]) + &gateway.output();
    assert!(shown.contains("${secret:proxy}"));
    assert!(!shown.contains(PASSWORD) && !shown.contains(&basic(PASSWORD)[6..]));
    // The gateway does not look up a name that the proxy resolves.
    assert!(!shown.contains("cannot be resolved"));
}

#[tokio::test]
async fn changed_secret_replaces_the_connections_and_cannot_be_deleted() {
    let upstream = TestUpstream::echo();
    let proxy = TestProxy::start();
    let service = json!({"urls": [format!("http://{}", far(upstream.addr()))]});
    let gateway = TestGateway::start(through(&proxy.url(), service));
    assert_eq!(get(gateway.addr(), "/").await.status, 200);

    proxy.require(&basic("new"));
    for (password, status) in [("wrong", 502), ("new", 200)] {
        let secret = json!({"name": "proxy", "data": password});
        gateway.apply(json!({"secrets": [secret]})).await;
        assert_eq!(get(gateway.addr(), "/").await.status, status);
    }
    let deleted = gateway
        .admin("DELETE", "/api/v1/secret/default/proxy", None)
        .await;
    assert_eq!(deleted.status, 422, "{}", deleted.text());
}

#[tokio::test]
async fn cleartext_requests_use_absolute_form_unless_they_need_a_tunnel() {
    // Like Squid by default, this proxy opens no tunnel to port 80. It responds to other requests
    // with their head.
    let proxy = RawUpstream::start(|mut conn| async move {
        while let Ok(head) = conn.read_head().await {
            let is_tunnel = head.starts_with("CONNECT ");
            let status = if is_tunnel { 403 } else { 200 };
            let length = head.len();
            conn.write(format!(
                "HTTP/1.1 {status} X\r\nContent-Length: {length}\r\n\r\n{head}"
            ))
            .await?;
        }
        Ok(())
    });
    let mut bundle = through(&proxy.url(), json!({"urls": ["http://api.far.test/v1"]}));
    let mut preserving = bundle["routes"][0].clone();
    preserving["name"] = "preserving".into();
    preserving["paths"] = json!(["/host"]);
    preserving["preserve_host"] = true.into();
    bundle["routes"].as_array_mut().unwrap().push(preserving);
    let gateway = TestGateway::configured(bundle, json!({"proxy": {"workers": 1}}));
    let credentials = format!("\r\nProxy-Authorization: {}\r\n", basic(PASSWORD));

    for (method, path, headers) in [
        ("GET", "/host", ""),
        ("TRACE", "/", ""),
        ("OPTIONS", "/", "Max-Forwards: 0\r\n"),
        ("GET", "/", "Cache-Control: max-stale, only-if-cached\r\n"),
        ("GET", "/", "Connection: Upgrade\r\nUpgrade: websocket\r\n"),
        ("GET", "/", "Authorization: NTLM TlRMTVNTUAAB\r\n"),
    ] {
        let head = get(gateway.addr(), "/a?b=c").await.text();
        let line = "GET http://api.far.test/v1/a?b=c HTTP/1.1\r\n";
        assert!(head.starts_with(line), "{head}");
        assert!(head.contains(&credentials), "{head}");

        let headers = format!("Host: shop.test\r\n{headers}");
        let reply = send_head(gateway.addr(), method, path, &headers).await;
        assert_eq!(reply.status, 502, "{method} {path} {headers}");
        assert_eq!(reply.json()["code"], "outbound_proxy_failed");
    }
    // The requests in absolute form have shared one connection.
    assert_eq!(proxy.connections(), 7);
}

#[tokio::test]
async fn cleartext_requests_bypass_the_cache_of_the_proxy() {
    let upstream = TestUpstream::echo();
    let proxy = TestProxy::start();
    let service = json!({"urls": [format!("http://{}", far(upstream.addr()))]});
    let gateway = TestGateway::start(through(&proxy.url(), service));

    let headers = "Host: a.test\r\nCache-Control: max-age=60\r\n";
    for (method, first_line) in [("GET", "no-cache, no-store"), ("DELETE", "max-age=60")] {
        let reply = send_head(gateway.addr(), method, "/", headers).await;
        assert_eq!(reply.status, 200);
        let requests = upstream.requests();
        let forwarded = requests.last().unwrap().header("cache-control");
        assert_eq!(forwarded, Some(first_line), "{method}");
    }
}

#[tokio::test]
async fn error_pages_of_the_proxy_do_not_reach_the_client() {
    for (head, code) in [
        ("407 X", "outbound_proxy_failed"),
        ("401 X\r\nServer: tinyproxy/1.11.2", "outbound_proxy_failed"),
        (
            "403 X\r\nX-Squid-Error: ERR_ACCESS_DENIED 0",
            "outbound_proxy_failed",
        ),
        (
            "503 X\r\nX-Squid-Error: ERR_DNS_FAIL 0",
            "upstream_connect_failed",
        ),
        (
            "502 X\r\nX-Squid-Error: ERR_ZERO_SIZE_OBJECT 0",
            ErrorKind::UpstreamReset.code(),
        ),
        (
            "500 X\r\nServer: tinyproxy/1.11.1",
            "upstream_connect_failed",
        ),
        (
            "503 X\r\nServer: tinyproxy/1.11.1",
            ErrorKind::UpstreamReset.code(),
        ),
        ("403 X", "from_endpoint"),
        ("503 X", "from_endpoint"),
    ] {
        let body = r#"{"code": "from_endpoint"}"#;
        let proxy = RawUpstream::with_response(format!("HTTP/1.1 {head}\r\n\r\n{body}"));
        let service = json!({"urls": ["http://api.far.test"], "retry": {"attempts": 0}});
        let gateway = TestGateway::start(through(&proxy.url(), service));
        let reply = get(gateway.addr(), "/").await;
        assert_eq!(reply.json()["code"], code, "{head}");
    }
}

#[tokio::test]
async fn post_fails_over_if_the_proxy_cannot_reach_an_endpoint() {
    let upstream = TestUpstream::echo();
    let closed = ClosedPort::new();
    let proxy = TestProxy::start();
    let backup = json!({"url": format!("http://{}", far(upstream.addr())), "backup": true});
    let service = json!({"urls": [format!("http://{}", far(closed.addr())), backup]});
    let gateway = TestGateway::start(through(&proxy.url(), service));

    let post = "POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 5\r\n\r\norder";
    assert_eq!(send_raw(gateway.addr(), post).await.status, 200);
    assert_eq!(&upstream.requests()[0].body[..], b"order");
}

#[tokio::test]
async fn negotiates_tls_and_http2_inside_the_tunnel() {
    let authority = authority();
    let secure = serve_with(acceptor(&authority, &["h2"])).await;
    let proxy = TestProxy::start();
    let tls = json!({"ca_cert": authority.pem(), "server_name": "localhost"});
    let service = json!({"urls": [format!("https://{}", far(secure))], "tls": tls});
    let gateway = TestGateway::start(through(&proxy.url(), service));
    assert_eq!(get(gateway.addr(), "/").await.text(), "HTTP/2.0");

    let cleartext = TestUpstream::echo();
    let destination = format!("[::1]:{}", cleartext.addr().port());
    let service = json!({"urls": [format!("h2c://{destination}")]});
    gateway.apply(through(&proxy.url(), service)).await;
    assert_eq!(get(gateway.addr(), "/").await.status, 200);
    assert_eq!(cleartext.requests()[0].version, http::Version::HTTP_2);
    assert_eq!(proxy.destinations(), [far(secure), destination]);
}

#[tokio::test]
async fn relays_websockets() {
    let upstream = RawUpstream::start(|mut conn| async move {
        conn.read_head().await?;
        conn.write("HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
            .await?;
        let message = conn.read_exact(4).await?;
        conn.write(message).await
    });
    let proxy = TestProxy::start();
    let service = json!({"urls": [format!("http://{}", far(upstream.addr()))]});
    let gateway = TestGateway::start(through(&proxy.url(), service));

    let mut conn = Conn::open(gateway.addr()).await;
    conn.send("GET / HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
        .await;
    assert_eq!(conn.read_head().await.status, 101);
    conn.send("ping").await;
    assert_eq!(conn.read_exact(4).await, b"ping");
}

#[tokio::test]
async fn stream_keeps_the_bytes_that_arrive_with_the_proxys_response() {
    let proxy = RawUpstream::start(|mut conn| async move {
        conn.read_head().await?;
        conn.write("HTTP/1.1 100 Wait\r\n\r\nHTTP/1.1 200 OK\r\n\r\n220 ready")
            .await?;
        conn.hold().await
    });
    let upstream = Upstream::builder()
        .allow_tcp()
        .endpoint("tcp://mail.far.test:25")
        .outbound_proxy(Some(named_proxy(&proxy.url(), &[])));
    let ctx = dgate_core::Exchange::new(Default::default());
    let connection = upstream.build().unwrap().connect_tcp(&ctx).await.unwrap();

    let mut greeting = [0; 16];
    let length = connection.socket().peek(&mut greeting).await.unwrap();
    assert_eq!(&greeting[..length], b"220 ready");
    assert!(
        proxy
            .received(0)
            .starts_with(b"CONNECT mail.far.test:25 HTTP/1.1\r\n")
    );
}

#[tokio::test]
async fn failures_of_the_proxy_do_not_count_against_the_endpoint() {
    let proxy = TestProxy::start();
    let locked = TestProxy::start();
    locked.require(&basic("other"));
    let closed = ClosedPort::new();
    let not_http = RawUpstream::with_response("SSH-2.0\r\n\r\n");
    for (proxy_url, host, cause) in [
        (
            locked.url(),
            "api",
            "407 Proxy Authentication Required: check the user name",
        ),
        (
            proxy.url(),
            "denied",
            "403 Forbidden: allow CONNECT to denied.far.test:443",
        ),
        (
            format!("http://{}", closed.addr()),
            "api",
            "Connection refused",
        ),
        (not_http.url(), "api", "the response is not valid HTTP"),
    ] {
        let service = json!({
            "urls": [format!("https://{host}.far.test")],
            "circuit_breaker": {"consecutive_failures": 1},
            "health_check": {
                "active": {"interval": "50ms", "unhealthy": 1},
                "passive": {"failures": 1, "max_ejected": 1},
            },
        });
        let gateway = Process::start(json!({"resources": through(&proxy_url, service)}));
        let line = gateway.wait_for_line("health check cannot pass the outbound proxy");
        assert!(line.contains(cause), "{line}");

        for _ in 0..4 {
            let reply = get(gateway.addr(), "/").await;
            assert_eq!(reply.status, 502);
            assert_eq!(reply.json()["code"], "outbound_proxy_failed");
        }
        let line = gateway.wait_for_line("outbound_proxy_failed");
        assert!(line.contains(cause), "{line}");
        let log = gateway.output();
        for blame in ["endpoint gets no", "endpoint accepts no", "circuit breaker"] {
            assert!(!log.contains(blame), "{log}");
        }
    }
}

#[tokio::test]
async fn rejected_request_is_retried_only_for_another_endpoint() {
    let upstream = TestUpstream::echo();
    let proxy = TestProxy::start();
    let denied = "http://denied.far.test";
    let gateway = TestGateway::start(through(&proxy.url(), json!({"urls": [denied]})));
    assert_eq!(get(gateway.addr(), "/").await.status, 502);
    assert_eq!(proxy.destinations(), ["denied.far.test:80"]);

    let backup = json!({"url": format!("http://{}", far(upstream.addr())), "backup": true});
    gateway
        .apply(through(&proxy.url(), json!({"urls": [denied, backup]})))
        .await;
    assert_eq!(get(gateway.addr(), "/").await.status, 200);
}

#[tokio::test]
async fn endpoint_that_the_proxy_cannot_reach_fails_over_and_becomes_unhealthy() {
    let upstream = TestUpstream::echo();
    let closed = ClosedPort::new();
    let proxy = TestProxy::start();
    let urls = [closed.addr(), upstream.addr()].map(|addr| format!("http://{}", far(addr)));
    let service = json!({"urls": urls, "health_check": {"active": {"interval": "50ms"}}});
    let gateway = Process::start(json!({"resources": through(&proxy.url(), service)}));

    for _ in 0..2 {
        assert_eq!(get(gateway.addr(), "/").await.status, 200);
    }
    let line = gateway.wait_for_line("endpoint gets no requests");
    let cause = format!("cannot reach {}: GET returned 503", far(closed.addr()));
    assert!(line.contains(&cause), "{line}");
}

#[tokio::test]
async fn service_opts_in_to_the_variables() {
    let upstream = TestUpstream::echo();
    let proxy = TestProxy::start();
    proxy.require(&basic("s:1"));
    // 0.0.0.0 reaches this machine without counting as loopback.
    let port = upstream.addr().port();
    for (host, no_proxy, is_proxied) in [
        ("0.0.0.0", "corp.test, 0.0.0.0:1 <local>".to_owned(), true),
        ("0.0.0.0", format!("corp.test 0.0.0.0:{port}"), false),
        ("0.0.0.0", "corp.test,\n\t0.0.0.0".to_owned(), false),
        ("127.0.0.1", String::new(), false),
    ] {
        let service = json!({"urls": [format!("http://{host}:{port}")], "outbound_proxy": {"from_environment": true}});
        let config = json!({
            "version": 1, "log": {"format": "json"}, "proxy": {"listen": "127.0.0.1:0"},
            "admin": {"listen": "127.0.0.1:0"}, "resources": proxy_to_service(service),
        });
        let gateway = TestDir::new()
            .file("dgate.yaml", &config.to_string())
            .env("HTTPS_PROXY", &proxy.url().replace("//", "//ann:s%3A1@"))
            .env("NO_PROXY", &no_proxy)
            .serve(&[]);
        let before = proxy.destinations().len();
        assert_eq!(get(gateway.addr(), "/").await.status, 200);
        assert_eq!(
            proxy.destinations().len() > before,
            is_proxied,
            "{host} {no_proxy}"
        );
    }
}

#[tokio::test]
async fn telemetry_and_notifications_follow_the_variables() {
    let proxy = TestProxy::start();
    let otlp = json!({"endpoint": "https://denied.otlp.far.test", "signals": ["metrics"], "interval": "100ms"});
    let config = json!({
        "version": 1, "log": {"format": "json"}, "proxy": {"listen": "127.0.0.1:0"},
        "admin": {"listen": "127.0.0.1:0"}, "telemetry": {"otlp": otlp},
    });
    let gateway = TestDir::new()
        .file("dgate.yaml", &config.to_string())
        .env("HTTPS_PROXY", &proxy.url())
        .env("NO_PROXY", "corp.test")
        .serve(&[]);
    let live = route_bundle(mock_route("shop", "live"));
    let applied = gateway.call_api("POST", "apply", Some(live)).await;
    assert_eq!(applied.status, 200, "{}", applied.text());
    let rollout = json!({
        "changes": route_bundle(mock_route("shop", "next")), "steps": ["50%"], "interval": "1h",
        "notify": {"url": "https://denied.hooks.far.test/a"},
    });
    let started = gateway.call_api("POST", "rollout", Some(rollout)).await;
    assert_eq!(started.status, 201, "{}", started.text());

    for destination in ["denied.otlp.far.test:443", "denied.hooks.far.test:443"] {
        poll_until(DEADLINE, destination, async || {
            proxy
                .destinations()
                .iter()
                .any(|asked| asked == destination)
        })
        .await;
    }
}

fn named_proxy(url: &str, no_proxy: &[String]) -> Arc<HttpsProxy> {
    let settings = ProxySettings {
        url: Some(url),
        no_proxy,
        ..ProxySettings::default()
    };
    Arc::new(HttpsProxy::new(&settings).unwrap().unwrap())
}

#[test]
fn no_proxy_matches_domains_networks_and_ports() {
    for (entry, host, is_direct) in [
        ("corp.test", "corp.test", true),
        ("corp.test", "A.Corp.Test.", true),
        ("corp.test", "megacorp.test", false),
        (".corp.test", "corp.test", true),
        ("*.CORP.test", "a.b.corp.test", true),
        ("corp.test:443", "corp.test", true),
        ("corp.test:443", "corp.test:8443", false),
        ("127.0.0.0/8", "127.1.2.3", true),
        ("127.0.0.0/8", "[::ffff:127.1.2.3]", true),
        ("127.0.0.0/8", "localhost", false),
        ("::1", "[::1]:8443", true),
        ("[::1]", "[::1]", true),
        ("[::1]:8443", "[::1]", false),
        ("::/127", "[::1]", true),
        ("*", "127.0.0.1", true),
    ] {
        let proxy = named_proxy("http://proxy.test:3128", &[entry.to_owned()]);
        let upstream = Upstream::builder()
            .outbound_proxy(Some(proxy))
            .build()
            .unwrap();
        let target = format!("https://{host}").parse().unwrap();
        assert_eq!(
            upstream.outbound_proxy_for(&target).is_none(),
            is_direct,
            "{entry} {host}"
        );
    }
}

#[test]
fn invalid_settings_are_reported_without_the_password() {
    let url = "http://proxy.test:3128";
    for (settings, expected) in [
        (json!({}), "either `url` or `from_environment: true`"),
        (json!("http://ann:hunter2@proxy.test"), "expected a map"),
        (
            json!({"url": url, "from_environment": true}),
            "either `url` or",
        ),
        (
            json!({"url": "http://ann:hunter2@proxy.test"}),
            "cannot contain credentials",
        ),
        (
            json!({"url": "socks5://proxy.test:1080"}),
            "must be `http://HOST:PORT`",
        ),
        (
            json!({"url": "https://proxy.test"}),
            "must be `http://HOST:PORT`",
        ),
        (json!({"url": url, "username": "ann"}), "needs a `password`"),
        (
            json!({"url": url, "username": "ann", "password": "hunter2"}),
            "must refer to a secret",
        ),
        (
            json!({"url": url, "username": "ann", "password": "${secret:none}"}),
            "none",
        ),
        (
            json!({"url": url, "username": "ann", "password": "${secret:line}"}),
            "line break",
        ),
        (
            json!({"url": url, "no_proxy": ["a.test,b.test"]}),
            "must be one domain",
        ),
    ] {
        let mut bundle = proxy_to_service(json!({"urls": [], "outbound_proxy": settings}));
        bundle["secrets"] = json!([{"name": "line", "data": "hunter2\n"}]);
        let dir = TestDir::new().file("bundle.json", &bundle.to_string());
        let output = dir.run(&["check", "bundle.json"]);
        assert_eq!(output.code, Some(78), "{settings}");
        assert!(output.stderr.contains(expected), "{}", output.stderr);
        assert!(!output.stderr.contains("hunter2"), "{}", output.stderr);
    }
    let settings = json!({"url": url, "username": "ann", "password": "${secret:proxy}"});
    let config = json!({"version": 1, "proxy": {"fetch_proxy": settings}});
    let dir = TestDir::new().file("dgate.yaml", &config.to_string());
    let stderr = assert_exit_code(dir.run(&["check", "dgate.yaml"]), 78).stderr;
    assert!(stderr.contains("cannot refer to a secret"), "{stderr}");
}

/// A gateway whose module fetches the URL in the query, and may reach the hosts in `net`.
fn fetching(fetch_proxy: &Value, net: &[&str]) -> Value {
    let source = "export async function requestHandler(ctx) {
        const url = new URL(ctx.request.url).search.slice(1);
        return fetch(url).catch((error) => new Response(`${error.code}: ${error.message}`, { status: 599 }));
    }";
    json!({"proxy": {"fetch_proxy": fetch_proxy}, "resources": {
        "modules": [{"name": "call", "source": source, "permissions": {"net": net}}],
        "routes": [{"name": "all", "paths": ["/**"], "modules": ["call"]}],
    }})
}

#[tokio::test]
async fn fetch_uses_the_proxy_within_the_modules_permissions_and_follows_reloads() {
    let upstream = TestUpstream::echo();
    let proxy = TestProxy::start();
    proxy.require(&basic(PASSWORD));
    let net = ["api.far.test", "127.0.0.1", "*"];
    let mut settings = json!({"url": proxy.url(), "username": "ann", "password": "outdated"});
    let gateway = Process::start(fetching(&settings, &net));
    let port = upstream.addr().port();
    let fetch = async |host: &str| get(gateway.addr(), &format!("/?http://{host}:{port}/")).await;

    let rejected = fetch("api.far.test").await.text();
    assert!(
        rejected.starts_with("outbound_proxy_failed: "),
        "{rejected}"
    );
    assert!(
        rejected.contains("407") && !rejected.contains("outdated"),
        "{rejected}"
    );

    settings["password"] = PASSWORD.into();
    gateway.reload(fetching(&settings, &net));
    poll_until(DEADLINE, "the new password", async || {
        fetch("api.far.test").await.status == 200
    })
    .await;
    let shown = assert_succeeds(&client(&gateway), &["settings"]) + &gateway.output();
    assert!(
        shown.contains("fetch_proxy.password") && !shown.contains(PASSWORD),
        "{shown}"
    );

    // Loopback is this machine, and `*` allows only public addresses.
    let tunnels = proxy.destinations().len();
    assert_eq!(fetch("127.0.0.1").await.status, 200);
    assert!(
        fetch("0.0.0.0")
            .await
            .text()
            .contains("not a public address")
    );
    assert_eq!(proxy.destinations().len(), tunnels);
}

/// Resolves `near.test` to loopback and `lan.test` to an address for documentation.
struct TwoNames;

impl Resolve for TwoNames {
    fn resolve(&self, host: &str) -> BoxFuture<Result<Resolved, BoxError>> {
        let address = match host {
            "near.test" => Ok([127, 0, 0, 1]),
            "lan.test" => Ok([192, 0, 2, 7]),
            _ => Err("no such name".into()),
        };
        Box::pin(std::future::ready(address.map(|address| Resolved {
            addresses: vec![address.into()],
            ttl: Duration::from_secs(1),
        })))
    }
}

#[tokio::test]
async fn proxy_gets_only_checked_addresses_for_restricted_targets() {
    let proxy = RawUpstream::with_response("HTTP/1.1 403 Denied\r\n\r\n");
    let upstream = Upstream::builder()
        .resolver(Arc::new(TwoNames))
        .outbound_proxy(Some(named_proxy(&proxy.url(), &[])));
    let upstream = upstream.build().unwrap();
    let target = |host: &str| format!("http://{host}").parse::<Target>().unwrap();

    for (target, cause) in [
        (target("near.test").public_only(), "not a public address"),
        (target("lan.test").public_only(), "not a public address"),
        (
            target("near.test").non_local_only(),
            "a loopback or link-local address",
        ),
        (
            target("far.test").public_only(),
            "resolves only hosts with a permission",
        ),
        (
            target("lan.test").non_local_only(),
            "allow CONNECT to 192.0.2.7:80",
        ),
    ] {
        assert_eq!(proxy.connections(), 0);
        let result = upstream.send_to(target, Request::new(Body::empty())).await;
        let error = Error::classify(result.err().unwrap()).to_string();
        assert!(error.contains(cause), "{error}");
    }
    assert!(proxy.received(0).starts_with(b"CONNECT 192.0.2.7:80 "));
}

#[tokio::test]
async fn permission_for_loopback_does_not_lead_to_the_proxys_machine() {
    let upstream = TestUpstream::echo();
    let proxy = TestProxy::start();
    let mut bundle = through(&proxy.url(), json!({"urls": ["http://api.far.test"]}));
    let source = format!("export const fetchUpstream = () => '{}';", upstream.url());
    bundle["modules"] =
        json!([{"name": "pick", "source": source, "permissions": {"net": ["127.0.0.1"]}}]);
    bundle["routes"][0]["modules"] = json!(["pick"]);
    let gateway = TestGateway::start(bundle);
    assert_eq!(get(gateway.addr(), "/").await.status, 200);
    assert!(proxy.destinations().is_empty());
}
