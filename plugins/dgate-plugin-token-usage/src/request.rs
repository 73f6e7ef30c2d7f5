//! Adjusts an LLM request so that the response reports token usage in an encoding that the plugin
//! can read.

use bytes::Bytes;
use dgate_core::body::with_read_timeout;
use dgate_core::content::{accepted_encodings, invalidate_body_headers, is_encoded};
use dgate_core::{Body, BoxError, Error, Exchange, Request};
use http::header::{ACCEPT_ENCODING, CONTENT_LENGTH, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderValue};
use http_body::{Body as _, Frame};
use http_body_util::BodyExt;
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::task::{Context, Poll};

/// Restricts `Accept-Encoding` to gzip, or to `identity` if an event will be removed from the
/// stream.
pub(crate) fn accept_readable_codings(headers: &mut HeaderMap, will_change_stream: bool) {
    if !headers.contains_key(ACCEPT_ENCODING) {
        return;
    }
    let accepts_gzip = accepted_encodings(headers)
        .any(|(name, weight)| name.eq_ignore_ascii_case(b"gzip") && weight > 0.0);
    let coding = if accepts_gzip && !will_change_stream {
        "gzip"
    } else {
        "identity"
    };
    headers.insert(ACCEPT_ENCODING, HeaderValue::from_static(coding));
}

/// Sets or removes `stream_options.include_usage` in a streaming request. Returns whether the body
/// changed.
///
/// A body above the buffering limit is forwarded unchanged, and its usage is estimated.
pub(crate) async fn set_usage_option(
    ctx: &Exchange,
    req: &mut Request,
    include_usage: bool,
) -> Result<bool, Error> {
    let limit = ctx.max_buffered_body();
    if is_encoded(req.headers()) || req.body().size_hint().lower() > limit {
        return Ok(false);
    }
    let timeout = ctx.route().and_then(|route| route.body_timeout);
    let mut rest = with_read_timeout(std::mem::take(req.body_mut()), timeout);
    let mut start = Vec::new();
    while let Some(frame) = rest.frame().await {
        let frame = frame.map_err(|error| Error::classify(error.into_inner()))?;
        start.extend_from_slice(&frame.into_data().unwrap_or_default());
        if start.len() as u64 > limit {
            *req.body_mut() = Body::new(PartlyRead {
                start: start.into(),
                rest,
            });
            return Ok(false);
        }
    }
    let changed = with_usage_option(&start, include_usage);
    let is_changed = changed.is_some();
    let complete_body = changed.unwrap_or(start);
    let headers = req.headers_mut();
    headers.remove(TRANSFER_ENCODING);
    headers.insert(CONTENT_LENGTH, complete_body.len().into());
    if is_changed {
        invalidate_body_headers(headers, false);
    }
    *req.body_mut() = Body::from(complete_body);
    Ok(is_changed)
}

/// Rewrites the option. Other values are copied verbatim, because their key order and numeric
/// precision can matter.
fn with_usage_option(json: &[u8], include_usage: bool) -> Option<Vec<u8>> {
    let mut members: BTreeMap<String, &RawValue> = serde_json::from_slice(json).ok()?;
    if members.get("stream")?.get() != "true" {
        return None;
    }
    let original_options = members.remove("stream_options").map_or("", RawValue::get);
    let mut options: Map<String, Value> =
        serde_json::from_str(original_options).unwrap_or_default();
    let is_set = options.remove("include_usage") == Some(true.into());
    if is_set == include_usage {
        return None;
    }
    if include_usage {
        options.insert("include_usage".to_owned(), true.into());
    }
    let written_options = to_raw_value(&options).ok()?;
    if !options.is_empty() {
        members.insert("stream_options".to_owned(), &written_options);
    }
    serde_json::to_vec(&members).ok()
}

/// A body whose start was already read.
struct PartlyRead {
    start: Bytes,
    rest: Body,
}

impl http_body::Body for PartlyRead {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if !self.start.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.start)))));
        }
        Pin::new(&mut self.rest)
            .poll_frame(cx)
            .map_err(|error| error.into_inner())
    }
}
