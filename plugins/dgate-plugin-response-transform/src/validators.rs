//! The validators (RFC 9110 §8.8) of a changed body, and the conditional requests that refer to them.
//!
//! The `ETag` gets a [suffix](tag_suffix) with a hash of the rules and of the values of their placeholders. A date cannot express
//! those, so `Last-Modified` is removed.

use dgate_core::content::{about_another_body, list_items, tag_suffix};
use dgate_core::{Body, Exchange, Request, Response};
use http::header::{ACCEPT, CONTENT_LENGTH, ETAG, IF_NONE_MATCH, LAST_MODIFIED, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderValue, StatusCode};

/// Replaces the validators of the original. `hash` identifies the change.
pub(crate) fn renew(headers: &mut HeaderMap, hash: u64, is_empty: bool) {
    about_another_body(headers, is_empty);
    headers.remove(LAST_MODIFIED);
    if let Some(tag) = headers.remove(ETAG)
        && let Some(tag) = tag_suffix::append(&tag, hash)
    {
        headers.insert(ETAG, tag);
    }
}

/// The `If-None-Match` of a request.
#[derive(Clone)]
pub(crate) struct ClientTags {
    lines: Vec<HeaderValue>,
    /// The instance of the plugin that compares them. It is the outermost one, which sees the suffixes of all.
    instance: usize,
}

impl ClientTags {
    pub(crate) fn keep(ctx: &Exchange, req: &Request, instance: usize) {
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

    /// Turns a response into a 304 if the client has its changed body.
    pub(crate) fn revalidate(ctx: &Exchange, res: &mut Response, instance: usize) {
        let Some(tag) = res.headers().get(ETAG) else {
            return;
        };
        let is_known = ctx.call_var::<Self>().is_some_and(|known| {
            known.instance == instance
                && known
                    .lines
                    .iter()
                    .any(|line| line == "*" || tag_suffix::lists(line, tag))
        });
        if is_known && res.status() == StatusCode::OK && tag_suffix::is_in(tag) {
            *res.status_mut() = StatusCode::NOT_MODIFIED;
            *res.body_mut() = Body::empty();
            res.headers_mut().remove(CONTENT_LENGTH);
            res.headers_mut().remove(TRANSFER_ENCODING);
        }
    }
}

/// The media types that the response to a request probably has, by `Accept` and by the extension in the path. Empty if neither
/// tells. A 304 usually has no type, and may confirm a copy from before the plugin was added.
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
