//! Exponential backoff, shared by all retry loops.

use std::time::Duration;

/// A delay that doubles after each failure, up to a maximum. Callers add jitter if they need it.
#[derive(Clone, Copy, Debug)]
pub struct ExponentialBackoff {
    initial: Duration,
    max: Duration,
}

impl ExponentialBackoff {
    /// Creates a schedule that starts at `initial` and never exceeds `max`.
    pub const fn new(initial: Duration, max: Duration) -> Self {
        Self { initial, max }
    }

    /// Returns the delay before the first retry.
    pub fn initial(self) -> Duration {
        self.delay(0)
    }

    /// Returns the delay after `retries` failed retries.
    pub fn delay(self, retries: u32) -> Duration {
        let factor = 2u32.saturating_pow(retries);
        self.initial.saturating_mul(factor).min(self.max)
    }

    /// Returns the delay that follows `previous`, for callers that do not count their retries.
    pub fn after(self, previous: Duration) -> Duration {
        previous.saturating_mul(2).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn doubles_up_to_the_maximum() {
        let backoff = ExponentialBackoff::new(SECOND, SECOND * 5);
        let mut delay = backoff.initial();
        for (retries, seconds) in (0..).zip([1, 2, 4, 5, 5]) {
            assert_eq!(backoff.delay(retries), SECOND * seconds);
            assert_eq!(delay, SECOND * seconds);
            delay = backoff.after(delay);
        }
    }

    #[test]
    fn never_overflows() {
        let backoff = ExponentialBackoff::new(Duration::MAX, SECOND);
        assert_eq!(backoff.initial(), SECOND);
        assert_eq!(backoff.delay(u32::MAX), SECOND);
        assert_eq!(backoff.after(Duration::MAX), SECOND);
    }
}
