//! What the upstream learns about the client and its URL.

use super::Imported;
use dgate_tests::client::send_raw;
use dgate_tests::process::TestDir;
use dgate_tests::upstream::TestUpstream;

const MAP: &str =
    "map $http_x_forwarded_proto $proto { default $http_x_forwarded_proto; '' $scheme; }";

/// Sends `headers` to a gateway with the translation, and compares the headers that the upstream
/// gets.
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

#[tokio::test]
async fn a_proxy_in_front_chooses_the_scheme_but_not_the_address_or_the_host() {
    let headers = "Host: a.test\r\nX-Forwarded-Proto: https\r\nX-Forwarded-Host: b.test\r\n\
        X-Forwarded-For: 10.1.1.1\r\nX-Real-IP: 10.1.1.1";
    let expected = [
        ("x-forwarded-proto", "https"),
        ("x-forwarded-host", "a.test"),
        ("host", "a.test"),
        ("x-real-ip", "127.0.0.1"),
    ];
    for value in ["$http_x_forwarded_proto", "$proto"] {
        let site = format!(
            "{MAP}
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

#[test]
fn a_value_that_needs_a_trusted_proxy_gets_a_note() {
    // The directives, and whether private networks are trusted.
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
        ("proxy_set_header X-Forwarded-Port $pid;", false),
        (
            "proxy_set_header X-Forwarded-Proto $http_x_forwarded_proto; proxy_set_header Host $host:81;",
            false,
        ),
    ];
    for (directives, trusts) in cases {
        let imported = Imported::from_text(&format!(
            "server {{ location / {{ {directives} proxy_pass http://app; }} }}"
        ));
        assert!(
            imported.notes.contains("`proxy.trusted_proxies`"),
            "{directives}"
        );
        let trusted = &imported.config["proxy"]["trusted_proxies"];
        assert_eq!(trusted.is_array(), trusts, "{directives}");
    }
}

#[tokio::test]
async fn an_unusual_value_replaces_that_of_the_gateway() {
    let site = "server { location / {
        proxy_set_header X-Forwarded-Host www.$host; proxy_pass http://UPSTREAM;
    } }";
    assert_forwarded(site, "Host: a.test", &[("x-forwarded-host", "www.a.test")]).await;
}

#[tokio::test]
async fn a_path_can_follow_the_host_of_a_proxy_in_front() {
    let site = "map $http_x_forwarded_host $site { default $http_x_forwarded_host; '' $host; }
        server { location / { proxy_set_header X-Forwarded-Host $site/office; proxy_pass http://UPSTREAM; } }";
    assert_forwarded(
        site,
        "Host: a.test",
        &[("x-forwarded-host", "a.test/office")],
    )
    .await;
}

#[tokio::test]
async fn a_source_of_addresses_chooses_neither_the_host_nor_the_scheme() {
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

#[test]
fn the_id_in_a_response_is_never_that_of_the_client() {
    for set in ["", "proxy_set_header X-Request-ID $request_id;"] {
        let imported = Imported::from_text(&format!(
            "server {{ {set} add_header X-Request-ID $request_id; location / {{ proxy_pass http://app; }} }}"
        ));
        let text = &imported.text;
        assert!(text.contains("trust_incoming: false"), "{text}");
        assert!(!text.contains("echo"), "{text}");
        assert!(!text.contains("{request.id}"), "{text}");
    }
}

#[test]
fn a_server_is_recognized_in_the_middle_of_a_line() {
    for start in [
        "limit_req_zone $binary_remote_addr zone=a:1m rate=1r/s;",
        MAP,
    ] {
        let site = format!("{start} server {{ location / {{ proxy_pass http://app; }} }}");
        assert_eq!(Imported::from_text(&site).route("root")["service"], "app");
    }
}

#[test]
fn a_source_of_addresses_does_not_choose_the_host_of_a_redirect() {
    for (names, host) in [("a.test", "a.test"), ("*.a.test", "{request.direct.host}")] {
        let imported = Imported::from_text(&format!(
            "set_real_ip_from 127.0.0.1; server {{ return 404; }}
            server {{ server_name {names}; return 301 https://$host/new; }}"
        ));
        let text = &imported.text;
        assert!(text.contains(&format!("https://{host}/new")), "{text}");
    }
}

#[tokio::test]
async fn forwarded_comes_from_the_usual_maps() {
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

#[test]
fn a_trusted_proxy_chooses_neither_of_two_schemes_nor_the_sign_in_url() {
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
    assert_eq!(text.matches("{request.direct.scheme}").count(), 2, "{text}");
}

#[test]
fn a_source_of_addresses_in_only_one_location_gets_a_note_and_closes_limits() {
    let cases = [
        ("", false),
        ("limit_req zone=rate;", true),
        ("limit_conn open 1;", true),
        ("deny 192.0.2.1;", true),
    ];
    for (check, is_closed) in cases {
        let imported = Imported::from_text(&format!(
            "limit_req_zone $binary_remote_addr zone=rate:1m rate=1r/s;
            limit_conn_zone $binary_remote_addr zone=open:1m;
            server {{
                location / {{ set_real_ip_from 10.0.0.0/8; {check} proxy_pass http://app; }}
                location /other {{ proxy_pass http://app; }}
            }}"
        ));
        let notes = &imported.notes;
        assert!(notes.contains("`set_real_ip_from` is omitted"), "{notes}");
        assert_eq!(imported.is_closed("root"), is_closed, "{check}");
    }
}
