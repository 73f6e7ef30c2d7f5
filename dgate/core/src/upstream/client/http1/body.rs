//! The HTTP/1.1 response body. Polling it drives the connection, which returns to the pool when the
//! body ends.

use super::super::early_response::HeldResponseEnd;
use super::super::transfer::{HeadReceived, IdleTimer, TransferContext};
use super::chunks::ChunkedDecoder;
use super::head::Framing;
use super::{Http1Connection, Pools};
use crate::body::{Body, BoxError};
use crate::error::{Error, ErrorKind};
use bytes::Bytes;
use http::HeaderMap;
use http_body::{Frame, SizeHint};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::time::Instant;

/// Creates the body for a response whose head arrived at `now`. `upload_rejected` means that a
/// request with a body received a non-2xx response.
pub(super) fn new(
    mut h1: Box<Http1Connection>,
    framing: Framing,
    upload_rejected: bool,
    pools: &Arc<Pools>,
    transfer: &TransferContext<'_>,
    now: Instant,
) -> (Body, HeadReceived) {
    // Most bodies arrive together with the head.
    if let Framing::Length(length) = framing
        && length <= h1.unread.len() as u64
    {
        let data = h1.unread.split_to(length as usize);
        h1.release(pools, now);
        let body = if data.is_empty() {
            Body::empty()
        } else {
            Body::from(data)
        };
        return (body, HeadReceived::with_whole_body(now));
    }
    let body = Body::new(StreamedBody {
        h1: Some(h1),
        pools: pools.clone(),
        framing,
        upload_rejected,
        chunks: ChunkedDecoder::default(),
        delayed_end: None,
        last: None,
        idle: transfer.idle_timer(),
    });
    (body, HeadReceived::before_body(now))
}

struct StreamedBody {
    /// `None` once all body data has been read.
    h1: Option<Box<Http1Connection>>,
    pools: Arc<Pools>,
    /// For `Framing::Length`, holds the number of bytes remaining.
    framing: Framing,
    upload_rejected: bool,
    chunks: ChunkedDecoder,
    /// The last data frame, held back until an accepted upload finishes.
    delayed_end: Option<Box<HeldResponseEnd>>,
    /// The trailers or the error that follow the data.
    last: Option<Box<Result<HeaderMap, Error>>>,
    idle: IdleTimer,
}

fn reset_error(cause: impl Into<BoxError>) -> Error {
    Error::new(ErrorKind::UpstreamReset)
        .with_cause(cause)
        .with_responsible("the endpoint")
}

/// Returns whether the error is a normal end of a close-delimited body. Many TLS servers omit
/// `close_notify`, and closing a socket with an unread upload resets the connection.
fn is_close(error: &Error, upload_rejected: bool) -> bool {
    let cause = std::error::Error::source(error).and_then(|e| e.downcast_ref::<io::Error>());
    match cause.map(io::Error::kind) {
        Some(io::ErrorKind::UnexpectedEof) => true,
        Some(io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe) => upload_rejected,
        _ => false,
    }
}

impl StreamedBody {
    /// Decodes the result of one read into body data, which may be empty. `has_more` is `Ok(false)`
    /// at EOF.
    fn decode_read(
        &mut self,
        mut h1: Box<Http1Connection>,
        has_more: Result<bool, Error>,
    ) -> Bytes {
        let (mut data, ended) = match (has_more, &mut self.framing) {
            (Err(error), Framing::Close) if is_close(&error, self.upload_rejected) => {
                (Bytes::new(), Ok(true))
            }
            (Err(error), _) => (Bytes::new(), Err(error)),
            (Ok(has_more), Framing::Close) => (std::mem::take(&mut h1.unread), Ok(!has_more)),
            (Ok(false), _) => (
                Bytes::new(),
                Err(reset_error(
                    "the connection closed before the end of the body",
                )),
            ),
            (Ok(true), Framing::Length(remaining)) => {
                let length = (*remaining).min(h1.unread.len() as u64);
                *remaining -= length;
                (h1.unread.split_to(length as usize), Ok(*remaining == 0))
            }
            (Ok(true), Framing::Chunked) => (
                self.chunks.decode(&mut h1.unread),
                self.chunks.has_ended().map_err(reset_error),
            ),
        };
        match ended {
            Ok(false) => self.h1 = Some(h1),
            Ok(true) => {
                let trailers = self.chunks.trailers().map_err(reset_error);
                if trailers.is_ok() && h1.is_sending() && !self.upload_rejected {
                    let last = (!data.is_empty()).then(|| Frame::data(std::mem::take(&mut data)));
                    self.delayed_end = Some(h1.finish(self.pools.clone(), self.idle.limit(), last));
                } else if trailers.is_ok() {
                    h1.release(&self.pools, Instant::now());
                }
                self.last = trailers.transpose().map(Box::new);
            }
            Err(error) => self.last = Some(Box::new(Err(error))),
        }
        data
    }
}

impl http_body::Body for StreamedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        while let Some(mut h1) = self.h1.take() {
            let Poll::Ready(has_more) = h1.poll_fill(cx) else {
                self.h1 = Some(h1);
                return self
                    .idle
                    .poll_waiting(cx)
                    .map(|error| Some(Err(error.into())));
            };
            let data = self.decode_read(h1, has_more);
            if !data.is_empty() {
                self.idle.record_progress();
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
        }
        if let Some(delayed_end) = &mut self.delayed_end {
            let data = ready!(delayed_end.poll(cx));
            self.delayed_end = None;
            if let Some(data) = data {
                return Poll::Ready(Some(Ok(data)));
            }
        }
        Poll::Ready(self.last.take().map(|last| Ok(Frame::trailers((*last)?))))
    }

    fn is_end_stream(&self) -> bool {
        self.h1.is_none() && self.delayed_end.is_none() && self.last.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        match self.framing {
            Framing::Length(remaining) => SizeHint::with_exact(
                remaining + HeldResponseEnd::length(self.delayed_end.as_deref()),
            ),
            _ => SizeHint::default(),
        }
    }
}
