//! Logs a warning when a service fails over from its primary endpoints to a backup.

use super::Endpoint;
use crate::log_limit::LogRateLimit;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// The maximum number of primaries that one log record lists.
const MAX_LISTED: usize = 8;

/// Limits failover warnings to one per switch from a primary to a backup.
pub(super) struct FailoverLog {
    /// Whether a failover has been logged since the last attempt at a primary.
    is_logged: AtomicBool,
    /// Rate limits the warning, because a failing primary that stays in rotation causes a failover
    /// on every request.
    limit: LogRateLimit,
}

impl FailoverLog {
    pub(super) fn new() -> Self {
        Self {
            is_logged: AtomicBool::new(false),
            limit: LogRateLimit::new(1),
        }
    }

    /// Records that a primary was selected, so that the next failover is logged again.
    pub(super) fn reset(&self) {
        if self.is_logged.load(Relaxed) {
            self.is_logged.store(false, Relaxed);
        }
    }

    /// Logs a failover to `backup`. `primaries` pairs each primary with the reason it was skipped.
    pub(super) fn log_failover<'a>(
        &self,
        backup: &Endpoint,
        primaries: impl Iterator<Item = (&'a Endpoint, &'static str)>,
    ) {
        if self.is_logged.load(Relaxed) {
            return;
        }
        let Some([namespace, upstream, endpoint]) = backup.reachability.names() else {
            return;
        };
        let Some(suppressed) = self.limit.admit() else {
            return;
        };
        self.is_logged.store(true, Relaxed);
        let reasons: Vec<_> = primaries
            .take(MAX_LISTED)
            .map(|(primary, reason)| format!("{} {reason}", primary.peer.target.label()))
            .collect();
        let reason = if reasons.is_empty() {
            "the service has no primary endpoint".to_owned()
        } else {
            reasons.join("; ")
        };
        tracing::warn!(%namespace, %upstream, endpoint = &**endpoint, reason, suppressed, "failing over to a backup endpoint");
    }
}
