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
use super::timed::TracedHooks;
use super::{Flow, Hooks, Interrupt, partial, prepare};
use crate::body::{BoxError, BoxFuture, Request, Response};
use crate::error::{Error, ErrorKind, Origin};
use crate::exchange::features::spans;
use crate::exchange::{CallRecord, Destination, Exchange, RespondedBy};
use crate::pipeline::deferred::{Deferred, call_end};
use crate::pipeline::next::{Neighbors, Next};
use crate::pipeline::{Answer, Pipeline};
use crate::reply::{adopt_response, is_for_error};
use http::StatusCode;
use std::future::{Future, ready};
use std::sync::Arc;
use tower_layer::Layer;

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
    let handler = Arc::new(hooks);
    let service = CallHandler {
        untraced: handler.clone(),
        traced: handler,
        neighbors: None,
        inner,
    };
    service.answer_in(Exchange::ensure(&mut req), req)
}

/// A thin pointer to hooks, which a call's record can hold as its [`Destination`].
type Handler = Arc<Arc<dyn Hooks>>;

/// Runs the request handler of a module or a plugin, with the inner service as its [`Next`].
#[derive(Clone)]
pub struct HandlerLayer {
    untraced: Handler,
    /// The same handler with a span, for traced requests.
    traced: Handler,
    /// `None` in a stack that an application has built.
    neighbors: Option<Neighbors>,
}

impl HandlerLayer {
    pub(super) fn new(
        hooks: Arc<dyn Hooks>,
        kind: &'static str,
        neighbors: Option<Neighbors>,
    ) -> Self {
        Self {
            untraced: Arc::new(hooks.clone()),
            traced: Arc::new(Arc::new(TracedHooks { hooks, kind })),
            neighbors,
        }
    }

    pub(super) fn name(&self) -> &str {
        self.untraced.name()
    }
}

impl Layer<Pipeline> for HandlerLayer {
    type Service = Pipeline;

    fn layer(&self, inner: Pipeline) -> Pipeline {
        Pipeline::of(CallHandler {
            untraced: self.untraced.clone(),
            traced: self.traced.clone(),
            neighbors: self.neighbors,
            inner,
        })
    }
}

#[derive(Clone)]
struct CallHandler {
    untraced: Handler,
    traced: Handler,
    neighbors: Option<Neighbors>,
    inner: Pipeline,
}

impl Answer for CallHandler {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        let deferred = Deferred::of(&ctx);
        if let Some(deferred) = &deferred {
            if deferred.has_repeaters() {
                let this = Pipeline::of(self.clone());
                return Deferred::clone(deferred).run_repeaters(&ctx, this, req);
            }
            deferred.restore_choice(&mut req);
        }
        let handler = match spans::timeline(&ctx) {
            None => self.untraced.clone(),
            Some(_) => self.traced.clone(),
        };
        // Makes the gateway report a client that disconnects while the handler runs.
        ctx.mark_deferred_hook();
        let mut next = Next::new(ctx, self.inner.clone(), self.neighbors);
        if !handler.never_authenticates() {
            next.exchange().mark_passed_through_module();
            next.report_to_watcher();
        }
        if let Some(deferred) = deferred.filter(|_| handler.sees_extensions()) {
            next.keep_for_calls(deferred, &mut req);
        }
        call_handler(handler, next, req)
    }
}

impl Destination for Arc<dyn Hooks> {
    fn write_name(&self, _: bool, out: &mut Vec<u8>) {
        out.extend_from_slice(self.name().as_bytes());
    }
}

/// Makes a handler's response the result of its call. A handler that only relays an error response
/// is not named in `responded_by`.
#[inline]
fn record_response(ctx: &Exchange, handler: Handler, response: &mut Response) {
    let mut record = CallRecord::for_result(ctx, response.extensions());
    if is_for_error(response) {
        record.status = Some(response.status());
    } else {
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
    let is_relayed = CallRecord::carried(ctx, error.attachments()).is_some()
        || handler.never_authenticates() && error.origin() == Origin::Upstream;
    if is_relayed || error.kind() == ErrorKind::ClientClosed {
        return error;
    }
    let mut record = CallRecord::for_result(ctx, error.attachments());
    record.responded_by = RespondedBy::Named(handler.name().into());
    record.attach(ctx, error.attachments_mut());
    error.with_default_plugin(handler.name())
}

fn call_handler(
    handler: Handler,
    next: Next,
    mut req: Request,
) -> BoxFuture<Result<Response, BoxError>> {
    let ctx = next.exchange().clone();
    ctx.set_reached_handler();
    prepare(&**handler, &ctx, &mut req);
    Box::pin(async move {
        let flow = handler.request_handler_with_next(&ctx, req, next).await;
        match flow {
            // Verify that a 206 body still matches its range. Built-in handlers such as `cache`
            // are exempt, because they only relay the upstream's response and must not be
            // blamed if it is inconsistent.
            Ok(mut part)
                if part.status() == StatusCode::PARTIAL_CONTENT
                    && !handler.never_authenticates() =>
            {
                record_response(&ctx, handler.clone(), &mut part);
                partial::check(&ctx, part, handler.name(), "request_handler")
                    .map_err(|error| record_error(&ctx, &**handler, error).into())
            }
            Ok(mut response) => {
                record_response(&ctx, handler, &mut response);
                Ok(response)
            }
            Err(Interrupt::Reply(mut response)) => {
                record_response(&ctx, handler, &mut response);
                Ok(*response)
            }
            Err(Interrupt::Fail(error)) => Err(record_error(&ctx, &**handler, error).into()),
        }
    })
}

/// The innermost service of a stack in which request handlers respond instead of an upstream. A
/// request that they pass on gets 404, unless one of them has chosen a service.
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
        NOT_FOUND.with(|service| call_end(ctx, service, req))
    }
}

struct NotFound;

impl Answer for NotFound {
    fn answer(&self, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        let (kind, cause) = match Exchange::of(&req).map_or(0, Exchange::handler_depth) {
            0 => (
                ErrorKind::Internal,
                "the route has neither a service nor a request handler",
            ),
            _ => (
                ErrorKind::NoRoute,
                "a handler forwarded the request, but the route has no service",
            ),
        };
        let error = Error::from_setting(kind, "`service` of the route", cause).with_cause(cause);
        Box::pin(ready(Err(error.into())))
    }
}
