//! Estimates how long cryptographic operations take on a fast machine, so that slow operations can
//! be moved off the worker thread (see `engine/long_calls.rs`).

use super::algorithm::Hash;
use super::key::{Algorithm, CryptoKey};
use super::scrypt::ScryptCost;
use crate::engine::long_calls::estimate_for_bytes;
use std::time::Duration;

/// One HMAC of a short message.
const HMAC: Duration = Duration::from_nanos(150);

/// One operation with a 2048-bit RSA private key. The time grows with the cube of the key size.
const RSA_2048: Duration = Duration::from_micros(250);

/// Generating the smallest RSA key. The duration of the prime search is random, and reaches seconds
/// for the largest keys.
const NEW_RSA_KEY: Duration = Duration::from_millis(50);

/// Estimates the time to sign, verify, encrypt or decrypt `bytes` bytes.
pub(super) fn estimate_operation(key: &CryptoKey, bytes: usize) -> Duration {
    let key_cost = match key {
        CryptoKey::RsaPrivate(_) => RSA_2048 * (key.bits() as u32 / 1024).pow(3) / 8,
        _ => Duration::ZERO,
    };
    key_cost + estimate_for_bytes(bytes)
}

pub(super) fn estimate_key_generation(algorithm: Algorithm) -> Duration {
    match algorithm {
        Algorithm::Rsa(_) => NEW_RSA_KEY,
        _ => Duration::ZERO,
    }
}

/// Estimates the time for HKDF or PBKDF2. Each output block hashes `bytes_per_block` bytes once,
/// and then runs the iterations.
pub(super) fn estimate_derivation(
    hash: Hash,
    len: u32,
    iterations: u32,
    bytes_per_block: usize,
) -> Duration {
    let blocks = len.div_ceil(hash.len() as u32);
    (HMAC * iterations + estimate_for_bytes(bytes_per_block)).saturating_mul(blocks)
}

/// Estimates the time for scrypt, which mixes its memory twice for each `p`, between two runs of
/// PBKDF2.
pub(super) fn estimate_scrypt(cost: ScryptCost, salt_bytes: usize, len: u32) -> Duration {
    let mixing = estimate_for_bytes(cost.memory()).saturating_mul(cost.parallelization);
    let start = estimate_derivation(Hash::Sha256, cost.mixed_bytes(), 1, salt_bytes);
    let end = estimate_derivation(Hash::Sha256, len, 1, cost.mixed_bytes() as usize);
    mixing.saturating_add(start).saturating_add(end)
}
