//! Secret key storage, HMAC, and key derivation with HKDF and PBKDF2.

use super::algorithm::{CryptoError, Hash};
use aws_lc_rs::{hkdf, hmac, pbkdf2};
use std::num::NonZeroU32;

/// Maximum number of hash computations per PBKDF2 call. They take about a quarter of a second and
/// cannot be interrupted.
const MAX_ITERATIONS: u64 = 600_000;

/// Maximum total input that a key derivation may rehash for the output blocks after the first.
const MAX_REPEATED_BYTES: usize = 256 * 1024 * 1024;

/// Bytes that are overwritten when dropped.
pub(super) struct Secret(Box<[u8]>);

impl Secret {
    pub(super) fn new(bytes: Vec<u8>) -> Self {
        Self(bytes.into())
    }

    pub(super) fn random(len: usize) -> Result<Self, CryptoError> {
        let mut bytes = vec![0; len];
        getrandom::fill(&mut bytes)
            .map_err(|_| CryptoError::Operation("the random number generator failed"))?;
        Ok(Self::new(bytes))
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.0
    }

    pub(super) fn bits(&self) -> usize {
        self.0.len() * 8
    }
}

impl Drop for Secret {
    fn drop(&mut self) {
        self.0.fill(0);
        std::hint::black_box(&self.0); // prevents the writes from being optimized away
    }
}

/// An HMAC key with its hash.
pub(super) struct Hmac {
    prepared: hmac::Key,
    pub(super) secret: Secret,
}

impl Hmac {
    pub(super) fn new(hash: Hash, secret: Secret) -> Result<Self, CryptoError> {
        if secret.bytes().is_empty() {
            return Err(CryptoError::Data("an HMAC key must have at least one byte"));
        }
        let prepared = hmac::Key::new(hash.hmac(), secret.bytes());
        Ok(Self { prepared, secret })
    }

    pub(super) fn sign(&self, data: &[u8]) -> Vec<u8> {
        hmac::sign(&self.prepared, data).as_ref().to_vec()
    }

    /// Compares in constant time.
    pub(super) fn verify(&self, signature: &[u8], data: &[u8]) -> bool {
        hmac::verify(&self.prepared, data, signature).is_ok()
    }
}

/// Returns whether deriving `len` bytes is too expensive, given that every output block rehashes
/// `input_len` bytes.
pub(super) fn exceeds_rehash_limit(hash: Hash, len: usize, input_len: usize) -> bool {
    let further_blocks = len.div_ceil(hash.len()).saturating_sub(1);
    further_blocks.saturating_mul(input_len) > MAX_REPEATED_BYTES
}

/// HKDF (RFC 5869).
pub(super) fn hkdf(
    secret: &Secret,
    hash: Hash,
    salt: &[u8],
    info: &[u8],
    len: usize,
) -> Result<Secret, CryptoError> {
    struct Len(usize);
    impl hkdf::KeyType for Len {
        fn len(&self) -> usize {
            self.0
        }
    }
    let too_long = |_| {
        CryptoError::Operation("the output of HKDF is limited to 255 times the length of the hash")
    };
    if exceeds_rehash_limit(hash, len, info.len()) {
        return Err(CryptoError::Operation(
            "HKDF would hash more than 256 MiB: use a shorter info or result",
        ));
    }
    let extracted = hkdf::Salt::new(hash.hkdf(), salt).extract(secret.bytes());
    let info = [info];
    let expanded = extracted.expand(&info, Len(len)).map_err(too_long)?;
    let mut out = vec![0; len];
    expanded.fill(&mut out).map_err(too_long)?;
    Ok(Secret::new(out))
}

/// PBKDF2 (RFC 8018).
pub(super) fn pbkdf2(
    secret: &Secret,
    hash: Hash,
    salt: &[u8],
    iterations: u32,
    len: usize,
) -> Result<Secret, CryptoError> {
    let Some(count) = NonZeroU32::new(iterations) else {
        return Err(CryptoError::Operation(
            "PBKDF2 needs at least one iteration",
        ));
    };
    let blocks = len.div_ceil(hash.len()) as u64;
    if blocks.saturating_mul(iterations.into()) > MAX_ITERATIONS {
        return Err(CryptoError::Operation(
            "PBKDF2 is limited to 600000 iterations over all blocks",
        ));
    }
    if exceeds_rehash_limit(hash, len, salt.len()) {
        return Err(CryptoError::Operation(
            "PBKDF2 would hash more than 256 MiB: use a shorter salt or result",
        ));
    }
    let mut out = vec![0; len];
    pbkdf2::derive(hash.pbkdf2(), count, salt, secret.bytes(), &mut out);
    Ok(Secret::new(out))
}
