//! Encryption at rest. [`Sealer`] encrypts the sensitive fields of resources before they reach a
//! [`Store`](super::Store), with AES-256-GCM and a random nonce per value. Only the key of this
//! gateway decrypts them.
//!
//! The master key comes from `DGATE_SECRET_KEY`, or from a file created at first startup
//! (`keys.rs`). If there are several keys, the first encrypts and all of them decrypt. To rotate
//! the key, prepend a new one ([`Sealer::rotate_file`]), restart, rewrite all values for which
//! [`Sealer::needs_reseal`] is true, and remove the old key ([`Sealer::retire_file`]).

#[cfg(feature = "sled")]
mod compiled;
mod keys;
mod passphrase;
pub mod stream;
#[cfg(test)]
mod tests;

#[cfg(feature = "sled")]
pub use compiled::CompiledFiles;
#[cfg(feature = "sled")]
pub(crate) use compiled::remove_compiled_files;
pub use passphrase::{is_backup, open_with_passphrase, seal_with_passphrase};

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hmac;
use data_encoding::{BASE64URL_NOPAD, HEXLOWER};
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

use keys::MasterKey;

/// The default name of the key file in the storage directory.
pub const KEY_FILE: &str = "secret.key";

/// Encrypts and decrypts sensitive values. Can be used from many threads.
pub struct Sealer {
    /// The first key encrypts, and all keys decrypt.
    keys: Vec<CipherKey>,
    /// Derived from the first key, for [`CompiledFiles`].
    #[cfg(feature = "sled")]
    code_key: MasterKey,
    created_file: Option<PathBuf>,
}

struct CipherKey {
    id: String,
    aead: LessSafeKey,
}

impl Sealer {
    /// Loads the keys from `variable` (the value of `DGATE_SECRET_KEY`) if it is set, otherwise
    /// from `key_file`, which defaults to [`KEY_FILE`] in `storage_dir`. If the key file does not
    /// exist, it is created with a random key and mode 0600.
    ///
    /// In the variable, white space or commas separate several keys. In the file, each key has its
    /// own line.
    ///
    /// # Errors
    /// Fails if a key is not 32 bytes in hex or base64, or if other users can read the file.
    pub fn load(
        key_file: Option<&Path>,
        variable: Option<&str>,
        storage_dir: &Path,
    ) -> Result<Self, SealError> {
        if let Some(text) = variable.filter(|text| !text.trim().is_empty()) {
            return Ok(Self::from_keys(
                &keys::parse(text, "DGATE_SECRET_KEY")?,
                None,
            ));
        }
        let default = storage_dir.join(KEY_FILE);
        let path = key_file.unwrap_or(&default);
        let is_created = keys::create_if_absent(path, key_file.is_none().then_some(storage_dir))?;
        Ok(Self::from_keys(
            &keys::read(path)?,
            is_created.then(|| path.into()),
        ))
    }

    /// Creates a random key that is lost when the process ends. For gateways that keep everything
    /// in memory.
    pub fn random() -> Self {
        Self::from_keys(&[keys::random()], None)
    }

    /// Atomically adds a new random key as the first one in a key file, and returns its id. The
    /// existing keys still decrypt their values.
    ///
    /// # Errors
    /// Fails if the file cannot be read or replaced.
    pub fn rotate_file(path: &Path) -> Result<String, SealError> {
        let mut keys = keys::read(path)?;
        keys.insert(0, keys::random());
        keys::replace(path, &keys)?;
        Ok(id(&keys[0]))
    }

    /// Atomically removes all but the first key from a key file, and returns how many were removed.
    /// Re-encrypt all values with the first key beforehand, because the removed keys cannot be
    /// recovered.
    ///
    /// # Errors
    /// Fails if the file cannot be read or replaced.
    pub fn retire_file(path: &Path) -> Result<usize, SealError> {
        let mut keys = keys::read(path)?;
        let old = keys.split_off(1);
        if !old.is_empty() {
            keys::replace(path, &keys)?;
        }
        Ok(old.len())
    }

    fn from_keys(keys: &[MasterKey], created_file: Option<PathBuf>) -> Self {
        let cipher_keys = keys.iter().map(|master| {
            // Derive a separate encryption key, so that other uses of the master key cannot weaken
            // it.
            let key = Zeroizing::new(derive(master, "dgate seal v1"));
            CipherKey {
                id: id(master),
                aead: aead(&key[..]).expect("AES-256 takes any key of 32 bytes"),
            }
        });
        Self {
            keys: cipher_keys.collect(),
            #[cfg(feature = "sled")]
            code_key: Zeroizing::new(derive(&keys[0], "dgate compiled code v1")),
            created_file,
        }
    }

    /// The path of the key file, if [`load`](Self::load) has just created it. If there are stored
    /// values already, this means that the old file was lost.
    pub fn created_key_file(&self) -> Option<&Path> {
        self.created_file.as_deref()
    }

    /// The id of the encryption key. It reveals nothing about the key.
    pub fn key_id(&self) -> &str {
        &self.keys[0].id
    }

    /// Encrypts a value and binds it to the location `aad`, such as `secret/default/token`.
    /// Decryption fails for any other location, so stored values cannot be swapped. The output has
    /// the form `v1.<key id>.<base64url>`.
    pub fn seal(&self, aad: &str, plain: &[u8]) -> String {
        let key = &self.keys[0];
        let sealed = seal_with(&key.aead, aad, plain);
        format!("v1.{}.{}", key.id, BASE64URL_NOPAD.encode(&sealed))
    }

    /// Decrypts a value that was encrypted for `aad`. The result is wiped from memory when dropped.
    ///
    /// # Errors
    /// Fails if the key is missing, or if the ciphertext was modified or encrypted for another
    /// location. Errors never include the data.
    pub fn open(&self, aad: &str, text: &str) -> Result<Zeroizing<Vec<u8>>, SealError> {
        let (id, data) = split_id_and_data(text).ok_or(SealError::NotSealed)?;
        let key = self.keys.iter().find(|key| key.id == id);
        let key = key.ok_or_else(|| SealError::UnknownKey {
            // The message contains only hex digits of the id, because other text may be a secret.
            id: id.chars().filter(char::is_ascii_hexdigit).take(8).collect(),
            known: self.ids(),
        })?;
        let data = BASE64URL_NOPAD.decode(data.as_bytes());
        let data = data.map_err(|_| SealError::NotSealed)?;
        open_with(&key.aead, aad, data).ok_or_else(|| SealError::Changed { aad: aad.into() })
    }

    /// Whether a value should be encrypted again, because it was not encrypted with the first key.
    pub fn needs_reseal(&self, text: &str) -> bool {
        split_id_and_data(text).is_none_or(|(id, _)| id != self.key_id())
    }

    /// Returns whether any decryption-only keys remain from a rotation.
    pub fn has_old_keys(&self) -> bool {
        self.keys.len() > 1
    }

    fn ids(&self) -> String {
        let ids: Vec<_> = self.keys.iter().map(|key| &key.id[..]).collect();
        ids.join(", ")
    }
}

impl fmt::Debug for Sealer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Sealer({})", self.ids())
    }
}

/// Computes a hex-encoded HMAC-SHA-256. It stands in for a sensitive value in the state hash, and
/// prevents guessing without the key. All cluster nodes must share this key, so it is separate from
/// the master key.
pub fn digest(key: &[u8; 32], data: &[u8]) -> String {
    HEXLOWER.encode(&derive_bytes(key, data))
}

/// Derives the state key of a gateway without storage from `variable`, the value of
/// `DGATE_SECRET_KEY`. Backups contain the state key, so it must not reveal the master key.
///
/// # Errors
/// Fails if a key is not 32 bytes in hex or base64.
pub fn derive_state_key(variable: &str) -> Result<[u8; 32], SealError> {
    let keys = keys::parse(variable, "DGATE_SECRET_KEY")?;
    Ok(derive(&keys[0], "dgate state key v1"))
}

fn split_id_and_data(text: &str) -> Option<(&str, &str)> {
    text.strip_prefix("v1.")?.split_once('.')
}

fn id(master: &MasterKey) -> String {
    HEXLOWER.encode(&derive(master, "dgate key id")[..4])
}

fn derive(master: &MasterKey, purpose: &str) -> [u8; 32] {
    derive_bytes(master, purpose.as_bytes())
}

fn derive_bytes(key: &[u8; 32], data: &[u8]) -> [u8; 32] {
    let key = hmac::Key::new(hmac::HMAC_SHA256, key);
    let mut out = [0; 32];
    out.copy_from_slice(hmac::sign(&key, data).as_ref());
    out
}

fn aead(key: &[u8]) -> Option<LessSafeKey> {
    UnboundKey::new(&AES_256_GCM, key)
        .ok()
        .map(LessSafeKey::new)
}

/// Returns the nonce, the ciphertext and the tag.
fn seal_with(key: &LessSafeKey, aad: &str, plain: &[u8]) -> Vec<u8> {
    // Use the operating system's generator, because seeding aws-lc's can take 50 ms and a new store
    // encrypts its first value during startup.
    let mut nonce = [0; NONCE_LEN];
    getrandom::fill(&mut nonce).expect("the system random number generator is available");
    // Reserve space for the tag, so that reallocation leaves no copy of the plaintext in memory.
    let mut data = Vec::with_capacity(plain.len() + AES_256_GCM.tag_len());
    data.extend_from_slice(plain);
    let unique = Nonce::assume_unique_for_key(nonce);
    key.seal_in_place_append_tag(unique, Aad::from(aad.as_bytes()), &mut data)
        .expect("a value is far below the 64 GiB that AES-GCM takes");
    [&nonce[..], &data].concat()
}

fn open_with(key: &LessSafeKey, aad: &str, data: Vec<u8>) -> Option<Zeroizing<Vec<u8>>> {
    let mut data = Zeroizing::new(data);
    let nonce = Nonce::try_assume_unique_for_key(data.get(..NONCE_LEN)?).ok()?;
    let aad = Aad::from(aad.as_bytes());
    let plain = key.open_in_place(nonce, aad, &mut data[NONCE_LEN..]).ok()?;
    Some(Zeroizing::new(plain.to_vec()))
}

/// An error from loading an encryption key or decrypting a value. Messages never contain keys,
/// passphrases or values.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SealError {
    /// The encryption key is malformed.
    #[error(
        "{place} is not a valid key: expected 32 bytes as 64 hex digits or 44 characters of base64, as `openssl rand \
         -base64 32` creates them"
    )]
    KeyForm {
        /// Where the key came from: the environment variable, or the file and line.
        place: String,
    },
    /// The key file contains no keys.
    #[error("{place} contains no key")]
    NoKey {
        /// The key file's path.
        place: String,
    },
    /// The key file is readable by other users.
    #[error("key file {path} has mode {mode:04o}, so others may read it: `chmod 600 {path}`")]
    Permissions {
        /// The key file's path.
        path: PathBuf,
        /// The key file's Unix permission bits.
        mode: u32,
    },
    /// An I/O operation failed.
    #[error("key file {path}: {source}")]
    Io {
        /// The file or its directory.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The value was encrypted with a missing key.
    #[error(
        "sealed with key {id}, but this gateway has only {known}: add the key to DGATE_SECRET_KEY or the key file, after the \
         current one"
    )]
    UnknownKey {
        /// The id of the missing key.
        id: String,
        /// The ids of the available keys.
        known: String,
    },
    /// The backup is truncated or was changed.
    #[error("the backup is incomplete or damaged, or was created by a later release")]
    Incomplete,
    /// The value is not encrypted, or uses a format from a newer release.
    #[error("not a sealed value in a format that this release supports")]
    NotSealed,
    /// The ciphertext was modified, or moved from another location.
    #[error("the sealed value of {aad} was changed, or was sealed for a different location")]
    Changed {
        /// The location (associated data) that was used for decryption.
        aad: String,
    },
    /// The backup cannot be decrypted.
    #[error("wrong passphrase, or the backup is incomplete or damaged")]
    Passphrase,
}
