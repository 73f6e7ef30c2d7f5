//! Serializes and writes HTTP/1.1 requests. Body framing is decided only here, so the framing
//! headers always match the body.

use super::super::absolute_form::ForwardProxy;
use super::super::connect::Stream;
use super::super::outgoing::OutgoingRequest;
use crate::body::Body;
use crate::buffer::put_header;
use crate::error::{Error, ErrorKind};
use crate::upstream::hop::options;
use bytes::{Buf, Bytes};
use http::{HeaderMap, HeaderName, header};
use http_body::{Body as _, Frame};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::AsyncWrite;

/// The number of writes after which the task yields.
const MAX_WRITES_PER_POLL: usize = 64;

/// Fields that must not be trailers (RFC 9110 §6.5.1).
const FORBIDDEN_TRAILERS: [&str; 12] = [
    "authorization",
    "cache-control",
    "content-encoding",
    "content-length",
    "content-range",
    "content-type",
    "host",
    "max-forwards",
    "set-cookie",
    "te",
    "trailer",
    "transfer-encoding",
];

/// Writes one request and tracks the part that remains unsent.
pub(super) struct RequestWriter {
    /// The head or the size of a chunk. It is written first, then `data`, then `suffix`.
    prefix: Vec<u8>,
    data: Bytes,
    suffix: &'static [u8],
    /// `None` once the last frame has been read.
    body: Option<Body>,
    /// The bytes remaining of the declared `Content-Length`, or `None` for a chunked body.
    remaining: Option<u64>,
    /// The names declared in the `Trailer` header. Other trailers are dropped.
    trailers: Vec<HeaderName>,
    has_written: bool,
    /// Delays a graceful shutdown while the upload continues after a 2xx response.
    pub(super) shutdown_guard: Option<Box<dyn Send>>,
    /// The namespace for logging a stalled upload. Set together with `shutdown_guard`.
    pub(super) namespace: Option<Arc<str>>,
}

/// Why a request cannot be written.
pub(super) enum SendError {
    Body(Error),
    Connection(io::Error),
}

impl RequestWriter {
    /// Serializes the request head. With `title_case`, header names are written like
    /// `Content-Type`.
    pub(super) fn new(
        head: &OutgoingRequest,
        body: Body,
        title_case: bool,
        proxy: Option<&ForwardProxy>,
    ) -> Self {
        let remaining = if body.is_end_stream() {
            Some(0)
        } else {
            body.size_hint().exact()
        };
        let mut text = Vec::with_capacity(1024);
        text.extend_from_slice(head.method.as_str().as_bytes());
        text.push(b' ');
        if let Some(proxy) = proxy {
            proxy.put_origin(&mut text);
        }
        text.extend_from_slice(head.path.path().as_bytes());
        if let Some(query) = head.path.query() {
            text.push(b'?');
            text.extend_from_slice(query.as_bytes());
        }
        text.extend_from_slice(b" HTTP/1.1\r\n");
        if let Some(proxy) = proxy {
            proxy.put_headers(&mut text, &head.method);
        }
        let mut has_framing_header = false;
        let mut trailers = Vec::new();
        for (name, value) in &head.headers {
            match *name {
                header::CONTENT_LENGTH | header::TRANSFER_ENCODING => {
                    has_framing_header = true;
                    continue;
                }
                header::TRAILER => trailers.extend(options(value).flat_map(HeaderName::from_bytes)),
                _ => {}
            }
            put_header(&mut text, name.as_str(), value.as_bytes(), title_case);
        }
        match remaining {
            Some(0) if !has_framing_header => {}
            Some(length) => put_header(
                &mut text,
                "content-length",
                itoa::Buffer::new().format(length).as_bytes(),
                title_case,
            ),
            None => put_header(&mut text, "transfer-encoding", b"chunked", title_case),
        }
        text.extend_from_slice(b"\r\n");
        Self {
            prefix: text,
            data: Bytes::new(),
            suffix: b"",
            body: (remaining != Some(0)).then_some(body),
            remaining,
            trailers,
            has_written: false,
            shutdown_guard: None,
            namespace: None,
        }
    }

    /// Whether bytes were written since the last call.
    pub(super) fn take_progress(&mut self) -> bool {
        std::mem::take(&mut self.has_written)
    }

    /// Returns whether buffered bytes are waiting to be written.
    pub(super) fn is_blocked(&self) -> bool {
        !(self.prefix.is_empty() && self.data.is_empty() && self.suffix.is_empty())
    }

    /// Ready when the whole request is written.
    pub(super) fn poll(
        &mut self,
        stream: &mut Stream,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), SendError>> {
        let mut is_body_pending = false;
        for _ in 0..MAX_WRITES_PER_POLL {
            if !is_body_pending
                && self.data.is_empty()
                && self.suffix.is_empty()
                && let Some(body) = &mut self.body
            {
                match Pin::new(body).poll_frame(cx) {
                    Poll::Ready(frame) => self.queue_frame(frame).map_err(SendError::Body)?,
                    Poll::Pending => is_body_pending = true,
                }
            }
            if self.is_blocked() {
                let stream = Pin::new(&mut *stream);
                let written = match [&self.prefix[..], &self.data[..], self.suffix] {
                    [only, [], []] => stream.poll_write(cx, only),
                    parts => stream.poll_write_vectored(cx, &parts.map(IoSlice::new)),
                };
                match ready!(written) {
                    Ok(0) => {
                        return Poll::Ready(Err(SendError::Connection(
                            io::ErrorKind::WriteZero.into(),
                        )));
                    }
                    written => self.advance(written.map_err(SendError::Connection)?),
                }
            } else if is_body_pending || self.body.is_none() {
                ready!(Pin::new(stream).poll_flush(cx)).map_err(SendError::Connection)?;
                return if is_body_pending {
                    Poll::Pending
                } else {
                    Poll::Ready(Ok(()))
                };
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Removes written bytes, and frees their memory.
    fn advance(&mut self, mut written: usize) {
        self.has_written = true;
        if written < self.prefix.len() {
            self.prefix.drain(..written);
            return;
        }
        written -= std::mem::take(&mut self.prefix).len();
        if written < self.data.len() {
            return self.data.advance(written);
        }
        written -= std::mem::take(&mut self.data).len();
        self.suffix = &self.suffix[written..];
    }

    /// Encodes the next body frame, or the end of the body if `frame` is `None`.
    fn queue_frame(
        &mut self,
        frame: Option<Result<Frame<Bytes>, axum_core::Error>>,
    ) -> Result<(), Error> {
        let frame = frame.transpose().map_err(Error::from_request_body)?;
        match (frame.map(Frame::into_data), self.remaining) {
            (Some(Ok(data)), _) if data.is_empty() => {}
            (Some(Ok(data)), Some(remaining)) if data.len() as u64 <= remaining => {
                self.remaining = Some(remaining - data.len() as u64);
                self.data = data;
                if self.remaining == Some(0) {
                    self.body = None;
                }
            }
            (_, Some(_)) => {
                let detail = "the request body does not match its declared length";
                return Err(Error::new(ErrorKind::BadRequest).with_detail(detail));
            }
            (Some(Ok(data)), None) => {
                // Writing to a vector cannot fail.
                let _ =
                    io::Write::write_fmt(&mut self.prefix, format_args!("{:X}\r\n", data.len()));
                self.data = data;
                self.suffix = &b"\r\n"[..];
            }
            (Some(Err(frame)), None) => self.end(frame.trailers_ref()),
            (None, None) => self.end(None),
        }
        Ok(())
    }

    fn end(&mut self, trailers: Option<&HeaderMap>) {
        self.prefix.extend_from_slice(b"0\r\n");
        for (name, value) in trailers.into_iter().flatten() {
            if self.trailers.contains(name) && !FORBIDDEN_TRAILERS.contains(&name.as_str()) {
                put_header(&mut self.prefix, name.as_str(), value.as_bytes(), false);
            }
        }
        self.prefix.extend_from_slice(b"\r\n");
        self.body = None;
    }
}
