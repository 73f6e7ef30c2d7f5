//! Handles hooks that are still running when their client disconnects.
//!
//! If the module uses sockets, the hook runs until it finishes or reaches `limits.wall`, so it can
//! commit its transaction or release its connection. Otherwise its pending operations are rejected.
//! Timers cannot be rejected, so a hook that awaits only timers keeps running, which lets its
//! `finally` blocks execute.

use super::Invocation;
use crate::engine::failure::Failure;
use crate::engine::pausable::Pausable;
use dgate_core::exchange::Cancellation;
use dgate_core::internal::exchange::CallRecord;
use dgate_core::reply::ResponseCause;
use std::future::poll_fn;
use std::sync::atomic::Ordering::Relaxed;
use tokio::runtime::Handle;

impl Invocation {
    /// Moves an unfinished hook to a background task. Returns false if the hook should end now
    /// instead.
    pub(super) fn continue_without_client(&mut self) -> bool {
        let has_sockets = self.engine.resources.socket_lifetime.has_sockets();
        if self.call.exceeded.get().is_some() || !has_sockets && !self.has_shareable_operations() {
            return false;
        }
        let Ok(runtime) = Handle::try_current() else {
            return false;
        };
        let is_needed = has_sockets || self.is_needed();
        let mut remaining = self.split_off_remaining();
        if !is_needed {
            remaining.stop_awaiting();
        }
        // The hook may still commit a transaction, or call `waitUntil` in a `finally` block.
        let shutdown_guard = remaining.delay_shutdown();
        runtime.spawn(Pausable::new(async move {
            remaining.run_without_client(is_needed).await;
            drop(shutdown_guard);
        }));
        true
    }

    /// Names the module if its request is cancelled while the hook has nothing to wait for. QuickJS
    /// has no stack trace for a suspended function, so the position of the `await` is unknown.
    pub(super) fn report_stall(&self) {
        // The hook may await an operation that another request has started.
        let occupancy = &self.engine.occupancy;
        let has_other_work =
            occupancy.awaited.load(Relaxed) > 1 || occupancy.in_background.load(Relaxed) > 0;
        if has_other_work
            || self.has_shareable_operations()
            || self.engine.resources.socket_count() > 0
            || self.call.module.sockets.listeners.any()
        {
            return;
        }
        let exchange = self.call.exchange();
        let module = &self.call.module;
        let wait = "awaited a promise without any pending I/O or timer";
        match exchange.cancellation() {
            Some(Cancellation::ClientLeft | Cancellation::Shutdown) => {
                let name = format!("module/{}", module.name);
                let reason = format!("the request was cancelled while the module {wait}");
                CallRecord::set_cause(&exchange, ResponseCause::from_plugin(&name, reason));
            }
            // The timeout's error has its own cause.
            Some(Cancellation::TimedOut(_)) => {
                let message = format!("the request timed out while the module {wait}");
                module.log_uncaught(&exchange, "warn", &message);
            }
            _ => {}
        }
    }

    /// Whether a promise that the hook passed to `waitUntil` is still pending.
    fn has_wait_until(&self) -> bool {
        self.call.background.load(Relaxed) as usize > self.call.open_streams()
    }

    /// Runs the hook until it finishes or awaits something other than a timer.
    async fn run_timers(&mut self) -> Result<(), Failure> {
        let entry = |this: &mut Self| -> Result<Option<()>, Failure> {
            this.enter(|_, _, _| Ok(None::<()>))?;
            let operations = this.operations();
            let waits = this
                .enter(|_, vm, call| Ok(Some(vm.is_waiting(call) && vm.are_timers(&operations))))?;
            let continues = waits == Some(true) && this.has_shareable_operations();
            Ok((!continues).then_some(()))
        };
        self.run_until(entry).await
    }

    /// Continues a hook until it has a result.
    async fn run_to_end(&mut self) -> Result<(), Failure> {
        let entry = |this: &mut Self| {
            let call = this.call.clone();
            this.enter(|_, vm, _| {
                if vm.is_waiting(&call) {
                    return Ok(None);
                }
                vm.discard_result(&call).map(Some)
            })
        };
        self.run_until(entry).await?;
        self.run_remaining().await
    }

    /// Calls `entry` immediately, and then after each wakeup, until it returns `Some`.
    async fn run_until(
        &mut self,
        entry: fn(&mut Self) -> Result<Option<()>, Failure>,
    ) -> Result<(), Failure> {
        self.call.request_reentry();
        loop {
            if poll_fn(|cx| self.poll_entries(cx, entry)).await?.is_some() {
                return Ok(());
            }
            if Box::pin(self.enter_queued(entry)).await??.is_some() {
                return Ok(());
            }
        }
    }

    /// Runs a hook that uses no sockets. `is_needed` is true if `waitUntil` or another hook
    /// currently depends on its operations.
    async fn run_abandoned(&mut self, mut is_needed: bool) -> Result<(), Failure> {
        loop {
            if is_needed {
                self.run_remaining().await?;
            }
            self.stop_awaiting();
            self.run_timers().await?;
            // Check again, because while the timers ran, the hook may have called `waitUntil`, or
            // new hooks may have started that depend on its operations.
            is_needed = self.has_wait_until()
                || self.has_shareable_operations()
                    && self.engine.occupancy.awaited.load(Relaxed) > 0;
            if !is_needed {
                return Ok(());
            }
        }
    }

    /// The body of the background task.
    async fn run_without_client(mut self, is_needed: bool) {
        let ended = if self.engine.resources.socket_lifetime.has_sockets() {
            self.run_to_end().await
        } else {
            self.run_abandoned(is_needed).await
        };
        self.report_background(ended);
    }
}
