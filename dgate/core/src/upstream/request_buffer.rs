//! Implements a service's `request_buffer`: reads a request body of unknown length into memory, and
//! sends it with `Content-Length`. WSGI and CGI applications would otherwise treat a chunked body
//! as empty.

use crate::body::{Body, BoxError, BoxFuture, Request, Response, with_read_timeout};
use crate::error::{Error, ErrorKind};
use crate::exchange::Exchange;
use crate::grpc::Variant;
use crate::layer::body_limit;
use crate::pipeline::{Answer, Pipeline};
use bytes::Bytes;
use http::header::{CONTENT_LENGTH, TRAILER, TRANSFER_ENCODING};
use http_body::Body as _;
use http_body_util::BodyExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The bytes that all requests of a service can buffer concurrently, unless the limit for one body
/// is higher.
const SERVICE_BUDGET: u64 = 256 * 1024 * 1024;

/// The `request_buffer` setting of one service, which all its routes share.
pub(super) struct RequestBuffer {
    max_body: u64,
    available: AtomicU64,
}

impl RequestBuffer {
    pub(super) fn new(max_body: u64) -> Self {
        Self {
            max_body,
            available: AtomicU64::new(max_body.max(SERVICE_BUDGET)),
        }
    }

    /// Replaces the body with its buffered data. Trailers are dropped, because HTTP/1.1 can send
    /// them only after chunks.
    async fn fill(
        self: Arc<Self>,
        req: &mut Request,
        idle_timeout: Option<Duration>,
    ) -> Result<(), Error> {
        body_limit::apply_named(req, self.max_body, "the service's `request_buffer`")?;
        let mut body = with_read_timeout(std::mem::take(req.body_mut()), idle_timeout);
        let mut buffered = BufferedData {
            bytes: Vec::new(),
            owner: self,
        };
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(Error::from_request_body)?;
            if let Some(data) = frame.data_ref() {
                buffered.append(data)?;
            }
        }
        let headers = req.headers_mut();
        headers.remove(TRANSFER_ENCODING);
        headers.remove(TRAILER);
        // This fails only if a hook has filled the map, and the body still reports its length then.
        drop(headers.try_insert(CONTENT_LENGTH, buffered.bytes.len().into()));
        *req.body_mut() = Body::from(Bytes::from_owner(buffered));
        Ok(())
    }
}

/// Bytes that count against the service's budget until they are dropped.
struct BufferedData {
    bytes: Vec<u8>,
    owner: Arc<RequestBuffer>,
}

impl BufferedData {
    fn append(&mut self, data: &[u8]) -> Result<(), Error> {
        let available = &self.owner.available;
        let reserved = available.try_update(Relaxed, Relaxed, |bytes| {
            bytes.checked_sub(data.len() as u64)
        });
        if reserved.is_err() {
            let cause =
                "concurrent uploads have used up the memory for the service's `request_buffer`";
            let setting = "`request_buffer` of the service";
            let reason = "concurrent uploads have used up its memory";
            let error = Error::from_setting(ErrorKind::Overloaded, setting, reason);
            return Err(error.with_cause(cause));
        }
        self.bytes.extend_from_slice(data);
        Ok(())
    }
}

impl AsRef<[u8]> for BufferedData {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for BufferedData {
    fn drop(&mut self) {
        self.owner
            .available
            .fetch_add(self.bytes.len() as u64, Relaxed);
    }
}

/// Buffers request bodies with a [`RequestBuffer`] before calling the service's stack.
pub(super) struct BufferedStack {
    pub(super) buffer: Arc<RequestBuffer>,
    /// The maximum time between request body frames, from `timeouts.request`.
    pub(super) idle_timeout: Option<Duration>,
    pub(super) inner: Pipeline,
}

impl Answer for BufferedStack {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        let has_length = req.body().is_end_stream() || req.body().size_hint().exact().is_some();
        // A gRPC client may wait for a response before it ends its request.
        if has_length || Variant::from_request(&req).is_some() {
            return self.inner.answer_in(ctx, req);
        }
        let buffer = self.buffer.clone();
        let idle_timeout = self.idle_timeout;
        let inner = self.inner.clone();
        Box::pin(async move {
            buffer.fill(&mut req, idle_timeout).await?;
            inner.answer_in(ctx, req).await
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_body_uses_the_budget_until_it_is_dropped() {
        let buffer = Arc::new(RequestBuffer {
            max_body: 4,
            available: AtomicU64::new(6),
        });
        let upload = || Request::new(Body::from("1234"));
        let mut first = upload();
        assert!(buffer.clone().fill(&mut first, None).await.is_ok());
        let second = buffer.clone().fill(&mut upload(), None).await;
        assert!(second.is_err_and(|error| error.kind() == ErrorKind::Overloaded));
        drop(first);
        assert_eq!(buffer.available.load(Relaxed), 6);
    }
}
