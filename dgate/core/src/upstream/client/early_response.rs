//! Finishes an upload after the upstream has already sent a complete 2xx response, over HTTP/1.1 or
//! HTTP/2.
//!
//! Many clients stop sending once they have the whole response, so the last response frame is [held
//! back](HeldResponseEnd) while the upload makes progress. Other clients wait for the response
//! before sending more, so the frame is released after a short stall. Either way, a background task
//! continues the upload until the request body ends, the upstream connection closes or the idle
//! timeout expires. A graceful shutdown waits for that task.

use crate::log_limit::NamespaceRateLimit;
use crate::metrics::{UPLOAD_STALLED, closed_connections_counter};
use bytes::Bytes;
use http_body::Frame;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

/// How long the end of a response waits for an upload that makes no progress.
const HOLD_STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// The upload's idle timeout if the service sets none. Without it, the task might never end.
const DEFAULT_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the upstream may go without reading. Some upstreams never read a body that they do not
/// need, and a client that sends its whole request before reading receives the response only after
/// this timeout.
const MAX_UNREAD_TIME: Duration = Duration::from_secs(10);

/// A request that is partly sent.
pub(super) trait PendingUpload {
    /// Ready when everything is sent, or nothing more can be sent.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<()>;
    /// Whether anything was sent since the last call.
    fn take_progress(&mut self) -> bool;
    /// Returns whether the upload is waiting for the upstream rather than for the client.
    fn is_blocked(&self) -> bool;
    /// The namespace of the request, for the log.
    fn namespace(&self) -> Option<&str>;
}

/// Releases the end of a response when it is dropped.
pub(super) type ResponseEndGuard = oneshot::Sender<()>;

/// The last response frame, held back until the upload finishes or stalls.
pub(super) struct HeldResponseEnd {
    released: oneshot::Receiver<()>,
    last_frame: Option<Frame<Bytes>>,
}

impl HeldResponseEnd {
    /// Holds `last_frame` until the returned guard is dropped.
    pub(super) fn new(last_frame: Option<Frame<Bytes>>) -> (ResponseEndGuard, Box<Self>) {
        let (end_guard, released) = oneshot::channel();
        (
            end_guard,
            Box::new(Self {
                released,
                last_frame,
            }),
        )
    }

    /// Returns the number of data bytes held back.
    pub(super) fn length(response_end: Option<&Self>) -> u64 {
        let data =
            response_end.and_then(|response_end| response_end.last_frame.as_ref()?.data_ref());
        data.map_or(0, |data| data.len() as u64)
    }

    /// Resolves to the last frame once it is released. Must not be polled after that.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Frame<Bytes>>> {
        let _ = ready!(Pin::new(&mut self.released).poll(cx));
        Poll::Ready(self.last_frame.take())
    }
}

#[cold]
fn report_stalled(namespace: Option<&str>, pause: Duration, unread: bool) {
    static RATE: NamespaceRateLimit<5> = NamespaceRateLimit::new();
    closed_connections_counter(UPLOAD_STALLED).increment(1);
    if let Some(suppressed) = RATE.admit(namespace) {
        tracing::warn!(
            namespace,
            ?pause,
            unread,
            reason = UPLOAD_STALLED,
            suppressed = (suppressed > 0).then_some(suppressed),
            "an accepted upload stalled, and was cut off"
        );
    }
}

/// Sends the rest of the upload, dropping `end_guard` at the first stall. `idle` is the service's
/// idle timeout.
pub(super) async fn finish(
    upload: &mut impl PendingUpload,
    end_guard: &mut Option<ResponseEndGuard>,
    idle: Option<Duration>,
) {
    let idle = idle.unwrap_or(DEFAULT_IDLE_TIMEOUT);
    let mut timer = pin!(sleep(HOLD_STALL_TIMEOUT));
    let mut last_progress = Instant::now();
    poll_fn(|cx| {
        if upload.poll_send(cx).is_ready() {
            return Poll::Ready(());
        }
        if upload.take_progress() {
            last_progress = Instant::now();
        }
        loop {
            ready!(timer.as_mut().poll(cx));
            let pause = last_progress.elapsed();
            if pause >= HOLD_STALL_TIMEOUT {
                *end_guard = None;
            }
            let unread = upload.is_blocked();
            if pause >= idle || (unread && pause >= MAX_UNREAD_TIME) {
                report_stalled(upload.namespace(), pause, unread);
                return Poll::Ready(());
            }
            let timer_start = if end_guard.is_some() {
                last_progress
            } else {
                Instant::now()
            };
            timer.as_mut().reset(timer_start + HOLD_STALL_TIMEOUT);
        }
    })
    .await;
}
