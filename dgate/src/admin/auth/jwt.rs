//! Authentication by JSON Web Token. The configuration sets the algorithm, so a token cannot select `none`, and a public key
//! is never used as a shared secret (RFC 8725 §3.1).

use super::{Denied, credential};
use crate::config::{Diagnostic, Jwt, JwtAlgorithm, Span};
use dgate_core::jwt::{Algorithm, Issuer, Key, Refresh, Refused, Rules};
use dgate_core::units;
use http::HeaderMap;
use serde_json::Value;
use std::time::Duration;

/// The tolerated difference between the clocks of the issuer and the gateway.
const LEEWAY: units::Duration = units::Duration::from_secs(30);
/// A key that the issuer has removed is rejected after 10 minutes at most.
const REFRESH: Refresh = Refresh {
    age: Duration::from_secs(300),
    apart: Duration::from_secs(10),
};
/// Maximum length of a name, because each revision stores its author.
const MAX_NAME: usize = 256;

/// The accepted tokens.
pub(in crate::admin) struct Tokens(Issuer);

impl Tokens {
    pub(super) fn new(config: &Jwt) -> Result<Self, Diagnostic> {
        let wrong = |field: &str, detail: &str| {
            Diagnostic::new(format!("/admin/auth/{field}"), Span::NONE, detail)
        };
        let algorithm = named(config.algorithm);
        let mut rules = Rules::new(LEEWAY).audiences(config.audience.clone());
        if let Some(issuer) = &config.issuer {
            rules = rules.issuer(issuer);
        }
        let issuer = match (&config.secret, &config.public_key, &config.jwks_url) {
            (Some(secret), ..) => {
                let key = Key::secret(algorithm, secret.reveal().as_bytes());
                let key = key.map_err(|_| wrong("secret", "the algorithm needs a public key"))?;
                Issuer::with_key(rules, key)
            }
            (_, Some(pem), _) => {
                let kind = match algorithm {
                    Algorithm::ES256 | Algorithm::ES384 => "an EC",
                    Algorithm::EdDSA => "an Ed25519",
                    _ => "an RSA",
                };
                let detail = format!("not the PEM of {kind} public key, which the algorithm needs");
                let key = Key::pem(algorithm, pem).map_err(|_| wrong("public_key", &detail))?;
                Issuer::with_key(rules, key)
            }
            (_, _, Some(url)) => Issuer::with_key_set(rules, url, vec![algorithm], REFRESH)
                .map_err(|detail| wrong("jwks_url", &detail))?,
            (None, None, None) => {
                return Err(wrong(
                    "",
                    "missing key: set `secret`, `public_key` or `jwks_url`",
                ));
            }
        };
        Ok(Self(issuer))
    }

    pub(super) async fn check(&self, headers: &HeaderMap) -> Result<String, Denied> {
        let token =
            credential(headers, "bearer").ok_or(Denied::Unauthenticated("no credential"))?;
        let claims = self.0.verify(token.as_bytes()).await;
        let claims = claims.map_err(|refused| match refused {
            Refused::Rejected(why) => Denied::Unauthenticated(why.text()),
            Refused::Unavailable => {
                Denied::Unavailable("the keys behind admin.auth.jwks_url cannot be fetched")
            }
        })?;
        // The issuer decides who may use the Admin API, so a token without a name is valid too.
        let mut name = match claims.get("sub") {
            Some(Value::String(name)) if !name.is_empty() => name.clone(),
            None | Some(Value::Null | Value::String(_)) => "jwt".to_owned(),
            Some(_) => return Err(Denied::Unauthenticated("the claim `sub` is not a string")),
        };
        name.retain(|c| !c.is_control());
        name.truncate(name.floor_char_boundary(MAX_NAME));
        Ok(name)
    }
}

fn named(algorithm: JwtAlgorithm) -> Algorithm {
    match algorithm {
        JwtAlgorithm::HS256 => Algorithm::HS256,
        JwtAlgorithm::HS384 => Algorithm::HS384,
        JwtAlgorithm::HS512 => Algorithm::HS512,
        JwtAlgorithm::RS256 => Algorithm::RS256,
        JwtAlgorithm::RS384 => Algorithm::RS384,
        JwtAlgorithm::RS512 => Algorithm::RS512,
        JwtAlgorithm::PS256 => Algorithm::PS256,
        JwtAlgorithm::PS384 => Algorithm::PS384,
        JwtAlgorithm::PS512 => Algorithm::PS512,
        JwtAlgorithm::ES256 => Algorithm::ES256,
        JwtAlgorithm::ES384 => Algorithm::ES384,
        JwtAlgorithm::EdDsa => Algorithm::EdDSA,
    }
}
