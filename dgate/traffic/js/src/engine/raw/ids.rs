//! A fast hash map keyed by invocation or operation ID.
//!
//! The gateway generates these IDs, so the hasher needs no HashDoS resistance. The default hasher
//! is several times slower, and a `BTreeMap` shifts its entries whenever the oldest one is removed.

use rquickjs::JsLifetime;
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::ops::{Deref, DerefMut};

/// A map with a larger capacity releases its memory when it becomes empty.
const MAX_IDLE_CAPACITY: usize = 256;

type Table<T> = HashMap<u64, T, BuildHasherDefault<IdHasher>>;

/// An unordered map from IDs to values.
pub(crate) struct IdMap<T>(Table<T>);

// SAFETY: only the values have a lifetime.
unsafe impl<'js, T: JsLifetime<'js>> JsLifetime<'js> for IdMap<T> {
    type Changed<'to> = IdMap<T::Changed<'to>>;
}

impl<T> IdMap<T> {
    #[inline]
    pub(crate) fn remove(&mut self, id: &u64) -> Option<T> {
        if self.0.is_empty() {
            return None;
        }
        let removed = self.0.remove(id);
        if self.0.is_empty() && self.0.capacity() > MAX_IDLE_CAPACITY {
            self.0.shrink_to_fit();
        }
        removed
    }
}

impl<T> Default for IdMap<T> {
    fn default() -> Self {
        Self(Table::default())
    }
}

impl<T> Deref for IdMap<T> {
    type Target = Table<T>;

    fn deref(&self) -> &Table<T> {
        &self.0
    }
}

impl<T> DerefMut for IdMap<T> {
    fn deref_mut(&mut self) -> &mut Table<T> {
        &mut self.0
    }
}

/// Multiplies by an odd number, so that neighbouring ids differ in their low and their high bits.
#[derive(Default)]
pub(crate) struct IdHasher(u64);

impl Hasher for IdHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64(u64::from(*byte));
        }
    }

    #[inline]
    fn write_u64(&mut self, id: u64) {
        self.0 = (self.0 ^ id).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }
}
