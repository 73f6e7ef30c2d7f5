//! Tests Gateway API backend settings: per-backend filters, retries and client certificates.

use super::fixture::{Fixture, certificate};
use dgate_tests::upstream::TestUpstream;
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

#[tokio::test]
async fn each_backend_has_its_own_headers() {
    let mut fixture = Fixture::new().await;
    let backends = ["a", "b"].map(|name| {
        let changes = json!({"set": [{"name": "X-Version", "value": name}]});
        json!({"name": name, "port": 80, "filters": [
            {"type": "RequestHeaderModifier", "requestHeaderModifier": changes},
            {"type": "ResponseHeaderModifier", "responseHeaderModifier": changes},
            {"type": "URLRewrite", "urlRewrite": {"hostname": name}},
        ]})
    });
    fixture.route("web", &json!([{"backendRefs": backends}]).to_string());
    fixture.sync().await;
    let mut servers = BTreeSet::new();
    for _ in 0..40 {
        let reply = fixture.gateway.send("/ | X-Version: old").await;
        let echo = reply.json();
        assert_eq!(reply.header("x-version"), echo["server"].as_str());
        for name in ["x-version", "host"] {
            assert!(
                echo["headers"]
                    .as_array()
                    .unwrap()
                    .contains(&json!([name, echo["server"]])),
                "{echo}"
            );
        }
        servers.insert(echo["server"].to_string());
    }
    assert_eq!(servers.len(), 2);
}

#[tokio::test]
async fn only_the_listed_statuses_are_retried_and_not_before_the_backoff() {
    let mut fixture = Fixture::new().await;
    let attempts = Arc::new(AtomicUsize::new(0));
    let counted = attempts.clone();
    let failing = TestUpstream::with(move |request| {
        counted.fetch_add(1, Relaxed);
        let response = http::Response::builder().status(&request.path()[1..]);
        std::future::ready(response.body(String::new()).unwrap())
    });
    fixture.endpoint("a", "a", failing, "{}");
    fixture.route("web", "[{retry: {codes: [500], attempts: 2, backoff: 100ms}, backendRefs: [{name: a, port: 80}]}]");
    fixture
        .expect(&[("/503", "503"), ("POST /500", "500")])
        .await;
    assert_eq!(attempts.swap(0, Relaxed), 2);
    let start = Instant::now();
    assert_eq!(fixture.gateway.response_summary("/500").await, "500");
    assert_eq!(attempts.load(Relaxed), 3);
    // A busy machine only makes this longer.
    assert!(start.elapsed() >= Duration::from_millis(200));
}

#[tokio::test]
async fn requests_fail_until_the_backend_client_certificate_exists() {
    let mut fixture = Fixture::new().await;
    fixture.put_gateway("edge", "listeners: [{name: http, port: 80, protocol: HTTP}], tls: {backend: {clientCertificateRef: {name: own}}}");
    fixture.secret("ca", &[("ca.crt", &certificate("a.test")[0])]);
    fixture.put("BackendTLSPolicy a", "{targetRefs: [{name: a}], validation: {hostname: a.test, caCertificateRefs: [{kind: Secret, name: ca}],
          subjectAltNames: [{type: URI, uri: 'spiffe://test/a'}]}}");
    fixture.attach("a", "name: edge");
    fixture.expect(&[("/", "500")]).await;
    assert_eq!(
        fixture.conditions("Gateway edge", ""),
        "Accepted Programmed ResolvedRefs:InvalidClientCertificateRef"
    );
    fixture.tls_secret("own", "gateway.test");
    fixture.sync().await;
    assert_eq!(fixture.warnings("HTTPRoute a"), "");
    let printed = fixture.applier.to_yaml();
    assert!(printed.contains("client_cert") && printed.contains("spiffe://test/a"));
    assert!(!printed.contains("PRIVATE KEY"));
}
