//! Responses to requests that do not reach a handler. hyper's own error responses are detected when
//! it writes them, and replaced with one that has a body.

use bytes::Bytes;
use dgate_core::internal::buffer::put_header;
use dgate_core::transform::is_framing;
use dgate_core::upstream::HeaderCase;
use http::{HeaderMap, StatusCode};
use std::time::SystemTime;

/// hyper's own response has a status line, `connection`, `content-length: 0` and `date`.
const MAX_HYPER_ERROR_BYTES: usize = 256;

/// The first bytes of a TLS `ClientHello`.
const TLS_HANDSHAKE: &[u8] = &[0x16, 0x03];

/// A complete response for a request that does not reach a handler.
pub(super) fn problem_response(
    status: StatusCode,
    body: &[u8],
    head_only: bool,
    case: HeaderCase,
    extra: &HeaderMap,
) -> Bytes {
    encode(
        status,
        "application/problem+json",
        body,
        head_only,
        case,
        extra,
    )
}

/// Returns the response to plain HTTP on a TLS listener. It is plain text, because users typically
/// see it in a browser.
#[cfg(feature = "tls")]
pub(super) fn needs_tls(case: HeaderCase, extra: &HeaderMap) -> Bytes {
    let text = b"This port serves HTTPS, but the request is plain HTTP. Use https:// in the URL.\n";
    encode(
        StatusCode::BAD_REQUEST,
        "text/plain",
        text,
        false,
        case,
        extra,
    )
}

fn encode(
    status: StatusCode,
    media_type: &str,
    body: &[u8],
    head_only: bool,
    case: HeaderCase,
    extra: &HeaderMap,
) -> Bytes {
    let reason = status.canonical_reason().unwrap_or("Error");
    let mut response = format!("HTTP/1.1 {} {reason}\r\n", status.as_u16()).into_bytes();
    let title_case = case == HeaderCase::Title;
    let base_headers = [
        ("content-type", media_type),
        ("content-length", &body.len().to_string()),
        ("connection", "close"),
        ("date", &httpdate::fmt_http_date(SystemTime::now())),
    ];
    for (name, value) in base_headers {
        put_header(&mut response, name, value.as_bytes(), title_case);
    }
    for (name, value) in extra {
        let is_duplicate = base_headers.iter().any(|(generated, _)| name == generated);
        if !is_duplicate && !is_framing(name) {
            put_header(&mut response, name.as_str(), value.as_bytes(), title_case);
        }
    }
    response.extend_from_slice(b"\r\n");
    if !head_only {
        response.extend_from_slice(body);
    }
    response.into()
}

/// Explains why hyper could not parse a request head. It names an invalid header, but never quotes
/// a value, which may be a credential.
pub(super) fn parse_failure(error: &hyper::Error, head: &[u8]) -> String {
    if head.starts_with(TLS_HANDSHAKE) {
        return "this port serves plain HTTP, but the client started a TLS handshake: use http:// in the URL".to_owned();
    }
    invalid_header(head).unwrap_or_else(|| format!("the request is malformed: {error}"))
}

fn invalid_header(head: &[u8]) -> Option<String> {
    let mut lines = head.split_inclusive(|byte| *byte == b'\n');
    httparse::Request::new(&mut []).parse(lines.next()?).ok()?;
    for (index, line) in lines.enumerate() {
        let number = index + 1;
        let mut buffer = [httparse::EMPTY_HEADER];
        match httparse::parse_headers(line, &mut buffer) {
            Ok(httparse::Status::Partial) => {}
            Ok(httparse::Status::Complete(_)) => return None,
            Err(httparse::Error::HeaderValue) => {
                let name = String::from_utf8_lossy(line.split(|byte| *byte == b':').next()?);
                return Some(format!(
                    "the value of the header `{name:.64}` contains a control character"
                ));
            }
            Err(_) if line.starts_with(b" ") || line.starts_with(b"\t") => {
                return Some(format!(
                    "header line {number} starts with white space: line folding is not supported"
                ));
            }
            Err(_) => {
                return Some(format!(
                    "header line {number} has no colon, or an invalid character in its name"
                ));
            }
        }
    }
    None
}

/// The status of `written`, if it is a single empty error response.
pub(super) fn hyper_error_status(written: &[u8]) -> Option<StatusCode> {
    if !written.starts_with(b"HTTP/1.") || written.len() > MAX_HYPER_ERROR_BYTES {
        return None;
    }
    let head = written.strip_suffix(b"\r\n\r\n")?;
    if head.windows(4).any(|w| w == b"\r\n\r\n") {
        return None;
    }
    // The three-digit status code follows `HTTP/1.x `.
    let status = StatusCode::from_bytes(written.get(9..12)?).ok()?;
    let is_error = status.is_client_error() || status.is_server_error();
    is_error.then_some(status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_only_single_empty_error_responses() {
        let generated = b"HTTP/1.1 431 Request Header Fields Too Large\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
        assert_eq!(
            hyper_error_status(generated),
            Some(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE)
        );
        assert_eq!(hyper_error_status(b"HTTP/1.1 200 OK\r\n\r\n"), None);
        assert_eq!(
            hyper_error_status(&[generated.as_slice(), generated].concat()),
            None
        );
        assert_eq!(
            hyper_error_status(b"HTTP/1.1 400 Bad Request\r\ncontent-length: 2\r\n\r\nno"),
            None
        );
    }
}
