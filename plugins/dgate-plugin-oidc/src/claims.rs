//! Merges claims from ID tokens, the userinfo endpoint and access tokens, and extracts the user's
//! email address and groups.

use dgate_core::authenticate::omits_claim;
use dgate_core::jwt::Claims;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Returns the lowercase email address if the provider verified it. Only ASCII is lowercased,
/// because the Kelvin sign (U+212A) would otherwise become `k`.
pub(crate) fn verified_email(claims: &Claims) -> Option<String> {
    // Cognito sends a string. Entra ID has only `xms_edov`, which can be "1".
    let verified = claims
        .get("email_verified")
        .or_else(|| claims.get("xms_edov"))?;
    let is_verified = *verified == Value::Bool(true) || *verified == "true" || *verified == "1";
    if !is_verified {
        return None;
    }
    let email = claims.get("email")?.as_str()?;
    Some(email.to_ascii_lowercase())
}

pub(crate) fn has_verification(claims: &Claims) -> bool {
    claims.keys().any(|name| is_verification(name))
}

fn is_verification(name: &str) -> bool {
    matches!(name, "email_verified" | "xms_edov")
}

/// Returns the `extra` claims that `claims` lacks, excluding verification flags for a different
/// email address.
pub(crate) fn additional_claims(mut extra: Claims, claims: &Claims) -> Claims {
    let has_other_email = claims
        .get("email")
        .is_some_and(|email| extra.get("email") != Some(email));
    // A verification flag without an email address must not be applied to an address from `extra`.
    let verifies_no_address = !claims.contains_key("email") && has_verification(claims);
    let drops_email = verifies_no_address && verified_email(&extra).is_none();
    extra.retain(|name, _| {
        let mismatches_email =
            has_other_email && is_verification(name) || drops_email && name == "email";
        !claims.contains_key(name) && !mismatches_email
    });
    extra
}

/// Returns the claims to keep from earlier ID tokens, because some providers only include the
/// profile at login. If the new token includes a profile, any missing claim was revoked, such as
/// the user's last group.
pub(crate) fn claims_to_retain(earlier: Claims, new: &Claims) -> Claims {
    let has_profile = |claims: &Claims| {
        ["email", "name", "preferred_username"]
            .iter()
            .any(|name| claims.contains_key(*name))
    };
    if has_profile(&earlier) && !has_profile(new) {
        additional_claims(earlier, new)
    } else {
        Claims::new()
    }
}

/// Removes the `earlier` claims that the userinfo response (`extra`) replaces. An unchanged email
/// address keeps its verification flags.
pub(crate) fn remove_superseded(earlier: &mut Claims, extra: &Claims) {
    let has_other_email = extra
        .get("email")
        .is_some_and(|email| earlier.get("email") != Some(email));
    earlier.retain(|name, _| {
        if is_verification(name) {
            !has_other_email
        } else {
            name == "email" && !has_other_email || !extra.contains_key(name)
        }
    });
}

/// Looks up a claim by its literal name, then as a dotted path. Literal names can contain dots, as
/// Auth0's URL claims do.
fn find<'a>(claims: &'a Claims, name: &str) -> Option<&'a Value> {
    let nested = || {
        let mut steps = name.split('.');
        let first = claims.get(steps.next()?)?;
        steps.try_fold(first, |object, step| object.get(step))
    };
    claims.get(name).or_else(nested)
}

/// Claims indicating that the provider omitted other claims.
const OMISSION_MARKERS: [&str; 2] = ["_claim_names", "hasgroups"];

/// Copies the claim `name` to `groups`, wrapping a single string in a list.
pub(crate) fn normalize_groups(claims: &mut Claims, name: &str) {
    match find(claims, name).cloned() {
        Some(one @ Value::String(_)) => claims.insert("groups".to_owned(), vec![one].into()),
        Some(list) => claims.insert("groups".to_owned(), list),
        // `acl` must not treat the groups as unknown when they come from another claim.
        None if omits_claim(claims, "groups") => {
            claims.insert("groups".to_owned(), Value::Array(Vec::new()))
        }
        None => claims.remove("groups"),
    };
}

/// The group claims from an access token, which is the only place where Keycloak lists roles. Other
/// claims are dropped to keep the cookie small.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct AccessGroups {
    /// The `groups_claim` of each route that shares the session.
    names: Vec<String>,
    /// The values of these claims, unless the ID token or the userinfo has them too.
    claims: Claims,
}

impl AccessGroups {
    pub(crate) fn select(token: &Claims, names: Vec<String>, existing_claims: &Claims) -> Self {
        let mut claims = Claims::new();
        for name in names.iter().map(String::as_str).chain(OMISSION_MARKERS) {
            if let Some(value) = find(token, name)
                && find(existing_claims, name).is_none()
            {
                claims.insert(name.to_owned(), value.clone());
            }
        }
        Self { names, claims }
    }

    /// Adds the claim `name` to `claims`. Returns `None` if its value is unknown because no route
    /// used it when the token was received.
    pub(crate) fn add_to(&self, claims: &mut Claims, name: &str) -> Option<()> {
        if find(claims, name).is_some() {
            return Some(());
        }
        if !self.names.iter().any(|selected| selected == name) {
            return None;
        }
        for name in OMISSION_MARKERS.into_iter().chain([name]) {
            if let Some(value) = self.claims.get(name) {
                claims.insert(name.to_owned(), value.clone());
            }
        }
        Some(())
    }
}
