//! The requests that a module sends with `ctx.next`. A plugin can intercept them where it has no
//! stage of its own after the module: in a stack built in Rust, and among a chosen service's plugins.

use super::Next;
use crate::body::{BoxError, BoxFuture, Request, Response};
use crate::error::Error;
use crate::exchange::{CallRecord, Cancellation, Exchange};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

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

    /// Like [`Self::run`], but passes the request through its interceptor, if any. Dropping the
    /// future aborts the call.
    // Used by `dgate-js`.
    #[doc(hidden)]
    pub fn run_module_call(
        &self,
        mut req: Request,
    ) -> impl Future<Output = Result<Response, BoxError>> + Send + Unpin + use<> {
        let (call, response) = match req.extensions().get::<ModuleCallInterceptor>().cloned() {
            Some(ModuleCallInterceptor(wrapper)) => {
                let next = self.in_new_call(&mut req);
                let call = next.exchange().clone();
                CallRecord::begin(&call, req.extensions().get());
                (call.clone(), wrapper(call, req, next))
            }
            None => {
                let call = self.exchange().new_handler_call(&mut req);
                CallRecord::begin(&call, req.extensions().get());
                (call.clone(), self.run_call(call, req))
            }
        };
        ModuleCall {
            running: Some(call),
            response,
        }
    }
}

/// A module's call, which adds its record to its result, and states why it is cancelled.
struct ModuleCall {
    /// `None` once the call has a result.
    running: Option<Exchange>,
    response: PendingResponse,
}

impl Future for ModuleCall {
    type Output = Result<Response, BoxError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let mut result = ready!(self.response.as_mut().poll(cx)).map_err(Error::classify);
        if let Some(call) = self.running.take() {
            let extensions = match &mut result {
                Ok(response) => response.extensions_mut(),
                Err(error) => error.attachments_mut(),
            };
            CallRecord::attach_own(&call, extensions);
        }
        Poll::Ready(result.map_err(Into::into))
    }
}

impl Drop for ModuleCall {
    fn drop(&mut self) {
        // Unless the module was cancelled itself, it has used a signal or has ended.
        if let Some(call) = &self.running
            && call.cancellation().is_none()
        {
            call.set_cancellation(Cancellation::Aborted);
        }
    }
}
