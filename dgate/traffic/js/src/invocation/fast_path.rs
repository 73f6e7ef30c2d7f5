//! The fast path for synchronous hooks. Most hooks finish during their first entry into the engine
//! and start no asynchronous work, so they never need a full [`Invocation`].

use super::instance::EngineInstance;
use super::{Invocation, Stage, close, first_entry};
use crate::engine::call::Call;
use crate::engine::failure::Failure;
use crate::engine::operation::StartedOperation;
use crate::engine::vm::Vm;
use dgate_core::Exchange;
use rquickjs::{Ctx, Value};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::Instant;

/// A call that is counted as active in its engine. It must be consumed by [`Self::close`] or
/// [`Self::into_invocation`].
#[must_use]
pub(crate) struct FirstEntry {
    engine: Arc<EngineInstance>,
    call: Arc<Call>,
    /// Keeps the exchange alive if the call holds only a weak reference.
    _exchange: Option<Exchange>,
    started: Vec<StartedOperation>,
}

impl FirstEntry {
    #[inline]
    pub(crate) fn new(engine: Arc<EngineInstance>, call: Arc<Call>) -> Self {
        engine.occupancy.awaited.fetch_add(1, Relaxed);
        if let Some(host_environment) = &call.module.services.host_environment {
            host_environment.hook_started();
        }
        Self {
            engine,
            _exchange: call.upgrade_weak_exchange(),
            call,
            started: Vec::new(),
        }
    }

    pub(crate) fn call(&self) -> &Call {
        &self.call
    }

    /// Runs the hook. Returns `None` if its promise is still pending.
    #[inline]
    pub(crate) fn enter<T>(
        &mut self,
        mut begin: impl for<'js> FnMut(&Ctx<'js>, &Vm<'js>) -> rquickjs::Result<Value<'js>>,
        convert: &impl for<'js> Fn(&Ctx<'js>, &Vm<'js>, Value<'js>) -> rquickjs::Result<T>,
    ) -> Result<Option<T>, Failure> {
        let mut converted = None;
        first_entry(
            &self.engine,
            &self.call,
            &mut self.started,
            &mut begin,
            &mut |ctx, vm, value| {
                converted = Some(convert(ctx, vm, value)?);
                Ok(())
            },
        )?;
        Ok(converted)
    }

    /// Whether the hook left no operations, continuations or registration in the engine.
    #[inline]
    pub(crate) fn has_no_pending_work(&self) -> bool {
        let is_registered = self.call.registered.load(Relaxed) || self.call.settled.load(Relaxed);
        let may_resume = self.call.reactions.load(Relaxed) > 0 || self.call.has_inherited();
        self.started.is_empty() && !is_registered && !may_resume
    }

    /// Returns the duration measured by the engine, which saves most hooks from reading the clock
    /// again.
    #[inline]
    pub(crate) fn entry_time(&self) -> Duration {
        Duration::from_nanos(self.call.last_entry_nanos.load(Relaxed))
    }

    /// Ends a call that [has no pending work](Self::has_no_pending_work).
    #[inline]
    pub(crate) fn close(self) {
        self.engine.remove_awaited();
        close(&self.engine, &self.call);
    }

    /// Converts to a full invocation. The start time defaults to the start of the entry that just
    /// ended.
    pub(crate) fn into_invocation(self, started_at: Option<Instant>) -> Invocation {
        let started_at = started_at.unwrap_or_else(|| {
            let now = Instant::now();
            now.checked_sub(self.entry_time()).unwrap_or(now)
        });
        let mut invocation =
            Invocation::at_stage(self.engine, self.call, Stage::Running, started_at);
        invocation.is_awaited = true;
        invocation.started = self.started;
        invocation
    }
}
