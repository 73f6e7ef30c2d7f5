//! Types for service bindings, through which one module calls another. `compile/links.rs` resolves
//! the target modules, and `hooks/callees.rs` invokes them.

use dgate_core::{BoxFuture, Exchange, Pipeline, Request, Response};
use http::HeaderName;
use std::sync::{Arc, Weak};

/// A module's service bindings in one snapshot. Most modules have none.
#[derive(Clone, Default)]
pub(crate) struct ServiceBindings {
    pub(crate) callees: Option<Arc<dyn Callees>>,
    /// Set when the module was called through a service binding.
    pub(crate) caller: Option<Arc<Caller>>,
    /// Set while the module runs as a scheduled job.
    pub(crate) job_services: Option<JobServices>,
}

/// Returns a service's stack for a scheduled job, or the reason why the job cannot call it.
pub type JobServices = Arc<dyn Fn(&str) -> Result<Pipeline, String> + Send + Sync>;

/// The hook that has called a service binding.
pub(crate) struct Caller {
    /// The number of service bindings between the route and the called module.
    pub(crate) depth: u32,
    /// Weak, because the called module may store its `ctx` in a global.
    pub(crate) hook: Weak<dyn CallingHook>,
}

/// Reports what a called module reads to the calling handler, because a cache must know everything
/// that the handler's response depends on.
pub(crate) trait CallingHook: Send + Sync {
    fn callee_depends_on_client(&self);
    fn callee_reads_header(&self, name: &HeaderName);
}

impl ServiceBindings {
    /// Returns the hook that called this module through a service binding, if any.
    #[inline]
    pub(crate) fn calling_hook(&self) -> Option<Arc<dyn CallingHook>> {
        self.caller.as_ref()?.hook.upgrade()
    }
}

/// The modules that are reachable through a module's service bindings, directly or transitively.
pub(crate) trait Callees: Send + Sync {
    /// Sends a request with an absolute URI to a module's handler. Errors are messages for the
    /// calling module.
    fn call(
        self: Arc<Self>,
        module: &str,
        caller: Caller,
        exchange: Exchange,
        request: Request,
    ) -> Result<BoxFuture<Result<Response, String>>, String>;
}
