//! Throttles the replacement of broken engines, so that a database outage does not reload the
//! module for every request.

use dgate_core::internal::backoff::ExponentialBackoff;
use std::time::{Duration, Instant};

const DELAYS: ExponentialBackoff =
    ExponentialBackoff::new(Duration::from_millis(250), Duration::from_secs(8));
/// The delay resets after this long without a replacement.
const RESET_AFTER: Duration = Duration::from_secs(60);

/// Applies exponential backoff to engine replacements. The first replacement is immediate.
#[derive(Default)]
pub(super) struct Backoff {
    last: Option<Instant>,
    delay: Duration,
}

impl Backoff {
    /// Returns whether a replacement is due, and records it if so.
    pub(super) fn admit(&mut self, now: Instant) -> bool {
        let elapsed = self
            .last
            .map_or(RESET_AFTER, |last| now.duration_since(last));
        if elapsed < self.delay {
            return false;
        }
        self.delay = if elapsed >= RESET_AFTER {
            DELAYS.initial()
        } else {
            DELAYS.after(self.delay)
        };
        self.last = Some(now);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_limit_and_start_again_after_a_quiet_time() {
        let start = Instant::now();
        let mut backoff = Backoff::default();
        let mut seconds: Vec<u64> = (0..30).chain(100..102).collect();
        seconds.retain(|second| backoff.admit(start + Duration::from_secs(*second)));
        assert_eq!(seconds, [0, 1, 2, 3, 5, 9, 17, 25, 100, 101]);
    }
}
