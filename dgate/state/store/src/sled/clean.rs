//! The clean shutdown marker. The file `clean` records that the store was closed without errors, so
//! the next startup can skip verifying all entries. Each read still verifies its own data.
//!
//! The first line is a fingerprint of the closed log, which does not match a copy or a log that an
//! older release or another program has modified. The second line lists the live segments, because
//! verification is still needed if recovery skips one of them.

use super::files::{if_exists, read_whole};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

const FILE: &str = "clean";

/// The coarsest resolution of the kernel's file timestamps.
const CLOCK_STEP: Duration = Duration::from_millis(10);

/// Writes the marker. The log must be durable. The marker is not synced, because losing it only
/// causes a full verification.
pub(super) fn mark(state_dir: &Path, log: &File, live_segments: &[u64]) -> io::Result<()> {
    let positions: Vec<_> = live_segments.iter().map(u64::to_string).collect();
    let mark = format!("{}{}\n", fingerprint(log)?, positions.join(" "));
    fs::write(state_dir.join(FILE), mark)?;
    // Ensure that the next write to the log changes its modification time.
    std::thread::sleep(CLOCK_STEP);
    Ok(())
}

/// Removes the marker, and returns the positions of the live segments if it matches the log.
pub(super) fn take_clean_shutdown_marker(
    state_dir: &Path,
    log: &File,
) -> io::Result<Option<Vec<u64>>> {
    let mark = read_whole(&state_dir.join(FILE)).unwrap_or_default();
    if_exists(fs::remove_file(state_dir.join(FILE)))?;
    let mark = String::from_utf8_lossy(&mark);
    Ok(mark
        .strip_prefix(&fingerprint(log)?)
        .and_then(parse_positions))
}

fn parse_positions(line: &str) -> Option<Vec<u64>> {
    let positions = line.strip_suffix('\n')?.split(' ');
    positions.map(|position| position.parse().ok()).collect()
}

fn fingerprint(log: &File) -> io::Result<String> {
    let log = log.metadata()?;
    let inode = log.ino();
    let length = log.len();
    let seconds = log.mtime();
    let nanoseconds = log.mtime_nsec();
    Ok(format!("{inode} {length} {seconds}.{nanoseconds:09}\n"))
}
