//! Verifies a provider's ID tokens, bearer tokens and logout tokens. The same keys sign all three
//! types, so each check also guards against token type confusion.

use crate::config::OidcConfig;
use crate::failure::Failure;
use crate::time::now;
use dgate_core::condition::ConditionFlag;
use dgate_core::jwt::bearer::MIN_FETCH_INTERVAL;
use dgate_core::jwt::{
    Algorithm, Claims, InvalidToken, Issuer, Key, RefreshPolicy, Rules, VerifyError,
};
use dgate_core::units;
use http::HeaderMap;
use serde_json::Value;
use std::time::Duration;

/// Maximum size of an ID token or provider response.
pub(crate) const MAX_TOKEN: usize = 512 * 1024;
/// How long a key set is used before it is read again.
const KEYS_TTL: Duration = Duration::from_secs(3600);
/// Allowed clock skew for `exp` and `nbf`.
const LEEWAY: units::Duration = units::Duration::from_secs(60);
/// How many seconds `iat` may be in the future.
const MAX_ISSUED_AHEAD: f64 = 300.0;
/// Maximum age in seconds of a logout token without `exp`, which Keycloak omitted before
/// version 24.
const MAX_LOGOUT_AGE: f64 = 600.0;

const LOGOUT_EVENT: &str = "http://schemas.openid.net/event/backchannel-logout";

/// Settings for fetching a provider's signing keys.
pub(crate) struct KeySource<'a> {
    /// The namespace to include in log records.
    pub(crate) namespace: Option<&'a str>,
    pub(crate) outage: &'a ConditionFlag,
    pub(crate) issuer: &'a str,
    pub(crate) url: &'a str,
    pub(crate) headers: HeaderMap,
    /// Whether the provider may sign with the client secret.
    pub(crate) signs_with_secret: bool,
}

pub(crate) struct Verifier {
    client_id: String,
    /// Verifies tokens received directly from the provider. An unknown key always triggers a key
    /// set fetch.
    id_tokens: Issuer,
    /// Verifies untrusted tokens, so key set fetches are rate-limited. Does not check `aud` or
    /// require `exp`.
    untrusted_tokens: Issuer,
    by_secret: Option<Issuer>,
    client_rules: Rules,
    bearer_rules: Rules,
}

impl Verifier {
    pub(crate) fn new(source: &KeySource<'_>, config: &OidcConfig) -> Result<Self, String> {
        let rules = Rules::new(LEEWAY).issuer(source.issuer);
        let client_rules = rules.clone().audiences([config.client_id.clone()]);
        let with_key_set = |rules: Rules, min_interval: Duration| {
            let algorithms = Algorithm::ALL
                .into_iter()
                .filter(|algorithm| !algorithm.is_symmetric());
            let refresh = RefreshPolicy {
                age: KEYS_TTL,
                min_interval,
            };
            Issuer::with_key_set_and_headers(
                rules,
                source.url,
                source.headers.clone(),
                algorithms.collect(),
                refresh,
            )
            .inspect(|issuer| {
                issuer.log_in_namespace(source.namespace);
                issuer.report_outages(source.outage.clone());
            })
        };
        let secret = match &config.client_secret {
            Some(secret) if source.signs_with_secret => {
                Key::secret(Algorithm::HS256, secret.as_bytes()).ok()
            }
            _ => None,
        };
        Ok(Self {
            client_id: config.client_id.clone(),
            id_tokens: with_key_set(client_rules.clone(), Duration::ZERO)?
                .max_token_size(MAX_TOKEN),
            untrusted_tokens: with_key_set(
                rules.clone().with_optional_expiry(),
                MIN_FETCH_INTERVAL,
            )?,
            by_secret: secret
                .map(|key| Issuer::with_key(client_rules.clone(), key).max_token_size(MAX_TOKEN)),
            client_rules,
            bearer_rules: rules.audiences(config.bearer_audiences.iter().cloned()),
        })
    }

    /// Verifies an ID token (OpenID Connect Core 1.0 §3.1.3.7). The caller checks login-specific
    /// claims such as `nonce`.
    pub(crate) async fn id_token(&self, token: &str) -> Result<Claims, Failure> {
        let claims = self.verify(&self.id_tokens, token).await?;
        let has_other_audiences = claims
            .get("aud")
            .and_then(Value::as_array)
            .is_some_and(|all| all.iter().any(|audience| *audience != self.client_id));
        match claims.get("azp") {
            Some(party) if *party != self.client_id => {
                return Err(Failure::Invalid("the token was issued to another client"));
            }
            None if has_other_audiences => {
                return Err(Failure::Invalid(
                    "the token has additional audiences but no azp claim",
                ));
            }
            _ => {}
        }
        if !claims.get("sub").is_some_and(Value::is_string) {
            return Err(Failure::Invalid("the token has no sub"));
        }
        token_age(&claims)?;
        Ok(claims)
    }

    /// Verifies a bearer token. The caller must ensure that `bearer_audiences` is not empty.
    pub(crate) async fn bearer_token(&self, token: &[u8]) -> Result<Claims, VerifyError> {
        let claims = self.untrusted_tokens.verify(token).await?;
        self.bearer_rules.check(&claims)?;
        if is_logout_token(&claims) {
            return Err(InvalidToken::Audience.into());
        }
        Ok(claims)
    }

    /// Builds the error for a token that [`Self::bearer_token`] rejected.
    pub(crate) fn bearer_error(&self, reason: VerifyError) -> dgate_core::Error {
        let error = dgate_core::jwt::bearer::refused(reason);
        self.untrusted_tokens.add_cause(error)
    }

    /// Verifies a logout token (OpenID Connect Back-Channel Logout 1.0 §2.6).
    pub(crate) async fn logout_token(&self, token: &str) -> Result<Claims, Failure> {
        let claims = self.verify(&self.untrusted_tokens, token).await?;
        let rules = self.client_rules.clone().with_optional_expiry();
        rules
            .check(&claims)
            .map_err(|rejected| Failure::Invalid(rejected.text()))?;
        if !is_logout_token(&claims) || claims.contains_key("nonce") {
            return Err(Failure::Invalid("the token is not a logout token"));
        }
        if token_age(&claims)? > MAX_LOGOUT_AGE && !claims.contains_key("exp") {
            return Err(Failure::Invalid(InvalidToken::Expired.text()));
        }
        Ok(claims)
    }

    /// Verifies a token with the client secret, or else with a key set.
    async fn verify(&self, keys: &Issuer, token: &str) -> Result<Claims, Failure> {
        if let Some(by_secret) = &self.by_secret
            && let Ok(Some(claims)) = by_secret.verify_now(token.as_bytes())
        {
            return Ok(claims);
        }
        keys.verify(token.as_bytes())
            .await
            .map_err(|refused| match refused {
                VerifyError::Rejected(rejected) => Failure::Invalid(rejected.text()),
                VerifyError::Unavailable => {
                    let cause = keys.key_set_failure();
                    Failure::Unavailable(format!(
                        "the keys of the provider cannot be fetched: {cause}"
                    ))
                }
            })
    }
}

fn is_logout_token(claims: &Claims) -> bool {
    claims
        .get("events")
        .is_some_and(|events| events[LOGOUT_EVENT].is_object())
}

/// The seconds since a token was issued.
fn token_age(claims: &Claims) -> Result<f64, Failure> {
    let issued_at = claims.get("iat").and_then(Value::as_f64);
    let issued_at = issued_at.ok_or(Failure::Invalid("the token has no iat"))?;
    let age = now() as f64 / 1000.0 - issued_at;
    if age < -MAX_ISSUED_AHEAD {
        return Err(Failure::Invalid(
            "the token was issued in the future: check the clocks of the gateway and the provider",
        ));
    }
    Ok(age)
}
