//! Keeps the shapes of frequently created JSON objects alive, which halves the cost of creating
//! them.
//!
//! A *shape* (hidden class) describes an object's keys. Whenever a property is added, QuickJS looks
//! up the resulting shape or builds it. A shape is freed with its last object, so intermediate
//! shapes are usually rebuilt for every object. This cache prevents that by holding a dummy object
//! for each prefix of a frequent key list. Object literals and spreads with the same keys also
//! benefit.

use super::keys::MAX_KEY_BYTES;
use super::raw::light::{AtomRef, OwnedJsValue};
use rquickjs::{Ctx, JsLifetime, Result, Value};
use std::cell::RefCell;

/// Number of buckets.
const TABLE_SIZE: usize = 16;

/// Maximum number of keys per shape. Together with [`TABLE_SIZE`], this limits the cache to about
/// 100 KiB.
const MAX_KEYS: usize = 16;

/// The score at which a key list is cached. Its dummy objects cost at most half as much as creating
/// this many real objects.
const FREQUENT: u8 = 16;

/// A hash of an object's keys, in order. A collision only causes a cache miss.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct KeyList {
    hash: u32,
    count: usize,
}

impl KeyList {
    #[inline]
    pub(crate) fn push(&mut self, key: AtomRef<'_, '_>) {
        // The multiplication spreads small IDs into the high bits.
        self.hash = (self.hash ^ key.id()).wrapping_mul(0x9e37_79b1);
        self.count += 1;
    }

    fn bucket(self) -> usize {
        (self.hash >> 24) as usize % TABLE_SIZE
    }
}

#[derive(Default, JsLifetime)]
struct Bucket<'js> {
    keys: KeyList,
    /// Incremented on each hit and decremented on each collision. At 0, another key list can take
    /// the bucket.
    score: u8,
    /// One dummy object per prefix of the key list, or `None` until the list is frequent. Modules
    /// cannot access these objects, and QuickJS copies a shared shape before modifying it, so their
    /// shapes never change.
    dummies: Option<Vec<Value<'js>>>,
}

/// An engine's shape cache.
#[derive(Default, JsLifetime)]
pub(crate) struct ShapeCache<'js>(RefCell<Vec<Bucket<'js>>>);

impl<'js> ShapeCache<'js> {
    /// Records an object with these keys. It must not be a `Proxy`, because no JavaScript may run
    /// here.
    pub(crate) fn count(
        &self,
        ctx: &Ctx<'js>,
        keys: KeyList,
        object: &OwnedJsValue<'_, 'js>,
    ) -> Result<()> {
        if !(1..=MAX_KEYS).contains(&keys.count) {
            return Ok(());
        }
        let mut table = self.0.borrow_mut();
        if table.is_empty() {
            table.resize_with(TABLE_SIZE, Bucket::default);
        }
        let bucket = &mut table[keys.bucket()];
        if bucket.keys != keys {
            if bucket.score > 0 {
                bucket.score -= 1;
                return Ok(());
            }
            bucket.keys = keys;
            bucket.dummies = None;
        }
        if bucket.score < FREQUENT {
            bucket.score += 1;
        } else if bucket.dummies.is_none() {
            bucket.dummies = Some(create_dummies(ctx, object)?);
        }
        Ok(())
    }
}

/// Creates a dummy object for each prefix of the object's keys, including the empty prefix. Stops
/// at the first overlong key.
#[cold]
fn create_dummies<'js>(ctx: &Ctx<'js>, object: &OwnedJsValue<'_, 'js>) -> Result<Vec<Value<'js>>> {
    let mut keys = Vec::new();
    let mut dummies = Vec::new();
    let mut dummy = OwnedJsValue::object(ctx)?;
    for next in object.keys()?.iter().take(MAX_KEYS) {
        if next.to_string(ctx)?.with_bytes(<[u8]>::len)? > MAX_KEY_BYTES {
            break;
        }
        keys.push(next.to_owned(ctx));
        dummies.push(dummy.into_value());
        dummy = OwnedJsValue::object(ctx)?;
        for key in &keys {
            dummy.define(key.borrowed(), OwnedJsValue::null(ctx))?;
        }
    }
    dummies.push(dummy.into_value());
    Ok(dummies)
}
