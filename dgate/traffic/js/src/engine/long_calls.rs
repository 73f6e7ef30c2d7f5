//! Offloads slow native calls that cannot yield, such as PBKDF2, to a blocking thread while the
//! calling fiber is suspended.
//!
//! The call still appears synchronous to the module, and counts towards its CPU limit. It cannot be
//! interrupted, so callers must bound the amount of work. An engine that is not on a worker thread
//! runs the call inline.
//!
//! ```text
//! let sum = long_calls::run(&ctx, estimate_for_bytes(data.len()), move || digest(&data))?;
//! ```

use super::clock::{self, Clock, GRACE_PERIOD};
use super::json::time_limit_error;
use super::offload;
use super::queue::on_worker;
use super::raw::fiber;
use super::vm::vm;
use rquickjs::{Ctx, Exception, Result};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};

/// Minimum estimated duration for offloading a call. Offloading costs about a twentieth of this.
const LONG_CALL: Duration = Duration::from_millis(1);

/// Maximum number of concurrently offloaded calls per worker.
const THREADS_PER_WORKER: usize = 4;

/// Maximum wait for a thread. A suspended hook outlives its client, so this bounds the backlog.
const MAX_WAIT: Duration = Duration::from_secs(30);

thread_local! { static FREE_THREADS: Arc<Semaphore> = Arc::new(Semaphore::new(THREADS_PER_WORKER)); }

/// Estimates the duration of one pass over `bytes` bytes.
pub(crate) fn estimate_for_bytes(bytes: usize) -> Duration {
    Duration::from_nanos(bytes as u64)
}

/// Estimates the duration of parsing or converting a string of `bytes` bytes.
pub(crate) fn estimate_for_text(bytes: usize) -> Duration {
    estimate_for_bytes(bytes.saturating_mul(2))
}

/// Whether a call with this estimated duration should be offloaded.
pub(crate) fn is_long(estimate: Duration) -> bool {
    estimate >= LONG_CALL
}

/// Runs a native call. `estimate` is its expected duration on a fast machine.
///
/// # Errors
/// A long call fails if the CPU limit is exceeded before or after it, or if no thread becomes
/// available.
#[inline]
pub(crate) fn run<R: Send + 'static>(
    ctx: &Ctx<'_>,
    estimate: Duration,
    work: impl FnOnce() -> R + Send + 'static,
) -> Result<R> {
    if !is_long(estimate) {
        return Ok(work());
    }
    let (sender, mut receiver) = oneshot::channel();
    run_long(ctx, estimate, Box::new(move || drop(sender.send(work()))))?;
    let result = receiver.try_recv();
    result.map_err(|_| Exception::throw_message(ctx, "a native call has failed"))
}

type Work = Box<dyn FnOnce() + Send>;

#[cold]
fn run_long(ctx: &Ctx<'_>, estimate: Duration, work: Work) -> Result<()> {
    let Ok(clock) = vm(ctx).map(|vm| vm.clock.clone()) else {
        work();
        return Ok(());
    };
    // Fail early if the call can neither be offloaded nor finish within the remaining budget.
    if on_worker() && !clock.allows_pauses() && estimate > GRACE_PERIOD {
        clock.exhaust_budget();
    }
    if clock.is_cpu_budget_exhausted() {
        return Err(time_limit_error(ctx));
    }
    if fiber::can_pause() && clock.allows_pauses() {
        let spent = run_on_thread(&clock, work).ok_or_else(|| {
            let message = "too many slow operations wait for a thread: try again later";
            Exception::throw_message(ctx, message)
        })?;
        clock.add_cpu_time(spent);
        vm(ctx)?.profile_offloaded_time(ctx, spent);
    } else {
        work();
    }
    if clock.is_cpu_budget_exhausted() {
        return Err(time_limit_error(ctx));
    }
    Ok(())
}

/// Suspends the fiber while another thread runs `work`. Returns the CPU time used, or `None` if no
/// thread became available.
fn run_on_thread(clock: &Clock, work: Work) -> Option<Duration> {
    let free_threads = FREE_THREADS.with(Arc::clone);
    let (sender, mut receiver) = oneshot::channel();
    let wait = Box::pin(async move {
        let Ok(Ok(_thread)) = tokio::time::timeout(MAX_WAIT, free_threads.acquire()).await else {
            return;
        };
        let spent = offload::spawn(|| clock::measure_cpu_time(work)).await;
        // If `work` panicked, `run` detects the missing result.
        let _ = sender.send(spent.unwrap_or_default());
    });
    clock.exclude_cpu_time(|| clock.queue.pause(wait));
    receiver.try_recv().ok()
}
