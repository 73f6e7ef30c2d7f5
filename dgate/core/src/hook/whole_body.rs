//! Provides the full response body to a plugin that transforms it, even for range and conditional
//! requests.
//!
//! The upstream evaluates ranges and conditions against the original body. Always removing them
//! would disable range requests for videos and 304 responses for images, so the request is repeated
//! only when the response requires it. This happens before the next request handler or the
//! service, so no earlier modifier runs twice. Modules cannot declare what they will change, and use `whole_response` instead.

use super::partial::{drop_body, is_empty};
use crate::body::{Body, BoxError, BoxFuture, Request, Response};
use crate::exchange::Exchange;
use crate::pipeline::deferred::Deferred;
use crate::pipeline::{Answer, Pipeline};
use http::header::{CONTENT_RANGE, IF_MODIFIED_SINCE, IF_NONE_MATCH, IF_RANGE, RANGE};
use http::{HeaderMap, HeaderName, StatusCode};
use std::sync::Arc;

/// The range and conditional headers, which can result in a partial or empty response.
static PARTIAL_HEADERS: [HeaderName; 4] = [RANGE, IF_RANGE, IF_NONE_MATCH, IF_MODIFIED_SINCE];

/// Ensures that a plugin that transforms bodies receives the full response instead of a 206, 304 or
/// 416.
///
/// `will_transform` inspects the head of a 206, a 304 or the full response, and returns whether the
/// plugin would transform the body.
pub fn require_whole_body(
    ctx: &Exchange,
    req: &mut Request,
    will_transform: impl Fn(&Response) -> bool + Send + Sync + 'static,
) {
    if !req.method().is_safe() {
        // On a write, conditional headers are preconditions and must be preserved.
        return;
    }
    let will_transform = Arc::new(will_transform);
    let repeater = move |inner| {
        let will_transform = will_transform.clone();
        Pipeline::of(WholeBody {
            will_transform,
            inner,
        })
    };
    Deferred::add_repeater(ctx, Arc::new(repeater));
}

fn remove_partial_headers(headers: &mut HeaderMap) {
    for name in &PARTIAL_HEADERS {
        headers.remove(name);
    }
}

/// Returns whether this is a `multipart/byteranges` response, which has no top-level
/// `Content-Range`.
fn has_several_ranges(response: &Response) -> bool {
    response.status() == StatusCode::PARTIAL_CONTENT
        && !response.headers().contains_key(CONTENT_RANGE)
}

struct WholeBody<F> {
    will_transform: Arc<F>,
    inner: Pipeline,
}

fn needs_full_response(response: &Response, will_transform: impl Fn(&Response) -> bool) -> bool {
    match response.status() {
        // 416 and multi-range responses do not reveal the full body's content type.
        StatusCode::RANGE_NOT_SATISFIABLE => true,
        _ if has_several_ranges(response) => true,
        StatusCode::PARTIAL_CONTENT | StatusCode::NOT_MODIFIED => will_transform(response),
        _ => false,
    }
}

impl<F: Fn(&Response) -> bool + Send + Sync + 'static> Answer for WholeBody<F> {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        let inner = self.inner.clone();
        let send = move |mut req: Request| inner.answer_in(ctx.new_call(&mut req), req);
        let will_transform = self.will_transform.clone();
        let (head, body) = req.into_parts();
        let mut unconditional_head = head.clone();
        remove_partial_headers(&mut unconditional_head.headers);
        if !is_empty(&body) {
            // A request with a body cannot be repeated, so ask for the full response on the first
            // attempt.
            return send(Request::from_parts(unconditional_head, body));
        }
        Box::pin(async move {
            let first_response = send(Request::from_parts(head.clone(), body)).await?;
            if !needs_full_response(&first_response, &*will_transform) {
                return Ok(first_response);
            }
            let first_response = drop_body(first_response);
            let full_response =
                send(Request::from_parts(unconditional_head, Body::empty())).await?;
            let will_transform = will_transform(&full_response);
            if has_several_ranges(&first_response)
                && full_response.status() == StatusCode::OK
                && !will_transform
            {
                // The body is not transformed, so request the ranges again instead of sending a
                // potentially large file.
                drop(full_response);
                return send(Request::from_parts(head, Body::empty())).await;
            }
            if first_response.status() == StatusCode::PARTIAL_CONTENT || will_transform {
                return Ok(full_response);
            }
            Ok(first_response)
        })
    }
}
