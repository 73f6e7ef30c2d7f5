//! Converts `httparse` headers to `http` names and values, for both the listeners and the upstream
//! client.
//!
//! The values are not validated a second time. A value can outlive its message, for example in the
//! HPACK table of an idle HTTP/2 connection, and a slice keeps its whole allocation alive. Values
//! therefore share only small allocations.

use bytes::Bytes;
use http::header::{self, InvalidHeaderName, InvalidHeaderValue};
use http::{HeaderName, HeaderValue};
use std::borrow::Cow;

/// The largest allocation that header values share. An HPACK table can contain values from about
/// 100 messages.
const MAX_SHARED_BYTES: usize = 512;

/// The raw bytes of a message head that `httparse` has validated.
pub struct HeadText<'a> {
    /// The parser's input, into which its results point.
    parsed: &'a [u8],
    /// A shareable buffer that starts with `parsed`. `None` for a large head, whose parts are
    /// copied individually.
    shared: Option<Cow<'a, Bytes>>,
    /// Whether the values are known to be valid ASCII.
    has_plain_values: bool,
}

impl<'a> HeadText<'a> {
    /// Wraps the head in the first `length` bytes of `input`.
    #[inline]
    pub fn new(input: &'a Bytes, length: usize) -> Self {
        let parsed = &input[..length];
        let shared = if input.len() <= MAX_SHARED_BYTES {
            Some(Cow::Borrowed(input))
        } else if length <= MAX_SHARED_BYTES {
            Some(Cow::Owned(Bytes::copy_from_slice(parsed)))
        } else {
            None
        };
        Self {
            parsed,
            shared,
            has_plain_values: is_ascii(parsed),
        }
    }

    /// Call this if `httparse` was told to accept folded lines, because their values contain line
    /// breaks.
    pub fn allow_folded_lines(&mut self) {
        self.has_plain_values = false;
    }

    /// Shares or copies a part that `httparse` has returned.
    #[inline]
    pub fn slice(&self, part: &[u8]) -> Bytes {
        // An empty part may point anywhere.
        if part.is_empty() {
            return Bytes::new();
        }
        let Some(shared) = &self.shared else {
            return Bytes::copy_from_slice(part);
        };
        let start = part.as_ptr().addr() - self.parsed.as_ptr().addr();
        shared.slice(start..start + part.len())
    }

    /// Converts the value of a header line in this head.
    ///
    /// # Errors
    /// Fails if the value uses obsolete line folding.
    #[inline]
    #[allow(unsafe_code)]
    pub fn value(&self, line: &httparse::Header<'_>) -> Result<HeaderValue, InvalidHeaderValue> {
        let value = self.slice(line.value);
        if !self.has_plain_values {
            return HeaderValue::from_maybe_shared(value);
        }
        // SAFETY: the function requires UTF-8, and the head is ASCII. `httparse` rejects the same
        // bytes as `http`.
        Ok(unsafe { HeaderValue::from_maybe_shared_unchecked(value) })
    }
}

/// A faster `<[u8]>::is_ascii`. The standard version checks trailing bytes one by one, which takes
/// five times as long for a typical head.
#[inline]
fn is_ascii(text: &[u8]) -> bool {
    let Some(last) = text.last_chunk::<16>() else {
        return text.is_ascii();
    };
    let mut seen = u128::from_ne_bytes(*last);
    for chunk in text.as_chunks::<16>().0 {
        seen |= u128::from_ne_bytes(*chunk);
    }
    seen & u128::from_ne_bytes([0x80; 16]) == 0
}

/// Parses a header name. Common names take a fast path that avoids `http`'s bytewise lowercasing
/// and lookup.
///
/// # Errors
/// The name has an invalid character, or is empty or too long.
pub fn name(text: &str) -> Result<HeaderName, InvalidHeaderName> {
    Ok(match text {
        "Accept" | "accept" => header::ACCEPT,
        "Accept-Encoding" | "accept-encoding" => header::ACCEPT_ENCODING,
        "Accept-Language" | "accept-language" => header::ACCEPT_LANGUAGE,
        "Authorization" | "authorization" => header::AUTHORIZATION,
        "Cache-Control" | "cache-control" => header::CACHE_CONTROL,
        "Connection" | "connection" => header::CONNECTION,
        "Content-Length" | "content-length" => header::CONTENT_LENGTH,
        "Content-Type" | "content-type" => header::CONTENT_TYPE,
        "Cookie" | "cookie" => header::COOKIE,
        "Date" | "date" => header::DATE,
        "ETag" | "etag" => header::ETAG,
        "Host" | "host" => header::HOST,
        "Last-Modified" | "last-modified" => header::LAST_MODIFIED,
        "Referer" | "referer" => header::REFERER,
        "Server" | "server" => header::SERVER,
        "User-Agent" | "user-agent" => header::USER_AGENT,
        "Vary" | "vary" => header::VARY,
        _ => return HeaderName::from_bytes(text.as_bytes()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_valid_whatever_byte_a_line_has() {
        // `httparse` checks short and long values in different ways.
        for before in [0, 1, 7, 15, 31, 40, MAX_SHARED_BYTES] {
            for byte in 0..=u8::MAX {
                let padding = vec![b'a'; before];
                let input = [&b"A: "[..], &padding, &[byte], &padding, b"\r\n\r\n"].concat();
                let input = Bytes::from(input);
                let mut lines = [httparse::EMPTY_HEADER; 2];
                let Ok(httparse::Status::Complete((length, lines))) =
                    httparse::parse_headers(&input, &mut lines)
                else {
                    continue;
                };
                let expected = HeaderValue::from_bytes(lines[0].value).unwrap();
                let text = HeadText::new(&input, length);
                assert_eq!(text.value(&lines[0]).unwrap(), expected);
            }
        }
    }

    #[test]
    fn a_value_keeps_neither_the_body_nor_a_large_head() {
        for (cookie, body, is_shared) in [(1, 1, true), (1, 1000, false), (1000, 0, false)] {
            let cookie = "c".repeat(cookie);
            let body = "b".repeat(body);
            let input = Bytes::from(format!("Id: 7\r\nCookie: {cookie}\r\n\r\n{body}"));
            let mut lines = [httparse::EMPTY_HEADER; 2];
            let parsed = httparse::parse_headers(&input, &mut lines).unwrap();
            let (length, lines) = parsed.unwrap();
            let text = HeadText::new(&input, length);
            let id = text.slice(lines[0].value);
            let _cookie = text.slice(lines[1].value);
            assert_eq!(id, "7");
            assert_eq!(input.is_unique(), !is_shared);
            assert_eq!(id.is_unique(), length > MAX_SHARED_BYTES);
        }
    }

    #[test]
    fn detects_a_non_ascii_byte_at_any_index() {
        for length in 0..70 {
            let plain = vec![0x7f; length];
            assert!(is_ascii(&plain));
            for index in 0..length {
                let mut text = plain.clone();
                text[index] = 0x80;
                assert!(!is_ascii(&text), "{index} of {length}");
            }
        }
    }

    #[test]
    fn frequent_names_are_what_http_parses() {
        let names = "Accept Accept-Encoding Accept-Language Authorization Cache-Control Connection Content-Length \
                     Content-Type Cookie Date ETag Host Last-Modified Referer Server User-Agent Vary X-Other";
        for canonical in names.split(' ') {
            let lower = canonical.to_lowercase();
            for spelling in [canonical, &lower, &canonical.to_uppercase()] {
                assert_eq!(name(spelling).unwrap().as_str(), lower);
            }
        }
        assert!(name("a b").is_err());
    }
}
