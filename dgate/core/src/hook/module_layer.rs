//! All hooks of a module or a plugin as one layer.
//!
//! The two modifiers and the error handler run here. `request_handler` and `fetch_upstream` are recorded in the
//! exchange and run at the end of the stack, so that all request modifiers have run by then.

use super::{Flow, Guard, HookSet, Hooks, Interrupt};
use super::{error_handler, record, request_modifier, response_modifier};
use crate::body::{BoxError, BoxFuture, Request, Response};
use crate::error::{Error, ErrorKind, catch_panic};
use crate::exchange::Exchange;
use crate::pipeline::{Answer, Inner, Pipeline};
use crate::plugin::{Plugin, PluginHooks};
use crate::reply::is_early;
use std::future::ready;
use std::sync::Arc;
use tower_layer::Layer;

/// The layer for an `Arc<dyn Hooks>`. Hooks that are not implemented cost nothing.
///
/// ```
/// use dgate_core::{Body, Exchange, Flow, Hooks, HookSet, ModuleLayer, Pipeline, Response};
/// use tower::ServiceExt;
/// struct Stamp;
/// #[async_trait::async_trait]
/// impl Hooks for Stamp {
///     fn points(&self) -> HookSet { HookSet::RESPONSE_MODIFIER }
///     async fn response_modifier(&self, _: &Exchange, mut res: Response) -> Flow<Response> {
///         res.headers_mut().insert("x-stamp", "1".parse()?);
///         Ok(res)
///     }
/// }
/// # #[tokio::main(flavor = "current_thread")] async fn main() {
/// let stack = Pipeline::builder()
///     .layer(ModuleLayer::new(Stamp))
///     .service(Pipeline::handler(|_: Exchange| async { "ok" }));
/// let response = stack.oneshot(http::Request::new(Body::empty())).await.unwrap();
/// assert_eq!(response.headers()["x-stamp"], "1");
/// # }
/// ```
#[derive(Clone)]
pub struct ModuleLayer(Arc<dyn Hooks>);

impl ModuleLayer {
    /// Creates the layer.
    pub fn new(hooks: impl Hooks) -> Self {
        Self(Arc::new(hooks))
    }

    /// Creates the layer from shared hooks.
    pub fn shared(hooks: Arc<dyn Hooks>) -> Self {
        Self(hooks)
    }

    /// Creates the layer for a native plugin, without the plugin's own layer ([`Plugin::layer`]).
    pub fn plugin<P: Plugin>(plugin: P) -> Self {
        Self(Arc::new(PluginHooks(plugin)))
    }
}

impl<S: Inner> Layer<S> for ModuleLayer {
    type Service = Pipeline;
    fn layer(&self, inner: S) -> Pipeline {
        Pipeline::of(Module {
            inner: Pipeline::new(inner),
            hooks: self.0.clone(),
            points: self.0.points(),
        })
    }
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

    /// Hooks that do not wait run directly. Another future around the inner one is created only for hooks that may wait
    /// or that see the response.
    fn answer_in(&self, ctx: Exchange, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        const ON_THE_WAY_IN: HookSet = HookSet::GUARD
            .union(HookSet::REQUEST_HANDLER)
            .union(HookSet::FETCH_UPSTREAM);
        let mut points = self.points;
        if points.contains(HookSet::GUARD) {
            match self.guard(&ctx, &mut req) {
                Ok(Guard::Passed) => points = points.without(HookSet::REQUEST_MODIFIER),
                Ok(Guard::Undecided) => {}
                Err(interrupt) => return self.refused(ctx, interrupt),
            }
        }
        if !points.contains(HookSet::REQUEST_MODIFIER) {
            self.record(&ctx);
            if points.without(ON_THE_WAY_IN) == HookSet::NONE {
                return self.inner.answer_in(ctx, req);
            }
            let (answer, hooks) = (self.inner.answer_in(ctx.clone(), req), self.hooks.clone());
            return Box::pin(async move { way_out(&*hooks, points, &ctx, answer).await });
        }
        // Hooks also read the exchange from the request.
        if Exchange::of(&req).is_none() {
            ctx.attach(&mut req);
        }
        let this = Self {
            inner: self.inner.clone(),
            hooks: self.hooks.clone(),
            points,
        };
        Box::pin(async move {
            let answer = match request_modifier::modify(&*this.hooks, &ctx, req).await {
                Ok(Ok(req)) => {
                    this.record(&ctx);
                    this.inner.answer_in(ctx.clone(), req)
                }
                // The response passes the response modifiers further out, but not this module's own.
                Ok(Err(response)) => return Ok(response),
                Err(error) => Box::pin(ready(Err(error))),
            };
            way_out(&*this.hooks, points, &ctx, answer).await
        })
    }
}

/// Runs the hooks that see the response. The error handler also sees errors of the other hooks.
async fn way_out(
    hooks: &dyn Hooks,
    points: HookSet,
    ctx: &Exchange,
    answer: BoxFuture<Result<Response, BoxError>>,
) -> Result<Response, BoxError> {
    let result = match answer.await {
        Ok(response) if points.contains(HookSet::RESPONSE_MODIFIER) => {
            response_modifier::modify(hooks, ctx, response).await
        }
        result => result,
    };
    match result {
        Ok(response) if points.contains(HookSet::ERROR_HANDLER) && is_early(&response) => {
            // Boxed because it is rare, and would enlarge the future of every request.
            Box::pin(error_handler::revise(hooks, ctx, response)).await
        }
        Err(error) if points.contains(HookSet::ERROR_HANDLER) => {
            error_handler::handle(hooks, ctx, error).await
        }
        result => result,
    }
}

impl Module {
    /// Runs the guard. A guard without a `request_modifier` must decide every request.
    fn guard(&self, ctx: &Exchange, req: &mut Request) -> Flow<Guard> {
        let error = match catch_panic(|| self.hooks.guard(ctx, req))? {
            Ok(Guard::Undecided) if !self.points.contains(HookSet::REQUEST_MODIFIER) => {
                Error::new(ErrorKind::Internal)
                    .with_cause("a guard did not decide, and the plugin has no request_modifier")
            }
            Err(Interrupt::Fail(error)) => Error::module(error, self.hooks.name(), "guard"),
            flow => return flow,
        };
        Err(error.into())
    }

    fn refused(
        &self,
        ctx: Exchange,
        interrupt: Interrupt,
    ) -> BoxFuture<Result<Response, BoxError>> {
        match interrupt {
            Interrupt::Reply(response) => Box::pin(ready(Ok(*response))),
            Interrupt::Fail(error) if self.points.contains(HookSet::ERROR_HANDLER) => {
                let hooks = self.hooks.clone();
                Box::pin(async move { error_handler::handle(&*hooks, &ctx, error).await })
            }
            Interrupt::Fail(error) => Box::pin(ready(Err(error))),
        }
    }

    fn record(&self, ctx: &Exchange) {
        if self.points.contains(HookSet::REQUEST_HANDLER)
            || self.points.contains(HookSet::FETCH_UPSTREAM)
        {
            record(ctx, &self.hooks);
        }
    }
}

impl std::fmt::Debug for ModuleLayer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ModuleLayer({})", self.0.name())
    }
}
