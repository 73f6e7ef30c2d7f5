//! Turns errors into responses. No other module does this.
//!
//! The response is a problem document (RFC 9457) with `type` (`urn:dgate:error:<code>`), `title`,
//! `status`, `detail`, `code` and `request_id`. It contains no causes or addresses, except with
//! [`problem_exposed`]. The client of a gRPC call gets a `grpc-status` instead.

pub(crate) mod early;
mod ending;
pub(crate) mod grpc;
mod on_response;

pub use crate::cause::ResponseCause;
pub(crate) use early::{
    adopt_response, describe_error, mark_handled, restore_error, result_to_response, take_error,
};
pub use early::{
    error_to_response, expose_module_errors, is_converted_error, is_for_error, is_relayed_error,
    on_error_handler_response,
};
pub(crate) use ending::write_responder;
pub use ending::{CallOutcome, EndedBy, mark_plugin_reply};
pub use on_response::OnResponseLayer;

use crate::body::{Body, BoxError, Request, Response};
use crate::error::{Error, ErrorKind};
use crate::exchange::Exchange;
use crate::pipeline::{CompatibleService, Pipeline};
use axum_core::extract::FromRequestParts;
use axum_core::response::IntoResponse;
use bytes::Bytes;
use http::{HeaderValue, StatusCode, header};
use std::convert::Infallible;
use std::task::{Context, Poll};
use tower_layer::Layer;
use tower_service::Service;

/// The media type of problem documents.
pub const PROBLEM_JSON: HeaderValue = HeaderValue::from_static("application/problem+json");

const HTML: HeaderValue = HeaderValue::from_static("text/html; charset=utf-8");

/// Serializes an RFC 9457 problem document as JSON. An empty `request_id` is omitted.
pub fn problem_json(
    status: StatusCode,
    code: &str,
    title: &str,
    detail: &str,
    request_id: &str,
) -> Bytes {
    problem_document(status, code, title, detail, request_id)
        .to_string()
        .into()
}

fn problem_document(
    status: StatusCode,
    code: &str,
    title: &str,
    detail: &str,
    request_id: &str,
) -> serde_json::Value {
    let mut document = serde_json::json!({
        "type": format!("urn:dgate:error:{code}"),
        "title": title,
        "status": status.as_u16(),
        "detail": detail,
        "code": code,
    });
    if !request_id.is_empty() {
        document["request_id"] = request_id.into();
    }
    document
}

/// Builds the default HTTP response for an error.
pub fn problem(error: &Error, request_id: &str) -> Response {
    problem_with_detail(error, error.public_detail(), request_id)
}

/// Builds an error response that reveals the cause of module errors. Intended for development.
pub fn problem_exposed(error: &Error, request_id: &str) -> Response {
    match (error.kind(), error.error_chain()) {
        (ErrorKind::Module | ErrorKind::ModuleLimit, Some(cause)) => {
            let detail = format!("{}: {cause}", error.detail());
            problem_with_detail(error, &detail, request_id)
        }
        (ErrorKind::Module | ErrorKind::ModuleLimit, None) => {
            problem_with_detail(error, error.detail(), request_id)
        }
        _ => problem(error, request_id),
    }
}

fn problem_with_detail(error: &Error, detail: &str, request_id: &str) -> Response {
    let (content_type, text) = match error.page() {
        Some(html) => (HTML, Bytes::copy_from_slice(html.as_bytes())),
        None => {
            let title = error.kind().title();
            let mut document =
                problem_document(error.status(), error.code(), title, detail, request_id);
            if !error.errors().is_empty() {
                document["errors"] = error.errors().into();
            }
            (PROBLEM_JSON, document.to_string().into())
        }
    };
    let mut response = Response::new(Body::from(text));
    *response.status_mut() = error.status();
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, content_type);
    if let Ok(id) = HeaderValue::from_bytes(request_id.as_bytes()) {
        headers.insert("x-request-id", id);
    }
    for (name, value) in error.headers() {
        headers.append(name, value.clone());
    }
    if error.kind() == ErrorKind::BodyTooLarge {
        response.extensions_mut().insert(BodyRefused);
    }
    response
}

/// Marks a response to a request whose body is not read completely. An HTTP/1.1 connection then
/// closes after the response, and the server should announce this (RFC 9112 §9.6).
#[derive(Clone, Copy, Debug)]
pub struct BodyRefused;

/// Turns all errors of the inner service into responses. Use it as the outermost layer where errors
/// must be `Infallible`, such as in an axum router. [`crate::layer::TraceLayer`] includes it.
///
/// ```
/// use dgate_core::{Body, Error, ErrorKind, Pipeline, reply::ReplyLayer};
/// use tower::{Layer, ServiceExt, service_fn};
/// # #[tokio::main(flavor = "current_thread")] async fn main() {
/// let failing = service_fn(|_: dgate_core::Request| async {
///     Err::<dgate_core::Response, _>(Error::new(ErrorKind::Overloaded))
/// });
/// let Ok(response) = ReplyLayer.layer(Pipeline::new(failing)).oneshot(http::Request::new(Body::empty())).await;
/// assert_eq!(response.status(), 503);
/// # }
/// ```
#[derive(Clone, Copy, Debug, Default)]
pub struct ReplyLayer;

impl<S: CompatibleService> Layer<S> for ReplyLayer {
    type Service = Reply<Pipeline>;
    fn layer(&self, inner: S) -> Reply<Pipeline> {
        Reply {
            inner: Pipeline::new(inner),
        }
    }
}

/// The service created by [`ReplyLayer`].
#[derive(Clone, Debug)]
pub struct Reply<S> {
    inner: S,
}

impl<S: CompatibleService> Service<Request> for Reply<S> {
    type Response = Response;
    type Error = Infallible;
    type Future = crate::body::BoxFuture<Result<Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        // Readiness can fail, but a response cannot, so `call` waits for readiness.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut req: Request) -> Self::Future {
        let ctx = Exchange::ensure(&mut req);
        let future = Pipeline::new(self.inner.clone()).answer(req);
        Box::pin(async move {
            Ok(future.await.unwrap_or_else(|error: BoxError| {
                let error = Error::classify(error);
                tracing::debug!(exchange.id = ctx.id(), error.kind = error.code(), error.source = error.origin().as_str(), %error, trace_id = ctx.trace_id(), "responded with an error");
                problem(&error, ctx.id())
            }))
        })
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        problem(&self, "")
    }
}

/// Makes `ctx: Exchange` an argument of axum handlers and middleware. The request fails with 500 if
/// it has passed through neither a gateway nor an adapter of `dgate::for_axum`.
impl<S: Sync> FromRequestParts<S> for Exchange {
    type Rejection = Error;

    async fn from_request_parts(head: &mut http::request::Parts, _: &S) -> Result<Self, Error> {
        head.extensions.get::<Self>().cloned().ok_or_else(|| {
            let detail = "the request has no `Exchange`: mount the handler on a gateway's route, or add a `dgate::for_axum::layer`";
            Error::new(ErrorKind::Internal).with_detail(detail)
        })
    }
}
