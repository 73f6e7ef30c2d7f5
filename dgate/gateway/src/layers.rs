//! Puts the layers of a program around the router. Each of them sees errors and panics from further in as responses.

use super::{Edge, ingress};
use dgate_core::error::catch_panic;
use dgate_core::pipeline::Answer;
use dgate_core::reply::respond_early;
use dgate_core::{BoxError, BoxFuture, Exchange, Pipeline, PipelineLayer, Request, Response};
use std::future::{poll_fn, ready};
use std::sync::Arc;
use std::task::Poll;
use tower_layer::Layer;

/// Stacks the layers, outermost first. `None` without layers.
pub(super) fn stack(edge: &Arc<Edge>, layers: &[PipelineLayer]) -> Option<Pipeline> {
    let around = |inner: Pipeline, layer: &PipelineLayer| {
        let edge = edge.clone();
        layer.layer(Pipeline::of(Responding { inner, edge }))
    };
    let router = Pipeline::of(RouteAll(edge.clone()));
    (!layers.is_empty()).then(|| layers.iter().rev().fold(router, around))
}

/// Turns errors and panics into responses.
struct Responding {
    inner: Pipeline,
    edge: Arc<Edge>,
}

impl Answer for Responding {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        let ctx = Exchange::ensure(&mut req);
        let exposed = self.edge.settings.load().expose_module_errors;
        let mut work: BoxFuture<Result<Response, BoxError>> =
            match catch_panic(|| self.inner.answer(req)) {
                Ok(work) => work,
                Err(panic) => Box::pin(ready(Err(panic.into()))),
            };
        Box::pin(poll_fn(move |cx| {
            catch_panic(|| work.as_mut().poll(cx))
                .unwrap_or_else(|panic| Poll::Ready(Err(panic.into())))
                .map(
                    |result| Ok(result.unwrap_or_else(|error| respond_early(&ctx, error, exposed))),
                )
        }))
    }
}

/// The router as the innermost service of the program's own layers.
struct RouteAll(Arc<Edge>);

impl Answer for RouteAll {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        let ctx = Exchange::ensure(&mut req);
        let max_body = self.0.settings.load().max_body;
        let host = ingress::host_of(&req);
        match self.0.routed(&ctx, &mut req, host.as_ref(), max_body) {
            Ok(pipeline) => pipeline.answer(req),
            Err(error) => Box::pin(ready(Err(error.into()))),
        }
    }
}
