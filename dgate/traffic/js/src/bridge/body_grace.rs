//! Lets a body that a module keeps for later requests finish after its last owner has ended.
//!
//! For example, `kept ??= await fetch(url)` must survive a first request that never reads the body.
//! A task therefore receives the rest into the body's buffer. It stops when the body ends, gets a
//! new owner or becomes unreachable, and cancels the body when `limits.wall` has passed.
//!
//! The response of the route's service has no grace period, because it holds a `max_inflight` slot.

use super::budget::BufferBudget;
use std::future::poll_fn;
use std::sync::Weak;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::timeout;

/// How often the task checks the deadline and the budget, and asks for a garbage collection.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The limits within which a body without owners can finish.
#[derive(Clone)]
pub(super) struct GracePeriod {
    pub(super) duration: Duration,
    /// `None` for an upload, whose size has a fixed limit.
    pub(super) budget: Option<BufferBudget>,
}

/// A body that can be received without a reader.
pub(super) trait UnownedBody {
    /// Buffers the data that has arrived. Resolves when the grace period is over, for any reason.
    /// While memory is scarce, this returns `Pending` without arranging a wakeup.
    fn poll_grace(&self, cx: &mut Context<'_>) -> Poll<()>;
}

impl GracePeriod {
    /// Receives a body until its grace period is over. The reference is weak, so the connection
    /// closes as soon as JavaScript drops the body.
    pub(super) async fn run(self, body: Weak<impl UnownedBody>) {
        let interval = CHECK_INTERVAL.min(self.duration);
        loop {
            let over = poll_fn(|cx| match body.upgrade() {
                Some(body) => body.poll_grace(cx),
                None => Poll::Ready(()),
            });
            if timeout(interval, over).await.is_ok() {
                return;
            }
            // A stream and its reader form a cycle, and an idle engine never collects cycles.
            if let Some(budget) = &self.budget {
                budget.collect_garbage();
            }
        }
    }
}
