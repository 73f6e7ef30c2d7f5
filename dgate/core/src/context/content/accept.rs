//! Parses the weighted lists of `Accept` and `Accept-Encoding` (RFC 9110 §12.4.2).

use http::header::ACCEPT_ENCODING;
use http::{HeaderMap, HeaderValue};

/// Iterates over the content codings in a request's `Accept-Encoding` header, like
/// [`weighted_items`].
pub fn accepted_encodings(headers: &HeaderMap) -> impl Iterator<Item = (&[u8], f32)> {
    let lines = headers.get_all(ACCEPT_ENCODING).into_iter();
    lines.flat_map(weighted_items)
}

/// Iterates over the names in one value of a header such as `Accept`, each with its weight.
/// A missing weight is 1. An invalid weight is 0, which means "not acceptable".
///
/// ```
/// use dgate_core::content::weighted_items;
/// let accept = "text/html; level=1; q=0.5, */*".parse().unwrap();
/// assert!(weighted_items(&accept).eq([(&b"text/html"[..], 0.5), (&b"*/*"[..], 1.0)]));
/// ```
pub fn weighted_items(list: &HeaderValue) -> impl Iterator<Item = (&[u8], f32)> {
    let items = list.as_bytes().split(|byte| *byte == b',');
    items.filter_map(|item| {
        let mut parts = item.split(|byte| *byte == b';').map(<[u8]>::trim_ascii);
        let name = parts.next().filter(|name| !name.is_empty())?;
        Some((name, parts.find_map(weight).unwrap_or(1.0)))
    })
}

/// Parses a parameter such as `q=0.5`. Returns `None` for a parameter with another name.
fn weight(parameter: &[u8]) -> Option<f32> {
    let (name, value) = str::from_utf8(parameter).ok()?.split_once('=')?;
    if !name.trim().eq_ignore_ascii_case("q") {
        return None;
    }
    let weight = value.trim().parse::<f32>().ok();
    Some(weight.filter(|weight| weight.is_finite()).unwrap_or(0.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_weight_among_other_parameters() {
        let list = HeaderValue::from_static("a, ,b;Q=0.5 , c; v=1; q = 0.25,d;v=1,e;q=x,f;q=NaN");
        let (names, weights): (Vec<_>, Vec<_>) = weighted_items(&list).unzip();
        assert_eq!(names.concat(), b"abcdef");
        assert_eq!(weights, [1.0, 0.5, 0.25, 1.0, 0.0, 0.0]);
    }
}
