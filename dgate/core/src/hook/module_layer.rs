//! Runs the hooks of a module or a plugin, except its request handler, as a single layer.
//!
//! The modifiers and the error handler run in this layer. `fetch_upstream` is registered in the
//! call, and runs before each attempt.

use super::request_handler::HandlerLayer;
use super::timed::TracedHooks;
use super::{
    Flow, Guard, HookSet, Hooks, Interrupt, fetch_upstream, partial, prepare, request_complete,
};
use crate::body::{BoxError, BoxFuture, Request, Response};
use crate::content::declared_length;
use crate::error::{Error, ErrorKind, catch_panic};
use crate::exchange::Exchange;
use crate::exchange::features::spans;
use crate::pipeline::next::Neighbors;
use crate::pipeline::{Answer, Pipeline};
use crate::reply::{
    describe_error, is_converted_error, is_for_error, mark_handled, mark_plugin_reply,
    restore_error, take_error,
};
use http_body::Body as _;
use std::future::ready;
use std::sync::{Arc, OnceLock};
use tower_layer::Layer;

/// The hooks of a module or a plugin, except the request handler.
#[derive(Clone)]
pub struct ModuleLayer {
    pub(super) hooks: Arc<dyn Hooks>,
    /// The prefix for this layer's span names.
    pub(super) kind: &'static str,
}

impl ModuleLayer {
    /// Creates the layer for a module.
    pub fn new(hooks: Arc<dyn Hooks>) -> Self {
        let kind = "module";
        Self { hooks, kind }
    }

    pub(crate) fn from_plugin(hooks: Arc<dyn Hooks>) -> Self {
        let kind = "plugin";
        Self { hooks, kind }
    }

    /// Returns the layer that runs the request handler on a configured route.
    pub fn handler_layer(&self, neighbors: Neighbors) -> HandlerLayer {
        HandlerLayer::new(self.hooks.clone(), self.kind, Some(neighbors))
    }

    /// Applies all hooks, with the request handler inside the others.
    pub(crate) fn with_handler(&self, mut inner: Pipeline) -> Pipeline {
        if self.hooks.points().contains(HookSet::REQUEST_HANDLER) {
            inner = HandlerLayer::new(self.hooks.clone(), self.kind, None).layer(inner);
        }
        self.layer(inner)
    }
}

impl Layer<Pipeline> for ModuleLayer {
    type Service = Pipeline;

    fn layer(&self, inner: Pipeline) -> Pipeline {
        let points = self.hooks.points().without(HookSet::REQUEST_HANDLER);
        if points == HookSet::NONE {
            return inner;
        }
        let stack = Pipeline::of(TraceableModule {
            untraced: Module {
                inner,
                hooks: self.hooks.clone(),
                points: points.without(HookSet::REQUEST_COMPLETE),
            },
            traced: OnceLock::new(),
            kind: self.kind,
        });
        if points.contains(HookSet::REQUEST_COMPLETE) {
            return request_complete::around(self.hooks.clone(), stack);
        }
        stack
    }
}

/// Plain and instrumented versions of a module, so that untraced requests carry no spans in their
/// futures.
struct TraceableModule {
    untraced: Module,
    /// Built on first use and then reused, because the exchange deduplicates hooks by memory
    /// address and would treat a new instance as a different hook.
    traced: OnceLock<Box<Module>>,
    kind: &'static str,
}

impl TraceableModule {
    #[cold]
    fn traced(&self) -> &Module {
        self.traced.get_or_init(|| {
            let hooks = self.untraced.hooks.clone();
            let kind = self.kind;
            Box::new(Module {
                inner: self.untraced.inner.clone(),
                hooks: Arc::new(TracedHooks { hooks, kind }),
                points: self.untraced.points,
            })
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
    }
    .answer(req)
}

struct Module {
    inner: Pipeline,
    hooks: Arc<dyn Hooks>,
    points: HookSet,
}

impl Answer for Module {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    /// Synchronous hooks run directly. The inner future is wrapped only for hooks that may await or
    /// that process the response.
    fn answer_in(&self, ctx: Exchange, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        const REQUEST_HOOKS: HookSet = HookSet::GUARD.union(HookSet::FETCH_UPSTREAM);
        let mut points = self.points;
        if points.contains(HookSet::GUARD) {
            match self.guard(&ctx, &mut req) {
                Ok(Guard::Passed) => points = points.without(HookSet::REQUEST_MODIFIER),
                Ok(Guard::Undecided) => {}
                Err(interrupt) => return self.handle_interrupt(ctx, interrupt),
            }
        }
        if !points.contains(HookSet::REQUEST_MODIFIER) {
            self.register_fetch_upstream(&ctx);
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
                    this.register_fetch_upstream(&ctx);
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

    fn register_fetch_upstream(&self, ctx: &Exchange) {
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
