//! Tests that an annotation that may restrict access is never skipped, on any kind of object.

use super::fixture::Fixture;
use crate::testing::yaml;
use serde_json::json;

const ROUTE: &str = "{parentRefs: [{name: edge}], rules: [{backendRefs: [{name: a, port: 80}]}]}";

fn put_annotated(fixture: &mut Fixture, name: &str, annotation: &str, spec: &str) {
    let metadata = json!({"annotations": {annotation: "keys"}});
    fixture.put_object(name, json!({"metadata": metadata, "spec": yaml(spec)}));
}

#[tokio::test]
async fn an_http_route_with_a_restricting_annotation_is_closed() {
    let mut fixture = Fixture::new().await;
    for annotation in [
        "dgate.io/filters",
        "konghq.com/plugins",
        "nginx.ingress.kubernetes.io/auth-url",
    ] {
        put_annotated(&mut fixture, "HTTPRoute web", annotation, ROUTE);
        fixture.expect(&[("/", "500")]).await;
        fixture.assert_warning("HTTPRoute web", annotation);
    }
}

#[tokio::test]
async fn an_http_route_with_another_annotation_is_served() {
    let mut fixture = Fixture::new().await;
    for annotation in ["konghq.com/strip-path", "example.com/author"] {
        put_annotated(&mut fixture, "HTTPRoute web", annotation, ROUTE);
        fixture.expect(&[("/", "a")]).await;
    }
}

#[tokio::test]
async fn a_tcp_route_with_a_restricting_annotation_has_no_backend() {
    let mut fixture = Fixture::new().await;
    fixture.listeners("[{name: db, port: 5432, protocol: TCP}]");
    put_annotated(&mut fixture, "TCPRoute db", "konghq.com/plugins", ROUTE);
    fixture.sync().await;
    fixture.assert_warning("TCPRoute db", "connections are closed");
    assert_eq!(fixture.service_urls(), [json!([])]);
}

#[tokio::test]
async fn filters_on_a_gateway_close_its_routes() {
    let mut fixture = Fixture::new().await;
    fixture.put("HTTPRoute web", ROUTE);
    fixture.expect(&[("/", "a")]).await;
    let spec = "{gatewayClassName: dgate, listeners: [{name: http, port: 80, protocol: HTTP}]}";
    put_annotated(&mut fixture, "Gateway edge", "dgate.io/filters", spec);
    fixture.expect(&[("/", "500")]).await;
    fixture.assert_warning("HTTPRoute web", "has no effect on Gateway shop/edge");
}

#[tokio::test]
async fn filters_on_a_service_close_its_routes() {
    let mut fixture = Fixture::new().await;
    fixture.put("HTTPRoute web", ROUTE);
    put_annotated(
        &mut fixture,
        "Service a",
        "dgate.io/filters",
        "{ports: [{name: web, port: 80}]}",
    );
    fixture.expect(&[("/", "500")]).await;
}

#[tokio::test]
async fn a_restriction_with_another_prefix_closes_an_ingress() {
    let mut fixture = Fixture::new().await;
    for name in [
        "ingress.kubernetes.io/whitelist-source-range",
        "example.com/allowlist-source-range",
        "example.com/auth-url",
    ] {
        fixture.nginx("web", &format!("{{{name}: value}}"), &["Prefix / a"]);
        fixture.expect(&[("/", "500")]).await;
        fixture.assert_warning("Ingress web", "--annotations-prefix");
    }
    for annotations in [
        "{example.com/denylist-source-range: 192.0.2.0/24, denylist-source-range: 192.0.2.0/24}",
        "{example.com/enable-modsecurity: 'false'}",
        "{haproxy-ingress.github.io/auth-url: value}",
    ] {
        fixture.nginx("web", annotations, &["Prefix / a"]);
        fixture.expect(&[("/", "a")]).await;
    }
}

#[tokio::test]
async fn a_certificate_for_another_host_causes_a_warning() {
    let mut fixture = Fixture::new().await;
    fixture.tls_secret("site", "other.test");
    let more =
        "{ingressClassName: dgate, host: app.test, tls: [{hosts: [app.test], secretName: site}]}";
    fixture.ingress("web", "{}", &["Prefix / a"], more);
    fixture.sync().await;
    fixture.assert_warning("Ingress web", "not valid for `app.test`");
}
