//! Hashes and verifies passwords.
//!
//! Both operations deliberately take 20 ms or more of CPU time, so they must not run on worker
//! threads. Use a [`Verifier`] to check request passwords on separate threads.
//!
//! ```
//! use dgate_core::password;
//! let hash = password::hash("open sesame").expect("random numbers and 19 MiB of memory");
//! assert!(hash.starts_with("$argon2id$") && password::verify("open sesame", &hash));
//! assert!(!password::verify("open", &hash));
//! ```

mod htpasswd;
mod verifier;

pub use verifier::{Limits, Verdict, Verifier};

use argon2::{Argon2, PasswordHash, PasswordHasher, PasswordVerifier};
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};

/// Hashes a password with argon2id, using OWASP's recommended parameters: 19 MiB and two
/// iterations. Returns `None` if random number generation or memory allocation fails.
pub fn hash(password: &str) -> Option<String> {
    let mut salt = [0; 16];
    getrandom::fill(&mut salt).ok()?;
    let hash = Argon2::default().hash_password_with_salt(password.as_bytes(), &salt);
    Some(hash.ok()?.to_string())
}

/// Verifies a password against a hash. Supports argon2, bcrypt, and the `htpasswd` formats
/// `$apr1$`, `$1$` and `{SHA}`.
pub fn verify(password: &str, hash: &str) -> bool {
    if hash.starts_with("$argon2") {
        PasswordHash::new(hash).is_ok_and(|hash| {
            Argon2::default()
                .verify_password(password.as_bytes(), &hash)
                .is_ok()
        })
    } else if let Some(computed) = htpasswd::rehash(password, hash) {
        // Compare digests, so that timing reveals nothing about the hashes.
        Sha256::digest(computed) == Sha256::digest(hash)
    } else {
        bcrypt::verify(password, hash).unwrap_or(false)
    }
}

/// Checks the format of a hash.
///
/// # Errors
/// The hash is invalid.
pub fn check(hash: &str) -> Result<(), &'static str> {
    if let Some(computed) = htpasswd::rehash("", hash) {
        if computed.len() != hash.len() {
            return Err("invalid htpasswd hash");
        }
    } else if hash.starts_with("$argon2") {
        let is_valid =
            PasswordHash::new(hash).is_ok_and(|hash| argon2::Params::try_from(&hash).is_ok());
        if !is_valid {
            return Err("invalid argon2id hash");
        }
    } else if hash.parse::<bcrypt::HashParts>().is_err() {
        return Err("invalid bcrypt hash");
    }
    Ok(())
}

/// Decodes the user name and password that follow `Basic` in an `Authorization` header (RFC 7617).
pub fn decode_basic_credentials(credentials: &[u8]) -> Option<(String, String)> {
    let text = String::from_utf8(crate::base64::decode(credentials)?).ok()?;
    let (name, password) = text.split_once(':')?;
    Some((name.to_owned(), password.to_owned()))
}

/// Computes password digests for use as cache keys. The digests use a random HMAC key, so the
/// cache's contents cannot be used to guess passwords.
#[derive(Clone)]
pub struct Digests(Hmac<Sha256>);

impl Default for Digests {
    fn default() -> Self {
        let mut key = [0; 32];
        // Verification remains correct even if the random number generator fails.
        let _ = getrandom::fill(&mut key);
        Self(Hmac::new_from_slice(&key).expect("HMAC takes keys of any length"))
    }
}

impl Digests {
    /// Computes a keyed digest of several strings, such as a hash and a password. Only the last
    /// string may contain a NUL byte.
    pub fn of(&self, texts: &[&str]) -> [u8; 32] {
        let mut digest = self.0.clone();
        for (at, text) in texts.iter().enumerate() {
            if at > 0 {
                digest.update(&[0]);
            }
            digest.update(text.as_bytes());
        }
        digest.finalize().into_bytes().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verifies_all_kinds_of_hashes() {
        let cheap = argon2::Params::new(8, 1, 1, None).unwrap();
        let argon2 = Argon2::new(Default::default(), Default::default(), cheap);
        let argon2 = argon2.hash_password_with_salt(b"open sesame", b"salt of tests");
        let argon2 = argon2.unwrap().to_string();
        let bcrypt = bcrypt::hash("open sesame", 4).unwrap();
        let apr1 = "$apr1$mzQ1x8.a$4oCD3efxdmgnp6n9jrGqQ0";
        let sha = "{SHA}W8r/fyL/UzygmbNAjq2HbA67qac=";
        for hash in [&argon2, &bcrypt, apr1, sha, "$1$abc$n6H250boi0sp0yw9RWhqY0"] {
            assert!(
                verify("open sesame", hash) && !verify("open", hash),
                "{hash}"
            );
            assert_eq!(check(hash), Ok(()));
            assert!(check(&hash[..20]).is_err());
        }
        assert!(!verify("open sesame", "open sesame") && !verify("", ""));
    }
}
