//! Request handlers, and the [`Next`] through which they call the rest of a stack.
//!
//! A `HookLayer` calls its handler [in place](call_in_place). A configured route defers its
//! handlers so that all request modifiers run first: each layer [stores](defer) its handler in
//! the call, and the end of the stack calls them. An entry that responds before that end runs the
//! [handlers that may reject the request](PendingChecks) itself.

use super::handler_report::HandlerReport;
use super::stack_guard::{GUARD_INTERVAL, call_guarded};
use super::{Answer, Pipeline};
use crate::authenticate::set_identity_headers;
use crate::body::{BoxError, BoxFuture, Request, Response};
use crate::error::Error;
use crate::exchange::features::live_trace;
use crate::exchange::{CallRecord, Exchange};
use crate::timeline::live::{Phase, Reply, Step};
use smallvec::SmallVec;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// A request handler, without the other hooks.
pub(crate) trait Handler: Send + Sync + 'static {
    /// Calls the handler.
    fn call(self: Arc<Self>, next: Next, req: Request) -> BoxFuture<Result<Response, BoxError>>;

    /// Whether the handler may perform authentication. Plugin and module handlers return `true`
    /// unless they declare otherwise.
    fn may_authenticate(&self) -> bool {
        false
    }

    /// Whether the handler remains deferred to the end of the stack when an inner layer calls a
    /// handler in place.
    fn stays_deferred(&self) -> bool {
        false
    }

    /// What the handler does, which decides whether it runs before an early response.
    fn purpose(&self) -> Purpose {
        Purpose::Internal
    }

    /// The report about the preceding handler, if this one intercepts its calls.
    fn handler_report(&self) -> Option<&HandlerReport> {
        None
    }
}

/// What a request handler does. See [`PendingChecks`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The handler may reject requests.
    Check,
    /// The handler belongs to the gateway, and supports other handlers.
    Internal,
    /// The handler caches, copies, meters or replaces the call to the service.
    Forwarding,
}

/// The rest of the stack after a request handler.
///
/// In a [`HookLayer`](crate::HookLayer), this is the inner service. On a configured route, it
/// consists of the remaining request handlers followed by the service. Modifiers and error handlers
/// run once, around all request handlers.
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
    handlers: Vec<Arc<dyn Handler>>,
    service: Pipeline,
    /// Whether `service` is an entry that responds early.
    has_later_responder: bool,
}

impl Next {
    /// Sends a request through the rest of the route. This method may be called more than once,
    /// even after the handler has responded. Each request is a [new call](Exchange::new_call). A
    /// request without any headers gets the consumer's identity headers.
    ///
    /// # Errors
    /// Returns any error from a later handler or the service, or
    /// [`NoRoute`](crate::ErrorKind::NoRoute) if neither exists.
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

    /// Like [`Self::run`], for the gateway's internal handlers, which return the inner response
    /// unchanged.
    pub(crate) fn forward(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.run_in(self.ctx.new_call(&mut req), req)
    }

    fn run_in(&self, ctx: Exchange, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        ctx.locals().remove::<PendingHandlers>();
        if req.headers().is_empty()
            && let Some(authentication) = ctx.primary_authentication()
        {
            // An application may have set an identity that is not valid in a header.
            let _ = set_identity_headers(authentication, req.headers_mut());
        }
        let service = self.service.clone();
        let Some((first, handlers)) = self.handlers.split_first() else {
            // A handler may create the future long before it wants the request to start.
            return Box::pin(async move {
                let mut result = service.answer_in(ctx.clone(), req).await;
                if let Err(error) = &mut result
                    && let Some(error) = error.downcast_mut::<Error>()
                {
                    CallRecord::attach_own(&ctx, error.attachments_mut());
                }
                result
            });
        };
        let rest = Self {
            ctx,
            handlers: handlers.to_vec(),
            service,
            has_later_responder: self.has_later_responder,
        };
        if let Some(handler_report) = rest.handler_report() {
            handler_report.was_called.store(true, Relaxed);
        }
        first.clone().call(rest, req)
    }

    /// Replaces the service at the end of the stack, keeping the remaining request handlers.
    #[must_use]
    pub fn with_service(self, service: Pipeline) -> Self {
        Self {
            service,
            has_later_responder: false,
            ..self
        }
    }

    /// Returns whether a later plugin or module, such as `mock`, responds in place of the service.
    /// A handler that only stands in for the service should then pass the request on.
    pub fn has_later_responder(&self) -> bool {
        self.has_later_responder
    }

    /// Returns the number of remaining request handlers that may perform authentication.
    #[inline]
    #[doc(alias = "authenticating_handlers")]
    pub fn possible_logins(&self) -> usize {
        self.handlers
            .iter()
            .filter(|handler| handler.may_authenticate())
            .count()
    }

    /// Returns whether any of the route's request handlers, or any module's request modifier, may
    /// perform authentication.
    #[doc(alias = "route_may_authenticate")]
    pub fn route_may_have_login(&self) -> bool {
        self.ctx.has_passed_through_module()
    }

    /// Inserts `wrapper` after the first request handler that may perform authentication, to
    /// intercept the requests that the handler passes on. Returns `None` if there is no such
    /// handler.
    pub fn intercept<F>(&mut self, wrapper: F) -> Option<Arc<HandlerReport>>
    where
        F: Fn(Exchange, Request, Next) -> BoxFuture<Result<Response, BoxError>>
            + Send
            + Sync
            + 'static,
    {
        let position = self
            .handlers
            .iter()
            .position(|handler| handler.may_authenticate())?;
        let handler_report = Arc::<HandlerReport>::default();
        let interceptor = Interceptor {
            handler_report: handler_report.clone(),
            trace_step_name: live_trace::current_step(&self.ctx)
                .and_then(|step| step.update(|step| step.output.name.clone())),
            wrapper,
        };
        self.handlers.insert(position + 1, Arc::new(interceptor));
        Some(handler_report)
    }

    /// Adds to [`HandlerReport::read_headers`] for the handler that received this `Next`.
    // Used by `dgate-js`.
    #[doc(hidden)]
    pub fn record_read_header(&self, name: &http::HeaderName) {
        if let Some(handler_report) = self.handler_report() {
            handler_report.add_read_header(name);
        }
    }

    /// Sets [`HandlerReport::depends_on_client`] for the handler that received this `Next`.
    // Used by `dgate-js`.
    #[doc(hidden)]
    pub fn set_depends_on_client(&self) {
        if let Some(handler_report) = self.handler_report() {
            handler_report.depends_on_client.store(true, Relaxed);
        }
    }

    fn handler_report(&self) -> Option<&HandlerReport> {
        self.handlers.first()?.handler_report()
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

    /// Switches to a new call without pending handlers. Otherwise, a handler that passes the
    /// request to its own stack would be invoked again at the end of that stack.
    pub(crate) fn leave_pending_handlers(&mut self, req: &mut Request) {
        if has_pending(&self.ctx) {
            self.ctx = self.ctx.new_call(req);
            self.ctx.locals().remove::<PendingHandlers>();
        }
    }

    /// Creates a `Next` that calls `service` directly, with no remaining handlers.
    fn new(ctx: Exchange, service: Pipeline) -> Self {
        Self {
            ctx,
            handlers: Vec::new(),
            service,
            has_later_responder: false,
        }
    }
}

impl std::fmt::Debug for Next {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Next")
            .field("handlers", &self.handlers.len())
            .finish_non_exhaustive()
    }
}

/// The handler inserted by [`Next::intercept`].
struct Interceptor<F> {
    /// The name of the plugin that inserted it, if the request is traced live.
    trace_step_name: Option<String>,
    handler_report: Arc<HandlerReport>,
    wrapper: F,
}

impl<F> Handler for Interceptor<F>
where
    F: Fn(Exchange, Request, Next) -> BoxFuture<Result<Response, BoxError>> + Send + Sync + 'static,
{
    fn call(self: Arc<Self>, next: Next, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.handler_report.has_called_next.store(true, Relaxed);
        let step = self
            .trace_step_name
            .as_ref()
            .and_then(|name| live_trace::enter_step(&next.ctx, name, Phase::Handler));
        let Some(step) = step else {
            return (self.wrapper)(next.ctx.clone(), req, next);
        };
        step.receive_request(&req);
        let response = (self.wrapper)(next.ctx.clone(), req, next);
        Box::pin(async move {
            let result = response.await;
            step.pass_reply(Reply::from_result(&result));
            step.end();
            result
        })
    }

    fn handler_report(&self) -> Option<&HandlerReport> {
        Some(&self.handler_report)
    }
}

/// The handlers that wait for the end of a call's stack, in the order listed. Running them does not
/// remove them, so a layer that repeats the request cannot skip one.
#[derive(Clone, Default)]
struct PendingHandlers(SmallVec<[Arc<dyn Handler>; 2]>);

/// Defers a handler to the end of the stack.
pub(crate) fn defer(ctx: &Exchange, handler: &Arc<dyn Handler>) {
    ctx.mark_deferred_hook();
    if handler.may_authenticate() {
        ctx.mark_passed_through_module();
    }
    let mut locals = ctx.locals();
    let PendingHandlers(pending) = locals.get_or_insert_default();
    // Avoid duplicates, because an application's `Answer` may send a request through the same layer
    // twice.
    if !pending
        .iter()
        .any(|existing| Arc::ptr_eq(existing, handler))
    {
        pending.push(handler.clone());
    }
}

/// Defers a handler so that it runs before all other deferred handlers.
pub(crate) fn defer_first(ctx: &Exchange, handler: Arc<dyn Handler>) {
    ctx.mark_deferred_hook();
    let mut locals = ctx.locals();
    let PendingHandlers(pending) = locals.get_or_insert_default();
    pending.insert(0, handler);
}

/// Returns the first deferred handler, and a `Next` that runs the remaining handlers and then
/// `service`.
pub(crate) fn first_deferred(
    ctx: &Exchange,
    service: &Pipeline,
) -> Option<(Arc<dyn Handler>, Next)> {
    if !ctx.has_deferred_hook() {
        return None;
    }
    let locals = ctx.locals();
    let PendingHandlers(pending) = locals.get()?;
    let (first, rest) = pending.split_first()?;
    let next = Next {
        handlers: rest.to_vec(),
        ctx: ctx.clone(),
        service: service.clone(),
        has_later_responder: false,
    };
    ctx.count_handler_run();
    Some((first.clone(), next))
}

fn has_pending(ctx: &Exchange) -> bool {
    ctx.has_deferred_hook() && ctx.locals().get::<PendingHandlers>().is_some()
}

/// Returns how many times [`first_deferred`] has returned a handler, or `None` if no handler is
/// pending.
pub(super) fn handler_run_count(ctx: &Exchange) -> Option<u32> {
    has_pending(ctx).then(|| ctx.handler_runs())
}

/// Whether a deferred handler that may authenticate the request has yet to run.
pub(super) fn awaits_authentication(ctx: &Exchange) -> bool {
    ctx.has_deferred_hook()
        && ctx.locals().get().is_some_and(|PendingHandlers(pending)| {
            pending.iter().any(|handler| handler.may_authenticate())
        })
}

/// Calls a handler immediately, with `inner` as its [`Next`].
///
/// Outer layers, such as global plugins, may have deferred their handlers. Any that may
/// authenticate must run first, because `handler` could otherwise respond to an unauthenticated
/// client. A cache stays deferred, because a cache hit would bypass authentication in `handler` or
/// an inner layer.
pub(crate) fn call_in_place(
    handler: Arc<dyn Handler>,
    ctx: Exchange,
    inner: Pipeline,
    req: Request,
) -> BoxFuture<Result<Response, BoxError>> {
    if handler.may_authenticate() {
        ctx.mark_passed_through_module();
    }
    // Makes the gateway report a client that disconnects while the handler runs.
    ctx.mark_deferred_hook();
    let Some((first, rest)) = first_deferred(&ctx, &inner) else {
        return handler.call(Next::new(ctx, inner), req);
    };
    let all = std::iter::once(first).chain(rest.handlers);
    let (deferred, mut handlers): (Vec<_>, Vec<_>) = all.partition(|outer| outer.stays_deferred());
    handlers.push(handler);
    let service = Pipeline::of(DeferAgain { deferred, inner });
    Next {
        ctx,
        handlers,
        service,
        has_later_responder: false,
    }
    .forward(req)
}

/// The deferred handlers at one position of a stack, of which at least one may reject requests.
pub(crate) struct PendingChecks(PendingHandlers);

impl PendingChecks {
    pub(crate) fn of(ctx: &Exchange) -> Option<Self> {
        let locals = ctx.locals();
        let pending = locals.get::<PendingHandlers>()?;
        let mut purposes = pending.0.iter().map(|handler| handler.purpose());
        let has_check = purposes.any(|purpose| purpose == Purpose::Check);
        has_check.then(|| Self(pending.clone()))
    }

    /// Removes the first check. Returns whether any check remains.
    pub(crate) fn skip_first(&mut self) -> bool {
        let Self(PendingHandlers(all)) = self;
        let is_check = |handler: &Arc<dyn Handler>| handler.purpose() == Purpose::Check;
        if let Some(first) = all.iter().position(is_check) {
            all.remove(first);
        }
        all.iter().any(is_check)
    }

    /// Runs the checks with `responder` in place of the service. Handlers that act on the call to
    /// the service stay deferred, so they run only if `responder` passes a request on.
    pub(crate) fn run(
        &self,
        ctx: Exchange,
        responder: Pipeline,
        req: Request,
    ) -> BoxFuture<Result<Response, BoxError>> {
        let Self(PendingHandlers(all)) = self;
        let (deferred, handlers) = all
            .iter()
            .cloned()
            .partition(|handler| handler.purpose() == Purpose::Forwarding);
        ctx.count_handler_run();
        let service = Pipeline::of(DeferAgain {
            deferred,
            inner: responder,
        });
        Next {
            ctx,
            handlers,
            service,
            has_later_responder: true,
        }
        .forward(req)
    }
}

/// Defers handlers again, to the end of `inner`. This is needed because `Next` clears the pending
/// handlers when it starts a child call.
struct DeferAgain {
    deferred: Vec<Arc<dyn Handler>>,
    inner: Pipeline,
}

impl Answer for DeferAgain {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        let ctx = Exchange::ensure(&mut req);
        for handler in &self.deferred {
            defer(&ctx, handler);
        }
        self.inner.answer(req)
    }
}
