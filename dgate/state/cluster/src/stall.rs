//! Detects a stalled node: one that stops applying changes while the leader makes progress. This
//! catches failures that produce no error, such as a hung disk.

use super::Cluster;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The number of grace periods without progress after which a node is stalled.
const GRACE_PERIODS: u32 = 4;

/// The position at which this node has remained while the leader was ahead.
#[derive(Default)]
pub(super) struct StallDetector(Mutex<Option<LastProgress>>);

#[derive(Clone, Copy)]
struct LastProgress {
    applied: u64,
    since: Instant,
}

impl Cluster {
    /// Compares this node with the leader, after each round of status requests.
    pub(super) fn check_progress(&self) {
        let applied = self.applied_index().unwrap_or(0);
        let leader_ahead = self
            .statuses
            .find(|status| status.is_leader_with_quorum() && status.applied > applied);
        let is_behind = leader_ahead.is_some() && self.has_state();
        // A full disk does not count as a stall. All nodes store the same data, so their disks tend
        // to fill up together, and marking them as stalled would take them all out of service.
        let lacks_space = self.machine.disk().write_error().is_some()
            || self.machine.snapshot_space().problem().is_some();
        // One failed status request must not make a stalled node ready again.
        let has_quorum = self.quorum_problem().is_none();
        let mut last_progress = self.stall.0.lock();
        last_progress.take_if(|previous| previous.applied != applied);
        if lacks_space || !has_quorum {
            *last_progress = None;
        } else if is_behind && last_progress.is_none() {
            let since = Instant::now();
            *last_progress = Some(LastProgress { applied, since });
        }
    }

    pub(super) fn is_stalled(&self) -> bool {
        let Some(last_progress) = *self.stall.0.lock() else {
            return false;
        };
        last_progress.since.elapsed() > GRACE_PERIODS * self.timeouts.grace_period()
            && last_progress.applied == self.applied_index().unwrap_or(0)
    }
}
