//! Detects modules that fail repeatedly, and reports them as health conditions in the gateway's
//! status. Only failures are recorded, so successful hooks have no overhead.

use dgate_core::condition::Condition;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// This many failures within [`WINDOW`] raise a condition.
const THRESHOLD: usize = 5;
const WINDOW: Duration = Duration::from_secs(300);

/// The times of the latest failures, oldest first.
#[derive(Default)]
pub(crate) struct RecentFailures(Mutex<VecDeque<Instant>>);

impl RecentFailures {
    #[cold]
    pub(crate) fn record(&self) {
        let mut times = self.0.lock();
        if times.len() == THRESHOLD {
            times.pop_front();
        }
        times.push_back(Instant::now());
    }

    fn are_frequent(&self) -> bool {
        let times = self.0.lock();
        times.len() == THRESHOLD && times.iter().all(|time| time.elapsed() < WINDOW)
    }
}

#[derive(Default)]
pub(crate) struct Outages {
    /// Hook failures that `on_error: continue` ignored.
    pub(crate) ignored: RecentFailures,
    /// Deliberate 5xx results of `authenticate`.
    pub(crate) authentication: RecentFailures,
}

impl Outages {
    /// Returns the module's active conditions. They omit the error messages, which may contain
    /// request data or secrets.
    pub(super) fn conditions(&self, namespace: &str, module: &str) -> Vec<Condition> {
        let detail = || format!("module {namespace}/{module}: see `dgate logs` for the cause");
        let mut conditions = Vec::new();
        if self.ignored.are_frequent() {
            let summary = "a module keeps failing, and `on_error: continue` skips its hooks";
            conditions
                .push(Condition::warning("module_failing_open", summary).with_detail(detail()));
        }
        if self.authentication.are_frequent() {
            let summary = "a module's authentication service is unavailable";
            conditions.push(Condition::error("auth_unavailable", summary).with_detail(detail()));
        }
        conditions
    }
}
