//! The master keys that a gateway stores with its resources. They are used to compute keyed digests
//! of sensitive values and to derive signing keys.
//!
//! A new gateway generates one key. Restoring a backup adds the backup's keys, so that the digests
//! in it can still be verified.

use super::{DigestKey, State};
use crate::resource::Spec;
use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use hmac::{Hmac, KeyInit, Mac};
use serde::{Deserialize, Serialize};
use sha2::Sha256;
use std::fmt;
use std::iter::once;
use std::sync::Arc;

/// The maximum number of keys in addition to the current one. The oldest key is dropped first.
const MAX_OTHER_KEYS: usize = 32;

/// A master key for computing digests and deriving other keys.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct StateKey([u8; 32]);

impl StateKey {
    fn mac(&self) -> Hmac<Sha256> {
        <Hmac<Sha256>>::new_from_slice(&self.0).expect("HMAC takes keys of any length")
    }

    /// Returns the hex-encoded HMAC-SHA-256 of a string.
    pub fn digest(&self, text: &str) -> String {
        let mut mac = self.mac();
        mac.update(text.as_bytes());
        HEXLOWER.encode(&mac.finalize().into_bytes())
    }

    /// Derives a secret key for a purpose. Only the last part of `purpose` may contain NUL.
    ///
    /// A [digest](Self::digest) can never reveal a derived key, because the input starts with 0xff,
    /// which is invalid in UTF-8.
    pub fn derive(&self, purpose: &[&[u8]]) -> [u8; 32] {
        let mut mac = self.mac();
        mac.update(&[0xff]);
        for part in purpose {
            mac.update(part);
            mac.update(&[0]);
        }
        mac.finalize().into_bytes().into()
    }
}

/// The current key, and any other keys that stored digests and records may depend on. Only the
/// current key signs and verifies cookies and tokens.
///
/// The ring is serialized as space-separated hex strings.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct KeyRing {
    current: StateKey,
    /// The other keys, newest first.
    others: Arc<[StateKey]>,
}

impl KeyRing {
    pub fn current(&self) -> &StateKey {
        &self.current
    }

    /// All keys, beginning with the current one.
    pub fn all(&self) -> impl Iterator<Item = &StateKey> {
        once(&self.current).chain(self.others.iter())
    }

    /// Returns a resource's [content digest](State::version) under each key.
    pub fn versions<'a>(&'a self, spec: &'a Spec) -> impl Iterator<Item = String> + 'a {
        self.all()
            .map(|key| State::new(DigestKey(key.0)).version(spec))
    }

    /// Returns whether the ring contains keys other than the current one.
    pub fn has_other_keys(&self) -> bool {
        !self.others.is_empty()
    }

    /// Returns a ring that also contains the keys of `added`. The current key is unchanged.
    #[must_use]
    pub fn with(&self, added: &Self) -> Self {
        let is_new = |key: &&StateKey| self.all().all(|known| known != *key);
        let others = added.all().filter(is_new).chain(self.others.iter());
        Self {
            current: self.current,
            others: others.take(MAX_OTHER_KEYS).copied().collect(),
        }
    }
}

impl From<DigestKey> for KeyRing {
    fn from(key: DigestKey) -> Self {
        Self {
            current: StateKey(key.0),
            others: Arc::default(),
        }
    }
}

impl From<KeyRing> for String {
    fn from(ring: KeyRing) -> Self {
        let keys: Vec<_> = ring.all().map(|key| HEXLOWER.encode(&key.0)).collect();
        keys.join(" ")
    }
}

impl TryFrom<String> for KeyRing {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        const INVALID: &str = "not 64 hex digits";
        let mut keys = text.split(' ').map(|digits| {
            let bytes = HEXLOWER_PERMISSIVE.decode(digits.as_bytes());
            let bytes = bytes.map_err(|_| INVALID)?;
            bytes.try_into().map(StateKey).map_err(|_| INVALID)
        });
        let current = keys.next().ok_or(INVALID)??;
        let others = keys.take(MAX_OTHER_KEYS).collect::<Result<_, _>>()?;
        Ok(Self { current, others })
    }
}

impl fmt::Debug for KeyRing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyRing(…)")
    }
}

impl State {
    /// An empty state with these keys.
    pub fn with_keys(keys: KeyRing) -> Self {
        Self {
            keys,
            ..Self::default()
        }
    }

    pub fn keys(&self) -> &KeyRing {
        &self.keys
    }

    /// Replaces the keys. If the current key changes, every resource is reallocated, so the
    /// compiler treats it as changed and derives its keys again.
    pub fn set_keys(&mut self, keys: KeyRing) {
        let is_same = keys.current == self.keys.current;
        self.keys = keys;
        if is_same {
            return;
        }
        for (key, stored) in self.resources.clone().iter() {
            let mut stored = super::Stored::clone(stored);
            stored.canonical = self.canonical(&stored.spec).into();
            self.checkpoints.invalidate_from(key);
            self.resources.insert(key.clone(), Arc::new(stored));
        }
    }
}
