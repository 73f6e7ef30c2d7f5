//! Buffers the start of a request body so that it can be resent if the upstream refuses the HTTP/2
//! stream.
//!
//! An upstream never extends the flow control window of a refused stream, so at most the initial
//! window is sent: 64 KiB for most servers and 1 MiB for some. The refusal arrives within a round
//! trip, so a large buffer is needed only briefly.

use crate::body::{Body, size_hint_with_prefix};
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::{Sleep, sleep};

/// Up to this many sent bytes are buffered until the response arrives.
const SMALL_WINDOW: usize = 64 * 1024;
/// Up to this many sent bytes are buffered for [`LARGE_WINDOW_TIME`].
const LARGE_WINDOW: usize = 1024 * 1024;
const LARGE_WINDOW_TIME: Duration = Duration::from_secs(1);

/// The chunks read from a request body so far.
#[derive(Default)]
pub(super) struct ReplayBuffer {
    chunks: Vec<Bytes>,
    /// The size of all chunks except the last, which is retained regardless of its size because it
    /// may still be waiting for send capacity.
    earlier_bytes: usize,
    is_discarded: bool,
    /// Runs while more than [`SMALL_WINDOW`] bytes are buffered.
    expiry: Option<Pin<Box<Sleep>>>,
}

impl ReplayBuffer {
    pub(super) fn push(&mut self, data: &Bytes) {
        if !self.is_discarded {
            self.earlier_bytes += self.chunks.last().map_or(0, Bytes::len);
            self.chunks.push(data.clone());
        }
    }

    /// Applies the size limits once the upstream has granted capacity for part of the last chunk,
    /// and thus for all earlier chunks.
    pub(super) fn on_capacity_granted(&mut self, cx: &mut Context<'_>) {
        if self.earlier_bytes > LARGE_WINDOW {
            self.discard();
        } else if self.earlier_bytes > SMALL_WINDOW && self.expiry.is_none() {
            self.expiry = Some(Box::pin(sleep(LARGE_WINDOW_TIME)));
            self.poll_expiry(cx);
        }
    }

    /// Discards a large buffer when its timer expires.
    pub(super) fn poll_expiry(&mut self, cx: &mut Context<'_>) {
        if let Some(expiry) = &mut self.expiry
            && expiry.as_mut().poll(cx).is_ready()
        {
            self.discard();
        }
    }

    pub(super) fn discard(&mut self) {
        *self = Self {
            is_discarded: true,
            ..Self::default()
        };
    }

    /// Rebuilds the full body from the buffer and the unread `rest`. Returns `None` if the buffer
    /// was discarded.
    pub(super) fn into_body(self, rest: Option<Body>) -> Option<Body> {
        if self.is_discarded {
            return None;
        }
        if self.chunks.is_empty() {
            return Some(rest.unwrap_or_else(Body::empty));
        }
        Some(Body::new(ReplayedBody {
            buffered: self.chunks.into(),
            rest,
        }))
    }
}

/// A body that yields the buffered chunks and then the unread remainder.
struct ReplayedBody {
    buffered: VecDeque<Bytes>,
    rest: Option<Body>,
}

impl http_body::Body for ReplayedBody {
    type Data = Bytes;
    type Error = axum_core::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum_core::Error>>> {
        if let Some(data) = self.buffered.pop_front() {
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        match &mut self.rest {
            Some(rest) => Pin::new(rest).poll_frame(cx),
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.buffered.is_empty() && self.rest.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        let buffered = self.buffered.iter().map(|data| data.len() as u64).sum();
        let rest = self.rest.as_ref().map(Body::size_hint);
        size_hint_with_prefix(buffered, rest.unwrap_or(SizeHint::with_exact(0)))
    }
}
