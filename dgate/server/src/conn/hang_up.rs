//! Finds out whether an HTTP/1 client that has closed its sending side is still there.
//!
//! Most such clients have left, but some wait for the response, such as BusyBox wget. TCP shows the difference only when
//! the gateway sends something: a client that has left answers with a reset. This file decides when the
//! [`Wire`](crate::wire::Wire) sends such a probe, and when it looks for the reset.

use crate::state::{ConnState, Phase};
use std::time::Duration;
use tokio::time::Instant;

/// The age from which a request is checked for a client that has left. Most end earlier, and upstreams can read theirs.
const YOUNG: Duration = Duration::from_millis(300);
/// How long a request may take to reach its upstream. Some clients send a request and leave on purpose.
const ARRIVAL: Duration = Duration::from_secs(2);
/// The shortest and the longest time between two looks.
const LOOK: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));
/// The longest pause in a response that has no place for a probe, if the client hung up before the response.
const PAUSE_EARLY: Duration = Duration::from_secs(5);
/// The same if it hung up later. Clients that still read hardly do that.
const PAUSE_LATE: Duration = Duration::from_secs(1);

/// A client that has closed its sending side.
pub(super) struct HangUp {
    at: Instant,
    /// Whether the client closed it before the response began.
    early: bool,
    probed: Option<Instant>,
}

impl HangUp {
    pub(super) fn new(state: &ConnState, at: Instant) -> Self {
        Self {
            at,
            early: state.phase() == Phase::Call,
            probed: None,
        }
    }

    /// Asks for a probe if one is due. The timer first saw the request at `seen`. Returns the time of the next call.
    pub(super) fn tick(&mut self, state: &ConnState, now: Instant, seen: Instant) -> Instant {
        if now < seen + YOUNG {
            return seen + YOUNG;
        }
        state.set_ended();
        let arrived = state.phase() != Phase::Call || state.is_forwarded() || now >= seen + ARRIVAL;
        // There are only a few probes, and the client may leave much later. Their distance therefore doubles.
        let due = |probed: Instant| now - probed >= (probed - self.at).max(LOOK.1);
        if arrived && self.probed.is_none_or(due) {
            self.probed = Some(now);
            state.probe();
        }
        let waited = now - self.probed.unwrap_or(seen);
        now + (waited / 2).clamp(LOOK.0, LOOK.1)
    }

    /// The pause in a response after which the client counts as gone. `None` if probes can tell.
    pub(super) fn max_pause(&self, state: &ConnState) -> Option<Duration> {
        match state.phase() {
            Phase::Answer if state.is_chunked() => None,
            Phase::Answer if self.early => Some(PAUSE_EARLY),
            Phase::Answer => Some(PAUSE_LATE),
            _ => None,
        }
    }
}
