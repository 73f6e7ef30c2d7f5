//! The validators (RFC 9110 §8.8) of a response whose body a module has changed.
//!
//! The upstream cannot tell whether such a response is still current: the module, or the data that it uses, may have
//! changed. A copied `ETag` therefore gets a hash of the new body as a suffix. The upstream does not know this tag and
//! sends the whole response, the module runs, and the gateway responds with 304 if the result is the same.

use super::framing::set_header;
use http::header::{ACCEPT_RANGES, ETAG, HeaderMap, HeaderValue, IF_MATCH, LAST_MODIFIED};
use std::hash::{DefaultHasher, Hasher};

/// The start of the suffix. 16 hex digits follow.
const SUFFIX: &str = "~dg";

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

    /// Replaces copies of these validators for a new body, which is `None` for a stream. Returns whether the response
    /// has got a new `ETag`.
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
        let tag = tag.as_bytes();
        let (start, quote) = tag.split_at(tag.len() - usize::from(tag.ends_with(b"\"")));
        let suffix = format!("{SUFFIX}{hash:016x}");
        if let Ok(tag) = HeaderValue::from_bytes(&[start, suffix.as_bytes(), quote].concat()) {
            set_header(headers, ETAG, tag);
        }
        true
    }
}

/// Whether `If-None-Match` lists a tag, by weak comparison.
pub(super) fn lists(known: &HeaderValue, tag: &HeaderValue) -> bool {
    fn opaque(tag: &[u8]) -> &[u8] {
        tag.strip_prefix(b"W/").unwrap_or(tag)
    }
    let mut known = known.as_bytes().split(|b| *b == b',');
    known.any(|one| opaque(one.trim_ascii()) == opaque(tag.as_bytes()))
}

/// Removes the suffixes from `If-Match`, so that the upstream recognises its tag in a conditional write.
pub(crate) fn restore_if_match(headers: &mut HeaderMap) {
    let Some(value) = headers.get_mut(IF_MATCH) else {
        return;
    };
    let Ok(text) = value.to_str() else { return };
    let mut parts = text.split(SUFFIX);
    let mut original = parts.next().unwrap_or("").to_owned();
    for part in parts {
        match part.split_at_checked(16) {
            Some((hash, rest)) if hash.bytes().all(|b| b.is_ascii_hexdigit()) => {
                original.push_str(rest)
            }
            _ => original.extend([SUFFIX, part]),
        }
    }
    if let Ok(original) = HeaderValue::try_from(original) {
        *value = original;
    }
}
