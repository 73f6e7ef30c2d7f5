//! Sets `Content-Length` on empty requests that a plugin or module creates.

use crate::body::Body;
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, HeaderValue, Method};
use http_body::Body as _;

/// Sets `Content-Length: 0` if a `POST`, `PUT` or `PATCH` request has an empty body. Some servers
/// respond with 411 without it (RFC 9110 §8.6).
///
/// Call this after you create a request or change its method. The gateway does not add the header
/// to requests that it only forwards.
#[inline]
pub fn declare_empty_body(method: &Method, headers: &mut HeaderMap, body: &Body) {
    let expects_body = matches!(*method, Method::POST | Method::PUT | Method::PATCH);
    if expects_body && body.size_hint().exact() == Some(0) {
        // `insert` would panic if the map is full.
        let _ = headers.try_insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
    }
}
