//! Encrypts values stored in the browser. Values are serialized as JSON, compressed, encrypted with
//! AES-256-GCM-SIV and encoded as URL-safe Base64.

use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::digest::{SHA256, digest};
use data_encoding::BASE64URL_NOPAD;
use dgate_core::plugin::SecretKey;
use dgate_core::{Error, ErrorKind};
use flate2::Compression;
use flate2::read::{DeflateDecoder, DeflateEncoder};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io::Read;

/// Maximum size of a decompressed value.
const MAX_DECOMPRESSED_BYTES: u64 = 1024 * 1024;

/// Encrypts and decrypts values for one OIDC client.
pub(crate) struct CookieCipher {
    source: SecretKey,
    purpose: Vec<u8>,
    /// A random key, used when the plugin runs outside a gateway.
    fallback_key: [u8; 32],
}

fn internal(cause: &'static str) -> Error {
    Error::new(ErrorKind::Internal).with_cause(cause)
}

pub(crate) fn random<const N: usize>() -> Result<[u8; N], Error> {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes).map_err(|_| internal("cannot generate random numbers"))?;
    Ok(bytes)
}

/// 256 random bits as 43 characters.
pub(crate) fn random_string() -> Result<String, Error> {
    random::<32>().map(|bytes| BASE64URL_NOPAD.encode(&bytes))
}

/// The ID of a plugin record. It is a digest because records are not encrypted.
pub(crate) type RecordId = String;

pub(crate) fn record_id(source: &[u8]) -> RecordId {
    BASE64URL_NOPAD.encode(&digest(&SHA256, source).as_ref()[..18])
}

impl CookieCipher {
    pub(crate) fn new(source: SecretKey, purpose: Vec<u8>) -> Result<Self, Error> {
        Ok(Self {
            source,
            purpose,
            fallback_key: random()?,
        })
    }

    fn key(&self) -> Option<LessSafeKey> {
        let key = self
            .source
            .derive(&self.purpose)
            .unwrap_or(self.fallback_key);
        UnboundKey::new(&AES_256_GCM_SIV, &key)
            .ok()
            .map(LessSafeKey::new)
    }

    /// Encrypts `value`. Decryption requires the same `kind` and `scope`.
    pub(crate) fn seal(
        &self,
        kind: &str,
        scope: &str,
        value: &impl Serialize,
    ) -> Result<String, Error> {
        let nonce = random::<NONCE_LEN>()?;
        let sealed = || {
            let json = serde_json::to_vec(value).ok()?;
            let mut bytes = Vec::new();
            DeflateEncoder::new(&*json, Compression::default())
                .read_to_end(&mut bytes)
                .ok()?;
            let unique = Nonce::assume_unique_for_key(nonce);
            self.key()?
                .seal_in_place_append_tag(unique, associated_data(kind, scope), &mut bytes)
                .ok()?;
            Some(BASE64URL_NOPAD.encode(&[&nonce[..], &bytes].concat()))
        };
        sealed().ok_or_else(|| internal("cannot encrypt a cookie"))
    }

    /// Decrypts the output of [`Self::seal`]. Returns `None` for any other input.
    pub(crate) fn open<T: DeserializeOwned>(
        &self,
        kind: &str,
        scope: &str,
        text: &[u8],
    ) -> Option<T> {
        let mut bytes = BASE64URL_NOPAD.decode(text).ok()?;
        let (nonce, sealed) = bytes.split_first_chunk_mut::<NONCE_LEN>()?;
        let plaintext = self
            .key()?
            .open_in_place(
                Nonce::assume_unique_for_key(*nonce),
                associated_data(kind, scope),
                sealed,
            )
            .ok()?;
        let mut json = Vec::new();
        DeflateDecoder::new(&*plaintext)
            .take(MAX_DECOMPRESSED_BYTES)
            .read_to_end(&mut json)
            .ok()?;
        serde_json::from_slice(&json).ok()
    }
}

fn associated_data(kind: &str, scope: &str) -> Aad<String> {
    Aad::from(format!("{kind} {}", scope.to_ascii_lowercase()))
}
