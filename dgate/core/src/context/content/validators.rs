//! Adjusts validators and other representation headers when a plugin transforms a response body.

use http::{HeaderMap, HeaderValue, header};

/// Restores the upstream's original ETags in `If-Match` by removing the `W/` prefix that
/// [`invalidate_body_headers`] added. Weak ETags never satisfy this condition (RFC 9110 §13.1.1).
pub fn restore_if_match(headers: &mut HeaderMap) {
    let header::Entry::Occupied(mut tags) = headers.entry(header::IF_MATCH) else {
        return;
    };
    for tags in tags.iter_mut() {
        // After splitting at quotes, odd parts are ETag contents and must not change. Even parts
        // precede an ETag and hold its `W/` prefix.
        let parts = tags.as_bytes().split(|byte| *byte == b'"').enumerate();
        let parts = parts.map(|(at, part)| match at % 2 {
            0 => part.strip_suffix(b"W/").unwrap_or(part),
            _ => part,
        });
        if let Ok(strong) = HeaderValue::from_bytes(&parts.collect::<Vec<_>>().join(&b'"')) {
            *tags = strong;
        }
    }
}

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
