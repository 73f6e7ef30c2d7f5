//! Header values for the WebSocket opening handshake (RFC 6455 §4).

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use data_encoding::BASE64;
use http::HeaderValue;

pub(super) const PROTOCOL: HeaderValue = HeaderValue::from_static("websocket");
pub(super) const VERSION: HeaderValue = HeaderValue::from_static("13");

/// Appended to the key before hashing.
const GUID: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// Returns whether an `Upgrade` header value requests a WebSocket.
pub(crate) fn is_websocket(protocol: &HeaderValue) -> bool {
    protocol.as_bytes().eq_ignore_ascii_case(b"websocket")
}

/// Generates a `Sec-WebSocket-Key`. The key is not a secret; it only matches a response to its
/// request.
pub(super) fn new_key() -> HeaderValue {
    encode(&fastrand::u128(..).to_le_bytes())
}

/// Computes the `Sec-WebSocket-Accept` value for a key.
pub(crate) fn accept(key: &HeaderValue) -> HeaderValue {
    let text = [key.as_bytes(), GUID].concat();
    encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, &text).as_ref())
}

fn encode(bytes: &[u8]) -> HeaderValue {
    HeaderValue::try_from(BASE64.encode(bytes)).expect("Base64 is valid in a header")
}
