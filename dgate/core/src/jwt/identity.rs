//! The consumer that the token of an issuer describes.

use super::claims::Claims;
use super::rejection::Rejected;
use crate::authenticate::Proof;
use crate::exchange::Identity;
use http::HeaderValue;
use serde_json::Value;
use std::sync::Arc;

/// The identity in a verified token. The name is `sub`, or the issuer if there is none. The groups are the claim
/// `groups` (RFC 9068 §2.2.3.1), and the metadata has all claims.
///
/// # Errors
/// The name is not valid in a header.
pub fn proof_of(claims: Claims) -> Result<Proof, Rejected> {
    let issuer = claims.get("iss").and_then(Value::as_str);
    let credential = issuer.and_then(|issuer| HeaderValue::from_str(issuer).ok());
    let name = match claims.get("sub") {
        None => issuer
            .filter(|name| is_name(name))
            .ok_or(Rejected::Issuer)?
            .to_owned(),
        Some(Value::String(name)) if is_name(name) => name.clone(),
        Some(_) => return Err(Rejected::Malformed),
    };
    let groups = match claims.get("groups") {
        Some(Value::Array(all)) => all.iter().filter_map(Value::as_str),
        _ => [].iter().filter_map(Value::as_str),
    };
    // `X-Consumer-Groups` separates groups with commas.
    let groups = groups
        .filter(|group| is_name(group) && !group.contains(','))
        .map(str::to_owned)
        .collect();
    let identity = Identity {
        name,
        groups,
        metadata: Value::Object(claims),
        ..Identity::default()
    };
    Ok(Proof::Of {
        identity: Arc::new(identity),
        credential,
    })
}

/// Whether a text is valid in a header. Spaces at its ends would be lost, which would result in a different name.
fn is_name(text: &str) -> bool {
    !text.is_empty() && text.trim() == text && !text.contains(|c: char| c.is_control())
}
