//! Detects failed gRPC calls for rollout statistics. A gRPC response has HTTP status 200 even on
//! failure, and carries `grpc-status` in its headers or trailers.

use dgate_core::grpc::is_grpc;
use dgate_core::{Body, Response};
use dgate_model::rollout_stats::{Fault, Status};
use http::HeaderMap;
use http_body::Body as _;
use http_body_util::BodyExt;

/// Returns the status and fault class if the headers or trailers report a failure.
pub(super) fn failure(headers: &HeaderMap) -> Option<(Status, Fault)> {
    Fault::from_grpc_status(headers).map(|(code, fault)| (Status::Grpc(code), fault))
}

/// Returns whether this is a gRPC response whose trailers have not arrived yet.
pub(super) fn is_pending(response: &Response) -> bool {
    is_grpc(response.headers()) && !response.body().is_end_stream()
}

/// Calls `failed` if the trailers report a failure.
pub(super) fn watch_trailers(
    response: &mut Response,
    failed: impl Fn(Status, Fault) + Send + 'static,
) {
    let body = std::mem::take(response.body_mut());
    *response.body_mut() = Body::new(body.inspect_frame(move |frame| {
        if let Some((status, fault)) = frame.trailers_ref().and_then(failure) {
            failed(status, fault);
        }
    }));
}
