//! Reports insufficient disk space for a snapshot, which prevents this node or a follower from
//! catching up.

use dgate_store::StoreError;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// How long a failure is reported. The leader retries more often than this, so an older failure
/// concerns a snapshot that is no longer needed.
const MAX_AGE: Duration = Duration::from_secs(300);

const MIB: u64 = 1 << 20;

/// The snapshot operation that needs disk space.
#[derive(Clone, Copy)]
pub(crate) enum SnapshotStep {
    Send,
    Receive,
    Install,
}

/// The most recent failure for lack of space.
#[derive(Default)]
pub(crate) struct SnapshotSpace(Mutex<Option<Shortage>>);

struct Shortage {
    message: String,
    at: Instant,
}

impl SnapshotSpace {
    /// Records the outcome of a step. Anything but a full disk clears the problem.
    pub(crate) fn record(&self, step: SnapshotStep, error: Option<&StoreError>) {
        let Some(StoreError::Full { path, free, needed }) = error else {
            *self.0.lock() = None;
            return;
        };
        let consequence = match step {
            SnapshotStep::Send => "a follower stays behind: sending a snapshot",
            SnapshotStep::Receive => "this node stays behind: receiving a snapshot",
            SnapshotStep::Install => "this node stays behind: continuing to install a snapshot",
        };
        let message = format!(
            "the disk is full, so {consequence} needs at least {} MiB of free space, and {} has {} MiB; free some \
             space or enlarge the volume",
            needed.div_ceil(MIB),
            path.display(),
            free / MIB,
        );
        let at = Instant::now();
        *self.0.lock() = Some(Shortage { message, at });
    }

    pub(crate) fn problem(&self) -> Option<String> {
        let shortage = self.0.lock();
        let shortage = shortage.as_ref()?;
        (shortage.at.elapsed() < MAX_AGE).then(|| shortage.message.clone())
    }
}
