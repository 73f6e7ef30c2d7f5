//! Parses `Accept-Encoding` (RFC 9110 §12.5.3), for compression and for precompressed files.

use super::list_items;
use http::HeaderMap;
use http::header::ACCEPT_ENCODING;

/// Iterates over the content codings in a request's `Accept-Encoding` header, each with its weight.
/// A missing weight is 1. An invalid weight is 0, which means "not acceptable".
pub fn accepted_encodings(headers: &HeaderMap) -> impl Iterator<Item = (&[u8], f32)> {
    list_items(headers, ACCEPT_ENCODING).map(|item| {
        let mut parts = item.split(|byte| *byte == b';').map(<[u8]>::trim_ascii);
        let name = parts.next().unwrap_or_default();
        match parts.next() {
            Some(parameter) => (name, weight(parameter).unwrap_or(0.0)),
            None => (name, 1.0),
        }
    })
}

/// Parses a quality parameter such as `q=0.5`.
fn weight(parameter: &[u8]) -> Option<f32> {
    let (name, value) = str::from_utf8(parameter).ok()?.split_once('=')?;
    if !name.trim().eq_ignore_ascii_case("q") {
        return None;
    }
    let weight: f32 = value.trim().parse().ok()?;
    weight.is_finite().then_some(weight)
}
