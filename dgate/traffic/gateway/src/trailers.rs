//! Sanitizes request trailers by removing hop-by-hop fields and the fields that clients must not
//! send as headers. Some upstreams merge trailers into the headers, although RFC 9110 §6.5.1 allows
//! that only for known fields.

use super::debug_token;
use super::origin::{is_origin_header, is_shadow_header};
use dgate_core::authenticate::{claims_identity, drop_all};
use dgate_core::internal::trailers::{CleanTrailers, listed_in_connection};
use dgate_core::{Body, Request};
use http::{HeaderMap, Version};
use http_body::Body as _;

/// Filters the trailers of any body that can carry them: chunked bodies, and HTTP/2 or later.
pub(super) fn restrict(req: &mut Request) {
    let body = req.body();
    let chunked = req.version() >= Version::HTTP_2 || body.size_hint().exact().is_none();
    if chunked && !body.is_end_stream() {
        let listed = listed_in_connection(req.headers());
        let body = std::mem::take(req.body_mut());
        *req.body_mut() = Body::new(CleanTrailers::new(body, listed).and(remove_reserved));
    }
}

fn remove_reserved(trailers: &mut HeaderMap) {
    drop_all(trailers, |name| {
        claims_identity(name)
            || is_shadow_header(name)
            || is_origin_header(name)
            || *name == debug_token::HEADER
    });
}

/// Sanitizes response trailers for an embedding application's server. The gateway's own listeners
/// do this themselves.
pub(super) fn sanitize_response(body: Body) -> Body {
    if body.size_hint().exact().is_some() {
        return body;
    }
    Body::new(CleanTrailers::new(body, Vec::new()))
}
