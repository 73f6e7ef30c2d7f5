//! Adjusts validators and other representation headers when a plugin transforms a response body.

use http::{HeaderMap, HeaderValue, header};

/// Removes or updates the headers that become invalid when a body is transformed.
///
/// Set `empty` for a message without a body, such as a HEAD or 304 response, whose headers describe
/// a body that would have been transformed.
pub fn invalidate_body_headers(headers: &mut HeaderMap, empty: bool) {
    if empty {
        let is_zero = |length: &HeaderValue| length == "0";
        if !headers.get(header::CONTENT_LENGTH).is_some_and(is_zero) {
            headers.remove(header::CONTENT_LENGTH);
        }
    }
    headers.remove(header::ACCEPT_RANGES);
    remove_digests(headers);
    // A strong validator identifies exact bytes (RFC 9110 §8.8.1), which have changed. A weak one
    // is still correct.
    if let Some(tag) = headers.get(header::ETAG)
        && tag.as_bytes().starts_with(b"\"")
        && let Ok(weak) = HeaderValue::from_bytes(&[b"W/", tag.as_bytes()].concat())
    {
        headers.insert(header::ETAG, weak);
    }
}

pub(crate) fn remove_digests(headers: &mut HeaderMap) {
    for digest in ["content-md5", "digest", "content-digest", "repr-digest"] {
        headers.remove(digest);
    }
}
