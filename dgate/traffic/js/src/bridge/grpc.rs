//! Appends the `grpc-status` trailers to a gRPC response whose body a module has replaced, and
//! applies changes to `response.trailers`.
//!
//! The trailers come from the response that the new one was created from, as in
//! `new Response(body, response)` or with its `Headers`, so other calls of the same hook cannot
//! affect them. Only if that source is unknown or unread are they selected from all the responses
//! that the hook has read.
//!
//! The trailers of other protocols are not copied, because they may be checksums of the old body.

use super::body_buffer::BodySource;
use crate::engine::call::Call;
use crate::engine::grpc_trailers::{BodyProgress, BodyTrailers, FallbackTrailers};
use bytes::Bytes;
use dgate_core::grpc::{MESSAGE, STATUS, Variant};
use dgate_core::{Body, Response};
use http::{HeaderMap, HeaderName, StatusCode};
use http_body::{Body as _, Frame};
use http_body_util::BodyExt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

const DETAILS: HeaderName = HeaderName::from_static("grpc-status-details-bin");

/// Records the trailers of a body that the hook has read.
#[cold]
pub(super) fn record_trailers(call: &Call, source: BodySource, trailers: &HeaderMap) {
    if !trailers.contains_key(STATUS) {
        return;
    }
    let is_from_service = match source {
        BodySource::Response | BodySource::Service(_) => true,
        BodySource::Fetched => false,
        BodySource::Request | BodySource::HandlerRequest | BodySource::Constructed => return,
    };
    let fallback = call.grpc_trailers.get_or_init(Arc::default);
    fallback.offer(trailers, is_from_service);
}

/// Adds trailers to a response whose body the hook has created, if it is a gRPC response.
pub(super) fn add_trailers(
    call: &Call,
    source: Option<Arc<BodyTrailers>>,
    response: &mut Response,
) {
    if response.status() != StatusCode::OK
        || Variant::from_headers(response.headers()) != Some(Variant::Native)
    {
        return;
    }
    let header_status = status_from_headers(response.headers());
    // A trailers-only response must remain a single frame.
    if header_status.is_some() && response.body().is_end_stream() {
        return;
    }
    let messages = std::mem::take(response.body_mut());
    *response.body_mut() = Body::new(BodyWithStatus {
        messages: Some(messages),
        header_status,
        source,
        fallback: call.grpc_trailers.get_or_init(Arc::default).clone(),
    });
}

/// Applies a module's changes to the trailers of a received body. The module has then read a clone
/// of the body, and forwards the original.
pub(super) fn apply_edits(source: Option<&BodyTrailers>, body: &mut Body) {
    let Some(mut edited) = source.and_then(BodyTrailers::edited) else {
        return;
    };
    *body = Body::new(std::mem::take(body).map_frame(move |frame| {
        if frame.is_trailers() {
            return Frame::trailers(std::mem::take(&mut edited));
        }
        frame
    }));
}

/// Builds trailers from the gRPC status in a response's headers, if present.
fn status_from_headers(headers: &HeaderMap) -> Option<HeaderMap> {
    if !headers.contains_key(STATUS) {
        return None;
    }
    let mut trailers = HeaderMap::new();
    for name in [STATUS, MESSAGE, DETAILS] {
        if let Some(value) = headers.get(&name) {
            trailers.insert(name, value.clone());
        }
    }
    Some(trailers)
}

/// A body that appends the gRPC status as trailers. It never invents a status, because an
/// incomplete call must not look successful.
struct BodyWithStatus {
    /// `None` after the last message, or after an error.
    messages: Option<Body>,
    header_status: Option<HeaderMap>,
    source: Option<Arc<BodyTrailers>>,
    fallback: Arc<FallbackTrailers>,
}

impl BodyWithStatus {
    fn take_trailers(&mut self) -> Option<HeaderMap> {
        if self.header_status.is_some() {
            return self.header_status.take();
        }
        match self.source.as_deref().map(BodyTrailers::progress) {
            Some(BodyProgress::Ended(trailers)) => Some(trailers),
            Some(BodyProgress::Started) => None,
            Some(BodyProgress::Unread) | None => self.fallback.get(),
        }
    }
}

impl http_body::Body for BodyWithStatus {
    type Data = Bytes;
    type Error = axum_core::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let this = self.get_mut();
        let Some(messages) = &mut this.messages else {
            return Poll::Ready(None);
        };
        let last = match ready!(Pin::new(messages).poll_frame(cx)) {
            Some(Ok(frame)) => return Poll::Ready(Some(Ok(frame))),
            Some(Err(error)) => Some(Err(error)),
            None => this.take_trailers().map(Frame::trailers).map(Ok),
        };
        this.messages = None;
        Poll::Ready(last)
    }

    fn is_end_stream(&self) -> bool {
        self.messages.is_none()
    }
}
