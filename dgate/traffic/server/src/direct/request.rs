//! Parses requests for the fast path, which requires HTTP/1.1, an origin-form target, a fully
//! received head, and either no body or a `Content-Length`.
//!
//! The framing of these requests is unambiguous. hyper handles everything else: chunked bodies,
//! duplicate `Content-Length` headers, upgrades, trailers, HTTP/1.0, and all invalid requests.

use bytes::{Buf, Bytes};
use dgate_core::internal::buffer::parse_length;
use dgate_core::internal::headers::{self, HeadText};
use http::{HeaderMap, Method, Request, Uri, header};
use httparse::{ParserConfig, Status};
use std::mem::MaybeUninit;

/// Maximum number of header lines.
const MAX_HEADERS: usize = 100;
/// Extra capacity for the headers that the gateway adds, so that the map does not reallocate.
const EXTRA_HEADERS: usize = 9;

/// The parsed head of a fast path request.
#[derive(Debug)]
pub(super) struct RequestHead {
    pub(super) request: Request<()>,
    /// The length of the body.
    pub(super) length: u64,
    /// Whether the client waits for `100 Continue`.
    pub(super) expects_continue: bool,
    /// Whether the client sent `Connection: close`.
    pub(super) closes_connection: bool,
}

/// Consumes a head of at most `limit` bytes if it qualifies for the fast path. Otherwise, leaves
/// `input` unchanged.
pub(super) fn parse(input: &mut Bytes, limit: usize) -> Option<RequestHead> {
    let mut lines = [const { MaybeUninit::uninit() }; MAX_HEADERS];
    let mut parsed = httparse::Request::new(&mut []);
    let status =
        ParserConfig::default().parse_request_with_uninit_headers(&mut parsed, input, &mut lines);
    let Ok(Status::Complete(size)) = status else {
        return None;
    };
    let method = parsed.method?;
    let target = parsed.path?;
    if size > limit || parsed.version != Some(1) || method == "CONNECT" || !target.starts_with('/')
    {
        return None;
    }
    let head = HeadText::new(input, size);
    let mut headers = HeaderMap::try_with_capacity(parsed.headers.len() + EXTRA_HEADERS).ok()?;
    let mut length = None;
    let mut expects_continue = false;
    let mut closes_connection = false;
    for line in &*parsed.headers {
        let name = headers::name(line.name).ok()?;
        let has_value = |text: &str| line.value.eq_ignore_ascii_case(text.as_bytes());
        match name {
            header::CONTENT_LENGTH if length.is_none() => length = Some(parse_length(line.value)?),
            header::CONNECTION if has_value("keep-alive") => {}
            header::CONNECTION if has_value("close") => closes_connection = true,
            header::EXPECT if has_value("100-continue") => expects_continue = true,
            header::CONTENT_LENGTH
            | header::CONNECTION
            | header::EXPECT
            | header::TRANSFER_ENCODING
            | header::TE
            | header::UPGRADE => return None,
            _ => {}
        }
        let value = head.value(line).ok()?;
        headers.try_append(name, value).ok()?;
    }
    let method = Method::from_bytes(method.as_bytes()).ok()?;
    let uri = Uri::from_maybe_shared(head.slice(target.as_bytes())).ok()?;
    let mut request = Request::new(());
    *request.method_mut() = method;
    *request.uri_mut() = uri;
    *request.headers_mut() = headers;
    input.advance(size);
    Some(RequestHead {
        request,
        length: length.unwrap_or(0),
        expects_continue,
        closes_connection,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn takes_the_head_and_leaves_the_body() {
        let mut input = Bytes::from_static(
            b"PUT /a?b HTTP/1.1\r\nHost: h\r\nA:\r\nA: 2\r\nContent-Length: 007\r\n\
              Connection: Close\r\nExpect: 100-Continue\r\n\r\nbody",
        );
        let head = parse(&mut input, 1024).unwrap();
        assert_eq!(
            (head.length, head.expects_continue, head.closes_connection),
            (7, true, true)
        );
        assert_eq!(head.request.method(), Method::PUT);
        assert_eq!(head.request.uri(), "/a?b");
        let values: Vec<_> = head.request.headers().get_all("a").iter().collect();
        assert_eq!(values, ["", "2"]);
        assert_eq!(input, "body");
    }

    #[test]
    fn leaves_everything_unusual_to_hyper() {
        let with = |lines: &str| format!("POST / HTTP/1.1\r\nHost: h\r\n{lines}\r\n\r\n");
        for request in [
            "GET / HTTP/1.1\r\nHost: h\r\n".to_owned(),
            "GET / HTTP/1.0\r\n\r\n".to_owned(),
            "GET http://h/ HTTP/1.1\r\n\r\n".to_owned(),
            "OPTIONS * HTTP/1.1\r\n\r\n".to_owned(),
            "CONNECT / HTTP/1.1\r\n\r\n".to_owned(),
            "GET /?\"a\" HTTP/1.1\r\n\r\n".to_owned(),
            with("Transfer-Encoding: chunked"),
            with("Content-Length: 1\r\nTransfer-Encoding: identity"),
            with("Content-Length: 1\r\nContent-Length: 1"),
            with("Content-Length: 1, 1"),
            with("Content-Length: +1"),
            with("Content-Length:"),
            with("Content-Length : 1"),
            with("Content-Length: 18446744073709551617"),
            with("A: 1\r\n folded"),
            with("Connection: keep-alive, close"),
            with("Upgrade: websocket"),
            with("TE: trailers"),
            with("Expect: more"),
            with(&["A: 1"; MAX_HEADERS].join("\r\n")),
            with(&format!("A: {}", "a".repeat(1024))),
        ] {
            let mut input = Bytes::from(request.clone());
            assert!(parse(&mut input, 1024).is_none(), "{request}");
            assert_eq!(input, request);
        }
    }
}
