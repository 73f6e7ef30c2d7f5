//! Measures request latency for rollout statistics. The time between the first and the latest read
//! of the request body is excluded, because the client controls the upload speed. If the reader
//! stalls, the time since its last read counts.

use bytes::Bytes;
use dgate_core::{Body, Request};
use http_body::{Body as _, Frame, SizeHint};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// The value of [`Stopwatch::excluded_micros`] while waiting for the client to send more data.
const PAUSED: u64 = u64::MAX;

pub(super) struct Stopwatch {
    started: Instant,
    /// The excluded upload time, in microseconds.
    excluded_micros: AtomicU64,
}

impl Stopwatch {
    pub(super) fn since(started: Instant) -> Self {
        Self {
            started,
            excluded_micros: AtomicU64::new(0),
        }
    }

    /// Returns the latency so far, or `None` while waiting for the client.
    pub(super) fn elapsed(&self) -> Option<Duration> {
        let excluded_micros =
            Some(self.excluded_micros.load(Relaxed)).filter(|micros| *micros != PAUSED)?;
        Some(
            self.started
                .elapsed()
                .saturating_sub(Duration::from_micros(excluded_micros)),
        )
    }
}

/// Wraps the request body so that its upload time is excluded from the stopwatch.
pub(super) fn attach<R>(req: &mut Request, request: &Arc<R>)
where
    R: AsRef<Stopwatch> + Send + Sync + 'static,
{
    if !req.body().is_end_stream() {
        let body = std::mem::take(req.body_mut());
        let request = request.clone();
        *req.body_mut() = Body::new(TimedBody {
            body,
            request,
            first_read: None,
        });
    }
}

struct TimedBody<R> {
    body: Body,
    request: Arc<R>,
    first_read: Option<Instant>,
}

impl<R: AsRef<Stopwatch>> http_body::Body for TimedBody<R> {
    type Data = Bytes;
    type Error = axum_core::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum_core::Error>>> {
        let first_read = *self.first_read.get_or_insert_with(Instant::now);
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        let excluded_micros = match polled {
            Poll::Pending => PAUSED,
            Poll::Ready(_) => first_read
                .elapsed()
                .as_micros()
                .try_into()
                .unwrap_or(PAUSED),
        };
        R::as_ref(&self.request)
            .excluded_micros
            .store(excluded_micros, Relaxed);
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
