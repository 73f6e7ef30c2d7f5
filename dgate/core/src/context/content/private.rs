//! Keeps a response for one client out of shared caches, such as a CDN.

use super::list_items;
use http::header::CACHE_CONTROL;
use http::{HeaderMap, HeaderValue};

/// Marks the response as `private`, so that only the browser may store it. Directives that apply to
/// browsers are preserved.
pub(crate) fn make_private(headers: &mut HeaderMap) {
    crate::cache_overrides::remove(headers);
    let mut directives = vec![&b"private"[..]];
    directives.extend(list_items(headers, CACHE_CONTROL).filter(|item| {
        let name = item.split(|byte| *byte == b'=').next().unwrap_or_default();
        !(name.eq_ignore_ascii_case(b"public")
            || name.eq_ignore_ascii_case(b"s-maxage")
            || item.eq_ignore_ascii_case(b"private"))
    }));
    if let Ok(value) = HeaderValue::try_from(directives.join(&b", "[..])) {
        // Fails only if the map is full.
        let _ = headers.try_insert(CACHE_CONTROL, value);
    }
}
