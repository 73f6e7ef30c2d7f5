//! Encrypts backups with a passphrase, using Argon2id for key derivation and AES-256-GCM for
//! encryption. The output includes the Argon2id parameters, so later releases can increase them and
//! still decrypt old backups.
//!
//! `dgate-backup.v1.<memory in KiB>-<passes>-<lanes>.<salt>.<nonce, ciphertext, tag>`

use super::{SealError, aead, open_with, seal_with};
use argon2::{Algorithm, Argon2, Params, Version};
use aws_lc_rs::aead::LessSafeKey;
use data_encoding::BASE64URL_NOPAD;
use zeroize::Zeroizing;

const FORMAT: &str = "dgate-backup.v1";

/// The second recommended option of RFC 9106, section 4, for machines that cannot spare 2 GiB: 64
/// MiB, 3 passes, 4 lanes.
pub(super) const ARGON2_COST: [u32; 3] = [64 << 10, 3, 4];

/// The maximum accepted parameters: 1 GiB, 32 passes, 64 lanes. This prevents denial of service
/// through a crafted backup.
const MAX_ARGON2_COST: [u32; 3] = [1 << 20, 32, 64];

/// Encrypts a backup with a passphrase. Key derivation deliberately takes a few hundred
/// milliseconds and 64 MiB of memory.
pub fn seal_with_passphrase(passphrase: &[u8], plain: &[u8]) -> String {
    seal_with_cost(ARGON2_COST, passphrase, plain)
}

pub(super) fn seal_with_cost(cost: [u32; 3], passphrase: &[u8], plain: &[u8]) -> String {
    let (head, key) = new_key(FORMAT, cost, passphrase);
    let sealed = seal_with(&key, &head, plain);
    format!("{head}.{}", BASE64URL_NOPAD.encode(&sealed))
}

/// Derives a key with a random salt. Also returns the backup header, from which [`key_from_header`]
/// can derive the same key.
pub(super) fn new_key(format: &str, cost: [u32; 3], passphrase: &[u8]) -> (String, LessSafeKey) {
    let mut salt = [0; 16];
    getrandom::fill(&mut salt).expect("the system random number generator is available");
    let [memory, passes, lanes] = cost;
    let head = format!(
        "{format}.{memory}-{passes}-{lanes}.{}",
        BASE64URL_NOPAD.encode(&salt)
    );
    let key =
        derive_key(passphrase, &salt, cost).expect("the salt and the Argon2 parameters are valid");
    (head, key)
}

/// Derives the key from a backup header. Returns `None` if the header is invalid.
pub(super) fn key_from_header(format: &str, head: &str, passphrase: &[u8]) -> Option<LessSafeKey> {
    let (cost, salt) = head
        .strip_prefix(format)?
        .strip_prefix('.')?
        .split_once('.')?;
    let cost: Result<Vec<u32>, _> = cost.split('-').map(str::parse).collect();
    let cost: [u32; 3] = cost.ok()?.try_into().ok()?;
    let salt = BASE64URL_NOPAD.decode(salt.as_bytes()).ok()?;
    let is_too_costly = cost
        .iter()
        .zip(MAX_ARGON2_COST)
        .any(|(value, max)| *value > max);
    if is_too_costly {
        return None;
    }
    derive_key(passphrase, &salt, cost)
}

/// Returns whether the data starts with a backup header of any format version.
pub fn is_backup(text: &[u8]) -> bool {
    text.trim_ascii_start().starts_with(b"dgate-backup.v")
}

/// Decrypts a backup. Surrounding white space is ignored.
///
/// # Errors
/// [`SealError::Passphrase`] if decryption fails, [`SealError::Incomplete`] if the text starts like
/// a backup but is not valid, and [`SealError::NotSealed`] if it is not a backup.
pub fn open_with_passphrase(
    passphrase: &[u8],
    text: &str,
) -> Result<Zeroizing<Vec<u8>>, SealError> {
    let parts = || {
        let (head, data) = text.trim().rsplit_once('.')?;
        let data = BASE64URL_NOPAD.decode(data.as_bytes()).ok()?;
        Some((head, data, key_from_header(FORMAT, head, passphrase)?))
    };
    let format_error = || {
        if is_backup(text.as_bytes()) {
            SealError::Incomplete
        } else {
            SealError::NotSealed
        }
    };
    let (head, data, key) = parts().ok_or_else(format_error)?;
    open_with(&key, head, data).ok_or(SealError::Passphrase)
}

fn derive_key(passphrase: &[u8], salt: &[u8], cost: [u32; 3]) -> Option<LessSafeKey> {
    let [memory, passes, lanes] = cost;
    let params = Params::new(memory, passes, lanes, Some(32)).ok()?;
    let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
    let mut key = Zeroizing::new([0; 32]);
    argon2
        .hash_password_into(passphrase, salt, &mut key[..])
        .ok()?;
    aead(&key[..])
}
