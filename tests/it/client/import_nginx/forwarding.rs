//! Tests of imported forwarding headers, and of which client-supplied values the gateway trusts.

use super::Imported;
use dgate_tests::client::send_raw;
use dgate_tests::process::TestDir;
use dgate_tests::upstream::TestUpstream;

const SCHEME_MAP: &str =
    "map $http_x_forwarded_proto $proto { default $http_x_forwarded_proto; '' $scheme; }";

/// Serves the import of `site` and sends `headers`. Asserts that the response is 200 and that the
/// upstream receives the `expected` headers.
async fn assert_forwarded(site: &str, headers: &str, expected: &[(&str, &str)]) {
    let upstream = TestUpstream::echo();
    let imported = Imported::from_text(&site.replace("UPSTREAM", &upstream.addr().to_string()));
    let gateway = imported.serve(TestDir::new());
    let reply = send_raw(
        gateway.addr(),
        format!("GET / HTTP/1.1\r\n{headers}\r\n\r\n"),
    )
    .await;
    assert_eq!(reply.status, 200, "{}", imported.text);
    let requests = upstream.requests();
    for (name, value) in expected {
        assert_eq!(requests[0].header(name), Some(*value), "{}", imported.text);
    }
}

/// A site that relays `X-Forwarded-Proto` is behind a TLS proxy, so the import trusts private
/// networks. That includes this test's client, which acts as the proxy.
#[tokio::test]
async fn trusts_front_proxy_only_for_scheme() {
    let headers = "Host: a.test\r\nX-Forwarded-Proto: https\r\nX-Forwarded-Host: b.test\r\n\
        X-Forwarded-For: 10.1.1.1\r\nX-Real-IP: 10.1.1.1";
    let expected = [
        ("x-forwarded-proto", "https"),
        ("x-forwarded-host", "a.test"),
        ("host", "a.test"),
        ("x-real-ip", "127.0.0.1"),
    ];
    // The site denies 10.1.1.1, so trusting the forged address would cause a 403.
    for value in ["$http_x_forwarded_proto", "$proto"] {
        let site = format!(
            "{SCHEME_MAP}
            server {{ location / {{
                deny 10.1.1.1;
                proxy_set_header Host $host;
                proxy_set_header X-Forwarded-Host $host;
                proxy_set_header X-Real-IP $remote_addr;
                proxy_set_header X-Forwarded-Proto {value};
                proxy_pass http://UPSTREAM;
            }} }}"
        );
        assert_forwarded(&site, headers, &expected).await;
    }
}

/// nginx accepts forwarding headers from any client, but the gateway only from trusted proxies.
#[test]
fn notes_trusted_proxies_and_sets_them_only_for_forwarded_scheme() {
    // Every case gets the note. The flag says whether the import also sets `trusted_proxies`.
    let cases = [
        (
            "proxy_set_header X-Forwarded-Proto $http_x_forwarded_proto;",
            true,
        ),
        ("proxy_set_header X-Scheme $http_x_forwarded_proto;", true),
        (
            "proxy_set_header X-Forwarded-Ssl $http_x_forwarded_ssl;",
            false,
        ),
        ("proxy_set_header X-Real-IP $http_cf_connecting_ip;", false),
        // `$pid` cannot be translated, so the gateway sets the header itself.
        ("proxy_set_header X-Forwarded-Port $pid;", false),
        // The scheme is relayed, but trust would let `X-Forwarded-Host` choose this custom `Host`.
        (
            "proxy_set_header X-Forwarded-Proto $http_x_forwarded_proto; proxy_set_header Host $host:81;",
            false,
        ),
    ];
    for (directives, sets_trusted_proxies) in cases {
        let imported = Imported::from_text(&format!(
            "server {{ location / {{ {directives} proxy_pass http://app; }} }}"
        ));
        assert!(
            imported.notes.contains("`proxy.trusted_proxies`"),
            "{directives}"
        );
        let trusted = &imported.config["proxy"]["trusted_proxies"];
        assert_eq!(trusted.is_array(), sets_trusted_proxies, "{directives}");
    }
}

#[tokio::test]
async fn keeps_custom_forwarded_header_value() {
    let site = "server { location / {
        proxy_set_header X-Forwarded-Host www.$host; proxy_pass http://UPSTREAM;
    } }";
    assert_forwarded(site, "Host: a.test", &[("x-forwarded-host", "www.a.test")]).await;
}

#[tokio::test]
async fn forwards_server_port_whatever_host_says() {
    let site = "server { listen 80; location / {
        proxy_set_header X-Forwarded-Port $server_port; proxy_pass http://UPSTREAM;
    } }";
    assert_forwarded(site, "Host: a.test:8080", &[("x-forwarded-port", "80")]).await;
}

#[tokio::test]
async fn appends_path_to_forwarded_host() {
    let site = "map $http_x_forwarded_host $site { default $http_x_forwarded_host; '' $host; }
        server { location / { proxy_set_header X-Forwarded-Host $site/office; proxy_pass http://UPSTREAM; } }";
    assert_forwarded(
        site,
        "Host: a.test",
        &[("x-forwarded-host", "a.test/office")],
    )
    .await;
}

/// `set_real_ip_from` trusts a proxy for the client's IP address only.
#[tokio::test]
async fn real_ip_source_cannot_set_host_or_scheme() {
    let headers = "Host: A.test:81\r\nX-Forwarded-Host: forged\r\nX-Forwarded-Proto: https";
    let expected = [
        ("x-site", "http://a.test"),
        ("host", "A.test:81"),
        ("x-forwarded-host", "a.test"),
        ("x-forwarded-proto", "http"),
    ];
    for port in [80, 8080] {
        let site = format!(
            "server {{ listen {port}; set_real_ip_from 127.0.0.1; location / {{
                proxy_set_header X-Site $scheme://$host;
                proxy_set_header Host $host;
                proxy_set_header X-Forwarded-Host $host;
                proxy_set_header X-Forwarded-Proto $scheme;
                proxy_pass http://UPSTREAM;
            }} }}"
        );
        assert_forwarded(&site, headers, &expected).await;
    }
}

/// nginx always generates `$request_id`, so the response must not have an ID that the client chose.
#[test]
fn echoes_generated_request_id_instead_of_client_value() {
    for directive in ["", "proxy_set_header X-Request-ID $request_id;"] {
        let imported = Imported::from_text(&format!(
            "server {{ {directive} add_header X-Request-ID $request_id; location / {{ proxy_pass http://app; }} }}"
        ));
        let text = &imported.text;
        assert!(text.contains("trust_incoming: false"), "{text}");
        // The `request-id` plugin echoes its ID by default, so `echo: false` must be absent.
        assert!(!text.contains("echo"), "{text}");
        // This placeholder may have the client's value.
        assert!(!text.contains("{request.id}"), "{text}");
    }
}

/// `{request.host}` would honor a trusted proxy's `X-Forwarded-Host`, which nginx's `$host`
/// ignores. The import uses the server's only name, or else `{request.direct.host}`, which ignores
/// it too.
#[test]
fn real_ip_source_cannot_set_redirect_host() {
    for (names, host) in [("a.test", "a.test"), ("*.a.test", "{request.direct.host}")] {
        let imported = Imported::from_text(&format!(
            "set_real_ip_from 127.0.0.1; server {{ return 404; }}
            server {{ server_name {names}; return 301 https://$host/new; }}"
        ));
        let text = &imported.text;
        assert!(text.contains(&format!("https://{host}/new")), "{text}");
    }
}

/// These two maps are the conventional way to build `Forwarded` in nginx. The client is not a
/// trusted proxy, so its `for=forged` is dropped.
#[tokio::test]
async fn translates_standard_forwarded_maps() {
    let site = r#"
        map $remote_addr $element {
            ~^[0-9.]+$ "for=$remote_addr";
            ~^[0-9A-Fa-f:.]+$ "for=\"[$remote_addr]\"";
            default "for=unknown";
        }
        map $http_forwarded $all { "~^[a-z=]+$" "$http_forwarded, $element"; default "$element"; }
        server { location / {
            proxy_set_header Forwarded "$all;proto=$scheme;host=\"$http_host\"";
            proxy_pass http://UPSTREAM;
        } }"#;
    let expected = [("forwarded", r#"for=127.0.0.1;proto=http;host="a.test""#)];
    assert_forwarded(site, "Host: a.test\r\nForwarded: for=forged", &expected).await;
}

/// Like nginx's `$scheme`, `{request.direct.scheme}` ignores `X-Forwarded-Proto`. The server
/// listens with and without TLS, so the scheme is not a constant.
#[test]
fn uses_direct_scheme_despite_trusted_proxy() {
    let imported = Imported::from_text(
        "server { listen 80; listen 443 ssl; set_real_ip_from 127.0.0.1;
            location = /auth { internal; proxy_pass http://auth; }
            location / {
                auth_request /auth;
                error_page 401 $scheme://$host/login;
                proxy_set_header X-Forwarded-Proto $scheme;
                proxy_pass http://app;
            }
        }",
    );
    let text = &imported.text;
    assert!(
        text.contains("{request.direct.scheme}://{request.direct.host}/login"),
        "{text}"
    );
    // Once in the login URL, and once in `X-Forwarded-Proto`.
    assert_eq!(text.matches("{request.direct.scheme}").count(), 2, "{text}");
}

/// `trusted_proxies` is global, so one location's `set_real_ip_from` is omitted. A restriction in
/// that location would then apply to the wrong address, so the import blocks the route, which then
/// responds with 500.
#[test]
fn blocks_limits_that_need_per_location_real_ip() {
    let cases = [
        ("", false),
        ("limit_req zone=rate;", true),
        ("limit_conn open 1;", true),
        ("deny 192.0.2.1;", true),
    ];
    for (restriction, is_blocked) in cases {
        let imported = Imported::from_text(&format!(
            "limit_req_zone $binary_remote_addr zone=rate:1m rate=1r/s;
            limit_conn_zone $binary_remote_addr zone=open:1m;
            server {{
                location / {{ set_real_ip_from 10.0.0.0/8; {restriction} proxy_pass http://app; }}
                location /other {{ proxy_pass http://app; }}
            }}"
        ));
        let notes = &imported.notes;
        assert!(notes.contains("`set_real_ip_from` is omitted"), "{notes}");
        assert_eq!(imported.is_blocked("root"), is_blocked, "{restriction}");
    }
}
