//! Sends the body of an HTTP/1.1 event stream without hyper.
//!
//! An event stream is open for a long time and mostly silent, and hyper's state takes 17 KiB. hyper therefore writes
//! only the head. The connection then drops hyper's state and writes the chunks itself, with no buffer between events.
//!
//! This applies only if hyper certainly announces a chunked body without trailers and keeps the connection open. hyper
//! sends all other responses.

use super::call::Running;
use super::wire::{Transport, Wire};
use bytes::{Buf, Bytes};
use dgate_core::{Body, batch};
use http::header::{CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, TRAILER, TRANSFER_ENCODING};
use http::{Method, Request, Response, StatusCode, Version};
use http_body::Body as _;
use std::io::{self, Write};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::AsyncWrite;

/// Events that are ready together are joined up to this size.
const PIECE: usize = 32 * 1024;
/// Maximum number of frames in a write, and of writes before other connections get their turn.
const TURN: usize = 32;

/// Whether the response to this request may be sent as [`Events`].
pub(super) fn suits_request(req: &Request<impl http_body::Body>) -> bool {
    let mut options = req.headers().get_all(CONNECTION).iter();
    req.version() == Version::HTTP_11
        && matches!(*req.method(), Method::GET | Method::POST)
        // hyper closes the connection after some chunked requests.
        && req.body().size_hint().exact().is_some()
        && options.all(|option| option.as_bytes().eq_ignore_ascii_case(b"keep-alive"))
}

/// Whether this response may be sent as [`Events`].
pub(super) fn suits_response(response: &Response<impl http_body::Body>) -> bool {
    let (headers, body) = (response.headers(), response.body());
    headers
        .get(CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().starts_with(b"text/event-stream"))
        && response.status() == StatusCode::OK
        && response.version() >= Version::HTTP_11
        && body.size_hint().exact().is_none()
        && !body.is_end_stream()
        && ![CONNECTION, CONTENT_LENGTH, TRAILER, TRANSFER_ENCODING]
            .iter()
            .any(|name| headers.contains_key(name))
}

/// The body of an event stream on its way to the client.
#[derive(Debug)]
pub(super) struct Events {
    /// `None` after its end.
    body: Option<(Body, Running)>,
    /// The rest of a large frame.
    data: Bytes,
    /// Chunks that are not written yet.
    out: Bytes,
    /// The error of the body, reported after the events before it are sent.
    failed: Option<axum_core::Error>,
}

impl Events {
    pub(super) fn new(body: Body, running: Running) -> Box<Self> {
        Box::new(Self {
            body: Some((body, running)),
            data: Bytes::new(),
            out: Bytes::new(),
            failed: None,
        })
    }

    /// Ready when the whole body is sent.
    pub(super) fn poll<S: Transport>(
        &mut self,
        wire: &mut Wire<S>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let mut wire = Pin::new(wire);
        let mut silent = false;
        for _ in 0..TURN {
            while !self.out.is_empty() {
                match ready!(wire.as_mut().poll_write(cx, &self.out))? {
                    0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    written => self.out.advance(written),
                }
            }
            self.out = Bytes::new();
            if self.body.is_none() {
                // The connection may close next, which would lose what the kernel does not have yet.
                ready!(batch::strictly(|| wire.as_mut().poll_flush(cx)))?;
                let failed = self.failed.take().map(io::Error::other);
                return Poll::Ready(failed.map_or(Ok(()), Err));
            }
            if silent {
                // The flush also finds out whether the client is still there.
                ready!(wire.as_mut().poll_flush(cx))?;
                return Poll::Pending;
            }
            let mut out = Vec::new();
            silent = self.encode(&mut out, cx).is_pending();
            self.out = out.into();
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Adds the frames that are ready as chunks (RFC 9112 §7.1). Pending if the body has no more for now.
    fn encode(&mut self, out: &mut Vec<u8>, cx: &mut Context<'_>) -> Poll<()> {
        for _ in 0..TURN {
            if !self.data.is_empty() {
                let size = self.data.len().min(PIECE);
                out.reserve(size + "FFFF\r\n\r\n".len());
                // Writing to a vector cannot fail.
                let _ = write!(out, "{size:X}\r\n");
                out.extend_from_slice(&self.data[..size]);
                out.extend_from_slice(b"\r\n");
                self.data.advance(size);
                if out.len() >= PIECE {
                    break;
                }
            }
            // An empty slice would keep its buffer.
            self.data = Bytes::new();
            let Some((body, _)) = &mut self.body else {
                break;
            };
            let frame = match body.is_end_stream() {
                true => None,
                false => ready!(Pin::new(body).poll_frame(cx)),
            };
            match frame.map(|frame| frame.map(|frame| frame.into_data())) {
                Some(Ok(Ok(data))) => self.data = data,
                Some(Err(error)) => (self.body, self.failed) = (None, Some(error)),
                // Trailers end the body. They are not sent, because the head has announced none.
                Some(Ok(Err(_))) | None => {
                    out.extend_from_slice(b"0\r\n\r\n");
                    self.body = None;
                }
            }
        }
        Poll::Ready(())
    }
}
