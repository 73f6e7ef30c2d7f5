//! Slow start: a new or recovered endpoint ramps up from a tenth of its weight to its full weight.
//!
//! The load balancer reports whether the endpoint is down on every selection. One mechanism
//! therefore covers health checks, circuit breakers and connection failures, and the ramp after a
//! recovery begins only when there is traffic.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;

/// The fraction of its weight with which an endpoint starts.
const INITIAL_SHARE: f32 = 0.1;
/// Sentinel start time: the slow start has finished.
const WARM: u64 = u64::MAX;
/// Sentinel start time: the slow start will begin when the endpoint recovers.
const DOWN: u64 = u64::MAX - 1;

/// One endpoint's slow start progress.
#[derive(Debug)]
pub(super) struct Warmup {
    ramp_duration: Duration,
    epoch: Instant,
    /// The start in milliseconds since `epoch`, or [`WARM`] or [`DOWN`].
    start_millis: AtomicU64,
}

impl Warmup {
    /// Starts now if the endpoint `is_new`, and otherwise continues the `previous` one.
    pub(super) fn new(
        ramp_duration: Duration,
        previous: Option<&Arc<Self>>,
        is_new: bool,
    ) -> Arc<Self> {
        let (epoch, start_millis) = match previous {
            _ if is_new => (Instant::now(), 0),
            Some(previous) if previous.ramp_duration == ramp_duration => return previous.clone(),
            // Check `percent`, because a slow start that finished without traffic has not been set
            // to `WARM`.
            Some(previous) if previous.percent().is_some() => {
                (previous.epoch, previous.start_millis.load(Relaxed))
            }
            _ => (Instant::now(), WARM),
        };
        Arc::new(Self {
            ramp_duration,
            epoch,
            start_millis: AtomicU64::new(start_millis),
        })
    }

    /// Records whether the endpoint is down and returns the current fraction of its weight, or
    /// `None` while it is down. Reads the clock only during a slow start.
    pub(super) fn observe(&self, is_down: bool) -> Option<f32> {
        let start_millis = self.start_millis.load(Relaxed);
        let (next, share) = match start_millis {
            _ if is_down => (DOWN, None),
            DOWN => (self.now(), Some(INITIAL_SHARE)),
            _ => match self.current_share(start_millis) {
                Some(share) => (start_millis, Some(share)),
                None => (WARM, Some(1.0)),
            },
        };
        if next != start_millis {
            // Losing the race is harmless because the other thread observed the same state.
            let _ = self
                .start_millis
                .compare_exchange(start_millis, next, Relaxed, Relaxed);
        }
        share
    }

    /// Returns the current percentage of the weight for statistics, or `None` outside a slow start.
    pub(super) fn percent(&self) -> Option<u8> {
        let share = self.current_share(self.start_millis.load(Relaxed))?;
        Some((share * 100.0).round() as u8)
    }

    fn current_share(&self, start_millis: u64) -> Option<f32> {
        if start_millis >= DOWN {
            return None;
        }
        let elapsed = Duration::from_millis(self.now().saturating_sub(start_millis));
        if elapsed >= self.ramp_duration {
            return None;
        }
        let progress = elapsed.div_duration_f32(self.ramp_duration);
        Some(INITIAL_SHARE + (1.0 - INITIAL_SHARE) * progress)
    }

    fn now(&self) -> u64 {
        self.epoch.elapsed().as_millis() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    const TIME: Duration = Duration::from_secs(10);

    #[tokio::test(start_paused = true)]
    async fn the_share_grows_after_the_start_and_after_each_recovery() {
        let warmup = Warmup::new(TIME, None, true);
        for _ in 0..2 {
            assert_eq!(warmup.observe(false), Some(INITIAL_SHARE));
            advance(TIME / 2).await;
            assert_eq!(warmup.percent(), Some(55));
            advance(TIME / 2).await;
            assert_eq!((warmup.observe(false), warmup.percent()), (Some(1.0), None));
            assert_eq!(warmup.observe(true), None);
            advance(TIME).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn changing_the_duration_does_not_restart_the_ramp() {
        let first = Warmup::new(TIME, None, true);
        advance(TIME / 2).await;
        assert_eq!(
            Warmup::new(TIME * 5, Some(&first), false).percent(),
            Some(19)
        );
        advance(TIME).await;
        assert_eq!(Warmup::new(TIME * 5, Some(&first), false).percent(), None);
    }
}
