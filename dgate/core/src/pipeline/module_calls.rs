//! Lets a plugin intercept each request that an inner module sends with `ctx.next`. Plugins run
//! before modules, so they would otherwise see only the client's request and the final response.

use super::Next;
use crate::body::{BoxError, BoxFuture, Request, Response};
use crate::exchange::Exchange;
use std::sync::Arc;

type PendingResponse = BoxFuture<Result<Response, BoxError>>;

/// The interceptor, stored as a request extension so that a module's requests inherit it.
#[derive(Clone)]
struct ModuleCallInterceptor(Arc<dyn Fn(Exchange, Request, Next) -> PendingResponse + Send + Sync>);

impl Next {
    /// Intercepts the requests that later modules send with `ctx.next`, passing each to `wrapper`.
    /// Replaces any previous wrapper.
    pub fn wrap_module_calls<F>(req: &mut Request, wrapper: F)
    where
        F: Fn(Exchange, Request, Next) -> PendingResponse + Send + Sync + 'static,
    {
        req.extensions_mut()
            .insert(ModuleCallInterceptor(Arc::new(wrapper)));
    }

    /// Like [`Self::run`], but passes the request through its interceptor, if any.
    // Used by `dgate-js`.
    #[doc(hidden)]
    pub fn run_module_call(&self, req: Request) -> PendingResponse {
        match req.extensions().get::<ModuleCallInterceptor>().cloned() {
            Some(ModuleCallInterceptor(wrapper)) => {
                wrapper(self.exchange().clone(), req, self.clone())
            }
            None => self.run(req),
        }
    }
}
