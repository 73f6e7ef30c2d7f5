//! Turns a closure into a layer. The compiler uses this to inspect or modify requests directly
//! before and after a plugin.

use dgate_core::pipeline::Answer;
use dgate_core::{BoxError, BoxFuture, Exchange, Pipeline, PipelineLayer, Request, Response};
use std::sync::Arc;

/// Returns a layer that calls `change` on each request before forwarding it.
pub(super) fn on_request(
    change: impl Fn(&Exchange, &mut Request) + Send + Sync + 'static,
) -> PipelineLayer {
    struct OnRequest<F> {
        change: Arc<F>,
        inner: Pipeline,
    }
    impl<F: Fn(&Exchange, &mut Request) + Send + Sync + 'static> Answer for OnRequest<F> {
        fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
            self.answer_in(Exchange::ensure(&mut req), req)
        }

        fn answer_in(
            &self,
            ctx: Exchange,
            mut req: Request,
        ) -> BoxFuture<Result<Response, BoxError>> {
            (self.change)(&ctx, &mut req);
            self.inner.answer_in(ctx, req)
        }
    }
    let change = Arc::new(change);
    PipelineLayer::new(tower_layer::layer_fn(move |inner| {
        let change = change.clone();
        Pipeline::of(OnRequest { change, inner })
    }))
}
