//! Identifies the version of a file by its metadata, for the caches of bundles and compiled code.

use serde::{Deserialize, Serialize};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::LazyLock;
use std::time::{Duration, SystemTime};

/// How far a file's timestamp may lag behind the clock: one timer tick of the kernel.
const TIMESTAMP_LAG: Duration = Duration::from_millis(10);

/// The same, for a file system that stores whole seconds.
const COARSE_TIMESTAMP_LAG: Duration = Duration::from_secs(2);

/// Identifies a file's contents, or a folder's list of files, without reading them.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct FileVersion {
    inode: u64,
    size: u64,
    modified_at: (i64, i64),
    /// Unlike the modification time, this is not restored by tools such as `npm` and `cp -p`.
    changed_at: Duration,
}

impl FileVersion {
    pub fn read(path: &Path) -> Option<Self> {
        let metadata = path.metadata().ok()?;
        let seconds = metadata.ctime().try_into().unwrap_or_default();
        let nanoseconds = metadata.ctime_nsec().try_into().unwrap_or_default();
        Some(Self {
            inode: metadata.ino(),
            size: metadata.size(),
            modified_at: (metadata.mtime(), metadata.mtime_nsec()),
            changed_at: Duration::new(seconds, nanoseconds),
        })
    }

    pub fn may_be_newer_than(&self, time: SystemTime) -> bool {
        let lag = match self.changed_at.subsec_nanos() {
            0 => COARSE_TIMESTAMP_LAG,
            _ => TIMESTAMP_LAG,
        };
        SystemTime::UNIX_EPOCH + self.changed_at + lag > time
    }
}

/// Identifies this build of DGate, or returns `None` if its executable cannot be found. A version
/// number would not tell two builds of one release apart.
pub fn build_id() -> Option<&'static str> {
    static BUILD_ID: LazyLock<Option<String>> = LazyLock::new(|| {
        let executable = FileVersion::read(&std::env::current_exe().ok()?)?;
        Some(format!("{} {executable:?}", env!("CARGO_PKG_VERSION")))
    });
    BUILD_ID.as_deref()
}
