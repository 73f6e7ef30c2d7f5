//! Tracks the progress of a request body upload, for timeouts and for classifying an attempt's
//! outcome.
//!
//! Response timeouts are meant to detect unresponsive upstreams. An upstream cannot respond while
//! the body is still arriving, so each frame restarts the timeout. If it expires while waiting for
//! the client, the error is attributed to the client. A stalled upload therefore never opens a
//! circuit or ejects an endpoint.

use super::{Body, observe};
use http_body::Body as _;
use std::sync::Arc;
use std::sync::atomic::{
    AtomicBool, AtomicU64,
    Ordering::{Acquire, Relaxed, Release},
};
use std::task::Poll;
use std::time::Duration;
use tokio::time::Instant;

/// The value of [`UploadProgress::wait_started`] when the upstream is not waiting for the client.
const NOT_WAITING: u64 = u64::MAX;

/// A handle to an upload's progress. `None` for requests without a body, to avoid an allocation.
#[derive(Clone, Default)]
pub(crate) struct Upload(Option<Arc<UploadProgress>>);

/// Durations are in microseconds, and timestamps are in microseconds since `started`.
struct UploadProgress {
    started: Instant,
    /// When the last frame was read.
    last_frame: AtomicU64,
    /// When the current wait for the client's next frame began.
    wait_started: AtomicU64,
    /// The total duration of completed waits.
    earlier_waits: AtomicU64,
    has_failed: AtomicBool,
}

impl UploadProgress {
    fn now(&self) -> u64 {
        self.started.elapsed().as_micros() as u64
    }

    fn begin_wait(&self) {
        if self.wait_started.load(Relaxed) == NOT_WAITING {
            self.wait_started.store(self.now(), Relaxed);
        }
    }

    fn end_wait(&self, now: u64) {
        let since = self.wait_started.swap(NOT_WAITING, Relaxed);
        if since != NOT_WAITING {
            self.earlier_waits
                .fetch_add(now.saturating_sub(since), Relaxed);
        }
    }

    fn current_wait(&self) -> Option<u64> {
        match self.wait_started.load(Relaxed) {
            NOT_WAITING => None,
            since => Some(self.now().saturating_sub(since)),
        }
    }
}

impl Upload {
    /// Wraps `body` to track its progress.
    pub(crate) fn track(body: &mut Body) -> Self {
        if body.is_end_stream() {
            return Self(None);
        }
        let progress = Arc::new(UploadProgress {
            started: Instant::now(),
            last_frame: AtomicU64::new(0),
            wait_started: AtomicU64::new(NOT_WAITING),
            earlier_waits: AtomicU64::new(0),
            has_failed: AtomicBool::new(false),
        });
        let upload = Self(Some(progress.clone()));
        observe(body, move |polled, _| {
            let Poll::Ready(frame) = polled else {
                return progress.begin_wait();
            };
            let now = progress.now();
            progress.end_wait(now);
            progress.last_frame.store(now, Release);
            if matches!(frame, Some(Err(_))) {
                progress.has_failed.store(true, Relaxed);
            }
        });
        upload
    }

    /// Whether the upstream is waiting for the client's next frame.
    pub(crate) fn is_waiting_for_client(&self) -> bool {
        self.current_wait().is_some()
    }

    /// Returns how long the upstream has been waiting for the next frame, or `None` if it is not
    /// waiting.
    pub(crate) fn current_wait(&self) -> Option<Duration> {
        self.0.as_ref()?.current_wait().map(Duration::from_micros)
    }

    /// Returns the total time that all attempts have waited for the client, in microseconds.
    #[inline]
    pub(crate) fn total_wait_micros(&self) -> u64 {
        let Some(progress) = &self.0 else {
            return 0;
        };
        progress.earlier_waits.load(Relaxed) + progress.current_wait().unwrap_or(0)
    }

    /// Ends the current wait, because the attempt that was reading the body has finished.
    pub(crate) fn end_wait(&self) {
        if let Some(progress) = &self.0 {
            progress.end_wait(progress.now());
        }
    }

    /// Whether the body was truncated or exceeded a limit.
    pub(crate) fn has_failed(&self) -> bool {
        self.0
            .as_ref()
            .is_some_and(|progress| progress.has_failed.load(Relaxed))
    }

    /// Returns when the last frame was read, or `None` if the request has no body.
    pub(crate) fn last_progress(&self) -> Option<Instant> {
        let progress = self.0.as_ref()?;
        Some(progress.started + Duration::from_micros(progress.last_frame.load(Acquire)))
    }
}
