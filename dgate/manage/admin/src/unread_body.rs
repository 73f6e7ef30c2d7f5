//! Drains request bodies after an early response, such as a 401. Otherwise hyper closes the
//! keep-alive connection without warning, and the client's next request fails.

use bytes::Bytes;
use http::{Request, header};
use http_body::{Frame, SizeHint};
use http_body_util::{BodyExt, Limited};
use hyper::body::{Body, Incoming};
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

/// If more than this remains, the connection is closed instead of drained.
const MAX_DISCARDED_BYTES: usize = 64 * 1024;
/// Maximum time by which a slow client delays its own response.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// A request body that can still be drained after the handler drops the request.
pub(super) struct SharedBody(Arc<Mutex<Incoming>>);

/// A handle for draining the part of a body that the handler did not read.
pub(super) struct UnreadBody(Option<Arc<Mutex<Incoming>>>);

/// Wraps the request's body, and returns a handle for draining it later.
pub(super) fn share(request: Request<Incoming>) -> (Request<SharedBody>, UnreadBody) {
    // Draining would send `100 Continue`, prompting the client to upload an unwanted body.
    let expects_continue = request.headers().contains_key(header::EXPECT);
    let (head, body) = request.into_parts();
    let is_empty = body.is_end_stream();
    let body = Arc::new(Mutex::new(body));
    let unread_body = if expects_continue || is_empty {
        UnreadBody(None)
    } else {
        UnreadBody(Some(body.clone()))
    };
    (Request::from_parts(head, SharedBody(body)), unread_body)
}

impl UnreadBody {
    /// Drains the body, unless the handler still holds it.
    pub(super) async fn discard(self) {
        let Some(body) = self.0.and_then(Arc::into_inner) else {
            return;
        };
        let body = body.into_inner();
        if body.is_end_stream() {
            return;
        }
        let _ = tokio::time::timeout(
            READ_TIMEOUT,
            Limited::new(body, MAX_DISCARDED_BYTES).collect(),
        )
        .await;
    }
}

impl Body for SharedBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        Pin::new(&mut *self.0.lock()).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.0.lock().is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.lock().size_hint()
    }
}
