//! Tests `jwt` with consumer credentials, using valid and forged tokens for every algorithm.

use crate::support::{
    Signer, b64, challenge, consumer_stack, in_seconds, mac, rejection_reason, send, send_token,
    valid_claims,
};
use dgate_core::consumer::JwtCredential;
use dgate_core::{FieldError, Plugin, Setup};
use dgate_plugin_jwt::{Algorithm, Jwt, JwtConfig, check};
use serde_json::{Value, json};

const CLAIM: &str = "them";

/// Creates a signer for the consumer `ann` and a stack that accepts its tokens.
fn signer_and_stack(algorithm: &str) -> (Signer, dgate_core::Pipeline) {
    let signer = Signer::new(algorithm);
    let stack = consumer_stack(json!({}), vec![signer.credential(CLAIM, algorithm)]);
    (signer, stack)
}

#[tokio::test]
async fn accepts_each_algorithm_only_with_its_own_key() {
    // Creating an RSA key takes long, so all six RSA algorithms share one.
    let kinds = ["HS256", "RS256", "ES256", "ES384", "ES512", "EdDSA"];
    let new_signers = || kinds.map(|kind| (kind, Signer::new(kind)));
    let signer_for = |signers: &'static [(&str, Signer)], algorithm: &str| {
        let kind = match &algorithm[..1] {
            "H" => "HS256",
            "R" | "P" => "RS256",
            _ => algorithm,
        };
        &signers.iter().find(|(name, _)| *name == kind).unwrap().1
    };
    let own: &'static _ = Box::leak(new_signers().into());
    let others: &'static _ = Box::leak(new_signers().into());
    for algorithm in Algorithm::ALL.map(Algorithm::as_str) {
        let signer = signer_for(own, algorithm);
        let stack = consumer_stack(json!({}), vec![signer.credential(CLAIM, algorithm)]);
        let token = signer.sign(algorithm, json!({}), json!({}));
        // The second request uses the cached result.
        for _ in 0..2 {
            let sent = send_token(&stack, &token).await.unwrap();
            assert_eq!(sent["x-consumer-username"], "ann", "{algorithm}");
            assert_eq!(sent["x-consumer-groups"], "staff");
            assert_eq!(sent["x-credential-identifier"], CLAIM);
            assert!(!sent.contains_key("authorization"));
        }
        for other in Algorithm::ALL.map(Algorithm::as_str) {
            let token = signer_for(others, other).sign(other, json!({}), json!({}));
            // In these tests, all HMAC keys have the same secret.
            if other == algorithm && algorithm.starts_with("HS") {
                continue;
            }
            let reason = if other == algorithm {
                "the signature of the token does not match"
            } else {
                "the algorithm of the token is not accepted"
            };
            assert_eq!(
                rejection_reason(send_token(&stack, &token).await),
                reason,
                "{other}"
            );
        }
    }
}

#[tokio::test]
async fn cached_tokens_are_still_verified() {
    let (signer, stack) = signer_and_stack("ES256");
    let token = signer.sign("ES256", json!({}), json!({}));
    send_token(&stack, &token).await.unwrap();
    let (message, _) = token.rsplit_once('.').unwrap();
    for changed in [
        format!("{message}.{}", b64([0; 64])),
        format!("{message}."),
        format!("{token}A"),
    ] {
        rejection_reason(send_token(&stack, &changed).await);
    }
    // A key of another consumer with the same name.
    let other = Signer::new("ES256");
    let stack = consumer_stack(json!({}), vec![other.credential(CLAIM, "ES256")]);
    let reason = rejection_reason(send_token(&stack, &token).await);
    assert_eq!(reason, "the signature of the token does not match");
}

#[tokio::test]
async fn a_token_cannot_choose_how_it_is_verified() {
    let (signer, stack) = signer_and_stack("RS256");
    let claims = valid_claims(json!({})).to_string();
    let message = |header: &str| format!("{}.{}", b64(header), b64(&claims));
    // The public key in the role of a shared secret, in all common encodings.
    let n = signer.jwk()["n"].as_str().unwrap().to_owned();
    for secret in [
        signer.pem().into_bytes(),
        signer.pem().trim().as_bytes().to_vec(),
        signer.der(),
        n.into_bytes(),
        Vec::new(),
    ] {
        for algorithm in ["HS256", "HS512"] {
            let message = message(&format!("{{\"alg\":\"{algorithm}\"}}"));
            let signature = mac(algorithm, &secret, message.as_bytes());
            let token = format!("{message}.{}", b64(signature));
            let reason = rejection_reason(send_token(&stack, &token).await);
            assert_eq!(reason, "the algorithm of the token is not accepted");
        }
    }
    for algorithm in [
        "none", "None", "NONE", "nOnE", "", "rs256", "RS256 ", "HS1", "ES256K",
    ] {
        let message = message(&json!({"alg": algorithm}).to_string());
        let reason = rejection_reason(send_token(&stack, &format!("{message}.")).await);
        assert_eq!(
            reason, "the algorithm of the token is not accepted",
            "{algorithm}"
        );
    }
    // The same key with another algorithm.
    for other in ["RS384", "RS512", "PS256"] {
        let token = signer.sign(other, json!({}), json!({}));
        rejection_reason(send_token(&stack, &token).await);
        let mislabeled = signer.sign_text(other, r#"{"alg":"RS256"}"#, &claims);
        rejection_reason(send_token(&stack, &mislabeled).await);
    }
    // Keys in the token itself are ignored.
    let own = Signer::new("RS256");
    let embedded_keys =
        json!({"jwk": own.jwk(), "jku": "http://127.0.0.1:1/", "x5c": [b64(own.der())]});
    let token = own.sign("RS256", embedded_keys, json!({}));
    let reason = rejection_reason(send_token(&stack, &token).await);
    assert_eq!(reason, "the signature of the token does not match");
}

#[tokio::test]
async fn rejects_ambiguous_and_malformed_tokens() {
    let (signer, stack) = signer_and_stack("HS256");
    let header = r#"{"alg":"HS256"}"#;
    let claims = valid_claims(json!({})).to_string();
    let sign = |header: &str, claims: &str| signer.sign_text("HS256", header, claims);
    send_token(&stack, &sign(header, &claims)).await.unwrap();

    let twice = "the token contains a duplicate claim or header parameter";
    let broken = "the token is malformed";
    let with = |more: &str| claims.replacen('{', &format!("{{{more},"), 1);
    for (header, claims, reason) in [
        (
            r#"{"alg":"none","alg":"HS256"}"#,
            claims.clone(),
            twice.to_owned(),
        ),
        (
            r#"{"alg":"HS256","kid":"a","kid":"a"}"#,
            claims.clone(),
            twice.into(),
        ),
        (header, with(r#""iss":"others""#), twice.into()),
        (header, with(r#""exp":1"#), twice.into()),
        (header, with(r#""ann":1,"ann":2"#), twice.into()),
        (
            r#"{"alg":"HS256","crit":["exp"],"exp":1}"#,
            claims.clone(),
            "the token requires an unsupported extension (crit)".into(),
        ),
        (
            r#"{"alg":"HS256","crit":[]}"#,
            claims.clone(),
            "the token requires an unsupported extension (crit)".into(),
        ),
        (r#"{"alg":256}"#, claims.clone(), broken.into()),
        (r#"{"alg":["HS256"]}"#, claims.clone(), broken.into()),
        (r#"{"typ":"JWT"}"#, claims.clone(), broken.into()),
        (r#"{"alg":"HS256","kid":7}"#, claims.clone(), broken.into()),
        (r#"["HS256"]"#, claims.clone(), broken.into()),
        (header, "[]".into(), broken.into()),
        (header, "null".into(), broken.into()),
        (header, format!("{claims}{claims}"), broken.into()),
        (header, claims.replace('}', ""), broken.into()),
        (header, String::new(), broken.into()),
    ] {
        let token = sign(header, &claims);
        assert_eq!(
            rejection_reason(send_token(&stack, &token).await),
            reason,
            "{header} {claims}"
        );
    }
}

#[tokio::test]
async fn rejects_strings_that_are_not_tokens() {
    let (signer, stack) = signer_and_stack("HS256");
    let token = signer.sign("HS256", json!({}), json!({}));
    let (message, signature) = token.rsplit_once('.').unwrap();
    let (header, claims) = message.split_once('.').unwrap();
    let short = &signature[..signature.len() - 2];
    let long = "x".repeat(16 * 1024 + 1);
    let bad = [
        "a",
        "a.b.c",
        "..",
        "...",
        "e30.e30.",
        &format!("{message}."),
        message,
        &format!("{token}."),
        &format!(".{token}"),
        &format!("{token}=="),
        &format!("{token} "),
        &format!("{token},"),
        &format!("{header}.{claims}.{short}"),
        &format!("{header}..{signature}"),
        &format!("{header}=.{claims}.{signature}"),
        &format!("\"{token}\""),
        &format!("{token} {token}"),
        &long,
    ];
    for text in bad {
        if text.trim() == token {
            send_token(&stack, text).await.unwrap();
            continue;
        }
        rejection_reason(send_token(&stack, text).await);
    }
    // The last base64url character has unused bits. They must be zero, so each signature has only
    // one encoding.
    let last = signature.as_bytes()[signature.len() - 1];
    let spare = (last + 1) as char;
    let token = format!("{message}.{}{spare}", &signature[..signature.len() - 1]);
    rejection_reason(send_token(&stack, &token).await);
}

#[tokio::test]
async fn reads_the_token_from_the_authorization_header() {
    let (signer, stack) = signer_and_stack("HS256");
    let token = signer.sign("HS256", json!({}), json!({}));
    for scheme in ["Bearer", "bearer", "BEARER", "Bearer  "] {
        send(&stack, &[&format!("{scheme} {token}")]).await.unwrap();
    }
    let bearer = &*format!("Bearer {token}");
    for several in [&[bearer, bearer][..], &["Basic YTpi", bearer]] {
        let reason = rejection_reason(send(&stack, several).await);
        assert_eq!(reason, "there is more than one Authorization header");
    }
    // Without a token, the response contains a challenge but no error (RFC 6750 section 3.1).
    for nothing in [
        &[][..],
        &["Basic YTpi"],
        &["Bearertoken x"],
        &["Bearer"],
        &[&token],
    ] {
        let error = send(&stack, nothing).await.unwrap_err();
        assert_eq!(challenge(&error), "Bearer realm=\"dgate\"", "{nothing:?}");
    }
}

#[tokio::test]
async fn checks_times_and_the_key_claim() {
    let (signer, stack) = signer_and_stack("HS256");
    let expired = "the token has expired";
    for (claims, reason) in [
        (json!({"exp": in_seconds(-30)}), None), // within the leeway of 60 s
        (json!({"exp": in_seconds(-90)}), Some(expired)),
        (json!({"exp": 0}), Some(expired)),
        (json!({"exp": null}), Some("the token has no exp")),
        (json!({"exp": "9"}), Some("the token is malformed")),
        (json!({"nbf": in_seconds(30)}), None),
        (
            json!({"nbf": in_seconds(90)}),
            Some("the token is not valid yet"),
        ),
        (json!({"aud": "anybody"}), None),
        (
            json!({"iss": "others"}),
            Some("no key is known for the token"),
        ),
        (json!({"iss": null}), Some("no key is known for the token")),
        (
            json!({"iss": [CLAIM]}),
            Some("no key is known for the token"),
        ),
    ] {
        let token = signer.sign("HS256", json!({}), claims.clone());
        let sent = send_token(&stack, &token).await;
        match reason {
            None => assert!(sent.is_ok(), "{claims}"),
            Some(reason) => assert_eq!(rejection_reason(sent), reason, "{claims}"),
        }
    }
}

#[tokio::test]
async fn applies_its_configuration() {
    let signer = Signer::new("HS256");
    let credential = || vec![signer.credential(CLAIM, "HS256")];
    let token = |claims| signer.sign("HS256", json!({}), claims);

    let stack = consumer_stack(json!({"algorithms": ["RS256", "HS512"]}), credential());
    let reason = rejection_reason(send_token(&stack, &token(json!({}))).await);
    assert_eq!(reason, "the algorithm of the token is not accepted");

    let stack = consumer_stack(json!({"audiences": ["us"], "leeway": "0s"}), credential());
    send_token(&stack, &token(json!({}))).await.unwrap();
    let reason = rejection_reason(send_token(&stack, &token(json!({"aud": "you"}))).await);
    assert_eq!(reason, "the token is meant for another audience");
    let late = token(json!({"exp": in_seconds(-5)}));
    assert_eq!(
        rejection_reason(send_token(&stack, &late).await),
        "the token has expired"
    );

    let stack = consumer_stack(json!({"key_claim": "client"}), credential());
    let named = token(json!({"client": CLAIM, "iss": "anybody"}));
    send_token(&stack, &named).await.unwrap();
    rejection_reason(send_token(&stack, &token(json!({}))).await);

    let stack = consumer_stack(json!({"hide_credentials": false}), credential());
    let sent = send_token(&stack, &token(json!({}))).await.unwrap();
    assert!(sent.contains_key("authorization"));

    let stack = consumer_stack(json!({"anonymous": "guest"}), credential());
    let sent = send(&stack, &["Basic YTpi"]).await.unwrap();
    assert_eq!(sent["x-consumer-username"], "guest");
    assert_eq!(sent["authorization"], "Basic YTpi");
    rejection_reason(send_token(&stack, "wrong").await);
}

#[test]
fn rejects_invalid_credentials() {
    let [rsa, ec, ed] = ["RS256", "ES256", "EdDSA"].map(Signer::new);
    let p384 = Signer::new("ES384");
    let long = "x".repeat(64);
    for (credential, pointer, expected_message) in [
        (json!({"key": "k", "secret": &long[..32]}), None, ""),
        (rsa.credential("k", "PS512"), None, ""),
        (p384.credential("k", "ES384"), None, ""),
        (
            json!({"key": "", "secret": long}),
            Some("/key"),
            "a string without control",
        ),
        (
            json!({"key": "a\nb", "secret": long}),
            Some("/key"),
            "a string without control",
        ),
        (
            json!({"key": "k", "secret": "hush"}),
            Some("/secret"),
            "32 or more",
        ),
        (
            json!({"key": "k", "algorithm": "HS512", "secret": &long[..32]}),
            Some("/secret"),
            "HS512 needs 64",
        ),
        (
            json!({"key": "k", "algorithm": "none"}),
            Some("/algorithm"),
            "expected one of HS256",
        ),
        (
            json!({"key": "k", "algorithm": "hs256", "secret": long}),
            Some("/algorithm"),
            "unknown",
        ),
        (json!({"key": "k"}), Some(""), "needs a `secret`"),
        (
            json!({"key": "k", "algorithm": "ES256"}),
            Some(""),
            "needs a `public_key`",
        ),
        (
            json!({"key": "k", "algorithm": "ES256", "secret": long}),
            Some("/secret"),
            "requires a `public_key`",
        ),
        (
            json!({"key": "k", "secret": long, "public_key": rsa.pem()}),
            Some("/public_key"),
            "not a public key",
        ),
        (
            json!({"key": "k", "algorithm": "RS256", "secret": long, "public_key": rsa.pem()}),
            Some("/secret"),
            "not a secret",
        ),
        (
            json!({"key": "k", "algorithm": "RS256", "public_key": "AAAA"}),
            Some("/public_key"),
            "BEGIN PUBLIC KEY",
        ),
        (
            json!({"key": "k", "algorithm": "RS256", "public_key": rsa.pem() + &rsa.pem()}),
            Some("/public_key"),
            "one public key",
        ),
        (
            json!({"key": "k", "algorithm": "RS256", "public_key": "-----BEGIN PUBLIC KEY-----\nAA==\n-----END PUBLIC KEY-----"}),
            Some("/public_key"),
            "RSA public key with 2048",
        ),
        (
            json!({"key": "k", "algorithm": "RS256", "public_key": "-----BEGIN PRIVATE KEY-----\nAA==\n-----END PRIVATE KEY-----"}),
            Some("/public_key"),
            "private key",
        ),
        (
            ec.credential("k", "RS256"),
            Some("/public_key"),
            "RSA public key with 2048",
        ),
        (rsa.credential("k", "ES256"), Some("/public_key"), "P-256"),
        (p384.credential("k", "ES256"), Some("/public_key"), "P-256"),
        (ed.credential("k", "ES256"), Some("/public_key"), "P-256"),
        (ec.credential("k", "EdDSA"), Some("/public_key"), "Ed25519"),
        (
            json!({"key": "k", "algorithm": "RS256", "public_key": SHORT_RSA}),
            Some("/public_key"),
            "RSA public key with 2048",
        ),
    ] {
        let given: JwtCredential = serde_json::from_value(credential.clone()).unwrap();
        let found = check(&given).err();
        let at = found.as_ref().map(FieldError::pointer);
        assert_eq!(at, pointer, "{credential} {found:?}");
        let text = found.map(|error| error.to_string()).unwrap_or_default();
        assert!(text.contains(expected_message), "{credential}: {text}");
        assert!(!text.contains("hush") && !text.contains(&long), "{text}");
    }
}

/// A key with 1024 bits, which RFC 7518 section 3.3 forbids.
const SHORT_RSA: &str = "-----BEGIN PUBLIC KEY-----\n\
    MIGfMA0GCSqGSIb3DQEBAQUAA4GNADCBiQKBgQDKxKkrtc1K/UTPWLZMLkQbsyVs\n\
    B/+aEOIzkjQLhvokUp0iGl+B511cox/CIG27F9VzOcZsHw5+1+P8mk3nMhFBxqzR\n\
    cwNHOXzo3gZdAQkPd7tMozNym9ZEGsuluRGggbphcFIEPfyUoymO1avTsi/vqv+H\n\
    7ZybtfREHrfy376qkwIDAQAB\n\
    -----END PUBLIC KEY-----";

#[test]
fn configuration_errors_name_the_field() {
    let issuer = |more: Value| {
        let mut config =
            json!({"jwks_uri": "https://issuer.test/keys", "issuer": "https://issuer.test"});
        let more = more.as_object().unwrap().clone();
        config.as_object_mut().unwrap().extend(more);
        config.as_object_mut().unwrap().retain(|_, v| !v.is_null());
        config
    };
    for (config, pointer) in [
        (json!({}), None),
        (issuer(json!({})), None),
        (issuer(json!({"jwks_uri": "http://issuer.test"})), None),
        (json!({"issuer": "https://issuer.test"}), Some("/issuer")),
        (issuer(json!({"issuer": null})), None),
        (issuer(json!({"issuer": "a\nb"})), Some("/issuer")),
        (issuer(json!({"key_claim": "sub"})), Some("/key_claim")),
        (
            issuer(json!({"algorithms": ["RS256", "HS256"]})),
            Some("/algorithms/1"),
        ),
        (issuer(json!({"refresh": "0s"})), Some("/refresh")),
        (
            issuer(json!({"jwks_uri": "issuer.test/keys"})),
            Some("/jwks_uri"),
        ),
        (issuer(json!({"jwks_uri": "/keys"})), Some("/jwks_uri")),
        (
            issuer(json!({"jwks_uri": "ftp://issuer.test/"})),
            Some("/jwks_uri"),
        ),
        (
            issuer(json!({"jwks_uri": "https://a:b@issuer.test/"})),
            Some("/jwks_uri"),
        ),
        (
            issuer(json!({"jwks_uri": "https://issuer.test/a b"})),
            Some("/jwks_uri"),
        ),
    ] {
        let parsed: JwtConfig = serde_json::from_value(config.clone()).unwrap();
        let error = Jwt::new(parsed, &Setup::default()).err();
        let error = error.map(|error| *error.downcast::<FieldError>().unwrap());
        assert_eq!(
            error.as_ref().map(FieldError::pointer),
            pointer,
            "{config} {error:?}"
        );
    }
}
