//! Notices when a hook is waiting for the client's request body, so that a stalled upload ends with
//! 408 instead of a module error.

use super::body_buffer::BodyStart;
use crate::engine::call::{Call, Wait};
use crate::engine::waits::WaitKind;
use bytes::Bytes;
use dgate_core::Body;
use dgate_core::body::with_read_timeout;
use http_body::{Frame, SizeHint};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

/// Wraps the unfinished read of a whole upload. As for a native plugin that buffers the body, the
/// route's `timeouts.request` limits each pause.
pub(super) fn buffering<F: Future>(
    call: &Arc<Call>,
    body: &BodyStart,
    read: F,
) -> impl Future<Output = F::Output> + use<F> {
    body.limit_pauses(call.exchange().route().and_then(|route| route.body_timeout));
    let wait = Wait::begin(call, WaitKind::Upload);
    async move {
        let _wait = wait;
        read.await
    }
}

/// Limits each pause of a streamed upload, during which `limits.wall` is suspended. The limit is the
/// route's `timeouts.request`, but at least `limits.wall`.
pub(super) fn with_pause_limit(call: &Call, body: Body) -> Body {
    let wall = call.module.limits.wall;
    let limit = match call.exchange().route() {
        Some(route) => route.body_timeout.map(|timeout| timeout.max(wall)),
        None => Some(wall),
    };
    with_read_timeout(body, limit)
}

/// Wraps an upload that a hook passes to `fetch`.
pub(super) fn fetching(call: Arc<Call>, body: Body) -> Body {
    Body::new(FetchedUpload {
        body: with_pause_limit(&call, body),
        call,
        wait: None,
    })
}

struct FetchedUpload {
    body: Body,
    call: Arc<Call>,
    /// Set while the client has no data.
    wait: Option<Wait>,
}

impl Drop for FetchedUpload {
    fn drop(&mut self) {
        if self.wait.take().is_some() {
            self.call.waker.wake();
        }
    }
}

impl http_body::Body for FetchedUpload {
    type Data = Bytes;
    type Error = axum_core::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        let was_waiting = self.wait.is_some();
        if polled.is_ready() {
            self.wait = None;
            self.call.record_chunk();
        } else if !was_waiting {
            self.wait = Wait::begin(&self.call, WaitKind::UploadChunk);
        }
        // A connection's task polls this body, so the invocation must be told to suspend or resume
        // its clock.
        if was_waiting != self.wait.is_some() {
            self.call.waker.wake();
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
