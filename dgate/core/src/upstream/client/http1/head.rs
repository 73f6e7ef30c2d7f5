//! Parses HTTP/1.1 response heads and determines the body framing (RFC 9112 §6.3).

use crate::body::BoxError;
use crate::buffer::parse_length;
use crate::error::{Error, ErrorKind};
use crate::headers::{self, HeadText};
use crate::hop_by_hop::KEEP_ALIVE;
use crate::upstream::config::MAX_HEAD;
use crate::upstream::hop::options;
use bytes::{Buf, Bytes};
use http::{HeaderMap, HeaderValue, Method, StatusCode, Version, header};
use httparse::{Header, ParserConfig, Status};
use hyper::ext::ReasonPhrase;
use std::mem::MaybeUninit;
use std::time::Duration;

/// Number of header lines that are parsed without an allocation.
const INLINE_HEADERS: usize = 100;
/// Maximum number of header lines.
pub(super) const MAX_HEADERS: usize = 4096;
/// How long before an upstream's `Keep-Alive` timeout a connection is no longer used, because a
/// request needs time to arrive.
const KEEP_ALIVE_MARGIN: Duration = Duration::from_secs(1);

/// How the end of a body is delimited.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Framing {
    Length(u64),
    Chunked,
    Close,
}

/// A response head above this limit in bytes.
#[derive(Debug, thiserror::Error)]
#[error("the response head is larger than {0} bytes")]
struct HeadTooLarge(usize);

/// Converts an error of [`HeadReader::read`] to the request's error.
#[cold]
pub(super) fn invalid_head(cause: BoxError) -> Error {
    let mut error = Error::new(ErrorKind::UpstreamProtocol);
    if cause.is::<HeadTooLarge>() {
        let setting = "`connections.max_response_header_bytes` of the service";
        error = error.with_setting(setting, cause.to_string());
    }
    error.with_cause(cause)
}

/// An incremental parser for response heads.
pub(super) struct HeadReader {
    /// Maximum size of the head.
    max_size: usize,
    /// The start of a head that did not arrive in one read.
    partial: Vec<u8>,
}

impl Default for HeadReader {
    fn default() -> Self {
        Self::new(MAX_HEAD)
    }
}

impl HeadReader {
    pub(super) fn new(max_size: usize) -> Self {
        let partial = Vec::new();
        Self { max_size, partial }
    }

    /// Parses the next head, leaving any following bytes in `input`. Returns `None` if more input
    /// is needed.
    pub(super) fn read(
        &mut self,
        input: &mut Bytes,
    ) -> Result<Option<http::Response<()>>, BoxError> {
        if !self.partial.is_empty() {
            let from = self.partial.len().saturating_sub(2);
            self.partial.extend_from_slice(&std::mem::take(input));
            // Parsing after each read would take quadratic time.
            let mut new = self.partial[from..].windows(2);
            if self.partial.len() <= self.max_size
                && !new.any(|pair| pair == b"\n\r" || pair == b"\n\n")
            {
                return Ok(None);
            }
            *input = std::mem::take(&mut self.partial).into();
        }
        let mut lines = [const { MaybeUninit::uninit() }; INLINE_HEADERS];
        let parsed = parse(input, &mut lines, false)?;
        match parsed {
            Some((head, length)) if length <= self.max_size => {
                input.advance(length);
                Ok(Some(head))
            }
            None if input.len() <= self.max_size => {
                self.partial = std::mem::take(input).into();
                Ok(None)
            }
            _ => Err(HeadTooLarge(self.max_size).into()),
        }
    }
}

/// Names the header with an invalid value. The value is omitted, because it may be a credential.
#[cold]
fn invalid_value(input: &[u8]) -> BoxError {
    for line in input.split_inclusive(|byte| *byte == b'\n').skip(1) {
        let mut header_slot = [httparse::EMPTY_HEADER];
        match httparse::parse_headers(line, &mut header_slot) {
            Ok(Status::Partial) => {}
            Err(httparse::Error::HeaderValue) => {
                let name = line.split(|byte| *byte == b':').next().unwrap_or_default();
                let name = String::from_utf8_lossy(name);
                return format!("the response header `{name:.64}` has a control character").into();
            }
            _ => break,
        }
    }
    httparse::Error::HeaderValue.into()
}

/// Returns the head and its length in bytes, or `None` if it is incomplete. Obsolete line folding
/// is rare, so it is enabled only after a first parse fails.
fn parse<'a>(
    input: &'a Bytes,
    lines: &mut [MaybeUninit<Header<'a>>],
    allows_folding: bool,
) -> Result<Option<(http::Response<()>, usize)>, BoxError> {
    let capacity = lines.len();
    let mut parsed = httparse::Response::new(&mut []);
    let status = ParserConfig::default()
        .allow_spaces_after_header_name_in_responses(true)
        .allow_obsolete_multiline_headers_in_responses(allows_folding)
        .parse_response_with_uninit_headers(&mut parsed, input, lines);
    let length = match status {
        Ok(Status::Complete(length)) => length,
        Ok(Status::Partial) => return Ok(None),
        Err(httparse::Error::HeaderName) if !allows_folding => return parse(input, lines, true),
        Err(httparse::Error::TooManyHeaders) if capacity < MAX_HEADERS => {
            let mut more_lines = vec![MaybeUninit::uninit(); MAX_HEADERS];
            return parse(input, &mut more_lines, allows_folding);
        }
        Err(httparse::Error::HeaderValue) => return Err(invalid_value(input)),
        Err(error) => return Err(error.into()),
    };
    let mut head = http::Response::new(());
    *head.status_mut() = StatusCode::from_u16(parsed.code.unwrap_or_default())?;
    if parsed.version == Some(0) {
        *head.version_mut() = Version::HTTP_10;
    }
    if parsed.reason != head.status().canonical_reason()
        && let Some(Ok(reason)) = parsed
            .reason
            .map(|text| ReasonPhrase::try_from(text.as_bytes()))
    {
        head.extensions_mut().insert(reason);
    }
    let mut text = HeadText::new(input, length);
    if allows_folding {
        text.allow_folded_lines();
    }
    *head.headers_mut() = header_map(&text, parsed.headers, head.version())?;
    Ok(Some((head, length)))
}

/// Converts the header lines of `text`. It leaves out `Connection: keep-alive` where that is the
/// default, because it would only be removed again.
pub(super) fn header_map(
    text: &HeadText<'_>,
    lines: &[Header<'_>],
    version: Version,
) -> Result<HeaderMap, BoxError> {
    // Reserve an extra entry for `Via`.
    let mut map = HeaderMap::try_with_capacity(lines.len() + 1)?;
    for line in lines {
        let name = headers::name(line.name)?;
        if name == header::CONNECTION && line.value == b"keep-alive" && version == Version::HTTP_11
        {
            continue;
        }
        let value = match text.value(line) {
            Ok(value) => value,
            Err(_) => HeaderValue::from_bytes(&unfolded(line.value))?,
        };
        map.try_append(name, value)?;
    }
    Ok(map)
}

/// Joins the lines of a folded value (RFC 9112 §5.2).
#[cold]
fn unfolded(value: &[u8]) -> Vec<u8> {
    let lines = value.split(|b| *b == b'\n').map(<[u8]>::trim_ascii);
    lines.collect::<Vec<_>>().join(&b' ')
}

/// Returns a final response's framing and whether the connection can be reused.
pub(super) fn framing(
    head: &http::Response<()>,
    method: &Method,
) -> Result<(Framing, bool), BoxError> {
    let is_http_10 = head.version() == Version::HTTP_10;
    let mut close = false;
    let mut keep_alive = !is_http_10;
    let mut length = None;
    let mut has_invalid_length = false;
    let mut codings = 0;
    for (name, value) in head.headers() {
        match *name {
            header::CONNECTION => {
                for option in options(value) {
                    close |= option.eq_ignore_ascii_case(b"close");
                    keep_alive = keep_alive || option.eq_ignore_ascii_case(b"keep-alive");
                }
            }
            header::CONTENT_LENGTH => {
                for declared in options(value).map(parse_length) {
                    has_invalid_length |=
                        declared.is_none() || (length.is_some() && length != declared);
                    length = declared;
                }
            }
            // `hop::process_response` rejects all codings except `chunked`.
            header::TRANSFER_ENCODING => codings += 1,
            _ => {}
        }
    }
    let status = head.status();
    let max_codings = if is_http_10 { 0 } else { 1 };
    let (framing, has_unambiguous_end) = match length {
        // Some upstreams send a body with a 204, so the connection is reusable only if none is
        // declared.
        _ if status == StatusCode::NO_CONTENT => (
            Framing::Length(0),
            codings == 0 && !has_invalid_length && length <= Some(0),
        ),
        _ if status == StatusCode::NOT_MODIFIED || method == Method::HEAD => {
            (Framing::Length(0), true)
        }
        _ if method == Method::CONNECT && status.is_success() => (Framing::Length(0), false),
        _ if codings > max_codings => return Err("invalid Transfer-Encoding header".into()),
        _ if codings == 1 => (Framing::Chunked, length.is_none() && !has_invalid_length),
        _ if has_invalid_length => return Err("invalid Content-Length header".into()),
        Some(length) => (Framing::Length(length), true),
        None => (Framing::Close, false),
    };
    Ok((framing, has_unambiguous_end && keep_alive && !close))
}

/// Returns how long the connection can safely be idle, if the response contains
/// `Keep-Alive: timeout=N`.
#[inline]
pub(super) fn max_idle_time(headers: &HeaderMap) -> Option<Duration> {
    // Comparing a few names is cheaper than hashing this one.
    let name = headers.keys().find(|name| **name == KEEP_ALIVE)?;
    let parameters = headers.get_all(name).into_iter().flat_map(options);
    let timeout = parameters.filter_map(parse_timeout).min()?;
    Some(timeout - KEEP_ALIVE_MARGIN.min(timeout / 2))
}

/// Parses the parameter `timeout=SECONDS`.
fn parse_timeout(parameter: &[u8]) -> Option<Duration> {
    let mut parts = parameter.splitn(2, |byte| *byte == b'=');
    if !parts.next()?.trim_ascii().eq_ignore_ascii_case(b"timeout") {
        return None;
    }
    parse_length(parts.next()?.trim_ascii()).map(Duration::from_secs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_ends_before_the_keep_alive_timeout() {
        for (value, milliseconds) in [
            ("timeout=5", Some(4000)),
            ("max=100, Timeout = 2", Some(1000)),
            ("timeout=1, max=5", Some(500)),
            ("timeout=9, timeout=3", Some(2000)),
            ("timeout=0", Some(0)),
            ("timeout=-1", None),
            ("timeout", None),
            ("max=5", None),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(KEEP_ALIVE, HeaderValue::from_static(value));
            let expected = milliseconds.map(Duration::from_millis);
            assert_eq!(max_idle_time(&headers), expected, "{value}");
        }
    }

    #[test]
    fn reads_heads_in_pieces_of_any_size() {
        let stream = b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 102 Processing\n\nHTTP/1.1 200 OK\r\nA:\r\n\r\n";
        for size in 1..=stream.len() {
            let mut reader = HeadReader::default();
            let mut found = Vec::new();
            for mut input in stream.chunks(size).map(Bytes::from_static) {
                while !input.is_empty() {
                    let head = reader.read(&mut input).unwrap();
                    found.extend(head.map(|head| (head.status().as_u16(), head.headers().len())));
                }
            }
            assert_eq!(found, [(103, 1), (102, 0), (200, 1)], "{size}");
        }
    }

    #[test]
    fn finds_the_end_of_a_body() {
        use Framing::{Chunked, Close, Length};
        for (head, expected) in [
            ("1.1 200 OK\nContent-Length: 007", Some((Length(7), true))),
            (
                "1.1 200 OK\nContent-Length: 1\nConnection: a, Close",
                Some((Length(1), false)),
            ),
            ("1.0 200 OK\nContent-Length: 1", Some((Length(1), false))),
            (
                "1.0 200 OK\nContent-Length: 1\nConnection: keep-alive",
                Some((Length(1), true)),
            ),
            ("1.1 200 OK", Some((Close, false))),
            ("1.1 304 No\nContent-Length: 9", Some((Length(0), true))),
            (
                "1.1 200 OK\nContent-Length: 1\nTransfer-Encoding: chunked",
                Some((Chunked, false)),
            ),
            ("1.0 200 OK\nTransfer-Encoding: chunked", None),
            ("1.1 200 OK\nContent-Length: +1", None),
            ("1.1 200 OK\nContent-Length:", None),
            ("1.1 200 OK\nContent-Length: 1, 2", None),
            ("1.1 200 OK\nContent-Length: 18446744073709551617", None),
        ] {
            let mut input = Bytes::from(format!("HTTP/{head}\n\n"));
            let parsed = HeadReader::default().read(&mut input).unwrap().unwrap();
            assert_eq!(framing(&parsed, &Method::GET).ok(), expected, "{head}");
        }
    }
}
