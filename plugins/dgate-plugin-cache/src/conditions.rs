//! Evaluates conditional and range requests against a stored response (RFC 9111 §4.3.2, RFC 9110
//! §14).

use crate::directives::{date, number, split_list};
use bytes::Bytes;
use dgate_core::content::cut_to_range;
use http::{HeaderMap, HeaderName, StatusCode, header};

/// Conditional and range headers, which can result in less than a full response.
pub(crate) const PARTIAL_HEADERS: [HeaderName; 4] = [
    header::IF_NONE_MATCH,
    header::IF_MODIFIED_SINCE,
    header::RANGE,
    header::IF_RANGE,
];

pub(crate) fn is_partial(request: &HeaderMap) -> bool {
    request.keys().any(|name| PARTIAL_HEADERS.contains(name))
}

/// The weak comparison of RFC 9110 §8.8.3.2.
pub(crate) fn etags_match(a: &[u8], b: &[u8]) -> bool {
    a.strip_prefix(b"W/").unwrap_or(a) == b.strip_prefix(b"W/").unwrap_or(b)
}

fn is_unchanged(request: &HeaderMap, stored: &HeaderMap) -> bool {
    if request.contains_key(header::IF_NONE_MATCH) {
        let mut tags = request
            .get_all(header::IF_NONE_MATCH)
            .iter()
            .flat_map(|line| split_list(line.as_bytes()));
        return tags.any(|tag| {
            tag == b"*"
                || stored
                    .get(header::ETAG)
                    .is_some_and(|etag| etags_match(tag, etag.as_bytes()))
        });
    }
    let Some(since) = date(request, header::IF_MODIFIED_SINCE) else {
        return false;
    };
    let modified = date(stored, header::LAST_MODIFIED).or_else(|| date(stored, header::DATE));
    modified.is_some_and(|modified| modified <= since)
}

/// Applies the request's preconditions and range to a full response.
pub(crate) fn apply(
    request: &HeaderMap,
    is_head: bool,
    status: &mut StatusCode,
    headers: &mut HeaderMap,
    body: &mut Bytes,
) {
    if status.is_success() && is_unchanged(request, headers) {
        *status = StatusCode::NOT_MODIFIED;
        *body = Bytes::new();
        for name in [
            header::CONTENT_LENGTH,
            header::CONTENT_ENCODING,
            header::CONTENT_LANGUAGE,
        ] {
            headers.remove(name);
        }
        return;
    }
    if *status != StatusCode::OK || is_head {
        return;
    }
    cut_to_range(request, status, headers, body);
}

/// Returns the complete length from the `Content-Range` of a 206 response.
pub(crate) fn complete_length(headers: &HeaderMap) -> Option<u64> {
    let content_range = headers.get(header::CONTENT_RANGE)?.to_str().ok()?;
    let (_, length) = content_range.rsplit_once('/')?;
    number(length.as_bytes())
}
