//! Attributes running code to a request, so that the correct limits and permissions apply.
//!
//! An *entry* is one synchronous run of JavaScript, and the call that starts it is the *initiator*.
//! If the initiator resolves a promise that another call awaits, that call resumes within the same
//! entry under its own limits. `labels.rs` detects these switches.
//!
//! Code that belongs to no active request runs in an engine-owned call, with the module's own `env`
//! and permissions. With persistent sockets, that call lives as long as the engine. Otherwise each
//! entry creates a new one, which ends like a hook's background work.

use super::Vm;
use crate::engine::call::{Call, Role};
use crate::engine::clock::GRACE_PERIOD;
use crate::engine::failure::Limit;
use crate::engine::raw;
use crate::engine::resources::SocketLifetime;
use rquickjs::Ctx;
use std::cell::{Cell, RefCell};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The call that owns a continuation, for as long as that call is active.
#[derive(Clone)]
pub(super) struct Owner {
    pub(super) call: Weak<Call>,
    /// The index of the call's module.
    pub(super) module: usize,
}

impl From<&Arc<Call>> for Owner {
    fn from(call: &Arc<Call>) -> Self {
        Self {
            call: Arc::downgrade(call),
            module: call.module.index,
        }
    }
}

/// The CPU time after which slow broadcast listeners let the engine's requests run.
const BROADCAST_TIME_SLICE: Duration = Duration::from_millis(10);

/// Tracks switches between calls during an entry.
#[derive(Default)]
pub(super) struct Owners {
    /// The initiator, saved while another call is running.
    initiator: RefCell<Option<Arc<Call>>>,
    /// The engine-owned calls, at most one per module.
    engine_owned: RefCell<Vec<Arc<Call>>>,
    /// The engine-owned calls that have no task yet.
    unpolled: RefCell<Vec<Arc<Call>>>,
    /// Whether the current entry has modified this struct.
    is_dirty: Cell<bool>,
    /// CPU time used in this entry before the last switch.
    spent_before: Cell<Duration>,
    /// The cleanup time left for engine-owned calls after an interrupt in this entry.
    grace: Cell<Option<Duration>>,
    /// The socket that triggered the running jobs.
    pub(super) socket: Cell<Option<u64>>,
}

/// Why another call takes over.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Switch {
    Job,
    Broadcast,
}

/// Summarizes the call switches during an entry.
#[derive(Default)]
pub(crate) struct EntrySummary {
    /// CPU time used before the last switch, which the clock no longer includes.
    pub(crate) spent: Duration,
    /// New engine-owned calls, which need a task to poll their operations.
    pub(crate) new_calls: Vec<Arc<Call>>,
}

impl<'js> Vm<'js> {
    /// Returns the owner of the running code. Top-level code has no call.
    pub(super) fn owner(&self) -> Owner {
        match &*self.current.borrow() {
            Some(call) => call.into(),
            None => Owner {
                call: Weak::new(),
                module: self.loading.get(),
            },
        }
    }

    /// Returns a unique ID for the current [`Self::owner`].
    pub(super) fn owner_id(&self) -> u64 {
        match &*self.current.borrow() {
            Some(call) => call.id,
            None => u64::MAX - self.loading.get() as u64,
        }
    }

    /// Returns the call that started the current entry.
    pub(crate) fn initiator(&self) -> Option<Arc<Call>> {
        let initiator = self.owners.initiator.borrow().clone();
        initiator.or_else(|| self.current.borrow().clone())
    }

    /// Whether `call` started the current entry.
    pub(super) fn is_initiator(&self, call: &Call) -> bool {
        match &*self.owners.initiator.borrow() {
            Some(initiator) => initiator.id == call.id,
            None => self.owner_id() == call.id,
        }
    }

    /// Finds or creates a module's engine-owned call. Returns `None` while modules are loading.
    pub(super) fn engine_call(&self, module: usize) -> Option<Arc<Call>> {
        let owners = &self.owners;
        owners.is_dirty.set(true);
        let modules = self.resources.modules.get();
        let module = match modules.and_then(|modules| modules.get(module)) {
            Some(module) => module.clone(),
            None => self.initiator()?.module.clone(),
        };
        let mut calls = owners.engine_owned.borrow_mut();
        if let Some(existing) = calls.iter().find(|call| call.module.index == module.index) {
            return Some(existing.clone());
        }
        let initiator = self.initiator()?;
        let is_persistent = self.resources.socket_lifetime == SocketLifetime::PerEngine;
        let role = if is_persistent {
            Role::Engine
        } else {
            Role::Detached
        };
        let call = Call::engine_owned(module, role, &initiator);
        if initiator.closed.load(Relaxed) && !is_persistent {
            // No request needs this code, and it could otherwise retry its operations forever.
            call.close();
        } else {
            owners.unpolled.borrow_mut().push(call.clone());
        }
        calls.push(call.clone());
        Some(call)
    }

    /// Switches to `owner`, or to an engine-owned call if the owner has ended.
    pub(super) fn switch_to_owner(&self, owner: &Owner) {
        if self.clock.has_interrupted() {
            // The previous call exhausted its CPU budget before this job started.
            self.after_interrupt();
        }
        let call = self.active_call(owner);
        if let Some(call) = call.or_else(|| self.engine_call(owner.module)) {
            self.switch_to(call);
        }
    }

    /// Like [`Self::switch_to_owner`], with fresh limits for a broadcast. Returns whether the owner
    /// is still active.
    pub(super) fn switch_to_listener(&self, owner: &Owner) -> bool {
        let call = self.active_call(owner);
        let is_active = call.is_some();
        if let Some(call) = call.or_else(|| self.engine_call(owner.module)) {
            self.switch_call(call, Switch::Broadcast);
        }
        is_active
    }

    /// Whether an entry may call another broadcast listener. After an interrupt, the listener would
    /// not get its full limits.
    pub(super) fn may_continue_entry(&self) -> bool {
        self.owners.grace.get().is_none() && self.owners.spent_before.get() < BROADCAST_TIME_SLICE
    }

    pub(super) fn active_call(&self, owner: &Owner) -> Option<Arc<Call>> {
        owner.call.upgrade().filter(|call| self.may_run(call))
    }

    /// Runs a listener and its jobs on behalf of `call`, then switches back to the initiator.
    pub(crate) fn run_as<T>(
        &self,
        ctx: &Ctx<'js>,
        call: Option<&Arc<Call>>,
        listener: impl FnOnce() -> T,
    ) -> T {
        if let Some(call) = call {
            self.switch_to_owner(&call.into());
        }
        let result = listener();
        self.run_pending_jobs(ctx);
        result
    }

    fn may_run(&self, call: &Call) -> bool {
        if matches!(call.exceeded.get(), Some(Limit::Cpu | Limit::Memory)) {
            return false;
        }
        // A closed call still runs its own cleanup code in its final entry.
        !call.closed.load(Relaxed)
            || self.is_initiator(call)
                && self.resources.socket_lifetime != SocketLifetime::PerEngine
    }

    fn switch_to(&self, call: Arc<Call>) {
        if self.owner_id() != call.id {
            self.switch_call(call, Switch::Job);
        }
    }

    /// Charges the current call for its time, and starts the clock for the next one.
    fn switch_call(&self, next: Arc<Call>, reason: Switch) {
        let Some(previous) = self.current.replace(Some(next.clone())) else {
            return;
        };
        self.owners.is_dirty.set(true);
        self.charge_time(&previous);
        let initiator = self
            .owners
            .initiator
            .take()
            .unwrap_or_else(|| previous.clone());
        if reason == Switch::Broadcast {
            // The previous listener has run no job, so its task has nothing to notice.
            next.record_broadcast();
        } else if previous.id != initiator.id && previous.role != Role::Engine {
            // Wake the call's task, so that it notices the effects of this code.
            previous.waker.wake();
        }
        let mut budget = next.remaining_cpu_time();
        if initiator.closed.load(Relaxed) {
            // This entry may be running in a destructor, so it must not yield.
            budget = budget.min(GRACE_PERIOD);
        }
        if next.role != Role::Hook {
            budget = self.owners.grace.get().unwrap_or(budget);
        }
        self.clock.switch_call(next.module.index, budget);
        if next.id != initiator.id {
            self.owners.initiator.replace(Some(initiator));
        }
    }

    fn charge_time(&self, call: &Call) {
        let owners = &self.owners;
        let (_, spent) = self.clock.spent();
        call.add_cpu_time(spent);
        owners.spent_before.set(owners.spent_before.get() + spent);
        if call.role != Role::Hook {
            let left = owners.grace.get().map(|left| left.saturating_sub(spent));
            owners.grace.set(left);
        }
        if self.memory.exceeded() {
            self.resources.retire();
            call.exceed(Limit::Memory);
        }
    }

    /// Runs all pending jobs and switches back to the initiator. Returns false if the initiator has
    /// exceeded its CPU limit.
    #[inline]
    pub(crate) fn run_jobs(&self, ctx: &Ctx<'js>) -> bool {
        if !raw::has_pending_job(ctx) && !self.clock.has_interrupted() {
            self.end_labels();
            return true;
        }
        self.run_pending_jobs(ctx)
    }

    fn run_pending_jobs(&self, ctx: &Ctx<'js>) -> bool {
        loop {
            if self.clock.has_interrupted() {
                self.after_interrupt();
            }
            if !raw::has_pending_job(ctx) {
                break;
            }
            self.run_job(ctx);
        }
        self.end_labels();
        if !self.owners.is_dirty.get() {
            return true;
        }
        let Some(initiator) = self.initiator() else {
            return true;
        };
        let is_exceeded = initiator.exceeded.get() == Some(&Limit::Cpu);
        self.switch_to(initiator);
        !is_exceeded && !self.clock.has_interrupted()
    }

    /// Ends the current call after it exceeded its CPU limit. Its promises are now in an undefined
    /// state, so the engine is retired. Its remaining jobs get a grace period, because other calls
    /// may depend on them.
    #[cold]
    fn after_interrupt(&self) {
        let owners = &self.owners;
        let Some(call) = self.current.borrow().clone() else {
            return;
        };
        let is_engine_owned = call.role != Role::Hook;
        if is_engine_owned && owners.grace.get().is_some() {
            // The grace period is over too. Leave the clock expired, so every engine-owned job is
            // interrupted at its second step.
            return;
        }
        self.resources.retire();
        call.exceed(Limit::Cpu);
        if is_engine_owned && let Some(socket) = owners.socket.get() {
            self.resources.close_socket(socket);
        }
        let Some(next) = self.engine_call(call.module.index) else {
            return;
        };
        self.switch_call(next.clone(), Switch::Job);
        let grace = owners.grace.get().unwrap_or(GRACE_PERIOD);
        owners.grace.set(Some(grace));
        self.clock.switch_call(next.module.index, grace);
    }

    /// Starts an entry with `call` as its initiator.
    #[inline]
    pub(crate) fn begin_entry(&self, call: &Arc<Call>) {
        self.current.replace(Some(call.clone()));
        self.mark_stack();
        if !self.deferred.borrow().is_empty() {
            self.start_deferred(call);
        }
        if self.channels.has_waiting() {
            self.start_waiting_channels(call);
        }
    }

    /// Ends an entry. The initiator must already have been charged for its CPU time.
    #[inline]
    pub(crate) fn end_entry(&self, initiator: &Call) -> Option<EntrySummary> {
        self.current.replace(None);
        (self.owners.is_dirty.get() || initiator.role == Role::Engine).then(|| self.take_summary())
    }

    fn take_summary(&self) -> EntrySummary {
        let owners = &self.owners;
        owners.is_dirty.set(false);
        owners.socket.set(None);
        let is_ok = owners.grace.take().is_none();
        let mut calls = owners.engine_owned.borrow_mut();
        calls.retain(|call| call.role == Role::Engine);
        for call in &*calls {
            let spent = call.end_callback(is_ok).as_nanos() as u64;
            self.resources.cpu_time_nanos.fetch_add(spent, Relaxed);
        }
        EntrySummary {
            spent: owners.spent_before.take(),
            new_calls: owners.unpolled.take(),
        }
    }
}
