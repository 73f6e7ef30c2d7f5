//! What is left of an invocation after its hook.
//!
//! An invocation owns the operations and streams that its code starts. After the hook has returned a result, or the
//! client has disconnected, they continue in a separate task for as long as they are needed: by `waitUntil`, by the
//! receiver of a stream, or by another hook in the slot that may wait for a promise in a global. An exceeded limit ends
//! them at once. Unfinished work never looks complete: streams end with an error, and promises are rejected. If there
//! is another invocation, it rejects them, so that the code that runs then may start new operations.
//!
//! A timer cannot be rejected. A hook whose client has disconnected therefore continues while it waits for timers only, so
//! that its `finally` blocks run.

use super::operations::Operations;
use super::slot::Slot;
use super::{Invocation, Stage, close};
use crate::engine::call::Call;
use crate::engine::failure::Failure;
use crate::engine::metrics::WAIT_UNTIL;
use crate::engine::pausable::Pausable;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Poll, ready};
use std::time::Duration;

impl Invocation {
    /// The ids of all unfinished operations.
    fn operations(&self) -> Vec<u64> {
        let polled = self.operations.ids();
        let started = self.started.iter().map(|one| one.id);
        let ended = self.ended.iter().map(|(id, _)| *id);
        polled.chain(started).chain(ended).collect()
    }

    /// The number of unfinished operations.
    fn operation_count(&self) -> usize {
        self.operations.len() + self.started.len() + self.ended.len()
    }

    /// Whether there are operations that another hook may wait for.
    fn may_be_shared(&self) -> bool {
        self.operation_count() > self.call.timeouts()
    }

    /// Whether the remaining operations are still needed after the hook.
    fn is_needed(&self) -> bool {
        if self.call.exceeded.get().is_some() {
            return false;
        }
        let mut background = self.call.background.load(Relaxed) as usize;
        if background > 0 && self.stage == Stage::Running {
            // The hook has returned no response, so its streams are the bodies of its own `fetch` calls.
            background = background.saturating_sub(self.call.open_streams());
        }
        // This invocation itself is still counted.
        background > 0 || self.may_be_shared() && self.slot.occupancy.awaited.load(Relaxed) > 1
    }

    /// Moves the remaining operations into a new invocation.
    fn split_off_remaining(&mut self) -> Self {
        self.slot.occupancy.in_background.fetch_add(1, Relaxed);
        if self.call.background.load(Relaxed) > 0 {
            self.shadow_work = self.call.exchange().shadow_background();
        }
        self.take(Stage::Background)
    }

    /// Continues until the remaining operations are no longer needed.
    async fn run_rest(&mut self) -> Result<(), Failure> {
        let slot = self.slot.clone();
        let occupancy = &slot.occupancy;
        let mut none_awaited = pin!(occupancy.none_awaited.notified());
        let entry = |this: &mut Self| this.enter(|_, _, _| Ok(None::<()>));
        loop {
            let must_queue = poll_fn(|cx| {
                loop {
                    if let Poll::Ready(end) = self.poll_entries(cx, entry) {
                        return Poll::Ready(end.map(|_| true));
                    }
                    if self.call.background.load(Relaxed) > 0 {
                        return Poll::Pending;
                    }
                    self.leave();
                    if !self.may_be_shared() || occupancy.awaited.load(Relaxed) == 0 {
                        return Poll::Ready(Ok(false));
                    }
                    ready!(none_awaited.as_mut().poll(cx));
                    none_awaited.set(occupancy.none_awaited.notified());
                }
            });
            if !must_queue.await? {
                return Ok(());
            }
            Box::pin(self.queue(entry)).await??;
        }
    }

    /// Waits for the work of `waitUntil` here, and not in another task.
    pub(crate) async fn complete(mut self) -> Result<(), Failure> {
        self.stage = Stage::Returned;
        if !self.is_needed() {
            return Ok(());
        }
        let mut rest = self.split_off_remaining();
        self.stage = Stage::Moved;
        rest.run_rest().await
    }

    /// Continues a hook without a client until it ends, or until it waits for anything else than timers.
    async fn run_timers(&mut self) -> Result<(), Failure> {
        let entry = |this: &mut Self| -> Result<Option<()>, Failure> {
            this.enter(|_, _, _| Ok(None::<()>))?;
            let operations = this.operations();
            let waits =
                this.enter(|_, vm, call| Ok(Some(vm.waits_for_timers(call, &operations))))?;
            let continues = waits == Some(true) && this.may_be_shared();
            Ok((!continues).then_some(()))
        };
        self.call.request_entry();
        loop {
            if poll_fn(|cx| self.poll_entries(cx, entry)).await?.is_some() {
                return Ok(());
            }
            if Box::pin(self.queue(entry)).await??.is_some() {
                return Ok(());
            }
        }
    }

    /// Continues a hook without a client. `is_needed` says whether others need its operations now.
    async fn run_abandoned(&mut self, mut is_needed: bool) -> Result<(), Failure> {
        loop {
            if is_needed {
                self.run_rest().await?;
            }
            self.leave();
            self.run_timers().await?;
            // The hook may have called `waitUntil`, and other hooks may have begun.
            let has_work = self.call.background.load(Relaxed) as usize > self.call.open_streams();
            is_needed =
                has_work || self.may_be_shared() && self.slot.occupancy.awaited.load(Relaxed) > 0;
            if !is_needed {
                return Ok(());
            }
        }
    }

    /// The task of a hook whose client has disconnected.
    async fn run_without_client(mut self, is_needed: bool) {
        let ended = self.run_abandoned(is_needed).await;
        self.report_background(ended);
    }

    /// The task of the remaining operations.
    async fn run_in_background(mut self) {
        let ended = self.run_rest().await;
        self.report_background(ended);
    }

    fn report_background(&self, ended: Result<(), Failure>) {
        if let Err(failure) = ended
            && self.call.background.load(Relaxed) > 0
        {
            let what = match self.call.open_streams() {
                0 => WAIT_UNTIL,
                _ => "sending a stream",
            };
            self.call.report_failure(what, &failure);
        }
    }

    /// Stops counting this invocation as needed.
    fn leave(&mut self) {
        if std::mem::replace(&mut self.is_awaited, false) {
            self.slot.occupancy.remove_awaited();
        }
    }

    /// Ends all remaining operations.
    fn end(&mut self) {
        close(&self.call);
        if self.operation_count() == 0 && !self.call.registered.load(Relaxed) {
            return;
        }
        let operations = self.operations();
        self.operations = Operations::default();
        self.started.clear();
        self.ended.clear();
        self.call.abort_streams();
        if self.slot.turns.is_taken()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let slot = self.slot.clone();
            let call = self.call.clone();
            runtime.spawn(async move {
                let _turn = slot.turns.take().await;
                forget(&slot, &call, &operations);
            });
        } else {
            forget(&self.slot, &self.call, &operations);
        }
    }
}

/// Removes an ended invocation and its unfinished operations from the engine.
fn forget(slot: &Slot, call: &Arc<Call>, operations: &[u64]) {
    // If there is no other invocation, the code that runs because of this gets a short time.
    let spent = call
        .module
        .limits
        .cpu
        .saturating_sub(Duration::from_millis(10));
    call.spent_nanos.store(spent.as_nanos() as u64, Relaxed);
    let _ = slot.enter(call, &mut Vec::new(), |ctx, vm| {
        vm.forget(call.id);
        vm.abandon(operations);
        if !vm.has_orphans() {
            return Ok(());
        }
        match vm.other_open_call(call.id) {
            Some(other) => other.request_entry(),
            None => {
                vm.settle_orphans(ctx)?;
                slot.drain(ctx);
            }
        }
        Ok(())
    });
}

impl Drop for Invocation {
    fn drop(&mut self) {
        if self.stage == Stage::Moved {
            return;
        }
        if self.call.settled.load(Relaxed) {
            // Operations that were started for this invocation since the last poll.
            self.started.append(&mut self.call.inherited());
        }
        if self.stage == Stage::Background {
            self.leave();
            self.end();
            self.slot.occupancy.in_background.fetch_sub(1, Relaxed);
            return;
        }
        if self.stage == Stage::Running
            && self.may_be_shared()
            && self.call.exceeded.get().is_none()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let is_needed = self.is_needed();
            let mut rest = self.split_off_remaining();
            if !is_needed {
                rest.leave();
            }
            runtime.spawn(Pausable::new(rest.run_without_client(is_needed)));
            return;
        }
        let continues = self.is_needed() && tokio::runtime::Handle::try_current().is_ok();
        let rest = continues.then(|| self.split_off_remaining());
        self.leave();
        match rest {
            Some(rest) => drop(tokio::spawn(Pausable::new(rest.run_in_background()))),
            None => self.end(),
        }
    }
}
