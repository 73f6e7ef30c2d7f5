//! Tests of `jwt` with a `jwks_uri`, whose `issuer` or `audiences` is `*` or omitted.

use super::{assert_received_headers, start_echo_site};
use dgate_tests::fixtures::proxy_with_plugins;
use dgate_tests::gateway::TestGateway;
use dgate_tests::tables::{assert_diagnostics, assert_responses, send};
use dgate_tests::upstream::TestUpstream;
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, encode};
use rcgen::KeyPair;
use serde_json::{Value, json};
use std::time::{SystemTime, UNIX_EPOCH};

/// A request with a valid token, in which these claims are replaced. `null` removes a claim.
fn bearer_request(key: &KeyPair, changes: &Value) -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let mut claims = json!({"sub": "ann", "aud": "api", "exp": now.as_secs() + 3600});
    let fields = claims.as_object_mut().unwrap();
    fields.extend(changes.as_object().unwrap().clone());
    fields.retain(|_, value| !value.is_null());
    let key = EncodingKey::from_ec_pem(key.serialize_pem().as_bytes()).unwrap();
    let token = encode(&Header::new(Algorithm::ES256), &claims, &key).unwrap();
    format!("GET /\nAuthorization: Bearer {token}")
}

/// A signing key, and a provider that publishes its public part.
fn start_provider() -> (KeyPair, TestUpstream) {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let public = DecodingKey::from_ec_pem(key.public_key_pem().as_bytes()).unwrap();
    let key_set =
        json!({"keys": [Jwk::from_decoding_key(&public, Some(Algorithm::ES256)).unwrap()]});
    let provider =
        TestUpstream::with(move |_| std::future::ready(http::Response::new(key_set.to_string())));
    (key, provider)
}

fn jwt_without_issuer(provider: &TestUpstream) -> Value {
    json!({"name": "jwt", "config": {"jwks_uri": provider.url(), "issuer": "*", "audiences": ["api"]}})
}

#[tokio::test]
async fn names_consumer_by_subject_or_else_by_issuer_claim() {
    let (key, provider) = start_provider();
    let (gateway, upstream) = start_echo_site(json!([jwt_without_issuer(&provider)]), json!([]));
    for (changed_claims, consumer) in [
        (json!({}), "ann"),
        (json!({"iss": "one"}), "ann"),
        (json!({"iss": "two", "sub": null}), "two"),
    ] {
        let reply = send(&gateway, &bearer_request(&key, &changed_claims)).await;
        assert_eq!(reply.status, 200, "{changed_claims}");
        assert_received_headers(&upstream, json!({"x-consumer-username": consumer}));
    }
}

#[tokio::test]
async fn still_checks_subject_expiry_and_audience() {
    let (key, provider) = start_provider();
    let (gateway, _upstream) = start_echo_site(json!([jwt_without_issuer(&provider)]), json!([]));
    for changed_claims in [
        // Neither `sub` nor `iss` names a consumer.
        json!({"sub": null}),
        json!({"sub": null, "iss": ""}),
        json!({"exp": 1}),
        json!({"exp": null}),
        json!({"aud": "other"}),
    ] {
        let reply = send(&gateway, &bearer_request(&key, &changed_claims)).await;
        assert_eq!(reply.status, 401, "{changed_claims}");
    }
}

#[tokio::test]
async fn still_checks_signature() {
    let (_key, provider) = start_provider();
    let (gateway, _upstream) = start_echo_site(json!([jwt_without_issuer(&provider)]), json!([]));
    let foreign_key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let reply = send(&gateway, &bearer_request(&foreign_key, &json!({}))).await;
    assert_eq!(reply.status, 401);
}

#[tokio::test]
async fn requires_issuer_claim_once_issuer_is_configured() {
    let (key, provider) = start_provider();
    let mut plugin = jwt_without_issuer(&provider);
    plugin["config"]["issuer"] = "one".into();
    let (gateway, _upstream) = start_echo_site(json!([plugin]), json!([]));
    let rows = json!([
        [bearer_request(&key, &json!({"iss": "one"})), 200],
        [bearer_request(&key, &json!({})), 401]
    ]);
    assert_responses(&gateway, rows).await;
}

#[tokio::test]
async fn requires_an_issuer_and_audiences() {
    let url = "http://127.0.0.1:9/keys";
    let rows = json!([
        [{"jwks_uri": url, "audiences": ["api"]}, "/issuer", "has no `issuer`"],
        [{"jwks_uri": url, "issuer": "one"}, "/audiences", "has no `audiences`"],
        [{"jwks_uri": url, "issuer": "one", "audiences": []}, "/audiences", "has no `audiences`"],
        [{"jwks_uri": url, "issuer": "one", "audiences": ["api", "*"]}, "/audiences", "single item"],
    ]);
    assert_diagnostics("jwt", rows).await;
}

/// The key set is fetched for the first token, so none of these hosts is contacted.
#[tokio::test]
async fn requires_https_for_a_public_key_set() {
    let gateway = TestGateway::start(json!({}));
    let upstream = TestUpstream::echo();
    for (origin, query, status) in [
        ("http://login.example.com", "", 422),
        ("HTTP://svc.example.com.", "", 422),
        ("http://192.0.2.1:8080", "", 422),
        ("http://[2001:db8::1]", "", 422),
        ("https://login.example.com", "", 200),
        ("http://keycloak:8080", "", 200),
        ("http://keycloak.auth.svc.cluster.local.", "", 200),
        ("http://10.0.0.1", "", 200),
        ("http://[::1]", "", 200),
        ("http://login.example.com", "?restore=true", 200),
    ] {
        let config =
            json!({"jwks_uri": format!("{origin}/keys"), "issuer": "one", "audiences": ["api"]});
        let bundle = proxy_with_plugins(upstream.url(), json!([{"name": "jwt", "config": config}]));
        let path = format!("/api/v1/apply{query}");
        let reply = gateway.admin("POST", &path, Some(bundle)).await;
        assert_eq!(reply.status, status, "{origin}: {}", reply.text());
    }
}

#[tokio::test]
async fn accepts_any_token_after_an_opt_out_or_with_stored_settings() {
    let (key, provider) = start_provider();
    let upstream = TestUpstream::echo();
    let url = provider.url();
    for (path, config) in [
        (
            "/api/v1/apply",
            json!({"jwks_uri": url, "issuer": "*", "audiences": ["*"]}),
        ),
        ("/api/v1/apply?restore=true", json!({"jwks_uri": url})),
    ] {
        let gateway = TestGateway::start(json!({}));
        let bundle = proxy_with_plugins(upstream.url(), json!([{"name": "jwt", "config": config}]));
        let reply = gateway.admin("POST", path, Some(bundle)).await;
        assert_eq!(reply.status, 200, "{}", reply.text());
        let rows = json!([
            [
                bearer_request(&key, &json!({"iss": "two", "aud": "other"})),
                200
            ],
            [bearer_request(&key, &json!({"aud": null})), 200],
        ]);
        assert_responses(&gateway, rows).await;
    }
}
