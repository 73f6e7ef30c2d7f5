//! [`FailureHistory`], which tells a lasting failure from a short one.

use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;

/// The bits of a history whose latest attempts have all failed.
const OUTAGE: u64 = (1 << FailureHistory::IN_A_ROW) - 1;

/// This many failures among the last 64 attempts are lasting too.
const FREQUENT: u32 = 16;

/// The results of an operation's last 64 attempts.
///
/// A failure is *lasting* if the last 5 attempts have failed, or a quarter of the last 64. The first
/// success after 5 failures in a row is a recovery, which erases the history.
#[derive(Debug, Default)]
pub struct FailureHistory {
    /// One bit for each attempt, which is set for a failure. The lowest bit is the latest attempt.
    results: AtomicU64,
    last_failure: Mutex<Option<Instant>>,
}

impl FailureHistory {
    /// The number of consecutive failures that are lasting.
    pub const IN_A_ROW: u32 = 5;

    /// How long a failure counts as lasting, because there may be no later attempt to end it.
    pub const REPORT_TIME: Duration = Duration::from_secs(300);

    /// Records the result of an attempt.
    #[inline]
    pub fn record(&self, is_success: bool) {
        if is_success {
            self.record_success();
        } else {
            self.record_failure();
        }
    }

    /// Records a failed attempt.
    #[cold]
    pub fn record_failure(&self) {
        *self.last_failure.lock() = Some(Instant::now());
        self.update(|results| (results << 1) | 1);
    }

    /// Records a successful attempt. This costs one atomic load if the history has no failure.
    #[inline]
    pub fn record_success(&self) {
        if !self.is_empty() {
            self.update(|results| if is_outage(results) { 0 } else { results << 1 });
        }
    }

    /// Returns whether the history contains no failure.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.results.load(Relaxed) == 0
    }

    /// Returns whether the operation keeps failing, and has failed within [`Self::REPORT_TIME`].
    #[inline]
    pub fn is_lasting(&self) -> bool {
        let results = self.results.load(Relaxed);
        (is_outage(results) || results.count_ones() >= FREQUENT) && self.has_recent_failure()
    }

    fn has_recent_failure(&self) -> bool {
        let last_failure = *self.last_failure.lock();
        last_failure.is_some_and(|at| at.elapsed() < Self::REPORT_TIME)
    }

    fn update(&self, change: impl Fn(u64) -> u64) {
        let _ = self
            .results
            .try_update(Relaxed, Relaxed, |results| Some(change(results)));
    }
}

fn is_outage(results: u64) -> bool {
    results & OUTAGE == OUTAGE
}
