//! Marks the error responses to gRPC calls that come from the service itself, so that `reply::grpc`
//! can distinguish them from the gateway's own.

use crate::body::{BoxError, BoxFuture, Request, Response};
use crate::exchange::Exchange;
use crate::grpc::{FromService, SubstituteResponse, Variant};
use crate::pipeline::Answer;

/// Wraps a service's stack to attribute gRPC errors. Other requests pass through without an
/// allocation.
pub(super) struct GrpcErrorAttribution<S>(pub(super) S);

impl<S: Answer> Answer for GrpcErrorAttribution<S> {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        if Variant::from_request(&req).is_none() {
            return self.0.answer_in(ctx, req);
        }
        Box::pin(attribute_errors(self.0.answer_in(ctx, req)))
    }
}

async fn attribute_errors(
    future: BoxFuture<Result<Response, BoxError>>,
) -> Result<Response, BoxError> {
    let mut response = future.await?;
    let is_error = response.status().as_u16() >= 400;
    if is_error && response.extensions().get::<SubstituteResponse>().is_none() {
        // Mark the error status as the upstream's own, since it is not a gateway fallback
        // (`SubstituteResponse`).
        response.extensions_mut().insert(FromService);
    }
    Ok(response)
}
