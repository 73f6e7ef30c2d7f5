//! Pooled timers for deadlines that rarely expire, such as request timeouts.
//!
//! A new tokio timer needs an allocation, and locks the timer wheel when it is registered and
//! dropped. Each worker therefore leaves the timers of finished requests running and reuses them. A
//! reused timer fires early, and only then is it reset to the real deadline.

use std::cell::RefCell;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::runtime::{self, Handle};
use tokio::time::{Instant, Sleep, sleep_until};

/// The maximum number of pooled timers per worker.
const MAX_SPARE_TIMERS: usize = 256;

thread_local! {
    static SPARE: RefCell<SpareTimers> = const {
        RefCell::new(SpareTimers { runtime: None, timers: Vec::new() })
    };
}

struct SpareTimers {
    /// This thread's runtime, or `None` if timer reuse is disabled.
    runtime: Option<runtime::Id>,
    timers: Vec<Pin<Box<Sleep>>>,
}

/// Enables timer reuse on this thread. No other runtime may ever run on the thread.
pub fn reuse_timers() {
    SPARE.with_borrow_mut(|spare| spare.runtime = Some(Handle::current().id()));
}

pub(super) struct PooledSleep {
    deadline: Instant,
    /// Fires at or before the deadline. `None` only during drop.
    timer: Option<Pin<Box<Sleep>>>,
    /// The timer's runtime, if it was created on a thread that reuses timers.
    runtime: Option<runtime::Id>,
}

impl PooledSleep {
    pub(super) fn new(deadline: Instant) -> Self {
        let (runtime, spare) = SPARE.with_borrow_mut(|spare| (spare.runtime, spare.timers.pop()));
        let mut timer = spare.unwrap_or_else(|| Box::pin(sleep_until(deadline)));
        if timer.deadline() > deadline {
            timer.as_mut().reset(deadline);
        }
        Self {
            deadline,
            timer: Some(timer),
            runtime,
        }
    }

    /// Moves the deadline to `later`. Returns false if that is not after the current one.
    pub(super) fn postpone(&mut self, later: Instant) -> bool {
        let is_later = later > self.deadline;
        if is_later {
            self.deadline = later;
        }
        is_later
    }

    /// Returns `Ready` once the deadline has passed.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while let Some(timer) = &mut self.timer {
            ready!(timer.as_mut().poll(cx));
            if timer.deadline() >= self.deadline {
                break;
            }
            timer.as_mut().reset(self.deadline);
        }
        Poll::Ready(())
    }
}

impl Drop for PooledSleep {
    fn drop(&mut self) {
        if self.runtime.is_none() {
            return;
        }
        // Thread-local storage may already be destroyed if the thread is exiting.
        let _ = SPARE.try_with(|spare| {
            let mut spare = spare.borrow_mut();
            if spare.runtime == self.runtime
                && spare.timers.len() < MAX_SPARE_TIMERS
                && let Some(timer) = self.timer.take()
            {
                spare.timers.push(timer);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::future::poll_fn;
    use std::time::Duration;

    /// Starts a timer and drops it before it fires, like a request that completes in time.
    fn pool_one_timer(seconds: u64) {
        let mut sleep = PooledSleep::new(Instant::now() + Duration::from_secs(seconds));
        assert!(poll_fn(|cx| sleep.poll(cx)).now_or_never().is_none());
    }

    async fn seconds_until_expiry(seconds: u64) -> u64 {
        let start = Instant::now();
        let mut sleep = PooledSleep::new(start + Duration::from_secs(seconds));
        poll_fn(|cx| sleep.poll(cx)).await;
        start.elapsed().as_secs()
    }

    fn spare_timers() -> usize {
        SPARE.with_borrow(|spare| spare.timers.len())
    }

    #[tokio::test(start_paused = true)]
    async fn reused_timer_fires_at_the_new_deadline() {
        reuse_timers();
        for earlier_limit in [1, 10, 60] {
            pool_one_timer(earlier_limit);
            assert_eq!(spare_timers(), 1);
            assert_eq!(seconds_until_expiry(10).await, 10);
        }
        // The pooled timer has already fired.
        assert_eq!(seconds_until_expiry(5).await, 5);
    }

    #[tokio::test(start_paused = true)]
    async fn other_threads_keep_no_timers() {
        pool_one_timer(1);
        assert_eq!(spare_timers(), 0);
    }
}
