//! HTTP Basic authentication for the Admin API.

use super::{Caller, Denied, credential};
use dgate_core::password::{self, Limits, Verdict, Verifier};
use dgate_ledger::Grant;
use dgate_model::config::{AdminUser, Diagnostic, Span};
use http::HeaderMap;
use std::collections::HashMap;

/// Concurrency limits for password verification. There is no per-client limit, because all clients
/// may be behind the same load balancer.
const LIMITS: Limits = Limits {
    max_concurrent: 2,
    waiting: 64,
    max_queued_per_client: usize::MAX,
};
/// Longer passwords are rejected without hashing them.
const MAX_PASSWORD_BYTES: usize = 1024;

/// Authenticates requests against `admin.auth.users`.
pub(crate) struct Basic {
    /// The password hashes and callers by user name.
    users: HashMap<String, (String, Caller)>,
    /// The hash to verify for unknown users, so that timing does not reveal whether a user exists.
    dummy_hash: String,
    verifier: Verifier,
}

impl Basic {
    /// Validates the password hashes. `grants` contains one grant per user, in the same order.
    pub(super) fn new(users: &[AdminUser], grants: Vec<Grant>) -> Result<Self, Vec<Diagnostic>> {
        let mut errors = Vec::new();
        for (index, user) in users.iter().enumerate() {
            if let Err(detail) = password::check(user.password_hash.reveal()) {
                let pointer = format!("/admin/auth/users/{index}/password_hash");
                errors.push(Diagnostic::new(pointer, Span::NONE, detail));
            }
        }
        if !errors.is_empty() {
            return Err(errors);
        }
        let hash = |user: &AdminUser| user.password_hash.reveal().to_owned();
        let entry = |(user, grant): (&AdminUser, Grant)| {
            let caller = Caller::new(&user.username, vec![grant]);
            (user.username.clone(), (hash(user), caller))
        };
        Ok(Self {
            dummy_hash: users.first().map(hash).unwrap_or_default(),
            users: users.iter().zip(grants).map(entry).collect(),
            verifier: Verifier::new(LIMITS),
        })
    }

    pub(super) async fn check(&self, headers: &HeaderMap) -> Result<Caller, Denied> {
        let text = credential(headers, "basic").ok_or(Denied::Unauthenticated("no credential"))?;
        let Some((user, password)) = password::decode_basic_credentials(text.as_bytes()) else {
            return Err(Denied::Unauthenticated("malformed credential"));
        };
        if password.len() > MAX_PASSWORD_BYTES {
            return Err(Denied::Unauthenticated("password too long"));
        }
        let found = self.users.get(&user);
        let hash = found.map_or(&self.dummy_hash, |(hash, _)| hash);
        let verdict = self.verifier.verify(hash, password, found.is_some(), 0);
        match (verdict.await, found) {
            (Verdict::Right, Some((_, caller))) => Ok(caller.clone()),
            (Verdict::Busy, _) => Err(Denied::Unavailable("too many passwords are being checked")),
            _ => Err(Denied::Unauthenticated("wrong username or password")),
        }
    }
}
