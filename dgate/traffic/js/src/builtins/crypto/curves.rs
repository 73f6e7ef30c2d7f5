//! Keys for ECDSA and ECDH on NIST curves (FIPS 186-5) and for Ed25519 (RFC 8032).

use super::algorithm::{CryptoError, Curve, Hash};
use super::der;
use super::jwk::Jwk;
use super::secret::Secret;
use aws_lc_rs::agreement::{self, UnparsedPublicKey};
use aws_lc_rs::digest::{self, Digest};
use aws_lc_rs::encoding::{
    AsBigEndian, AsDer, Curve25519SeedBin, EcPrivateKeyBin, PublicKeyX509Der,
};
use aws_lc_rs::signature::{self, EcdsaKeyPair, Ed25519KeyPair, KeyPair, ParsedPublicKey};

const INVALID_KEY: CryptoError = CryptoError::Data("not a key of this curve, or not strict DER");
const SIGNING_FAILED: CryptoError = CryptoError::Operation("signing failed");

/// A public key for ECDSA or ECDH.
pub(super) struct EcPublic {
    curve: Curve,
    key: ParsedPublicKey,
    /// The uncompressed form of SEC 1, 2.3.3.
    point: Box<[u8]>,
}

/// A private key for ECDSA or ECDH.
pub(super) struct EcPrivate {
    curve: Curve,
    pair: EcdsaKeyPair,
}

impl EcPublic {
    /// Parses a point in either form of SEC 1, 2.3.3.
    pub(super) fn from_raw(curve: Curve, bytes: &[u8]) -> Result<Self, CryptoError> {
        let size = curve.size();
        match bytes.first() {
            Some(4) if bytes.len() == 1 + 2 * size => {}
            Some(2 | 3) if bytes.len() == 1 + size => {}
            _ => return Err(INVALID_KEY),
        }
        let key = ParsedPublicKey::new(curve.verifying(), bytes).map_err(|_| INVALID_KEY)?;
        let spki: PublicKeyX509Der = key.as_der().map_err(|_| INVALID_KEY)?;
        let (_, point) = der::spki(spki.as_ref(), der::EC).ok_or(INVALID_KEY)?;
        Ok(Self {
            curve,
            key,
            point: point.into(),
        })
    }

    pub(super) fn from_spki(curve: Curve, bytes: &[u8]) -> Result<Self, CryptoError> {
        let (parameters, point) = der::spki(bytes, der::EC).ok_or(INVALID_KEY)?;
        if !der::is_oid(parameters, curve.oid()) {
            return Err(INVALID_KEY);
        }
        Self::from_raw(curve, point)
    }

    pub(super) fn from_jwk(curve: Curve, jwk: &Jwk) -> Result<Self, CryptoError> {
        Self::from_raw(curve, &point_from_jwk(curve, jwk)?)
    }

    pub(super) fn verify(&self, signature: &[u8], data: &[u8], hash: Hash) -> bool {
        let digest = digest_for_curve(self.curve, hash, data);
        digest.is_ok_and(|digest| self.key.verify_digest_sig(&digest, signature).is_ok())
    }

    pub(super) fn raw(&self) -> Vec<u8> {
        self.point.to_vec()
    }

    pub(super) fn spki(&self) -> Result<Vec<u8>, CryptoError> {
        let der: Result<PublicKeyX509Der, _> = self.key.as_der();
        Ok(der.map_err(|_| INVALID_KEY)?.as_ref().to_vec())
    }

    pub(super) fn jwk(&self) -> Result<Jwk, CryptoError> {
        point_to_jwk(self.curve, &self.point)
    }
}

impl EcPrivate {
    pub(super) fn from_pkcs8(curve: Curve, bytes: &[u8]) -> Result<Self, CryptoError> {
        der::pkcs8(bytes, der::EC).ok_or(INVALID_KEY)?;
        let pair = EcdsaKeyPair::from_pkcs8(curve.signing(), bytes).map_err(|_| INVALID_KEY)?;
        Ok(Self { curve, pair })
    }

    pub(super) fn from_jwk(curve: Curve, jwk: &Jwk) -> Result<Self, CryptoError> {
        let d = jwk.bytes("d")?;
        let point = point_from_jwk(curve, jwk)?;
        if d.len() != curve.size() {
            return Err(INVALID_KEY);
        }
        let pair = EcdsaKeyPair::from_private_key_and_public_key(curve.signing(), &d, &point);
        Ok(Self {
            curve,
            pair: pair.map_err(|_| INVALID_KEY)?,
        })
    }

    pub(super) fn generate(curve: Curve) -> Result<(EcPublic, Self), CryptoError> {
        let pair = EcdsaKeyPair::generate(curve.signing());
        let pair = pair.map_err(|_| CryptoError::Operation("key generation failed"))?;
        let public = EcPublic::from_raw(curve, pair.public_key().as_ref())?;
        Ok((public, Self { curve, pair }))
    }

    /// Computes the ECDH shared secret.
    pub(super) fn agree(&self, peer: &EcPublic) -> Result<Secret, CryptoError> {
        let algorithm = self.curve.agreement();
        let d: EcPrivateKeyBin<'_> = self
            .pair
            .private_key()
            .as_be_bytes()
            .map_err(|_| INVALID_KEY)?;
        let key = agreement::PrivateKey::from_private_key(algorithm, d.as_ref());
        let peer = UnparsedPublicKey::new(algorithm, &peer.point[..]);
        let error = CryptoError::Operation("the keys use different curves");
        agreement::agree(&key.map_err(|_| INVALID_KEY)?, peer, error, |shared| {
            Ok(Secret::new(shared.to_vec()))
        })
    }

    /// Returns r and s, each with the size of a coordinate (IEEE P1363).
    pub(super) fn sign(&self, data: &[u8], hash: Hash) -> Result<Vec<u8>, CryptoError> {
        let signature = self
            .pair
            .sign_digest(&digest_for_curve(self.curve, hash, data)?);
        Ok(signature.map_err(|_| SIGNING_FAILED)?.as_ref().to_vec())
    }

    pub(super) fn pkcs8(&self) -> Result<Vec<u8>, CryptoError> {
        Ok(self
            .pair
            .to_pkcs8v1()
            .map_err(|_| INVALID_KEY)?
            .as_ref()
            .to_vec())
    }

    pub(super) fn jwk(&self) -> Result<Jwk, CryptoError> {
        let d: EcPrivateKeyBin<'_> = self
            .pair
            .private_key()
            .as_be_bytes()
            .map_err(|_| INVALID_KEY)?;
        Ok(point_to_jwk(self.curve, self.pair.public_key().as_ref())?.with("d", d.as_ref()))
    }
}

/// Hashes `data` and resizes the digest to the length that aws-lc requires for the curve, so that
/// any hash works with any curve.
///
/// ECDSA treats the leftmost bits of the digest, up to the bit length of the curve's order, as an
/// integer (FIPS 186-5, 6.4). Longer digests are therefore truncated, and shorter digests are
/// padded with leading zeros.
fn digest_for_curve(curve: Curve, hash: Hash, data: &[u8]) -> Result<Digest, CryptoError> {
    let full = digest::digest(hash.digest(), data);
    let full = full.as_ref();
    let mut number = [0; digest::MAX_OUTPUT_LEN];
    let number = &mut number[..curve.hash().len()];
    let used = full.len().min(number.len());
    let start = number.len() - used;
    number[start..].copy_from_slice(&full[..used]);
    Digest::import_less_safe(number, curve.hash().digest()).map_err(|_| SIGNING_FAILED)
}

fn point_from_jwk(curve: Curve, jwk: &Jwk) -> Result<Vec<u8>, CryptoError> {
    let x = jwk.bytes("x")?;
    let y = jwk.bytes("y")?;
    if x.len() != curve.size() || y.len() != curve.size() {
        return Err(INVALID_KEY);
    }
    Ok([&[4], &x[..], &y[..]].concat())
}

fn point_to_jwk(curve: Curve, point: &[u8]) -> Result<Jwk, CryptoError> {
    let (x, y) = point
        .strip_prefix(&[4])
        .and_then(|p| p.split_at_checked(curve.size()))
        .ok_or(INVALID_KEY)?;
    Ok(Jwk::new("EC").with("x", x).with("y", y))
}

/// A public Ed25519 key.
pub(super) struct EdPublic(ParsedPublicKey);

/// A private Ed25519 key.
pub(super) struct EdPrivate(Ed25519KeyPair);

impl EdPublic {
    pub(super) fn from_raw(bytes: &[u8]) -> Result<Self, CryptoError> {
        if bytes.len() != signature::ED25519_PUBLIC_KEY_LEN {
            return Err(INVALID_KEY);
        }
        let key = ParsedPublicKey::new(&signature::ED25519, bytes).map_err(|_| INVALID_KEY)?;
        Ok(Self(key))
    }

    pub(super) fn from_spki(bytes: &[u8]) -> Result<Self, CryptoError> {
        let (parameters, key) = der::spki(bytes, der::ED25519).ok_or(INVALID_KEY)?;
        parameters.end().ok_or(INVALID_KEY)?;
        Self::from_raw(key)
    }

    pub(super) fn verify(&self, signature: &[u8], data: &[u8]) -> bool {
        self.0.verify_sig(data, signature).is_ok()
    }

    pub(super) fn raw(&self) -> Vec<u8> {
        self.0.as_ref().to_vec()
    }

    pub(super) fn spki(&self) -> Result<Vec<u8>, CryptoError> {
        let der: Result<PublicKeyX509Der, _> = self.0.as_der();
        Ok(der.map_err(|_| INVALID_KEY)?.as_ref().to_vec())
    }

    pub(super) fn jwk(&self) -> Jwk {
        Jwk::new("OKP").with("x", self.0.as_ref())
    }
}

impl EdPrivate {
    pub(super) fn from_pkcs8(bytes: &[u8]) -> Result<Self, CryptoError> {
        der::pkcs8(bytes, der::ED25519).ok_or(INVALID_KEY)?;
        let pair = Ed25519KeyPair::from_pkcs8(bytes).map_err(|_| INVALID_KEY)?;
        Ok(Self(pair))
    }

    pub(super) fn from_jwk(jwk: &Jwk) -> Result<Self, CryptoError> {
        let seed = jwk.bytes("d")?;
        let public = jwk.bytes("x")?;
        if seed.len() != 32 {
            return Err(INVALID_KEY);
        }
        let pair =
            Ed25519KeyPair::from_seed_and_public_key(&seed, &public).map_err(|_| INVALID_KEY)?;
        Ok(Self(pair))
    }

    pub(super) fn generate() -> Result<(EdPublic, Self), CryptoError> {
        let pair = Ed25519KeyPair::generate()
            .map_err(|_| CryptoError::Operation("key generation failed"))?;
        Ok((EdPublic::from_raw(pair.public_key().as_ref())?, Self(pair)))
    }

    pub(super) fn sign(&self, data: &[u8]) -> Result<Vec<u8>, CryptoError> {
        Ok(self
            .0
            .try_sign(data)
            .map_err(|_| SIGNING_FAILED)?
            .as_ref()
            .to_vec())
    }

    pub(super) fn pkcs8(&self) -> Result<Vec<u8>, CryptoError> {
        Ok(self
            .0
            .to_pkcs8v1()
            .map_err(|_| INVALID_KEY)?
            .as_ref()
            .to_vec())
    }

    pub(super) fn jwk(&self) -> Result<Jwk, CryptoError> {
        let seed = self.0.seed().map_err(|_| INVALID_KEY)?;
        let seed: Curve25519SeedBin<'_> = seed.as_be_bytes().map_err(|_| INVALID_KEY)?;
        Ok(Jwk::new("OKP")
            .with("x", self.0.public_key().as_ref())
            .with("d", seed.as_ref()))
    }
}
