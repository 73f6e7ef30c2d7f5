//! Runs the application's layers on each attempt, after the endpoint is selected and the forwarding
//! rules are applied.
//!
//! All routes of an upstream share one stack of these layers, and thus the layers' state. The
//! endpoint and the route's settings are passed to the innermost service through the request
//! extensions.

use super::client::{
    OutgoingRequest, StageCell, StageReportGuard, Stream, UpstreamReply, is_endpoint_fault,
};
use super::dispatch::{AttemptParts, Dispatch, prepared_request};
use super::endpoint::{Attempt, Endpoint};
use crate::body::{BoxError, BoxFuture, Request, RequestBody, Response, Upload};
use crate::error::{Error, ErrorKind};
use crate::exchange::{Exchange, InAttempt};
use crate::pipeline::step::{Call, Step};
use crate::pipeline::{Answer, Pipeline, PipelineLayer};
use crate::reply::take_error;
use crate::timeline::{SpanGuard, live};
use bytes::Bytes;
use http::StatusCode;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tokio::time::Instant;
use tower_layer::Layer;

/// The layers added with `UpstreamBuilder::layer`, stacked around `SendRequest`.
#[derive(Clone)]
pub(super) struct CustomLayers(Pipeline);

impl CustomLayers {
    /// Stacks layers, outermost first. `None` without layers.
    pub(super) fn new(layers: &[PipelineLayer]) -> Option<Self> {
        if layers.is_empty() {
            return None;
        }
        let mut stack = Pipeline::of(SendRequest);
        for layer in layers.iter().rev() {
            stack = layer.layer(stack);
        }
        Some(Self(stack))
    }
}

impl Layer<Dispatch> for CustomLayers {
    type Service = Custom;
    fn layer(&self, inner: Dispatch) -> Custom {
        Custom {
            layers: self.0.clone(),
            inner: Arc::new(inner),
        }
    }
}

/// Sends each attempt through the application's layers.
pub(super) struct Custom {
    layers: Pipeline,
    inner: Arc<Dispatch>,
}

/// The attempt state shared between `Custom`, outside the application's layers, and `SendRequest`,
/// inside them.
struct SharedAttempt {
    inner: Arc<Dispatch>,
    ctx: Exchange,
    upload: Upload,
    endpoint: Arc<Endpoint>,
    has_alternatives: bool,
    /// Whether the endpoint may have received the request.
    was_sent: AtomicBool,
    stage: StageCell,
    step: Option<live::Step>,
    /// A copy of the last connection error, because a layer may discard the original.
    connect_error: Mutex<Option<Error>>,
    /// The connection of a 101 response.
    switched: Mutex<Option<(Stream, Bytes)>>,
}

impl Step<Attempt> for Custom {
    async fn run(&self, call: &mut Call, attempt: &mut Attempt) -> Result<Response, BoxError> {
        let shared = Arc::new(SharedAttempt {
            inner: self.inner.clone(),
            ctx: call.ctx.clone(),
            upload: call.upload.clone(),
            endpoint: attempt.endpoint.clone(),
            has_alternatives: attempt.has_alternatives,
            stage: StageCell::default(),
            step: attempt
                .span_guard
                .as_ref()
                .and_then(SpanGuard::step)
                .cloned(),
            switched: Mutex::new(None),
            was_sent: AtomicBool::new(false),
            connect_error: Mutex::new(None),
        });
        if let Some(retry) = &self.inner.retry {
            // Buffer the body for retries, because a signing layer consumes it even if connecting
            // then fails.
            call.body.buffer_lent_body(retry.max_body());
        }
        let future = {
            let request = prepared_request(&mut attempt.request)?;
            request.join_cookies();
            let mut req = request.to_request(&attempt.endpoint.peer.target, call.body.take())?;
            *req.extensions_mut() = call.head.extensions.clone();
            req.extensions_mut().insert(shared.clone());
            req.extensions_mut().insert(InAttempt);
            self.layers.answer_in(call.ctx.clone(), req)
        };
        let guard = StageReportGuard {
            from: || shared.stage.get(),
            to: &attempt.stage,
        };
        let result = future.await;
        if let Some(retry) = &self.inner.retry
            && !retry.retries_method(&call.head.method)
            && shared.was_sent.load(Relaxed)
        {
            // The endpoint may have received this non-retryable request. Discard the body to
            // prevent a retry, even if a layer later reports a connection error, which is normally
            // safe to retry.
            call.body = RequestBody::Consumed;
        }
        let response = result?;
        drop(guard);
        // The load balancer needs the error, even if a layer has turned it into a response.
        if let Some(error) = take_error(&response).or_else(|| shared.connect_error.lock().take()) {
            attempt.error_response = Some(Box::new(response));
            return Err(error.into());
        }
        let switched = shared.switched.lock().take();
        if let Some(connection) = switched
            && response.status() == StatusCode::SWITCHING_PROTOCOLS
        {
            return Ok(attempt.receive(UpstreamReply::Switched(response, connection)));
        }
        Ok(response)
    }
}

/// The innermost service, which sends the request as modified by the application's layers.
struct SendRequest;

impl Answer for SendRequest {
    fn answer(&self, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        Box::pin(async move { Ok(send(req).await?) })
    }
}

async fn send(req: Request) -> Result<Response, Error> {
    let (mut head, body) = req.into_parts();
    let Some(shared) = head.extensions.remove::<Arc<SharedAttempt>>() else {
        let cause =
            "an upstream layer dropped the request's extensions: pass them on to the inner service";
        return Err(Error::new(ErrorKind::Internal).with_cause(cause));
    };
    let mut request = OutgoingRequest::from_head(head, &shared.endpoint.host);
    if let Some(step) = &shared.step {
        request.record_in_trace(step);
    }
    let sender = shared.inner.sender(
        &request.method,
        AttemptParts {
            ctx: &shared.ctx,
            upload: &shared.upload,
            endpoint: &shared.endpoint,
            has_alternatives: shared.has_alternatives,
            begun: Instant::now(),
            stage: &shared.stage,
        },
    );
    // A layer may have replaced the body, so resending needs a separate replay buffer.
    let send_result = sender.send(&mut request, &mut RequestBody::new(body)).await;
    if !send_result.as_ref().is_err_and(Error::unsent) {
        shared.was_sent.store(true, Relaxed);
    }
    *shared.connect_error.lock() = match &send_result {
        Err(error) if error.unsent() && is_endpoint_fault(error) => {
            Some(Error::new(error.kind()).with_cause(error.error_chain().unwrap_or_default()))
        }
        _ => None,
    };
    match send_result? {
        UpstreamReply::Response(response, _) => Ok(response),
        UpstreamReply::Switched(response, connection) => {
            *shared.switched.lock() = Some(connection);
            Ok(response)
        }
    }
}
