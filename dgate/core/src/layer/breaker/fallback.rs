//! Serves a fixed response, or forwards to another service, while a circuit is open.

use super::config::FallbackConfig;
use crate::body::{Body, BoxError, Request, RequestBody, Response, ReusableBody};
use crate::cause::ResponseCause;
use crate::error::{Error, ErrorKind};
use crate::exchange::{CallLog, CallRecord, Fallbacks};
use crate::grpc::SubstituteResponse;
use crate::pipeline::Pipeline;
use crate::pipeline::step::{Call, Step};
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderValue, StatusCode, header};
use tower_layer::Layer;

#[derive(Clone)]
pub(crate) enum FallbackLayer {
    Fixed {
        status: StatusCode,
        content_type: &'static str,
        body: Bytes,
    },
    Service(Pipeline),
}

impl FallbackLayer {
    /// Builds the fixed response, or returns `None` if `config` names a fallback service.
    pub(crate) fn fixed(config: &FallbackConfig) -> Option<Self> {
        if config.service.is_some() {
            return None;
        }
        let body = config.body.clone().unwrap_or_default();
        let is_json = serde_json::from_str::<serde_json::Value>(&body)
            .is_ok_and(|value| value.is_object() || value.is_array());
        let status = config
            .status
            .and_then(|status| StatusCode::from_u16(status).ok());
        Some(Self::Fixed {
            status: status.unwrap_or(StatusCode::SERVICE_UNAVAILABLE),
            content_type: if is_json {
                "application/json"
            } else {
                "text/plain; charset=utf-8"
            },
            body: body.into(),
        })
    }
}

impl<S> Layer<S> for FallbackLayer {
    type Service = Fallback<S>;
    fn layer(&self, inner: S) -> Fallback<S> {
        Fallback {
            inner,
            layer: self.clone(),
        }
    }
}

pub(crate) struct Fallback<S> {
    inner: S,
    layer: FallbackLayer,
}

impl<X: Send, S: Step<X>> Step<X> for Fallback<S> {
    async fn run(&self, call: &mut Call, state: &mut X) -> Result<Response, BoxError> {
        let copy = matches!(self.layer, FallbackLayer::Service(_)).then(|| RequestCopy::new(call));
        let error = match self.inner.run(call, state).await {
            Err(error) if is_circuit_open(&error) => error,
            result => return result,
        };
        match &self.layer {
            FallbackLayer::Fixed {
                status,
                content_type,
                body,
            } => {
                let mut response = Response::new(Body::from(body.clone()));
                *response.status_mut() = *status;
                if !body.is_empty() {
                    response
                        .headers_mut()
                        .insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
                }
                response.extensions_mut().insert(SubstituteResponse);
                let setting = "`circuit_breaker.fallback` of the service";
                let cause = ResponseCause::new(setting, "the circuit is open");
                response.extensions_mut().insert(cause);
                // A handler that returns this status has only passed the response on.
                CallLog::update(&call.ctx, |log| log.record.status = Some(*status));
                CallRecord::attach_own(&call.ctx, response.extensions_mut());
                Fallbacks::count(&call.ctx, |counts| counts.fixed += 1);
                Ok(response)
            }
            FallbackLayer::Service(other) => {
                Fallbacks::count(&call.ctx, |counts| counts.service += 1);
                // Dropping the unread body returns it to `copy`.
                call.body = RequestBody::Consumed;
                let future = match copy.and_then(|copy| copy.into_request()) {
                    Some(mut req) => {
                        let ctx = call.ctx.new_call(&mut req);
                        // The selection was made for the service whose circuit is open.
                        ctx.clear_upstream_selection();
                        other.answer_in(ctx, req)
                    }
                    None => return Err(error),
                };
                future.await
            }
        }
    }
}

fn is_circuit_open(error: &BoxError) -> bool {
    let error = error.downcast_ref::<Error>();
    error.is_some_and(|e| e.kind() == ErrorKind::CircuitOpen)
}

/// A copy of the request head for the fallback service, with a handle to recover the body if it
/// remains unread.
struct RequestCopy {
    head: Parts,
    body: Option<ReusableBody>,
}

impl RequestCopy {
    fn new(call: &mut Call) -> Box<Self> {
        let has_body = !matches!(call.body, RequestBody::Empty);
        let body = has_body.then(|| ReusableBody::new(call.body.take()));
        if let Some(lender) = &body {
            call.body = RequestBody::new(lender.lend());
        }
        Box::new(Self {
            head: call.head.clone(),
            body,
        })
    }

    /// Rebuilds the request, or returns `None` if the body was already read.
    fn into_request(self) -> Option<Request> {
        let body = match &self.body {
            None => Body::empty(),
            Some(lender) if lender.is_replayable() => lender.lend(),
            Some(_) => return None,
        };
        Some(Request::from_parts(self.head, body))
    }
}
