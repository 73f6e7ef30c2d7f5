//! A wall clock that ignores system clock jumps until they have persisted for `SETTLE_TIME`, and
//! that a cluster can correct.
//!
//! Integer times in this file are in nanoseconds.

use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const LOG_TARGET: &str = "dgate::clock";

/// How long the system clock must keep a new time before the gateway trusts it.
pub const SETTLE_TIME: Duration = Duration::from_secs(10 * 60);

const SECOND: i64 = 1_000_000_000;

/// The smallest step that counts as a jump. Smaller steps, such as leap seconds, are adopted
/// immediately.
const MIN_JUMP: u64 = 2 * SECOND as u64;

/// Differences up to this size are noise from reading the two clocks sequentially.
const MAX_NOISE: u64 = SECOND as u64 / 10;

static CLOCK: LazyLock<SteadyClock> = LazyLock::new(|| SteadyClock::new(Reading::now()));

/// This machine's boot time according to the cluster majority. An offset from [`CLOCK`] would
/// become stale when that clock adopts a jump.
static CLUSTER_BOOT_TIME: AtomicI64 = AtomicI64::new(NO_CLUSTER);

const NO_CLUSTER: i64 = i64::MIN;

/// Returns the gateway's current time without blocking. In a cluster, this follows the majority of
/// nodes.
pub fn now() -> SystemTime {
    to_system_time(corrected(Reading::now()))
}

/// Returns the time without the cluster's correction. Nodes report this value to each other.
pub fn uncorrected() -> SystemTime {
    to_system_time(CLOCK.time_at(Reading::now()))
}

/// Synchronizes the clock with the cluster. `millis_ahead` receives the [`uncorrected`] time and
/// returns how far ahead the majority is.
pub fn correct(millis_ahead: impl FnOnce(SystemTime) -> i64) {
    let reading = Reading::now();
    let local_time = CLOCK.time_at(reading);
    let correction = millis_ahead(to_system_time(local_time)).saturating_mul(SECOND / 1000);
    let majority = local_time.saturating_add(correction).max(0);
    CLUSTER_BOOT_TIME.store(majority - reading.uptime, Relaxed);
}

/// Removes the correction. Called when the process leaves its cluster.
pub fn end_correction() {
    CLUSTER_BOOT_TIME.store(NO_CLUSTER, Relaxed);
}

/// How many seconds the system clock is ahead of [`now`].
pub fn system_offset_seconds() -> f64 {
    let reading = Reading::now();
    reading.system.saturating_sub(corrected(reading)) as f64 / SECOND as f64
}

/// Polls the system clock periodically, so that clock jumps are detected even when the gateway is
/// idle.
pub async fn watch() {
    loop {
        uncorrected();
        tokio::time::sleep(Duration::from_secs(10)).await;
    }
}

fn corrected(reading: Reading) -> i64 {
    match CLUSTER_BOOT_TIME.load(Relaxed) {
        NO_CLUSTER => CLOCK.time_at(reading),
        boot_time => boot_time.saturating_add(reading.uptime),
    }
}

fn to_system_time(time: i64) -> SystemTime {
    UNIX_EPOCH + Duration::from_nanos(u64::try_from(time).unwrap_or(0))
}

/// A sample of the system clock and the monotonic clock.
#[derive(Clone, Copy)]
struct Reading {
    /// The time since the Unix epoch.
    system: i64,
    /// The monotonic time since boot.
    uptime: i64,
}

impl Reading {
    fn now() -> Self {
        // Unlike `Instant`, these clocks advance during suspend, so resuming does not look like a
        // jump.
        #[cfg(target_os = "linux")]
        let uptime = clock_gettime(ClockId::Boottime);
        #[cfg(not(target_os = "linux"))]
        let uptime = clock_gettime(ClockId::Monotonic);
        let uptime = Duration::try_from(uptime).unwrap_or_default();
        let system = UNIX_EPOCH.elapsed().unwrap_or_default();
        let nanos = |time: Duration| i64::try_from(time.as_nanos()).unwrap_or(i64::MAX);
        Self {
            system: nanos(system),
            uptime: nanos(uptime),
        }
    }

    /// Returns the boot time according to the system clock. It changes only when that clock is set.
    fn boot_time(self) -> i64 {
        self.system - self.uptime
    }

    fn has_settled_since(self, earlier: Self) -> bool {
        self.uptime - earlier.uptime >= SETTLE_TIME.as_nanos() as i64
    }
}

/// The system clock with transient jumps filtered out.
struct SteadyClock {
    start: Reading,
    /// The boot time that the gateway trusts.
    boot_time: AtomicI64,
    /// The first reading after a jump that is not trusted yet.
    jump: Mutex<Option<Reading>>,
    /// The uptime at which the system clock last matched the trusted time, accurate to about a
    /// second.
    agreed_at: AtomicI64,
}

impl SteadyClock {
    fn new(start: Reading) -> Self {
        Self {
            start,
            boot_time: start.boot_time().into(),
            jump: Mutex::new(None),
            agreed_at: start.uptime.into(),
        }
    }

    fn time_at(&self, reading: Reading) -> i64 {
        let trusted_boot_time = self.boot_time.load(Relaxed);
        let step = reading.boot_time().abs_diff(trusted_boot_time);
        if step >= MIN_JUMP && !self.is_startup_correction(reading) && !self.has_settled(reading) {
            return trusted_boot_time.saturating_add(reading.uptime);
        }
        // Writes are rare, so that the workers do not compete for a cache line.
        if step > MAX_NOISE {
            self.boot_time.store(reading.boot_time(), Relaxed);
        }
        if reading.uptime - self.agreed_at.load(Relaxed) > SECOND {
            self.agreed_at.store(reading.uptime, Relaxed);
        }
        reading.system
    }

    /// Returns whether this is a backward correction shortly after startup. The startup time may
    /// have been wrong, and an earlier time expires nothing, so such a jump is adopted immediately.
    fn is_startup_correction(&self, reading: Reading) -> bool {
        let latest = self.start.boot_time().saturating_add_unsigned(MIN_JUMP);
        !reading.has_settled_since(self.start) && reading.boot_time() < latest
    }

    /// Records a jump and returns whether it has persisted for `SETTLE_TIME`.
    fn has_settled(&self, reading: Reading) -> bool {
        let Some(mut jump) = self.jump.try_lock() else {
            return false;
        };
        if let Some(first) = *jump
            && first.uptime >= self.agreed_at.load(Relaxed)
            && first.boot_time().abs_diff(reading.boot_time()) < MIN_JUMP
        {
            return reading.has_settled_since(first);
        }
        *jump = Some(reading);
        let trusted_boot_time = self.boot_time.load(Relaxed);
        tracing::warn!(
            target: LOG_TARGET,
            seconds = reading.boot_time().saturating_sub(trusted_boot_time) / SECOND,
            "the system clock has jumped: the gateway follows it if it keeps that time for 10 minutes"
        );
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3600;

    /// Each step is `[seconds since startup, system clock offset, expected gateway clock offset]`.
    #[track_caller]
    fn check(name: &str, steps: &[[i64; 3]]) {
        let true_time = |seconds: i64| (1_800_000_000 + seconds) * SECOND;
        let reading = |seconds, shift| Reading {
            system: true_time(seconds + shift),
            uptime: (50 + seconds) * SECOND,
        };
        let clock = SteadyClock::new(reading(0, 0));
        for &[seconds, shift, expected_offset] in steps {
            let time = clock.time_at(reading(seconds, shift));
            assert_eq!(
                time,
                true_time(seconds + expected_offset),
                "{name}, at {seconds} s"
            );
        }
    }

    #[test]
    fn the_clock_ignores_brief_jumps() {
        check(
            "an hour ahead",
            &[[5, HOUR, 0], [604, HOUR, 0], [605, 0, 0]],
        );
        check("a year ahead", &[[700, 8760 * HOUR, 0], [710, 0, 0]]);
        check("an hour behind", &[[700, -HOUR, 0], [900, 0, 0]]);
        check("before 1970", &[[700, -1_900_000_000, 0], [900, 0, 0]]);
        check("twice", &[[5, HOUR, 0], [9, 0, 0], [900, HOUR, 0]]);
        check("on and on", &[[5, HOUR, 0], [700, 2 * HOUR, 0]]);
    }

    #[test]
    fn adopts_small_steps_and_persistent_jumps() {
        check("a leap second", &[[700, -1, -1], [701, -1, -1]]);
        check("drift", &[[700, 1, 1], [800, 2, 2], [900, 3, 3]]);
        check(
            "ahead",
            &[[5, HOUR, 0], [605, HOUR, HOUR], [606, HOUR, HOUR]],
        );
        check("behind", &[[700, -HOUR, 0], [1300, -HOUR, -HOUR]]);
        check("a night of sleep", &[[8 * HOUR, 0, 0]]);
    }

    #[test]
    fn adopts_backward_jumps_immediately_after_startup() {
        check("a wrong start", &[[30, -HOUR, -HOUR], [700, -HOUR, -HOUR]]);
        check("a right start", &[[30, -HOUR, -HOUR], [60, 0, 0]]);
    }
}
