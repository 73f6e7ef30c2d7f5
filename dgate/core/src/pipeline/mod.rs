//! A boxed stack of layers.
//!
//! A [`Pipeline`] is a single `Arc`, so cloning it has the same cost at any stack depth. In
//! contrast, tower's `BoxCloneSyncService` clones every inner layer for each request, at a cost
//! that is quadratic in the depth. A pipeline is always ready and does not propagate backpressure,
//! so layers admit or reject requests in `call`.
//!
//! ```
//! use dgate_core::{Body, Exchange, Pipeline};
//! use tower::{ServiceExt, util::MapRequestLayer};
//! # #[tokio::main(flavor = "current_thread")] async fn main() {
//! let hello = Pipeline::builder()
//!     .layer(MapRequestLayer::new(|req: dgate_core::Request| req)) // any tower layer fits
//!     .service(Pipeline::handler(|ctx: Exchange| async move { format!("hello {}", ctx.id().len()) }));
//! let response = hello.oneshot(http::Request::new(Body::empty())).await.unwrap();
//! assert_eq!(response.status(), 200);
//! # }
//! ```

pub(crate) mod awaited;
pub(crate) mod choice;
pub(crate) mod compat;
pub(crate) mod deferred;
pub(crate) mod foreign;
mod handler_report;
pub(crate) mod hook_service;
mod module_calls;
pub(crate) mod nested_calls;
pub(crate) mod next;
pub(crate) mod outcome;
pub(crate) mod outline;
pub(crate) mod pooled_sleep;
pub(crate) mod requirements;
pub(crate) mod stack_guard;
pub(crate) mod step;
pub(crate) mod timer;

pub use handler_report::HandlerReport;
pub use next::Next;

use crate::body::{BoxError, BoxFuture, Request, Response, boxed};
use crate::exchange::Exchange;
use awaited::AwaitedLists;
use axum_core::response::IntoResponse;
use bytes::Bytes;
use compat::{clones, recovery};
use deferred::StackEnd;
use foreign::Recipient;
use hook_service::HookService;
use outline::{End, Outline};
use parking_lot::Mutex;
use requirements::Requirements;
use std::any::{Any, TypeId};
use std::sync::Arc;
use std::task::{Context, Poll};
use tower_layer::Layer;
use tower_service::Service;

/// A service that is always ready and handles requests through `&self`. Every [`Pipeline`] wraps
/// one.
///
/// Most code should pass a `Service` to [`Pipeline::new`]. Implement this trait only to avoid the
/// extra boxing that a [`Service`] requires. An `Answer` at the end of a stack needs
/// [`Pipeline::end`] so that global plugins such as `cache` and `mirror` run.
#[doc(alias = "SharedService")]
pub trait Answer: Send + Sync + 'static {
    /// Handles a request and returns its response.
    fn answer(&self, req: Request) -> BoxFuture<Result<Response, BoxError>>;

    /// Handles a request whose exchange is passed separately. Override this method to avoid
    /// inserting the exchange into the request's extensions when it is not needed there.
    fn answer_in(&self, ctx: Exchange, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        ctx.attach(&mut req);
        self.answer(req)
    }
}

/// A type-erased tower service that is `Clone + Send + Sync`, is always ready, and accepts any
/// request body.
pub struct Pipeline {
    node: Arc<Node<dyn Answer>>,
}

impl Clone for Pipeline {
    #[inline]
    fn clone(&self) -> Self {
        clones::report(&self.node.outline.requirements);
        Self {
            node: self.node.clone(),
        }
    }
}

struct Node<A: ?Sized> {
    outline: Outline,
    answer: A,
}

/// Wraps a shared pipeline, so that it can be given a different `Outline`.
struct Alias(Pipeline);

impl Answer for Alias {
    fn answer(&self, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.0.answer(req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.0.answer_in(ctx, req)
    }
}

/// A tower service that can be used in a pipeline. Implemented automatically for all compatible
/// services.
#[diagnostic::on_unimplemented(
    message = "`{Self}` does not fit into a DGate pipeline",
    note = "a function or closure is not a service: wrap it in `Pipeline::handler(…)`, `axum::routing::get(…)` or `tower::service_fn(…)`",
    note = "it must be a tower `Service<dgate::Request>` that is `Clone + Send + Sync`, with a response that implements `IntoResponse`",
    note = "for a service that is not `Clone`, such as tower's `rate_limit`, put `buffer` before it in one `ServiceBuilder`",
    note = "wrap `axum::middleware::from_fn`, and other layers whose inner service must not fail, in `dgate::layer::axum(…)`"
)]
pub trait CompatibleService:
    Service<Request, Response = Self::Res, Error = Self::Err, Future = Self::Fut>
    + Clone
    + Send
    + Sync
    + 'static
{
    /// The service's response type.
    type Res: IntoResponse;
    /// The service's error type.
    type Err: Into<BoxError>;
    /// The service's response future.
    type Fut: Future<Output = Result<Self::Res, Self::Err>> + Send;
}

#[diagnostic::do_not_recommend]
impl<S> CompatibleService for S
where
    S: Service<Request> + Clone + Send + Sync + 'static,
    S::Response: IntoResponse,
    S::Error: Into<BoxError>,
    S::Future: Send,
{
    type Res = S::Response;
    type Err = S::Error;
    type Fut = S::Future;
}

impl Pipeline {
    /// Boxes a service as a pipeline. An existing pipeline is not boxed again.
    pub fn new<S: CompatibleService>(service: S) -> Self {
        let any: &dyn Any = &service;
        if let Some(pipeline) = any.downcast_ref::<Self>() {
            return pipeline.clone();
        }
        if let Some(hooked) = any.downcast_ref::<HookService>() {
            return hooked.stack.clone();
        }
        let recipient = compat::recipient::<S>();
        let requirements = clones::observe(&service).unwrap_or_default();
        let pipeline = Self::innermost(foreign::Cloned(service, recipient), recipient);
        pipeline.requiring(&requirements)
    }

    /// Wraps the innermost service that DGate can see.
    fn innermost(service: impl Answer, recipient: Recipient) -> Self {
        match recipient {
            Recipient::Native => Self::from_parts(End::Declared.into(), service),
            // The DGate service inside these layers ends the stack.
            Recipient::Middleware => Self::of(service),
            _ => Self::of(StackEnd(Self::of(service))),
        }
    }

    /// Boxes a service and declares it the end of its stack, which contains no authentication. A
    /// global `cache` needs such an end, because it responds directly before it.
    pub fn end<S: CompatibleService>(service: S) -> Self {
        let requirements = clones::observe(&service).unwrap_or_default();
        let pipeline = Self::of(foreign::Cloned(service, compat::recipient::<S>()));
        pipeline.into_end().requiring(&requirements)
    }

    /// The endpoint lists without which this pipeline cannot serve.
    // Used by `dgate-program`.
    #[doc(hidden)]
    pub fn awaited_lists(&self) -> &AwaitedLists {
        &self.requirements().awaited_lists
    }

    /// Whether this pipeline ends in an upstream, a `Pipeline::handler` or a `Pipeline::end`.
    // Used by `dgate-snapshot`.
    #[doc(hidden)]
    pub fn has_declared_end(&self) -> bool {
        self.node.outline.end == End::Declared
    }

    pub(crate) fn requirements(&self) -> &Requirements {
        &self.node.outline.requirements
    }

    /// Adds to what this pipeline needs from its gateway.
    pub(crate) fn requiring(self, requirements: &Requirements) -> Self {
        let mut outline = self.outline();
        outline.requirements.merge(requirements);
        self.with_outline(outline)
    }

    /// Records that this pipeline cannot serve until `lists` have arrived.
    pub(crate) fn awaiting(self, lists: &AwaitedLists) -> Self {
        let mut outline = self.outline();
        outline.requirements.awaited_lists.merge(lists);
        self.with_outline(outline)
    }

    /// Declares this pipeline the end of a stack, which runs what a call has [deferred].
    pub(crate) fn into_end(self) -> Self {
        Self::from_parts(End::Declared.into(), StackEnd(self))
    }

    /// Boxes a service for one request. The first call goes to the instance that was polled for
    /// readiness.
    pub(crate) fn from_polled<S: CompatibleService>(service: &mut S, recipient: Recipient) -> Self {
        let any: &dyn Any = service;
        if let Some(pipeline) = any.downcast_ref::<Self>() {
            return pipeline.clone();
        }
        let polled = Mutex::new(foreign::take_polled(service));
        Self::innermost(foreign::ReadyService(polled, recipient), recipient)
    }

    /// Creates a pipeline from an `Answer`, which already returns a boxed future.
    pub fn of(answer: impl Answer) -> Self {
        Self::from_parts(Outline::default(), answer)
    }

    /// Wraps the router of a gateway.
    // Used by `dgate-gateway` and `dgate-snapshot`.
    #[doc(hidden)]
    pub fn from_router(router: impl Answer) -> Self {
        Self::from_parts(End::Router.into(), router)
    }

    pub(crate) fn from_parts<A: Answer>(outline: Outline, answer: A) -> Self {
        let node: Arc<Node<A>> = Arc::new(Node { outline, answer });
        Self { node }
    }

    /// Identifies this pipeline and its clones.
    pub(crate) fn entry(&self) -> recovery::Entry {
        Arc::as_ptr(&self.node).addr()
    }

    pub(crate) fn outline(&self) -> Outline {
        self.node.outline.clone()
    }

    pub(crate) fn with_outline(mut self, outline: Outline) -> Self {
        if let Some(node) = Arc::get_mut(&mut self.node) {
            node.outline = outline;
            return self;
        }
        if self.node.outline == outline {
            return self;
        }
        Self::from_parts(outline, Alias(self))
    }

    /// Creates a pipeline from an async function that takes the exchange and returns a response.
    pub fn handler<F, Fut>(handler: F) -> Self
    where
        F: Fn(Exchange) -> Fut + Send + Sync + 'static, // For captured values, use `handler_with_state`.
        Fut: Future + Send + 'static,
        Fut::Output: IntoResponse,
    {
        struct Handler<F>(F);
        impl<F, Fut> Answer for Handler<F>
        where
            F: Fn(Exchange) -> Fut + Send + Sync + 'static,
            Fut: Future + Send + 'static,
            Fut::Output: IntoResponse,
        {
            fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
                let future = (self.0)(Exchange::ensure(&mut req));
                Box::pin(async move { Ok(future.await.into_response()) })
            }
        }
        Self::of(Handler(handler)).into_end()
    }

    /// Like [`Self::handler`], but passes a clone of `state` as the first argument.
    pub fn handler_with_state<S, F, Fut>(state: S, handler: F) -> Self
    where
        S: Clone + Send + Sync + 'static,
        F: Fn(S, Exchange) -> Fut + Send + Sync + 'static,
        Fut: Future + Send + 'static,
        Fut::Output: IntoResponse,
    {
        Self::handler(move |ctx| handler(state.clone(), ctx))
    }

    /// Creates a pipeline builder. The first layer added is the outermost.
    pub fn builder() -> PipelineBuilder {
        PipelineBuilder { layers: Vec::new() }
    }

    /// Adds a layer around this pipeline.
    pub fn layer<L>(self, layer: L) -> Self
    where
        L: Layer<Pipeline>,
        L::Service: CompatibleService,
    {
        let mut outline = self.outline();
        let already_boxed = [TypeId::of::<Self>(), TypeId::of::<HookService>()];
        if already_boxed.contains(&TypeId::of::<L::Service>()) {
            let stack = Self::new(layer.layer(self));
            outline = stack.outline().around(outline);
            return stack.with_outline(outline);
        }
        let state = Arc::<recovery::LayerState>::default();
        let inner = recovery::AfterLayer {
            inner: self,
            state: state.clone(),
        };
        let service = layer.layer(Self::from_parts(outline.clone(), inner));
        // One layer, such as a `ServiceBuilder`, may consist of several.
        let requirements = clones::observe(&service).unwrap_or_default();
        outline.requirements.merge(&requirements);
        let mut recipient = compat::recipient::<L::Service>();
        if recipient != Recipient::Native {
            recipient = Recipient::Middleware;
        }
        let layer = foreign::Layered(service, recipient);
        if recipient == Recipient::Native {
            return Self::from_parts(outline, layer);
        }
        Self::from_parts(outline, recovery::BeforeLayer { layer, state })
    }

    /// Handles a request. Like [`Service::call`], but does not require `&mut` access, and continues
    /// the request's call instead of starting a [new one](Exchange::new_call).
    pub fn answer(&self, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.node.answer.answer(req)
    }

    /// Handles a request whose exchange is passed separately instead of in the request's
    /// extensions.
    #[doc(alias = "call_with_exchange")]
    pub fn answer_in(&self, ctx: Exchange, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.node.answer.answer_in(ctx, req)
    }
}

impl<B> Service<http::Request<B>> for Pipeline
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    type Response = Response;
    type Error = BoxError;
    type Future = BoxFuture<Result<Response, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, req: http::Request<B>) -> Self::Future {
        let mut req = req.map(boxed);
        recovery::start_call(&mut req, self.entry());
        self.answer(req)
    }
}

impl std::fmt::Debug for Pipeline {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Pipeline")
    }
}

/// Calls a service after it has reported readiness, as tower requires.
pub(crate) async fn call_when_ready<S: CompatibleService>(
    service: &mut S,
    req: Request,
) -> Result<Response, BoxError> {
    std::future::poll_fn(|cx| service.poll_ready(cx).map_err(Into::into)).await?;
    match service.call(req).await {
        Ok(response) => Ok(response.into_response()),
        Err(error) => Err(error.into()),
    }
}

/// Collects layers, outermost first. [`PipelineBuilder::service`] completes the stack.
#[must_use = "a builder does nothing until `.service(…)`"]
pub struct PipelineBuilder {
    layers: Vec<PipelineLayer>,
}

impl PipelineBuilder {
    /// Adds a layer inside all previously added layers.
    pub fn layer<L>(mut self, layer: L) -> Self
    where
        L: Layer<Pipeline> + Send + Sync + 'static,
        L::Service: CompatibleService,
    {
        self.layers.push(PipelineLayer::new(layer));
        self
    }

    /// Completes the stack with the innermost service.
    pub fn service<S: CompatibleService>(self, service: S) -> Pipeline {
        self.layers
            .iter()
            .rev()
            .fold(Pipeline::new(service), |inner, layer| layer.layer(inner))
    }
}

/// A type-erased layer over pipelines. Plugins return it, and the route compiler stacks it.
#[derive(Clone)]
pub struct PipelineLayer(Arc<dyn Fn(Pipeline) -> Pipeline + Send + Sync>);

impl PipelineLayer {
    /// Erases the type of a layer.
    pub fn new<L>(layer: L) -> Self
    where
        L: Layer<Pipeline> + Send + Sync + 'static,
        L::Service: CompatibleService,
    {
        Self(Arc::new(move |inner: Pipeline| inner.layer(&layer)))
    }
}

impl Layer<Pipeline> for PipelineLayer {
    type Service = Pipeline;
    fn layer(&self, inner: Pipeline) -> Pipeline {
        (self.0)(inner)
    }
}

impl std::fmt::Debug for PipelineLayer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PipelineLayer")
    }
}
