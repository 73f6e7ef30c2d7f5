//! Streaming AES modes: ECB, CBC, CTR (NIST SP 800-38A) and GCM (SP 800-38D).
//!
//! aws-lc encrypts the blocks. This file adds what aws-lc-rs does not offer: counters that are
//! shorter than a block, optional padding, and streaming GCM with arbitrary IV and tag lengths.

use super::algorithm::CryptoError;
use super::secret::Secret;
use aws_lc_rs::cipher::{
    AES_128, AES_192, AES_256, DecryptingKey, DecryptionContext, EncryptingKey, EncryptionContext,
    UnboundCipherKey,
};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use ghash::GHash;
use ghash::universal_hash::UniversalHash;

pub(super) const ENCRYPTION_FAILED: CryptoError = CryptoError::Operation("encryption failed");
pub(super) const DECRYPTION_FAILED: CryptoError = CryptoError::Operation("decryption failed");

/// Converts a secret into an aws-lc AES key of the same size.
pub(super) fn unbound_key(secret: &Secret) -> Result<UnboundCipherKey, CryptoError> {
    let algorithm = match secret.bits() {
        128 => &AES_128,
        192 => &AES_192,
        _ => &AES_256,
    };
    UnboundCipherKey::new(algorithm, secret.bytes()).map_err(|_| ENCRYPTION_FAILED)
}

const BLOCK: usize = 16;
type Block = [u8; BLOCK];

/// A streaming encryption or decryption in progress.
pub(super) enum Cipher {
    Blocks(Box<Blocks>),
    Counter(Box<Counter>),
    Gcm(Box<Gcm>),
}

impl Cipher {
    /// Adds additional data for GCM. Other modes ignore it.
    pub(super) fn authenticate(&mut self, data: &[u8]) -> Result<(), CryptoError> {
        match self {
            Self::Gcm(gcm) => gcm.authenticate(data),
            _ => Ok(()),
        }
    }

    /// Processes input and returns the output that is available so far. `padded` enables PKCS#7
    /// padding for ECB and CBC.
    pub(super) fn update(
        &mut self,
        mut text: Vec<u8>,
        padded: bool,
    ) -> Result<Vec<u8>, CryptoError> {
        match self {
            Self::Blocks(blocks) => return blocks.update(text, padded),
            Self::Counter(counter) => counter.apply(&mut text)?,
            Self::Gcm(gcm) => gcm.update(&mut text)?,
        }
        Ok(text)
    }

    /// Returns the remaining output. GCM instead returns its tag when encrypting, and verifies
    /// `tag` when decrypting.
    pub(super) fn finish(self, padded: bool, tag: &[u8]) -> Result<Vec<u8>, CryptoError> {
        match self {
            Self::Blocks(blocks) => blocks.finish(padded),
            Self::Counter(_) => Ok(Vec::new()),
            Self::Gcm(gcm) => gcm.finish(tag),
        }
    }
}

/// Encrypts one block with an ECB key.
pub(super) fn encrypt_block(key: &EncryptingKey, mut block: Block) -> Result<Block, CryptoError> {
    let result = key.less_safe_encrypt(&mut block, EncryptionContext::None);
    result.map(|_| block).map_err(|_| ENCRYPTION_FAILED)
}

enum Direction {
    Encrypt(EncryptingKey),
    Decrypt(DecryptingKey),
}

/// The state of CBC mode, or of ECB mode if `iv` is `None`.
pub(super) struct Blocks {
    key: Direction,
    iv: Option<Block>,
    /// Input that cannot be processed yet, at most one block.
    buffered: Vec<u8>,
}

impl Blocks {
    pub(super) fn new(
        secret: &Secret,
        encrypt: bool,
        iv: Option<Block>,
    ) -> Result<Self, CryptoError> {
        let key = unbound_key(secret)?;
        let key = match (encrypt, iv.is_some()) {
            (true, true) => EncryptingKey::cbc(key).map(Direction::Encrypt),
            (true, false) => EncryptingKey::ecb(key).map(Direction::Encrypt),
            (false, true) => DecryptingKey::cbc(key).map(Direction::Decrypt),
            (false, false) => DecryptingKey::ecb(key).map(Direction::Decrypt),
        };
        Ok(Self {
            key: key.map_err(|_| ENCRYPTION_FAILED)?,
            iv,
            buffered: Vec::new(),
        })
    }

    fn update(&mut self, mut text: Vec<u8>, padded: bool) -> Result<Vec<u8>, CryptoError> {
        if !self.buffered.is_empty() {
            text = [&self.buffered[..], &text].concat();
        }
        // Hold back the last ciphertext block, because it contains the padding.
        let held_back = usize::from(padded && matches!(self.key, Direction::Decrypt(_)));
        self.buffered = text.split_off(text.len().saturating_sub(held_back) / BLOCK * BLOCK);
        self.apply(&mut text)?;
        Ok(text)
    }

    fn apply(&mut self, text: &mut [u8]) -> Result<(), CryptoError> {
        let Some(&input) = text.last_chunk::<BLOCK>() else {
            return Ok(());
        };
        let context = match self.iv {
            Some(iv) => EncryptionContext::Iv128(iv.into()),
            None => EncryptionContext::None,
        };
        let encrypted = match &self.key {
            Direction::Encrypt(key) => {
                key.less_safe_encrypt(text, context)
                    .map_err(|_| ENCRYPTION_FAILED)?;
                text.last_chunk::<BLOCK>().copied()
            }
            Direction::Decrypt(key) => {
                let context = DecryptionContext::from(context);
                key.decrypt(text, context).map_err(|_| DECRYPTION_FAILED)?;
                Some(input)
            }
        };
        self.iv = self.iv.and(encrypted);
        Ok(())
    }

    fn finish(mut self, padded: bool) -> Result<Vec<u8>, CryptoError> {
        let mut text = std::mem::take(&mut self.buffered);
        let encrypt = matches!(self.key, Direction::Encrypt(_));
        if encrypt && padded {
            text.resize(BLOCK, (BLOCK - text.len()) as u8);
        }
        if text.len() != BLOCK && (padded || !text.is_empty()) {
            return Err(CryptoError::Operation(
                "the length of the data is not a multiple of 16 bytes",
            ));
        }
        self.apply(&mut text)?;
        if !encrypt && padded {
            let count = text[BLOCK - 1];
            // Check every byte, so that timing does not reveal which padding byte is invalid.
            let wrong = (1..=BLOCK as u8)
                .zip(text.iter().rev())
                .fold((count == 0) | (count > BLOCK as u8), |wrong, (at, byte)| {
                    wrong | ((at <= count) & (*byte != count))
                });
            if wrong {
                return Err(DECRYPTION_FAILED);
            }
            text.truncate(BLOCK - usize::from(count));
        }
        Ok(text)
    }
}

/// The state of CTR mode. Only the low bits of the counter block are incremented, and they wrap
/// around to 0.
pub(super) struct Counter {
    key: EncryptingKey,
    next: u128,
    /// Selects the bits that are incremented.
    mask: u128,
    /// The number of blocks after which the key stream would repeat.
    blocks_left: u128,
    /// The last block of the key stream, and how many of its bytes are used.
    stream: Block,
    used: usize,
}

impl Counter {
    pub(super) fn new(secret: &Secret, first: Block, bits: u32) -> Result<Self, CryptoError> {
        if !(1..=128).contains(&bits) {
            return Err(CryptoError::Operation(
                "the length of the counter of AES-CTR must be 1 to 128 bits",
            ));
        }
        let mask = u128::MAX >> (128 - bits);
        Ok(Self {
            key: EncryptingKey::ctr(unbound_key(secret)?).map_err(|_| ENCRYPTION_FAILED)?,
            next: u128::from_be_bytes(first),
            mask,
            blocks_left: mask.saturating_add(1),
            stream: [0; BLOCK],
            used: BLOCK,
        })
    }

    fn apply(&mut self, text: &mut [u8]) -> Result<(), CryptoError> {
        let (head, text) = text.split_at_mut(text.len().min(BLOCK - self.used));
        self.apply_stream(head);
        let (whole, tail) = text.split_at_mut(text.len() / BLOCK * BLOCK);
        self.apply_blocks(whole)?;
        if !tail.is_empty() {
            let mut stream = [0; BLOCK];
            self.apply_blocks(&mut stream)?;
            self.stream = stream;
            self.used = 0;
            self.apply_stream(tail);
        }
        Ok(())
    }

    fn apply_stream(&mut self, text: &mut [u8]) {
        for (byte, key) in text.iter_mut().zip(&self.stream[self.used..]) {
            *byte ^= key;
        }
        self.used += text.len();
    }

    fn apply_blocks(&mut self, mut text: &mut [u8]) -> Result<(), CryptoError> {
        let blocks_left = self.blocks_left.checked_sub((text.len() / BLOCK) as u128);
        self.blocks_left = blocks_left.ok_or(CryptoError::Operation(
            "the data is too long for the counter: use a greater length",
        ))?;
        while !text.is_empty() {
            // aws-lc would carry into the high bits, so split the input where the counter wraps
            // around.
            let blocks_until_wrap = (self.mask - (self.next & self.mask)).saturating_add(1);
            let count = blocks_until_wrap.min((text.len() / BLOCK) as u128);
            let (now, later) = text.split_at_mut(count as usize * BLOCK);
            let context = EncryptionContext::Iv128(self.next.to_be_bytes().into());
            let result = self.key.less_safe_encrypt(now, context);
            result.map_err(|_| ENCRYPTION_FAILED)?;
            self.next = (self.next & !self.mask) | (self.next.wrapping_add(count) & self.mask);
            text = later;
        }
        Ok(())
    }
}

/// Computes GHASH over the additional data (AAD) and the ciphertext, each padded to whole blocks,
/// followed by their lengths.
struct Authenticator {
    hash: GHash,
    /// Input that does not fill a block yet.
    buffered: Vec<u8>,
    aad_length: u64,
    /// `None` until the ciphertext starts.
    ciphertext_length: Option<u64>,
}

impl Authenticator {
    fn new(key: Block) -> Self {
        Self {
            hash: GHash::new(&key.into()),
            buffered: Vec::new(),
            aad_length: 0,
            ciphertext_length: None,
        }
    }

    fn add(&mut self, data: &[u8]) {
        let missing = (BLOCK - self.buffered.len()) % BLOCK;
        let (head, data) = data.split_at(missing.min(data.len()));
        self.buffered.extend_from_slice(head);
        if self.buffered.len() == BLOCK {
            self.pad();
        }
        let (whole, tail) = data.split_at(data.len() / BLOCK * BLOCK);
        self.hash.update_padded(whole);
        self.buffered.extend_from_slice(tail);
    }

    fn pad(&mut self) {
        self.hash.update_padded(&self.buffered);
        self.buffered.clear();
    }

    fn add_ciphertext(&mut self, data: &[u8]) {
        if self.ciphertext_length.is_none() {
            self.pad();
        }
        *self.ciphertext_length.get_or_insert(0) += data.len() as u64;
        self.add(data);
    }

    fn finish(mut self) -> Block {
        self.pad();
        let bytes =
            (u128::from(self.aad_length) << 64) | u128::from(self.ciphertext_length.unwrap_or(0));
        self.hash.update_padded(&(bytes * 8).to_be_bytes());
        self.hash.finalize().into()
    }
}

/// The state of GCM mode.
pub(super) struct Gcm {
    encrypt: bool,
    counter: Counter,
    authenticator: Authenticator,
    /// The first block of the key stream, which encrypts the tag.
    mask: Block,
}

impl Gcm {
    pub(super) fn new(secret: &Secret, encrypt: bool, iv: &[u8]) -> Result<Self, CryptoError> {
        let ecb = EncryptingKey::ecb(unbound_key(secret)?).map_err(|_| ENCRYPTION_FAILED)?;
        let key = encrypt_block(&ecb, [0; BLOCK])?;
        let first = match iv.len() {
            0 => {
                return Err(CryptoError::Operation(
                    "the iv of AES-GCM must not be empty",
                ));
            }
            12 => {
                let mut first = 1u128.to_be_bytes();
                first[..12].copy_from_slice(iv);
                first
            }
            _ => {
                // Any other IV is hashed like a ciphertext without additional data.
                let mut authenticator = Authenticator::new(key);
                authenticator.add_ciphertext(iv);
                authenticator.finish()
            }
        };
        let mut counter = Counter::new(secret, first, 32)?;
        let mut mask = [0; BLOCK];
        counter.apply(&mut mask)?;
        Ok(Self {
            encrypt,
            counter,
            authenticator: Authenticator::new(key),
            mask,
        })
    }

    fn authenticate(&mut self, data: &[u8]) -> Result<(), CryptoError> {
        if self.authenticator.ciphertext_length.is_some() {
            return Err(CryptoError::Operation(
                "additional data must be set before the first update",
            ));
        }
        self.authenticator.aad_length += data.len() as u64;
        self.authenticator.add(data);
        Ok(())
    }

    fn update(&mut self, text: &mut [u8]) -> Result<(), CryptoError> {
        if !self.encrypt {
            self.authenticator.add_ciphertext(text);
        }
        self.counter.apply(text)?;
        if self.encrypt {
            self.authenticator.add_ciphertext(text);
        }
        Ok(())
    }

    fn finish(self, received_tag: &[u8]) -> Result<Vec<u8>, CryptoError> {
        let hash = u128::from_ne_bytes(self.authenticator.finish());
        let tag = (hash ^ u128::from_ne_bytes(self.mask)).to_ne_bytes();
        if self.encrypt {
            return Ok(tag.to_vec());
        }
        // An empty tag would always match.
        let tag = tag.get(..received_tag.len()).filter(|tag| tag.len() >= 4);
        verify_slices_are_equal(tag.ok_or(DECRYPTION_FAILED)?, received_tag)
            .map_err(|_| DECRYPTION_FAILED)?;
        Ok(Vec::new())
    }
}
