//! JWT verification keys. Each key is bound to one algorithm, which is determined by the credential
//! or key set, never by the token (RFC 8725 §3.1).

use super::algorithm::{Algorithm, Method};
use crate::consumer::JwtCredential;
use crate::pem::{self, PemError};
use crate::plugin::FieldError;
use aws_lc_rs::hmac;
use aws_lc_rs::rsa::PublicEncryptingKey;
use aws_lc_rs::signature::{ED25519, ParsedPublicKey, RsaPublicKeyComponents};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The minimum size of an RSA key (RFC 7518 §3.3).
const MIN_MODULUS_BYTES: usize = 256;
/// Verifying with a larger RSA key would block a worker for too long.
const MAX_MODULUS_BYTES: usize = 1024;

/// A key that verifies signatures of one algorithm. A public key is parsed when the `Key` is
/// created.
pub struct Key {
    /// Unique in the process.
    id: u64,
    algorithm: Algorithm,
    kind: Kind,
}

enum Kind {
    Secret(Box<hmac::Key>),
    Public(ParsedPublicKey),
}

/// The error returned when a key cannot be parsed or does not suit its algorithm.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The input does not contain exactly one public key.
    #[error(
        "expected one public key in PEM, between `-----BEGIN PUBLIC KEY-----` and `-----END PUBLIC KEY-----`"
    )]
    NoPem,
    /// The input contains a private key instead of a public key.
    #[error(
        "this is a private key: use the public key instead, and replace this key, because it may have been exposed"
    )]
    Private,
    /// The key is for another algorithm, or has an invalid size.
    #[error("not a key that {0} can use: it needs {1}")]
    Unfit(Algorithm, &'static str),
}

impl Key {
    fn new(algorithm: Algorithm, kind: Kind) -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self {
            id: NEXT.fetch_add(1, Relaxed),
            algorithm,
            kind,
        }
    }

    /// Creates an HMAC key from a shared secret of any length. Use [`check`] to validate the length
    /// as well.
    ///
    /// # Errors
    /// The algorithm needs a public key.
    pub fn secret(algorithm: Algorithm, secret: &[u8]) -> Result<Self, KeyError> {
        let Method::Hmac(method) = algorithm.method() else {
            return Err(wrong_key_type(algorithm));
        };
        let key = Box::new(hmac::Key::new(method, secret));
        Ok(Self::new(algorithm, Kind::Secret(key)))
    }

    /// Parses a PEM-encoded public key. Accepts a `PUBLIC KEY` block (RFC 7468), an
    /// `RSA PUBLIC KEY` block (RFC 8017), or a certificate.
    ///
    /// # Errors
    /// Fails if the input is not a public key for the algorithm.
    pub fn pem(algorithm: Algorithm, text: &str) -> Result<Self, KeyError> {
        let der = pem::public_key(text.as_bytes()).map_err(|error| match error {
            PemError::Private => KeyError::Private,
            _ => KeyError::NoPem,
        })?;
        let parsed = match algorithm.method() {
            Method::Rsa(method) => ParsedPublicKey::new(method, der),
            Method::Ec(method, ..) => ParsedPublicKey::new(method, der),
            Method::Ed25519 => ParsedPublicKey::new(&ED25519, der),
            Method::Hmac(_) => return Err(wrong_key_type(algorithm)),
        };
        let parsed = parsed.map_err(|_| wrong_key_type(algorithm))?;
        if matches!(algorithm.method(), Method::Rsa(_)) {
            // The DER form of a parsed key is X.509 for every input format.
            let size = PublicEncryptingKey::from_der(parsed.as_ref()).map(|k| k.key_size_bytes());
            if !size.is_ok_and(|n| (MIN_MODULUS_BYTES..=MAX_MODULUS_BYTES).contains(&n)) {
                return Err(wrong_key_type(algorithm));
            }
        }
        Ok(Self::new(algorithm, Kind::Public(parsed)))
    }

    /// Creates an RSA public key from its modulus and exponent, which must not have leading zeros.
    pub(super) fn rsa(algorithm: Algorithm, n: &[u8], e: &[u8]) -> Option<Self> {
        let Method::Rsa(method) = algorithm.method() else {
            return None;
        };
        let has_top_bit = n.first().is_some_and(|byte| *byte >= 0x80);
        let valid_sizes = MIN_MODULUS_BYTES..=MAX_MODULUS_BYTES;
        if !valid_sizes.contains(&n.len()) || n.len() == MIN_MODULUS_BYTES && !has_top_bit {
            return None;
        }
        let parsed = RsaPublicKeyComponents { n, e }.to_parsed_public_key(method);
        Some(Self::new(algorithm, Kind::Public(parsed.ok()?)))
    }

    /// Creates an EC public key from its coordinates.
    pub(super) fn ec(algorithm: Algorithm, curve: &str, x: &[u8], y: &[u8]) -> Option<Self> {
        let Method::Ec(method, expected_curve, size) = algorithm.method() else {
            return None;
        };
        // Coordinates are zero-padded to their full size (RFC 7518 §6.2.1.2).
        if curve != expected_curve || x.len() != size || y.len() != size {
            return None;
        }
        let point = [&[4], x, y].concat();
        let parsed = ParsedPublicKey::new(method, point).ok()?;
        Some(Self::new(algorithm, Kind::Public(parsed)))
    }

    /// Creates an Ed25519 public key from its 32-byte encoding.
    pub(super) fn ed25519(x: &[u8]) -> Option<Self> {
        if x.len() != 32 {
            return None;
        }
        let parsed = ParsedPublicKey::new(&ED25519, x).ok()?;
        Some(Self::new(Algorithm::EdDSA, Kind::Public(parsed)))
    }

    pub(super) fn id(&self) -> u64 {
        self.id
    }

    /// Returns the signature algorithm that this key verifies.
    pub fn algorithm(&self) -> Algorithm {
        self.algorithm
    }

    /// Whether the signature of a message is valid.
    pub(super) fn verifies(&self, message: &[u8], signature: &[u8]) -> bool {
        match &self.kind {
            Kind::Secret(key) => hmac::verify(key, message, signature).is_ok(),
            Kind::Public(key) => key.verify_sig(message, signature).is_ok(),
        }
    }
}

fn wrong_key_type(algorithm: Algorithm) -> KeyError {
    let needed = match algorithm.method() {
        Method::Hmac(_) => "a `secret`",
        Method::Rsa(_) => "an RSA public key with 2048 to 8192 bits",
        Method::Ec(_, "P-256", _) => "a public key on the curve P-256",
        Method::Ec(_, "P-384", _) => "a public key on the curve P-384",
        Method::Ec(..) => "a public key on the curve P-521",
        Method::Ed25519 => "an Ed25519 public key",
    };
    KeyError::Unfit(algorithm, needed)
}

/// Returns a credential's algorithm, which defaults to `HS256`, or `None` if the name is unknown.
pub fn algorithm_of(credential: &JwtCredential) -> Option<Algorithm> {
    credential
        .algorithm
        .as_deref()
        .map_or(Some(Algorithm::HS256), Algorithm::named)
}

/// Builds the verification key for a credential.
///
/// # Errors
/// The credential is invalid. The error points to the field and contains no secrets.
pub(super) fn key_from_credential(credential: &JwtCredential) -> Result<Key, FieldError> {
    let field_error =
        |field: &str, detail: String| Err(FieldError::new(format!("/{field}"), detail));
    // The key is sent to upstreams in a header.
    if credential.key.is_empty() || credential.key.contains(|c: char| c.is_control()) {
        return field_error(
            "key",
            "expected a string without control characters".to_owned(),
        );
    }
    let Some(algorithm) = algorithm_of(credential) else {
        let names = Algorithm::ALL.map(Algorithm::as_str).join(", ");
        return field_error(
            "algorithm",
            format!("unknown algorithm: expected one of {names}"),
        );
    };
    let parsed = match (
        algorithm.method(),
        &credential.secret,
        &credential.public_key,
    ) {
        (Method::Hmac(method), Some(secret), None) => {
            // A shared secret must be at least as long as the hash output.
            let length = secret.len();
            let min_length = method.digest_algorithm().output_len();
            if length < min_length {
                let detail = format!(
                    "the secret has {length} bytes: {algorithm} needs {min_length} or more (RFC 7518 section 3.2)"
                );
                return field_error("secret", detail);
            }
            Key::secret(algorithm, secret.as_bytes()).map_err(|error| ("secret", error))
        }
        (Method::Hmac(_), _, Some(_)) => {
            let detail = format!("{algorithm} requires a `secret`, not a public key");
            return field_error("public_key", detail);
        }
        (Method::Hmac(_), None, None) => {
            return Err(FieldError::new("", format!("{algorithm} needs a `secret`")));
        }
        (_, Some(_), _) => {
            let detail = format!("{algorithm} requires a `public_key`, not a secret");
            return field_error("secret", detail);
        }
        (_, None, Some(pem)) => Key::pem(algorithm, pem).map_err(|error| ("public_key", error)),
        (_, None, None) => {
            let detail = format!("{algorithm} needs a `public_key`");
            return Err(FieldError::new("", detail));
        }
    };
    parsed.or_else(|(field, error)| field_error(field, error.to_string()))
}

/// Validates a consumer's JWT credential: the algorithm, and the key's length, format and type.
///
/// # Errors
/// The credential is invalid. The error points to the field and contains no secrets.
///
/// ```
/// let credential = serde_json::json!({"key": "ann", "algorithm": "HS512", "secret": "short"});
/// let error = dgate_core::jwt::check(&serde_json::from_value(credential)?).unwrap_err();
/// assert_eq!(error.pointer(), "/secret");
/// # Ok::<(), serde_json::Error>(())
/// ```
pub fn check(credential: &JwtCredential) -> Result<(), FieldError> {
    key_from_credential(credential).map(drop)
}
