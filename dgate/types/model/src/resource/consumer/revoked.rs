//! Prevents a rollback from restoring revoked credentials, which may have been removed because they
//! leaked.

use super::Consumer;
use dgate_core::consumer::Credential;
use std::collections::BTreeSet;

/// A keyed hash function.
type Digest<'a> = &'a dyn Fn(&str) -> String;

impl Consumer {
    /// Returns a digest that identifies a revoked credential without revealing it. For an API key,
    /// the digest covers the key. For other credentials, it covers only the username or ID, so a
    /// rollback cannot restore that user's earlier passwords either.
    pub fn revocation(&self, credential: &Credential, digest: Digest<'_>) -> String {
        self.revocation_as(&self.name, credential, digest)
    }

    /// Like [`Self::revocation`], if the consumer's name was `consumer`.
    pub fn revocation_as(
        &self,
        consumer: &str,
        credential: &Credential,
        digest: Digest<'_>,
    ) -> String {
        let namespace = &self.namespace;
        let id = credential.id();
        let name = match credential {
            Credential::Key(key) => key,
            _ => &id.text,
        };
        // The newline separators are unambiguous, because only the last component can contain a
        // newline.
        digest(&format!(
            "revoked\n{namespace}/{consumer}\n{}\n{name}",
            id.kind
        ))
    }

    /// Removes every credential whose [revocation digest](Self::revocation) is in `revoked`.
    pub fn remove_revoked(&mut self, revoked: &BTreeSet<String>, digest: Digest<'_>) {
        if self.credentials.is_none() || revoked.is_empty() {
            return;
        }
        let mut remaining: Vec<_> = self.entries().collect();
        remaining.retain(|entry| !revoked.contains(&self.revocation(&entry.credential, digest)));
        self.set_entries(remaining);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value as Json, json};

    fn consumer(name: &str, credentials: Json) -> Consumer {
        let json = json!({"name": name, "credentials": credentials});
        serde_json::from_value(json).unwrap()
    }

    fn keyed(text: &str) -> String {
        format!("digest of {text}")
    }

    #[test]
    fn removes_revoked_credentials_and_earlier_passwords_of_the_same_user() {
        let now =
            json!([{"key": "leaked"}, {"basic": {"username": "ann", "password_hash": "$2b$new"}}]);
        let now = consumer("ann", now);
        let names = now.credentials.iter().flatten();
        let revoked = names.map(|entry| now.revocation(entry, &keyed)).collect();
        let then = json!([
            {"key": "leaked"},
            {"key": "kept"},
            {"basic": {"username": "ann", "password_hash": "$2b$old"}, "expires_at": "2030-01-31T12:00:00Z"},
            {"jwt": {"key": "ann", "secret": "another kind of credential of ann"}},
        ]);
        let mut restored = consumer("ann", then.clone());
        restored.remove_revoked(&revoked, &keyed);
        assert!(restored == consumer("ann", json!([then[1], then[3]])));
        let mut other_consumer = consumer("bob", then.clone());
        other_consumer.remove_revoked(&revoked, &keyed);
        assert!(other_consumer == consumer("bob", then));
    }
}
