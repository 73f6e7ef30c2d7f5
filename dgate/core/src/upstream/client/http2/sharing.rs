//! Decides whether a request may share an HTTP/2 connection with the requests of other clients.
//!
//! Some requests can break a whole connection. Servers close it when headers exceed their limits,
//! and nginx also closes it on any trailer. An upload that the application does not read exhausts
//! the connection's flow control window. Few servers announce their limits, so the thresholds here
//! are the lowest common defaults.

use crate::body::Body;
use crate::upstream::client::outgoing::OutgoingRequest;
use http::HeaderMap;
use http::header::TRAILER;
use http_body::Body as _;

/// The limit on an encoded header name or value in nginx before 1.19.7.
const MAX_FIELD_BYTES: usize = 4 * 1024;
/// Jetty, Netty and Tomcat allow 8 KiB, of which 256 bytes are reserved here for pseudo-headers.
const MAX_HEAD_BYTES: usize = 8 * 1024 - 256;
/// Tomcat and Envoy allow 100 fields, including pseudo-headers.
const MAX_FIELDS: usize = 96;
/// Half of the smallest connection-level flow control window.
const MAX_BODY_BYTES: u64 = 32 * 1024;
/// The longest Huffman code of HPACK has 30 bits (RFC 7541, Appendix B).
const LONGEST_CODE_BYTES: usize = 4;

/// How a request uses its connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::upstream::client) enum ConnectionSharing {
    Shared,
    /// No other request uses the connection at the same time, as with HTTP/1.1.
    Exclusive,
}

impl ConnectionSharing {
    pub(in crate::upstream::client) fn for_request(
        head: &OutgoingRequest,
        body: &Body,
        is_grpc: bool,
    ) -> Self {
        if is_shareable_head(head) && is_shareable_body(head, body, is_grpc) {
            Self::Shared
        } else {
            Self::Exclusive
        }
    }
}

/// Returns the header list size as defined in RFC 9113 §6.5.2: each field's name and value, plus 32
/// bytes of overhead.
pub(super) fn header_list_size(headers: &HeaderMap) -> usize {
    headers
        .iter()
        .map(|(name, value)| name.as_str().len() + value.len() + 32)
        .sum()
}

fn is_shareable_head(head: &OutgoingRequest) -> bool {
    let method = head.method.as_str().as_bytes();
    let path = head.path.as_str().as_bytes();
    head.headers.len() <= MAX_FIELDS
        && method.len() + path.len() + header_list_size(&head.headers) <= MAX_HEAD_BYTES
        && is_shareable_field(method)
        && is_shareable_field(path)
        && head.headers.iter().all(|(name, value)| {
            is_shareable_field(name.as_ref()) && is_shareable_field(value.as_bytes())
        })
}

fn is_shareable_field(text: &[u8]) -> bool {
    // Surrounding whitespace is malformed (RFC 9113 §8.2.1), which some servers treat as a
    // connection error.
    if text.trim_ascii().len() != text.len() {
        return false;
    }
    text.len() <= MAX_FIELD_BYTES / LONGEST_CODE_BYTES || max_encoded_size(text) <= MAX_FIELD_BYTES
}

/// Returns an upper bound for the HPACK size. h2 always uses Huffman coding, which expands rare
/// characters.
fn max_encoded_size(text: &[u8]) -> usize {
    text.iter()
        .map(|byte| match byte {
            b'0'..=b'9' | b'A'..=b'Z' | b'a'..=b'z' => 1,
            b' ' | b'%' | b'&' | b',' | b'-' | b'.' | b'/' | b':' | b';' | b'=' | b'_' => 1,
            _ => LONGEST_CODE_BYTES,
        })
        .sum()
}

fn is_shareable_body(head: &OutgoingRequest, body: &Body, is_grpc: bool) -> bool {
    if body.is_end_stream() {
        return true;
    }
    if head.headers.contains_key(TRAILER) {
        return false;
    }
    // gRPC requests never declare a length, and gRPC servers expect many streams on few
    // connections.
    is_grpc
        || body
            .size_hint()
            .exact()
            .is_some_and(|length| length <= MAX_BODY_BYTES)
}
