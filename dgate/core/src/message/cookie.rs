//! Reads the `Cookie` headers of a request (RFC 6265 §4.2). Placeholders, the load balancer and
//! plugins all use it.
//!
//! Names and values are returned verbatim: nothing is decoded, and quotes remain part of the value.

use http::header::COOKIE;
use http::{HeaderMap, HeaderValue};

/// One `name=value` pair from a `Cookie` header.
#[non_exhaustive]
#[derive(Debug, Clone, Copy)]
pub struct Cookie<'a> {
    /// The whole cookie, without the white space around it.
    pub raw: &'a [u8],
    /// The text before the first `=`. Browsers send no white space before that sign, so it counts
    /// as part of the name.
    pub name: &'a [u8],
    /// The cookie's value, or `None` if the cookie contains no `=`.
    pub value: Option<&'a [u8]>,
}

impl<'a> Cookie<'a> {
    fn parse(raw: &'a [u8]) -> Self {
        let mut parts = raw.splitn(2, |byte| *byte == b'=');
        let name = parts.next().unwrap_or_default();
        let value = parts.next();
        Self { raw, name, value }
    }
}

/// Iterates over the cookies in one `Cookie` header value.
pub fn in_line(line: &HeaderValue) -> impl Iterator<Item = Cookie<'_>> {
    let bytes = line.as_bytes();
    // Session cookies can be several kilobytes long, and `memchr` scans them much faster than
    // `split`.
    let ends = memchr::memchr_iter(b';', bytes).chain([bytes.len()]);
    let mut start = 0;
    ends.filter_map(move |end| {
        let raw = bytes[start..end].trim_ascii();
        start = end + 1;
        if raw.is_empty() {
            return None;
        }
        Some(Cookie::parse(raw))
    })
}

/// Iterates over the cookies in all of a request's `Cookie` headers. HTTP/2 clients may send
/// several.
pub fn in_headers(headers: &HeaderMap) -> impl Iterator<Item = Cookie<'_>> {
    headers.get_all(COOKIE).iter().flat_map(in_line)
}

/// The value of the first cookie with this name in these headers.
pub fn first_value<'a>(
    lines: impl IntoIterator<Item = &'a HeaderValue>,
    name: &str,
) -> Option<&'a [u8]> {
    lines
        .into_iter()
        .flat_map(in_line)
        .filter(|cookie| cookie.name == name.as_bytes())
        .find_map(|cookie| cookie.value)
}

/// Joins cookies into one header. Returns `None` if there are none.
pub fn join<'a>(cookies: impl Iterator<Item = Cookie<'a>>) -> Option<HeaderValue> {
    let mut line = Vec::new();
    for cookie in cookies {
        if !line.is_empty() {
            line.extend_from_slice(b"; ");
        }
        line.extend_from_slice(cookie.raw);
    }
    if line.is_empty() {
        return None;
    }
    HeaderValue::try_from(line).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_first_value_in_several_headers() {
        let lines = ["id; ids=0", " id=\"a=b\" ;id=2"].map(HeaderValue::from_static);
        assert_eq!(first_value(&lines, "id").unwrap(), b"\"a=b\"");
        assert_eq!(first_value(&lines, "ID"), None);
    }

    #[test]
    fn joining_leaves_out_empty_cookies() {
        let line = HeaderValue::from_static("a=1;; flag ;b=;");
        assert_eq!(join(in_line(&line)).unwrap(), "a=1; flag; b=");
        assert_eq!(join(in_line(&HeaderValue::from_static(" ; "))), None);
    }
}
