//! Tracks whether an endpoint accepts connections and responds, based on normal requests.
//!
//! If an endpoint does not accept connections, leaves several requests in a row without a response, or responds that it
//! is busy for some time, it is set aside and others get its requests. This needs no configuration, as in nginx
//! (`max_fails=1 fail_timeout=10s`). Afterwards, one request tries the endpoint again. Being set aside is only a
//! preference: if all endpoints are, requests use them anyway.

use crate::error::Error;
use crate::metrics::Names;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;

/// How long an endpoint that accepts no connections is set aside.
pub(super) const SET_ASIDE_TIME: Duration = Duration::from_secs(10);
/// The longest `Retry-After` for which an endpoint is set aside. Perhaps only some URLs are busy, and the other
/// endpoints cannot take all requests for long.
const MAX_BUSY_TIME: Duration = SET_ASIDE_TIME;
/// The number of requests in a row without a response that set an endpoint aside. One slow path must not be enough.
const SILENCE_THRESHOLD: u32 = 3;
/// The number of consecutive requests for a pause that show that a whole endpoint is busy, not only one path.
const BUSY_THRESHOLD: u32 = 10;
/// A request whose client gives up after this time counts as unanswered, unless `slow_call` is shorter.
const LONG_WAIT: Duration = Duration::from_millis(900);
/// The time of the last response is coarse, so that workers rarely write it.
const TICK_MS: u64 = 128;
/// The longest pause between the requests that try a silent endpoint. Each of them may be lost.
const MAX_PROBE_PAUSE: Duration = Duration::from_secs(60);

/// Whether an endpoint accepts connections.
#[derive(Debug)]
pub(super) struct Reachability {
    begun: Instant,
    /// In milliseconds since `begun`. 0 if the endpoint is not set aside.
    aside_until: AtomicU64,
    /// Whether the reason is a failed connection. Such changes are logged.
    refuses: AtomicBool,
    /// The time of the last response, in steps of [`TICK_MS`] since `begun`.
    answered: AtomicU64,
    /// The number of requests that got no response since the last one that did.
    unanswered: AtomicU32,
    /// The number of requests that have tried the endpoint since it is silent.
    probes: AtomicU32,
    /// How often the endpoint has asked for a pause since its last other response.
    busy_streak: AtomicU32,
    /// Set for endpoints of a named upstream.
    names: Option<Names>,
}

impl Reachability {
    pub(super) fn new(names: Option<Names>) -> Self {
        Self {
            begun: Instant::now(),
            aside_until: AtomicU64::new(0),
            refuses: AtomicBool::new(false),
            answered: AtomicU64::new(0),
            unanswered: AtomicU32::new(0),
            probes: AtomicU32::new(0),
            busy_streak: AtomicU32::new(0),
            names,
        }
    }

    pub(super) fn names(&self) -> Option<&Names> {
        self.names.as_ref()
    }

    /// Whether other endpoints are preferred at the moment. Reads the clock only if the endpoint was set aside.
    pub(super) fn is_set_aside(&self) -> bool {
        let until = self.aside_until.load(Relaxed);
        until != 0 && self.now() < until
    }

    /// Records that a request uses the endpoint. If it is the first one since the endpoint was set aside, others wait
    /// for its result.
    pub(super) fn note_attempt(&self) {
        let until = self.aside_until.load(Relaxed);
        if until != 0 {
            if self.is_silent() {
                self.probes.fetch_add(1, Relaxed);
            }
            let next = self.now() + millis(self.pause());
            // If another thread was faster, its request is the one that tries the endpoint.
            let _ = self
                .aside_until
                .compare_exchange(until, next.max(until), Relaxed, Relaxed);
        }
    }

    /// Records a successful connection. It says nothing about an endpoint that is silent.
    pub(super) fn note_connected(&self) {
        if !self.is_silent() {
            self.mark_reachable();
        }
    }

    /// Records a response.
    pub(super) fn note_response(&self) {
        if self.unanswered.load(Relaxed) != 0 {
            self.probes.store(0, Relaxed);
            if self.unanswered.swap(0, Relaxed) >= SILENCE_THRESHOLD
                && let Some([namespace, upstream, endpoint]) = &self.names
            {
                tracing::info!(%namespace, %upstream, endpoint = &**endpoint, "endpoint responds again");
            }
        }
        self.mark_reachable();
    }

    /// Records the time of a response.
    pub(super) fn note_response_time(&self, at: Instant) {
        let tick = self.tick(at);
        if self.answered.load(Relaxed) < tick {
            self.answered.store(tick, Relaxed);
        }
    }

    fn tick(&self, at: Instant) -> u64 {
        millis(at.saturating_duration_since(self.begun)) / TICK_MS
    }

    /// Records a request that the endpoint has accepted and not answered. It counts only if the endpoint has answered no
    /// other request since it was `sent`: clients often drop several slow requests at once.
    #[cold]
    pub(super) fn note_unanswered(&self, sent: Instant) {
        if self.answered.load(Relaxed) > self.tick(sent) {
            return;
        }
        let count = self.unanswered.fetch_add(1, Relaxed).saturating_add(1);
        if count >= SILENCE_THRESHOLD {
            self.set_aside(self.pause());
        }
        if count == SILENCE_THRESHOLD
            && let Some([namespace, upstream, endpoint]) = &self.names
        {
            tracing::warn!(%namespace, %upstream, endpoint = &**endpoint, "endpoint accepts requests and does not respond");
        }
    }

    /// Whether it has refused connections or been silent, and has not come back yet.
    pub(super) fn is_down(&self) -> bool {
        self.refuses.load(Relaxed) || self.is_silent()
    }

    fn is_silent(&self) -> bool {
        self.unanswered.load(Relaxed) >= SILENCE_THRESHOLD
    }

    /// The time until the next request tries the endpoint.
    fn pause(&self) -> Duration {
        (SET_ASIDE_TIME * (1 << self.probes.load(Relaxed).min(3))).min(MAX_PROBE_PAUSE)
    }

    fn mark_reachable(&self) {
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
    pub(super) fn note_refused(&self, reason: &Error) {
        self.set_aside(SET_ASIDE_TIME);
        if !self.refuses.swap(true, Relaxed)
            && let Some([namespace, upstream, endpoint]) = &self.names
        {
            let reason = reason.cause_text();
            tracing::warn!(%namespace, %upstream, endpoint = &**endpoint, reason, "endpoint accepts no connections");
        }
    }

    /// Records a response that announces how long the endpoint is busy.
    pub(super) fn note_busy(&self, time: Duration) {
        if self.unanswered.load(Relaxed) != 0 {
            self.note_response();
        }
        if !time.is_zero() {
            self.set_aside(time.min(MAX_BUSY_TIME));
        }
    }

    /// Counts a request for a pause, and returns whether the endpoint has recently sent nothing else.
    pub(super) fn extend_busy_streak(&self) -> bool {
        self.busy_streak.fetch_add(1, Relaxed) >= BUSY_THRESHOLD - 1
    }

    /// Records a response that asks for no pause.
    #[inline]
    pub(super) fn end_busy_streak(&self) {
        if self.busy_streak.load(Relaxed) != 0 {
            self.busy_streak.store(0, Relaxed);
        }
    }

    /// Ends the time for which the endpoint is set aside, because all others are set aside too.
    pub(super) fn end_set_aside(&self) {
        // A time in the past and not 0, so that `note_response` still logs the return.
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

/// The wait after which a dropped attempt counts as unanswered. If clients are bound to their endpoints (`is_sticky`),
/// abandoned long polls must not move them.
pub(super) fn long_wait(
    request_timeout: Option<Duration>,
    slow_call: Option<Duration>,
    is_sticky: bool,
) -> Duration {
    let half = request_timeout.map_or(Duration::MAX, |timeout| timeout / 2);
    if is_sticky {
        return half;
    }
    half.min(LONG_WAIT).min(slow_call.unwrap_or(Duration::MAX))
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
        let reach = Reachability::new(None);
        assert!(!reach.is_set_aside());
        reach.note_refused(&ErrorKind::UpstreamConnect.into());
        assert!(reach.is_set_aside());
        advance(SET_ASIDE_TIME).await;
        assert!(!reach.is_set_aside());
        reach.note_attempt();
        assert!(reach.is_set_aside());
        reach.note_response();
        assert!(!reach.is_set_aside());
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_endpoint_is_tried_ever_more_rarely_until_it_responds() {
        let reach = Reachability::new(None);
        for _ in 0..5 {
            (1..SILENCE_THRESHOLD).for_each(|_| reach.note_unanswered(Instant::now()));
            assert!(!reach.is_set_aside());
            reach.note_unanswered(Instant::now());
            for seconds in [10, 20, 40, 60, 60] {
                advance(Duration::from_secs(seconds - 1)).await;
                assert!(reach.is_set_aside());
                advance(Duration::from_secs(1)).await;
                assert!(!reach.is_set_aside());
                reach.note_attempt();
                reach.note_connected();
            }
            reach.note_response();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_requests_beside_answered_ones_do_not_count() {
        let reach = Reachability::new(None);
        let sent = Instant::now();
        advance(LONG_WAIT).await;
        reach.note_response_time(Instant::now());
        (0..100).for_each(|_| reach.note_unanswered(sent));
        assert!(!reach.is_set_aside());
    }

    #[tokio::test(start_paused = true)]
    async fn busy_endpoints_return_after_a_while_or_if_all_are_busy() {
        let reach = Reachability::new(None);
        reach.note_busy(Duration::from_secs(3600));
        advance(MAX_BUSY_TIME - Duration::from_secs(1)).await;
        assert!(reach.is_set_aside());
        advance(Duration::from_secs(1)).await;
        assert!(!reach.is_set_aside());
        reach.note_busy(Duration::ZERO);
        assert!(!reach.is_set_aside());
        reach.note_busy(Duration::from_secs(5));
        reach.end_set_aside();
        assert!(!reach.is_set_aside());
    }
}
