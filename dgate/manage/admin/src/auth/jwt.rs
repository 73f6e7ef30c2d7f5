//! Authentication by JSON Web Token. The configuration sets the algorithm, so a token cannot select
//! `none`, and a public key is never used as a shared secret (RFC 8725 §3.1).

use super::{Caller, Denied, credential};
use dgate_core::jwt::{Algorithm, Issuer, Key, RefreshPolicy, Rules, VerifyError};
use dgate_core::units;
use dgate_ledger::Grant;
use dgate_model::config::{AdminGrant, Diagnostic, Jwt, JwtAlgorithm, Span};
use http::HeaderMap;
use serde_json::{Map, Value};
use std::time::Duration;

/// The tolerated clock skew between the issuer and the gateway.
const LEEWAY: units::Duration = units::Duration::from_secs(30);
/// A key that the issuer has removed is rejected after 10 minutes at most.
const REFRESH: RefreshPolicy = RefreshPolicy {
    age: Duration::from_secs(300),
    min_interval: Duration::from_secs(10),
};
/// Maximum length of a caller's name, which every revision stores as its author.
const MAX_NAME_BYTES: usize = 256;

/// Verifies bearer tokens and maps their claims to grants.
pub(crate) struct JwtAuth {
    issuer: Issuer,
    /// Each grant with the claim that it requires. With `None`, which needs a shared secret, every
    /// valid token gets the `admin` role.
    grants: Option<Vec<(AdminGrant, Grant)>>,
}

impl JwtAuth {
    /// Creates the verifier. `grants` contains one grant per entry of `config.grants`, in the same
    /// order.
    pub(super) fn new(config: &Jwt, grants: Vec<Grant>) -> Result<Self, Diagnostic> {
        let invalid = |field: &str, detail: &str| {
            Diagnostic::new(format!("/admin/auth/{field}"), Span::NONE, detail)
        };
        let algorithm = core_algorithm(config.algorithm);
        let mut rules = Rules::new(LEEWAY).audiences(config.audience.clone());
        if let Some(issuer) = &config.issuer {
            rules = rules.issuer(issuer);
        }
        let issuer = match (&config.secret, &config.public_key, &config.jwks_url) {
            (Some(secret), ..) => {
                let key = Key::secret(algorithm, secret.reveal().as_bytes());
                let key = key.map_err(|_| invalid("secret", "the algorithm needs a public key"))?;
                Issuer::with_key(rules, key)
            }
            (_, Some(pem), _) => {
                let kind = match algorithm {
                    Algorithm::ES256 | Algorithm::ES384 => "an EC",
                    Algorithm::EdDSA => "an Ed25519",
                    _ => "an RSA",
                };
                let detail = format!("not the PEM of {kind} public key, which the algorithm needs");
                let key = Key::pem(algorithm, pem).map_err(|_| invalid("public_key", &detail))?;
                Issuer::with_key(rules, key)
            }
            (_, _, Some(url)) => Issuer::with_key_set(rules, url, vec![algorithm], REFRESH)
                .map_err(|detail| invalid("jwks_url", &detail))?,
            (None, None, None) => {
                return Err(invalid(
                    "",
                    "missing key: set `secret`, `public_key` or `jwks_url`",
                ));
            }
        };
        if let Some(detail) = missing_restrictions(config) {
            return Err(Diagnostic::new("/admin/auth", Span::NONE, detail));
        }
        let conditions = config.grants.clone();
        let grants = conditions.map(|all| all.into_iter().zip(grants).collect());
        Ok(Self { issuer, grants })
    }

    pub(super) async fn check(&self, headers: &HeaderMap) -> Result<Caller, Denied> {
        let token =
            credential(headers, "bearer").ok_or(Denied::Unauthenticated("no credential"))?;
        let claims = self.issuer.verify(token.as_bytes()).await;
        let claims = claims.map_err(|error| match error {
            VerifyError::Rejected(reason) => Denied::Unauthenticated(reason.text()),
            VerifyError::Unavailable => {
                Denied::Unavailable("cannot fetch the keys from admin.auth.jwks_url")
            }
        })?;
        // The issuer decides who may use the Admin API, so a token without a name is valid too.
        let mut name = match claims.get("sub") {
            Some(Value::String(name)) if !name.is_empty() => name.clone(),
            None | Some(Value::Null | Value::String(_)) => "jwt".to_owned(),
            Some(_) => return Err(Denied::Unauthenticated("the claim `sub` is not a string")),
        };
        name.retain(|c| !c.is_control());
        name.truncate(name.floor_char_boundary(MAX_NAME_BYTES));
        let Some(grants) = &self.grants else {
            return Ok(Caller::admin(&name));
        };
        let matching = grants
            .iter()
            .filter(|(condition, _)| has_claim(&claims, condition));
        let matching = matching.map(|(_, grant)| grant.clone());
        Ok(Caller::new(&name, matching.collect()))
    }
}

/// Describes what is missing for a public key. Such a key usually belongs to an identity provider,
/// which also signs the tokens of other applications and of users who are not administrators.
fn missing_restrictions(config: &Jwt) -> Option<String> {
    if config.secret.is_some() {
        return None;
    }
    let mut problems = Vec::new();
    if config.audience.is_none() {
        problems.push(
            "`audience` is missing, so tokens for other applications would be accepted: set it to \
             the `aud` claim of this gateway's tokens",
        );
    }
    if config.grants.is_none() {
        problems.push(
            "`grants` is missing, so every user of the provider would be an admin: add a grant \
             such as `{claim: groups, value: platform, role: admin}`",
        );
    }
    (!problems.is_empty()).then(|| problems.join("; "))
}

/// Whether a token carries the claim that a grant requires. The literal name is tried before a
/// dotted path, because claim names can contain dots, such as Auth0's URLs.
fn has_claim(claims: &Map<String, Value>, AdminGrant { claim, value, .. }: &AdminGrant) -> bool {
    let nested = || {
        let mut steps = claim.split('.');
        let first = claims.get(steps.next()?)?;
        steps.try_fold(first, |object, step| object.get(step))
    };
    let has_value = |item: &Value| match item {
        Value::String(text) => text == value,
        Value::Number(number) => number.to_string() == *value,
        Value::Bool(flag) => value.parse() == Ok(*flag),
        _ => false,
    };
    match claims.get(claim).or_else(nested) {
        Some(Value::Array(items)) => items.iter().any(has_value),
        // `scope` is a space-separated list (RFC 8693 section 4.2).
        Some(Value::String(words)) if claim == "scope" => {
            words.split(' ').any(|entry| entry == value)
        }
        entry => entry.is_some_and(has_value),
    }
}

#[deny(clippy::wildcard_enum_match_arm)]
fn core_algorithm(algorithm: JwtAlgorithm) -> Algorithm {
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
        _ => unreachable!("the inner crates have the same variants"),
    }
}
