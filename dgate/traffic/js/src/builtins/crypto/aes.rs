//! AES keys and one-shot operations: encryption with the modes in `modes.rs`, and key wrapping (RFC
//! 3394).

use super::algorithm::CryptoError;
use super::modes::{
    Blocks, Cipher, Counter, DECRYPTION_FAILED, ENCRYPTION_FAILED, Gcm, encrypt_block, unbound_key,
};
use super::secret::Secret;
use aws_lc_rs::aead::{AES_128_GCM, AES_192_GCM, AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::cipher::{DecryptingKey, DecryptionContext, EncryptingKey};
use aws_lc_rs::constant_time::verify_slices_are_equal;

/// The initial value of AES-KW (RFC 3394, 2.2.3.1).
const KEY_WRAP_IV: [u8; 8] = [0xa6; 8];
/// Maximum size of a wrapped key. Large enough for the largest secret key, even in JWK format.
const MAX_WRAPPED_BYTES: usize = 2 * 1024 * 1024;

/// The mode of operation, which is fixed when the key is imported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    Cbc,
    Ctr,
    /// Only in `node:crypto`.
    Ecb,
    Gcm,
    Kw,
}

/// Encryption parameters. Each algorithm ignores the fields that do not apply to it.
#[derive(Clone, Copy)]
pub(super) struct Parameters<'a> {
    /// The `iv`, or the first counter block of AES-CTR.
    pub(super) iv: &'a [u8],
    /// The additional data of AES-GCM, or the label of RSA-OAEP.
    pub(super) extra: &'a [u8],
    /// The AES-GCM tag length or the AES-CTR counter length.
    pub(super) bits: u32,
}

pub(super) struct Aes {
    mode: Mode,
    /// aws-lc's own AES-GCM, which is faster than [`Gcm`]. It needs an `iv` of 12 bytes and a tag
    /// of 16.
    fast_gcm: Option<LessSafeKey>,
    pub(super) secret: Secret,
}

impl Aes {
    pub(super) fn new(mode: Mode, secret: Secret) -> Result<Self, CryptoError> {
        let algorithm = match secret.bits() {
            128 => &AES_128_GCM,
            192 => &AES_192_GCM,
            256 => &AES_256_GCM,
            _ => {
                return Err(CryptoError::Data(
                    "an AES key must have 128, 192 or 256 bits",
                ));
            }
        };
        let fast_gcm = if mode == Mode::Gcm {
            let key = UnboundKey::new(algorithm, secret.bytes())
                .map_err(|_| CryptoError::Data("not an AES key"))?;
            Some(LessSafeKey::new(key))
        } else {
            None
        };
        Ok(Self {
            mode,
            fast_gcm,
            secret,
        })
    }

    /// Starts a streaming encryption or decryption. `bits` is the AES-CTR counter length.
    pub(super) fn start(&self, encrypt: bool, iv: &[u8], bits: u32) -> Result<Cipher, CryptoError> {
        let iv_block = |error| <[u8; 16]>::try_from(iv).map_err(|_| CryptoError::Operation(error));
        Ok(match self.mode {
            Mode::Cbc => {
                let iv = iv_block("the iv of AES-CBC must have 16 bytes")?;
                Cipher::Blocks(Box::new(Blocks::new(&self.secret, encrypt, Some(iv))?))
            }
            Mode::Ecb => Cipher::Blocks(Box::new(Blocks::new(&self.secret, encrypt, None)?)),
            Mode::Ctr => {
                let counter = iv_block("the counter of AES-CTR must have 16 bytes")?;
                Cipher::Counter(Box::new(Counter::new(&self.secret, counter, bits)?))
            }
            Mode::Gcm => Cipher::Gcm(Box::new(Gcm::new(&self.secret, encrypt, iv)?)),
            Mode::Kw => return Err(CryptoError::Operation("AES-KW only wraps keys")),
        })
    }

    /// Returns the ciphertext, followed by the authentication tag for AES-GCM.
    pub(super) fn encrypt(
        &self,
        parameters: Parameters<'_>,
        mut data: Vec<u8>,
    ) -> Result<Vec<u8>, CryptoError> {
        if self.mode == Mode::Kw {
            return self.wrap_key(data);
        }
        if let Some((key, nonce)) = self.fast_gcm_with_nonce(parameters) {
            let sealed =
                key.seal_in_place_append_tag(nonce, Aad::from(parameters.extra), &mut data);
            return sealed.map(|()| data).map_err(|_| ENCRYPTION_FAILED);
        }
        let tag = self.tag_len(parameters)?;
        let mut cipher = self.start(true, parameters.iv, parameters.bits)?;
        cipher.authenticate(parameters.extra)?;
        let mut data = cipher.update(data, true)?;
        let last = cipher.finish(true, &[])?;
        data.extend(last.iter().take(tag.unwrap_or(last.len())));
        Ok(data)
    }

    pub(super) fn decrypt(
        &self,
        parameters: Parameters<'_>,
        mut data: Vec<u8>,
    ) -> Result<Vec<u8>, CryptoError> {
        if self.mode == Mode::Kw {
            return self.unwrap_key(data);
        }
        if let Some((key, nonce)) = self.fast_gcm_with_nonce(parameters) {
            let opened = key.open_in_place(nonce, Aad::from(parameters.extra), &mut data);
            let len = opened.map_err(|_| DECRYPTION_FAILED)?.len();
            data.truncate(len);
            return Ok(data);
        }
        let end = data
            .len()
            .checked_sub(self.tag_len(parameters)?.unwrap_or(0));
        let tag = data.split_off(end.ok_or(DECRYPTION_FAILED)?);
        let mut cipher = self.start(false, parameters.iv, parameters.bits)?;
        cipher.authenticate(parameters.extra)?;
        let mut data = cipher.update(data, true)?;
        data.extend(cipher.finish(true, &tag)?);
        Ok(data)
    }

    fn fast_gcm_with_nonce(&self, parameters: Parameters<'_>) -> Option<(&LessSafeKey, Nonce)> {
        if parameters.bits != 128 {
            return None;
        }
        let key = self.fast_gcm.as_ref()?;
        let nonce = Nonce::try_assume_unique_for_key(parameters.iv).ok()?;
        Some((key, nonce))
    }

    /// The length of the tag in bytes, if the mode has one.
    fn tag_len(&self, parameters: Parameters<'_>) -> Result<Option<usize>, CryptoError> {
        match (self.mode, parameters.bits) {
            (Mode::Gcm, 32 | 64 | 96 | 104 | 112 | 120 | 128) => {
                Ok(Some(parameters.bits as usize / 8))
            }
            (Mode::Gcm, _) => Err(CryptoError::Operation(
                "the tagLength of AES-GCM must be 32, 64, 96, 104, 112, 120 or 128",
            )),
            _ => Ok(None),
        }
    }

    /// Implements RFC 3394, 2.2.1, because aws-lc-rs does not support key wrapping with 192-bit
    /// keys.
    fn wrap_key(&self, mut data: Vec<u8>) -> Result<Vec<u8>, CryptoError> {
        if !is_wrappable(data.len()) {
            return Err(CryptoError::Operation(
                "AES-KW wraps a multiple of 8 bytes, from 16 bytes to 2 MiB",
            ));
        }
        let key = EncryptingKey::ecb(unbound_key(&self.secret)?).map_err(|_| ENCRYPTION_FAILED)?;
        let mut check = u64::from_be_bytes(KEY_WRAP_IV);
        let mut step = 0;
        for _ in 0..6 {
            for part in data.as_chunks_mut::<8>().0 {
                step += 1;
                (check, *part) = split_halves(encrypt_block(&key, join_halves(check, *part))?);
                check ^= step;
            }
        }
        Ok([&check.to_be_bytes()[..], &data].concat())
    }

    /// RFC 3394, 2.2.2.
    fn unwrap_key(&self, mut data: Vec<u8>) -> Result<Vec<u8>, CryptoError> {
        let parts = data.split_first_chunk_mut::<8>();
        let (check, rest) = parts
            .filter(|(_, rest)| is_wrappable(rest.len()))
            .ok_or(DECRYPTION_FAILED)?;
        let key = DecryptingKey::ecb(unbound_key(&self.secret)?).map_err(|_| DECRYPTION_FAILED)?;
        let mut check = u64::from_be_bytes(*check);
        let mut step = rest.len() as u64 / 8 * 6;
        for _ in 0..6 {
            for part in rest.as_chunks_mut::<8>().0.iter_mut().rev() {
                let mut block = join_halves(check ^ step, *part);
                let result = key.decrypt(&mut block, DecryptionContext::None);
                result.map_err(|_| DECRYPTION_FAILED)?;
                (check, *part) = split_halves(block);
                step -= 1;
            }
        }
        verify_slices_are_equal(&check.to_be_bytes(), &KEY_WRAP_IV)
            .map_err(|_| DECRYPTION_FAILED)?;
        Ok(rest.to_vec())
    }
}

fn is_wrappable(len: usize) -> bool {
    (16..=MAX_WRAPPED_BYTES).contains(&len) && len.is_multiple_of(8)
}

fn join_halves(high: u64, low: [u8; 8]) -> [u8; 16] {
    ((u128::from(high) << 64) | u128::from(u64::from_be_bytes(low))).to_be_bytes()
}

fn split_halves(block: [u8; 16]) -> (u64, [u8; 8]) {
    let block = u128::from_be_bytes(block);
    ((block >> 64) as u64, (block as u64).to_be_bytes())
}
