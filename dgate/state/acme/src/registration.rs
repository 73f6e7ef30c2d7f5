//! Registers an ACME account for an existing key (RFC 8555 §7.3).
//!
//! instant-acme supports external account binding only with a key that it generates itself and
//! discards if the response is lost. That is not recoverable, because many certificate authorities
//! (CAs) accept a binding only once.

use super::failure::{Failure, FailureKind};
use super::settings::Settings;
use super::transport::send;
use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use bytes::Bytes;
use data_encoding::BASE64URL_NOPAD;
use http::header::{CONTENT_TYPE, LOCATION};
use http::{Request, Response};
use serde::Deserialize;
use serde_json::{Value as Json, json};

/// The maximum number of attempts when the CA rejects the nonce.
const MAX_ATTEMPTS: usize = 5;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Directory {
    new_nonce: String,
    new_account: String,
}

/// An account registration in progress.
pub(super) struct Registration<'a> {
    settings: &'a Settings,
    directory: Directory,
    key: EcdsaKeyPair,
}

/// Generates a key, encoded as PKCS #8 in Base64url.
pub(super) fn new_key() -> Result<String, Failure> {
    let (_, pkcs8) = instant_acme::Key::generate_pkcs8()?;
    Ok(encode(pkcs8.secret_pkcs8_der()))
}

impl<'a> Registration<'a> {
    /// Fetches the CA's directory. `key` must come from [`new_key`].
    pub(super) async fn begin(settings: &'a Settings, key: &str) -> Result<Self, Failure> {
        let pkcs8 = BASE64URL_NOPAD.decode(key.as_bytes()).map_err(failure)?;
        let key =
            EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &pkcs8).map_err(failure)?;
        let request = Request::get(settings.config.url()).body(Bytes::new());
        let response = send(&settings.client, request.map_err(failure)?).await?;
        let directory =
            serde_json::from_slice(response.body()).map_err(instant_acme::Error::Json)?;
        Ok(Self {
            settings,
            directory,
            key,
        })
    }

    /// Looks up the URL of an account created by an earlier request. The binding is omitted because
    /// some CAs reject its reuse.
    pub(super) async fn find(&self) -> Result<Option<String>, Failure> {
        match self.post(&json!({"onlyReturnExisting": true})).await {
            Ok(url) => Ok(Some(url)),
            Err(failure)
                if matches!(failure.kind, FailureKind::Outage | FailureKind::RateLimited) =>
            {
                Err(failure)
            }
            Err(_) => Ok(None),
        }
    }

    /// Creates the account and returns its URL.
    pub(super) async fn create(&self, contact: Option<String>) -> Result<String, Failure> {
        let mut payload = json!({"termsOfServiceAgreed": true});
        if let Some(contact) = contact {
            payload["contact"] = json!([contact]);
        }
        if let Some(eab) = &self.settings.config.eab
            && let Some(secret) = eab.key()
        {
            let header = json!({"alg": "HS256", "kid": eab.kid, "url": self.directory.new_account});
            let secret = hmac::Key::new(hmac::HMAC_SHA256, &secret);
            payload["externalAccountBinding"] =
                signed(&header, &self.public_key(), |text: &[u8]| {
                    Ok(encode(hmac::sign(&secret, text)))
                })?;
        }
        self.post(&payload).await
    }

    /// Sends a payload to `newAccount`, and returns the URL of the account.
    async fn post(&self, payload: &Json) -> Result<String, Failure> {
        let url = &self.directory.new_account;
        let sign = |text: &[u8]| {
            self.key
                .sign(&SystemRandom::new(), text)
                .map(encode)
                .map_err(failure)
        };
        for _ in 0..MAX_ATTEMPTS {
            let nonce = self.nonce().await?;
            let header =
                json!({"alg": "ES256", "jwk": self.public_key(), "nonce": nonce, "url": url});
            let body = signed(&header, payload, sign)?.to_string();
            let request = Request::post(url)
                .header(CONTENT_TYPE, "application/jose+json")
                .body(body.into());
            let response = send(&self.settings.client, request.map_err(failure)?).await?;
            if response.status().is_success() {
                return required_header(&response, LOCATION.as_str());
            }
        }
        Err(Failure::new(
            FailureKind::Outage,
            "the authority rejects its own nonces",
        ))
    }

    async fn nonce(&self) -> Result<String, Failure> {
        let request = Request::head(&self.directory.new_nonce).body(Bytes::new());
        let response = send(&self.settings.client, request.map_err(failure)?).await?;
        required_header(&response, "replay-nonce")
    }

    /// Returns the public key as a JWK. The encoded point consists of a format byte and two
    /// coordinates.
    fn public_key(&self) -> Json {
        let (x, y) = self.key.public_key().as_ref()[1..].split_at(32);
        json!({"crv": "P-256", "kty": "EC", "x": encode(x), "y": encode(y)})
    }
}

/// Builds a JWS in the flattened serialization (RFC 7515 §7.2.2).
fn signed(
    header: &Json,
    payload: &Json,
    sign: impl Fn(&[u8]) -> Result<String, Failure>,
) -> Result<Json, Failure> {
    let protected = encode(header.to_string());
    let payload = encode(payload.to_string());
    let signature = sign(format!("{protected}.{payload}").as_bytes())?;
    Ok(json!({"protected": protected, "payload": payload, "signature": signature}))
}

fn encode(bytes: impl AsRef<[u8]>) -> String {
    BASE64URL_NOPAD.encode(bytes.as_ref())
}

fn required_header(response: &Response<Bytes>, name: &str) -> Result<String, Failure> {
    let value = response
        .headers()
        .get(name)
        .and_then(|value| value.to_str().ok());
    let missing = || {
        Failure::new(
            FailureKind::Outage,
            format!("the authority's response is missing the `{name}` header"),
        )
    };
    value.map(str::to_owned).ok_or_else(missing)
}

fn failure(error: impl std::fmt::Display) -> Failure {
    Failure::rejected(format!("cannot register an account: {error}"))
}
