//! Statically typed middleware for the upstream path, which is boxed only once per request.
//!
//! A tower service owns its request and its future, so a retry layer would have to copy the request
//! head and clone the inner stack for each attempt. A [`Step`] is like a service, but borrows both
//! the request and the inner stack, so a whole stack of steps compiles to one future.
//!
//! Layers such as retry and timeout are implemented once, as steps. To act as a tower service, a
//! layer wraps [`TowerStep`], which adapts the inner tower service.

use super::{CompatibleService, call_when_ready};
use crate::body::{BoxError, BoxFuture, Request, RequestBody, Response, Upload};
use crate::exchange::Exchange;
use crate::grpc::{Deadline, Variant};
use crate::target::Target;
use futures_util::future::Either;
use http::request::Parts;
use std::mem::replace;
use tower_layer::Layer;

/// A request in a typed stack. All attempts share it.
pub(crate) struct Call {
    pub(crate) ctx: Exchange,
    pub(crate) head: Parts,
    pub(crate) body: RequestBody,
    /// The progress of the body, after [`Self::track_upload`].
    pub(crate) upload: Upload,
    /// Whether an outer step needs the request head for another attempt.
    pub(crate) may_be_retried: bool,
    /// Whether the request is a gRPC call.
    pub(crate) is_grpc: bool,
    /// The length of the path prefix that is stripped before forwarding.
    pub(crate) stripped_bytes: usize,
    /// The target that replaces the load balancer's choice for the next attempt.
    pub(crate) target: Option<Box<Target>>,
}

impl Call {
    pub(crate) fn new(ctx: Exchange, req: Request) -> Self {
        let is_grpc = Variant::from_request(&req).is_some();
        let (head, body) = req.into_parts();
        Self {
            ctx,
            head,
            body: RequestBody::new(body),
            upload: Upload::default(),
            may_be_retried: false,
            is_grpc,
            stripped_bytes: 0,
            target: None,
        }
    }

    /// The number of attempts so far.
    pub(crate) fn attempts(&self) -> u32 {
        if self.may_be_retried {
            self.ctx.attempt() + 1
        } else {
            1
        }
    }

    /// Builds the request for a tower service.
    pub(crate) fn next_request(&mut self) -> Request {
        let head = if self.may_be_retried {
            self.head.clone()
        } else {
            replace(&mut self.head, http::Request::new(()).into_parts().0)
        };
        Request::from_parts(head, self.body.take())
    }

    /// The deadline of a gRPC call that has one.
    #[inline]
    pub(crate) fn deadline(&self) -> Option<Deadline> {
        if !self.is_grpc {
            return None;
        }
        self.head.extensions.get().copied()
    }

    /// Tracks upload progress, so that timeouts restart with each body chunk.
    pub(crate) fn track_upload(&mut self) {
        if let RequestBody::Once(body) = &mut self.body {
            self.upload = Upload::track(body);
        }
    }
}

/// A request extension that disables retries.
#[derive(Clone, Copy)]
pub(crate) struct SingleAttempt;

/// A service in a typed stack. `X` is the per-request state of the inner steps.
pub(crate) trait Step<X>: Send + Sync {
    fn run(
        &self,
        call: &mut Call,
        state: &mut X,
    ) -> impl Future<Output = Result<Response, BoxError>> + Send;
}

/// Adds layers around a step.
pub(crate) trait StepWrapper: Sized {
    /// Wraps this step in `layer`.
    fn inside<L: Layer<Self>>(self, layer: L) -> L::Service {
        layer.layer(self)
    }

    /// Leaves the layer out if it is `None`.
    fn inside_if<L: Layer<Self>>(self, layer: Option<L>) -> Optional<L::Service, Self> {
        match layer {
            Some(layer) => Optional::With(layer.layer(self)),
            None => Optional::Without(self),
        }
    }
}

impl<S> StepWrapper for S {}

/// A stack with or without its outermost layer.
pub(crate) enum Optional<A, B> {
    With(A),
    Without(B),
}

impl<X: Send, A: Step<X>, B: Step<X>> Step<X> for Optional<A, B> {
    // Not an `async fn`, which would copy the response again for each optional layer.
    #[inline(always)]
    fn run(
        &self,
        call: &mut Call,
        state: &mut X,
    ) -> impl Future<Output = Result<Response, BoxError>> + Send {
        match self {
            Self::With(stack) => Either::Left(stack.run(call, state)),
            Self::Without(stack) => Either::Right(stack.run(call, state)),
        }
    }
}

/// The step that calls a tower service. The service is its state.
pub(crate) struct TowerStep;

impl<S: CompatibleService> Step<S> for TowerStep {
    async fn run(&self, call: &mut Call, service: &mut S) -> Result<Response, BoxError> {
        call_when_ready(service, call.next_request()).await
    }
}

/// Runs steps around a tower service. It calls the instance that was polled for readiness, as tower
/// requires.
pub(crate) fn serve<S: CompatibleService>(
    steps: impl Step<S> + 'static,
    inner: &mut S,
    mut call: Call,
) -> BoxFuture<Result<Response, BoxError>> {
    let clone = inner.clone();
    let mut polled = replace(inner, clone);
    Box::pin(async move { steps.run(&mut call, &mut polled).await })
}

/// Creates a call without attaching an exchange to the request, for layers that do not need one.
pub(crate) fn call_from_request(req: Request) -> Call {
    let ctx = Exchange::of(&req).cloned();
    Call::new(
        ctx.unwrap_or_else(|| Exchange::new(Default::default())),
        req,
    )
}
