//! Updates a response's validators (RFC 9110 §8.8) after a module has changed its body.
//!
//! The module or its data may change while the upstream response stays the same, so a hash of the
//! new body is appended to a copied `ETag` as a [suffix](tag_suffix).

use super::framing::set_header;
use dgate_core::content::tag_suffix;
use http::header::{ACCEPT_RANGES, ETAG, HeaderMap, HeaderValue, LAST_MODIFIED};
use std::hash::{DefaultHasher, Hasher};

pub(crate) use tag_suffix::{if_none_match_contains, restore_if_match};

/// `ETag` and `Last-Modified` of a response that a module has received.
#[derive(Clone, Default)]
pub(super) struct Validators([Option<HeaderValue>; 2]);

impl Validators {
    pub(super) fn from_headers(headers: &HeaderMap) -> Self {
        let mut tag = None;
        let mut date = None;
        // Responses have few headers, so one pass costs less than two lookups.
        for name in headers.keys() {
            match *name {
                ETAG => tag = headers.get(name).cloned(),
                LAST_MODIFIED => date = headers.get(name).cloned(),
                _ => {}
            }
        }
        Self([tag, date])
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.iter().all(Option::is_none)
    }

    /// Updates any of these validators that were copied to a response with a new body. `body` is
    /// `None` for a stream. Returns whether the `ETag` was replaced.
    pub(super) fn renew(&self, headers: &mut HeaderMap, body: Option<&[u8]>) -> bool {
        let [tag, date] = &self.0;
        if date.is_some() && headers.get(LAST_MODIFIED) == date.as_ref() {
            headers.remove(LAST_MODIFIED);
            headers.remove(ACCEPT_RANGES);
        }
        let Some(tag) = tag.as_ref().filter(|tag| headers.get(ETAG) == Some(*tag)) else {
            return false;
        };
        headers.remove(ACCEPT_RANGES);
        let hash = match body {
            Some(body) => {
                let mut hasher = DefaultHasher::new();
                hasher.write(body);
                hasher.finish()
            }
            None => fastrand::u64(..),
        };
        if let Some(tag) = tag_suffix::append(tag, hash) {
            set_header(headers, ETAG, tag);
        }
        true
    }
}
