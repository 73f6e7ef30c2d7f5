//! Reports problems with a server's listeners and workers to `dgate status`.

use super::acceptor::ConnectionLimiter;
use super::report::{OPEN_FILES_HINT, Reason};
use super::watchdog::Workers;
use dgate_core::condition::Condition;
use std::sync::Weak;

/// Reads a server's conditions without keeping the server alive. The default reports none.
#[derive(Clone, Default)]
pub struct ServerConditions {
    pub(super) limiter: Weak<ConnectionLimiter>,
    pub(super) workers: Weak<Workers>,
}

impl ServerConditions {
    /// Reports that new clients have recently had to wait for a connection slot.
    pub fn connection_limit(&self) -> Option<Condition> {
        let (limit, reason) = self.limiter.upgrade()?.recently_reached_limit()?;
        let remedy = match reason {
            Reason::Descriptors => OPEN_FILES_HINT,
            _ => "look for slow requests in flight, or raise `proxy.limits.max_connections`",
        };
        let summary = format!("the limit of {limit} connections is reached, so new clients wait");
        Some(Condition::error("connection_limit", summary).with_detail(remedy))
    }

    /// Reports that a listener has recently failed, usually for lack of file descriptors.
    pub fn accept_failure(&self) -> Option<Condition> {
        let cause = self.limiter.upgrade()?.recent_accept_failure()?;
        Some(
            Condition::error("accept_failed", "the proxy cannot accept connections")
                .with_detail(cause),
        )
    }

    /// Reports that a worker thread is blocked.
    pub fn stalled_worker(&self) -> Option<Condition> {
        let index = self.workers.upgrade()?.first_stalled()?;
        let summary = format!("worker {index} is blocked, so its connections wait");
        let remedy = "look for a plugin or module that blocks, and for a lack of CPU or memory";
        Some(Condition::warning("worker_stalled", summary).with_detail(remedy))
    }
}
