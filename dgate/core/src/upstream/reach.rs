//! Tracks whether an endpoint accepts connections, based on normal requests.
//!
//! If an endpoint does not accept connections, or responds that it is busy for some time, it is set aside and others
//! get its requests. This needs no configuration, as in nginx (`max_fails=1 fail_timeout=10s`). Afterwards, one request
//! tries the endpoint again. Being set aside is only a preference: if all endpoints are, requests use them anyway.

use crate::error::Error;
use crate::metrics::Names;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;

/// How long an endpoint that accepts no connections is set aside.
pub(super) const ASIDE: Duration = Duration::from_secs(10);
/// The longest `Retry-After` for which an endpoint is set aside. Perhaps only some URLs are busy, and the other
/// endpoints cannot take all requests for long.
const BUSY: Duration = ASIDE;

/// Whether an endpoint accepts connections.
#[derive(Debug)]
pub(super) struct Reach {
    begun: Instant,
    /// In milliseconds since `begun`. 0 if the endpoint is not set aside.
    aside_until: AtomicU64,
    /// Whether the reason is a failed connection. Such changes are logged.
    refuses: AtomicBool,
    /// Set for endpoints of a named upstream.
    names: Option<Names>,
}

impl Reach {
    pub(super) fn new(names: Option<Names>) -> Self {
        Self {
            begun: Instant::now(),
            aside_until: AtomicU64::new(0),
            refuses: AtomicBool::new(false),
            names,
        }
    }

    /// Whether other endpoints are preferred at the moment. Reads the clock only if the endpoint was set aside.
    pub(super) fn is_aside(&self) -> bool {
        let until = self.aside_until.load(Relaxed);
        until != 0 && self.now() < until
    }

    /// Records that a request uses the endpoint. If it is the first one since the endpoint was set aside, others wait
    /// for its result.
    pub(super) fn tried(&self) {
        let until = self.aside_until.load(Relaxed);
        if until != 0 {
            let next = self.now() + millis(ASIDE);
            // If another thread was faster, its request is the one that tries the endpoint.
            let _ = self
                .aside_until
                .compare_exchange(until, next.max(until), Relaxed, Relaxed);
        }
    }

    /// Records a successful connection or response.
    pub(super) fn well(&self) {
        if self.aside_until.load(Relaxed) != 0 {
            self.aside_until.store(0, Relaxed);
            if self.refuses.swap(false, Relaxed)
                && let Some([namespace, upstream, endpoint]) = &self.names
            {
                tracing::info!(%namespace, %upstream, endpoint = &**endpoint, "endpoint accepts connections again");
            }
        }
    }

    /// Records a failed connection.
    pub(super) fn refused(&self, reason: &Error) {
        self.set_aside(ASIDE);
        if !self.refuses.swap(true, Relaxed)
            && let Some([namespace, upstream, endpoint]) = &self.names
        {
            let reason = reason.cause_text();
            tracing::warn!(%namespace, %upstream, endpoint = &**endpoint, reason, "endpoint accepts no connections");
        }
    }

    /// Records a response that announces how long the endpoint is busy.
    pub(super) fn busy(&self, time: Duration) {
        if !time.is_zero() {
            self.set_aside(time.min(BUSY));
        }
    }

    /// Ends the time for which the endpoint is set aside, because all others are set aside too.
    pub(super) fn forgive(&self) {
        // A time in the past and not 0, so that `well` still logs the return.
        self.aside_until.fetch_min(1, Relaxed);
    }

    fn set_aside(&self, time: Duration) {
        let until = self.now() + millis(time).max(1);
        self.aside_until.store(until, Relaxed);
    }

    fn now(&self) -> u64 {
        millis(self.begun.elapsed())
    }
}

fn millis(time: Duration) -> u64 {
    time.as_millis() as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorKind;
    use tokio::time::advance;

    #[tokio::test(start_paused = true)]
    async fn only_one_request_tries_an_endpoint_again() {
        let reach = Reach::new(None);
        assert!(!reach.is_aside());
        reach.refused(&ErrorKind::UpstreamConnect.into());
        assert!(reach.is_aside());
        advance(ASIDE).await;
        assert!(!reach.is_aside());
        reach.tried();
        assert!(reach.is_aside());
        reach.well();
        assert!(!reach.is_aside());
    }

    #[tokio::test(start_paused = true)]
    async fn busy_endpoints_return_after_a_while_or_if_all_are_busy() {
        let reach = Reach::new(None);
        reach.busy(Duration::from_secs(3600));
        advance(BUSY - Duration::from_secs(1)).await;
        assert!(reach.is_aside());
        advance(Duration::from_secs(1)).await;
        assert!(!reach.is_aside());
        reach.busy(Duration::ZERO);
        assert!(!reach.is_aside());
        reach.busy(Duration::from_secs(5));
        reach.forgive();
        assert!(!reach.is_aside());
    }
}
