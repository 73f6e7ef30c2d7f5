//! The protocol-independent interface for handling requests.

use super::info::ConnInfo;
use super::upload::Upload;
use bytes::Bytes;
use dgate_core::upstream::HeaderCase;
use http::{HeaderMap, Request, Response, StatusCode};
use std::sync::Arc;

/// The interface through which the server passes requests to a gateway.
pub trait Handler: Clone + Send + Sync + 'static {
    /// The response body type.
    type Body: http_body::Body<Data = Bytes, Error = axum_core::Error> + Unpin + Send + 'static;
    /// The response future. It is dropped if the client closes the connection.
    type Future: Future<Output = Response<Self::Body>> + Send + 'static;

    /// Handles a request. Implementations should call [`check_limits`](super::check_limits) first.
    fn call(&self, conn: &Arc<ConnInfo>, req: Request<Upload>) -> Self::Future;

    /// Reports that a response was cut off while the server still held some of its data, which the
    /// body cannot tell if that was its last frame. Implemented by `dgate-gateway`.
    fn abort_body(_body: &mut Self::Body) {}

    /// Returns the problem document for a request that never reaches the handler, because hyper
    /// rejected it (400, 414, 431) or its headers timed out (408).
    fn refusal(&self, status: StatusCode) -> Bytes;

    /// Like [`Self::refusal`], but also receives the connection and the partial head for the access
    /// log. `detail` explains why the head is malformed. Implemented by `dgate-gateway`.
    fn refuse_head(
        &self,
        _conn: &ConnInfo,
        _head: &[u8],
        status: StatusCode,
        _detail: Option<&str>,
    ) -> Bytes {
        self.refusal(status)
    }

    /// Returns the response headers to add when a request never reaches the handler. Implemented by
    /// `dgate-gateway`.
    fn refusal_headers(&self) -> HeaderMap {
        HeaderMap::new()
    }

    /// Returns the letter case to use for header names in HTTP/1 responses.
    fn header_case(&self) -> HeaderCase {
        HeaderCase::Lower
    }

    /// Returns the maximum number of concurrent requests on a new HTTP/2 connection. Implemented by
    /// `dgate-gateway`.
    fn max_http2_streams(&self) -> u32 {
        dgate_model::config::LimitsConfig::MAX_HTTP2_STREAMS
    }
}

/// Calls [`Handler::abort_body`] if it is dropped before its frame has been sent.
pub(super) struct SendingFrame<'a, B> {
    body: Option<&'a mut B>,
    abort_body: fn(&mut B),
}

impl<'a, B> SendingFrame<'a, B> {
    pub(super) fn new(body: &'a mut B, abort_body: fn(&mut B)) -> Self {
        Self {
            body: Some(body),
            abort_body,
        }
    }

    pub(super) fn finish(mut self) {
        self.body = None;
    }
}

impl<B> Drop for SendingFrame<'_, B> {
    fn drop(&mut self) {
        if let Some(body) = self.body.take() {
            (self.abort_body)(body);
        }
    }
}
