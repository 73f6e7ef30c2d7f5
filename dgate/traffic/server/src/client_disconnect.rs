//! Delays cancelling a request after its client disconnects.
//!
//! Fire-and-forget clients disconnect right after sending a request, so the request gets a grace
//! period to reach its upstream. `conn/half_close.rs` applies it to HTTP/1, and
//! [`finish_forwarding`] to HTTP/2 and HTTP/3.

use crate::state::ConnState;
use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

/// The minimum age at which a disconnect cancels a request. Most requests finish sooner, and
/// upstreams get time to read the others.
pub(super) const MIN_REQUEST_AGE: Duration = Duration::from_millis(300);
/// How long a request may take to reach its upstream.
pub(super) const FORWARD_GRACE: Duration = Duration::from_secs(2);
/// The shortest time between two checks.
pub(super) const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(20);

thread_local! {
    /// Whether the handler that was just polled is waiting for an upstream response. The flag in
    /// `ConnState` cannot distinguish between streams.
    static IS_FORWARDED: Cell<bool> = const { Cell::new(false) };
}

/// Records that the request being polled has been sent to its upstream.
pub(super) fn mark_forwarded() {
    IS_FORWARDED.set(true);
}

/// Keeps polling a stream's handler after the connection closes, until the request is forwarded or
/// the grace period expires.
pub(super) async fn finish_forwarding(
    mut call: Pin<&mut impl Future>,
    started_at: Instant,
    state: &ConnState,
) {
    if timeout_at(started_at + MIN_REQUEST_AGE, call.as_mut())
        .await
        .is_ok()
    {
        return;
    }
    state.set_ended();
    while started_at.elapsed() < FORWARD_GRACE {
        IS_FORWARDED.set(false);
        let polled = poll_fn(|cx| Poll::Ready(call.as_mut().poll(cx).is_ready()));
        if polled.await {
            return;
        }
        let is_forwarded = IS_FORWARDED.get();
        // Wait one more interval after forwarding, because an HTTP/2 upstream's task may not have
        // written the request yet.
        let has_ended = timeout(MIN_CHECK_INTERVAL, call.as_mut()).await.is_ok();
        if has_ended || is_forwarded {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;

    #[tokio::test(start_paused = true)]
    async fn a_request_ends_once_it_is_forwarded() {
        let cases = [
            (0, 0, 320),
            (1000, 0, 1020),
            (0, 700, 720),
            (0, 9000, 2000),
            (5000, 9000, 5000),
        ];
        for (closed_at, forwarded_at, ended_at) in cases {
            let started_at = Instant::now();
            tokio::time::advance(Duration::from_millis(closed_at)).await;
            let call = poll_fn(|_| {
                if started_at.elapsed().as_millis() >= forwarded_at {
                    mark_forwarded();
                }
                Poll::<()>::Pending
            });
            finish_forwarding(pin!(call), started_at, &ConnState::default()).await;
            assert_eq!(started_at.elapsed().as_millis(), ended_at);
        }
    }
}
