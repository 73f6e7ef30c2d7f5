//! How much of the log a node keeps.

use super::Cluster;
use crate::config::ClusterConfig;
use openraft::SnapshotPolicy;
use std::io;
use std::sync::Arc;

/// The number of entries that stay in the log behind a snapshot, for nodes that were away for a moment.
pub(super) const KEPT: u64 = 500;

pub(super) fn settings(config: &ClusterConfig, kept: u64) -> io::Result<openraft::Config> {
    let millis = |time: dgate_core::units::Duration| time.get().as_millis() as u64;
    let [shortest, longest] = config.election_timeout;
    let settings = openraft::Config {
        cluster_name: "dgate".to_owned(),
        heartbeat_interval: millis(config.heartbeat),
        election_timeout_min: millis(shortest),
        election_timeout_max: millis(longest),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(config.snapshot_after),
        max_in_snapshot_log_to_keep: kept,
        ..openraft::Config::default()
    };
    settings.validate().map_err(io::Error::other)
}

impl Cluster {
    /// Starts the task that shortens the log.
    pub(super) fn limit_log(self: &Arc<Self>) {}
}
