//! Marks the ETags that compression weakens, and restores them in conditional requests.
//!
//! The upstream's `"1"` becomes `W/"1~compressed"`, and `If-Match` needs the strong tag again. Some
//! upstreams, such as OData and FHIR servers, expect their own weak tags there. Only the marker
//! distinguishes the two, on any node and after a restart.

use http::header::{ETAG, Entry, IF_MATCH};
use http::{HeaderMap, HeaderName, HeaderValue};

const MARKER: &[u8] = b"~compressed";

/// Appends the marker to a strong `ETag`, which the caller then weakens.
pub fn mark(headers: &mut HeaderMap) {
    if let Some(tag) = headers.get(ETAG)
        && let [b'"', opaque @ .., b'"'] = tag.as_bytes()
        && let Ok(marked) = HeaderValue::from_bytes(&[&b"\""[..], opaque, MARKER, b"\""].concat())
    {
        headers.insert(ETAG, marked);
    }
}

/// Removes the markers from a list of ETags. In `If-Match`, which weak tags never satisfy (RFC 9110
/// §13.1.1), those tags also become strong again.
pub fn restore(headers: &mut HeaderMap, name: HeaderName) {
    let needs_strong_tags = name == IF_MATCH;
    let Entry::Occupied(mut lines) = headers.entry(name) else {
        return;
    };
    for line in lines.iter_mut() {
        // After splitting at quotes, odd parts are ETag contents. The part before each of them ends
        // with its `W/` prefix.
        let mut parts: Vec<&[u8]> = line.as_bytes().split(|byte| *byte == b'"').collect();
        for [prefix, opaque] in parts.as_chunks_mut::<2>().0 {
            let Some(original) = opaque.strip_suffix(MARKER) else {
                continue;
            };
            *opaque = original;
            if needs_strong_tags && let Some(separator) = prefix.strip_suffix(b"W/") {
                *prefix = separator;
            }
        }
        let restored = parts.join(&b'"');
        if let Ok(restored) = HeaderValue::from_bytes(&restored) {
            *line = restored;
        }
    }
}
