//! Extracts the user attributes needed for authorization from a session's or bearer token's claims.

use crate::claims::{has_verification, normalize_groups, verified_email};
use crate::config::{GOOGLE, OidcConfig};
use dgate_core::authenticate::{AuthenticationResult, omits_claim};
use dgate_core::jwt::{Claims, identity_from_claims};
use serde_json::json;

pub(crate) struct User {
    pub(crate) proof: AuthenticationResult,
    pub(crate) email: Email,
    /// Whether the provider omitted the groups because there are too many.
    pub(crate) has_unknown_groups: bool,
}

/// The user's email address and its verification status.
pub(crate) enum Email {
    /// A verified address, in lowercase.
    Verified(String),
    /// A verified address on an account that the domain's owner does not manage. An employee can
    /// register a personal Google account with a work address and keep it after leaving.
    Private(String),
    Unverified,
    /// The claims contain no verification status.
    Unknown,
}

impl User {
    /// Returns `None` if the user name is not a valid header value. `lacks_userinfo` means that the
    /// claims may be incomplete.
    pub(crate) fn from_claims(
        mut claims: Claims,
        config: &OidcConfig,
        lacks_userinfo: bool,
    ) -> Option<Self> {
        let has_unknown_groups = omits_claim(&claims, &config.groups_claim);
        normalize_groups(&mut claims, &config.groups_claim);
        // Without userinfo, the user probably has no groups, but that is not certain. Mark the
        // claim as omitted, so that `acl` rejects the user wherever a `deny` list applies.
        if lacks_userinfo && !claims.contains_key("groups") {
            claims.insert("_claim_names".to_owned(), json!({"groups": "userinfo"}));
        }
        Some(Self {
            email: Email::from_claims(&claims, config),
            has_unknown_groups,
            proof: identity_from_claims(claims).ok()?,
        })
    }
}

impl Email {
    fn from_claims(claims: &Claims, config: &OidcConfig) -> Self {
        match verified_email(claims) {
            Some(address) if config.issuer == GOOGLE && is_private_at_google(&address, claims) => {
                Self::Private(address)
            }
            Some(address) => Self::Verified(address),
            None if has_verification(claims) => Self::Unverified,
            None => Self::Unknown,
        }
    }
}

/// Whether a custom address belongs to a personal Google account. Only Google Workspace accounts
/// have the `hd` claim.
fn is_private_at_google(address: &str, claims: &Claims) -> bool {
    let is_gmail = address.ends_with("@gmail.com") || address.ends_with("@googlemail.com");
    !is_gmail && !claims.contains_key("hd")
}
