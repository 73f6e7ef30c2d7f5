//! `request_handler`: responds instead of an upstream.
//!
//! ```
//! use dgate_core::{Body, Error, ErrorKind, Exchange, Flow, Pipeline, Request, Response, hook::RequestHandlerLayer};
//! use tower::{ServiceExt, service_fn};
//! async fn teapot(_: Exchange, _: Request) -> Flow<Response> {
//!     let mut res = Response::new(Body::from("short and stout"));
//!     *res.status_mut() = http::StatusCode::IM_A_TEAPOT;
//!     Ok(res)
//! }
//! # #[tokio::main(flavor = "current_thread")] async fn main() {
//! let never = service_fn(|_: Request| async { Err::<Response, _>(Error::new(ErrorKind::Internal)) });
//! let stack = Pipeline::builder().layer(RequestHandlerLayer::from_fn(teapot)).service(never);
//! assert_eq!(stack.oneshot(http::Request::new(Body::empty())).await.unwrap().status(), 418);
//! # }
//! ```

use super::single::hook_layer;
use super::{Flow, Hooks, Interrupt, partial, prepare};
use crate::body::{BoxError, BoxFuture, Request, Response};
use crate::error::{Error, ErrorKind, Origin};
use crate::exchange::{CallRecord, Destination, Exchange, RespondedBy};
use crate::pipeline::next::{self, Handler, Next, Purpose};
use crate::pipeline::{Answer, Pipeline};
use crate::reply::{adopt_response, is_for_error};
use http::StatusCode;
use std::future::{Future, ready};
use std::sync::Arc;

hook_layer! {
    /// Handles requests with a `request_handler` hook, which receives the inner service as its
    /// [`Next`].
    RequestHandlerLayer,
    /// The service created by [`RequestHandlerLayer`].
    RequestHandler,
    run_hook
}

impl RequestHandlerLayer {
    /// Creates the layer from a function.
    pub fn from_fn<F, Fut>(hook: F) -> Self
    where
        F: Fn(Exchange, Request) -> Fut + Send + Sync + 'static, // For captured values, use `from_fn_with_state`.
        Fut: Future<Output = Flow<Response>> + Send + 'static,
    {
        Self::new(super::from_fn::RequestHandlerFn(hook))
    }

    /// Like [`Self::from_fn`], but passes a clone of `state` as the first argument. Use it instead
    /// of capturing state in the closure, because the future cannot borrow from the closure.
    pub fn from_fn_with_state<S, F, Fut>(state: S, hook: F) -> Self
    where
        S: Clone + Send + Sync + 'static,
        F: Fn(S, Exchange, Request) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Flow<Response>> + Send + 'static,
    {
        Self::from_fn(move |ctx, req| hook(state.clone(), ctx, req))
    }
}

fn run_hook(
    hooks: Arc<dyn Hooks>,
    inner: Pipeline,
    mut req: Request,
) -> BoxFuture<Result<Response, BoxError>> {
    next::call_in_place(into_handler(hooks), Exchange::ensure(&mut req), inner, req)
}

/// Adapts a set of hooks to a request handler.
pub(super) fn into_handler(hooks: Arc<dyn Hooks>) -> Arc<dyn Handler> {
    Arc::new(hooks)
}

impl Destination for Arc<dyn Hooks> {
    fn write_name(&self, _: bool, out: &mut Vec<u8>) {
        out.extend_from_slice(self.name().as_bytes());
    }
}

/// Makes a handler's response the result of its call. A handler that only relays an error response
/// is not named in `responded_by`.
#[inline]
fn record_response(ctx: &Exchange, handler: Arc<Arc<dyn Hooks>>, response: &mut Response) {
    let mut record = CallRecord::for_result(ctx, response.extensions());
    if is_for_error(response) {
        record.status = Some(response.status());
    } else if !handler.is_internal() {
        let may_replace = !handler.never_authenticates();
        record.pass_handler(handler, response, may_replace);
    }
    adopt_response(ctx, response, record);
}

/// Names the handler in its own error. An error from `Next` already carries its call's record.
#[cold]
fn record_error(ctx: &Exchange, handler: &dyn Hooks, error: BoxError) -> Error {
    let mut error = Error::module(error, handler.name(), "request_handler");
    // The cache repeats the failure of a request that it has coalesced with this one.
    let is_relayed = handler.is_internal()
        || CallRecord::carried(ctx, error.attachments()).is_some()
        || handler.never_authenticates() && error.origin() == Origin::Upstream;
    if is_relayed || error.kind() == ErrorKind::ClientClosed {
        return error;
    }
    let mut record = CallRecord::for_result(ctx, error.attachments());
    record.responded_by = RespondedBy::Named(handler.name().into());
    record.attach(ctx, error.attachments_mut());
    error.with_default_plugin(handler.name())
}

impl Handler for Arc<dyn Hooks> {
    fn call(
        self: Arc<Self>,
        mut next: Next,
        mut req: Request,
    ) -> BoxFuture<Result<Response, BoxError>> {
        if self.sees_extensions() {
            next.leave_pending_handlers(&mut req);
        }
        let ctx = next.exchange().clone();
        ctx.set_reached_handler();
        prepare(&**self, &ctx, &mut req);
        Box::pin(async move {
            let flow = self.request_handler_with_next(&ctx, req, next).await;
            match flow {
                // Verify that a 206 body still matches its range. Built-in handlers such as `cache`
                // are exempt, because they only relay the upstream's response and must not be
                // blamed if it is inconsistent.
                Ok(mut part)
                    if part.status() == StatusCode::PARTIAL_CONTENT
                        && !self.never_authenticates() =>
                {
                    record_response(&ctx, self.clone(), &mut part);
                    partial::check(&ctx, part, self.name(), "request_handler")
                        .map_err(|error| record_error(&ctx, &**self, error).into())
                }
                Ok(mut response) => {
                    record_response(&ctx, self, &mut response);
                    Ok(response)
                }
                Err(Interrupt::Reply(mut response)) => {
                    record_response(&ctx, self, &mut response);
                    Ok(*response)
                }
                Err(Interrupt::Fail(error)) => Err(record_error(&ctx, &**self, error).into()),
            }
        })
    }

    fn may_authenticate(&self) -> bool {
        !self.never_authenticates()
    }

    fn stays_deferred(&self) -> bool {
        self.never_authenticates()
    }

    fn purpose(&self) -> Purpose {
        if self.is_internal() {
            Purpose::Internal
        } else if self.checks_requests() {
            Purpose::Check
        } else {
            Purpose::Forwarding
        }
    }
}

/// The innermost service of a stack that has no upstream. It calls the request handlers that
/// modules registered in the exchange.
#[derive(Clone, Copy, Debug, Default)]
pub struct Handlers;

impl Answer for Handlers {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        thread_local! {
            // Thread-local, so that workers do not contend on a reference count.
            static NOT_FOUND: Pipeline = Pipeline::of(NotFound);
        }
        match NOT_FOUND.with(|service| next::first_deferred(&ctx, service)) {
            Some((handler, next)) => handler.call(next, req),
            None => {
                let cause = "the route has neither a service nor a request handler";
                let error =
                    Error::from_setting(ErrorKind::Internal, "`service` of the route", cause)
                        .with_cause(cause);
                Box::pin(ready(Err(error.into())))
            }
        }
    }
}

/// Responds with 404 when the last handler of a route without a service forwards the request.
struct NotFound;

impl Answer for NotFound {
    fn answer(&self, _: Request) -> BoxFuture<Result<Response, BoxError>> {
        let cause = "a handler forwarded the request, but the route has no service";
        let error = Error::from_setting(ErrorKind::NoRoute, "`service` of the route", cause)
            .with_cause(cause);
        Box::pin(ready(Err(error.into())))
    }
}
