//! A request body that a retry can send again, as long as no earlier attempt has read from it.
//!
//! Used for requests that must not be sent twice. They are retried only after a connection failure,
//! which leaves the body unread. This avoids the per-frame locking and buffering of a
//! [`Replay`](super::replay).

use crate::body::Body;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

/// Holds the body while no attempt uses it.
pub(crate) struct ReusableBody(Arc<Mutex<Option<Body>>>);

impl ReusableBody {
    pub(crate) fn new(body: Body) -> Self {
        Self(Arc::new(Mutex::new(Some(body))))
    }

    /// Lends the body to one attempt, which returns it by dropping it unread. If an earlier attempt
    /// did not return the body, reading it fails.
    pub(crate) fn lend(&self) -> Body {
        Body::new(LentBody {
            body: self.0.lock().take(),
            lender: self.0.clone(),
            was_polled: false,
        })
    }

    /// Whether the body is available for the next attempt.
    pub(crate) fn is_replayable(&self) -> bool {
        self.0.lock().is_some()
    }
}

struct LentBody {
    body: Option<Body>,
    lender: Arc<Mutex<Option<Body>>>,
    was_polled: bool,
}

impl http_body::Body for LentBody {
    type Data = Bytes;
    type Error = axum_core::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum_core::Error>>> {
        self.was_polled = true;
        match &mut self.body {
            Some(body) => Pin::new(body).poll_frame(cx),
            // Return an error, because `None` would make the body appear complete.
            None => Poll::Ready(Some(Err(axum_core::Error::new(
                "another attempt has taken over the request body",
            )))),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_some_and(|b| b.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.body
            .as_ref()
            .map_or_else(SizeHint::default, |b| b.size_hint())
    }
}

impl Drop for LentBody {
    fn drop(&mut self) {
        if !self.was_polled {
            *self.lender.lock() = self.body.take();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt;

    #[tokio::test]
    async fn returns_an_untouched_body() {
        let lender = ReusableBody::new(Body::from("one two"));
        drop(lender.lend());
        assert!(lender.is_replayable());
        let body = lender.lend();
        assert!(!lender.is_replayable());
        let read = body
            .collect()
            .await
            .expect("a body from memory cannot fail");
        assert_eq!(read.to_bytes(), "one two");
        assert!(!lender.is_replayable());
    }
}
