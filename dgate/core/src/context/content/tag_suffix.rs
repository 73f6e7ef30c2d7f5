//! `ETag` suffixes for transformed bodies, as in `"v1~dg0123456789abcdef"`.
//!
//! The upstream cannot revalidate a transformed body, because the transformation itself may have
//! changed. It does not recognise a suffixed ETag, so it sends the full response. The gateway then
//! responds with 304 if the new suffixed ETag matches the client's.

use http::header::{Entry, HeaderMap, HeaderValue, IF_MATCH};

/// The marker that starts a suffix. It is followed by 16 hex digits.
const SUFFIX_MARKER: &str = "~dg";

/// Returns the ETag with a suffix containing `hash`, which identifies the transformation.
pub fn append(tag: &HeaderValue, hash: u64) -> Option<HeaderValue> {
    let tag = tag.as_bytes();
    let (start, quote) = tag.split_at(tag.len() - usize::from(tag.ends_with(b"\"")));
    let suffix = format!("{SUFFIX_MARKER}{hash:016x}");
    HeaderValue::from_bytes(&[start, suffix.as_bytes(), quote].concat()).ok()
}

/// Returns whether an ETag contains a suffix added by DGate.
pub fn has_suffix(tag: &HeaderValue) -> bool {
    tag.to_str().is_ok_and(|tag| tag.contains(SUFFIX_MARKER))
}

/// Returns whether the `If-None-Match` value `if_none_match` contains the ETag, using weak
/// comparison.
pub fn if_none_match_contains(if_none_match: &HeaderValue, tag: &HeaderValue) -> bool {
    fn opaque(tag: &[u8]) -> &[u8] {
        tag.strip_prefix(b"W/").unwrap_or(tag)
    }
    let mut if_none_match = if_none_match.as_bytes().split(|b| *b == b',');
    if_none_match.any(|candidate| opaque(candidate.trim_ascii()) == opaque(tag.as_bytes()))
}

/// Removes the suffixes from `If-Match`, so that the upstream recognises its tag in a conditional
/// write.
pub fn restore_if_match(headers: &mut HeaderMap) {
    let Entry::Occupied(mut lines) = headers.entry(IF_MATCH) else {
        return;
    };
    for line in lines.iter_mut() {
        if let Some(original) = without_suffixes(line) {
            *line = original;
        }
    }
}

fn without_suffixes(tags: &HeaderValue) -> Option<HeaderValue> {
    let mut parts = tags.to_str().ok()?.split(SUFFIX_MARKER);
    let mut original = parts.next()?.to_owned();
    for part in parts {
        match part.split_at_checked(16) {
            Some((hash, rest)) if hash.bytes().all(|b| b.is_ascii_hexdigit()) => {
                original.push_str(rest)
            }
            _ => original.extend([SUFFIX_MARKER, part]),
        }
    }
    HeaderValue::try_from(original).ok()
}
