//! Authorizes signed-in users. Enforces the `emails` allowlist and rejects users whose groups are
//! unknown.

use crate::user::{Email, User};
use dgate_core::FieldError;
use std::collections::HashSet;

const UNKNOWN_GROUPS: &str = "the provider omits your groups, because there are too many. At Entra ID, the \
    operator can send only the groups that are assigned to the application, or use app roles with `groups_claim: roles`";
const UNKNOWN_EMAIL: &str = "the provider does not report whether your e-mail address is verified. The operator has to \
    add the claims `email` and `email_verified`, or at Entra ID the optional claims `email` and `xms_edov`";
const PRIVATE_ACCOUNT: &str = "this is a private Google account: use your organization's account";

/// Allowed addresses and domains (`@example.com`), in lowercase. An empty list allows everyone.
pub(crate) struct EmailAllowlist(HashSet<String>);

impl EmailAllowlist {
    pub(crate) fn parse(list: &[String]) -> Result<Self, FieldError> {
        let mut allowed = HashSet::new();
        if list == ["*"] {
            return Ok(Self(allowed));
        }
        for (index, text) in list.iter().enumerate() {
            if !is_valid_entry(text) {
                return Err(FieldError::new(
                    format!("/emails/{index}"),
                    "expected `ann@example.com` or `*@example.com`, or `*` as the only item",
                ));
            }
            allowed.insert(text.trim_start_matches('*').to_ascii_lowercase());
        }
        Ok(Self(allowed))
    }

    /// Checks whether the user is allowed. The error message is shown to the user.
    pub(crate) fn admit(&self, user: &User) -> Result<(), &'static str> {
        self.admit_email(&user.email)?;
        // Unknown groups would bypass group deny rules in the gateway or the application.
        if user.has_unknown_groups {
            return Err(UNKNOWN_GROUPS);
        }
        Ok(())
    }

    fn admit_email(&self, email: &Email) -> Result<(), &'static str> {
        if self.0.is_empty() {
            return Ok(());
        }
        match email {
            Email::Verified(address) | Email::Private(address) if self.0.contains(address) => {
                Ok(())
            }
            Email::Verified(address) if self.allows_domain(address) => Ok(()),
            Email::Private(address) if self.allows_domain(address) => Err(PRIVATE_ACCOUNT),
            Email::Verified(_) | Email::Private(_) => Err("your e-mail address is not allowed"),
            Email::Unverified => Err("the provider has not verified your e-mail address"),
            Email::Unknown => Err(UNKNOWN_EMAIL),
        }
    }

    fn allows_domain(&self, address: &str) -> bool {
        let domain = address.rfind('@').map(|at| &address[at..]);
        domain.is_some_and(|domain| self.0.contains(domain))
    }
}

fn is_valid_entry(text: &str) -> bool {
    let Some((name, domain)) = text.split_once('@') else {
        return false;
    };
    let is_valid_part = |part: &str| !part.is_empty() && !part.contains(['*', '@', ',', ' ']);
    (name == "*" || is_valid_part(name)) && is_valid_part(domain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_domain_matches_only_as_a_whole() {
        let emails =
            EmailAllowlist::parse(&["*@Example.com".to_owned(), "bob@other.test".to_owned()])
                .unwrap();
        for (email, passes) in [
            ("ann@example.com", true),
            ("bob@other.test", true),
            ("ann@other.test", false),
            ("ann@sub.example.com", false),
            ("ann@notexample.com", false),
            ("ann@example.com@other.test", false),
            ("example.com", false),
        ] {
            let verdict = emails.admit_email(&Email::Verified(email.to_owned()));
            assert_eq!(verdict.is_ok(), passes, "{email}");
        }
        assert!(emails.admit_email(&Email::Unverified).is_err());
    }
}
