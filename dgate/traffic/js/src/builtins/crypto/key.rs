//! Imports, exports and generates `crypto.subtle` keys, and dispatches operations by key type. This
//! module does not depend on JavaScript.

use super::aes::{Aes, Mode, Parameters};
use super::algorithm::{CryptoError, Curve, Hash};
use super::curves::{EcPrivate, EcPublic, EdPrivate, EdPublic};
use super::jwk::Jwk;
use super::rsa::{self, Padding};
use super::secret::{Hmac, Secret};
use super::x25519;

/// Maximum size of an encoded key pair in bytes. RSA with 8192 bits needs 4700.
const MAX_KEY_PAIR_BYTES: usize = 16 * 1024;
/// Maximum size of a secret key in bytes.
const MAX_SECRET_BYTES: usize = 1024 * 1024;

/// A parsed key.
pub(super) enum CryptoKey {
    Hmac(Box<Hmac>),
    Aes(Aes),
    /// The input for HKDF and PBKDF2.
    Base(Secret),
    RsaPublic(rsa::Public),
    RsaPrivate(rsa::Private),
    EcPublic(EcPublic),
    EcPrivate(EcPrivate),
    EdPublic(EdPublic),
    EdPrivate(EdPrivate),
    XPublic(x25519::Public),
    XPrivate(x25519::Private),
}

/// An algorithm together with the parameters that are bound to a key.
#[derive(Clone, Copy, Debug)]
pub(super) enum Algorithm {
    Hmac(Hash),
    Aes(Mode),
    Base,
    Rsa(rsa::KeyUsage),
    Ec(Curve),
    Ed,
    X,
}

impl Algorithm {
    /// Finds an algorithm by its name and its parameter, which is the index of a hash or curve.
    pub(super) fn new(name: &str, parameter: u32) -> Result<Self, CryptoError> {
        let hash = || Hash::from_index(parameter);
        let rsa = |padding| hash().map(|hash| Self::Rsa(rsa::KeyUsage { padding, hash }));
        Ok(match name {
            "HMAC" => Self::Hmac(hash()?),
            "AES-CBC" => Self::Aes(Mode::Cbc),
            "AES-CTR" => Self::Aes(Mode::Ctr),
            "AES-ECB" => Self::Aes(Mode::Ecb),
            "AES-GCM" => Self::Aes(Mode::Gcm),
            "AES-KW" => Self::Aes(Mode::Kw),
            "HKDF" | "PBKDF2" => Self::Base,
            "RSASSA-PKCS1-v1_5" => rsa(Padding::Pkcs1)?,
            "RSA-PSS" => rsa(Padding::Pss)?,
            "RSA-OAEP" => rsa(Padding::Oaep)?,
            "ECDSA" | "ECDH" => Self::Ec(Curve::from_index(parameter)?),
            "Ed25519" => Self::Ed,
            "X25519" => Self::X,
            _ => return Err(CryptoError::NotSupported("unknown algorithm")),
        })
    }
}

/// Key data in one of the Web Crypto formats.
pub(super) enum Data {
    Raw(Vec<u8>),
    Spki(Vec<u8>),
    Pkcs8(Vec<u8>),
    Jwk(Jwk),
}

const UNSUPPORTED_FORMAT: CryptoError =
    CryptoError::NotSupported("keys of this algorithm do not have this format");

impl CryptoKey {
    pub(super) fn import(algorithm: Algorithm, data: Data) -> Result<Self, CryptoError> {
        if let Algorithm::Hmac(_) | Algorithm::Aes(_) | Algorithm::Base = algorithm {
            let bytes = match (data, algorithm) {
                (Data::Raw(bytes), _) => bytes,
                (Data::Jwk(jwk), Algorithm::Hmac(_) | Algorithm::Aes(_)) => jwk.bytes("k")?,
                _ => return Err(UNSUPPORTED_FORMAT),
            };
            if bytes.len() > MAX_SECRET_BYTES {
                return Err(CryptoError::Data("the key is longer than 1 MiB"));
            }
            return Self::from_secret(algorithm, Secret::new(bytes));
        }
        if let Data::Raw(bytes) | Data::Spki(bytes) | Data::Pkcs8(bytes) = &data
            && bytes.len() > MAX_KEY_PAIR_BYTES
        {
            return Err(CryptoError::Data("the key is longer than 16 KiB"));
        }
        Self::import_asymmetric(algorithm, &data)
    }

    fn from_secret(algorithm: Algorithm, secret: Secret) -> Result<Self, CryptoError> {
        Ok(match algorithm {
            Algorithm::Hmac(hash) => Self::Hmac(Box::new(Hmac::new(hash, secret)?)),
            Algorithm::Aes(mode) => Self::Aes(Aes::new(mode, secret)?),
            _ => Self::Base(secret),
        })
    }

    /// Imports a private or a public key.
    fn import_asymmetric(algorithm: Algorithm, data: &Data) -> Result<Self, CryptoError> {
        Ok(match (algorithm, data) {
            (Algorithm::Rsa(usage), Data::Spki(bytes)) => {
                Self::RsaPublic(rsa::Public::from_spki(usage, bytes)?)
            }
            (Algorithm::Rsa(usage), Data::Pkcs8(bytes)) => {
                Self::RsaPrivate(rsa::Private::from_pkcs8(usage, bytes)?)
            }
            (Algorithm::Rsa(usage), Data::Jwk(jwk)) if jwk.has("d") => {
                Self::RsaPrivate(rsa::Private::from_jwk(usage, jwk)?)
            }
            (Algorithm::Rsa(usage), Data::Jwk(jwk)) => {
                Self::RsaPublic(rsa::Public::from_jwk(usage, jwk)?)
            }
            (Algorithm::Ec(curve), Data::Raw(bytes)) => {
                Self::EcPublic(EcPublic::from_raw(curve, bytes)?)
            }
            (Algorithm::Ec(curve), Data::Spki(bytes)) => {
                Self::EcPublic(EcPublic::from_spki(curve, bytes)?)
            }
            (Algorithm::Ec(curve), Data::Pkcs8(bytes)) => {
                Self::EcPrivate(EcPrivate::from_pkcs8(curve, bytes)?)
            }
            (Algorithm::Ec(curve), Data::Jwk(jwk)) if jwk.has("d") => {
                Self::EcPrivate(EcPrivate::from_jwk(curve, jwk)?)
            }
            (Algorithm::Ec(curve), Data::Jwk(jwk)) => {
                Self::EcPublic(EcPublic::from_jwk(curve, jwk)?)
            }
            (Algorithm::Ed, Data::Raw(bytes)) => Self::EdPublic(EdPublic::from_raw(bytes)?),
            (Algorithm::Ed, Data::Spki(bytes)) => Self::EdPublic(EdPublic::from_spki(bytes)?),
            (Algorithm::Ed, Data::Pkcs8(bytes)) => Self::EdPrivate(EdPrivate::from_pkcs8(bytes)?),
            (Algorithm::Ed, Data::Jwk(jwk)) if jwk.has("d") => {
                Self::EdPrivate(EdPrivate::from_jwk(jwk)?)
            }
            (Algorithm::Ed, Data::Jwk(jwk)) => {
                Self::EdPublic(EdPublic::from_raw(&jwk.bytes("x")?)?)
            }
            (Algorithm::X, Data::Raw(bytes)) => Self::XPublic(x25519::Public::from_raw(bytes)?),
            (Algorithm::X, Data::Spki(bytes)) => Self::XPublic(x25519::Public::from_spki(bytes)?),
            (Algorithm::X, Data::Pkcs8(bytes)) => {
                Self::XPrivate(x25519::Private::from_pkcs8(bytes)?)
            }
            (Algorithm::X, Data::Jwk(jwk)) if jwk.has("d") => {
                Self::XPrivate(x25519::Private::from_jwk(jwk)?)
            }
            (Algorithm::X, Data::Jwk(jwk)) => {
                Self::XPublic(x25519::Public::from_raw(&jwk.bytes("x")?)?)
            }
            _ => return Err(UNSUPPORTED_FORMAT),
        })
    }

    /// Generates a secret key, or a public and a private key. `bits` is the length of the secret or
    /// of the RSA modulus.
    pub(super) fn generate(
        algorithm: Algorithm,
        bits: u32,
    ) -> Result<(Self, Option<Self>), CryptoError> {
        let bytes = bits as usize / 8;
        Ok(match algorithm {
            Algorithm::Hmac(_) | Algorithm::Aes(_) if bytes <= MAX_SECRET_BYTES => {
                (Self::from_secret(algorithm, Secret::random(bytes)?)?, None)
            }
            Algorithm::Hmac(_) | Algorithm::Aes(_) => {
                return Err(CryptoError::Operation("the key is longer than 1 MiB"));
            }
            Algorithm::Base => {
                return Err(CryptoError::NotSupported(
                    "keys of this algorithm cannot be generated",
                ));
            }
            Algorithm::Rsa(usage) => {
                let (public, private) = rsa::Private::generate(usage, bits)?;
                (Self::RsaPublic(public), Some(Self::RsaPrivate(private)))
            }
            Algorithm::Ec(curve) => {
                let (public, private) = EcPrivate::generate(curve)?;
                (Self::EcPublic(public), Some(Self::EcPrivate(private)))
            }
            Algorithm::Ed => {
                let (public, private) = EdPrivate::generate()?;
                (Self::EdPublic(public), Some(Self::EdPrivate(private)))
            }
            Algorithm::X => {
                let (public, private) = x25519::Private::generate()?;
                (Self::XPublic(public), Some(Self::XPrivate(private)))
            }
        })
    }

    /// Encodes the key. Returns `None` if the key does not support the format.
    pub(super) fn export(&self, format: &str) -> Result<Option<Vec<u8>>, CryptoError> {
        Ok(Some(match (self, format) {
            (Self::Hmac(key), "raw") => key.secret.bytes().to_vec(),
            (Self::Aes(key), "raw") => key.secret.bytes().to_vec(),
            (Self::EcPublic(key), "raw") => key.raw(),
            (Self::EdPublic(key), "raw") => key.raw(),
            (Self::RsaPublic(key), "spki") => key.spki()?,
            (Self::EcPublic(key), "spki") => key.spki()?,
            (Self::EdPublic(key), "spki") => key.spki()?,
            (Self::RsaPrivate(key), "pkcs8") => key.pkcs8()?,
            (Self::EcPrivate(key), "pkcs8") => key.pkcs8()?,
            (Self::EdPrivate(key), "pkcs8") => key.pkcs8()?,
            (Self::XPublic(key), "raw") => key.raw(),
            (Self::XPublic(key), "spki") => key.spki(),
            (Self::XPrivate(key), "pkcs8") => key.pkcs8(),
            _ => return Ok(None),
        }))
    }

    pub(super) fn jwk(&self) -> Result<Jwk, CryptoError> {
        match self {
            Self::Hmac(key) => Ok(Jwk::new("oct").with("k", key.secret.bytes())),
            Self::Aes(key) => Ok(Jwk::new("oct").with("k", key.secret.bytes())),
            Self::Base(_) => Err(UNSUPPORTED_FORMAT),
            Self::RsaPublic(key) => Ok(key.jwk()),
            Self::RsaPrivate(key) => key.jwk(),
            Self::EcPublic(key) => key.jwk(),
            Self::EcPrivate(key) => key.jwk(),
            Self::EdPublic(key) => Ok(key.jwk()),
            Self::EdPrivate(key) => key.jwk(),
            Self::XPublic(key) => Ok(key.jwk()),
            Self::XPrivate(key) => Ok(key.jwk()),
        }
    }

    /// `secret`, `public` or `private`.
    pub(super) fn kind(&self) -> &'static str {
        match self {
            Self::Hmac(_) | Self::Aes(_) | Self::Base(_) => "secret",
            Self::RsaPublic(_) | Self::EcPublic(_) | Self::EdPublic(_) | Self::XPublic(_) => {
                "public"
            }
            Self::RsaPrivate(_) | Self::EcPrivate(_) | Self::EdPrivate(_) | Self::XPrivate(_) => {
                "private"
            }
        }
    }

    /// The length of the secret or of the RSA modulus in bits. 0 for other keys.
    pub(super) fn bits(&self) -> usize {
        match self {
            Self::Hmac(key) => key.secret.bits(),
            Self::Aes(key) => key.secret.bits(),
            Self::Base(secret) => secret.bits(),
            Self::RsaPublic(key) => rsa::bits(key.modulus_and_exponent().0),
            Self::RsaPrivate(key) => rsa::bits(key.modulus_and_exponent().0),
            _ => 0,
        }
    }

    /// The public exponent of an RSA key. Empty for other keys.
    pub(super) fn exponent(&self) -> &[u8] {
        match self {
            Self::RsaPublic(key) => key.modulus_and_exponent().1,
            Self::RsaPrivate(key) => key.modulus_and_exponent().1,
            _ => &[],
        }
    }

    pub(super) fn encrypt(
        &self,
        parameters: Parameters<'_>,
        text: Vec<u8>,
    ) -> Result<Vec<u8>, CryptoError> {
        match self {
            Self::Aes(key) => key.encrypt(parameters, text),
            Self::RsaPublic(key) => key.encrypt(parameters.extra, &text),
            _ => Err(CryptoError::Operation("this key cannot encrypt")),
        }
    }

    pub(super) fn decrypt(
        &self,
        parameters: Parameters<'_>,
        text: Vec<u8>,
    ) -> Result<Vec<u8>, CryptoError> {
        match self {
            Self::Aes(key) => key.decrypt(parameters, text),
            Self::RsaPrivate(key) => key.decrypt(parameters.extra, &text),
            _ => Err(CryptoError::Operation("this key cannot decrypt")),
        }
    }

    /// Computes the shared secret between this private key and the peer's public key.
    pub(super) fn agree(&self, peer: &Self) -> Result<Secret, CryptoError> {
        match (self, peer) {
            (Self::EcPrivate(key), Self::EcPublic(peer)) => key.agree(peer),
            (Self::XPrivate(key), Self::XPublic(peer)) => key.agree(peer),
            _ => Err(CryptoError::Operation("these keys have no shared secret")),
        }
    }

    /// Creates a signature. `option` is the index of the hash for ECDSA, and the salt length for
    /// RSA-PSS.
    pub(super) fn sign(&self, data: &[u8], option: u32) -> Result<Vec<u8>, CryptoError> {
        match self {
            Self::Hmac(key) => Ok(key.sign(data)),
            Self::RsaPrivate(key) => key.sign(data, option),
            Self::EcPrivate(key) => key.sign(data, Hash::from_index(option)?),
            Self::EdPrivate(key) => key.sign(data),
            _ => Err(CryptoError::Operation("this key cannot sign")),
        }
    }

    /// Whether the signature is valid for the data. `option` is the same as for
    /// [`sign`](Self::sign).
    pub(super) fn verify(
        &self,
        signature: &[u8],
        data: &[u8],
        option: u32,
    ) -> Result<bool, CryptoError> {
        match self {
            Self::Hmac(key) => Ok(key.verify(signature, data)),
            Self::RsaPublic(key) => key.verify(signature, data, option),
            Self::EcPublic(key) => Ok(key.verify(signature, data, Hash::from_index(option)?)),
            Self::EdPublic(key) => Ok(key.verify(signature, data)),
            _ => Err(CryptoError::Operation("this key cannot verify")),
        }
    }
}
