//! Validates a JWT's registered claims: `exp`, `nbf`, `iss` and `aud` (RFC 7519 §4.1).

use super::rejection::InvalidToken;
use crate::units::Duration;
use serde_json::{Map, Value};
use std::time::SystemTime;

/// The claims of a token.
pub type Claims = Map<String, Value>;

/// Validation rules for a token's claims. `exp` is required by default.
#[derive(Clone, Debug)]
pub struct Rules {
    issuer: Option<String>,
    audiences: Vec<String>,
    leeway: Duration,
    needs_expiry: bool,
}

impl Rules {
    /// Creates rules that accept any issuer and audience. `leeway` is the allowed clock skew.
    pub fn new(leeway: Duration) -> Self {
        Self {
            issuer: None,
            audiences: Vec::new(),
            leeway,
            needs_expiry: true,
        }
    }

    /// Accepts tokens without an `exp` claim. The caller is then responsible for limiting token
    /// age.
    pub fn with_optional_expiry(mut self) -> Self {
        self.needs_expiry = false;
        self
    }

    /// Requires the `iss` claim to match the given issuer.
    pub fn issuer(mut self, issuer: impl Into<String>) -> Self {
        self.issuer = Some(issuer.into());
        self
    }

    /// Requires the `aud` claim to contain one of the given audiences. If none are configured, any
    /// audience is accepted.
    pub fn audiences(mut self, audiences: impl IntoIterator<Item = String>) -> Self {
        self.audiences.extend(audiences);
        self
    }

    /// Validates the claims against these rules and the current time.
    ///
    /// # Errors
    /// Returns the reason for the first claim that fails validation.
    pub fn check(&self, claims: &Claims) -> Result<(), InvalidToken> {
        let now = crate::clock::system_time().duration_since(SystemTime::UNIX_EPOCH);
        // With a clock before 1970, every token would be valid.
        let now = now.map_err(|_| InvalidToken::Expired)?.as_secs_f64();
        self.check_at(claims, now)
    }

    fn check_at(&self, claims: &Claims, now: f64) -> Result<(), InvalidToken> {
        let leeway = self.leeway.as_secs_f64();
        match time_claim(claims, "exp")? {
            None if self.needs_expiry => return Err(InvalidToken::NoExpiry),
            Some(expiry) if now >= expiry + leeway => return Err(InvalidToken::Expired),
            _ => {}
        }
        if time_claim(claims, "nbf")?.is_some_and(|at| at > now + leeway) {
            return Err(InvalidToken::NotYet);
        }
        if let Some(issuer) = &self.issuer
            && claims.get("iss").and_then(Value::as_str) != Some(issuer)
        {
            return Err(InvalidToken::Issuer);
        }
        if !self.accepts_audience(claims) {
            return Err(InvalidToken::Audience);
        }
        Ok(())
    }

    fn accepts_audience(&self, claims: &Claims) -> bool {
        if self.audiences.is_empty() {
            return true;
        }
        let is_accepted = |audience: &Value| {
            let audience = audience.as_str();
            self.audiences
                .iter()
                .any(|accepted| audience == Some(accepted))
        };
        match claims.get("aud") {
            Some(Value::Array(audiences)) => audiences.iter().any(is_accepted),
            Some(audience) => is_accepted(audience),
            None => false,
        }
    }
}

/// Reads a NumericDate: a Unix timestamp in seconds, which may be fractional (RFC 7519 §2).
fn time_claim(claims: &Claims, name: &str) -> Result<Option<f64>, InvalidToken> {
    claims
        .get(name)
        .map(|value| value.as_f64().ok_or(InvalidToken::Malformed))
        .transpose()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn check(claims: Value) -> Result<(), InvalidToken> {
        let rules = Rules::new(Duration::from_secs(10))
            .issuer("them")
            .audiences(["us".to_owned(), "ours".to_owned()]);
        let mut all = json!({"exp": 1100, "iss": "them", "aud": "us"});
        for (name, value) in claims.as_object().unwrap() {
            match value {
                Value::Null => all.as_object_mut().unwrap().remove(name),
                other => all
                    .as_object_mut()
                    .unwrap()
                    .insert(name.clone(), other.clone()),
            };
        }
        rules.check_at(all.as_object().unwrap(), 1000.0)
    }

    #[test]
    fn checks_claims() {
        let cases = [
            (json!({}), Ok(())),
            (json!({"exp": 991}), Ok(())),
            (json!({"exp": 990.5}), Ok(())),
            (json!({"exp": 990}), Err(InvalidToken::Expired)),
            (json!({"exp": -1}), Err(InvalidToken::Expired)),
            (json!({"exp": u64::MAX}), Ok(())),
            (json!({"exp": "1100"}), Err(InvalidToken::Malformed)),
            (json!({"exp": [1100]}), Err(InvalidToken::Malformed)),
            (json!({"exp": true}), Err(InvalidToken::Malformed)),
            (json!({"exp": null}), Err(InvalidToken::NoExpiry)),
            (json!({"nbf": 1010}), Ok(())),
            (json!({"nbf": 1010.5}), Err(InvalidToken::NotYet)),
            (json!({"nbf": "0"}), Err(InvalidToken::Malformed)),
            (json!({"iss": "Them"}), Err(InvalidToken::Issuer)),
            (json!({"iss": ["them"]}), Err(InvalidToken::Issuer)),
            (json!({"iss": null}), Err(InvalidToken::Issuer)),
            (json!({"aud": ["others", "ours"]}), Ok(())),
            (json!({"aud": []}), Err(InvalidToken::Audience)),
            (json!({"aud": "others"}), Err(InvalidToken::Audience)),
            (json!({"aud": {"us": true}}), Err(InvalidToken::Audience)),
            (json!({"aud": [["us"]]}), Err(InvalidToken::Audience)),
            (json!({"aud": null}), Err(InvalidToken::Audience)),
        ];
        for (claims, expected) in cases {
            assert_eq!(check(claims.clone()), expected, "{claims}");
        }
    }
}
