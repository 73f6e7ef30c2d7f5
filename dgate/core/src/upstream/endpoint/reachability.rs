//! Tracks whether an endpoint accepts connections and responds, based on normal requests.
//!
//! An endpoint is temporarily deprioritized if it refuses connections, fails to respond to several
//! consecutive requests, or reports that it is busy with `Retry-After`. As in nginx
//! (`max_fails=1 fail_timeout=10s`), this needs no configuration. After a cooldown, a single
//! request probes the endpoint. If all endpoints are deprioritized, requests use them anyway.

use crate::error::Error;
use crate::metrics::Names;
use crate::values::backoff::ExponentialBackoff;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;

/// How long an endpoint is deprioritized after a connection failure.
pub(super) const COOLDOWN: Duration = Duration::from_secs(10);
/// The longest `Retry-After` that is honored. The header may apply only to some URLs, and the other
/// endpoints cannot absorb all traffic for long.
const MAX_BUSY_TIME: Duration = COOLDOWN;
/// The number of consecutive unanswered requests that mark an endpoint unresponsive. One slow path
/// must not be enough.
const UNRESPONSIVE_STREAK: u32 = 3;
/// The number of consecutive `Retry-After` responses after which the whole endpoint, rather than
/// one path, is considered busy.
const BUSY_THRESHOLD: u32 = 10;
/// A request whose client gives up after this time counts as unanswered, unless `slow_call` is
/// shorter.
const UNANSWERED_THRESHOLD: Duration = Duration::from_millis(900);
/// The resolution of the last response time. It is coarse so that workers rarely write to the
/// shared atomic.
const TICK_MS: u64 = 128;
/// The delay between requests that probe an unresponsive endpoint. It grows because each probe is a
/// real request that may be lost.
const PROBE_BACKOFF: ExponentialBackoff =
    ExponentialBackoff::new(COOLDOWN, Duration::from_secs(60));

/// An endpoint's recent connection failures, missing responses and `Retry-After` responses.
#[derive(Debug)]
pub(super) struct Reachability {
    epoch: Instant,
    /// In milliseconds since `epoch`, or 0 if the endpoint is not deprioritized.
    cooldown_until: AtomicU64,
    /// Whether a connection failure deprioritized the endpoint. Changes are logged.
    has_connect_failure: AtomicBool,
    /// The time of the last response, in steps of [`TICK_MS`] since `epoch`.
    last_response_tick: AtomicU64,
    /// The number of requests that got no response since the last one that did.
    unanswered: AtomicU32,
    /// The number of probe requests since the endpoint became unresponsive.
    probes: AtomicU32,
    /// The number of consecutive `Retry-After` responses.
    busy_streak: AtomicU32,
    /// Set for endpoints of a named upstream.
    names: Option<Names>,
}

impl Reachability {
    pub(super) fn new(names: Option<Names>) -> Self {
        Self {
            epoch: Instant::now(),
            cooldown_until: AtomicU64::new(0),
            has_connect_failure: AtomicBool::new(false),
            last_response_tick: AtomicU64::new(0),
            unanswered: AtomicU32::new(0),
            probes: AtomicU32::new(0),
            busy_streak: AtomicU32::new(0),
            names,
        }
    }

    pub(super) fn names(&self) -> Option<&Names> {
        self.names.as_ref()
    }

    /// Returns whether other endpoints are currently preferred. Reads the clock only if the
    /// endpoint was deprioritized.
    pub(super) fn is_deprioritized(&self) -> bool {
        let until = self.cooldown_until.load(Relaxed);
        until != 0 && self.now() < until
    }

    /// Records the start of an attempt. The first attempt after a cooldown is a probe, and extends
    /// the cooldown so that other requests avoid the endpoint until it succeeds.
    pub(super) fn record_attempt_start(&self) {
        let until = self.cooldown_until.load(Relaxed);
        if until != 0 {
            if self.is_unresponsive() {
                self.probes.fetch_add(1, Relaxed);
            }
            let next = self.now() + millis(self.probe_delay());
            // If another thread wins the race, its request is the probe.
            let _ = self
                .cooldown_until
                .compare_exchange(until, next.max(until), Relaxed, Relaxed);
        }
    }

    /// Records a successful connection. An unresponsive endpoint must also respond before it is
    /// restored.
    pub(super) fn record_connected(&self) {
        if !self.is_unresponsive() {
            self.mark_reachable();
        }
    }

    /// Records a response.
    pub(super) fn mark_responded(&self) {
        if self.unanswered.load(Relaxed) != 0 {
            self.probes.store(0, Relaxed);
            if self.unanswered.swap(0, Relaxed) >= UNRESPONSIVE_STREAK
                && let Some([namespace, upstream, endpoint]) = &self.names
            {
                tracing::info!(%namespace, %upstream, endpoint = &**endpoint, "endpoint responds again");
            }
        }
        self.mark_reachable();
    }

    /// Records the time of a response.
    pub(super) fn record_response_time(&self, at: Instant) {
        let tick = self.tick(at);
        if self.last_response_tick.load(Relaxed) < tick {
            self.last_response_tick.store(tick, Relaxed);
        }
    }

    fn tick(&self, at: Instant) -> u64 {
        millis(at.saturating_duration_since(self.epoch)) / TICK_MS
    }

    /// Records a request that the endpoint accepted but did not respond to. It counts only if the
    /// endpoint has sent no other response since `sent_at`, because clients often cancel several
    /// slow requests together.
    #[cold]
    pub(super) fn record_missing_response(&self, sent_at: Instant) {
        if self.last_response_tick.load(Relaxed) > self.tick(sent_at) {
            return;
        }
        let count = self.unanswered.fetch_add(1, Relaxed).saturating_add(1);
        if count >= UNRESPONSIVE_STREAK {
            self.deprioritize(self.probe_delay());
        }
        if count == UNRESPONSIVE_STREAK
            && let Some([namespace, upstream, endpoint]) = &self.names
        {
            tracing::warn!(%namespace, %upstream, endpoint = &**endpoint, "endpoint accepts requests and does not respond");
        }
    }

    /// Returns whether the endpoint refused connections or became unresponsive and has not yet
    /// recovered.
    pub(super) fn is_down(&self) -> bool {
        self.has_connect_failure.load(Relaxed) || self.is_unresponsive()
    }

    fn is_unresponsive(&self) -> bool {
        self.unanswered.load(Relaxed) >= UNRESPONSIVE_STREAK
    }

    /// Returns the delay until the next probe request.
    fn probe_delay(&self) -> Duration {
        PROBE_BACKOFF.delay(self.probes.load(Relaxed))
    }

    fn mark_reachable(&self) {
        if self.cooldown_until.load(Relaxed) != 0 {
            self.cooldown_until.store(0, Relaxed);
            if self.has_connect_failure.swap(false, Relaxed)
                && let Some([namespace, upstream, endpoint]) = &self.names
            {
                tracing::info!(%namespace, %upstream, endpoint = &**endpoint, "endpoint accepts connections again");
            }
        }
    }

    /// Records a failed connection.
    pub(super) fn record_connect_failure(&self, reason: &Error) {
        self.deprioritize(COOLDOWN);
        if !self.has_connect_failure.swap(true, Relaxed)
            && let Some([namespace, upstream, endpoint]) = &self.names
        {
            let reason = reason.error_chain();
            tracing::warn!(%namespace, %upstream, endpoint = &**endpoint, reason, "endpoint accepts no connections");
        }
    }

    /// Records a response with a `Retry-After` delay of `time`.
    pub(super) fn record_retry_after(&self, time: Duration) {
        if self.unanswered.load(Relaxed) != 0 {
            self.mark_responded();
        }
        if !time.is_zero() {
            self.deprioritize(time.min(MAX_BUSY_TIME));
        }
    }

    /// Counts a `Retry-After` response and returns whether the streak has reached `BUSY_THRESHOLD`.
    pub(super) fn extend_busy_streak(&self) -> bool {
        self.busy_streak.fetch_add(1, Relaxed) >= BUSY_THRESHOLD - 1
    }

    /// Records a response without `Retry-After`.
    #[inline]
    pub(super) fn end_busy_streak(&self) {
        if self.busy_streak.load(Relaxed) != 0 {
            self.busy_streak.store(0, Relaxed);
        }
    }

    /// Ends the cooldown early. Called when all endpoints are deprioritized.
    pub(super) fn end_cooldown(&self) {
        // Store a past time rather than 0 so that `mark_responded` still logs the recovery.
        self.cooldown_until.fetch_min(1, Relaxed);
    }

    fn deprioritize(&self, time: Duration) {
        let until = self.now() + millis(time).max(1);
        self.cooldown_until.store(until, Relaxed);
    }

    fn now(&self) -> u64 {
        millis(self.epoch.elapsed())
    }
}

/// Returns how long a dropped attempt must have waited to count as unanswered. The threshold is
/// higher with session affinity (`is_sticky`), so that abandoned long polls do not move clients to
/// another endpoint.
pub(super) fn unanswered_threshold(
    request_timeout: Option<Duration>,
    slow_call: Option<Duration>,
    is_sticky: bool,
) -> Duration {
    let half = request_timeout.map_or(Duration::MAX, |timeout| timeout / 2);
    if is_sticky {
        return half;
    }
    half.min(UNANSWERED_THRESHOLD)
        .min(slow_call.unwrap_or(Duration::MAX))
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
        let reachability = Reachability::new(None);
        assert!(!reachability.is_deprioritized());
        reachability.record_connect_failure(&ErrorKind::UpstreamConnect.into());
        assert!(reachability.is_deprioritized());
        advance(COOLDOWN).await;
        assert!(!reachability.is_deprioritized());
        reachability.record_attempt_start();
        assert!(reachability.is_deprioritized());
        reachability.mark_responded();
        assert!(!reachability.is_deprioritized());
    }

    #[tokio::test(start_paused = true)]
    async fn probes_an_unresponsive_endpoint_with_exponential_backoff() {
        let reachability = Reachability::new(None);
        for _ in 0..5 {
            (1..UNRESPONSIVE_STREAK)
                .for_each(|_| reachability.record_missing_response(Instant::now()));
            assert!(!reachability.is_deprioritized());
            reachability.record_missing_response(Instant::now());
            for seconds in [10, 20, 40, 60, 60] {
                advance(Duration::from_secs(seconds - 1)).await;
                assert!(reachability.is_deprioritized());
                advance(Duration::from_secs(1)).await;
                assert!(!reachability.is_deprioritized());
                reachability.record_attempt_start();
                reachability.record_connected();
            }
            reachability.mark_responded();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn ignores_slow_requests_while_others_get_responses() {
        let reachability = Reachability::new(None);
        let sent_at = Instant::now();
        advance(UNANSWERED_THRESHOLD).await;
        reachability.record_response_time(Instant::now());
        (0..100).for_each(|_| reachability.record_missing_response(sent_at));
        assert!(!reachability.is_deprioritized());
    }

    #[tokio::test(start_paused = true)]
    async fn busy_endpoints_return_after_a_while_or_if_all_are_busy() {
        let reachability = Reachability::new(None);
        reachability.record_retry_after(Duration::from_secs(3600));
        advance(MAX_BUSY_TIME - Duration::from_secs(1)).await;
        assert!(reachability.is_deprioritized());
        advance(Duration::from_secs(1)).await;
        assert!(!reachability.is_deprioritized());
        reachability.record_retry_after(Duration::ZERO);
        assert!(!reachability.is_deprioritized());
        reachability.record_retry_after(Duration::from_secs(5));
        reachability.end_cooldown();
        assert!(!reachability.is_deprioritized());
    }
}
