//! An adapter for layers whose inner service must not fail, such as `axum::middleware::from_fn`.
//!
//! The adapted layer is placed between two services. The inner one, `InfalliblePipeline`, converts
//! errors to responses that carry the original error. The outer one, `AxumService`, converts the
//! layer's output back to DGate's response and error types.

use crate::body::{BoxError, BoxFuture, Request, Response};
use crate::error::{Error, catch_panic, panic_to_error};
use crate::exchange::{Client, Exchange};
use crate::pipeline::compat::recovery;
use crate::pipeline::foreign::{self, BodyOverflow, Recipient};
use crate::pipeline::{CompatibleService, Pipeline};
use crate::reply::result_to_response;
use axum_core::response::IntoResponse;
use std::convert::Infallible;
use std::task::{Context, Poll};
use tower_layer::Layer;
use tower_service::Service;

/// Adapts a layer whose inner service must have `Error = Infallible`. To use a DGate layer in an
/// axum router instead, see `dgate::for_axum`.
///
/// The adapted layer sees inner errors as the responses that the client would receive, and any
/// headers it adds are preserved. This also helps with layers that ignore errors, such as
/// tower-http's CORS. Outer DGate error handlers, retries and circuit breakers still receive the
/// typed error.
///
/// ```
/// use dgate_core::{Body, Error, ErrorKind, Pipeline, Request, Response};
/// use tower::{ServiceExt, service_fn, util::MapResponseLayer};
/// # #[tokio::main(flavor = "current_thread")] async fn main() {
/// let failing = service_fn(|_: Request| async { Err::<Response, _>(Error::new(ErrorKind::Overloaded)) });
/// let stack = Pipeline::builder()
///     .layer(dgate_core::layer::axum(MapResponseLayer::new(|res: Response| res)))
///     .service(failing);
/// let response = stack.oneshot(Request::new(Body::empty())).await.unwrap();
/// assert_eq!(response.status(), 503);
/// # }
/// ```
pub fn axum<L>(layer: L) -> AxumLayer<L> {
    AxumLayer(layer)
}

/// The layer returned by [`axum()`].
#[derive(Clone, Copy, Debug)]
pub struct AxumLayer<L>(L);

impl<L, S: CompatibleService> Layer<S> for AxumLayer<L>
where
    L: Layer<InfalliblePipeline>,
{
    type Service = AxumService<L::Service>;
    fn layer(&self, inner: S) -> Self::Service {
        AxumService(self.0.layer(InfalliblePipeline(Pipeline::new(inner))))
    }
}

/// A pipeline that turns its errors and panics into responses.
#[derive(Clone, Debug)]
pub struct InfalliblePipeline(Pipeline);

impl Service<Request> for InfalliblePipeline {
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<Result<Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut req: Request) -> Self::Future {
        recovery::start_call(&mut req, self.0.entry());
        let ctx = Exchange::of(&req).cloned();
        let ctx = ctx.unwrap_or_else(|| Exchange::new(Client::default()));
        let future = catch_panic(|| self.0.answer(req));
        Box::pin(async move {
            let result = panic_to_error(async { future?.await.map_err(Error::classify) }).await;
            Ok(result_to_response(&ctx, result.map_err(BoxError::from)))
        })
    }
}

/// The service created by [`AxumLayer`].
#[derive(Clone, Debug)]
pub struct AxumService<S>(S);

impl<S: CompatibleService> Service<Request> for AxumService<S> {
    type Response = Response;
    type Error = BoxError;
    type Future = BoxFuture<Result<Response, BoxError>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.0.poll_ready(cx).map_err(Into::into)
    }

    fn call(&mut self, mut req: Request) -> Self::Future {
        foreign::prepare(&mut req, Recipient::AxumMiddleware);
        let overflow = BodyOverflow::watch(&mut req);
        let future = self.0.call(req);
        Box::pin(async move {
            let response = future.await.map_err(Into::<BoxError>::into)?;
            overflow.check(response.into_response())
        })
    }
}
