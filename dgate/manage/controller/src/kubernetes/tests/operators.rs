//! Tests how translated objects coexist with gateway resources that an operator created manually.

use super::fixture::Fixture;

const WITH_TLS: &str = "{ingressClassName: dgate, host: app.test, tls: [{secretName: site}]}";

#[tokio::test]
async fn an_ingress_overrides_neither_a_route_nor_a_domain() {
    let mut fixture = Fixture::new().await;
    fixture.tls_secret("site", "app.test");
    fixture
        .gateway
        .apply_manually(
            "{routes: [{name: admin, paths: ['/admin/**'], plugins: [key-auth, mock]}]}",
        )
        .await;
    fixture.ingress(
        "web",
        "{}",
        &["Prefix / a", "Prefix /admin/users a"],
        WITH_TLS,
    );
    fixture.expect(&[("/", "a"), ("/admin/users", "401")]).await;
    fixture.gateway.apply_manually("{namespaces: [{name: team}], domains: [{namespace: team, name: all, patterns: ['*.test']}]}").await;
    fixture.expect(&[("/", "404")]).await;
}

#[tokio::test]
async fn an_ingress_user_cannot_impersonate_a_consumer() {
    let mut fixture = Fixture::new().await;
    fixture
        .gateway
        .apply_manually("{consumers: [{name: ann, groups: [admins]}]}")
        .await;
    fixture.secret(
        "users",
        &[("auth", "ann:{SHA}4JlqN8E9RMOwYHSTnUP6N1m9MsE=\n")],
    );
    fixture.nginx(
        "web",
        "{auth-type: basic, auth-secret: users}",
        &["Prefix / a"],
    );
    let request = "/ | Authorization: Basic YW5uOmZpcnN0";
    fixture.expect(&[(request, "a")]).await;
    assert_eq!(
        fixture
            .gateway
            .forwarded(request, "x-consumer-groups")
            .await,
        [""; 0]
    );
    assert_eq!(fixture.warnings("Ingress web"), "");
}

#[tokio::test]
async fn an_undeletable_service_does_not_block_other_changes() {
    let mut fixture = Fixture::new().await;
    fixture.nginx("web", "{}", &["Prefix / a"]);
    fixture.sync().await;
    let service = &fixture.desired().keys().next().unwrap().name;
    let split = format!(
        "{{name: traffic-split, config: {{rules: [{{backends: [{{service: {service}}}]}}]}}}}"
    );
    fixture
        .gateway
        .apply_manually(&format!(
            "{{routes: [{{name: own, paths: [/own], plugins: [{split}]}}]}}"
        ))
        .await;
    fixture.nginx("web", "{}", &["Prefix / b"]);
    fixture.expect(&[("/", "b"), ("/own", "a")]).await;
}
