//! Keys for RSASSA-PKCS1-v1_5, RSA-PSS and RSA-OAEP (RFC 8017) with 2048 to 8192 bits.

use super::algorithm::{CryptoError, Hash};
use super::der::{self, DerReader};
use super::jwk::Jwk;
use super::modes::{DECRYPTION_FAILED, ENCRYPTION_FAILED};
use aws_lc_rs::encoding::{AsDer, Pkcs8V1Der, PublicKeyX509Der};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::{
    self, KeyPairComponents, KeySize, OaepAlgorithm, OaepPrivateDecryptingKey,
    OaepPublicEncryptingKey, PrivateDecryptingKey, PublicEncryptingKey,
};
use aws_lc_rs::signature::{
    self, KeyPair, ParsedPublicKey, RsaKeyPair, RsaParameters, RsaPssSaltLength,
    RsaPublicKeyComponents, RsaSignatureEncoding,
};

/// Maximum size of a key component. Bounds the cost of key validation, which multiplies the
/// components.
const MAX_COMPONENT_BYTES: usize = 8192 / 8;

const INVALID_KEY: CryptoError = CryptoError::Data("not an RSA key of 2048 to 8192 bits");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Padding {
    Pkcs1,
    Pss,
    Oaep,
}

/// The padding and hash that a key is bound to when it is imported.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyUsage {
    pub(super) padding: Padding,
    pub(super) hash: Hash,
}

impl KeyUsage {
    /// Returns the conventional RSA-PSS salt length, which equals the hash length.
    fn default_salt(self) -> Salt {
        Salt::Bytes(self.hash.len() as u32)
    }

    /// Classifies the salt length `len` for a key with modulus `n`.
    fn salt(self, len: u32, n: &[u8]) -> Salt {
        let encoded = bits(n).saturating_sub(1).div_ceil(8);
        if encoded.checked_sub(self.hash.len() + 2) == Some(len as usize) {
            Salt::Longest
        } else {
            Salt::Bytes(len)
        }
    }

    /// Checks that private keys support this combination of padding and hash.
    fn check(self) -> Result<(), CryptoError> {
        match self.padding {
            Padding::Oaep => Ok(()),
            _ => signature_encoding(self, self.default_salt()).map(|_| ()),
        }
    }

    fn oaep(self) -> &'static OaepAlgorithm {
        match self.hash {
            Hash::Sha1 => &rsa::OAEP_SHA1_MGF1SHA1,
            Hash::Sha256 => &rsa::OAEP_SHA256_MGF1SHA256,
            Hash::Sha384 => &rsa::OAEP_SHA384_MGF1SHA384,
            Hash::Sha512 => &rsa::OAEP_SHA512_MGF1SHA512,
        }
    }
}

/// An RSA-PSS salt length.
#[derive(Clone, Copy)]
enum Salt {
    Bytes(u32),
    /// The maximum that the key size allows, which is the default in `node:crypto`.
    Longest,
}

pub(super) struct Public {
    usage: KeyUsage,
    key: ParsedPublicKey,
    n: Box<[u8]>,
    e: Box<[u8]>,
}

pub(super) struct Private {
    usage: KeyUsage,
    pair: RsaKeyPair,
    /// The same key, if it is for RSA-OAEP.
    oaep: Option<OaepPrivateDecryptingKey>,
}

impl Public {
    fn new(usage: KeyUsage, der: &[u8], key: &[u8]) -> Result<Self, CryptoError> {
        let (n, e) = modulus_and_exponent(key).ok_or(INVALID_KEY)?;
        if n.len() > MAX_COMPONENT_BYTES || n.len() * 8 < 2048 + n[0].leading_zeros() as usize {
            return Err(INVALID_KEY);
        }
        let parameters = verification_parameters(usage, usage.default_salt())?;
        let key = ParsedPublicKey::new(parameters, der).map_err(|_| INVALID_KEY)?;
        Ok(Self {
            usage,
            key,
            n: n.into(),
            e: e.into(),
        })
    }

    pub(super) fn from_spki(usage: KeyUsage, bytes: &[u8]) -> Result<Self, CryptoError> {
        let (_, key) = der::spki(bytes, der::RSA).ok_or(INVALID_KEY)?;
        Self::new(usage, bytes, key)
    }

    pub(super) fn from_jwk(usage: KeyUsage, jwk: &Jwk) -> Result<Self, CryptoError> {
        let n = number(jwk, "n")?;
        let e = number(jwk, "e")?;
        let parameters = verification_parameters(usage, usage.default_salt())?;
        // Encoded to DER, because the DER parser validates the key.
        let key = RsaPublicKeyComponents { n, e }.to_parsed_public_key(parameters);
        let key: PublicKeyX509Der = key
            .map_err(|_| INVALID_KEY)?
            .as_der()
            .map_err(|_| INVALID_KEY)?;
        Self::from_spki(usage, key.as_ref())
    }

    fn from_pair(usage: KeyUsage, pair: &RsaKeyPair) -> Result<Self, CryptoError> {
        let key = pair.public_key().as_ref();
        Self::new(usage, key, key)
    }

    pub(super) fn modulus_and_exponent(&self) -> (&[u8], &[u8]) {
        (&self.n, &self.e)
    }

    /// Verifies a signature. Fails if the salt length is not supported.
    pub(super) fn verify(
        &self,
        signature: &[u8],
        data: &[u8],
        salt: u32,
    ) -> Result<bool, CryptoError> {
        if self.usage.padding == Padding::Pkcs1 || salt as usize == self.usage.hash.len() {
            return Ok(self.key.verify_sig(data, signature).is_ok());
        }
        let salt = self.usage.salt(salt, &self.n);
        let key = ParsedPublicKey::new(
            verification_parameters(self.usage, salt)?,
            self.key.as_ref(),
        );
        Ok(key
            .map_err(|_| INVALID_KEY)?
            .verify_sig(data, signature)
            .is_ok())
    }

    /// Encrypts with RSA-OAEP.
    pub(super) fn encrypt(&self, label: &[u8], text: &[u8]) -> Result<Vec<u8>, CryptoError> {
        let key = PublicEncryptingKey::from_der(&self.spki()?).map_err(|_| ENCRYPTION_FAILED)?;
        let key = OaepPublicEncryptingKey::new(key).map_err(|_| ENCRYPTION_FAILED)?;
        if text.len() > key.max_plaintext_size(self.usage.oaep()) {
            return Err(CryptoError::Operation(
                "the data is too long for the RSA key: encrypt it with AES, and wrap that key",
            ));
        }
        let mut out = vec![0; key.ciphertext_size()];
        let result = key.encrypt(self.usage.oaep(), text, &mut out, Some(label));
        Ok(result.map_err(|_| ENCRYPTION_FAILED)?.to_vec())
    }

    pub(super) fn spki(&self) -> Result<Vec<u8>, CryptoError> {
        let der: Result<PublicKeyX509Der, _> = self.key.as_der();
        Ok(der.map_err(|_| INVALID_KEY)?.as_ref().to_vec())
    }

    pub(super) fn jwk(&self) -> Jwk {
        Jwk::new("RSA").with("n", &self.n).with("e", &self.e)
    }
}

impl Private {
    fn new(usage: KeyUsage, pair: RsaKeyPair) -> Result<Self, CryptoError> {
        let mut key = Self {
            usage,
            pair,
            oaep: None,
        };
        if usage.padding == Padding::Oaep {
            let oaep = PrivateDecryptingKey::from_pkcs8(&key.pkcs8()?).map_err(|_| INVALID_KEY)?;
            key.oaep = Some(OaepPrivateDecryptingKey::new(oaep).map_err(|_| INVALID_KEY)?);
        }
        Ok(key)
    }

    pub(super) fn from_pkcs8(usage: KeyUsage, bytes: &[u8]) -> Result<Self, CryptoError> {
        usage.check()?;
        der::pkcs8(bytes, der::RSA).ok_or(INVALID_KEY)?;
        let pair = RsaKeyPair::from_pkcs8(bytes).map_err(|_| INVALID_KEY)?;
        Self::new(usage, pair)
    }

    pub(super) fn from_jwk(usage: KeyUsage, jwk: &Jwk) -> Result<Self, CryptoError> {
        usage.check()?;
        if jwk.has("oth") {
            return Err(CryptoError::NotSupported(
                "RSA keys with more than two primes are not supported",
            ));
        }
        let pair = RsaKeyPair::from_components(&KeyPairComponents {
            public_key: RsaPublicKeyComponents {
                n: number(jwk, "n")?,
                e: number(jwk, "e")?,
            },
            d: number(jwk, "d")?,
            p: number(jwk, "p")?,
            q: number(jwk, "q")?,
            dP: number(jwk, "dp")?,
            dQ: number(jwk, "dq")?,
            qInv: number(jwk, "qi")?,
        });
        Self::new(usage, pair.map_err(|_| INVALID_KEY)?)
    }

    /// Generates a key pair with the exponent 65537.
    pub(super) fn generate(usage: KeyUsage, bits: u32) -> Result<(Public, Self), CryptoError> {
        usage.check()?;
        let size = match bits {
            2048 => KeySize::Rsa2048,
            3072 => KeySize::Rsa3072,
            4096 => KeySize::Rsa4096,
            _ => {
                return Err(CryptoError::NotSupported(
                    "new RSA keys must have 2048, 3072 or 4096 bits",
                ));
            }
        };
        let pair = RsaKeyPair::generate(size)
            .map_err(|_| CryptoError::Operation("key generation failed"))?;
        Ok((Public::from_pair(usage, &pair)?, Self::new(usage, pair)?))
    }

    pub(super) fn modulus_and_exponent(&self) -> (&[u8], &[u8]) {
        modulus_and_exponent(self.pair.public_key().as_ref()).unwrap_or_default()
    }

    pub(super) fn sign(&self, data: &[u8], salt: u32) -> Result<Vec<u8>, CryptoError> {
        let encoding = signature_encoding(
            self.usage,
            self.usage.salt(salt, self.modulus_and_exponent().0),
        )?;
        let mut out = vec![0; self.pair.public_modulus_len()];
        let signed = self
            .pair
            .sign(encoding, &SystemRandom::new(), data, &mut out);
        signed.map_err(|_| CryptoError::Operation("signing failed"))?;
        Ok(out)
    }

    /// Decrypts with RSA-OAEP. All failures return the same error, so that they reveal nothing
    /// about the plaintext.
    pub(super) fn decrypt(&self, label: &[u8], text: &[u8]) -> Result<Vec<u8>, CryptoError> {
        let key = self.oaep.as_ref().ok_or(DECRYPTION_FAILED)?;
        let mut out = vec![0; key.min_output_size()];
        let result = key.decrypt(self.usage.oaep(), text, &mut out, Some(label));
        Ok(result.map_err(|_| DECRYPTION_FAILED)?.to_vec())
    }

    pub(super) fn pkcs8(&self) -> Result<Vec<u8>, CryptoError> {
        let der: Result<Pkcs8V1Der<'_>, _> = self.pair.as_der();
        Ok(der.map_err(|_| INVALID_KEY)?.as_ref().to_vec())
    }

    pub(super) fn jwk(&self) -> Result<Jwk, CryptoError> {
        let der: Pkcs8V1Der<'_> = self.pair.as_der().map_err(|_| INVALID_KEY)?;
        components(der.as_ref()).ok_or(INVALID_KEY)
    }
}

/// Returns the bit length of a big-endian integer that has no leading zero bytes.
pub(super) fn bits(n: &[u8]) -> usize {
    n.first()
        .map_or(0, |top| n.len() * 8 - top.leading_zeros() as usize)
}

/// Parses an `RSAPublicKey` (RFC 8017, A.1.1).
fn modulus_and_exponent(der: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut outer = DerReader(der);
    let mut key = outer.sequence()?;
    outer.end()?;
    let n = key.number()?;
    let e = key.number()?;
    key.end()?;
    (!n.is_empty() && !e.is_empty()).then_some((n, e))
}

/// Converts a PKCS#8-encoded `RSAPrivateKey` (RFC 8017, A.1.2) to a JWK.
fn components(pkcs8: &[u8]) -> Option<Jwk> {
    let mut key = DerReader(der::pkcs8(pkcs8, der::RSA)?).sequence()?;
    key.number()?; // the version
    let mut jwk = Jwk::new("RSA");
    for name in ["n", "e", "d", "p", "q", "dp", "dq", "qi"] {
        jwk = jwk.with(name, key.number()?);
    }
    Some(jwk)
}

fn number(jwk: &Jwk, name: &'static str) -> Result<Vec<u8>, CryptoError> {
    let bytes = jwk.bytes(name)?;
    let number = der::trim(&bytes);
    if number.is_empty() || number.len() > MAX_COMPONENT_BYTES {
        return Err(INVALID_KEY);
    }
    Ok(number.to_vec())
}

/// Selects the RSA-PSS parameters for a salt length. Supports 0, the length of each hash (the
/// common case) and the maximum.
macro_rules! with_salt_length {
    ($base:ident, $salt:expr) => {
        match $salt {
            Salt::Bytes(0) => {
                Some(&const { signature::$base.with_pss_salt_length(RsaPssSaltLength::Custom(0)) })
            }
            Salt::Bytes(20) => {
                Some(&const { signature::$base.with_pss_salt_length(RsaPssSaltLength::Custom(20)) })
            }
            Salt::Bytes(32) => {
                Some(&const { signature::$base.with_pss_salt_length(RsaPssSaltLength::Custom(32)) })
            }
            Salt::Bytes(48) => {
                Some(&const { signature::$base.with_pss_salt_length(RsaPssSaltLength::Custom(48)) })
            }
            Salt::Bytes(64) => {
                Some(&const { signature::$base.with_pss_salt_length(RsaPssSaltLength::Custom(64)) })
            }
            Salt::Longest => {
                Some(&const { signature::$base.with_pss_salt_length(RsaPssSaltLength::Max) })
            }
            Salt::Bytes(_) => None,
        }
    };
}

const UNSUPPORTED_SALT: CryptoError = CryptoError::NotSupported(
    "saltLength must be 0, 20, 32, 48, 64 or the longest that fits the key",
);
const UNSUPPORTED_SHA1: CryptoError = CryptoError::NotSupported(
    "SHA-1 is not supported for RSA signatures, except to verify RSASSA-PKCS1-v1_5",
);

fn verification_parameters(
    usage: KeyUsage,
    salt: Salt,
) -> Result<&'static RsaParameters, CryptoError> {
    match (usage.padding, usage.hash) {
        (Padding::Pkcs1, Hash::Sha1) => {
            Ok(&signature::RSA_PKCS1_2048_8192_SHA1_FOR_LEGACY_USE_ONLY)
        }
        // RSA-OAEP keys only need these parameters for parsing.
        (Padding::Pkcs1, Hash::Sha256) | (Padding::Oaep, _) => {
            Ok(&signature::RSA_PKCS1_2048_8192_SHA256)
        }
        (Padding::Pkcs1, Hash::Sha384) => Ok(&signature::RSA_PKCS1_2048_8192_SHA384),
        (Padding::Pkcs1, Hash::Sha512) => Ok(&signature::RSA_PKCS1_2048_8192_SHA512),
        (Padding::Pss, Hash::Sha1) => Err(UNSUPPORTED_SHA1),
        (Padding::Pss, Hash::Sha256) => {
            with_salt_length!(RSA_PSS_2048_8192_SHA256, salt).ok_or(UNSUPPORTED_SALT)
        }
        (Padding::Pss, Hash::Sha384) => {
            with_salt_length!(RSA_PSS_2048_8192_SHA384, salt).ok_or(UNSUPPORTED_SALT)
        }
        (Padding::Pss, Hash::Sha512) => {
            with_salt_length!(RSA_PSS_2048_8192_SHA512, salt).ok_or(UNSUPPORTED_SALT)
        }
    }
}

fn signature_encoding(
    usage: KeyUsage,
    salt: Salt,
) -> Result<&'static RsaSignatureEncoding, CryptoError> {
    match (usage.padding, usage.hash) {
        (Padding::Oaep, _) => Err(CryptoError::Operation("this key cannot sign")),
        (_, Hash::Sha1) => Err(UNSUPPORTED_SHA1),
        (Padding::Pkcs1, Hash::Sha256) => Ok(&signature::RSA_PKCS1_SHA256),
        (Padding::Pkcs1, Hash::Sha384) => Ok(&signature::RSA_PKCS1_SHA384),
        (Padding::Pkcs1, Hash::Sha512) => Ok(&signature::RSA_PKCS1_SHA512),
        (Padding::Pss, Hash::Sha256) => {
            with_salt_length!(RSA_PSS_SHA256, salt).ok_or(UNSUPPORTED_SALT)
        }
        (Padding::Pss, Hash::Sha384) => {
            with_salt_length!(RSA_PSS_SHA384, salt).ok_or(UNSUPPORTED_SALT)
        }
        (Padding::Pss, Hash::Sha512) => {
            with_salt_length!(RSA_PSS_SHA512, salt).ok_or(UNSUPPORTED_SALT)
        }
    }
}
