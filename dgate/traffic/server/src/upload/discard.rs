//! Discards the unread part of an HTTP/2 or HTTP/3 request body, with the same timeouts as
//! HTTP/1.1.
//!
//! Both protocols can stop an upload immediately, but clients handle that badly. curl 7.88 loses
//! the response. Chromium reads an HTTP/3 response only after sending the whole request, and
//! displays nothing if the upload is stopped.

use crate::unread_body::{LINGER, LINGER_READ_TIMEOUT};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

/// The part of a body that the handler has not read.
pub(crate) trait DiscardableBody: Send + 'static {
    /// The maximum number of bytes to discard.
    const MAX_BYTES: usize;

    /// Drops the next frame, and returns the size of its data. `None` if the body has ended or
    /// failed.
    fn poll_discard(&mut self, cx: &mut Context<'_>) -> Poll<Option<usize>>;
}

/// Drains a request body after the handler drops it, which may outlast the response. The default
/// value does nothing.
#[derive(Default)]
pub(crate) struct BodyDiscarder(Option<Pin<Box<dyn Future<Output = ()> + Send>>>);

impl BodyDiscarder {
    /// Returns the discarder, and the sender through which a dropped body passes on its unread
    /// part.
    pub(crate) fn new<R: DiscardableBody>() -> (Self, oneshot::Sender<R>) {
        let (sender, receiver) = oneshot::channel();
        (Self(Some(Box::pin(discard(receiver)))), sender)
    }

    /// Discards while the response is sent, because a client may read only after it has sent
    /// everything.
    pub(crate) fn during<F: Future>(
        &mut self,
        mut respond: Pin<&mut F>,
    ) -> impl Future<Output = F::Output> {
        poll_fn(move |cx| {
            let responded = respond.as_mut().poll(cx);
            if let Some(work) = &mut self.0
                && work.as_mut().poll(cx).is_ready()
            {
                self.0 = None;
            }
            responded
        })
    }

    /// Waits until the body ends, or a time or size limit is reached.
    pub(crate) async fn finish(self) {
        if let Some(work) = self.0 {
            work.await;
        }
    }
}

async fn discard<R: DiscardableBody>(receiver: oneshot::Receiver<R>) {
    let Ok(mut rest) = receiver.await else {
        return;
    };
    let deadline = Instant::now() + LINGER;
    let mut budget = R::MAX_BYTES;
    while budget > 0 && Instant::now() < deadline {
        let next = timeout(LINGER_READ_TIMEOUT, poll_fn(|cx| rest.poll_discard(cx)));
        let Ok(Some(size)) = next.await else {
            return;
        };
        budget = budget.saturating_sub(size);
        // h2 consumes no cooperative budget, so a fast client could otherwise monopolize the
        // worker.
        tokio::task::coop::consume_budget().await;
    }
}
