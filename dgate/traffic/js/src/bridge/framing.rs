//! Framing headers, which describe the connection and the body length. The gateway controls them,
//! and modules cannot override them.

use dgate_core::Body;
use dgate_core::grpc::Variant;
use http::header::{CONNECTION, CONTENT_LENGTH, HeaderMap, HeaderName, HeaderValue, TE, UPGRADE};
use http_body::Body as _;

/// Whether a header describes the connection or the framing, which the gateway controls. Modules
/// can read and set `Proxy-Connection`, which is removed when a request is forwarded.
pub(super) fn is_framing(name: &HeaderName) -> bool {
    dgate_core::transform::is_framing(name) && name.as_str() != "proxy-connection"
}

/// Removes framing headers, which JavaScript may have copied from another message.
pub(super) fn remove_framing(headers: &mut HeaderMap) {
    // One pass over the names costs less than seven lookups.
    while let Some(name) = headers.keys().find(|name| is_framing(name)).cloned() {
        headers.remove(name);
    }
}

/// Sets a header. `HeaderMap::insert` would panic if a module has filled the map.
pub(crate) fn set_header(headers: &mut HeaderMap, name: HeaderName, value: HeaderValue) {
    drop(headers.try_insert(name, value));
}

/// Sets the `Upgrade` and `Connection` headers for a protocol upgrade.
pub(crate) fn upgrade(headers: &mut HeaderMap, protocol: HeaderValue) {
    set_header(headers, UPGRADE, protocol);
    set_header(headers, CONNECTION, HeaderValue::from_static("upgrade"));
}

/// Sets `TE: trailers` on a gRPC request, because gRPC servers reject calls without it.
pub(super) fn accept_grpc_trailers(headers: &mut HeaderMap) {
    if is_native_grpc(headers) && !headers.contains_key(TE) {
        set_header(headers, TE, HeaderValue::from_static("trailers"));
    }
}

pub(super) fn is_native_grpc(headers: &HeaderMap) -> bool {
    Variant::from_headers(headers) == Some(Variant::Native)
}

/// Restores a request's `Content-Length` if it is still correct, because a signature may cover it.
pub(super) fn restore_length(headers: &mut HeaderMap, declared: Option<u64>, body: &Body) {
    if let Some(length) = declared
        && body.size_hint().exact() == declared
    {
        set_header(headers, CONTENT_LENGTH, length.into());
    }
}
