//! Caches the mapping between JSON object keys and QuickJS atoms (interned strings), because the
//! same keys repeat across array items and requests.
//!
//! The cache is direct-mapped: a new key overwrites its bucket, which keeps misses cheap.

use super::raw::light::{AtomRef, OwnedAtom};
use rquickjs::{Ctx, JsLifetime, Result};
use std::cell::RefCell;

/// Number of buckets.
const TABLE_SIZE: usize = 128;

/// Maximum length of a cached key.
pub(super) const MAX_KEY_BYTES: usize = 39;

#[derive(JsLifetime)]
struct Key<'js> {
    atom: OwnedAtom<'js>,
    length: u8,
    bytes: [u8; MAX_KEY_BYTES],
}

impl Key<'_> {
    fn text(&self) -> &[u8] {
        &self.bytes[..usize::from(self.length)]
    }
}

/// A key cache. The parser looks keys up by string and the serializer by atom, so each has its own
/// instance.
#[derive(Default, JsLifetime)]
pub(crate) struct KeyCache<'js>(RefCell<Vec<Option<Key<'js>>>>);

impl<'js> KeyCache<'js> {
    /// Returns the atom for a key, creating and caching it on a miss.
    #[inline]
    pub(crate) fn atom(&self, ctx: &Ctx<'js>, text: &str) -> Result<OwnedAtom<'js>> {
        let bucket = bucket_for_key(text.as_bytes());
        if let Some(Some(key)) = self.0.borrow().get(bucket)
            && key.text() == text.as_bytes()
        {
            return Ok(key.atom.borrowed().to_owned(ctx));
        }
        let atom = OwnedAtom::new(ctx, text)?;
        self.store(ctx, bucket, atom.borrowed(), text.as_bytes());
        Ok(atom)
    }

    /// Appends the atom's cached JSON to `out`. Returns false on a miss.
    #[inline]
    pub(crate) fn write(&self, atom: AtomRef<'_, 'js>, out: &mut Vec<u8>) -> bool {
        match self.0.borrow().get(bucket_for_atom(atom)) {
            Some(Some(key)) if key.atom.borrowed().id() == atom.id() => {
                out.extend_from_slice(key.text());
                true
            }
            _ => false,
        }
    }

    /// Caches an atom's JSON for [`Self::write`].
    pub(crate) fn remember(&self, ctx: &Ctx<'js>, atom: AtomRef<'_, 'js>, text: &[u8]) {
        self.store(ctx, bucket_for_atom(atom), atom, text);
    }

    fn store(&self, ctx: &Ctx<'js>, bucket: usize, atom: AtomRef<'_, 'js>, text: &[u8]) {
        let mut bytes = [0; MAX_KEY_BYTES];
        let Some(start) = bytes.get_mut(..text.len()) else {
            return;
        };
        start.copy_from_slice(text);
        let mut keys = self.0.borrow_mut();
        keys.resize_with(TABLE_SIZE, || None);
        keys[bucket] = Some(Key {
            atom: atom.to_owned(ctx),
            length: text.len() as u8,
            bytes,
        });
    }
}

/// Uses a simple hash, because collisions only cause misses.
fn bucket_for_key(text: &[u8]) -> usize {
    text.iter()
        .take(MAX_KEY_BYTES)
        .fold(0, |hash: usize, byte: &u8| {
            hash.wrapping_mul(31).wrapping_add(usize::from(*byte))
        })
        % TABLE_SIZE
}

fn bucket_for_atom(atom: AtomRef<'_, '_>) -> usize {
    atom.id() as usize % TABLE_SIZE
}
