//! Detects permanent failures of clients created at the top level, such as database connections.
//! Node would crash and be restarted in these cases, so `invocation/group` replaces the engine.

use super::Vm;
use crate::engine::call::{Call, Role};
use crate::engine::raw::promises::address;
use crate::engine::resources::SocketLifetime;
use rquickjs::Value;
use rquickjs::promise::PromiseState;

/// Maximum number of pending top-level promises that are tracked.
const MAX_TRACKED: usize = 1024;

impl<'js> Vm<'js> {
    /// Tracks a promise that top-level code creates in an engine with persistent sockets.
    #[inline]
    pub(super) fn track_if_top_level(&self, promise: &Value<'js>) {
        if self.resources.socket_lifetime != SocketLifetime::PerEngine
            || self.current.borrow().is_some()
        {
            return;
        }
        if self.top_level_promises.borrow().len() == MAX_TRACKED {
            self.forget_settled_promises();
        }
        let mut tracked = self.top_level_promises.borrow_mut();
        if tracked.len() < MAX_TRACKED {
            tracked.push(promise.clone());
        }
    }

    /// Stops tracking promises that settled during loading, because a new engine would produce the
    /// same result.
    pub(crate) fn forget_settled_promises(&self) {
        self.top_level_promises.borrow_mut().retain(|value| {
            let promise = value.as_promise();
            promise.is_some_and(|promise| promise.state() == PromiseState::Pending)
        });
    }

    /// Marks the engine as broken if a hook awaited a rejected top-level promise. Other callers are
    /// ignored, because drivers that reconnect handle their own rejections.
    pub(super) fn check_awaited_rejection(&self, rejected: usize) {
        let tracked = self.top_level_promises.borrow();
        if tracked.iter().any(|promise| address(promise) == rejected)
            && let Some(call) = &*self.current.borrow()
            && call.role == Role::Hook
        {
            self.mark_broken(call, "a top-level promise was rejected");
        }
    }

    /// Marks the engine as broken if a socket callback has just caused an uncaught error.
    #[inline]
    pub(crate) fn check_socket_callback(&self) {
        if self.owners.socket.get().is_none() {
            return;
        }
        let unhandled = self.unhandled.borrow();
        let mut calls = unhandled
            .iter()
            .filter_map(|rejection| rejection.call.as_ref());
        if let Some(call) = calls.find(|call| call.role == Role::Engine) {
            self.mark_broken(call, "a socket callback had an uncaught error");
        }
    }

    fn mark_broken(&self, call: &Call, cause: &str) {
        if self.resources.mark_broken() {
            let message = format!("the engine will be replaced, because {cause}");
            call.module.log_uncaught(&call.exchange(), "warn", &message);
        }
    }
}
