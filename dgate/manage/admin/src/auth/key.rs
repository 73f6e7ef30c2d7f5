//! API key authentication for the Admin API, using `X-DGate-Key` or a bearer token. The key is
//! compared with all configured keys in constant time to prevent timing attacks.

use super::{Caller, Denied, credential};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{Digest, SHA256, digest};
use dgate_ledger::Grant;
use dgate_model::config::{AdminKey, Diagnostic, Span};
use http::HeaderMap;

/// Shorter keys could be guessed.
const MIN_LENGTH: usize = 16;

/// The configured callers, each with the SHA-256 digest of its key.
pub(crate) struct KeyAuth(Vec<(Caller, Digest)>);

impl KeyAuth {
    /// Validates and hashes the keys. `grants` contains one grant per key, in the same order.
    pub(super) fn new(keys: &[AdminKey], grants: Vec<Grant>) -> Result<Self, Vec<Diagnostic>> {
        // Keys set through the Rust API have not passed schema validation.
        let mut errors = Vec::new();
        for (index, key) in keys.iter().enumerate() {
            if key.key.reveal().len() < MIN_LENGTH {
                let pointer = format!("/admin/auth/keys/{index}/key");
                let detail = format!("a key must have at least {MIN_LENGTH} characters");
                errors.push(Diagnostic::new(pointer, Span::NONE, detail));
            }
        }
        if !errors.is_empty() {
            return Err(errors);
        }
        let digested = |(key, grant): (&AdminKey, Grant)| {
            (
                Caller::new(&key.name, vec![grant]),
                digest(&SHA256, key.key.reveal().as_bytes()),
            )
        };
        Ok(Self(keys.iter().zip(grants).map(digested).collect()))
    }

    pub(super) fn check(&self, headers: &HeaderMap) -> Result<Caller, Denied> {
        let presented = match headers.get("x-dgate-key") {
            Some(key) => Some(key.as_bytes()),
            None => credential(headers, "bearer").map(str::as_bytes),
        };
        let presented = presented.ok_or(Denied::Unauthenticated("no credential"))?;
        let presented = digest(&SHA256, presented);
        let mut found = None;
        for (caller, key) in &self.0 {
            if verify_slices_are_equal(key.as_ref(), presented.as_ref()).is_ok() {
                found = Some(caller);
            }
        }
        found.cloned().ok_or(Denied::Unauthenticated("wrong key"))
    }
}
