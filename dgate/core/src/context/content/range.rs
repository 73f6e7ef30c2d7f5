//! Applies a request's `Range` header to an in-memory body (RFC 9110 §14), for cached responses and
//! assets.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use std::ops::Range;

/// Applies a GET request's `Range` header to a 200 response, turning it into a 206 or 416. Does
/// nothing unless the request asks for a single range and any `If-Range` condition matches.
pub fn cut_to_range(
    request: &HeaderMap,
    status: &mut StatusCode,
    headers: &mut HeaderMap,
    body: &mut Bytes,
) {
    let length = body.len();
    let Some(range) = requested_range(request, headers, length) else {
        return;
    };
    let text = if range.is_empty() {
        *status = StatusCode::RANGE_NOT_SATISFIABLE;
        *body = Bytes::new();
        // Downstream caches must not store the 416 using the full response's caching headers.
        headers.clear();
        format!("bytes */{length}")
    } else {
        *status = StatusCode::PARTIAL_CONTENT;
        *body = body.slice(range.clone());
        headers.remove("content-digest");
        format!("bytes {}-{}/{length}", range.start, range.end - 1)
    };
    headers.insert(header::CONTENT_LENGTH, body.len().into());
    headers.extend(HeaderValue::try_from(text).map(|value| (header::CONTENT_RANGE, value)));
}

/// Returns the requested byte range, which is empty if it is unsatisfiable. Returns `None` if the
/// whole body should be sent, including for multi-range requests.
fn requested_range(
    request: &HeaderMap,
    response: &HeaderMap,
    length: usize,
) -> Option<Range<usize>> {
    let (unit, text) = request.get(header::RANGE)?.to_str().ok()?.split_once('=')?;
    let matches_response = |validator: &HeaderValue| {
        !validator.as_bytes().starts_with(b"W/")
            && [header::ETAG, header::LAST_MODIFIED]
                .iter()
                .any(|name| response.get(name) == Some(validator))
    };
    if !unit.eq_ignore_ascii_case("bytes")
        || length == 0
        || !request.get(header::IF_RANGE).is_none_or(matches_response)
    {
        return None;
    }
    match text.trim().split_once('-')? {
        ("", count) => Some(length.saturating_sub(position(count)?)..length),
        (first, "") => Some(position(first)?..length),
        (first, last) => {
            let first = position(first)?;
            let last = position(last)?;
            if first > last {
                return None;
            }
            Some(first..last.saturating_add(1).min(length))
        }
    }
}

/// Parses a decimal byte position, saturating at `usize::MAX`.
fn position(text: &str) -> Option<usize> {
    if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    Some(text.parse().unwrap_or(usize::MAX))
}
