//! Tests the ingress-nginx annotations that select the Service and pod for a request.

use super::fixture::Fixture;
use super::https_client::Authority;
use dgate_tests::upstream::TestUpstream;
use std::collections::BTreeSet;

/// Sends `first_request`, and returns a request for `/` that carries the resulting session cookie.
async fn request_with_session(fixture: &Fixture, first_request: &str) -> String {
    let reply = fixture.gateway.send(first_request).await;
    let (cookie, _) = reply.header("set-cookie").unwrap().split_once(';').unwrap();
    format!("/ | Cookie: theme=dark; {cookie}")
}

#[tokio::test]
async fn sessions_keep_their_backend_when_the_canary_weight_changes() {
    let mut fixture = Fixture::new().await;
    fixture.nginx(
        "main",
        "{affinity: cookie}",
        &["Prefix / a", "Prefix /other c"],
    );
    fixture.sync().await;
    let older = request_with_session(&fixture, "/").await;
    let from_other_service = request_with_session(&fixture, "/other").await;
    fixture.nginx(
        "next",
        "{canary: 'true', canary-weight: '100'}",
        &["Prefix / b"],
    );
    fixture
        .expect(&[
            ("/", "b"),
            (&older, "a"),
            (&from_other_service, "b"),
            ("/ | Cookie: INGRESSCOOKIE=17.25.3|5f0c", "a"),
        ])
        .await;
    let newer = request_with_session(&fixture, &from_other_service).await;
    fixture.nginx(
        "next",
        "{canary: 'true', canary-weight: '0'}",
        &["Prefix / b"],
    );
    fixture.expect(&[("/", "a"), (&newer, "b")]).await;
    fixture.nginx(
        "next",
        "{canary: 'true', affinity-canary-behavior: legacy}",
        &["Prefix / b"],
    );
    fixture.expect(&[(&newer, "a")]).await;
}

#[tokio::test]
async fn the_session_cookie_has_the_attributes_of_the_annotations() {
    let mut fixture = Fixture::new().await;
    let annotations = "{affinity: cookie, session-cookie-path: /shop, session-cookie-domain: .app.test,
        session-cookie-samesite: None, session-cookie-secure: 'true', session-cookie-expires: '7200'}";
    fixture.nginx("web", annotations, &["Prefix / a"]);
    fixture.sync().await;
    let reply = fixture.gateway.send("/").await;
    let (_, attributes) = reply
        .header("set-cookie")
        .unwrap()
        .split_once("; ")
        .unwrap();
    assert_eq!(
        attributes,
        "Path=/shop; HttpOnly; SameSite=None; Domain=.app.test; Max-Age=7200; Secure"
    );
}

#[tokio::test]
async fn a_hash_keeps_each_key_on_one_pod() {
    let mut fixture = Fixture::new().await;
    fixture.endpoint("a", "second", TestUpstream::named("2"), "{}");
    for key in ["$arg_user", "$request_uri", "${host}-$arg_user"] {
        fixture.nginx(
            "web",
            &format!("{{upstream-hash-by: '{key}'}}"),
            &["Prefix / a"],
        );
        fixture.sync().await;
        let mut pods = BTreeSet::new();
        for user in 0..32 {
            let request = format!("/?user={user}");
            let outcome = fixture.gateway.response_summary(&request).await;
            assert_eq!(
                fixture.gateway.response_summary(&request).await,
                outcome,
                "{key}"
            );
            pods.extend(outcome.chars().next());
        }
        assert_eq!(pods.len(), 2, "{key}");
    }
}

#[tokio::test]
async fn the_default_backend_serves_while_the_service_has_no_endpoints() {
    let mut fixture = Fixture::new().await;
    fixture.nginx("web", "{default-backend: b}", &["Prefix / a"]);
    fixture.expect(&[("/", "a")]).await;
    fixture.delete("EndpointSlice a");
    fixture.expect(&[("/", "b")]).await;
    assert_eq!(fixture.gateway.forwarded("/", "x-code").await, ["503"]);
    fixture.service("a");
    fixture.expect(&[("/", "a")]).await;
}

/// The backend is a second gateway with an Ingress that requires a client certificate.
#[tokio::test]
async fn proxy_ssl_verifies_the_backend_and_presents_a_certificate() {
    let mut fixture = Fixture::new().await;
    let mut backend = Fixture::new().await;
    let authority = Authority::new();
    let [cert, key] = authority.issue(&["app.test"]);
    let entries = [
        ("ca.crt", &*authority.pem()),
        ("tls.crt", &cert),
        ("tls.key", &key),
    ];
    fixture.secret("pair", &entries);
    backend.secret("pair", &entries);
    backend.ingress(
        "inner",
        "{auth-tls-secret: pair}",
        &["Prefix / c"],
        "{ingressClassName: nginx, host: app.test, tls: [{secretName: pair}]}",
    );
    backend.sync().await;
    let slice = serde_json::json!({
        "metadata": {"labels": {"kubernetes.io/service-name": "a"}},
        "endpoints": [{"addresses": ["127.0.0.1"]}],
        "ports": [{"name": "web", "port": backend.listener(443).port()}],
    });
    fixture.put_object("EndpointSlice a", slice);
    for (name, outcome) in [("app.test", "c"), ("wrong.test", "502")] {
        let annotations = format!(
            "{{backend-protocol: HTTPS, proxy-ssl-secret: pair, proxy-ssl-verify: 'on', proxy-ssl-name: {name}}}"
        );
        fixture.nginx("web", &annotations, &["Prefix / a"]);
        fixture.expect(&[("/", outcome)]).await;
    }
}
