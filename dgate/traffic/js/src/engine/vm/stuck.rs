//! Finds promises that can never settle, for `dgate dev` and the `dgate module` commands.
//!
//! A pending promise that has been garbage collected can never settle, and neither can the code
//! that awaits it. A hook is therefore *stuck* when a weak reference to its promise is empty. That
//! is no guess: a promise that another request could still resolve stays reachable.
//!
//! The cause is a promise from `new Promise` or `Promise.withResolvers`, so the engine remembers
//! where the unfulfilled ones were created. Collections and stack traces are too slow for
//! `dgate serve`, where `limits.wall` ends such a hook.

use super::Vm;
use crate::engine::call::Call;
use crate::engine::call_site::CallSite;
use crate::engine::invoke::Invoke;
use crate::engine::raw::promises::address;
use crate::engine::text::Text;
use rquickjs::function::Constructor;
use rquickjs::{Ctx, Function, JsLifetime, Object, Result, Value};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// Maximum number of remembered promises per engine.
const MAX_ORIGINS: usize = 64;

/// The stack frames of the functions that hand out a promise's `resolve`.
const CREATORS: [&str; 2] = ["at Promise (native)", "at withResolvers (native)"];

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// Makes all hooks in this process fail as soon as they wait for a promise that can never settle.
pub fn detect_stuck_hooks() {
    IS_ENABLED.store(true, Relaxed);
}

#[inline]
pub(crate) fn detects_stuck_hooks() -> bool {
    IS_ENABLED.load(Relaxed)
}

/// The most recent promises of modules that are not fulfilled, oldest first.
#[derive(Default, JsLifetime)]
pub(super) struct PromiseOrigins<'js>(RefCell<VecDeque<PromiseOrigin<'js>>>);

#[derive(JsLifetime)]
struct PromiseOrigin<'js> {
    /// `None` once another promise has the address.
    address: Option<usize>,
    owner_id: u64,
    site: CallSite<'js>,
}

impl<'js> Vm<'js> {
    /// Remembers where a promise was created, if a module has called a native function for it.
    #[cold]
    pub(super) fn record_origin(&self, promise: &Object<'js>, is_internal: bool) -> Result<()> {
        let ctx = promise.ctx();
        let address = Some(address(promise));
        for origin in &mut *self.origins.0.borrow_mut() {
            if origin.address == address {
                origin.address = None;
            }
        }
        // Only frames of JavaScript functions have a file name.
        let is_native_call = !is_internal && ctx.script_or_module_name(0).is_none();
        let caller = ctx.script_or_module_name(1).filter(|_| is_native_call);
        let caller = caller.map(|name| name.to_string()).transpose()?;
        if !caller.is_some_and(|name| name.starts_with("./")) {
            return Ok(());
        }
        let origin = PromiseOrigin {
            address,
            owner_id: self.owner_id(),
            site: CallSite::capture(ctx)?,
        };
        let mut origins = self.origins.0.borrow_mut();
        if origins.len() == MAX_ORIGINS {
            origins.pop_front();
        }
        origins.push_back(origin);
        Ok(())
    }

    pub(super) fn forget_origin(&self, promise: &Object<'js>) {
        let address = Some(address(promise));
        let mut origins = self.origins.0.borrow_mut();
        origins.retain(|origin| origin.address != address);
    }

    /// Returns the stack frames at which a call has created its last unfulfilled promise.
    pub(crate) fn origin_of_pending_promise(&self, call_id: u64) -> Result<Option<String>> {
        let origins = self.origins.0.borrow();
        let own = origins.iter().filter(|origin| origin.owner_id == call_id);
        // Release the borrow, because reading a stack runs JavaScript.
        let sites: Vec<_> = own.map(|origin| origin.site.0.clone()).collect();
        drop(origins);
        for site in sites.iter().rev() {
            let Text(stack) = site.get("stack")?;
            let mut parts = CREATORS.iter().filter_map(|frame| stack.split_once(frame));
            if let Some((_, callers)) = parts.find(|(head, _)| !head.contains("at ")) {
                return Ok(Some(callers.trim_start_matches('\n').to_owned()));
            }
        }
        Ok(None)
    }

    /// Keeps a weak reference to the promise of a registered call.
    #[cold]
    pub(super) fn track_result(&self, id: u64, promise: &Value<'js>) -> Result<()> {
        let class: Constructor = promise.ctx().globals().get("WeakRef")?;
        let reference = class.instantiate((promise.clone(),))?;
        if let Some(entry) = self.calls.borrow_mut().get_mut(&id) {
            entry.promise = Some(reference);
        }
        Ok(())
    }

    /// Collects garbage, and returns whether the call's promise can never settle.
    pub(crate) fn is_stuck(&self, ctx: &Ctx<'js>, call: &Call) -> Result<bool> {
        let calls = self.calls.borrow();
        let reference = calls.get(&call.id).and_then(|entry| entry.promise.clone());
        drop(calls);
        let Some(reference) = reference.filter(|_| self.is_waiting(call)) else {
            return Ok(false);
        };
        ctx.run_gc();
        let deref: Function = reference.get("deref")?;
        let promise: Value = deref.invoke_on(&reference, ())?;
        Ok(promise.is_undefined())
    }

    /// Whether any call waits for a timer or for I/O.
    #[cfg(feature = "testing")]
    pub(crate) fn has_operations(&self) -> bool {
        !self.pending.borrow().is_empty()
    }
}
