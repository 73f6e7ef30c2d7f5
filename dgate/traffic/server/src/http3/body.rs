//! The body of an HTTP/3 request.
//!
//! An HTTP/3 head does not indicate whether a body follows, because QUIC signals the end of the
//! stream, possibly in a later packet. [`BodyReader`] therefore reads one frame ahead. It also
//! validates the body against `Content-Length`, which h3 does not do.

use super::fields::check_trailers;
use super::frames::Violation;
use super::transport::RequestHalf;
use crate::upload::discard::{BodyDiscarder, DiscardableBody};
use crate::upload::failure::upload_error;
use bytes::{Buf, Bytes};
use dgate_core::BoxError;
use h3::error::StreamError;
use http_body::{Body, Frame, SizeHint};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::sync::oneshot;

/// An error while reading a request.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error(transparent)]
    Violation(Violation),
    #[error(transparent)]
    Stream(StreamError),
}

impl ReadError {
    fn into_upload_error(self) -> BoxError {
        let is_aborted = match &self {
            // The transport reports a reset stream or a closed connection with quinn's error.
            Self::Stream(StreamError::Undefined { 0: cause, .. }) => cause.is::<quinn::ReadError>(),
            Self::Stream(
                StreamError::RemoteTerminate { .. } | StreamError::ConnectionError { .. },
            ) => true,
            Self::Stream(_) | Self::Violation(_) => false,
        };
        upload_error(self, is_aborted)
    }
}

impl From<StreamError> for ReadError {
    fn from(error: StreamError) -> Self {
        let violation = match &error {
            StreamError::Undefined { 0: cause, .. } => cause.downcast_ref().copied(),
            StreamError::HeaderTooBig { .. } => Some(Violation::TooLarge),
            _ => None,
        };
        violation.map_or(Self::Stream(error), Self::Violation)
    }
}

/// Reads a request's data frames and trailers.
pub(super) struct BodyReader {
    stream: RequestHalf,
    state: ReadState,
    /// The number of bytes still expected, if the request has a `Content-Length`.
    remaining: Option<u64>,
    peeked: Option<Frame<Bytes>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadState {
    Data,
    Trailers,
    End,
    Failed,
}

impl BodyReader {
    pub(super) fn new(stream: RequestHalf, length: Option<u64>) -> Self {
        Self {
            stream,
            state: ReadState::Data,
            remaining: length,
            peeked: None,
        }
    }

    /// Reads ahead to the next frame or the end of the stream.
    pub(super) fn poll_peek(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ReadError>> {
        if self.peeked.is_none() {
            self.peeked = ready!(self.poll_stream(cx)).inspect_err(|error| {
                self.state = ReadState::Failed;
                if let ReadError::Violation(violation) = error {
                    self.stream.stop_sending(violation.code());
                }
            })?;
        }
        Poll::Ready(Ok(()))
    }

    pub(super) fn has_ended(&self) -> bool {
        self.state == ReadState::End && self.peeked.is_none()
    }

    fn poll_stream(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Frame<Bytes>>, ReadError>> {
        let malformed =
            |reason| Poll::Ready(Err(ReadError::Violation(Violation::Malformed(reason))));
        if self.state == ReadState::Data {
            let data = ready!(self.stream.poll_recv_data(cx))?;
            if let Some(data) = data.map(|mut data| data.copy_to_bytes(data.remaining())) {
                if let Some(remaining) = &mut self.remaining {
                    match remaining.checked_sub(data.len() as u64) {
                        Some(rest) => *remaining = rest,
                        None => return malformed("the body is longer than Content-Length"),
                    }
                }
                return Poll::Ready(Ok(Some(Frame::data(data))));
            }
            if self.remaining.is_some_and(|remaining| remaining > 0) {
                return malformed("the body is shorter than Content-Length");
            }
            self.state = ReadState::Trailers;
        }
        match self.state {
            ReadState::Trailers => {
                let trailers = ready!(self.stream.poll_recv_trailers(cx))?;
                if let Some(Err(reason)) = trailers.as_ref().map(check_trailers) {
                    return malformed(reason);
                }
                self.state = ReadState::End;
                Poll::Ready(Ok(trailers.map(Frame::trailers)))
            }
            // quinn reports a reset once, and then a clean end.
            ReadState::Failed => malformed("the body has already failed"),
            ReadState::Data | ReadState::End => Poll::Ready(Ok(None)),
        }
    }

    fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Frame<Bytes>>, ReadError>> {
        ready!(self.poll_peek(cx))?;
        let frame = self.peeked.take();
        // Check for excess data now, so that an overlong body can fail before the upstream receives
        // its full declared length.
        if self.remaining == Some(0) {
            let _ = self.poll_peek(cx)?;
        }
        Poll::Ready(Ok(frame))
    }

    fn remaining(&self) -> Option<u64> {
        let peeked = self.peeked.as_ref().and_then(Frame::data_ref);
        Some(self.remaining? + peeked.map_or(0, Bytes::len) as u64)
    }
}

/// The request body that is passed to the handler.
pub(super) struct Http3Body {
    /// The content, and the channel that passes its unread part to [`BodyDiscarder`]. `None` after
    /// the end.
    unread: Option<(BodyReader, oneshot::Sender<BodyReader>)>,
}

impl Http3Body {
    /// Returns the body, and a discarder that drains any unread data, possibly after the response.
    pub(super) fn new(content: BodyReader) -> (Self, BodyDiscarder) {
        let (discarder, return_sender) = BodyDiscarder::new();
        let unread = Some((content, return_sender));
        (Self { unread }, discarder)
    }
}

impl DiscardableBody for BodyReader {
    /// Only the time is limited, because Chromium displays no response if its upload is
    /// interrupted.
    const MAX_BYTES: usize = usize::MAX;

    fn poll_discard(&mut self, cx: &mut Context<'_>) -> Poll<Option<usize>> {
        let frame = ready!(self.poll_frame(cx)).ok().flatten();
        Poll::Ready(frame.map(|frame| frame.data_ref().map_or(0, Bytes::len)))
    }
}

impl Body for Http3Body {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        let Some((content, _)) = &mut this.unread else {
            return Poll::Ready(None);
        };
        let frame = ready!(content.poll_frame(cx));
        if content.has_ended() {
            this.unread = None;
        }
        Poll::Ready(frame.map_err(ReadError::into_upload_error).transpose())
    }

    fn is_end_stream(&self) -> bool {
        self.unread.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        let Some((content, _)) = &self.unread else {
            return SizeHint::with_exact(0);
        };
        let remaining = content.remaining();
        remaining.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

impl Drop for Http3Body {
    fn drop(&mut self) {
        if let Some((content, return_sender)) = self.unread.take() {
            let _ = return_sender.send(content);
        }
    }
}
