//! The [`Next`] through which a request handler calls the rest of its stack.

use super::Pipeline;
use super::deferred::{Deferred, Replacement};
use super::handler_report::{HandlerReport, Watch};
use super::stack_guard::{GUARD_INTERVAL, call_guarded};
use crate::authenticate::set_identity_headers;
use crate::body::{BoxError, BoxFuture, Request, Response};
use crate::error::Error;
use crate::exchange::features::live_trace;
use crate::exchange::{CallRecord, Exchange};
use crate::timeline::live::{Reply, Step};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

/// What the route compiler knows about the stages around a request handler.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Neighbors {
    /// See [`Next::precedes_handler`].
    pub precedes_handler: bool,
    /// See [`Next::follows_handler`].
    pub follows_handler: bool,
}

/// The inner service of a request handler: the entries that are listed after it, and then the
/// route's service.
///
/// ```
/// use dgate_core::{Body, BoxError, Exchange, Flow, HookLayer, Next, Pipeline, Plugin, Request, Response, Setup, plugin};
/// use tower::ServiceExt;
/// struct Maintenance;
/// #[plugin]
/// impl Plugin for Maintenance {
///     const NAME: &'static str = "maintenance";
///     type Config = ();
///     fn new((): (), _: &Setup) -> Result<Self, BoxError> { Ok(Self) }
///     async fn request_handler(&self, _: &Exchange, req: Request, next: Next) -> Flow<Response> {
///         match req.uri().path() {
///             "/orders" => Ok(Response::new(Body::from("back soon"))),
///             _ => Ok(next.run(req).await?),
///         }
///     }
/// }
/// # #[tokio::main(flavor = "current_thread")] async fn main() {
/// let service = Pipeline::handler(|_: Exchange| async { http::StatusCode::CREATED });
/// let stack = Pipeline::builder().layer(HookLayer::plugin(Maintenance)).service(service);
/// assert_eq!(stack.oneshot(Request::new(Body::empty())).await.unwrap().status(), 201);
/// # }
/// ```
#[derive(Clone)]
pub struct Next {
    ctx: Exchange,
    inner: Pipeline,
    /// `None` in a stack that an application has built.
    neighbors: Option<Neighbors>,
    /// Replaces what each new call inherits.
    deferred: Option<Arc<Deferred>>,
    /// Set by [`Self::watch_handler`].
    watch: Option<Arc<Watch>>,
    /// The watch that an earlier stage has set on this handler.
    watched_by: Option<Arc<Watch>>,
}

impl Next {
    /// Sends a request through the rest of the route. This method may be called more than once,
    /// even after the handler has responded. Each request is a [new call](Exchange::new_call). A
    /// request without any headers gets the consumer's identity headers.
    ///
    /// # Errors
    /// Returns any error from a later entry or the service, or
    /// [`NoRoute`](crate::ErrorKind::NoRoute) if nothing responds.
    pub fn run(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.run_call(self.ctx.new_handler_call(&mut req), req)
    }

    /// Like [`Self::run`], for a call that has been started.
    pub(super) fn run_call(
        &self,
        call: Exchange,
        req: Request,
    ) -> BoxFuture<Result<Response, BoxError>> {
        let depth = call.handler_depth();
        let run = |req| match live_trace::current_step(&self.ctx) {
            Some(step) => self.run_traced(step, call, req),
            None => self.run_in(call, req),
        };
        if usize::from(depth).is_multiple_of(GUARD_INTERVAL) {
            return call_guarded(req, run);
        }
        run(req)
    }

    /// Like `run`, but records the forwarded request and its result in the live trace.
    #[cold]
    fn run_traced(
        &self,
        step: Step,
        call: Exchange,
        req: Request,
    ) -> BoxFuture<Result<Response, BoxError>> {
        step.pass_request(&req);
        let response = self.run_in(call, req);
        Box::pin(async move {
            let result = response.await;
            step.receive_reply(Reply::from_result(&result));
            result
        })
    }

    fn run_in(&self, ctx: Exchange, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        if let Some(deferred) = &self.deferred {
            let mut deferred = Deferred::clone(deferred);
            deferred.save_choice(&req);
            ctx.set_call_var(deferred);
        }
        if let Some(watch) = &self.watched_by {
            watch.report.has_called_next.store(true, Relaxed);
            req.extensions_mut().extend(watch.state.clone());
            ctx.locals().remove::<Weak<Watch>>();
        }
        // The call has a weak reference, because the watch's state may contain the call.
        let watch = self.watch.clone();
        if let Some(watch) = &watch {
            ctx.set_call_var(Arc::downgrade(watch));
        }
        if req.headers().is_empty()
            && let Some(authentication) = ctx.primary_authentication()
        {
            // An application may have set an identity that is not valid in a header.
            let _ = set_identity_headers(authentication, req.headers_mut());
        }
        let inner = self.inner.clone();
        // A handler may create the future long before it wants the request to start.
        Box::pin(async move {
            let _watch = watch;
            let mut result = inner.answer_in(ctx.clone(), req).await;
            if let Err(error) = &mut result
                && let Some(error) = error.downcast_mut::<Error>()
            {
                CallRecord::attach_own(&ctx, error.attachments_mut());
            }
            result
        })
    }

    /// Sends the requests to another service. On a configured route, they still pass the later
    /// entries, which may choose again. In a stack built in Rust, `service` replaces the inner
    /// service.
    #[must_use]
    pub fn with_service(self, service: Pipeline) -> Self {
        self.replace_service(Replacement::Choice(service))
    }

    /// Like [`Self::with_service`], but later entries cannot choose another service. Use it to
    /// respond in place of the service, after the later entries have admitted the request.
    #[must_use]
    pub fn with_final_service(self, service: Pipeline) -> Self {
        self.replace_service(Replacement::Final(service))
    }

    fn replace_service(mut self, replacement: Replacement) -> Self {
        if self.neighbors.is_none() {
            self.inner = replacement.into_service();
            return self;
        }
        let current = self.deferred.take().or_else(|| Deferred::of(&self.ctx));
        let mut deferred = current.map(Arc::unwrap_or_clone).unwrap_or_default();
        deferred.replace_service(replacement);
        self.deferred = Some(Arc::new(deferred));
        self
    }

    /// Whether this plugin runs again after a later handler, for each request that the handler
    /// passes on. See [`Position::AroundHandlers`](crate::plugin::Position::AroundHandlers).
    #[inline]
    pub fn precedes_handler(&self) -> bool {
        self.neighbors.is_some_and(|all| all.precedes_handler)
    }

    /// Whether this plugin has already run before an earlier handler, which has sent this request.
    #[inline]
    pub fn follows_handler(&self) -> bool {
        self.neighbors.is_some_and(|all| all.follows_handler)
    }

    /// Returns whether the request has passed a request handler, or a module's request modifier,
    /// that may perform authentication.
    pub fn route_may_authenticate(&self) -> bool {
        self.ctx.has_passed_through_module()
    }

    /// Returns a report about the handler that this plugin [precedes](Self::precedes_handler).
    /// `state` becomes an extension of each request that the handler passes on.
    pub fn watch_handler(
        &mut self,
        state: impl Clone + Send + Sync + 'static,
    ) -> Arc<HandlerReport> {
        let mut watch = Watch::default();
        watch.state.insert(state);
        self.watch.insert(Arc::new(watch)).report.clone()
    }

    /// Adds to [`HandlerReport::read_headers`] for the handler that received this `Next`.
    // Used by `dgate-js`.
    #[doc(hidden)]
    pub fn record_read_header(&self, name: &http::HeaderName) {
        if let Some(watch) = &self.watched_by {
            watch.report.add_read_header(name);
        }
    }

    /// Sets [`HandlerReport::depends_on_client`] for the handler that received this `Next`.
    // Used by `dgate-js`.
    #[doc(hidden)]
    pub fn set_depends_on_client(&self) {
        if let Some(watch) = &self.watched_by {
            watch.report.depends_on_client.store(true, Relaxed);
        }
    }

    pub(crate) fn new(ctx: Exchange, inner: Pipeline, neighbors: Option<Neighbors>) -> Self {
        Self {
            ctx,
            inner,
            neighbors,
            deferred: None,
            watch: None,
            watched_by: None,
        }
    }

    pub(crate) fn exchange(&self) -> &Exchange {
        &self.ctx
    }

    /// Returns a copy that belongs to a new call.
    pub(super) fn in_new_call(&self, req: &mut Request) -> Self {
        Self {
            ctx: self.ctx.new_call(req),
            ..self.clone()
        }
    }

    /// Reports to the stage that [watches](Self::watch_handler) this handler, if there is one.
    pub(crate) fn report_to_watcher(&mut self) {
        self.watched_by = self.ctx.locals().get().and_then(Weak::upgrade);
        if let Some(watch) = &self.watched_by {
            watch.report.was_called.store(true, Relaxed);
        }
    }

    /// Applies `deferred` only to the requests that the handler passes on. A request that it sends
    /// through a stack of its own would otherwise reach the route's chosen service.
    pub(crate) fn keep_for_calls(&mut self, deferred: Arc<Deferred>, req: &mut Request) {
        self.ctx = self.ctx.new_call(req);
        self.ctx.locals().remove::<Deferred>();
        self.deferred = Some(deferred);
    }
}

impl std::fmt::Debug for Next {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Next").finish_non_exhaustive()
    }
}
