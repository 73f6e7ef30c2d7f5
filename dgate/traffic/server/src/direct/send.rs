//! Writes responses on the HTTP/1.1 fast path. The buffer is freed while waiting for body data, so
//! an idle event stream uses little memory.

use super::response::{Framing, Head};
use crate::state::ConnState;
use crate::wire::{ConnectionIo, Transport};
use bytes::{Buf, Bytes};
use dgate_core::internal::write_batching;
use http_body::{Body, Frame};
use std::io::{self, IoSlice, Write};
use std::mem::take;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::AsyncWrite;

/// Frames up to this size are copied, so that several of them can be sent in one write.
const MAX_COPIED_FRAME: usize = 4 * 1024;
/// Small frames are coalesced up to this size.
const MAX_JOINED_BYTES: usize = 32 * 1024;
/// The number of frames and writes to process before yielding to other tasks.
const STEPS_PER_POLL: usize = 64;

/// Writes one response, and holds its unwritten data.
pub(super) struct ResponseWriter<B> {
    /// The head, small frames and the sizes of chunks. They are written first, then `data`, then
    /// `suffix`.
    buffer: Vec<u8>,
    /// Number of bytes of `buffer` that are written.
    written: usize,
    data: Bytes,
    suffix: &'static [u8],
    /// `None` after its last frame, unless that frame is in `data`.
    body: Option<B>,
    /// Whether `data` is the body's last frame.
    holds_last_frame: bool,
    /// [`Handler::abort_body`](crate::Handler::abort_body).
    abort_body: fn(&mut B),
    /// For `Framing::Length`, the number of bytes that remain.
    framing: Framing,
    /// The body's error, which is reported after the preceding bytes are sent.
    failed: Option<io::Error>,
}

impl<B> ResponseWriter<B> {
    pub(super) fn new(head: Head, body: B, abort_body: fn(&mut B)) -> Self {
        Self {
            buffer: head.buffer,
            written: 0,
            data: Bytes::new(),
            suffix: b"",
            body: Some(body),
            holds_last_frame: false,
            abort_body,
            framing: head.framing,
            failed: None,
        }
    }
}

impl<B> Drop for ResponseWriter<B> {
    fn drop(&mut self) {
        if self.holds_last_frame
            && let Some(body) = &mut self.body
        {
            (self.abort_body)(body);
        }
    }
}

impl<B: Body<Data = Bytes, Error = axum_core::Error> + Unpin> ResponseWriter<B> {
    /// Ready when the whole response is sent.
    pub(super) fn poll<S: Transport>(
        &mut self,
        wire: &mut ConnectionIo<S>,
        state: &ConnState,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let mut wire = Pin::new(wire);
        let mut is_body_pending = false;
        for _ in 0..STEPS_PER_POLL {
            if !is_body_pending && self.has_room() {
                is_body_pending = self.poll_body(cx).is_pending();
                if self.body.is_none() || self.holds_last_frame {
                    state.end_call();
                }
                continue;
            }
            let parts = [&self.buffer[self.written..], &self.data, self.suffix];
            if parts.iter().any(|part| !part.is_empty()) {
                let written = match parts {
                    [only, [], []] | [[], only, []] => wire.as_mut().poll_write(cx, only),
                    _ => wire
                        .as_mut()
                        .poll_write_vectored(cx, &parts.map(IoSlice::new)),
                };
                match ready!(written)? {
                    0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    written => self.advance(written),
                }
            } else if self.failed.is_some() {
                // The connection is about to close, which would discard data not yet written to the
                // kernel.
                ready!(write_batching::without_batching(|| wire
                    .as_mut()
                    .poll_flush(cx)))?;
                return Poll::Ready(self.failed.take().map_or(Ok(()), Err));
            } else {
                // The flush also detects client disconnects.
                ready!(wire.as_mut().poll_flush(cx))?;
                return match self.body {
                    Some(_) => Poll::Pending,
                    None => Poll::Ready(Ok(())),
                };
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Returns whether another frame can be buffered before the next write.
    fn has_room(&self) -> bool {
        self.body.is_some()
            && self.data.is_empty()
            && self.suffix.is_empty()
            && self.buffer.len() < MAX_JOINED_BYTES
    }

    /// Buffers the next body frame, or finishes the body.
    fn poll_body(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(body) = &mut self.body else {
            return Poll::Ready(());
        };
        if self.framing == Framing::Length(0) || body.is_end_stream() {
            self.end();
            return Poll::Ready(());
        }
        match ready!(Pin::new(body).poll_frame(cx)).map(|frame| frame.map(Frame::into_data)) {
            Some(Ok(Ok(data))) => self.add(data),
            // Trailers end the body. They are dropped, because fast path requests never carry
            // `TE: trailers`.
            Some(Ok(Err(_))) | None => self.end(),
            Some(Err(error)) => self.fail(io::Error::other(error)),
        }
        Poll::Ready(())
    }

    fn add(&mut self, mut data: Bytes) {
        let mut suffix: &'static [u8] = b"";
        match &mut self.framing {
            // An empty chunk would end the body.
            _ if data.is_empty() => return,
            Framing::Length(left) => {
                // More than the announced length would be read as the next response.
                data.truncate(usize::try_from(*left).unwrap_or(usize::MAX));
                *left -= data.len() as u64;
            }
            Framing::Chunks => {
                // Writing to a vector cannot fail.
                let _ = write!(self.buffer, "{:X}\r\n", data.len());
                suffix = b"\r\n";
            }
        }
        if data.len() <= MAX_COPIED_FRAME {
            self.buffer.extend_from_slice(&data);
            self.buffer.extend_from_slice(suffix);
            if self.framing == Framing::Length(0) {
                self.body = None;
            }
        } else {
            self.holds_last_frame = self.framing == Framing::Length(0);
            if self.framing == Framing::Chunks && self.body.as_ref().is_some_and(B::is_end_stream) {
                // Send the terminating chunk in the same write.
                self.holds_last_frame = true;
                suffix = b"\r\n0\r\n\r\n";
            }
            self.data = data;
            self.suffix = suffix;
        }
    }

    fn end(&mut self) {
        self.body = None;
        match self.framing {
            Framing::Length(0) => {}
            Framing::Length(_) => self.fail(io::Error::other(
                "the response body is shorter than its announced length",
            )),
            Framing::Chunks => self.buffer.extend_from_slice(b"0\r\n\r\n"),
        }
    }

    fn fail(&mut self, error: io::Error) {
        self.body = None;
        self.failed = Some(error);
    }

    /// Removes written bytes, and frees their memory.
    fn advance(&mut self, mut written: usize) {
        self.written += written;
        if self.written < self.buffer.len() {
            return;
        }
        written = take(&mut self.written) - take(&mut self.buffer).len();
        if written < self.data.len() {
            return self.data.advance(written);
        }
        written -= take(&mut self.data).len();
        self.suffix = &self.suffix[written..];
        if self.holds_last_frame {
            self.body = None;
        }
    }
}
