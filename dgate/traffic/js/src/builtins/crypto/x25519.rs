//! Keys for X25519 key agreement (RFC 7748), in the formats defined by RFC 8410.

use super::algorithm::CryptoError;
use super::der::{self, DerReader};
use super::jwk::Jwk;
use super::secret::Secret;
use aws_lc_rs::agreement::{self, PrivateKey, UnparsedPublicKey, X25519};

const INVALID_KEY: CryptoError = CryptoError::Data("not an X25519 key");
const KEY_BYTES: usize = 32;

/// The fixed DER prefixes that precede the key bytes. Keys are encoded by hand because aws-lc-rs
/// cannot encode X25519 private keys.
const SPKI_PREFIX: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x6e\x03\x21\x00";
const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x6e\x04\x22\x04\x20";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Public([u8; KEY_BYTES]);

pub(super) struct Private {
    key: PrivateKey,
    seed: Secret,
    public: Public,
}

impl Public {
    pub(super) fn from_raw(bytes: &[u8]) -> Result<Self, CryptoError> {
        bytes.try_into().map(Self).map_err(|_| INVALID_KEY)
    }

    pub(super) fn from_spki(bytes: &[u8]) -> Result<Self, CryptoError> {
        Self::from_raw(bytes.strip_prefix(SPKI_PREFIX).ok_or(INVALID_KEY)?)
    }

    pub(super) fn raw(&self) -> Vec<u8> {
        self.0.to_vec()
    }

    pub(super) fn spki(&self) -> Vec<u8> {
        [SPKI_PREFIX, &self.0].concat()
    }

    pub(super) fn jwk(&self) -> Jwk {
        Jwk::new("OKP").with("x", &self.0)
    }
}

impl Private {
    fn new(seed: Secret) -> Result<Self, CryptoError> {
        let key = PrivateKey::from_private_key(&X25519, seed.bytes()).map_err(|_| INVALID_KEY)?;
        let public = Public::from_raw(key.compute_public_key().map_err(|_| INVALID_KEY)?.as_ref())?;
        Ok(Self { key, seed, public })
    }

    pub(super) fn from_pkcs8(bytes: &[u8]) -> Result<Self, CryptoError> {
        let mut key = DerReader(der::pkcs8(bytes, der::X25519).ok_or(INVALID_KEY)?);
        let seed = key.read(der::OCTET_STRING).ok_or(INVALID_KEY)?;
        key.end().ok_or(INVALID_KEY)?;
        Self::new(Secret::new(seed.to_vec()))
    }

    pub(super) fn from_jwk(jwk: &Jwk) -> Result<Self, CryptoError> {
        let key = Self::new(Secret::new(jwk.bytes("d")?))?;
        if key.public != Public::from_raw(&jwk.bytes("x")?)? {
            return Err(INVALID_KEY);
        }
        Ok(key)
    }

    pub(super) fn generate() -> Result<(Public, Self), CryptoError> {
        let key = Self::new(Secret::random(KEY_BYTES)?)?;
        Ok((key.public, key))
    }

    /// Computes the shared secret with `peer`.
    pub(super) fn agree(&self, peer: &Public) -> Result<Secret, CryptoError> {
        let peer = UnparsedPublicKey::new(&X25519, peer.0);
        let error = CryptoError::Operation("the public key is a point of small order");
        agreement::agree(&self.key, peer, error, |shared| {
            Ok(Secret::new(shared.to_vec()))
        })
    }

    pub(super) fn pkcs8(&self) -> Vec<u8> {
        [PKCS8_PREFIX, self.seed.bytes()].concat()
    }

    pub(super) fn jwk(&self) -> Jwk {
        self.public.jwk().with("d", self.seed.bytes())
    }
}
