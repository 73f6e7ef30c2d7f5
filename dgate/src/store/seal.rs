//! Encryption at rest. [`Sealer`] encrypts the sensitive fields of resources before they reach a
//! [`Store`](super::Store), with AES-256-GCM and a random nonce per value. Only the key of this
//! gateway decrypts them.
//!
//! The master key comes from `DGATE_SECRET_KEY`, or from a file created on first startup. If there
//! are several keys, the first is used for encryption and any can be used for decryption. To rotate
//! keys, add a new first key ([`Sealer::rotate_file`]), restart, rewrite every value for which
//! [`Sealer::needs_reseal`] is true, and remove the old key ([`Sealer::retire_file`]).
//!
//! ```
//! use dgate::store::Sealer;
//!
//! let sealer = Sealer::random();
//! let text = sealer.seal("secret/default/token", b"s3cr3t");
//! assert!(text.starts_with("v1.") && !text.contains("s3cr3t"));
//! assert_eq!(sealer.open("secret/default/token", &text)?[..], b"s3cr3t"[..]);
//! // The ciphertext is bound to its storage key.
//! assert!(sealer.open("secret/other/token", &text).is_err());
//! # Ok::<(), dgate::store::SealError>(())
//! ```

pub use dgate_store::seal::{
    KEY_FILE, SealError, Sealer, digest, is_backup, open_with_passphrase, seal_with_passphrase,
};
