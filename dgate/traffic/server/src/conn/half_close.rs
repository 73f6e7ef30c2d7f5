//! Detects whether an HTTP/1 client that half-closed its connection has disconnected.
//!
//! Most such clients have disconnected, but some, such as BusyBox wget, still wait for the
//! response. TCP reveals the difference only when the gateway sends data, because a fully closed
//! socket responds with a reset. This module schedules when the
//! [`ConnectionIo`](crate::wire::ConnectionIo) sends such a probe and checks for the reset.

use crate::client_disconnect::{FORWARD_GRACE, MIN_CHECK_INTERVAL, MIN_REQUEST_AGE};
use crate::state::{ConnState, Phase};
use std::time::Duration;
use tokio::time::Instant;

/// The longest time between two checks for the reset.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a response that cannot carry a probe may stall, if the client half-closed before the
/// response started.
const MAX_STALL_AFTER_EARLY_CLOSE: Duration = Duration::from_secs(5);
/// The stall limit if the client half-closed during the response, which a client that is still
/// reading rarely does.
const MAX_STALL_AFTER_LATE_CLOSE: Duration = Duration::from_secs(1);

/// The probe schedule for a half-closed connection.
pub(super) struct HalfCloseMonitor {
    closed_at: Instant,
    /// Whether the client half-closed before the response started.
    is_before_response: bool,
    probed_at: Option<Instant>,
}

impl HalfCloseMonitor {
    pub(super) fn new(state: &ConnState, closed_at: Instant) -> Self {
        Self {
            closed_at,
            is_before_response: state.phase() == Phase::Call,
            probed_at: None,
        }
    }

    /// Requests a probe if one is due, and returns when to call this again. `request_seen_at` is
    /// when the timer first observed the request.
    pub(super) fn tick(
        &mut self,
        state: &ConnState,
        now: Instant,
        request_seen_at: Instant,
    ) -> Instant {
        if now < request_seen_at + MIN_REQUEST_AGE {
            return request_seen_at + MIN_REQUEST_AGE;
        }
        state.set_ended();
        let can_probe = state.phase() != Phase::Call
            || state.is_forwarded()
            || now >= request_seen_at + FORWARD_GRACE;
        // A probe sends one byte of the response early, and only a few bytes are known in advance.
        // Double the interval each time, so that probes remain if the client disconnects much
        // later.
        let due = |probed_at: Instant| {
            now - probed_at >= (probed_at - self.closed_at).max(MAX_CHECK_INTERVAL)
        };
        if can_probe && self.probed_at.is_none_or(due) {
            self.probed_at = Some(now);
            state.request_probe();
        }
        let waited = now - self.probed_at.unwrap_or(request_seen_at);
        now + (waited / 2).clamp(MIN_CHECK_INTERVAL, MAX_CHECK_INTERVAL)
    }

    /// Returns how long the response may stall before the client is presumed disconnected, or
    /// `None` if probes can detect a disconnect.
    pub(super) fn max_stall(&self, state: &ConnState) -> Option<Duration> {
        match state.phase() {
            Phase::Response if state.is_chunked() => None,
            Phase::Response if self.is_before_response => Some(MAX_STALL_AFTER_EARLY_CLOSE),
            Phase::Response => Some(MAX_STALL_AFTER_LATE_CLOSE),
            _ => None,
        }
    }
}
