//! Buffers a request body as it streams, so that a retry can replay it. Replay is possible until
//! the buffer limit is exceeded.

use crate::body::{Body, size_hint_with_prefix};
use bytes::Bytes;
use http_body::{Body as _, Frame, SizeHint};
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

/// The body and the data read from it so far.
pub(crate) struct Replay(Arc<Mutex<ReplayBuffer>>);

struct ReplayBuffer {
    body: Body,
    chunks: Vec<Bytes>,
    buffered_bytes: u64,
    limit: u64,
    was_polled: bool,
    /// Whether replay has become impossible because of a buffer overflow, trailers or a read error.
    is_unreplayable: bool,
    ended: bool,
    /// The current attempt. Earlier attempts that are still being dropped must not read.
    attempt: u64,
}

impl ReplayBuffer {
    fn can_replay(&self) -> bool {
        !self.was_polled || !self.is_unreplayable
    }
}

impl Replay {
    pub(crate) fn new(body: Body, limit: u64) -> Self {
        // Buffer nothing if the declared length already exceeds the limit.
        let limit = if body.size_hint().lower() > limit {
            0
        } else {
            limit
        };
        Self(Arc::new(Mutex::new(ReplayBuffer {
            body,
            chunks: Vec::new(),
            buffered_bytes: 0,
            limit,
            was_polled: false,
            is_unreplayable: false,
            ended: false,
            attempt: 0,
        })))
    }

    pub(crate) fn attempt(&self) -> ReplayReader {
        let attempt = self.0.lock().attempt;
        ReplayReader {
            buffer: self.0.clone(),
            attempt,
            next_chunk: 0,
        }
    }

    /// Whether the declared body length is within the buffer limit.
    pub(super) fn fits_in_buffer(&self) -> bool {
        let buffer = self.0.lock();
        buffer
            .body
            .size_hint()
            .upper()
            .is_some_and(|size| size <= buffer.limit)
    }

    /// Whether the body can be read from the start. This may change while an attempt reads.
    pub(super) fn is_replayable(&self) -> bool {
        self.0.lock().can_replay()
    }

    /// Hands the body over to the next attempt. Returns `false` if it can no longer be replayed.
    pub(super) fn rewind(&self) -> bool {
        let mut buffer = self.0.lock();
        let can_replay = buffer.can_replay();
        if can_replay {
            buffer.attempt += 1;
        }
        can_replay
    }
}

/// The body as seen by one attempt: the buffered chunks, followed by the unread remainder.
pub(crate) struct ReplayReader {
    buffer: Arc<Mutex<ReplayBuffer>>,
    attempt: u64,
    next_chunk: usize,
}

impl http_body::Body for ReplayReader {
    type Data = Bytes;
    type Error = axum_core::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let this = &mut *self;
        let mut guard = this.buffer.lock();
        let buffer = &mut *guard;
        if buffer.attempt != this.attempt {
            // Return an error, because `None` would end an HTTP/2 stream as if the body were
            // complete before it is reset.
            return Poll::Ready(Some(Err(axum_core::Error::new(
                "another attempt has taken over the request body",
            ))));
        }
        if let Some(chunk) = buffer.chunks.get(this.next_chunk) {
            this.next_chunk += 1;
            return Poll::Ready(Some(Ok(Frame::data(chunk.clone()))));
        }
        if buffer.ended {
            return Poll::Ready(None);
        }
        buffer.was_polled = true;
        let polled = std::task::ready!(Pin::new(&mut buffer.body).poll_frame(cx));
        match &polled {
            Some(Ok(frame)) => match frame.data_ref() {
                Some(data)
                    if !buffer.is_unreplayable
                        && buffer.buffered_bytes + data.len() as u64 <= buffer.limit =>
                {
                    buffer.buffered_bytes += data.len() as u64;
                    buffer.chunks.push(data.clone());
                    this.next_chunk += 1;
                }
                // Trailers on requests are too rare to be buffered. Such requests are not retried.
                _ => {
                    buffer.is_unreplayable = true;
                    buffer.chunks = Vec::new();
                    this.next_chunk = 0;
                }
            },
            Some(Err(_)) => buffer.is_unreplayable = true,
            None => buffer.ended = true,
        }
        Poll::Ready(polled)
    }

    fn is_end_stream(&self) -> bool {
        let buffer = self.buffer.lock();
        buffer.attempt == self.attempt
            && self.next_chunk >= buffer.chunks.len()
            && (buffer.ended || buffer.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        let buffer = self.buffer.lock();
        let unread = buffer.chunks.get(self.next_chunk..).unwrap_or_default();
        let unread_bytes = unread.iter().map(|chunk| chunk.len() as u64).sum();
        size_hint_with_prefix(unread_bytes, buffer.body.size_hint())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt;

    async fn read(body: ReplayReader) -> Bytes {
        body.collect()
            .await
            .expect("a body from memory cannot fail")
            .to_bytes()
    }

    #[tokio::test]
    async fn size_hint_includes_the_replayed_bytes() {
        let limited = http_body_util::Limited::new(chunks(&["01234567", "89"]), 12);
        let replay = Replay::new(Body::new(limited), 1024);
        let mut first = replay.attempt();
        assert!(first.frame().await.is_some());
        drop(first);
        assert!(replay.is_replayable());
        let again = replay.attempt();
        let hint = again.size_hint();
        assert_eq!((hint.lower(), hint.upper()), (8, Some(12)));
        assert_eq!(read(again).await, "0123456789");
    }

    fn chunks(parts: &'static [&'static str]) -> Body {
        let frames = parts
            .iter()
            .map(|p| Ok::<_, std::io::Error>(Frame::data(Bytes::from_static(p.as_bytes()))));
        Body::new(http_body_util::StreamBody::new(futures_util::stream::iter(
            frames,
        )))
    }

    #[tokio::test]
    async fn replays_bodies_within_the_limit() {
        let replay = Replay::new(chunks(&["one ", "two"]), 16);
        assert_eq!(read(replay.attempt()).await, "one two");
        assert!(replay.is_replayable());
        assert!(replay.rewind());
        assert_eq!(read(replay.attempt()).await, "one two");
    }

    #[tokio::test]
    async fn streams_bodies_above_the_limit_only_once() {
        let replay = Replay::new(chunks(&["one ", "two"]), 5);
        assert_eq!(read(replay.attempt()).await, "one two");
        assert!(!replay.is_replayable() && !replay.rewind());
    }

    #[tokio::test]
    async fn reuses_untouched_bodies_of_any_size() {
        let replay = Replay::new(chunks(&["one ", "two"]), 0);
        drop(replay.attempt());
        assert!(replay.is_replayable());
        assert!(replay.rewind());
        assert_eq!(read(replay.attempt()).await, "one two");
    }
}
