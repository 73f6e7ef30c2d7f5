//! Updates the validators (RFC 9110 §8.8) of transformed bodies, and evaluates conditional requests
//! against them.
//!
//! The `ETag` gets a [suffix](tag_suffix) that hashes the rules and their placeholder values.
//! `Last-Modified` cannot reflect these inputs, so it is removed.

use dgate_core::content::{invalidate_body_headers, list_items, tag_suffix};
use dgate_core::{Body, Exchange, Request, Response};
use http::header::{ACCEPT, CONTENT_LENGTH, ETAG, IF_NONE_MATCH, LAST_MODIFIED, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderValue, StatusCode};

/// Replaces the original body's validators. `hash` identifies the transformation.
pub(crate) fn update_for_transformed_body(headers: &mut HeaderMap, hash: u64, is_empty: bool) {
    // The suffix identifies the new bytes, so a strong tag stays strong. A weakened tag could not be
    // told from the upstream's own weak tags in `If-Match`.
    let original_tag = headers.remove(ETAG);
    invalidate_body_headers(headers, is_empty);
    headers.remove(LAST_MODIFIED);
    if let Some(tag) = original_tag
        && let Some(tag) = tag_suffix::append(&tag, hash)
    {
        headers.insert(ETAG, tag);
    }
}

/// The `If-None-Match` of a request.
#[derive(Clone)]
pub(crate) struct ClientEtags {
    lines: Vec<HeaderValue>,
    /// The plugin instance that evaluates the header. Only the outermost instance sees every ETag
    /// suffix.
    instance: usize,
}

impl ClientEtags {
    /// Saves the request's `If-None-Match`, unless an outer instance has already done so.
    pub(crate) fn capture(ctx: &Exchange, req: &Request, instance: usize) {
        if req.method().is_safe()
            && req.headers().contains_key(IF_NONE_MATCH)
            && ctx.call_var::<Self>().is_none()
        {
            let lines = req
                .headers()
                .get_all(IF_NONE_MATCH)
                .iter()
                .cloned()
                .collect();
            ctx.set_call_var(Self { lines, instance });
        }
    }

    /// Converts a response to 304 if the client already has the transformed body.
    pub(crate) fn revalidate(ctx: &Exchange, res: &mut Response, instance: usize) {
        let Some(tag) = res.headers().get(ETAG) else {
            return;
        };
        let matches_client_etag = ctx.call_var::<Self>().is_some_and(|client_tags| {
            client_tags.instance == instance
                && client_tags
                    .lines
                    .iter()
                    .any(|line| line == "*" || tag_suffix::if_none_match_contains(line, tag))
        });
        if matches_client_etag && res.status() == StatusCode::OK && tag_suffix::has_suffix(tag) {
            *res.status_mut() = StatusCode::NOT_MODIFIED;
            *res.body_mut() = Body::empty();
            res.headers_mut().remove(CONTENT_LENGTH);
            res.headers_mut().remove(TRANSFER_ENCODING);
        }
    }
}

/// Guesses the response's media types from `Accept` and the path's extension. Returns an empty list
/// if neither gives a hint. This is needed because a 304 usually has no media type, and may
/// revalidate a copy cached before the plugin was added.
pub(crate) fn likely_types(req: &Request) -> Vec<HeaderValue> {
    let accepted = list_items(req.headers(), ACCEPT).filter(|item| !item.starts_with(b"*"));
    let mut types = Vec::from_iter(accepted.flat_map(HeaderValue::from_bytes));
    let name = req.uri().path().rsplit('/').next().unwrap_or_default();
    if let Some((_, extension)) = name.rsplit_once('.') {
        let subtype = match extension {
            "htm" => "html",
            "js" | "mjs" => "javascript",
            "txt" => "plain",
            other => other,
        };
        for kind in ["text", "application"] {
            types.extend(HeaderValue::try_from(format!("{kind}/{subtype}")));
        }
    }
    types
}
