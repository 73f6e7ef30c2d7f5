//! Process metrics (CPU, memory and file descriptors), named as in the Prometheus client libraries.

use metrics::gauge;
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};
use std::time::UNIX_EPOCH;

pub(super) fn publish() {
    let cpu = clock_gettime(ClockId::ProcessCPUTime);
    gauge!("process_cpu_seconds_total").set(cpu.tv_sec as f64 + cpu.tv_nsec as f64 / 1e9);
    let start = dgate_core::metrics::since().duration_since(UNIX_EPOCH);
    gauge!("process_start_time_seconds").set(start.unwrap_or_default().as_secs_f64());
    let limit = getrlimit(Resource::Nofile).current;
    if let Some(limit) = limit {
        gauge!("process_max_fds").set(limit as f64);
    }
    let folder = if cfg!(target_os = "linux") {
        "/proc/self/fd"
    } else {
        "/dev/fd"
    };
    let open = match std::fs::read_dir(folder) {
        // Exclude the descriptor that `read_dir` itself opened.
        Ok(entries) => Some(entries.count().saturating_sub(1) as u64),
        Err(error) if error.raw_os_error() == Some(rustix::io::Errno::MFILE.raw_os_error()) => {
            limit
        }
        Err(_) => None,
    };
    if let Some(open) = open {
        gauge!("process_open_fds").set(open as f64);
    }
    if let Some(bytes) = resident_bytes() {
        gauge!("process_resident_memory_bytes").set(bytes as f64);
    }
}

/// Returns the resident set size, which is available only on Linux.
fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kibibytes: u64 = line.split_whitespace().next()?.parse().ok()?;
    Some(kibibytes * 1024)
}
