//! Runs the request handler of a module for a service binding.
//!
//! The handler has its own `env`, limits and permissions. It shares the exchange of its caller, so it logs the same request
//! id, sees the same consumer, and cannot write in a shadow copy.

use super::{Inner, JsModule};
use crate::engine::links::{Callees, Caller, Links};
use crate::engine::meta::ModuleInfo;
use crate::engine::rejection::is_rejection;
use dgate_core::hook::{HookSet, Hooks, Interrupt};
use dgate_core::reply::problem;
use dgate_core::{Body, BoxFuture, Error, Exchange, Request, Response};
use http::Method;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::task::JoinSet;

/// Maximum number of service bindings inside each other.
const MAX_DEPTH: u32 = 16;

/// Maximum number of calls that called modules make for one request. Each has its own `limits.fetches`, which would
/// multiply with each level.
const MAX_NESTED_CALLS: u32 = 1000;

/// The number of those calls, in the variables of the exchange.
#[derive(Clone, Default)]
struct NestedCalls(u32);

/// Modules by name. They have no links themselves, so modules that bind each other do not form a cycle of references.
pub(crate) struct Reachable(pub(crate) BTreeMap<String, Arc<JsModule>>);

impl JsModule {
    /// The same module with these links.
    pub(crate) fn with_links(&self, links: Links) -> Self {
        let mut meta = ModuleInfo::clone(&self.0.meta);
        meta.links = links;
        Self(Arc::new(Inner {
            meta: Arc::new(meta),
            ..Inner::clone(&self.0)
        }))
    }
}

impl Callees for Reachable {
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
        let callee = callee.with_links(Links {
            callees: Some(self),
            caller: Some(Arc::new(caller)),
            job_services: None,
        });
        // In a task of its own, so that nested calls need no deeper stack. The set ends it if the caller stops waiting.
        let mut task = JoinSet::new();
        task.spawn(answer(callee, exchange, request));
        Ok(Box::pin(async move {
            match task.join_next().await {
                Some(Ok(answer)) => answer,
                _ => Err("the called module has ended without a response".to_owned()),
            }
        }))
    }
}

fn count_call(caller: &Caller, exchange: &Exchange) -> Result<(), String> {
    if caller.depth > MAX_DEPTH {
        return Err(format!(
            "service bindings are nested deeper than {MAX_DEPTH} calls: look for a loop"
        ));
    }
    if caller.depth == 1 {
        return Ok(());
    }
    let mut vars = exchange.vars();
    let NestedCalls(count) = vars.get_or_insert_default();
    if *count >= MAX_NESTED_CALLS {
        return Err(format!(
            "this request has reached its limit of {MAX_NESTED_CALLS} nested calls of service bindings"
        ));
    }
    *count += 1;
    Ok(())
}

async fn answer(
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

/// What has happened, without the stack. That is in the log already.
fn describe(error: &Error) -> String {
    let cause = error.cause_text().unwrap_or_default();
    match cause.lines().next() {
        Some(thrown) => format!("{}: {thrown}", error.detail()),
        None => error.detail().to_owned(),
    }
}
