//! The field `emails`: which verified addresses may pass.

use dgate_core::FieldError;
use std::collections::HashSet;

/// Addresses, and domains as `@example.com`, in lower case. Empty for everybody.
pub(crate) struct Emails(HashSet<String>);

impl Emails {
    pub(crate) fn parse(list: &[String]) -> Result<Self, FieldError> {
        let entry = |(at, text): (usize, &String)| {
            let is_plain = |part: &str| !part.is_empty() && !part.contains(['*', '@', ',', ' ']);
            match text.split_once('@') {
                Some((name, domain)) if (name == "*" || is_plain(name)) && is_plain(domain) => {
                    Ok(text.trim_start_matches('*').to_ascii_lowercase())
                }
                _ => Err(FieldError::new(
                    format!("/emails/{at}"),
                    "expected `ann@example.com` or `*@example.com`",
                )),
            }
        };
        list.iter()
            .enumerate()
            .map(entry)
            .collect::<Result<_, _>>()
            .map(Self)
    }

    /// `email` is a result of [`verified_email`](crate::claims::verified_email).
    pub(crate) fn admit(&self, email: Option<&str>) -> bool {
        let is_listed = |email: &str| {
            self.0.contains(email)
                || email
                    .rfind('@')
                    .is_some_and(|at| self.0.contains(&email[at..]))
        };
        self.0.is_empty() || email.is_some_and(is_listed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_domain_matches_only_as_a_whole() {
        let emails =
            Emails::parse(&["*@Example.com".to_owned(), "bob@other.test".to_owned()]).unwrap();
        for (email, passes) in [
            ("ann@example.com", true),
            ("bob@other.test", true),
            ("ann@other.test", false),
            ("ann@sub.example.com", false),
            ("ann@notexample.com", false),
            ("ann@example.com@other.test", false),
            ("example.com", false),
        ] {
            assert_eq!(emails.admit(Some(email)), passes, "{email}");
        }
        assert!(!emails.admit(None));
    }
}
