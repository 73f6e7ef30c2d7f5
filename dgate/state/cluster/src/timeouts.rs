//! Timeouts for calls to other nodes. All are derived from `heartbeat` and `election_timeout`, so
//! these two settings are enough to tune a cluster for a slow network or busy machines.

use dgate_model::config::ClusterConfig;
use std::time::Duration;

/// The interval between rounds of status requests.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub(super) struct Timeouts {
    pub(super) heartbeat: Duration,
    /// The timeout for reports that a user is waiting for, in addition to network latency.
    pub(super) interactive_timeout: Duration,
    /// The timeout for periodic status requests and for the heartbeats of a consistent read.
    pub(super) poll_timeout: Duration,
    /// The timeout for connecting, including the handshake, and for responses on which a decision
    /// depends.
    pub(super) response_timeout: Duration,
}

impl Timeouts {
    pub(super) fn from_config(config: &ClusterConfig) -> Self {
        let heartbeat = config.heartbeat.get();
        let election = config.election_timeout[1].get();
        let poll = election.max(Duration::from_secs(1));
        Self {
            heartbeat,
            interactive_timeout: (heartbeat.saturating_mul(5) / 2).max(Duration::from_millis(250)),
            poll_timeout: poll,
            response_timeout: poll.saturating_mul(2),
        }
    }

    /// Returns how long a failure is tolerated: long enough to poll a recovered node again, with a
    /// safety margin.
    pub(super) fn grace_period(&self) -> Duration {
        2 * (POLL_INTERVAL + self.poll_timeout)
    }
}
