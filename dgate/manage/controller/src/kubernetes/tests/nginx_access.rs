//! Tests ingress-nginx exemptions from authentication and rate limits, and the requests sent to
//! external authentication services.

use super::annotations::{FIRST, FIRST_LINE, SECOND};
use super::fixture::Fixture;
use dgate_tests::upstream::{RawUpstream, TestUpstream};

const PASSWORD: &str = "auth-type: basic, auth-secret: users";
const CHALLENGE: &str = "/.well-known/acme-challenge/token";

#[tokio::test]
async fn acme_challenges_skip_authentication_but_not_source_ranges() {
    let mut fixture = Fixture::new().await;
    fixture.secret("users", &[("auth", FIRST_LINE)]);
    let paths = ["Prefix / a", &format!("Exact {CHALLENGE} b")];
    fixture.nginx("web", &format!("{{{PASSWORD}}}"), &paths);
    fixture
        .expect(&[(CHALLENGE, "b"), (&format!("{CHALLENGE}-not"), "401")])
        .await;
    fixture.nginx(
        "web",
        &format!("{{{PASSWORD}, satisfy: any, whitelist-source-range: 10.0.0.0/8}}"),
        &paths,
    );
    fixture.expect(&[(CHALLENGE, "403")]).await;
    fixture.nginx(
        "web",
        "{auth-url: 'http://login.test', auth-response-headers: X-User}",
        &paths,
    );
    fixture.expect(&[(CHALLENGE, "b")]).await;
    assert!(
        fixture
            .gateway
            .forwarded(&format!("{CHALLENGE} | X-User: root"), "x-user")
            .await
            .is_empty()
    );
}

#[tokio::test]
async fn satisfy_any_accepts_an_allowed_ip_or_either_authentication_method() {
    let mut fixture = Fixture::new().await;
    fixture.secret("users", &[("auth", FIRST_LINE)]);
    let accepting = TestUpstream::echo();
    let rejecting = RawUpstream::with_response(
        "HTTP/1.1 401 Unauthorized\r\nContent-Length: 0\r\nConnection: close\r\n\r\n",
    );
    for (more, without_password) in [
        ("whitelist-source-range: 127.0.0.1/8", "a"),
        ("whitelist-source-range: 10.0.0.0/8", "401"),
        (
            "whitelist-source-range: 127.0.0.0/8, denylist-source-range: 127.0.0.1",
            "401",
        ),
        ("denylist-source-range: 10.0.0.0/8", "401"),
        (
            "whitelist-source-range: 10.0.0.0/8, limit-whitelist: 127.0.0.0/8",
            "401",
        ),
        (&format!("auth-url: '{}'", accepting.url()), "a"),
        (&format!("auth-url: '{}'", rejecting.url()), "401"),
    ] {
        fixture.nginx(
            "web",
            &format!("{{{PASSWORD}, satisfy: any, {more}}}"),
            &["Prefix / a"],
        );
        fixture
            .expect(&[("/", without_password), (&format!("/ | {FIRST}"), "a")])
            .await;
        assert_eq!(fixture.warnings("Ingress web"), "", "{more}");
    }
    fixture.expect(&[(&format!("/ | {SECOND}"), "401")]).await;
    assert_eq!(
        fixture.gateway.send("/").await.header("www-authenticate"),
        Some("Basic realm=\"dgate\"")
    );
    fixture.nginx(
        "web",
        "{satisfy: any, whitelist-source-range: 10.0.0.0/8}",
        &["Prefix / a"],
    );
    fixture.nginx("younger", "{limit-whitelist: 127.0.0.0/8}", &["Prefix / b"]);
    fixture.expect(&[("/", "403")]).await;
}

#[tokio::test]
async fn only_the_listed_networks_are_exempt_from_a_limit() {
    let mut fixture = Fixture::new().await;
    for (network, third) in [("127.0.0.0/8", "a"), ("10.0.0.0/8", "503")] {
        fixture.nginx(
            "web",
            &format!("{{limit-rpm: '1', limit-burst-multiplier: '1', limit-whitelist: {network}}}"),
            &["Prefix / a"],
        );
        fixture
            .expect(&[("/", "a"), ("/", "a"), ("/", third)])
            .await;
    }
}

#[tokio::test]
async fn the_authentication_service_gets_the_method_and_the_headers_of_a_snippet() {
    let mut fixture = Fixture::new().await;
    let service = RawUpstream::with_response(
        "HTTP/1.1 401 Unauthorized\r\nContent-Length: 0\r\nConnection: close\r\n\r\n",
    );
    let annotations = format!(
        "{{auth-url: '{}/$namespace', auth-method: POST, auth-signin: 'https://login.test/?rd=x&rm=$request_method',
          auth-snippet: 'proxy_set_header X-Verb $request_method;'}}",
        service.url()
    );
    fixture.nginx("web", &annotations, &["Prefix / a"]);
    fixture
        .expect(&[("DELETE /", "302 https://login.test/?rd=x&rm=DELETE")])
        .await;
    let check = String::from_utf8(service.received(0))
        .unwrap()
        .to_lowercase();
    for part in ["post /shop ", "x-verb: delete", "content-length: 0"] {
        assert!(check.contains(part), "{part}: {check}");
    }
}
