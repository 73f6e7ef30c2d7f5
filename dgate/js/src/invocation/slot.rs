//! A slot: a runtime with one context and the code of one group of modules.
//!
//! A thread enters it only to run JavaScript, never across an `await`. The interrupt handler stops code that exceeds
//! its time. After that, or after an out-of-memory error or a panic of the host, the slot is *retired*: requests that
//! wait in it may finish, and new ones get another slot.

use super::loading::{load, set_imports};
use crate::bridge::context::Context as JsContext;
use crate::builtins::workers;
use crate::engine::call::Call;
use crate::engine::clock::{Clock, GRACE, SLOW};
use crate::engine::code::{Code, Exports, HOOKS, Hook};
use crate::engine::failure::{Failure, Limit, failure, thrown};
use crate::engine::operation::StartedOperation;
use crate::engine::raw::interrupts::InterruptHandler;
use crate::engine::raw::{self, Memory, fiber};
use crate::engine::turns::{Turns, on_worker};
use crate::engine::vm::{Rejection, Vm, vm};
use crate::engine::watchdog::{self, LONG};
use dgate_core::hook::HookSet;
use rquickjs::{CaughtError, Context, Ctx};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::Notify;

const LOG_TARGET: &str = "dgate::js::invocation::slot";

/// The duration of an entry from which waiting requests look for another slot.
pub(super) const STALLED: Duration = Duration::from_millis(250);

/// Number of slots in the process.
static COUNT: AtomicUsize = AtomicUsize::new(0);

/// What an entry does. It is called once.
type EngineWork<'a> = &'a mut dyn for<'js> FnMut(&Ctx<'js>, &Vm<'js>) -> rquickjs::Result<()>;

/// A slot, as described at the top of this file.
pub(crate) struct Slot {
    context: Context,
    code: Arc<Code>,
    clock: Arc<Clock>,
    interrupts: InterruptHandler,
    memory: Arc<Memory>,
    retired: AtomicBool,
    /// Whether the last entry took long.
    slow: AtomicBool,
    pub(crate) turns: Arc<Turns>,
    pub(crate) occupancy: Occupancy,
}

impl Drop for Slot {
    fn drop(&mut self) {
        COUNT.fetch_sub(1, Relaxed);
    }
}

/// The invocations in a slot.
#[derive(Default)]
pub(crate) struct Occupancy {
    /// Number of invocations that a caller waits for: unfinished hooks, streams that are being sent, and `waitUntil`.
    /// Each of them may wait for operations of another one.
    pub(super) awaited: AtomicU32,
    /// Number of invocations that continue after that.
    pub(super) in_background: AtomicU32,
    /// Notifies the latter when the former have ended.
    pub(super) none_awaited: Notify,
}

impl Occupancy {
    /// Whether nothing runs.
    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.awaited.load(Relaxed) == 0 && self.background_count() == 0
    }

    /// Number of invocations that continue after their hook has returned.
    #[cfg(test)]
    pub(crate) fn background_count(&self) -> u32 {
        self.in_background.load(Relaxed)
    }

    pub(super) fn remove_awaited(&self) {
        if self.awaited.fetch_sub(1, Relaxed) == 1 && self.in_background.load(Relaxed) > 0 {
            self.none_awaited.notify_waiters();
        }
    }
}

impl Slot {
    /// Creates the runtime and evaluates the modules of the group.
    pub(crate) fn new(code: &Arc<Code>) -> Result<Self, Failure> {
        let (context, memory) =
            raw::engine(code.memory).map_err(|_| Failure::Limit(Limit::Memory))?;
        let runtime = context.runtime();
        let clock = Clock::new();
        runtime.set_max_stack_size(fiber::JAVASCRIPT_BYTES);
        let watched = clock.clone();
        let heap = memory.clone();
        let turns = Arc::<Turns>::default();
        let paused_turns = turns.clone();
        let interrupts = InterruptHandler::install(&context, &memory, move || {
            if !watched.is_time_up() {
                if fiber::can_pause() && watched.is_slice_over() {
                    watched.without_counting(|| paused_turns.pause());
                }
                return false;
            }
            heap.make_room_for_interrupt();
            true
        });
        set_imports(runtime, code);
        runtime.set_host_promise_rejection_tracker(Some(Box::new(
            |ctx, promise, reason, handled| {
                let Ok(vm) = vm(&ctx) else { return };
                let mut unhandled = vm.unhandled.borrow_mut();
                if handled {
                    unhandled.retain(|known| known.promise != promise);
                } else if unhandled.len() < 64 {
                    unhandled.push(Rejection { promise, reason });
                }
            },
        )));
        COUNT.fetch_add(1, Relaxed);
        let slot = Self {
            interrupts,
            code: code.clone(),
            turns,
            context,
            clock,
            memory,
            retired: AtomicBool::new(false),
            slow: AtomicBool::new(false),
            occupancy: Occupancy::default(),
        };
        on_large_stack(|| slot.load(code))?;
        Ok(slot)
    }

    /// Number of slots in the process.
    pub(crate) fn count() -> usize {
        COUNT.load(Relaxed)
    }

    fn start_clock(&self, index: usize, budget: Duration) {
        self.clock.enter(index, budget);
        if budget.is_zero() {
            // The watchdog would miss short entries.
            self.interrupts.alarm().ring();
        }
        if !self.clock.is_watched() {
            watchdog::watch(&self.clock, self.interrupts.alarm(), &self.code);
        }
    }

    fn load(&self, code: &Arc<Code>) -> Result<(), Failure> {
        self.start_clock(usize::MAX, code.load_time);
        let loaded = catch_unwind(AssertUnwindSafe(|| {
            self.context.with(|ctx| {
                let result = load(&ctx, code, &self.clock, &self.memory);
                if self.clock.has_interrupted() {
                    return Err(Failure::Limit(Limit::Cpu));
                }
                if self.memory.exceeded() {
                    return Err(Failure::Limit(Limit::Memory));
                }
                result.map_err(|e| failure(&ctx, e))
            })
        }));
        self.clock.leave();
        loaded.unwrap_or_else(|_| Err(Failure::Broken("loading panicked".to_owned())))
    }

    /// Whether new requests should use another slot.
    pub(crate) fn is_retired(&self) -> bool {
        self.retired.load(Relaxed)
    }

    /// Whether a thread is in the slot.
    pub(crate) fn is_entered(&self) -> bool {
        self.clock.is_running()
    }

    /// Whether one entry has kept the others waiting for a long time.
    pub(crate) fn is_stalled(&self) -> bool {
        self.turns.is_taken() && self.clock.running().is_some_and(|(took, _)| took > STALLED)
    }

    /// Runs an action in the engine for an invocation, followed by all pending jobs. New operations are added to
    /// `started`.
    pub(crate) fn enter<R>(
        &self,
        call: &Arc<Call>,
        started: &mut Vec<StartedOperation>,
        work: impl for<'js> FnOnce(&Ctx<'js>, &Vm<'js>) -> rquickjs::Result<R>,
    ) -> Result<R, Failure> {
        let mut work = Some(work);
        let mut result = None;
        self.enter_once(call, started, &mut |ctx, vm| {
            if let Some(work) = work.take() {
                result = Some(work(ctx, vm)?);
            }
            Ok(())
        })?;
        result.ok_or_else(|| Failure::Broken("an entry has no result".to_owned()))
    }

    /// [`Self::enter`] without a result. It is not generic, so it takes room in the processor's cache once.
    pub(super) fn enter_once(
        &self,
        call: &Arc<Call>,
        started: &mut Vec<StartedOperation>,
        work: EngineWork<'_>,
    ) -> Result<(), Failure> {
        if self.slow.load(Relaxed) {
            // Sends complete responses first, so that they do not wait for this entry.
            dgate_core::batch::flush();
        }
        if self.turns.is_paused() && on_worker() {
            // The worker would wait for a lock that it holds itself.
            return Err(Failure::Broken("the engine is in use".to_owned()));
        }
        let locked = || self.context.with(|ctx| self.run(&ctx, call, started, work));
        let entry = AssertUnwindSafe(|| on_large_stack(locked));
        catch_unwind(entry).unwrap_or_else(|panic| {
            self.retired.store(true, Relaxed);
            self.clock.leave();
            let message = panic
                .downcast_ref::<&str>()
                .map(|s| (*s).to_owned())
                .or_else(|| panic.downcast_ref::<String>().cloned());
            Err(Failure::Broken(
                message.unwrap_or_else(|| "a host function panicked".to_owned()),
            ))
        })
    }

    fn run(
        &self,
        ctx: &Ctx<'_>,
        call: &Arc<Call>,
        started: &mut Vec<StartedOperation>,
        work: EngineWork<'_>,
    ) -> Result<(), Failure> {
        let vm = &*vm(ctx).map_err(|e| Failure::Broken(e.to_string()))?;
        let limits = &call.module.limits;
        let spent_before = call.spent_nanos.load(Relaxed);
        let left = limits
            .cpu
            .saturating_sub(Duration::from_nanos(spent_before));
        self.start_clock(call.module.index, left);
        vm.current.replace(Some(call.clone()));
        vm.mark_stack();
        let mut result = work(ctx, vm).map_err(|e| self.clock.with_extra_time(|| failure(ctx, e)));
        if let Err(Failure::Thrown(thrown)) = &mut result
            && self.clock.has_interrupted()
        {
            let _ = call.interrupted.set(std::mem::take(&mut thrown.stack));
        }
        if matches!(result, Err(Failure::Thrown(_))) {
            self.after_exception(ctx, vm, call);
        }
        if !vm.unhandled.borrow().is_empty() && !self.clock.has_interrupted() {
            workers::announce_rejections(ctx, vm);
            self.drain(ctx);
        }
        let interrupted = self.clock.has_interrupted();
        self.record_time(call, spent_before);
        if interrupted {
            self.after_interrupt(ctx, vm, call, started);
            result = Err(Failure::Limit(Limit::Cpu));
        }
        vm.current.replace(None);
        // Code can catch the engine's own error, or it is lost with the job that it ends.
        if self.memory.exceeded() {
            result = Err(Failure::Limit(Limit::Memory));
        }
        if let Some(limit) = call.exceeded.get() {
            result = Err(Failure::Limit(*limit));
        }
        if matches!(result, Err(Failure::Limit(Limit::Memory))) {
            self.retired.store(true, Relaxed);
        }
        if let Err(Failure::Limit(limit)) = &result {
            let _ = call.exceeded.set(*limit);
        }
        if result.is_err() {
            vm.contexts.borrow_mut().remove(call.id);
        }
        if !vm.outbox.borrow().is_empty() {
            started.append(&mut vm.outbox.borrow_mut());
        }
        log_rejections(ctx, vm, call);
        self.clock.leave();
        result
    }

    /// Finishes what a hook has left behind when it threw.
    fn after_exception<'js>(&self, ctx: &Ctx<'js>, vm: &Vm<'js>, call: &Call) {
        // Other invocations may wait for results of the code before the exception.
        self.drain(ctx);
        // Error handlers see the values that a failed hook has stored in `ctx.state`, as with plugins.
        let context = vm.contexts.borrow().get(call.id).cloned();
        if let Some(context) = context
            && let Some(context) = context.as_class()
            && JsContext::store_state(context, ctx).is_err()
        {
            ctx.catch();
        }
    }

    /// Adds the time of this entry to the nanoseconds that the call had spent, and reports a slow entry.
    #[inline]
    fn record_time(&self, call: &Call, spent_before: u64) {
        let (took, spent) = self.clock.spent();
        call.spent_nanos
            .store(spent_before + spent.as_nanos() as u64, Relaxed);
        call.last_entry_nanos.store(took.as_nanos() as u64, Relaxed);
        self.turns.record(spent);
        self.slow.store(took > SLOW, Relaxed);
        if took > SLOW {
            call.module.record_blocking_time(&call.exchange(), took);
        }
        if took > LONG && self.clock.since_pause() > LONG && self.code.isolated.is_none() {
            tracing::event!(
                target: LOG_TARGET,
                tracing::Level::WARN,
                exchange.id = call.exchange().id(),
                trace_id = call.exchange().trace(),
                namespace = &*call.module.namespace,
                module = &*call.module.name,
                seconds = took.as_secs_f64(),
                "a module blocked its thread for a long time and delayed other work",
            );
        }
    }

    /// Retires the slot after a call has exceeded its CPU limit.
    fn after_interrupt(
        &self,
        ctx: &Ctx<'_>,
        vm: &Vm<'_>,
        call: &Call,
        started: &mut Vec<StartedOperation>,
    ) {
        // The state of this invocation's promises is now undefined. The jobs of others get a short time, for one of
        // their invocations.
        self.retired.store(true, Relaxed);
        let other = vm.other_open_call(call.id);
        if let Some(other) = &other {
            started.append(&mut vm.outbox.borrow_mut());
            vm.current.replace(Some(other.clone()));
        }
        self.clock.arm(GRACE);
        self.drain(ctx);
        if let Some(other) = other {
            other.inherit(vm.outbox.take());
        }
    }

    /// What each module exports, by index.
    pub(crate) fn exports(&self) -> Vec<Exports> {
        self.context.with(|ctx| {
            let Ok(vm) = vm(&ctx) else { return Vec::new() };
            let modules = vm.hooks.borrow();
            let sets = modules.iter().map(|hooks| {
                let exported = (0..HOOKS.len()).filter(|index| hooks[*index].is_some());
                Exports {
                    hooks: exported.fold(HookSet::NONE, |set, index| set | Hook::set(index)),
                    fetch: hooks[Hook::Fetch as usize].is_some(),
                    scheduled: hooks[Hook::Scheduled as usize].is_some(),
                }
            });
            sets.collect()
        })
    }

    /// Runs all pending jobs. Returns false if the time was over.
    pub(crate) fn drain(&self, ctx: &Ctx<'_>) -> bool {
        while !self.clock.has_interrupted() && raw::has_pending_job(ctx) {
            ctx.execute_pending_job();
        }
        !self.clock.has_interrupted()
    }

    /// Number of bytes that the engine has allocated.
    #[cfg(test)]
    pub(crate) fn memory(&self) -> i64 {
        self.context.runtime().memory_usage().malloc_size
    }
}

fn on_large_stack(work: impl FnOnce() -> Result<(), Failure>) -> Result<(), Failure> {
    fiber::on_large_stack(work).unwrap_or(Err(Failure::Limit(Limit::Memory)))
}

/// Logs unhandled rejections. They do not end the invocation.
fn log_rejections<'js>(ctx: &Ctx<'js>, vm: &Vm<'js>, call: &Call) {
    if vm.unhandled.borrow().is_empty() {
        return;
    }
    for Rejection { reason, .. } in vm.unhandled.take() {
        let thrown = thrown(ctx, CaughtError::Value(reason));
        call.module.log_uncaught(
            &call.exchange(),
            "warn",
            &format!("unhandled rejection: {}", call.module.describe(&thrown)),
        );
    }
}
