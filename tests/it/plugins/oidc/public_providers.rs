//! Tests of `oidc` with a provider at which anyone can create an account.

use super::Shop;
use dgate_tests::fixtures::proxy_with_plugins;
use dgate_tests::gateway::TestGateway;
use serde_json::{Value, json};

const APPLY: &str = "/api/v1/apply";

/// No request is sent to the provider or the upstream.
const UNUSED: &str = "http://127.0.0.1:9";

fn google(emails: &[&str]) -> Value {
    let config = json!({"issuer": "https://accounts.google.com/", "internal_url": UNUSED, "client_id": "a", "emails": emails});
    json!({"name": "oidc", "config": config})
}

fn acl(list: &str) -> Value {
    json!({"name": "acl", "config": {list: ["staff"]}})
}

async fn assert_write(gateway: &TestGateway, path: &str, bundle: &Value, status: u16) {
    let reply = gateway.admin("POST", path, Some(bundle.clone())).await;
    assert_eq!(reply.status, status, "{bundle}: {}", reply.text());
    assert!(status == 200 || reply.text().contains("anyone can create an account"));
}

#[tokio::test]
async fn requires_emails_or_allowed_groups() {
    let gateway = TestGateway::start(json!({}));
    for (plugins, status) in [
        (json!([google(&[])]), 422),
        (json!([google(&["*@example.com"])]), 200),
        (json!([google(&["*"])]), 200),
        (json!([google(&[]), acl("allow")]), 200),
        (json!([google(&[]), acl("deny")]), 422),
        (json!([google(&[])]), 422),
    ] {
        assert_write(
            &gateway,
            APPLY,
            &proxy_with_plugins(UNUSED.to_owned(), plugins),
            status,
        )
        .await;
    }
}

#[tokio::test]
async fn each_route_that_inherits_the_plugin_needs_an_acl() {
    let gateway = TestGateway::start(json!({}));
    let mut bundle = proxy_with_plugins(UNUSED.to_owned(), json!([acl("allow")]));
    bundle["namespaces"][0]["plugins"] = json!([google(&[])]);
    assert_write(&gateway, APPLY, &bundle, 200).await;
    bundle["routes"][0]["plugins"] = json!([]);
    assert_write(&gateway, APPLY, &bundle, 422).await;

    // Removing an inherited `acl` does not write the route.
    bundle["namespaces"][0]["plugins"] = json!([google(&[]), acl("allow")]);
    assert_write(&gateway, APPLY, &bundle, 200).await;
    bundle["namespaces"][0]["plugins"] = json!([google(&[])]);
    assert_write(&gateway, APPLY, &bundle, 422).await;
}

#[tokio::test]
async fn a_stored_route_can_still_be_edited() {
    let gateway = TestGateway::start(json!({}));
    let mut bundle = proxy_with_plugins(UNUSED.to_owned(), json!([google(&[])]));
    assert_write(&gateway, "/api/v1/apply?restore=true", &bundle, 200).await;
    bundle["routes"][0]["paths"] = json!(["/shop/**"]);
    assert_write(&gateway, APPLY, &bundle, 200).await;
}

#[tokio::test]
async fn an_asterisk_allows_an_account_without_a_verified_address() {
    let shop = Shop::start(json!({"emails": ["*"]}));
    shop.provider.behaviour().claims = json!({"email_verified": false});
    assert_eq!(shop.logged_in().await.fetch("/").await.status, 200);
}
