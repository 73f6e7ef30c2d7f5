//! Encrypts [plugin records](super::plugin_records) that contain private keys.
//!
//! Encryption is deterministic and uses a key derived from the replicated state. All nodes
//! therefore store the same bytes, and neither a state transfer nor a storage key rotation requires
//! re-encryption. Backups contain the plaintext, which a restore encrypts again.

use super::Ledger;
use super::documents::StoredDocument;
use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, Nonce, UnboundKey};
use data_encoding::BASE64;
use dgate_model::resource::is_sealed_record;
use dgate_model::resource::{Key, State, StateKey};

/// The prefix of encrypted data, including the opening quote of the JSON string.
const SEALED_PREFIX: &str = "\"sealed:";

/// AES-GCM-SIV (RFC 8452) with a fixed nonce reveals only whether two versions of one record are
/// equal.
fn cipher(state_key: &StateKey, key: &Key) -> (LessSafeKey, Nonce) {
    let secret = state_key.derive(&[b"record", key.path().as_bytes()]);
    let secret = UnboundKey::new(&AES_256_GCM_SIV, &secret).expect("the key has 32 bytes");
    (
        LessSafeKey::new(secret),
        Nonce::assume_unique_for_key([0; 12]),
    )
}

/// Encrypts a document's JSON if its collection requires it. Already encrypted data, which a client
/// may have read and written back, is unchanged.
pub(super) fn seal(state: &State, key: &Key, data: String) -> String {
    if !is_sealed_record(key) || data.starts_with(SEALED_PREFIX) {
        return data;
    }
    let (cipher, nonce) = cipher(state.keys().current(), key);
    let mut bytes = data.into_bytes();
    cipher
        .seal_in_place_append_tag(nonce, Aad::empty(), &mut bytes)
        .expect("a document is far below the limit of the cipher");
    format!("{SEALED_PREFIX}{}\"", BASE64.encode(&bytes))
}

/// Decrypts a document's JSON. Returns `None` if it is not encrypted, or none of the state's keys
/// match.
fn open(state: &State, key: &Key, data: &str) -> Option<String> {
    let text = data.strip_prefix(SEALED_PREFIX)?;
    if !is_sealed_record(key) {
        return None;
    }
    let sealed = BASE64.decode(text.strip_suffix('"')?.as_bytes()).ok()?;
    // Try every key, because a restore may have replaced the current one since the record was
    // written.
    state.keys().all().find_map(|state_key| {
        let (cipher, nonce) = cipher(state_key, key);
        let mut bytes = sealed.clone();
        let plain = cipher.open_in_place(nonce, Aad::empty(), &mut bytes).ok()?;
        String::from_utf8(plain.to_vec()).ok()
    })
}

/// Decrypts a document if it is an encrypted record of this state.
pub(super) fn reveal(state: &State, stored: &mut StoredDocument) {
    if let Some(plain) = open(state, &stored.key, &stored.data) {
        stored.data = plain;
    }
}

impl Ledger {
    /// Decrypts a document if it is an encrypted record.
    pub fn reveal(&self, stored: &mut StoredDocument) {
        reveal(&self.committed(), stored);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dgate_model::resource::DigestKey;
    use dgate_model::resource::PLUGIN_RECORDS;

    #[test]
    fn decryption_requires_the_same_document_key_and_state() {
        let state = State::new(DigestKey([1; 32]));
        let other = State::new(DigestKey([2; 32]));
        let key = |id| Key::document(PLUGIN_RECORDS, "keys.sealed", id);
        let sealed = seal(&state, &key("a"), "[\"private\"]".to_owned());
        assert!(!sealed.contains("private"));
        assert_eq!(seal(&state, &key("a"), sealed.clone()), sealed);
        assert_eq!(open(&state, &key("a"), &sealed).unwrap(), "[\"private\"]");
        assert_eq!(open(&state, &key("b"), &sealed), None);
        assert_eq!(open(&other, &key("a"), &sealed), None);
        let user_key = Key::document("shop", "keys.sealed", "a");
        assert_eq!(seal(&state, &user_key, "1".to_owned()), "1");
    }
}
