//! Distinguishes client failures from upstream failures in gRPC calls.
//!
//! A call streams in both directions concurrently. If the request body fails, for example by
//! exceeding `max_body`, the gateway resets the stream. That must not look like an upstream
//! failure, because clients retry such calls.

use crate::body::{Body, BoxError, BoxFuture, Request, Response, observe};
use crate::error::{Error, ErrorKind};
use crate::exchange::Exchange;
use crate::grpc::{FromService, SubstituteResponse, Variant};
use crate::pipeline::Answer;
use http_body::Body as _;
use http_body_util::BodyExt;
use std::sync::{Arc, OnceLock};
use std::task::Poll;

/// Wraps a service's stack to attribute gRPC errors. Other requests pass through without an
/// allocation.
pub(super) struct GrpcErrorAttribution<S>(pub(super) S);

impl<S: Answer> Answer for GrpcErrorAttribution<S> {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        if Variant::of_call(&req).is_none() {
            return self.0.answer_in(ctx, req);
        }
        let upload_error = watch_upload(req.body_mut());
        Box::pin(attribute_errors(self.0.answer_in(ctx, req), upload_error))
    }
}

/// Receives the kind and message of a request body error.
type UploadErrorSlot = Arc<OnceLock<(ErrorKind, String)>>;

fn watch_upload(body: &mut Body) -> UploadErrorSlot {
    let upload_error = UploadErrorSlot::default();
    if !body.is_end_stream() {
        let upload_error = upload_error.clone();
        observe(body, move |polled, _| {
            if let Poll::Ready(Some(Err(error))) = polled
                && let Some(kind) = ErrorKind::of(error)
            {
                let _ = upload_error.set((kind, error.to_string()));
            }
        });
    }
    upload_error
}

async fn attribute_errors(
    future: BoxFuture<Result<Response, BoxError>>,
    upload_error: UploadErrorSlot,
) -> Result<Response, BoxError> {
    let mut response = future.await?;
    let is_error = response.status().as_u16() >= 400;
    if is_error && response.extensions().get::<SubstituteResponse>().is_none() {
        // Mark the error status as the upstream's own, since it is not a gateway fallback
        // (`SubstituteResponse`).
        response.extensions_mut().insert(FromService);
    }
    // The request body holds the only other reference to the slot, and is dropped when the upload
    // ends. If it is gone and left no error, the upload can no longer fail.
    let is_complete = Arc::strong_count(&upload_error) == 1 && upload_error.get().is_none();
    if is_complete || response.body().is_end_stream() {
        return Ok(response);
    }
    let prefer_upload_error = move |error: axum_core::Error| match upload_error.get() {
        Some((kind, cause)) => Error::new(*kind).with_cause(cause.clone()).into(),
        None => error.into_inner(),
    };
    Ok(response.map(|body| Body::new(body.map_err(prefer_upload_error))))
}
