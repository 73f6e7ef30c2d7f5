//! Runs the `requestComplete` hook after a request has finished.
//!
//! Each entry, item of a route's `modules` and tower layer enables the hook in its own copy of the
//! module.

use super::JsModule;
use super::arguments::{Arguments, ExtraArgument, incoming};
use crate::engine::code::Hook;
use crate::engine::host_environment::HostEnvironment;
use crate::engine::services::Services;
use dgate_core::hook::Completion;
use dgate_core::{Exchange, HookSet};
use http::request::Parts;
use std::sync::Arc;

impl JsModule {
    /// Whether the module exports `requestComplete`. Needed by `dgate-snapshot`.
    #[doc(hidden)]
    pub fn exports_request_complete(&self) -> bool {
        let exports = self.0.group.exports().get(self.0.meta.index);
        exports.is_some_and(|exports| exports.request_complete)
    }

    /// Enables `requestComplete`, if the module exports it. Needed by `dgate-snapshot` and
    /// `dgate-admin`.
    #[doc(hidden)]
    pub fn with_completion_hook(mut self) -> Self {
        if self.exports_request_complete() {
            let inner = Arc::make_mut(&mut self.0);
            inner.exports = inner.exports | HookSet::REQUEST_COMPLETE;
            inner.meta.metrics.init_error_counter(Hook::RequestComplete);
        }
        self
    }

    pub(super) async fn complete(&self, ctx: &Exchange, head: &Parts, result: &Completion) {
        // The hook may first have to wait for an engine.
        let host_environment = self.0.meta.services.host_environment.clone();
        let _hook = host_environment.map(StartedHook::new);
        let mut request = incoming(ctx, &head.method, &head.uri, head.headers.clone(), None);
        request.is_body_unavailable = result.bytes_in > 0;
        let arguments = Arguments {
            hook: Hook::RequestComplete,
            request: Some(request),
            extra: ExtraArgument::Completion(Box::new(result.clone())),
        };
        // Ignore the result, because `invoke` already logs failures and records them in metrics.
        let _ = self.invoke(ctx, arguments, None, |_, _| Ok(())).await;
    }
}

/// Counts a hook as background work before its task starts, so that a shutdown waits for it.
pub(super) struct CompletionGuard {
    _task: Arc<()>,
    _hook: Option<StartedHook>,
}

impl CompletionGuard {
    pub(super) fn new(services: Arc<Services>) -> Self {
        let host_environment = services.host_environment.clone();
        let host_environment = host_environment.filter(|host| host.counts_waiting_hooks());
        Self {
            _task: services.background_tasks.clone(),
            _hook: host_environment.map(StartedHook::new),
        }
    }
}

/// Makes a host environment count a hook, until this is dropped.
struct StartedHook(Arc<dyn HostEnvironment>);

impl StartedHook {
    fn new(host_environment: Arc<dyn HostEnvironment>) -> Self {
        host_environment.hook_started();
        Self(host_environment)
    }
}

impl Drop for StartedHook {
    fn drop(&mut self) {
        self.0.hook_ended();
    }
}
