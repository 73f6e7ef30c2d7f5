//! What answers the requests of a connection, whatever its protocol is.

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

    /// Returns the problem document for a request that never reaches the handler, because hyper
    /// rejected it (400, 414, 431) or its headers timed out (408).
    fn refusal(&self, status: StatusCode) -> Bytes;

    /// Like [`Self::refusal`], with the connection and what has arrived of the head, for the access log.
    /// `detail` says why the head is malformed.
    #[doc(hidden)]
    fn refuse_head(
        &self,
        _conn: &ConnInfo,
        _head: &[u8],
        status: StatusCode,
        _detail: Option<&str>,
    ) -> Bytes {
        self.refusal(status)
    }

    /// Returns the headers to add to the response when a request never reaches the handler.
    #[doc(hidden)]
    fn refusal_headers(&self) -> HeaderMap {
        HeaderMap::new()
    }

    /// Returns the letter case to use for header names in HTTP/1 responses.
    fn header_case(&self) -> HeaderCase {
        HeaderCase::Lower
    }

    /// The maximum number of concurrent requests on a new HTTP/2 connection.
    #[doc(hidden)]
    fn max_http2_streams(&self) -> u32 {
        dgate_model::config::LimitsConfig::MAX_HTTP2_STREAMS
    }
}
