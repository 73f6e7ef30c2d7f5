//! Runs all of a module's or plugin's hooks as a single layer in a configured route.
//!
//! The modifiers and the error handler run in this layer. `request_handler` and `fetch_upstream`
//! are registered in the exchange and deferred to the end of the stack, so that they run after all
//! request modifiers.

use super::timed::TracedHooks;
use super::{
    Flow, Guard, HookSet, Hooks, Interrupt, fetch_upstream, partial, prepare, request_complete,
    request_handler,
};
use crate::body::{BoxError, BoxFuture, Request, Response};
use crate::content::declared_length;
use crate::error::{Error, ErrorKind, catch_panic};
use crate::exchange::Exchange;
use crate::exchange::features::spans;
use crate::pipeline::compat::warnings::DeferredHandler;
use crate::pipeline::next::{self, Handler};
use crate::pipeline::outline::{End, WarnOnce};
use crate::pipeline::{Answer, CompatibleService, Pipeline};
use crate::reply::{
    describe_error, is_converted_error, is_for_error, mark_handled, mark_plugin_reply,
    restore_error, take_error,
};
use http_body::Body as _;
use std::future::ready;
use std::sync::{Arc, OnceLock};
use tower_layer::Layer;

/// The hooks of a module or a plugin, with the `request_handler` deferred to the end of the stack.
/// **Use [`HookLayer`](super::HookLayer) in new code.**
///
/// This layer has to guess where a stack of tower services ends. It warns when the stack is built
/// if the guess is ambiguous, or if the handler would run inside another tower layer.
#[derive(Clone)]
pub struct ModuleLayer {
    pub(super) hooks: Arc<dyn Hooks>,
    /// The prefix for this layer's span names.
    pub(super) kind: &'static str,
    /// The hooks that this layer does not run.
    skipped: HookSet,
    /// The name of the plugin, if it authenticates requests.
    pub(crate) authentication: Option<&'static str>,
    warning: WarnOnce,
    /// Suppresses the warning about an unknown stack end. Set if the caller may be the route
    /// compiler, which always terminates its stacks correctly.
    trusts_unknown_end: bool,
}

impl ModuleLayer {
    /// Creates the layer.
    #[deprecated(
        note = "can bypass authentication: use `HookLayer::new`, and put authentication first"
    )]
    pub fn new(hooks: impl Hooks) -> Self {
        Self {
            trusts_unknown_end: false,
            ..Self::shared(Arc::new(hooks))
        }
    }

    /// Creates the layer from shared hooks.
    pub fn shared(hooks: Arc<dyn Hooks>) -> Self {
        Self {
            hooks,
            kind: "module",
            skipped: HookSet::NONE,
            authentication: None,
            warning: WarnOnce::default(),
            trusts_unknown_end: true,
        }
    }

    pub(crate) fn from_plugin(hooks: Arc<dyn Hooks>) -> Self {
        Self {
            kind: "plugin",
            trusts_unknown_end: false,
            ..Self::shared(hooks)
        }
    }

    /// Excludes `request_handler` from this layer, for callers that run it themselves.
    pub(super) fn without_handler(self) -> Self {
        let skipped = HookSet::REQUEST_HANDLER;
        Self { skipped, ..self }
    }

    /// Warns if the deferred handler may not run where the author of the stack expects it.
    pub(crate) fn check_position(&self, inner: &Pipeline) {
        let is_trusted = self.trusts_unknown_end && inner.outline().end == End::Unknown;
        if is_trusted || !self.hooks.points().contains(HookSet::REQUEST_HANDLER) {
            return;
        }
        let handler = DeferredHandler {
            name: self.hooks.name(),
            may_authenticate: !self.hooks.never_authenticates(),
        };
        handler.check_layer(inner, &self.warning);
    }

    /// Applies the layer without checking its position.
    pub(crate) fn around(&self, inner: Pipeline) -> Pipeline {
        let points = self.hooks.points().without(self.skipped);
        let others = points.without(HookSet::REQUEST_COMPLETE);
        let stack = Pipeline::of(TraceableModule {
            untraced: Module::new(self.hooks.clone(), others, inner),
            traced: OnceLock::new(),
            kind: self.kind,
        });
        if points.contains(HookSet::REQUEST_COMPLETE) {
            return request_complete::around(self.hooks.clone(), stack);
        }
        stack
    }
}

impl<S: CompatibleService> Layer<S> for ModuleLayer {
    type Service = Pipeline;
    fn layer(&self, inner: S) -> Pipeline {
        let inner = Pipeline::new(inner);
        self.check_position(&inner);
        let outline = inner
            .outline()
            .with_outer_authentication(self.authentication);
        self.around(inner).with_outline(outline)
    }
}

/// Plain and instrumented versions of a module, so that untraced requests carry no spans in their
/// futures.
struct TraceableModule {
    untraced: Module,
    /// Built on first use and then reused, because the exchange deduplicates handlers by memory
    /// address and would treat a new instance as a different handler.
    traced: OnceLock<Box<Module>>,
    kind: &'static str,
}

impl TraceableModule {
    #[cold]
    fn traced(&self) -> &Module {
        self.traced.get_or_init(|| {
            let hooks = self.untraced.hooks.clone();
            let kind = self.kind;
            let traced = Arc::new(TracedHooks { hooks, kind });
            Box::new(Module::new(
                traced,
                self.untraced.points,
                self.untraced.inner.clone(),
            ))
        })
    }
}

impl Answer for TraceableModule {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        let module = match spans::timeline(&ctx) {
            None => &self.untraced,
            Some(_) => self.traced(),
        };
        module.answer_in(ctx, req)
    }
}

/// Handles a request like a [`ModuleLayer`] that has only the modifier or error handler in
/// `points`.
pub(super) fn run_single_hook(
    hooks: Arc<dyn Hooks>,
    mut points: HookSet,
    inner: Pipeline,
    mut req: Request,
) -> BoxFuture<Result<Response, BoxError>> {
    if points != HookSet::REQUEST_MODIFIER
        && let Some(modifiers) = hooks.in_place()
    {
        modifiers.note_request(&Exchange::ensure(&mut req), &mut req);
    }
    if points == HookSet::REQUEST_MODIFIER && hooks.points().contains(HookSet::GUARD) {
        // Include `request_modifier` only if it is implemented, so that an undecided guard cannot
        // fall through to the default, which accepts every request.
        points = HookSet(hooks.points().0 & (points | HookSet::GUARD).0);
    }
    Module {
        inner,
        hooks,
        points,
        handler: None,
    }
    .answer(req)
}

struct Module {
    inner: Pipeline,
    hooks: Arc<dyn Hooks>,
    points: HookSet,
    handler: Option<Arc<dyn Handler>>,
}

impl Answer for Module {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    /// Synchronous hooks run directly. The inner future is wrapped only for hooks that may await or
    /// that process the response.
    fn answer_in(&self, ctx: Exchange, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        const REQUEST_HOOKS: HookSet = HookSet::GUARD
            .union(HookSet::REQUEST_HANDLER)
            .union(HookSet::FETCH_UPSTREAM);
        let mut points = self.points;
        if points.contains(HookSet::GUARD) {
            match self.guard(&ctx, &mut req) {
                Ok(Guard::Passed) => points = points.without(HookSet::REQUEST_MODIFIER),
                Ok(Guard::Undecided) => {}
                Err(interrupt) => return self.handle_interrupt(ctx, interrupt),
            }
        }
        if !points.contains(HookSet::REQUEST_MODIFIER) {
            self.register_deferred_hooks(&ctx);
            if points.without(REQUEST_HOOKS) == HookSet::NONE {
                return self.inner.answer_in(ctx, req);
            }
            let future = self.inner.answer_in(ctx.clone(), req);
            let hooks = self.hooks.clone();
            return Box::pin(
                async move { run_response_hooks(&*hooks, points, &ctx, future).await },
            );
        }
        prepare(&*self.hooks, &ctx, &mut req);
        let this = Self {
            inner: self.inner.clone(),
            hooks: self.hooks.clone(),
            points,
            handler: self.handler.clone(),
        };
        Box::pin(async move {
            let hooks = &*this.hooks;
            let flow = match hooks.in_place() {
                Some(modifiers) => modifiers.modify_request(&ctx, &mut req).await.map(|()| req),
                None => hooks.request_modifier(&ctx, req).await,
            };
            let future = match flow {
                Ok(mut req) => {
                    // A replaced request keeps the exchange.
                    prepare(hooks, &ctx, &mut req);
                    this.register_deferred_hooks(&ctx);
                    this.inner.answer_in(ctx.clone(), req)
                }
                Err(interrupt) => match interrupt.into_result(hooks, "request_modifier") {
                    // The response passes through outer response modifiers, but not this module's
                    // own.
                    Ok(response) => return Ok(response),
                    Err(error) => Box::pin(ready(Err(error))),
                },
            };
            run_response_hooks(hooks, points, &ctx, future).await
        })
    }
}

/// Runs the hooks that see the response. The error handler also sees errors of the other hooks.
pub(super) async fn run_response_hooks(
    hooks: &dyn Hooks,
    points: HookSet,
    ctx: &Exchange,
    future: BoxFuture<Result<Response, BoxError>>,
) -> Result<Response, BoxError> {
    let result = match future.await {
        Ok(mut res) if points.contains(HookSet::RESPONSE_MODIFIER) && !is_for_error(&res) => {
            let is_partial = partial::is_consistent_partial(&res);
            let flow = match hooks.in_place() {
                Some(modifiers) => modifiers.modify_response(ctx, &mut res).await.map(|()| res),
                None => {
                    let old_length = res.body().size_hint().exact();
                    let mut flow = hooks.response_modifier(ctx, res).await;
                    if let (Ok(response), Some(length @ 1..)) = (&mut flow, old_length) {
                        remove_outdated_length(response, length);
                    }
                    flow
                }
            };
            match flow {
                Ok(part) if is_partial => {
                    partial::check(ctx, part, hooks.name(), "response_modifier")
                }
                Ok(response) => Ok(response),
                Err(interrupt) => interrupt.into_result(hooks, "response_modifier"),
            }
        }
        result => result,
    };
    // Errors are rare, so their futures are boxed instead of enlarging the future of every request.
    match result {
        Ok(response)
            if points.contains(HookSet::ERROR_HANDLER) && is_converted_error(&response) =>
        {
            Box::pin(handle_error_response(hooks, ctx, response)).await
        }
        Err(error) if points.contains(HookSet::ERROR_HANDLER) => {
            Box::pin(handle_error(hooks, ctx, error)).await
        }
        result => result,
    }
}

/// Removes `Content-Length` after a hook replaces the body with a stream, because the old length
/// would truncate a longer body.
fn remove_outdated_length(response: &mut Response, old_length: u64) {
    if response.body().size_hint().exact().is_none()
        && declared_length(response.headers()) == Some(old_length)
    {
        response.headers_mut().remove(http::header::CONTENT_LENGTH);
    }
}

impl Module {
    fn new(hooks: Arc<dyn Hooks>, points: HookSet, inner: Pipeline) -> Self {
        let has_handler = points.contains(HookSet::REQUEST_HANDLER);
        Self {
            inner,
            handler: has_handler.then(|| request_handler::into_handler(hooks.clone())),
            hooks,
            points,
        }
    }

    /// Runs the guard. A guard without a `request_modifier` must decide every request.
    fn guard(&self, ctx: &Exchange, req: &mut Request) -> Flow<Guard> {
        let error = match catch_panic(|| self.hooks.guard(ctx, req))? {
            Ok(Guard::Undecided) if !self.points.contains(HookSet::REQUEST_MODIFIER) => Error::new(
                ErrorKind::Internal,
            )
            .with_cause("`guard` returned `Undecided`, but the plugin has no request_modifier"),
            Err(Interrupt::Fail(error)) => Error::module(error, self.hooks.name(), "guard"),
            flow => return flow,
        };
        Err(error.with_plugin(self.hooks.name()).into())
    }

    fn handle_interrupt(
        &self,
        ctx: Exchange,
        interrupt: Interrupt,
    ) -> BoxFuture<Result<Response, BoxError>> {
        match interrupt {
            Interrupt::Reply(response) => {
                Box::pin(ready(Ok(mark_plugin_reply(*response, self.hooks.name()))))
            }
            Interrupt::Fail(error) if self.points.contains(HookSet::ERROR_HANDLER) => {
                let hooks = self.hooks.clone();
                Box::pin(async move { handle_error(&*hooks, &ctx, error).await })
            }
            Interrupt::Fail(error) => Box::pin(ready(Err(error))),
        }
    }

    /// Registers the hooks that are deferred to the end of the stack.
    fn register_deferred_hooks(&self, ctx: &Exchange) {
        if let Some(handler) = &self.handler {
            next::defer(ctx, handler);
        }
        if self.points.contains(HookSet::FETCH_UPSTREAM) {
            fetch_upstream::record(ctx, &self.hooks);
        }
    }
}

/// The client-visible parts of an error, used to detect whether an error handler changed it.
#[derive(PartialEq)]
struct VisibleError {
    kind: ErrorKind,
    status: http::StatusCode,
    detail: String,
    header_count: usize,
}

impl From<&Error> for VisibleError {
    fn from(error: &Error) -> Self {
        Self {
            kind: error.kind(),
            status: error.status(),
            detail: error.public_detail().to_owned(),
            header_count: error.headers().len(),
        }
    }
}

/// Calls the error handler for an error that has already been converted to a response. If the
/// handler returns the error unchanged, the response is preserved, including any headers that
/// layers added.
async fn handle_error_response(
    hooks: &dyn Hooks,
    ctx: &Exchange,
    response: Response,
) -> Result<Response, BoxError> {
    let Some(error) = take_error(&response) else {
        return Ok(response);
    };
    let before = VisibleError::from(&error);
    let result = handle_error(hooks, ctx, error.into()).await;
    match result.map_err(Error::classify) {
        Err(error) if VisibleError::from(&error) == before => {
            restore_error(&response, error);
            Ok(response)
        }
        result => Ok(result?),
    }
}

/// Calls the error handler and marks its response, so that response modifiers skip it.
async fn handle_error(
    hooks: &dyn Hooks,
    ctx: &Exchange,
    error: BoxError,
) -> Result<Response, BoxError> {
    let error = Error::classify(error);
    let description = describe_error(ctx, &error);
    let mut response = hooks.error_handler(ctx, error).await?;
    mark_handled(ctx, &mut response, description);
    Ok(response)
}

impl std::fmt::Debug for ModuleLayer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ModuleLayer({})", self.hooks.name())
    }
}
