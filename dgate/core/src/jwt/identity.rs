//! Derives a consumer identity from a verified JWT's claims.

use super::claims::Claims;
use super::rejection::InvalidToken;
use crate::authenticate::AuthenticationResult;
use crate::consumer::IdentitySource;
use crate::exchange::Identity;
use http::HeaderValue;
use serde_json::Value;
use std::sync::Arc;

/// Builds an identity from a verified token's claims. The name comes from `sub`, falling back to
/// the issuer. The groups come from the `groups` claim (RFC 9068 §2.2.3.1), and the metadata
/// contains all claims.
///
/// # Errors
/// The name is not valid in a header.
pub fn identity_from_claims(claims: Claims) -> Result<AuthenticationResult, InvalidToken> {
    let issuer = claims.get("iss").and_then(Value::as_str);
    let credential = issuer.and_then(|issuer| HeaderValue::from_bytes(issuer.as_bytes()).ok());
    let name = match claims.get("sub") {
        None => issuer
            .filter(|name| is_valid_name(name))
            .ok_or(InvalidToken::Issuer)?
            .to_owned(),
        Some(Value::String(name)) if is_valid_name(name) => name.clone(),
        Some(_) => return Err(InvalidToken::Malformed),
    };
    let groups = claims.get("groups").map(group_names).unwrap_or_default();
    let source = match issuer {
        Some(issuer) => IdentitySource::Issuer(issuer.to_owned()),
        None => IdentitySource::External,
    };
    let identity = Identity {
        source,
        name,
        groups,
        metadata: Value::Object(claims),
        ..Identity::default()
    };
    Ok(AuthenticationResult::Of {
        identity: Arc::new(identity),
        credential,
    })
}

/// Extracts group names from a claim. Providers send an array of strings or numbers, a single name,
/// or an object keyed by name. All forms are supported, because a dropped group would bypass a deny
/// rule.
fn group_names(claim: &Value) -> Vec<String> {
    let name_of = |value: &Value| match value {
        Value::String(name) if !name.is_empty() => Some(name.clone()),
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    };
    match claim {
        Value::Array(list) => list.iter().filter_map(name_of).collect(),
        Value::Object(by_name) => by_name.keys().cloned().collect(),
        single => name_of(single).into_iter().collect(),
    }
}

/// Returns whether a name can be sent in a header unchanged. Surrounding whitespace is rejected,
/// because trimming it would produce a different name.
fn is_valid_name(text: &str) -> bool {
    !text.is_empty() && text.trim() == text && !text.contains(|c: char| c.is_control())
}
