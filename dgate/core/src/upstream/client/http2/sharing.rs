//! Decides whether a request may share an HTTP/2 connection with the requests of other clients.
//!
//! Some requests harm a whole connection. Servers close it for a head above their limits, and nginx also for any trailer. An
//! upload that the application does not read uses up the window of the connection. Few servers announce their limits, so
//! the values here are the lowest usual defaults.

use crate::body::Body;
use crate::upstream::client::outgoing::Outgoing;
use http::HeaderMap;
use http::header::TRAILER;
use http_body::Body as _;

/// The limit of nginx before 1.19.7 for a name or a value, as it is encoded.
const MAX_FIELD_BYTES: usize = 4 * 1024;
/// The limit of Jetty, Netty and Tomcat is 8 KiB. The difference leaves room for the pseudo-headers.
const MAX_HEAD_BYTES: usize = 8 * 1024 - 256;
/// The limit of Tomcat and Envoy is 100, with the pseudo-headers.
const MAX_FIELDS: usize = 96;
/// Half of the smallest window of a connection.
const MAX_BODY_BYTES: u64 = 32 * 1024;
/// The longest Huffman code of HPACK has 30 bits (RFC 7541, Appendix B).
const LONGEST_CODE_BYTES: usize = 4;

/// How a request uses its connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::upstream::client) enum Sharing {
    Shared,
    /// No other request uses the connection at the same time, as with HTTP/1.1.
    Exclusive,
}

impl Sharing {
    pub(in crate::upstream::client) fn for_request(
        head: &Outgoing,
        body: &Body,
        is_grpc: bool,
    ) -> Self {
        if is_usual_head(head) && is_usual_body(head, body, is_grpc) {
            Self::Shared
        } else {
            Self::Exclusive
        }
    }
}

/// The size of headers as HTTP/2 counts it (RFC 9113 §6.5.2).
pub(super) fn header_list_size(headers: &HeaderMap) -> usize {
    headers
        .iter()
        .map(|(name, value)| name.as_str().len() + value.len() + 32)
        .sum()
}

fn is_usual_head(head: &Outgoing) -> bool {
    let method = head.method.as_str().as_bytes();
    let path = head.path.as_str().as_bytes();
    head.headers.len() <= MAX_FIELDS
        && method.len() + path.len() + header_list_size(&head.headers) <= MAX_HEAD_BYTES
        && is_usual_text(method)
        && is_usual_text(path)
        && head
            .headers
            .iter()
            .all(|(name, value)| is_usual_text(name.as_ref()) && is_usual_text(value.as_bytes()))
}

fn is_usual_text(text: &[u8]) -> bool {
    // Spaces around a value are malformed (RFC 9113 §8.2.1), which some servers treat as an error of the connection.
    if text.trim_ascii().len() != text.len() {
        return false;
    }
    text.len() <= MAX_FIELD_BYTES / LONGEST_CODE_BYTES || max_encoded_size(text) <= MAX_FIELD_BYTES
}

/// h2 always uses the Huffman code, which makes rare characters longer.
fn max_encoded_size(text: &[u8]) -> usize {
    text.iter()
        .map(|byte| match byte {
            b'0'..=b'9' | b'A'..=b'Z' | b'a'..=b'z' => 1,
            b' ' | b'%' | b'&' | b',' | b'-' | b'.' | b'/' | b':' | b';' | b'=' | b'_' => 1,
            _ => LONGEST_CODE_BYTES,
        })
        .sum()
}

fn is_usual_body(head: &Outgoing, body: &Body, is_grpc: bool) -> bool {
    if body.is_end_stream() {
        return true;
    }
    if head.headers.contains_key(TRAILER) {
        return false;
    }
    // No gRPC call has a length, and their servers expect many streams on few connections.
    is_grpc
        || body
            .size_hint()
            .exact()
            .is_some_and(|length| length <= MAX_BODY_BYTES)
}
