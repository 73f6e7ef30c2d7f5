//! Calls another module's request handler through a service binding.
//!
//! The called module has its own `env`, limits and permissions. It shares the caller's exchange, so
//! it logs the same request ID, sees the same consumer, and cannot write during a shadow request.

use super::{Inner, JsModule};
use crate::engine::links::{Callees, Caller, ServiceBindings};
use crate::engine::module_info::ModuleInfo;
use crate::engine::rejection::is_rejection;
use dgate_core::hook::{HookSet, Hooks, Interrupt};
use dgate_core::internal::pipeline::count_nested_call;
use dgate_core::reply::problem;
use dgate_core::{Body, BoxFuture, Error, Exchange, Request, Response};
use http::Method;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::task::JoinSet;

/// Maximum nesting depth of service binding calls.
const MAX_DEPTH: u32 = 16;

/// The callable modules, by name. They are stored without their own links, so mutual bindings do
/// not create reference cycles.
pub(crate) struct ReachableModules(pub(crate) BTreeMap<String, Arc<JsModule>>);

impl JsModule {
    /// Returns a copy of the module with these service bindings.
    pub(crate) fn with_links(&self, links: ServiceBindings) -> Self {
        let mut meta = ModuleInfo::clone(&self.0.meta);
        meta.links = links;
        Self(Arc::new(Inner {
            meta: Arc::new(meta),
            ..Inner::clone(&self.0)
        }))
    }
}

impl Callees for ReachableModules {
    fn call(
        self: Arc<Self>,
        module: &str,
        caller: Caller,
        exchange: Exchange,
        request: Request,
    ) -> Result<BoxFuture<Result<Response, String>>, String> {
        count_call(&caller, &exchange)?;
        let Some(callee) = self.0.get(module).cloned() else {
            return Err(format!("module `{module}` is not loaded"));
        };
        if !callee.points().contains(HookSet::REQUEST_HANDLER) {
            return Err(format!(
                "module `{module}` has no request handler: export a default object with `fetch`"
            ));
        }
        let callee = callee.with_links(ServiceBindings {
            callees: Some(self),
            caller: Some(Arc::new(caller)),
            job_services: None,
        });
        // Spawn a task, so that nested calls do not grow the stack. The `JoinSet` aborts it if the
        // caller is dropped.
        let mut task = JoinSet::new();
        task.spawn(run_handler(callee, exchange, request));
        Ok(Box::pin(async move {
            match task.join_next().await {
                Some(Ok(result)) => result,
                _ => Err("the called module ended without returning a response".to_owned()),
            }
        }))
    }
}

fn count_call(caller: &Caller, exchange: &Exchange) -> Result<(), String> {
    if caller.depth > MAX_DEPTH {
        return Err(format!(
            "service bindings are nested deeper than {MAX_DEPTH} calls: check for a loop"
        ));
    }
    if caller.depth == 1 {
        return Ok(());
    }
    count_nested_call(exchange).map_err(|error| error.to_string())
}

async fn run_handler(
    callee: JsModule,
    exchange: Exchange,
    request: Request,
) -> Result<Response, String> {
    let is_head = request.method() == Method::HEAD;
    let mut response = match callee.request_handler(&exchange, request).await {
        Ok(response) => response,
        Err(Interrupt::Reply(response)) => *response,
        Err(Interrupt::Fail(error)) => match Error::classify(error) {
            error if is_rejection(&error) => problem(&error, exchange.id()),
            error => return Err(describe(&error)),
        },
    };
    if is_head {
        *response.body_mut() = Body::empty();
    }
    Ok(response)
}

/// Formats an error without its stack trace, which has already been logged.
fn describe(error: &Error) -> String {
    let cause = error.error_chain().unwrap_or_default();
    match cause.lines().next() {
        Some(thrown) => format!("{}: {thrown}", error.detail()),
        None => error.detail().to_owned(),
    }
}
