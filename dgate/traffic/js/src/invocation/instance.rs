//! An engine instance: a QuickJS runtime with one context, loaded with one group of modules.
//!
//! A thread locks the engine only for one synchronous run of JavaScript (an *entry*), never across
//! an `await`. The interrupt handler stops code that exceeds its CPU limit. After an interrupt, an
//! out-of-memory error or a panic in a host function, the engine is *retired*: pending requests may
//! finish, but new ones use another engine. Its sockets close when the pending requests have ended.

use super::Invocation;
use super::affinity::WorkerAffinity;
use super::loading::{load, set_imports};
use super::neighbours::ModuleTimes;
use crate::bridge::context::Context as JsContext;
use crate::builtins::workers;
use crate::engine::call::{Call, Role};
use crate::engine::clock::{Clock, SLOW_ENTRY};
use crate::engine::code::{Code, Exports, HOOKS, Hook};
use crate::engine::exception::{failure, thrown};
use crate::engine::failure::{Failure, Limit};
use crate::engine::operation::StartedOperation;
use crate::engine::pausable::may_continue;
use crate::engine::queue::{EXPENSIVE_ENTRY, EngineQueue, on_worker};
use crate::engine::raw::interrupts::InterruptHandler;
use crate::engine::raw::promises::address;
use crate::engine::raw::{self, Memory, fiber};
use crate::engine::resources::{EngineResources, SocketLifetime};
use crate::engine::vm::{Rejection, Vm, vm};
use crate::engine::watchdog::{self, BLOCKING_THRESHOLD};
use dgate_core::hook::HookSet;
use dgate_model::worker::pacing;
use parking_lot::Mutex;
use rquickjs::{CaughtError, Context, Ctx};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{
    AtomicBool, AtomicU32, AtomicUsize,
    Ordering::{Relaxed, SeqCst},
};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

const LOG_TARGET: &str = "dgate::js::invocation::slot";

/// When an entry takes longer than this, waiting requests look for another engine.
pub(super) const STALL_THRESHOLD: Duration = Duration::from_millis(250);

/// Number of engines in the process.
static COUNT: AtomicUsize = AtomicUsize::new(0);

/// The closure that an entry runs. It is called once.
type EngineWork<'a> = &'a mut dyn for<'js> FnMut(&Ctx<'js>, &Vm<'js>) -> rquickjs::Result<()>;

/// A QuickJS runtime with its limits and lifecycle state.
pub(crate) struct EngineInstance {
    pub(super) context: Context,
    pub(super) code: Arc<Code>,
    clock: Arc<Clock>,
    interrupts: InterruptHandler,
    pub(super) memory: Arc<Memory>,
    pub(super) resources: Arc<EngineResources>,
    pub(super) affinity: WorkerAffinity,
    /// Whether the last entry was slow.
    slow: AtomicBool,
    pub(crate) queue: Arc<EngineQueue>,
    pub(crate) occupancy: Occupancy,
    pub(super) module_times: ModuleTimes,
    /// The earliest time at which code outside the engine may request a garbage collection.
    pub(super) next_collection: Mutex<Instant>,
}

impl Drop for EngineInstance {
    fn drop(&mut self) {
        COUNT.fetch_sub(1, Relaxed);
        self.resources.close();
    }
}

/// Counts the invocations that are using an engine.
#[derive(Default)]
pub(crate) struct Occupancy {
    /// Number of invocations that a caller is waiting for: unfinished hooks, outgoing streams,
    /// `waitUntil`, and other work for an active request. Any of them may await another
    /// invocation's operations.
    pub(super) awaited: AtomicU32,
    /// Number of invocations running in background tasks.
    pub(super) in_background: AtomicU32,
    /// Notifies background invocations when `awaited` reaches zero.
    pub(super) none_awaited: Notify,
}

impl Occupancy {
    /// Whether no invocation is active.
    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.awaited.load(Relaxed) == 0 && self.background_count() == 0
    }

    /// Number of invocations that continue after their hook has returned.
    #[cfg(test)]
    pub(crate) fn background_count(&self) -> u32 {
        self.in_background.load(Relaxed)
    }
}

impl EngineInstance {
    /// Creates the runtime and evaluates the modules of the group.
    pub(crate) fn new(code: &Arc<Code>) -> Result<Arc<Self>, Failure> {
        let (context, memory) =
            raw::engine(code.memory).map_err(|_| Failure::Limit(Limit::Memory))?;
        if code.isolated.is_none() {
            code.owner
                .run(|| crate::engine::memory_usage::track(&code.namespace, &code.names, &memory));
        }
        let runtime = context.runtime();
        let clock = Clock::new();
        runtime.set_max_stack_size(fiber::JAVASCRIPT_BYTES);
        let interrupt_clock = clock.clone();
        let heap = memory.clone();
        let queue = clock.queue.clone();
        let interrupts = InterruptHandler::install(&context, &memory, move || {
            if may_continue(&interrupt_clock) {
                return false;
            }
            if interrupt_clock.take_deferred_interrupt() {
                heap.request_interrupt();
                return false;
            }
            heap.reserve_for_interrupt();
            true
        });
        set_imports(runtime, code);
        runtime.set_host_promise_rejection_tracker(Some(Box::new(
            |ctx, promise, reason, handled| {
                let Ok(vm) = vm(&ctx) else { return };
                if handled {
                    vm.remove_unhandled(&promise, &reason);
                } else {
                    let address = address(&promise);
                    vm.add_unhandled(Some(promise), address, reason);
                }
            },
        )));
        COUNT.fetch_add(1, Relaxed);
        let engine = Arc::new(Self {
            interrupts,
            code: code.clone(),
            queue,
            context,
            clock,
            memory,
            resources: EngineResources::new(
                code.socket_lifetime,
                code.background_identities.clone(),
            ),
            affinity: WorkerAffinity::new(),
            slow: AtomicBool::new(false),
            occupancy: Occupancy::default(),
            module_times: ModuleTimes::new(code),
            next_collection: Mutex::new(Instant::now()),
        });
        on_large_stack(|| engine.load(code))?;
        engine.start_collection_schedule();
        // The cost of the first entries is unknown, and a per-request engine has no others.
        engine.queue.pace_next_entries();
        Ok(engine)
    }

    /// Returns the number of engines in the process.
    pub(crate) fn count() -> usize {
        COUNT.load(Relaxed)
    }

    fn start_clock(&self, index: usize, budget: Duration) {
        self.clock.enter(index, budget);
        if budget.is_zero() {
            // Interrupt now, because the watchdog would miss a short entry.
            self.interrupts.interrupt_flag().request();
        }
        if !self.clock.is_watched() {
            watchdog::watch(&self.clock, self.interrupts.interrupt_flag(), &self.code);
        }
    }

    fn load(self: &Arc<Self>, code: &Arc<Code>) -> Result<(), Failure> {
        self.start_clock(usize::MAX, code.load_time);
        let loaded = catch_unwind(AssertUnwindSafe(|| {
            self.context.with(|ctx| {
                let result = load(&ctx, code, &self.clock, &self.memory, &self.resources);
                self.end_sampling(&ctx);
                if self.clock.has_interrupted() {
                    return Err(Failure::Limit(Limit::Cpu));
                }
                if self.memory.exceeded() {
                    return Err(Failure::Limit(Limit::Memory));
                }
                if let Ok(vm) = vm(&ctx) {
                    let _ = vm.buffered.collector.set(Arc::<Self>::downgrade(self));
                }
                result.map_err(|e| failure(&ctx, e))
            })
        }));
        pacing::charge(self.clock.since_pause());
        self.clock.leave();
        loaded.unwrap_or_else(|_| Err(Failure::Internal("loading panicked".to_owned())))
    }

    /// Whether new requests should use another engine.
    pub(crate) fn is_retired(&self) -> bool {
        self.resources.is_retired()
    }

    /// Whether the engine may take another call.
    pub(crate) fn is_usable(&self) -> bool {
        !self.is_retired() && !self.resources.is_broken()
    }

    /// Stops counting an invocation in [`Occupancy::awaited`].
    #[inline]
    pub(super) fn remove_awaited(&self) {
        let occupancy = &self.occupancy;
        // Another thread may write `in_background` or retire the engine, and then read `awaited`.
        // Only `SeqCst` on both sides guarantees that one of the threads sees the other's write.
        if occupancy.awaited.fetch_sub(1, SeqCst) > 1 {
            return;
        }
        if occupancy.in_background.load(SeqCst) > 0 {
            occupancy.none_awaited.notify_waiters();
        }
        self.close_if_drained();
    }

    /// Closes a retired engine's sockets once no request needs them.
    #[inline]
    pub(super) fn close_if_drained(&self) {
        if self.is_retired() && self.occupancy.awaited.load(SeqCst) == 0 {
            self.resources.close();
        }
    }

    /// Whether a thread is running the engine.
    pub(crate) fn is_entered(&self) -> bool {
        self.clock.is_running()
    }

    /// Whether a suspended or offloaded entry has held the engine for too long.
    pub(crate) fn is_stalled(&self) -> bool {
        self.queue.is_busy()
            && self
                .clock
                .running()
                .is_some_and(|(duration, _)| duration > STALL_THRESHOLD)
    }

    /// Runs an action in the engine for an invocation, followed by all pending jobs. New operations
    /// are added to `started`.
    pub(crate) fn enter<R>(
        self: &Arc<Self>,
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
        result.ok_or_else(|| Failure::Internal("an entry has no result".to_owned()))
    }

    /// The non-generic part of [`Self::enter`], which is compiled once to save instruction cache
    /// space.
    pub(super) fn enter_once(
        self: &Arc<Self>,
        call: &Arc<Call>,
        started: &mut Vec<StartedOperation>,
        work: EngineWork<'_>,
    ) -> Result<(), Failure> {
        if self.slow.load(Relaxed) {
            // Flush finished responses first, so that they do not wait for another slow entry.
            dgate_core::internal::write_batching::flush();
        }
        if self.queue.is_paused() && on_worker() {
            // Entering would deadlock, because a suspended fiber on this thread holds the lock.
            return Err(Failure::Internal("the engine is in use".to_owned()));
        }
        let mut new_calls = Vec::new();
        let locked = || {
            let result = self
                .context
                .with(|ctx| self.run(&ctx, call, started, &mut new_calls, work));
            self.collect_if_due();
            result
        };
        let entry = AssertUnwindSafe(|| on_large_stack(locked));
        let result = catch_unwind(entry).unwrap_or_else(|panic| {
            self.resources.retire();
            self.clock.leave();
            let message = panic
                .downcast_ref::<&str>()
                .map(|s| (*s).to_owned())
                .or_else(|| panic.downcast_ref::<String>().cloned());
            Err(Failure::Internal(
                message.unwrap_or_else(|| "a host function panicked".to_owned()),
            ))
        });
        if self.resources.socket_lifetime == SocketLifetime::PerEngine && call.role == Role::Hook {
            self.affinity.record_request(call);
        }
        if let Some(inbox) = self.resources.inbox.get() {
            Invocation::ensure_delivery(self, inbox, call);
        }
        for call in new_calls {
            Invocation::continue_for_engine(self, call);
        }
        result
    }

    fn run(
        &self,
        ctx: &Ctx<'_>,
        call: &Arc<Call>,
        started: &mut Vec<StartedOperation>,
        new_calls: &mut Vec<Arc<Call>>,
        work: EngineWork<'_>,
    ) -> Result<(), Failure> {
        let vm = &*vm(ctx).map_err(|e| Failure::Internal(e.to_string()))?;
        if self.resources.discards_shadow_requests() && !call.closed.load(Relaxed) {
            return Err(self.discard(vm, call));
        }
        self.start_clock(call.module.index, call.remaining_cpu_time());
        vm.begin_entry(call);
        let mut result = work(ctx, vm).map_err(|e| self.clock.with_extra_time(|| failure(ctx, e)));
        if let Err(Failure::Thrown(thrown)) = &mut result
            && self.clock.has_interrupted()
        {
            let _ = call.interrupted.set(std::mem::take(&mut thrown.stack));
        }
        if matches!(result, Err(Failure::Thrown(_))) {
            after_exception(ctx, vm, call);
        }
        // Run jobs even after an exception or interrupt, because other invocations may depend on
        // them.
        if vm.run_jobs(ctx) && !vm.unhandled.borrow().is_empty() {
            workers::dispatch_rejection_events(ctx, vm);
            vm.run_jobs(ctx);
        }
        // A stale exception would make the next `import()` fail, even in another request.
        let has_stale_exception = cfg!(debug_assertions) && ctx.has_exception();
        vm.check_socket_callback();
        let (duration, mut spent) = self.clock.spent();
        call.add_cpu_time(spent);
        if let Some(summary) = vm.end_entry(call) {
            spent += summary.spent;
            *new_calls = summary.new_calls;
        }
        self.record_time(call, duration, spent);
        // Check the flag, because an out-of-memory error can be caught or lost with its job.
        if self.memory.exceeded() {
            result = Err(Failure::Limit(Limit::Memory));
        }
        if let Some(limit) = call.exceeded.get() {
            result = Err(Failure::Limit(*limit));
        }
        if let Err(failure) = &result {
            if let Failure::Limit(limit) = failure {
                self.after_limit(call, *limit);
            }
            vm.contexts.borrow_mut().remove(call.id);
        }
        if !vm.outbox.borrow().is_empty() {
            started.append(&mut vm.outbox.borrow_mut());
        }
        log_rejections(ctx, vm, call);
        self.clock.leave();
        self.end_sampling(ctx);
        debug_assert!(
            !has_stale_exception || self.is_retired(),
            "a native function has left an exception pending: {:?}",
            ctx.catch()
        );
        result
    }

    /// Takes the profiler's pending sample, which would otherwise be charged to the next entry.
    #[inline]
    fn end_sampling(&self, ctx: &Ctx<'_>) {
        let flag = self.interrupts.interrupt_flag();
        if flag.is_sampling() {
            flag.sample(ctx);
        }
    }

    fn after_limit(&self, call: &Call, limit: Limit) {
        if limit == Limit::Memory {
            self.resources.retire();
        }
        call.exceed(limit);
    }

    /// Fails a shadow request in an engine that was denied a connection. The request would
    /// otherwise hang in its database driver or produce a misleading response.
    #[cold]
    fn discard(&self, vm: &Vm<'_>, call: &Call) -> Failure {
        if self.resources.close() {
            vm.wake_all();
        }
        call.exchange().discard_shadow();
        vm.contexts.borrow_mut().remove(call.id);
        Failure::error("sockets are not allowed in a shadow copy of a request".to_owned())
    }

    /// Records the duration and the CPU time of an entry, and reports a slow one.
    #[inline]
    fn record_time(&self, call: &Call, duration: Duration, spent: Duration) {
        call.last_entry_nanos
            .store(duration.as_nanos() as u64, Relaxed);
        self.queue.record(spent);
        if spent > EXPENSIVE_ENTRY {
            // The time before the last pause is already charged.
            pacing::charge(spent.min(self.clock.since_pause()));
            self.module_times.add(call.module.index, spent);
        }
        self.slow.store(duration > SLOW_ENTRY, Relaxed);
        if duration > SLOW_ENTRY {
            call.module.record_blocking_time(&call.exchange(), duration);
        }
        if duration > BLOCKING_THRESHOLD
            && self.clock.since_pause() > BLOCKING_THRESHOLD
            && self.code.isolated.is_none()
        {
            tracing::event!(
                target: LOG_TARGET,
                tracing::Level::WARN,
                exchange.id = call.exchange().id(),
                trace_id = call.exchange().trace_id(),
                namespace = &*call.module.namespace,
                module = &*call.module.name,
                seconds = duration.as_secs_f64(),
                "a module blocked its thread for a long time and delayed other work",
            );
        }
    }

    /// Returns each module's exports, by index.
    pub(crate) fn exports(&self) -> Vec<Exports> {
        self.context.with(|ctx| {
            let Ok(vm) = vm(&ctx) else { return Vec::new() };
            let modules = vm.hooks.borrow();
            let sets = modules.iter().map(|hooks| {
                let exported = (0..HOOKS.len()).filter(|index| hooks[*index].is_some());
                Exports {
                    hooks: exported.fold(HookSet::NONE, |set, index| set | Hook::set(index)),
                    fetch: hooks[Hook::Fetch as usize].is_some(),
                    authenticate: hooks[Hook::Authenticate as usize].is_some(),
                    request_complete: hooks[Hook::RequestComplete as usize].is_some(),
                    token_cost: hooks[Hook::TokenCost as usize].is_some(),
                    queue: hooks[Hook::Queue as usize].is_some(),
                    scheduled: hooks[Hook::Scheduled as usize].is_some(),
                }
            });
            sets.collect()
        })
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

/// Runs pending jobs and saves `ctx.state` after a hook has thrown.
fn after_exception<'js>(ctx: &Ctx<'js>, vm: &Vm<'js>, call: &Call) {
    vm.run_jobs(ctx);
    // Error handlers see the values that a failed hook has stored in `ctx.state`, as with plugins.
    let context = vm.contexts.borrow().get(call.id).cloned();
    if let Some(context) = context
        && let Some(context) = context.as_class()
        && JsContext::store_state(context, ctx).is_err()
    {
        ctx.catch();
    }
}

/// Logs unhandled rejections. They do not end the invocation.
fn log_rejections<'js>(ctx: &Ctx<'js>, vm: &Vm<'js>, initiator: &Call) {
    if vm.unhandled.borrow().is_empty() {
        return;
    }
    for Rejection { reason, call, .. } in vm.unhandled.take() {
        let call = call.as_deref().unwrap_or(initiator);
        let thrown = thrown(ctx, CaughtError::Value(reason));
        let (module, exchange) = (&call.module, call.exchange());
        let what = "unhandled rejection";
        let text = module.describe(&thrown);
        module.record_exception(&exchange, what, &thrown.name, &text, &thrown.stack);
        module.log_uncaught(&exchange, "warn", &format!("{what}: {text}"));
        if let Some(host_environment) = &module.services.host_environment {
            let text = module.env.redact_for(&exchange, &text);
            host_environment.unhandled_rejection(&module.name, &text);
        }
    }
}
