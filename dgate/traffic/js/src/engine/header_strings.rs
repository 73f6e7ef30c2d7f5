//! Caches the conversion of JavaScript strings to header names and values. Modules use the same
//! literals for every request, and each conversion would validate, copy and allocate.
//!
//! Entries are keyed by the string's address. The cache holds a reference to the string, so QuickJS
//! cannot mutate it or reuse the address.

use super::raw;
use http::{HeaderName, HeaderValue};
use rquickjs::{JsLifetime, Value};
use std::cell::{Cell, RefCell};

/// Number of buckets in the direct-mapped cache.
const TABLE_SIZE: usize = 128;

/// Maximum length of a cached string.
const MAX_BYTES: usize = 256;

/// Number of collisions that an unused entry survives, so that computed strings rarely evict a
/// literal or incur the cost of insertion.
const MAX_MISSES: u8 = 8;

enum Converted {
    Name(HeaderName),
    Value(HeaderValue),
}

#[derive(JsLifetime)]
struct Entry<'js> {
    string: Value<'js>,
    converted: Converted,
    misses: Cell<u8>,
}

/// An engine's header string cache, allocated on first use.
#[derive(Default, JsLifetime)]
pub(crate) struct HeaderStringCache<'js>(RefCell<Vec<Option<Box<Entry<'js>>>>>);

impl<'js> HeaderStringCache<'js> {
    /// Returns the cached header name for a string.
    #[inline]
    pub(crate) fn name(&self, string: &Value<'js>) -> Option<HeaderName> {
        self.find(string, |converted| match converted {
            Converted::Name(name) => Some(name.clone()),
            Converted::Value(_) => None,
        })
    }

    /// Returns the cached header value for a string.
    #[inline]
    pub(crate) fn value(&self, string: &Value<'js>) -> Option<HeaderValue> {
        self.find(string, |converted| match converted {
            Converted::Name(_) => None,
            Converted::Value(value) => Some(value.clone()),
        })
    }

    /// Caches a header name after a miss, unless its bucket is in active use.
    pub(crate) fn offer_name(&self, string: &rquickjs::String<'js>, name: &HeaderName) {
        if name.as_str().len() <= MAX_BYTES {
            self.offer(string, || Converted::Name(name.clone()));
        }
    }

    /// Caches a header value after a miss, unless its bucket is in active use.
    pub(crate) fn offer_value(&self, string: &rquickjs::String<'js>, value: &HeaderValue) {
        if value.len() <= MAX_BYTES {
            self.offer(string, || Converted::Value(value.clone()));
        }
    }

    #[inline]
    fn find<T>(
        &self,
        string: &Value<'js>,
        read: impl FnOnce(&Converted) -> Option<T>,
    ) -> Option<T> {
        let table = self.0.borrow();
        let entry = table.get(bucket_index(string)?)?.as_ref()?;
        if entry.string != *string {
            return None;
        }
        entry.misses.set(0);
        read(&entry.converted)
    }

    fn offer(&self, string: &Value<'js>, converted: impl FnOnce() -> Converted) {
        let Some(bucket) = bucket_index(string) else {
            return;
        };
        let mut table = self.0.borrow_mut();
        if table.is_empty() {
            table.resize_with(TABLE_SIZE, || None);
        }
        if let Some(entry) = &table[bucket]
            && entry.misses.get() < MAX_MISSES
        {
            entry.misses.set(entry.misses.get() + 1);
            return;
        }
        table[bucket] = Some(Box::new(Entry {
            string: string.clone(),
            converted: converted(),
            misses: Cell::new(0),
        }));
    }
}

/// Returns a string's bucket, or `None` for other values.
#[inline]
fn bucket_index(value: &Value<'_>) -> Option<usize> {
    // Discard the low bits, because every string occupies more than 16 bytes.
    Some(raw::address_of_string(value)? / 16 % TABLE_SIZE)
}
