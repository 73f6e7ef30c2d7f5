//! Verifies signatures, and caches parsed keys and valid signatures. Clients send the same token
//! with many requests, and verifying an ECDSA signature takes fifty times as long as hashing a
//! token.

use super::key::{self, Key};
use super::rejection::InvalidToken;
use super::token::Token;
use crate::consumer::JwtCredential;
use crate::expiring::{Entry, ExpiringCache};
use aws_lc_rs::digest::{Context, SHA256};
use std::sync::Arc;

/// Each cached public key takes a few kilobytes.
const MAX_KEYS: u64 = 1024;
/// Each cached signature takes about 100 bytes, which bounds the cache at 1 MiB.
const MAX_TOKENS: u64 = 8192;

/// A JWT signature verifier with bounded caches.
pub struct SignatureVerifier {
    /// Parsed keys, indexed by algorithm and PEM, so that a changed credential gets a new entry.
    keys: ExpiringCache<(String, String), Arc<Key>>,
    /// Valid signatures, indexed by the SHA-256 of the key ID and the encoded token. Claims are
    /// still checked on every request, and entries for a removed key are never looked up again.
    tokens: ExpiringCache<[u8; 32], ()>,
}

impl Default for SignatureVerifier {
    fn default() -> Self {
        Self {
            keys: ExpiringCache::with_count(MAX_KEYS),
            tokens: ExpiringCache::with_count(MAX_TOKENS),
        }
    }
}

impl SignatureVerifier {
    /// Returns the credential's verification key, or `None` if the credential is invalid. Use
    /// [`check`](super::check) to find out why.
    pub fn key(&self, credential: &JwtCredential) -> Option<Arc<Key>> {
        let Some(pem) = &credential.public_key else {
            // Shared secrets need no parsing, so they are not cached.
            return key::key_from_credential(credential).ok().map(Arc::new);
        };
        let algorithm = credential.algorithm.clone().unwrap_or_default();
        let cache_key = (algorithm, pem.clone());
        if let Some(cached) = self.keys.get(&cache_key) {
            return Some(cached);
        }
        let parsed = Arc::new(key::key_from_credential(credential).ok()?);
        self.keys.insert(cache_key, Entry::new(parsed.clone()));
        Some(parsed)
    }

    /// Verifies the signature of a token.
    ///
    /// # Errors
    /// Fails if the signature is invalid, or if the token and the key use different algorithms.
    pub fn verify(&self, key: &Key, token: &Token<'_>) -> Result<(), InvalidToken> {
        let check_signature = || {
            if key.verifies(token.message, &token.signature) && key.algorithm() == token.algorithm {
                Ok(())
            } else {
                Err(InvalidToken::Signature)
            }
        };
        if key.algorithm().is_symmetric() {
            // Verifying an HMAC is as fast as computing the cache key.
            return check_signature();
        }
        let mut hash = Context::new(&SHA256);
        hash.update(&key.id().to_be_bytes());
        hash.update(token.text);
        let Ok(cache_key) = <[u8; 32]>::try_from(hash.finish().as_ref()) else {
            return check_signature();
        };
        if self.tokens.get(&cache_key).is_some() {
            return Ok(());
        }
        check_signature()?;
        self.tokens.insert(cache_key, Entry::new(()));
        Ok(())
    }
}
