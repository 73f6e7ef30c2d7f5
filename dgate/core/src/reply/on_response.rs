//! A layer for plugins that also modify error responses.

use super::early::result_to_response;
use crate::body::{BoxError, BoxFuture, Request, Response};
use crate::exchange::Exchange;
use crate::pipeline::{Answer, Pipeline};
use std::sync::Arc;
use tower_layer::Layer;

/// Turns errors into responses, and lets a function change each response.
pub struct OnResponseLayer<F>(Arc<F>);

impl<F> OnResponseLayer<F> {
    /// Creates the layer. `prepare` inspects each request and returns the function to apply to its
    /// response.
    pub fn new(prepare: F) -> Self {
        Self(Arc::new(prepare))
    }
}

impl<F, C, Fut> Layer<Pipeline> for OnResponseLayer<F>
where
    F: Fn(&Exchange, &Request) -> C + Send + Sync + 'static,
    C: FnOnce(Exchange, Response) -> Fut + Send + 'static,
    Fut: Future<Output = Result<Response, BoxError>> + Send,
{
    type Service = Pipeline;
    fn layer(&self, inner: Pipeline) -> Pipeline {
        Pipeline::of(OnResponse {
            prepare: self.0.clone(),
            inner,
        })
    }
}

struct OnResponse<F> {
    prepare: Arc<F>,
    inner: Pipeline,
}

impl<F, C, Fut> Answer for OnResponse<F>
where
    F: Fn(&Exchange, &Request) -> C + Send + Sync + 'static,
    C: FnOnce(Exchange, Response) -> Fut + Send + 'static,
    Fut: Future<Output = Result<Response, BoxError>> + Send,
{
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        let change = (self.prepare)(&ctx, &req);
        let future = self.inner.answer_in(ctx.clone(), req);
        Box::pin(async move {
            let response = result_to_response(&ctx, future.await);
            change(ctx, response).await
        })
    }
}
