//! Tests of adding, listing and removing a consumer's credentials through the Admin API, and of
//! their expiry.

use dgate_tests::client::Reply;
use dgate_tests::gateway::{TestGateway, call, proxy_to};
use dgate_tests::upstream::TestUpstream;
use futures_util::future::join_all;
use serde_json::{Value, json};

const ANN_CREDENTIALS: &str = "/api/v1/consumer/default/ann/credential";
/// The key that the consumer `ann` has at startup.
const ANN_KEY: &str = "first";
const JWT_SECRET: &str = "a-shared-secret-of-32-bytes-or-more";
const FAR_FUTURE: &str = "2099-12-31T00:00:00.000Z";

/// A route that requires a key, and the consumers `ann` and `bob` with one key each.
fn gateway_with_consumers(upstream: &TestUpstream) -> TestGateway {
    let mut bundle = proxy_to(upstream.url());
    bundle["routes"][0]["plugins"] = json!([{"name": "key-auth"}]);
    bundle["consumers"] = json!([
        {"name": "ann", "credentials": [{"key": ANN_KEY}]},
        {"name": "bob", "credentials": [{"key": "of-bob"}]},
    ]);
    TestGateway::start(bundle)
}

async fn get_with_key(gateway: &TestGateway, key: &str) -> Reply {
    call(gateway.addr(), "GET", "/", &[("apikey", key)], None).await
}

async fn list_credentials(gateway: &TestGateway) -> Vec<Value> {
    let response = gateway.admin("GET", ANN_CREDENTIALS, None).await;
    assert_eq!(response.status, 200, "{}", response.text());
    response.json()["items"].as_array().unwrap().clone()
}

async fn add_credential(gateway: &TestGateway, credential: Value) -> Value {
    let response = gateway
        .admin("POST", ANN_CREDENTIALS, Some(credential))
        .await;
    assert_eq!(response.status, 201, "{}", response.text());
    response.json()
}

async fn remove_credential(gateway: &TestGateway, id: &str) -> Reply {
    let path = format!("{ANN_CREDENTIALS}/{id}");
    gateway.admin("DELETE", &path, None).await
}

#[tokio::test]
async fn generated_key_works_until_removed() {
    let upstream = TestUpstream::echo();
    let gateway = gateway_with_consumers(&upstream);
    let generated = add_credential(
        &gateway,
        json!({"generate": "key", "expires_at": FAR_FUTURE}),
    )
    .await;
    let id = generated["id"].as_str().unwrap();
    let key = generated["key"].as_str().unwrap();
    assert_eq!(get_with_key(&gateway, ANN_KEY).await.status, 200);
    assert_eq!(get_with_key(&gateway, key).await.status, 200);

    // A removed key stops working immediately.
    assert_eq!(remove_credential(&gateway, id).await.status, 204);
    assert_eq!(get_with_key(&gateway, ANN_KEY).await.status, 200);
    assert_eq!(get_with_key(&gateway, key).await.status, 401);
    assert_eq!(remove_credential(&gateway, id).await.status, 404);
}

#[tokio::test]
async fn returns_generated_key_with_its_expiry() {
    let upstream = TestUpstream::echo();
    let gateway = gateway_with_consumers(&upstream);
    let request = json!({"generate": "key", "expires_at": FAR_FUTURE});
    let generated = add_credential(&gateway, request).await;
    assert_eq!(generated["key"].as_str().unwrap().len(), 64);
    assert_eq!(generated["expires_at"], FAR_FUTURE);
}

#[tokio::test]
async fn upstream_receives_id_of_generated_key() {
    let upstream = TestUpstream::echo();
    let gateway = gateway_with_consumers(&upstream);
    let generated = add_credential(&gateway, json!({"generate": "key"})).await;
    let key = generated["key"].as_str().unwrap();

    get_with_key(&gateway, key).await;
    let request = &upstream.requests()[0];
    let id = generated["id"].as_str().unwrap();
    assert_eq!(request.header("x-credential-identifier"), Some(id));
}

#[tokio::test]
async fn list_shows_last_use_but_not_key() {
    let upstream = TestUpstream::echo();
    let gateway = gateway_with_consumers(&upstream);
    let generated = add_credential(&gateway, json!({"generate": "key"})).await;
    let key = generated["key"].as_str().unwrap();
    get_with_key(&gateway, ANN_KEY).await;
    get_with_key(&gateway, key).await;

    let listed = list_credentials(&gateway).await;
    assert_eq!(listed.len(), 2);
    assert!(!format!("{listed:?}").contains(key));
    for credential in listed {
        assert!(credential["last_used_at"].is_string(), "{credential}");
    }
}

#[tokio::test]
async fn accepts_plural_or_short_kind_in_path() {
    let upstream = TestUpstream::echo();
    let gateway = gateway_with_consumers(&upstream);

    for kind in ["consumers", "con"] {
        let path = format!("/api/v1/{kind}/default/ann/credential");
        assert_eq!(
            gateway.admin("GET", &path, None).await.json()["items"],
            json!(list_credentials(&gateway).await)
        );
    }
}

#[tokio::test]
async fn returns_404_for_unknown_consumer() {
    let upstream = TestUpstream::echo();
    let gateway = gateway_with_consumers(&upstream);

    let unknown = "/api/v1/consumer/default/eve/credential";
    assert_eq!(gateway.admin("GET", unknown, None).await.status, 404);
    let body = Some(json!({"generate": "key"}));
    assert_eq!(gateway.admin("POST", unknown, body).await.status, 404);
}

/// The key `old` has expired, and the key `new` has not.
fn credentials_with_expiry() -> Value {
    json!([
        {"key": "old", "expires_at": "2020-01-01T00:00:00Z"},
        {"key": "new", "expires_at": FAR_FUTURE},
    ])
}

/// Replaces all credentials of `ann`.
async fn put_credentials(gateway: &TestGateway, credentials: Value) -> Reply {
    let consumer = json!({"credentials": credentials});
    gateway
        .admin("PUT", "/api/v1/consumer/default/ann", Some(consumer))
        .await
}

#[tokio::test]
async fn rejects_expired_credentials() {
    let upstream = TestUpstream::echo();
    let gateway = gateway_with_consumers(&upstream);
    put_credentials(&gateway, credentials_with_expiry()).await;
    let expired = get_with_key(&gateway, "old").await;
    assert_eq!(expired.status, 401);
    assert!(
        expired.text().contains("the API key has expired"),
        "{}",
        expired.text()
    );
    assert_eq!(get_with_key(&gateway, "new").await.status, 200);
}

#[tokio::test]
async fn rewriting_same_expiry_creates_no_revision() {
    let upstream = TestUpstream::echo();
    let gateway = gateway_with_consumers(&upstream);
    let first = put_credentials(&gateway, credentials_with_expiry()).await;
    let second = put_credentials(&gateway, credentials_with_expiry()).await;
    assert_eq!(second.json()["revision"], first.json()["revision"]);
}

#[tokio::test]
async fn removing_expiry_reactivates_key() {
    let upstream = TestUpstream::echo();
    let gateway = gateway_with_consumers(&upstream);
    put_credentials(&gateway, credentials_with_expiry()).await;
    let without_expiry = put_credentials(&gateway, json!([{"key": "old"}])).await;
    assert_eq!(without_expiry.status, 200);
    assert_eq!(get_with_key(&gateway, "old").await.status, 200);
}

#[tokio::test]
async fn concurrent_writers_lose_no_credential() {
    let upstream = TestUpstream::echo();
    let gateway = gateway_with_consumers(&upstream);
    let writes = (0..8).map(|_| add_credential(&gateway, json!({"generate": "key"})));
    let generated = join_all(writes).await;
    // `ANN_KEY`, and the eight new keys.
    assert_eq!(list_credentials(&gateway).await.len(), 9);
    for credential in generated {
        assert_eq!(
            get_with_key(&gateway, credential["key"].as_str().unwrap())
                .await
                .status,
            200
        );
    }
}

#[tokio::test]
async fn rejects_invalid_credentials_without_repeating_secrets() {
    let upstream = TestUpstream::echo();
    let gateway = gateway_with_consumers(&upstream);
    let before = list_credentials(&gateway).await;
    // Each row has a credential and the JSON pointer of its error. The secrets are `hush`.
    for (credential, pointer) in [
        (json!({"kee": "x"}), "/kee"),
        // The empty pointer stands for the whole credential.
        (json!({}), ""),
        (json!({"key": "x", "expires_at": "tomorrow"}), "/expires_at"),
        // The expiry is in the past.
        (
            json!({"key": "x", "expires_at": "2020-01-01T00:00:00Z"}),
            "/expires_at",
        ),
        (json!({"generate": "password"}), "/generate"),
        (
            json!({"basic": {"username": "a:b", "password": "hush"}}),
            "/basic/username",
        ),
        (json!({"basic": {"username": "a"}}), "/basic"),
        // The secret is too short.
        (
            json!({"jwt": {"key": "k", "secret": "hush"}}),
            "/jwt/secret",
        ),
    ] {
        let response = gateway
            .admin("POST", ANN_CREDENTIALS, Some(credential.clone()))
            .await;
        assert_eq!(response.status, 422, "{credential}: {}", response.text());
        assert_eq!(
            response.json()["errors"][0]["pointer"],
            pointer,
            "{}",
            response.text()
        );
        assert!(!response.text().contains("hush"), "{}", response.text());
    }
    assert_eq!(list_credentials(&gateway).await, before);
}

#[tokio::test]
async fn rejects_invalid_expiry_in_write_of_whole_consumer() {
    let upstream = TestUpstream::echo();
    let gateway = gateway_with_consumers(&upstream);
    let before = list_credentials(&gateway).await;
    let consumer = json!({"credentials": [{"key": "x", "expires_at": "tomorrow"}]});
    let path = "/api/v1/consumer/default/ann";
    let response = gateway.admin("PUT", path, Some(consumer)).await.json();
    let error = &response["errors"][0];
    assert_eq!(error["pointer"], "/credentials/0/expires_at");
    assert!(
        error["detail"].as_str().unwrap().contains("RFC 3339"),
        "{error}"
    );
    assert_eq!(list_credentials(&gateway).await, before);
}

#[tokio::test]
async fn rejects_duplicate_key_without_repeating_it() {
    let upstream = TestUpstream::echo();
    let gateway = gateway_with_consumers(&upstream);
    let before = list_credentials(&gateway).await;
    for key in [ANN_KEY, "of-bob"] {
        let response = gateway
            .admin("POST", ANN_CREDENTIALS, Some(json!({"key": key})))
            .await;
        assert_eq!(
            (response.status, &response.json()["code"]),
            (409, &json!("conflict"))
        );
        assert!(!response.text().contains(key), "{}", response.text());
    }
    assert_eq!(list_credentials(&gateway).await, before);
}

#[tokio::test]
async fn type_distinguishes_credentials_with_the_same_id() {
    let upstream = TestUpstream::echo();
    let gateway = gateway_with_consumers(&upstream);
    // The username and the JWT key are the ids, so both credentials have the id `ann`.
    add_credential(
        &gateway,
        json!({"basic": {"username": "ann", "password": "open sesame"}}),
    )
    .await;
    add_credential(
        &gateway,
        json!({"jwt": {"key": "ann", "secret": JWT_SECRET}}),
    )
    .await;

    let ambiguous = remove_credential(&gateway, "ann").await;
    assert_eq!(ambiguous.status, 409);
    assert!(
        ambiguous.text().contains("?type=jwt"),
        "{}",
        ambiguous.text()
    );
    let unknown_type = remove_credential(&gateway, "ann?type=token").await;
    assert_eq!(unknown_type.status, 400);

    assert_eq!(
        remove_credential(&gateway, "ann?type=jwt").await.status,
        204
    );
    let remaining_types: Vec<_> = list_credentials(&gateway)
        .await
        .iter()
        .map(|credential| credential["type"].clone())
        .collect();
    assert_eq!(remaining_types, ["key", "basic"]);
}

#[tokio::test]
async fn rollback_does_not_restore_removed_credential() {
    let upstream = TestUpstream::echo();
    let gateway = gateway_with_consumers(&upstream);
    let leaked = add_credential(&gateway, json!({"generate": "key"})).await;
    let revision_with_key = gateway.control().state().revision();
    assert_eq!(
        remove_credential(&gateway, leaked["id"].as_str().unwrap())
            .await
            .status,
        204
    );
    // Another change of the consumer gives the rollback something to revert.
    let groups = json!({"groups": ["gold"]});
    gateway
        .admin("PUT", "/api/v1/consumer/default/ann", Some(groups))
        .await;

    let body = json!({"to": revision_with_key});
    let response = gateway.admin("POST", "/api/v1/rollback", Some(body)).await;
    assert_eq!(response.status, 200, "{}", response.text());
    let leaked = leaked["key"].as_str().unwrap();
    assert_eq!(get_with_key(&gateway, leaked).await.status, 401);
    assert_eq!(get_with_key(&gateway, ANN_KEY).await.status, 200);
}

#[tokio::test]
async fn warns_when_write_revokes_credential() {
    let upstream = TestUpstream::echo();
    let consumer = "/api/v1/consumer/default/ann";
    // This consumer lacks `ANN_KEY`, so writing it revokes that key.
    let replacement = json!({"name": "ann", "credentials": [{"key": "second"}]});
    let bundle = json!({"consumers": [replacement]});
    for (method, path, body) in [
        ("PUT", consumer, &replacement),
        ("PATCH", consumer, &replacement),
        (
            "PUT",
            "/api/v1/consumer/default/ann?dry_run=true",
            &replacement,
        ),
        ("POST", "/api/v1/check/consumer", &replacement),
        ("POST", "/api/v1/apply", &bundle),
        ("POST", "/api/v1/apply?dry_run=true", &bundle),
    ] {
        let gateway = gateway_with_consumers(&upstream);
        let listed = list_credentials(&gateway).await;
        let id = listed[0]["id"].as_str().unwrap();
        let response = gateway.admin(method, path, Some(body.clone())).await;
        let warnings = response.json()["warnings"].to_string();
        let expected = format!("revokes the credential `{id}` (key)");
        assert!(warnings.contains(&expected), "{method} {path}: {warnings}");
    }
}

#[tokio::test]
async fn does_not_warn_when_write_keeps_credentials() {
    let upstream = TestUpstream::echo();
    let gateway = gateway_with_consumers(&upstream);
    for body in [
        json!({"groups": ["staff"]}),
        json!({"credentials": [{"key": "second"}, {"key": ANN_KEY}]}),
    ] {
        let path = "/api/v1/consumer/default/ann";
        let response = gateway.admin("PUT", path, Some(body)).await;
        assert_eq!(response.status, 200, "{}", response.text());
        let warnings = response.json()["warnings"].to_string();
        assert!(!warnings.contains("revokes"), "{warnings}");
    }
}
