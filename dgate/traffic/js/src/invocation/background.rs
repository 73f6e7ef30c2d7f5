//! Runs work that is still pending when a hook returns, such as `waitUntil` promises and response
//! streams.
//!
//! An invocation owns the operations and streams that its code starts. After the hook returns or
//! the client disconnects, they continue in a separate task for as long as something may need them:
//! the active request, `waitUntil`, a stream's receiver, or another hook in the same engine that
//! awaits a promise stored in a global. Exceeding a limit cancels them immediately. A pending read of
//! a fetched stream continues even if nothing needs it yet, because a later request may.
//!
//! Each engine counts its *awaited* invocations: those whose result a request, `waitUntil` or a
//! stream still needs. The gateway cannot tell which promises they depend on, so it keeps other
//! invocations' leftover operations running until that count reaches zero.
//!
//! Cancelled work never looks complete: streams end with an error, and promises are rejected. If
//! another invocation is active, it performs the rejections, so that rejection handlers can start
//! new operations.

use super::instance::EngineInstance;
use super::operations::Operations;
use super::{Invocation, Stage, close};
use crate::engine::body_owners::RequestBodies;
use crate::engine::call::{Call, Role};
use crate::engine::code::Hook;
use crate::engine::failure::{Failure, Limit};
use crate::engine::metrics::{SENDING_STREAM, WAIT_UNTIL};
use crate::engine::pausable::Pausable;
use crate::engine::resources::SocketLifetime;
use dgate_core::internal::ExchangeInternals;
use dgate_core::internal::exchange::Shadow;
use dgate_core::internal::exchange::UseResult;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::task::{Poll, ready};
use std::time::Duration;

impl Invocation {
    /// The ids of all unfinished operations.
    pub(super) fn operations(&self) -> Vec<u64> {
        let polled = self.operations.ids();
        let started = self.started.iter().map(|operation| operation.id);
        let ended = self.ended.iter().map(|(id, _)| *id);
        polled.chain(started).chain(ended).collect()
    }

    /// The number of unfinished operations.
    fn operation_count(&self) -> usize {
        self.operations.len() + self.started.len() + self.ended.len()
    }

    /// Whether there are operations that another hook may wait for.
    pub(super) fn has_shareable_operations(&self) -> bool {
        self.operation_count() > self.call.unshared_operations()
    }

    /// Whether a finished hook has pending work and its request is still active.
    pub(super) fn has_work_for_active_request(&self) -> bool {
        let has_work = match self.finished_hook {
            None => false,
            // Later hooks may depend on any work that these hooks started.
            Some(Hook::Authenticate | Hook::RequestModifier | Hook::FetchUpstream) => {
                self.operation_count() > 0 || self.call.reactions.load(Relaxed) > 0
            }
            Some(_) => self.has_shareable_operations() && self.call.exchange().is_tracked(),
        };
        has_work && !self.call.exchange().has_ended()
    }

    /// Whether the remaining operations are still needed after the hook.
    pub(super) fn is_needed(&self) -> bool {
        if self.call.exceeded.get().is_some() {
            return false;
        }
        let mut background = self.call.background.load(Relaxed) as usize;
        if background > 0 && self.stage == Stage::Running {
            // The hook has returned no response, so its streams are the bodies of its own `fetch`
            // calls.
            background = background.saturating_sub(self.call.open_streams());
        }
        if background > 0 || self.has_work_for_active_request() {
            return true;
        }
        // The count includes this invocation.
        self.has_shareable_operations() && self.engine.occupancy.awaited.load(Relaxed) > 1
    }

    /// Moves the remaining operations into a new invocation.
    pub(super) fn split_off_remaining(&mut self) -> Self {
        self.engine.occupancy.in_background.fetch_add(1, SeqCst);
        if self.call.background.load(Relaxed) > 0 || self.has_work_for_active_request() {
            self.shadow_work = Shadow::background(&self.call.exchange());
        }
        if self.call.background.load(Relaxed) > 0 || self.stage == Stage::Running {
            let bodies = RequestBodies::for_module(&self.call.exchange(), &self.call.module);
            self.request_bodies = Some(bodies);
        }
        self.take(Stage::Background)
    }

    /// Whether this invocation keeps bodies open only for its request, and not for its own work.
    fn has_unwanted_bodies(&self) -> bool {
        let has_bodies = self.request_bodies.is_some() || !self.call.bodies.is_empty();
        has_bodies && !self.call.has_wanted_work()
    }

    /// Stops keeping bodies open, even though operations are pending. These may be reads from a
    /// silent upstream, which end only when the body is cancelled.
    fn release_bodies(&mut self) {
        self.call.pass_bodies_to_request();
        self.request_bodies = None;
    }

    /// Whether operations continue although nothing awaits them: those of broadcast listeners, and a
    /// finished hook's read of a stream that the module may have kept.
    fn has_lingering_work(&self) -> bool {
        let call = &self.call;
        let reads_fetched_stream = call.bodies.is_reading_fetched()
            && !call.has_own_engine()
            && self.finished_hook.is_some();
        let serves_listeners = call.role == Role::Detached
            && call.has_run_listeners()
            && self.has_shareable_operations();
        (reads_fetched_stream || serves_listeners) && call.exceeded.get().is_none()
    }

    /// Continues until the remaining operations are no longer needed.
    pub(super) async fn run_remaining(&mut self) -> Result<(), Failure> {
        self.run_while_needed_or(|_| false).await
    }

    /// Like [`Self::run_remaining`], but also continues while `condition` holds.
    async fn run_while_needed_or(&mut self, condition: fn(&Self) -> bool) -> Result<(), Failure> {
        let engine = self.engine.clone();
        let occupancy = &engine.occupancy;
        let mut none_awaited = pin!(occupancy.none_awaited.notified());
        let exchange = self.call.exchange().into_owned();
        let mut request_ended = pin!(exchange.ended());
        // Bodies that arrive later, for example for a promise that other requests share, stay open
        // until the invocation ends.
        let mut has_released_bodies = false;
        let entry = |this: &mut Self| this.enter(|_, _, _| Ok(None::<()>));
        loop {
            let must_queue = poll_fn(|cx| {
                loop {
                    if let Poll::Ready(end) = self.poll_entries(cx, entry) {
                        if end.is_err() && self.is_harmless_timeout() {
                            self.stop_awaiting();
                        }
                        return Poll::Ready(end.map(|_| true));
                    }
                    self.report_idleness();
                    if !has_released_bodies
                        && self.has_unwanted_bodies()
                        && (exchange.has_ended() || request_ended.as_mut().poll(cx).is_ready())
                    {
                        has_released_bodies = true;
                        self.release_bodies();
                    }
                    if self.call.background.load(Relaxed) > 0 {
                        return Poll::Pending;
                    }
                    if self.has_work_for_active_request() {
                        ready!(request_ended.as_mut().poll(cx));
                        // Poll again, because `limits.wall` applies from now on.
                        continue;
                    }
                    self.shadow_work = None;
                    self.stop_awaiting();
                    if condition(self) {
                        return Poll::Pending;
                    }
                    if !self.has_shareable_operations() || occupancy.awaited.load(SeqCst) == 0 {
                        return Poll::Ready(Ok(false));
                    }
                    ready!(none_awaited.as_mut().poll(cx));
                    none_awaited.set(occupancy.none_awaited.notified());
                }
            });
            if !must_queue.await? {
                return Ok(());
            }
            Box::pin(self.enter_queued(entry)).await??;
        }
    }

    /// Tells the host environment whether the hook still has work that will end by itself, unlike a
    /// WebSocket or a stream.
    fn report_idleness(&self) {
        let Some(host_environment) = &self.call.module.services.host_environment else {
            return;
        };
        let streams = self.call.open_streams();
        let has_wait_until = self.call.background.load(Relaxed) as usize > streams;
        let is_idle = !has_wait_until && (streams > 0 || !self.has_work_for_active_request());
        match (self.call.is_reported_idle.swap(is_idle, Relaxed), is_idle) {
            (false, true) => host_environment.hook_ended(),
            (true, false) => host_environment.hook_started(),
            _ => {}
        }
    }

    /// Whether `limits.wall` cancelled only work that was not passed to `waitUntil`, such as a
    /// forgotten timer. This is not a failure. It includes the cancellation of a stream, which in
    /// a `tee` waits for the other branch.
    fn is_harmless_timeout(&self) -> bool {
        self.call.exceeded.get() == Some(&Limit::Wall) && !self.call.has_wanted_work()
    }

    /// Awaits `waitUntil` work in the current task instead of spawning one.
    pub(crate) async fn complete(mut self) -> Result<(), Failure> {
        self.stage = Stage::Returned;
        if !self.is_needed() {
            return Ok(());
        }
        let mut remaining = self.split_off_remaining();
        self.stage = Stage::Moved;
        remaining.run_remaining().await
    }

    /// Delays graceful shutdown until the result is dropped.
    ///
    /// The engine's token covers configured modules, even without a client. The server's token
    /// covers modules that an application uses as layers, whose engines the gateway does not know.
    pub(super) fn delay_shutdown(&self) -> impl Send + use<> {
        let engine = self.call.module.services.background_tasks.clone();
        (engine, self.call.exchange().background_token())
    }

    /// Returns the future that drives the remaining operations.
    fn run_in_background(mut self) -> impl Future<Output = ()> {
        let shutdown_guard = self.delay_shutdown();
        async move {
            let ended = self.run_remaining().await;
            self.report_background(ended);
            drop(shutdown_guard);
            // No request needs this work, so a shutdown does not wait for it.
            if self.has_lingering_work() {
                let work = self.run_while_needed_or(Self::has_lingering_work);
                let ended = Box::pin(work).await;
                self.report_background(ended);
            }
        }
    }

    pub(super) fn report_background(&self, ended: Result<(), Failure>) {
        let Err(failure) = ended else { return };
        // A stalled upload is not the module's failure.
        if matches!(&failure, Failure::Thrown(thrown) if thrown.gateway_error.is_some()) {
            return;
        }
        // An engine-owned call has already reported the exceeded limit.
        let is_reported =
            self.call.role != Role::Hook && !matches!(failure, Failure::Limit(Limit::Wall));
        // Work that nothing depends on is expected to reach `limits.wall`.
        let is_needed = self.is_awaited
            || self.call.has_wanted_work()
            || matches!(failure, Failure::Limit(Limit::Cpu | Limit::Memory));
        if is_needed && !is_reported && !self.engine.resources.discards_shadow_requests() {
            let what = match self.call.open_streams() {
                0 => WAIT_UNTIL,
                _ => SENDING_STREAM,
            };
            self.call.report_failure(what, &failure);
            let module = &self.call.module;
            module.report_background(&self.call.exchange(), what, UseResult::Error);
        }
    }

    /// Removes this invocation from the engine's count of awaited invocations.
    pub(super) fn stop_awaiting(&mut self) {
        if std::mem::replace(&mut self.is_awaited, false) {
            self.engine.remove_awaited();
        }
    }

    /// Cancels all remaining operations.
    fn end(&mut self) {
        if self.finished_hook.is_none() && !self.call.exchange().is_tracked() {
            // No later hook can use the bodies of a scheduled job.
            self.call.bodies.take_open().for_each(drop);
        }
        close(&self.engine, &self.call);
        if self.engine.resources.socket_lifetime == SocketLifetime::PerRequest {
            self.engine.resources.close_sockets_opened_by(&self.call);
        }
        self.call.take_inherited(&mut self.started);
        if self.operation_count() == 0 && !self.call.registered.load(Relaxed) {
            return;
        }
        let operations = self.operations();
        self.operations = Operations::default();
        self.started.clear();
        self.ended.clear();
        self.call.abort_streams();
        if self.engine.queue.is_busy()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let engine = self.engine.clone();
            let call = self.call.clone();
            runtime.spawn(async move {
                let _permit = engine.queue.acquire().await;
                forget(&engine, &call, &operations);
            });
        } else {
            forget(&self.engine, &self.call, &operations);
        }
    }
}

/// Removes an ended invocation and its unfinished operations from the engine.
fn forget(engine: &Arc<EngineInstance>, call: &Arc<Call>, operations: &[u64]) {
    // Leave a small CPU budget for rejection handlers, which run here if no other invocation is
    // active.
    let spent = call
        .module
        .limits
        .cpu
        .saturating_sub(Duration::from_millis(10));
    call.cpu_time_nanos.store(spent.as_nanos() as u64, Relaxed);
    let _ = engine.enter(call, &mut Vec::new(), |ctx, vm| {
        vm.forget(call.id);
        vm.abandon(call, operations);
        if !vm.has_orphaned_promises() {
            return Ok(());
        }
        match vm.other_open_call(call.id) {
            Some(other) => other.request_reentry(),
            None => vm.reject_orphaned_promises(ctx)?,
        }
        Ok(())
    });
}

impl Drop for Invocation {
    fn drop(&mut self) {
        if matches!(self.stage, Stage::Moved | Stage::Engine) {
            return;
        }
        self.call.take_inherited(&mut self.started);
        let resources = &self.engine.resources;
        if resources.socket_lifetime == SocketLifetime::PerEngine
            && self.is_awaited
            && self.call.exceeded.get().is_some()
            && resources.socket_count() > 0
        {
            // The hook's `finally` blocks did not run, so a database connection may still hold
            // locks.
            resources.retire();
        }
        if self.stage == Stage::Background {
            self.stop_awaiting();
            self.end();
            self.engine.occupancy.in_background.fetch_sub(1, Relaxed);
            return;
        }
        if self.stage == Stage::Running {
            self.report_stall();
            if self.continue_without_client() {
                return;
            }
        }
        let has_work = self.is_needed() || self.has_lingering_work();
        let continues = has_work && tokio::runtime::Handle::try_current().is_ok();
        let remaining = continues.then(|| self.split_off_remaining());
        self.stop_awaiting();
        match remaining {
            Some(remaining) => drop(tokio::spawn(Pausable::new(remaining.run_in_background()))),
            None => self.end(),
        }
    }
}
