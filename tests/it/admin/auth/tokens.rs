//! Tests of JWT authentication in the Admin API: signatures, claims, and an issuer's JWKS.

use dgate_tests::upstream::TestUpstream;
use jsonwebtoken::jwk::{Jwk, JwkSet, KeyAlgorithm};
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, encode};
use rcgen::KeyPair;
use serde_json::{Value, json};

use super::{SECRET, TestAdmin, in_seconds, token};
use crate::admin::assert_problem;

#[tokio::test]
async fn validates_token_claims() {
    let config = json!({"type": "jwt", "algorithm": "HS256", "secret": SECRET, "audience": "dgate", "issuer": "us"});
    let api = TestAdmin::with_auth(config).await;
    let key = EncodingKey::from_secret(SECRET.as_bytes()).unwrap();
    let valid_claims = json!({"aud": "dgate", "iss": "us"});
    let sign = |overrides: Value| {
        let mut claims = valid_claims.clone();
        let overrides = overrides.as_object().unwrap().clone();
        claims.as_object_mut().unwrap().extend(overrides);
        token(Algorithm::HS256, None, &key, claims)
    };
    assert_eq!(api.status_with_bearer(&sign(json!({}))).await, 200);
    assert_eq!(
        api.status_with_bearer(&sign(json!({"aud": ["x", "dgate"]})))
            .await,
        200
    );

    // A null value removes the claim.
    for wrong in [
        json!({"exp": in_seconds(-3600)}),
        json!({"exp": null}),
        json!({"nbf": in_seconds(3600)}),
        json!({"aud": "other"}),
        json!({"aud": null}),
        json!({"iss": "them"}),
        json!({"iss": null}),
    ] {
        assert_eq!(
            api.status_with_bearer(&sign(wrong.clone())).await,
            401,
            "{wrong}"
        );
    }
}

#[tokio::test]
async fn rejects_tokens_with_invalid_signature() {
    let config = json!({"type": "jwt", "algorithm": "HS256", "secret": SECRET, "audience": "dgate", "issuer": "us"});
    let api = TestAdmin::with_auth(config).await;
    let key = EncodingKey::from_secret(SECRET.as_bytes()).unwrap();
    let valid_claims = json!({"aud": "dgate", "iss": "us"});

    let other_key = EncodingKey::from_secret(b"another-secret-of-at-least-32-bytes!").unwrap();
    let forged = token(Algorithm::HS256, None, &other_key, valid_claims.clone());
    assert_eq!(api.status_with_bearer(&forged).await, 401);
    let with_other_algorithm = token(Algorithm::HS512, None, &key, valid_claims.clone());
    assert_eq!(api.status_with_bearer(&with_other_algorithm).await, 401);

    // Valid claims without a signature, and a string that is not a token.
    let valid = token(Algorithm::HS256, None, &key, valid_claims);
    let (_, payload) = valid.split_once('.').unwrap();
    let (payload, _) = payload.split_once('.').unwrap();
    let header = data_encoding::BASE64URL_NOPAD.encode(r#"{"alg":"none"}"#.as_bytes());
    for unsigned in [
        format!("{header}.{payload}."),
        format!("{header}.{payload}"),
        "a.b.c".to_owned(),
    ] {
        assert_eq!(api.status_with_bearer(&unsigned).await, 401, "{unsigned}");
    }
}

#[tokio::test]
async fn rejects_critical_token_headers() {
    let config = json!({"type": "jwt", "algorithm": "HS256", "secret": SECRET, "audience": "dgate", "issuer": "us"});
    let api = TestAdmin::with_auth(config).await;
    let key = EncodingKey::from_secret(SECRET.as_bytes()).unwrap();
    // RFC 7515 section 4.1.11 forbids an empty `crit`, and requires rejecting unknown extensions.
    for critical in [vec![], vec!["exp".to_owned()]] {
        let mut header = Header::new(Algorithm::HS256);
        header.crit = Some(critical);
        let claims = json!({"sub": "ops", "exp": in_seconds(60), "aud": "dgate", "iss": "us"});
        let signed = encode(&header, &claims, &key).unwrap();
        assert_eq!(api.status_with_bearer(&signed).await, 401, "{header:?}");
    }
}

#[tokio::test]
async fn does_not_use_public_keys_as_shared_secrets() {
    let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let pem = pair.public_key_pem();
    let api = admin_with_provider("public_key", &pem).await;
    let key = EncodingKey::from_ec_pem(pair.serialize_pem().as_bytes()).unwrap();
    assert_eq!(
        api.status_with_bearer(&token(
            Algorithm::ES256,
            None,
            &key,
            json!({"aud": "dgate"})
        ))
        .await,
        200
    );

    // Algorithm confusion: anyone can sign an HS256 token with the public key.
    let public_key_as_secret = EncodingKey::from_secret(pem.as_bytes()).unwrap();
    let forged = token(
        Algorithm::HS256,
        None,
        &public_key_as_secret,
        json!({"aud": "dgate"}),
    );
    assert_eq!(api.status_with_bearer(&forged).await, 401);
}

#[tokio::test]
async fn accepts_certificate_as_public_key() {
    let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let params = rcgen::CertificateParams::new(["issuer.test".to_owned()]).unwrap();
    let pem = params.self_signed(&pair).unwrap().pem();
    let api = admin_with_provider("public_key", &pem).await;
    let key = EncodingKey::from_ec_pem(pair.serialize_pem().as_bytes()).unwrap();
    let token = token(Algorithm::ES256, None, &key, json!({"aud": "dgate"}));
    assert_eq!(api.status_with_bearer(&token).await, 200);
}

#[tokio::test]
async fn hs384_and_hs512_accept_secret_shorter_than_their_hash() {
    let key = EncodingKey::from_secret(SECRET.as_bytes()).unwrap();
    for (name, algorithm) in [("HS384", Algorithm::HS384), ("HS512", Algorithm::HS512)] {
        let config = json!({"type": "jwt", "algorithm": name, "secret": SECRET});
        let api = TestAdmin::with_auth(config).await;
        let token = token(algorithm, None, &key, json!({}));
        assert_eq!(api.status_with_bearer(&token).await, 200, "{name}");
    }
}

/// Starts an issuer whose JWKS contains the public key of `pair` under the ID `kid`.
fn issuer(kid: &str, pair: &KeyPair) -> TestUpstream {
    let public = DecodingKey::from_ec_pem(pair.public_key_pem().as_bytes()).unwrap();
    let mut jwk = Jwk::from_decoding_key(&public, Some(Algorithm::ES256)).unwrap();
    jwk.common.key_id = Some(kid.to_owned());
    jwk.common.key_algorithm = Some(KeyAlgorithm::ES256);
    let set = serde_json::to_string(&JwkSet { keys: vec![jwk] }).unwrap();
    TestUpstream::with(move |_| {
        let set = set.clone();
        async move { http::Response::new(axum_core::body::Body::from(set)) }
    })
}

async fn admin_with_jwks_of(issuer: &TestUpstream) -> TestAdmin {
    let url = format!("{}/.well-known/jwks.json?v=1", issuer.url());
    admin_with_provider("jwks_url", &url).await
}

/// Starts an Admin API whose admin is `ops`. `key_field` names the source of the provider's key.
async fn admin_with_provider(key_field: &str, value: &str) -> TestAdmin {
    let grants = json!([{"claim": "sub", "value": "ops", "role": "admin"}]);
    let config = json!({"type": "jwt", "algorithm": "ES256", key_field: value, "audience": "dgate", "grants": grants});
    TestAdmin::with_auth(config).await
}

#[tokio::test]
async fn rejects_tokens_of_other_applications_and_users() {
    let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let issuer = issuer("k1", &pair);
    let api = admin_with_jwks_of(&issuer).await;
    let key = EncodingKey::from_ec_pem(pair.serialize_pem().as_bytes()).unwrap();
    for (claims, status) in [
        (json!({"aud": "dgate"}), 200),
        (json!({"aud": "shop"}), 401),
        (json!({"aud": "dgate", "sub": "customer"}), 403),
    ] {
        let signed = token(Algorithm::ES256, Some("k1"), &key, claims);
        assert_eq!(api.status_with_bearer(&signed).await, status);
    }
}

#[tokio::test]
async fn does_not_refetch_jwks_for_each_unknown_key() {
    let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let issuer = issuer("k1", &pair);
    let api = admin_with_jwks_of(&issuer).await;
    let key = EncodingKey::from_ec_pem(pair.serialize_pem().as_bytes()).unwrap();
    let sign = |kid| token(Algorithm::ES256, kid, &key, json!({"aud": "dgate"}));

    // The first token triggers the fetch. Tokens without a key ID use the cached key too.
    assert_eq!(api.status_with_bearer(&sign(Some("k1"))).await, 200);
    assert_eq!(api.status_with_bearer(&sign(None)).await, 200);
    for _ in 0..5 {
        assert_eq!(api.status_with_bearer(&sign(Some("k2"))).await, 401);
    }
    assert_eq!(issuer.requests().len(), 1);
}

#[tokio::test]
async fn requests_jwks_uncompressed_at_configured_url() {
    let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let issuer = issuer("k1", &pair);
    let api = admin_with_jwks_of(&issuer).await;
    let key = EncodingKey::from_ec_pem(pair.serialize_pem().as_bytes()).unwrap();
    let signed = token(Algorithm::ES256, Some("k1"), &key, json!({"aud": "dgate"}));
    assert_eq!(api.status_with_bearer(&signed).await, 200);

    let fetches = issuer.requests();
    assert_eq!(fetches[0].path(), "/.well-known/jwks.json?v=1");
    // Otherwise, an issuer could compress its keys.
    assert_eq!(fetches[0].header("accept-encoding"), Some("identity"));
}

#[tokio::test]
async fn returns_503_when_jwks_is_unavailable() {
    let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    // Nothing listens on port 9.
    let api = admin_with_provider("jwks_url", "http://127.0.0.1:9/keys").await;
    let key = EncodingKey::from_ec_pem(pair.serialize_pem().as_bytes()).unwrap();
    let value = format!(
        "Bearer {}",
        token(Algorithm::ES256, Some("k"), &key, json!({"aud": "dgate"}))
    );
    let rejected = api.get(&[("Authorization", &value)]).await;
    assert_problem(&rejected, 503, "auth_unavailable");
    assert!(rejected.header("retry-after").is_some());
}
