//! Time limits for futures that are large and created for every request.

use crate::error::Error;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep_until};

/// Decides what happens when the time is over.
pub(super) trait Patience {
    /// Returns the error, or a later deadline if there was progress in the meantime.
    fn end(&self, limit: Duration, deadline: Instant) -> Result<Instant, Error>;
}

impl Patience for fn(Duration) -> Error {
    fn end(&self, limit: Duration, _: Instant) -> Result<Instant, Error> {
        Err(self(limit))
    }
}

/// Adds an optional time limit to a future, starting with its first poll. This is a named type, because an `async fn`
/// would store its argument twice. The inner futures are large, and they are moved into a box for every request. For
/// the same reason, the timer is in a separate box.
pub(super) fn within<F>(
    limit: Option<Duration>,
    work: F,
    passed: fn(Duration) -> Error,
) -> Within<F, fn(Duration) -> Error> {
    within_from(None, limit, work, passed)
}

/// Like [`within`], for callers that have just read the clock or that decide what happens when the time is over.
pub(super) fn within_from<F, P>(
    begun: Option<Instant>,
    limit: Option<Duration>,
    work: F,
    patience: P,
) -> Within<F, P> {
    Within {
        work,
        limit,
        begun,
        sleep: None,
        patience,
    }
}

pin_project_lite::pin_project! {
    pub(super) struct Within<F, P> {
        #[pin]
        work: F,
        limit: Option<Duration>,
        begun: Option<Instant>,
        sleep: Option<Pin<Box<Sleep>>>,
        patience: P,
    }
}

impl<F: Future<Output = Result<T, Error>>, T, P: Patience> Future for Within<F, P> {
    type Output = Result<T, Error>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        if let Poll::Ready(result) = this.work.poll(cx) {
            return Poll::Ready(result);
        }
        let Some(limit) = *this.limit else {
            return Poll::Pending;
        };
        let sleep = this.sleep.get_or_insert_with(|| {
            let begun = this.begun.unwrap_or_else(Instant::now);
            Box::pin(match begun.checked_add(limit) {
                Some(deadline) => sleep_until(deadline),
                // The limit exceeds the range of an instant.
                None => tokio::time::sleep(limit),
            })
        });
        loop {
            ready!(sleep.as_mut().poll(cx));
            match this.patience.end(limit, sleep.deadline()) {
                Ok(later) => sleep.as_mut().reset(later),
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
    }
}
