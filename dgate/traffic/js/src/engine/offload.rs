//! Runs a worker's job on a blocking thread: a slow entry, a long native call or a garbage
//! collection.
//!
//! A container's CPU limit is a quota for all threads together. When offloaded jobs use it up, the
//! kernel stops the workers too, for up to 100 ms. These jobs therefore sleep while the process
//! exceeds the limit. Without a quota, the process cannot exceed its cores, so they never sleep.

use dgate_core::internal::upstream::enter_worker;
use dgate_core::upstream::worker;
use dgate_model::worker::offloaded::OffloadedTime;
use rustix::time::{ClockId, clock_gettime};
use std::cell::RefCell;
use std::sync::LazyLock;
use std::time::{Duration, Instant};
use tokio::task::JoinError;

/// The time between two readings of the process's CPU clock.
const CHECK_INTERVAL: Duration = Duration::from_millis(2);

/// How far the process may get ahead of its limit. This covers the error of the CPU clock, which
/// lags by a scheduler tick for other threads.
const TOLERANCE: Duration = Duration::from_millis(5);

/// The longest sleep, so that jobs progress even if the workers use up the quota.
const MAX_SLEEP: Duration = Duration::from_millis(10);

thread_local! { static THROTTLE: RefCell<Option<Throttle>> = const { RefCell::new(None) }; }

/// One blocking thread's view of the process's CPU usage.
struct Throttle {
    read_at: Instant,
    cpu_time: Duration,
    /// How long the process would have to idle to be within its limit.
    debt: Duration,
}

impl Throttle {
    fn new() -> Self {
        Self {
            read_at: Instant::now(),
            cpu_time: process_cpu_time(),
            debt: Duration::ZERO,
        }
    }

    /// Records a reading of the CPU clock, and returns how long to sleep.
    fn record(&mut self, now: Instant, cpu_time: Duration, cores: f64) -> Duration {
        let used = cpu_time.saturating_sub(self.cpu_time).div_f64(cores);
        let debt = (self.debt + used).saturating_sub(now - self.read_at);
        *self = Self {
            read_at: now,
            cpu_time,
            debt: debt.min(TOLERANCE + MAX_SLEEP),
        };
        self.debt.saturating_sub(TOLERANCE)
    }
}

/// Runs `job` on a blocking thread. Its duration counts as the current worker's busy time.
pub(crate) fn spawn<T: Send + 'static>(
    job: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> + Send {
    let index = worker();
    let time = OffloadedTime::current();
    dgate_model::blocking::spawn_blocking(move || {
        let _running = time.start_job();
        // The blocking thread belongs to this worker's runtime.
        enter_worker(index);
        THROTTLE.with_borrow_mut(|throttle| {
            throttle.get_or_insert_with(Throttle::new);
        });
        respect_cpu_limit();
        job()
    })
}

/// Sleeps if this thread runs offloaded jobs and the process exceeds its CPU limit.
pub(super) fn respect_cpu_limit() {
    static CPU_LIMIT: LazyLock<f64> = LazyLock::new(|| {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let cpu_max = std::fs::read_to_string("/sys/fs/cgroup/cpu.max").unwrap_or_default();
        cpu_limit(cores, &cpu_max)
    });
    THROTTLE.with_borrow_mut(|throttle| {
        let Some(throttle) = throttle else { return };
        let now = Instant::now();
        if now - throttle.read_at >= CHECK_INTERVAL {
            std::thread::sleep(throttle.record(now, process_cpu_time(), *CPU_LIMIT));
        }
    });
}

/// Returns the CPU limit in cores. `cores` already reflects a quota, but as a whole number, so the
/// fraction comes from the cgroup's `cpu.max`.
fn cpu_limit(cores: usize, cpu_max: &str) -> f64 {
    let cores = cores as f64;
    let mut numbers = cpu_max.split_whitespace().map(str::parse::<f64>);
    match (numbers.next(), numbers.next()) {
        (Some(Ok(quota)), Some(Ok(period))) if quota > 0.0 && quota < (cores + 1.0) * period => {
            quota / period
        }
        _ => cores,
    }
}

fn process_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the cores that a process uses if its worker needs `worker_load`, and `jobs` threads
    /// compute whenever they do not sleep.
    fn usage(cores: f64, worker_load: f64, jobs: f64) -> f64 {
        let mut throttle = Throttle::new();
        let started_at = throttle.read_at;
        let mut cpu_time = throttle.cpu_time;
        let cpu_time_before = cpu_time;
        let mut now = started_at;
        let mut sleep = Duration::ZERO;
        for _ in 0..1000 {
            now += sleep + CHECK_INTERVAL;
            cpu_time += (sleep + CHECK_INTERVAL).mul_f64(worker_load);
            cpu_time += CHECK_INTERVAL.mul_f64(jobs);
            sleep = throttle.record(now, cpu_time, cores);
        }
        (cpu_time - cpu_time_before).div_duration_f64(now - started_at)
    }

    #[test]
    fn jobs_use_what_the_worker_leaves_of_the_limit() {
        for (cores, worker_load, jobs, expected) in [
            (1.0, 0.3, 1.0, 1.0),
            (1.5, 0.2, 4.0, 1.5),
            (0.5, 0.1, 1.0, 0.5),
            (4.0, 0.5, 2.0, 2.5),
        ] {
            let used = usage(cores, worker_load, jobs);
            assert!((used - expected).abs() < 0.02, "{used} of {cores}");
        }
    }

    #[test]
    fn reads_fractional_limits() {
        assert_eq!(cpu_limit(1, "150000 100000\n"), 1.5);
        assert_eq!(cpu_limit(1, "50000 100000\n"), 0.5);
        assert_eq!(cpu_limit(2, "800000 100000\n"), 2.0);
        assert_eq!(cpu_limit(8, "max 100000\n"), 8.0);
        assert_eq!(cpu_limit(8, ""), 8.0);
    }
}
