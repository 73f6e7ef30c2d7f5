//! Tests of forwarding in a whole gateway: request and response headers, `strict_requests`, and the
//! errors for failed upstreams.

use dgate_tests::client::{exchange, send_raw};
use dgate_tests::gateway::{TestGateway, proxy_to};
use dgate_tests::upstream::{ClosedPort, RawUpstream, RecordedRequest, TestUpstream};
use serde_json::{Value, json};

/// Sends a GET request with these headers after `Host: shop.test`. Returns the request that the
/// upstream got.
async fn forward(gateway: &TestGateway, upstream: &TestUpstream, headers: &str) -> RecordedRequest {
    let head = format!("GET /x HTTP/1.1\r\nHost: shop.test\r\n{headers}\r\n");
    let response = send_raw(gateway.addr(), head).await;
    assert_eq!(response.status, 200, "{}", response.text());
    upstream.requests().pop().unwrap()
}

/// All values of a header that the upstream received.
fn header_values<'a>(forwarded: &'a RecordedRequest, name: &str) -> Vec<&'a str> {
    let values = forwarded.headers.get_all(name).iter();
    values.map(|v| v.to_str().unwrap()).collect()
}

/// An echo upstream, and a gateway with this configuration in front of it.
fn start_proxy(config: Value) -> (TestUpstream, TestGateway) {
    let upstream = TestUpstream::echo();
    let gateway = TestGateway::configured(proxy_to(upstream.url()), config);
    (upstream, gateway)
}

/// Forwarding headers that only a trusted proxy may set.
const FORWARDING_HEADERS: &str = "X-Forwarded-For: 203.0.113.7\r\nX-Forwarded-Proto: https\r\nX-Forwarded-Host: outer.test\r\n\
                    X-Forwarded-Port: 666\r\nForwarded: for=203.0.113.7\r\n";

#[tokio::test]
async fn sets_forwarding_headers_from_connection_of_untrusted_peer() {
    let (upstream, gateway) = start_proxy(json!({}));
    for headers in [
        "",
        FORWARDING_HEADERS,
        // A client cannot remove the headers by declaring them hop-by-hop.
        "Connection: X-Forwarded-For, X-Forwarded-Host\r\n",
    ] {
        let forwarded = forward(&gateway, &upstream, headers).await;
        for (name, value) in [
            ("x-forwarded-for", "127.0.0.1"),
            ("x-forwarded-proto", "http"),
            ("x-forwarded-host", "shop.test"),
            ("x-forwarded-port", "80"),
            ("x-real-ip", "127.0.0.1"),
        ] {
            assert_eq!(
                header_values(&forwarded, name),
                [value],
                "{name} with {headers:?}"
            );
        }
        assert_eq!(forwarded.header("forwarded"), None);
    }
}

#[tokio::test]
async fn removes_x_forwarded_headers_of_untrusted_peers() {
    let (upstream, gateway) = start_proxy(json!({}));
    let headers = "X-Forwarded-User: root\r\nX-Forwarded-Prefix: /admin\r\nX-Forward: kept\r\n";
    let forwarded = forward(&gateway, &upstream, headers).await;
    for name in ["x-forwarded-user", "x-forwarded-prefix"] {
        assert_eq!(forwarded.header(name), None, "{name}");
    }
    // A name that is only similar is forwarded.
    assert_eq!(forwarded.header("x-forward"), Some("kept"));
}

/// CGI-style servers treat `_` and `-` in header names alike.
#[tokio::test]
async fn removes_underscore_forwarding_headers_of_untrusted_peers() {
    let (upstream, gateway) = start_proxy(json!({}));
    let headers = "x_forwarded_for: 10.0.0.1\r\nX-Forwarded_Proto: https\r\n";
    let forwarded = forward(&gateway, &upstream, headers).await;
    for name in ["x_forwarded_for", "x-forwarded_proto"] {
        assert_eq!(forwarded.header(name), None, "{name}");
    }
}

#[tokio::test]
async fn removes_client_ip_headers_of_untrusted_peers() {
    let (upstream, gateway) = start_proxy(json!({}));
    let names = [
        "X-Real-IP",
        "x_real_ip",
        "X-Client-IP",
        "True-Client-IP",
        "True_Client_IP",
        "CF-Connecting-IP",
        "X-Cluster-Client-IP",
        "Fastly-Client-IP",
        "Client-IP",
        "Forwarded-For",
        "X-Forwarded",
        "Front-End-Https",
    ];
    let lines: String = names
        .iter()
        .map(|name| format!("{name}: 203.0.113.66\r\n"))
        .collect();
    let forwarded = forward(&gateway, &upstream, &lines).await;
    for (name, value) in &forwarded.headers {
        assert_ne!(value, "203.0.113.66", "{name}");
    }
}

#[tokio::test]
async fn derives_forwarding_headers_from_those_of_trusted_proxy() {
    let (upstream, gateway) = start_proxy(json!({"proxy": {"trusted_proxies": ["127.0.0.0/8"]}}));
    // Columns: the proxy's headers, then the expected `X-Forwarded-Proto`, `X-Forwarded-Port` and
    // `X-Real-IP`.
    for (lines, proto, port, real_ip) in [
        (
            "X-Forwarded-For: 203.0.113.7\r\n",
            "http",
            "80",
            "203.0.113.7",
        ),
        ("X-Forwarded-Proto: https\r\n", "https", "443", "127.0.0.1"),
        ("X-Forwarded-Proto: wss\r\n", "https", "443", "127.0.0.1"),
        (
            "X-Forwarded-Proto: https, http\r\n",
            "https",
            "443",
            "127.0.0.1",
        ),
        ("X-Forwarded-Proto: http\r\n", "http", "80", "127.0.0.1"),
        (
            "X-Forwarded-Proto: https\r\nX-Forwarded-Host: shop.test:8443\r\n",
            "https",
            "8443",
            "127.0.0.1",
        ),
        (
            "X-Forwarded-Proto: https\r\nX-Forwarded-Port: 444\r\n",
            "https",
            "444",
            "127.0.0.1",
        ),
        ("X-Real-IP: 203.0.113.8\r\n", "http", "80", "203.0.113.8"),
        (
            "X-Real-IP: 203.0.113.8\r\nX-Forwarded-For: 203.0.113.7\r\n",
            "http",
            "80",
            "203.0.113.7",
        ),
    ] {
        let forwarded = forward(&gateway, &upstream, lines).await;
        assert_eq!(
            header_values(&forwarded, "x-forwarded-proto"),
            [proto],
            "{lines}"
        );
        assert_eq!(
            header_values(&forwarded, "x-forwarded-port"),
            [port],
            "{lines}"
        );
        assert_eq!(header_values(&forwarded, "x-real-ip"), [real_ip], "{lines}");
    }
}

#[tokio::test]
async fn removes_underscore_forwarding_headers_of_trusted_proxies() {
    let (upstream, gateway) = start_proxy(json!({"proxy": {"trusted_proxies": ["127.0.0.0/8"]}}));
    let forged_headers = "X_Forwarded_For: 10.0.0.1\r\nX-Real_IP: 10.0.0.1\r\n";
    let forwarded = forward(&gateway, &upstream, forged_headers).await;
    for (name, value) in &forwarded.headers {
        assert_ne!(value, "10.0.0.1", "{name}");
    }
}

/// The proxy appends the address of its client to `X-Forwarded-For`.
#[tokio::test]
async fn ignores_address_claimed_behind_trusted_proxy() {
    let upstream = TestUpstream::echo();
    let mut bundle = proxy_to(upstream.url());
    bundle["routes"][0]["plugins"] = json!([
        {"name": "ip-restriction", "config": {"allow": ["127.0.0.0/8", "192.0.2.7", "2001:db8::1"]}},
    ]);
    let config = json!({"proxy": {"trusted_proxies": ["127.0.0.0/8"]}});
    let gateway = TestGateway::configured(bundle, config);
    // Each case lists the `X-Forwarded-For` lines. The client is the last entry that is not a
    // trusted proxy, and gets 200 if `ip-restriction` allows it.
    for (forwarded_for, status) in [
        (&[&b"192.0.2.7"[..]][..], 200),
        (&[b"203.0.113.7"], 403),
        // An invalid byte from the client does not hide the address that the proxy has appended.
        (&[b"\xff, 203.0.113.7"], 403),
        (&[b"192.0.2.7", b"\xff, 203.0.113.7"], 403),
        // If the last entry is no address, neither an earlier entry nor the proxy takes its place.
        (&[b"192.0.2.7", b"unknown"], 403),
        (&[b"192.0.2.7, \xff"], 403),
        // Entries before an allowed client do not matter, nor does its port.
        (&[b"\xff, 192.0.2.7"], 200),
        (&[b"203.0.113.7, 192.0.2.7:443"], 200),
        // Empty entries and further trusted proxies are skipped.
        (&[b"203.0.113.7", b"192.0.2.7, ", b"127.0.0.9"], 200),
        // An IPv6 address may have brackets and a port.
        (&[b"2001:db8::1"], 200),
        (&[b"[2001:db8::1]"], 200),
        (&[b"[2001:db8::1]:443"], 200),
        (&[b"[2001:db8::2]"], 403),
        // Without the header, the proxy itself is the client.
        (&[], 200),
    ] {
        let mut head = b"GET / HTTP/1.1\r\nHost: h\r\n".to_vec();
        for line in forwarded_for {
            head.extend([b"X-Forwarded-For: ", *line, b"\r\n"].concat());
        }
        head.extend(b"\r\n");
        let request_text = String::from_utf8_lossy(&head).into_owned();
        assert_eq!(
            send_raw(gateway.addr(), head).await.status,
            status,
            "{request_text}"
        );
    }
}

#[tokio::test]
async fn uses_headers_of_trusted_peers() {
    let (upstream, gateway) = start_proxy(json!({"proxy": {"trusted_proxies": ["127.0.0.0/8"]}}));
    let forwarded = forward(&gateway, &upstream, FORWARDING_HEADERS).await;
    assert_eq!(
        header_values(&forwarded, "x-forwarded-for"),
        ["203.0.113.7, 127.0.0.1"]
    );
    assert_eq!(header_values(&forwarded, "x-forwarded-proto"), ["https"]);
    assert_eq!(
        header_values(&forwarded, "x-forwarded-host"),
        ["outer.test"]
    );
    assert_eq!(header_values(&forwarded, "x-forwarded-port"), ["666"]);
}

#[tokio::test]
async fn takes_the_port_from_the_first_forwarded_host() {
    let (upstream, gateway) = start_proxy(json!({"proxy": {"trusted_proxies": ["127.0.0.0/8"]}}));
    // In the second case, the first host has no port, so the default for HTTPS applies.
    for (hosts, port) in [("a.test:8443, b.test", "8443"), ("a.test,b.test:81", "443")] {
        let lines = format!("X-Forwarded-Proto: https, http\r\nX-Forwarded-Host: {hosts}\r\n");
        let forwarded = forward(&gateway, &upstream, &lines).await;
        assert_eq!(
            header_values(&forwarded, "x-forwarded-port"),
            [port],
            "{hosts}"
        );
    }
}

#[tokio::test]
async fn takes_the_port_from_the_host() {
    let (upstream, gateway) = start_proxy(json!({}));
    let own = gateway.addr().port().to_string();
    for (host, port) in [
        ("shop.test", "80"),
        ("shop.test:8443", "8443"),
        ("shop.test:0081", "81"),
        ("10.0.0.7", "80"),
        ("[::1]", "80"),
        ("[::1]:81", "81"),
        (&*format!("shop.test:{own}"), &*own),
    ] {
        let head = format!("GET / HTTP/1.1\r\nHost: {host}\r\nX-Forwarded-Port: 666\r\n\r\n");
        assert_eq!(send_raw(gateway.addr(), head).await.status, 200, "{host}");
        let forwarded = upstream.requests().pop().unwrap();
        let ports = header_values(&forwarded, "x-forwarded-port");
        assert_eq!(ports, [port], "{host}");
    }

    // Without `Host`, only the listener's port is known.
    exchange(gateway.addr(), "GET / HTTP/1.0\r\n\r\n").await;
    let forwarded = upstream.requests().pop().unwrap();
    assert_eq!(header_values(&forwarded, "x-forwarded-port"), [&*own]);
}

#[tokio::test]
async fn strict_requests_rejects_unusual_request_lines() {
    let (_upstream, gateway) = start_proxy(json!({"proxy": {"strict_requests": true}}));
    for (request_line, status) in [
        // Paths that escape the root.
        ("GET /../a", 400),
        ("GET /%2e%2E/a", 400),
        ("GET /a/../../b", 400),
        ("GET //../a", 400),
        ("GET /..%2Fa", 400),
        // A NUL byte, and invalid percent-encoding, which is allowed only in the query.
        ("GET /a%00b", 400),
        ("GET /a%zz", 400),
        ("GET /100%", 400),
        ("GET /100%25?a=%zz", 200),
        // Unusual targets and methods.
        ("OPTIONS *", 400),
        ("TRACE /a", 405),
        ("delete /a", 400),
        ("DELETE /a", 200),
        // Dots that do not escape the root.
        ("GET /a/../b", 200),
        ("GET /..a/b?c=/../..", 200),
    ] {
        let head = format!("{request_line} HTTP/1.1\r\nHost: shop.test\r\n\r\n");
        assert_eq!(
            send_raw(gateway.addr(), head).await.status,
            status,
            "{request_line}"
        );
    }
}

#[tokio::test]
async fn strict_requests_rejects_unusual_headers() {
    let proxy = json!({"strict_requests": true, "limits": {"max_uri": "1KiB"}});
    let (_upstream, gateway) = start_proxy(json!({"proxy": proxy}));
    let long = format!("shop.test\r\nX-Long: {}", "a".repeat(1024));
    for (host_and_headers, status) in [
        // Invalid hosts.
        ("shop..test", 400),
        (".", 400),
        (":80", 400),
        // Only certain headers must not be repeated.
        ("shop.test\r\nAuthorization: a\r\nAuthorization: b", 400),
        ("shop.test\r\nIf-Match: a\r\nIf-Match: b", 400),
        ("shop.test\r\nX-Other: a\r\nX-Other: b", 200),
        // `max_uri` also limits each header line.
        (long.as_str(), 400),
    ] {
        let head = format!("GET /a HTTP/1.1\r\nHost: {host_and_headers}\r\n\r\n");
        assert_eq!(
            send_raw(gateway.addr(), head).await.status,
            status,
            "{host_and_headers}"
        );
    }
}

#[tokio::test]
async fn strict_requests_responds_414_to_long_request_line() {
    let proxy = json!({"strict_requests": true, "limits": {"max_uri": "1KiB"}});
    let (_upstream, gateway) = start_proxy(json!({"proxy": proxy}));
    // The path alone is below 1 KiB, but the whole request line is above it.
    let head = format!(
        "GET /{} HTTP/1.1\r\nHost: shop.test\r\n\r\n",
        "a".repeat(1020)
    );
    assert_eq!(send_raw(gateway.addr(), head).await.status, 414);
}

#[tokio::test]
async fn strict_requests_rejects_repeated_header_used_for_routing() {
    let upstream = TestUpstream::echo();
    let mut bundle = proxy_to(upstream.url());
    bundle["routes"][0]["headers"] = json!({"X-Key": "tea"});
    let gateway = TestGateway::configured(bundle, json!({"proxy": {"strict_requests": true}}));
    for (lines, status) in [("X-Key: tea", 200), ("X-Key: no\r\nX-Key: tea", 400)] {
        let head = format!("GET /a HTTP/1.1\r\nHost: shop.test\r\n{lines}\r\n\r\n");
        assert_eq!(
            send_raw(gateway.addr(), head).await.status,
            status,
            "{lines}"
        );
    }
}

#[tokio::test]
async fn appends_this_hop_to_via() {
    let (upstream, gateway) = start_proxy(json!({}));
    let forwarded = forward(&gateway, &upstream, "Via: 1.0 fred\r\n").await;
    let hops = header_values(&forwarded, "via").join(", ");
    let own_id = hops.strip_prefix("1.0 fred, 1.1 dgate-").unwrap();
    assert!(
        own_id.len() == 8 && own_id.bytes().all(|b| b.is_ascii_hexdigit()),
        "{hops}"
    );
}

#[tokio::test]
async fn uses_configured_name_in_via() {
    let (upstream, gateway) = start_proxy(json!({"proxy": {"via": "edge-1"}}));
    let forwarded = forward(&gateway, &upstream, "").await;
    assert_eq!(header_values(&forwarded, "via"), ["1.1 edge-1"]);
}

#[tokio::test]
async fn responds_508_to_request_loop() {
    let gateway = TestGateway::start(json!({}));
    gateway.apply(proxy_to(gateway.url())).await;
    let response = send_raw(gateway.addr(), "GET /round HTTP/1.1\r\nHost: h\r\n\r\n").await;
    assert_eq!(
        (response.status, response.json()["code"].clone()),
        (508, "loop_detected".into())
    );
}

#[tokio::test]
async fn creates_new_id_for_each_request() {
    let (upstream, gateway) = start_proxy(json!({}));
    let mut ids = Vec::new();
    for _ in 0..3 {
        let forwarded = forward(&gateway, &upstream, "").await;
        ids.push(forwarded.header("x-request-id").unwrap().to_owned());
    }
    ids.dedup();
    assert_eq!(ids.len(), 3);
}

#[tokio::test]
async fn keeps_request_id_of_client() {
    let (upstream, gateway) = start_proxy(json!({}));
    let forwarded = forward(&gateway, &upstream, "X-Request-Id: abc-1\r\n").await;
    assert_eq!(header_values(&forwarded, "x-request-id"), ["abc-1"]);
}

#[tokio::test]
async fn replaces_oversized_request_id() {
    let (upstream, gateway) = start_proxy(json!({}));
    let oversized_id = format!("X-Request-Id: {}\r\n", "x".repeat(1000));
    let replaced = forward(&gateway, &upstream, &oversized_id).await;
    assert!(replaced.header("x-request-id").unwrap().len() < 100);
}

/// The fields of `traceparent`: version, trace ID, parent ID and flags.
fn traceparent_fields(forwarded: &RecordedRequest) -> Vec<String> {
    let value = forwarded.header("traceparent").unwrap();
    value.split('-').map(str::to_owned).collect()
}

#[tokio::test]
async fn continues_trace_of_client() {
    let (upstream, gateway) = start_proxy(json!({}));
    let trace_id = "4bf92f3577b34da6a3ce929d0e0e4736";
    let sent = format!("traceparent: 00-{trace_id}-00f067aa0ba902b7-01\r\ntracestate: a=b\r\n");
    let continued = forward(&gateway, &upstream, &sent).await;
    assert_eq!(traceparent_fields(&continued)[1], trace_id);
    assert_eq!(continued.header("tracestate"), Some("a=b"));
}

#[tokio::test]
async fn starts_trace_without_valid_traceparent() {
    let (upstream, gateway) = start_proxy(json!({}));
    for headers in [
        "",
        "traceparent: 00-zz-1-1\r\n",
        "traceparent: 00-00000000000000000000000000000000-00f067aa0ba902b7-01\r\n",
    ] {
        let new_trace = traceparent_fields(&forward(&gateway, &upstream, headers).await);
        assert_eq!(
            new_trace.iter().map(String::len).collect::<Vec<_>>(),
            // The lengths of the version, trace ID, parent ID and flags.
            [2, 32, 16, 2],
            "{headers}"
        );
        let trace_id = &new_trace[1];
        assert_ne!(*trace_id, "0".repeat(32), "{headers}");
    }
}

#[tokio::test]
async fn removes_only_hop_by_hop_headers_from_response() {
    let upstream = RawUpstream::with_response(
        "HTTP/1.1 200 OK\r\nConnection: X-Private\r\nX-Private: 1\r\nKeep-Alive: timeout=9\r\nX-Public: 2\r\n\
         Set-Cookie: a=1; Path=/\r\nSet-Cookie: b=2, 3\r\nContent-Length: 1\r\n\r\nh",
    );
    let gateway = TestGateway::start(proxy_to(upstream.url()));
    let response = send_raw(gateway.addr(), "GET / HTTP/1.1\r\nHost: h\r\n\r\n").await;
    for name in ["x-private", "keep-alive"] {
        assert_eq!(response.header(name), None, "{name}");
    }
    assert_eq!(response.header("x-public"), Some("2"));
    assert_eq!(
        response.headers_named("set-cookie").collect::<Vec<_>>(),
        ["a=1; Path=/", "b=2, 3"]
    );
}

#[tokio::test]
async fn removes_only_hop_by_hop_headers_from_request() {
    let upstream = RawUpstream::with_response("HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\nh");
    let gateway = TestGateway::start(proxy_to(upstream.url()));
    send_raw(
        gateway.addr(),
        "GET / HTTP/1.1\r\nHost: h\r\nConnection: keep-alive, X-Secret-Hop\r\nX-Secret-Hop: 1\r\nKeep-Alive: timeout=5\r\n\
         TE: gzip\r\nProxy-Connection: keep-alive\r\nX-Kept: 2\r\nX-Empty:\r\n\r\n",
    )
    .await;
    let sent = String::from_utf8(upstream.received(0))
        .unwrap()
        .to_lowercase();
    // `gzip` is the value of `TE`.
    for name in ["x-secret-hop", "keep-alive:", "proxy-connection", "gzip"] {
        assert!(!sent.contains(name), "{name} in {sent}");
    }
    assert!(
        sent.contains("\r\nx-kept: 2\r\n") && sent.contains("\r\nx-empty:"),
        "{sent}"
    );
}

#[tokio::test]
async fn sends_host_according_to_preserve_host() {
    let upstream = TestUpstream::echo();
    let urls = [upstream.url()];
    let gateway = TestGateway::start(json!({
        "namespaces": [{"name": "default"}],
        "services": [{"name": "plain", "urls": urls}, {"name": "hosted", "urls": urls, "preserve_host": true}],
        "routes": [
            {"name": "a", "paths": ["/plain"], "service": "plain"},
            {"name": "b", "paths": ["/hosted"], "service": "hosted"},
            {"name": "c", "paths": ["/route-hosted"], "service": "plain", "preserve_host": true},
            {"name": "d", "paths": ["/route-plain"], "service": "hosted", "preserve_host": false},
        ],
    }));
    let upstream_host = upstream.addr().to_string();
    for (path, host) in [
        ("/plain", &*upstream_host),
        ("/hosted", "shop.test:8443"),
        ("/route-hosted", "shop.test:8443"),
        ("/route-plain", &*upstream_host),
    ] {
        // An absolute target has the same meaning as Host.
        for target in [path.to_owned(), format!("http://shop.test:8443{path}")] {
            let response = send_raw(
                gateway.addr(),
                format!("GET {target} HTTP/1.1\r\nHost: shop.test:8443\r\n\r\n"),
            )
            .await;
            assert_eq!(response.status, 200, "{target}");
            let forwarded = upstream.requests().pop().unwrap();
            assert_eq!(
                (header_values(&forwarded, "host"), forwarded.path()),
                (vec![host], path),
                "{target}"
            );
        }
    }
}

#[tokio::test]
async fn adds_response_headers_to_proxied_and_error_responses() {
    let closed_port = ClosedPort::new();
    let upstream = TestUpstream::echo();
    let mut bundle = proxy_to(upstream.url());
    let dead_service = json!({"name": "dead", "urls": [format!("http://{}", closed_port.addr())], "retry": {"attempts": 0}});
    bundle["services"]
        .as_array_mut()
        .unwrap()
        .push(dead_service);
    let routes = bundle["routes"].as_array_mut().unwrap();
    routes.push(json!({"name": "dead", "paths": ["/dead"], "service": "dead"}));
    let gateway = TestGateway::configured(
        bundle,
        json!({"proxy": {"response_headers": {"X-Edge": "edge-1"}}}),
    );
    for (path, status) in [("/x", 200), ("/dead", 502)] {
        let response = send_raw(
            gateway.addr(),
            format!("GET {path} HTTP/1.1\r\nHost: h\r\n\r\n"),
        )
        .await;
        assert_eq!(
            (response.status, response.header("x-edge")),
            (status, Some("edge-1")),
            "{path}"
        );
    }
}

#[tokio::test]
async fn adds_response_headers_when_the_request_cannot_be_parsed() {
    let headers = json!({"X-Escaped": "{{client.ip}}", "X-Edge": "edge-1", "NEL": r#"{"max_age":0}"#,
        "Content-Type": "text/html", "X-Path": "{request.path}"});
    let config = json!({"proxy": {"placeholders": true, "response_headers": headers}});
    let gateway = TestGateway::configured(json!({}), config);
    let long = "a".repeat(200_000);
    for (request, status) in [
        ("GET / HTTP/1.1\r\nno colon\r\n\r\n".to_owned(), 400),
        (format!("GET /{long} HTTP/1.1\r\nHost: h\r\n\r\n"), 414),
        (format!("GET / HTTP/1.1\r\nX-A: {long}\r\n\r\n"), 431),
    ] {
        let response = send_raw(gateway.addr(), request).await;
        assert_eq!(response.status, status);
        // Escaped braces are no placeholder.
        assert_eq!(response.header("x-escaped"), Some("{client.ip}"));
        // The error keeps its own `Content-Type`. Headers with placeholders are omitted.
        assert_eq!(
            ["x-edge", "nel", "content-type", "x-path"].map(|name| response.header(name)),
            [
                Some("edge-1"),
                Some(r#"{"max_age":0}"#),
                Some("application/problem+json"),
                None
            ],
            "{status}"
        );
    }
}

/// A gateway whose only route, `/dead`, leads to the closed port.
fn start_with_dead_route(closed_port: &ClosedPort) -> TestGateway {
    let mut bundle = proxy_to(format!("http://{}", closed_port.addr()));
    bundle["routes"][0]["paths"] = json!(["/dead"]);
    TestGateway::start(bundle)
}

#[tokio::test]
async fn sends_problem_documents_without_internal_details() {
    let closed_port = ClosedPort::new();
    let gateway = start_with_dead_route(&closed_port);
    for (path, status, code) in [
        ("/dead", 502, "upstream_connect_failed"),
        ("/none", 404, "no_route"),
    ] {
        let response = send_raw(
            gateway.addr(),
            format!("GET {path} HTTP/1.1\r\nHost: h\r\nX-Request-Id: abc-1\r\n\r\n"),
        )
        .await;
        let problem = response.json();
        assert_eq!(
            response.header("content-type"),
            Some("application/problem+json")
        );
        assert_eq!(
            (response.status, &problem["status"]),
            (status, &status.into())
        );
        assert_eq!(
            (&problem["code"], &problem["request_id"]),
            (&code.into(), &"abc-1".into())
        );
        assert_eq!(problem["type"], format!("urn:dgate:error:{code}"));
        assert!(
            problem["title"].is_string() && !response.text().contains("127.0.0.1"),
            "{problem}"
        );
    }
}

#[tokio::test]
async fn omits_problem_document_in_response_to_head() {
    let closed_port = ClosedPort::new();
    let gateway = start_with_dead_route(&closed_port);
    for (path, status) in [("/dead", 502), ("/none", 404)] {
        let head = send_raw(
            gateway.addr(),
            format!("HEAD {path} HTTP/1.1\r\nHost: h\r\n\r\n"),
        )
        .await;
        assert_eq!((head.status, head.body.len()), (status, 0));
    }
}

#[tokio::test]
async fn responds_504_for_slow_upstream() {
    let upstream = RawUpstream::silent();
    let mut bundle = proxy_to(upstream.url());
    bundle["services"][0]["timeouts"] = json!({"request": "200ms"});
    let gateway = TestGateway::start(bundle);
    let response = send_raw(gateway.addr(), "GET / HTTP/1.1\r\nHost: h\r\n\r\n").await;
    assert_eq!(
        (response.status, response.json()["code"].clone()),
        (504, "upstream_timeout".into())
    );
}

#[tokio::test]
async fn responds_502_for_unsupported_transfer_coding() {
    let upstream = RawUpstream::with_response(
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip, chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n",
    );
    let gateway = TestGateway::start(proxy_to(upstream.url()));
    let response = send_raw(gateway.addr(), "GET / HTTP/1.1\r\nHost: h\r\n\r\n").await;
    assert_eq!(response.status, 502, "{}", response.text());
    assert_eq!(response.json()["code"], "upstream_protocol");
}

#[tokio::test]
async fn ignores_content_length_of_chunked_responses() {
    // The body has 10 bytes, so one length is too small and the other too large.
    for length in [4, 100] {
        let upstream = RawUpstream::with_response(format!(
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nContent-Length: {length}\r\n\r\n\
             a\r\n0123456789\r\n0\r\n\r\n"
        ));
        let gateway = TestGateway::start(proxy_to(upstream.url()));
        let response = send_raw(gateway.addr(), "GET / HTTP/1.1\r\nHost: h\r\n\r\n").await;
        assert_eq!(
            (response.status, response.text().as_str()),
            (200, "0123456789")
        );
    }
}

#[tokio::test]
async fn response_headers_replace_upstream_headers_except_cookies() {
    let upstream = TestUpstream::with(|_| async {
        let response = http::Response::builder().header("set-cookie", "session=7");
        response
            .header("server", "app")
            .body(String::new())
            .unwrap()
    });
    let headers = json!({"Set-Cookie": "region=eu", "Server": "edge"});
    let config = json!({"proxy": {"response_headers": headers}});
    let gateway = TestGateway::configured(proxy_to(upstream.url()), config);
    let response = send_raw(gateway.addr(), "GET / HTTP/1.1\r\nHost: h\r\n\r\n").await;
    let values_of = |name: &str| response.headers_named(name).collect::<Vec<_>>();
    assert_eq!(values_of("set-cookie"), ["session=7", "region=eu"]);
    assert_eq!(values_of("server"), ["edge"]);
}
