//! Reads the rest of request bodies after early responses, such as a 401. Otherwise hyper closes the connection without
//! a notice, and the next request of the client on it fails.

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

/// A longer rest is not worth the time, so the connection is closed.
const MAX: usize = 64 * 1024;
/// Maximum time by which a slow client delays its own response.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// A request body whose rest can be read after its request was dropped.
pub(super) struct Shared(Arc<Mutex<Incoming>>);

/// The rest of a body.
pub(super) struct Rest(Option<Arc<Mutex<Incoming>>>);

/// Keeps the body of a request.
pub(super) fn keep(request: Request<Incoming>) -> (Request<Shared>, Rest) {
    // Reading the body would ask such a client to send it.
    let waits = request.headers().contains_key(header::EXPECT);
    let (head, body) = request.into_parts();
    let whole = body.is_end_stream();
    let body = Arc::new(Mutex::new(body));
    let rest = Rest((!waits && !whole).then(|| body.clone()));
    (Request::from_parts(head, Shared(body)), rest)
}

impl Rest {
    /// Reads the rest, unless it is still in use.
    pub(super) async fn read(self) {
        let rest = self.0.and_then(Arc::into_inner).map(Mutex::into_inner);
        if let Some(rest) = rest.filter(|rest| !rest.is_end_stream()) {
            let _ = tokio::time::timeout(READ_TIMEOUT, Limited::new(rest, MAX).collect()).await;
        }
    }
}

impl Body for Shared {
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
