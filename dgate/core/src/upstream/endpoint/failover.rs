//! Logs when a service's requests move to a backup, whatever the cause.

use super::Endpoint;
use crate::log_limit::LogRateLimit;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// The maximum number of primaries that one log record lists.
const MAX_LISTED: usize = 8;

pub(super) struct FailoverLog {
    /// Whether a failover has been logged since the last attempt at a primary.
    is_logged: AtomicBool,
    /// A primary that stays in rotation while it fails causes a failover for every request.
    limit: LogRateLimit,
}

impl FailoverLog {
    pub(super) fn new() -> Self {
        Self {
            is_logged: AtomicBool::new(false),
            limit: LogRateLimit::new(1),
        }
    }

    pub(super) fn note_primary(&self) {
        if self.is_logged.load(Relaxed) {
            self.is_logged.store(false, Relaxed);
        }
    }

    /// Logs a failover to `backup`. `primaries` pairs each primary with the reason it was skipped.
    pub(super) fn note_backup<'a>(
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
