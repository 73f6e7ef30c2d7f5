//! What a module needs for its service bindings: the modules that it can call, and the one that has called it.
//! `compile/links.rs` finds the former, and `hooks/callees.rs` calls them.

use dgate_core::{BoxFuture, Exchange, Pipeline, Request, Response};
use http::HeaderName;
use std::sync::{Arc, Weak};

/// The service bindings of a module in one snapshot. Most modules have none.
#[derive(Clone, Default)]
pub(crate) struct Links {
    pub(crate) callees: Option<Arc<dyn Callees>>,
    /// Set while the module runs for a service binding.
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
    /// Weak, because a global of the called module may keep its `ctx`.
    pub(crate) hook: Weak<dyn CallingHook>,
}

/// The response of a handler may depend on all that its called modules read. A cache in front of it must know that.
pub(crate) trait CallingHook: Send + Sync {
    fn callee_depends_on_client(&self);
    fn callee_reads_header(&self, name: &HeaderName);
}

impl Links {
    /// The hook that waits for this module, if it runs for a service binding.
    #[inline]
    pub(crate) fn calling_hook(&self) -> Option<Arc<dyn CallingHook>> {
        self.caller.as_ref()?.hook.upgrade()
    }
}

/// The modules that the service bindings of a module reach, also through other modules.
pub(crate) trait Callees: Send + Sync {
    /// Sends a request with an absolute URI to the handler of a module. The error is a message for the caller.
    fn call(
        self: Arc<Self>,
        module: &str,
        caller: Caller,
        exchange: Exchange,
        request: Request,
    ) -> Result<BoxFuture<Result<Response, String>>, String>;
}
