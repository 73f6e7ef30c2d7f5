//! Verifies that a login meets the strength (`acr`) and recency (`max_age`) requested in
//! `parameters`. The provider may ignore these parameters, and users can remove them from the URL
//! (OpenID Connect Core 1.0 §3.1.3.7).

use dgate_core::jwt::Claims;
use serde_json::Value;
use std::collections::BTreeMap;

/// The tolerance for `auth_time`, in seconds.
const LEEWAY: f64 = 10.0;

/// The authentication requirements that an ID token must satisfy.
pub(crate) struct Assurance {
    /// The accepted values of `acr`. Empty for any.
    levels: Vec<String>,
    /// Maximum age of the user's authentication when the login starts, in seconds.
    max_age: Option<u64>,
    /// Whether `prompt=login` is set. This does not oblige providers to send `auth_time`.
    forces_reauthentication: bool,
}

impl Assurance {
    pub(crate) fn from_parameters(parameters: &BTreeMap<String, String>) -> Self {
        let words = |name: &str| {
            parameters
                .get(name)
                .into_iter()
                .flat_map(|text| text.split_whitespace())
        };
        let mut levels: Vec<_> = words("acr_values").map(str::to_owned).collect();
        if let Some(request) = parameters.get("claims") {
            levels.extend(levels_in_claims_request(request));
        }
        Self {
            levels,
            max_age: parameters.get("max_age").and_then(|text| text.parse().ok()),
            forces_reauthentication: words("prompt").any(|word| word == "login"),
        }
    }

    /// Checks the ID token of a login that began `elapsed` seconds ago. The error message is shown
    /// to the user.
    pub(crate) fn check_login(&self, claims: &Claims, elapsed: u64) -> Result<(), &'static str> {
        self.check_level(claims)?;
        let max_age = if self.forces_reauthentication {
            Some(0)
        } else {
            self.max_age
        };
        self.check_age(claims, max_age, elapsed)
    }

    /// Checks a refreshed ID token, which may omit `acr` but must not weaken it.
    pub(crate) fn check_refresh(&self, claims: &Claims) -> Result<(), &'static str> {
        if !claims.contains_key("acr") {
            return Ok(());
        }
        self.check_level(claims)
    }

    /// Checks a bearer token (RFC 9470).
    pub(crate) fn check_bearer(&self, claims: &Claims) -> Result<(), &'static str> {
        self.check_level(claims)?;
        self.check_age(claims, self.max_age, 0)
    }

    fn check_level(&self, claims: &Claims) -> Result<(), &'static str> {
        let level = claims.get("acr").and_then(Value::as_str);
        if !self.levels.is_empty() && !self.levels.iter().any(|required| level == Some(required)) {
            return Err(
                "the provider has not confirmed the authentication level that this page requires (acr)",
            );
        }
        Ok(())
    }

    fn check_age(
        &self,
        claims: &Claims,
        max_age: Option<u64>,
        elapsed: u64,
    ) -> Result<(), &'static str> {
        let Some(max_age) = max_age else {
            return Ok(());
        };
        // Both timestamps come from the provider's clock.
        let seconds = |name: &str| claims.get(name)?.as_f64();
        let (Some(issued_at), Some(authenticated_at)) = (seconds("iat"), seconds("auth_time"))
        else {
            return match self.max_age {
                Some(_) => Err("the provider does not report when you logged in (auth_time)"),
                None => Ok(()),
            };
        };
        if issued_at - authenticated_at > max_age.saturating_add(elapsed) as f64 + LEEWAY {
            return Err("your login at the provider is too old for this page (auth_time)");
        }
        Ok(())
    }
}

/// The values of `acr` in the parameter `claims` (§5.5.1.1).
fn levels_in_claims_request(text: &str) -> Vec<String> {
    let request: Value = serde_json::from_str(text).unwrap_or_default();
    let acr = &request["id_token"]["acr"];
    let listed = acr["values"].as_array().into_iter().flatten();
    let all = listed.chain([&acr["value"]]);
    all.filter_map(Value::as_str).map(str::to_owned).collect()
}
