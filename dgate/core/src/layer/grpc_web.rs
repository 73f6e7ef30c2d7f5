//! Translates gRPC-Web, which browsers can send, to gRPC and back.
//!
//! The messages are the same in both protocols. gRPC-Web uses different media types, sends the
//! trailers as the last frame of the body, and encodes the body in base64 if its type ends in
//! `-text`.

use crate::body::{Body, BoxError, BoxFuture, Request, Response};
use crate::error::{Error, ErrorKind};
use crate::exchange::Exchange;
use crate::grpc::{self, Decoder, Encoder, MessageFramer, Variant};
use crate::pipeline::{Answer, CompatibleService, Pipeline};
use axum_core::response::IntoResponse;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, header};
use http_body::{Body as _, Frame};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tower_layer::Layer;
use tower_service::Service;

/// Translates gRPC-Web requests for an inner service that speaks gRPC. Other requests pass
/// unchanged.
///
/// ```
/// use dgate_core::{Body, Pipeline, Request, layer::GrpcWebLayer};
/// use tower::{ServiceExt, service_fn};
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), dgate_core::BoxError> {
/// let server = service_fn(|req: Request| async move {
///     assert_eq!(req.headers()["content-type"], "application/grpc+proto");
///     let not_found = http::Response::builder().header("content-type", "application/grpc").header("grpc-status", 5);
///     not_found.body(Body::empty())
/// });
/// let stack = Pipeline::builder().layer(GrpcWebLayer::new()).service(server);
/// let call = http::Request::post("/shop.Orders/Get").header("content-type", "application/grpc-web+proto");
/// let response = stack.oneshot(call.body(Body::from(vec![0; 5]))?).await?;
/// assert_eq!(response.headers()["content-type"], "application/grpc-web+proto");
/// # Ok(()) }
/// ```
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default)]
pub struct GrpcWebLayer;

impl GrpcWebLayer {
    /// Creates the layer, which has no settings.
    pub fn new() -> Self {
        Self
    }
}

impl<S> Layer<S> for GrpcWebLayer {
    type Service = GrpcWeb<S>;
    fn layer(&self, inner: S) -> GrpcWeb<S> {
        GrpcWeb { inner }
    }
}

/// The service created by [`GrpcWebLayer`].
#[derive(Clone, Debug)]
pub struct GrpcWeb<S> {
    inner: S,
}

impl<S: CompatibleService> Service<Request> for GrpcWeb<S> {
    type Response = Response;
    type Error = BoxError;
    type Future = BoxFuture<Result<Response, BoxError>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.inner.poll_ready(cx).map_err(Into::into)
    }

    fn call(&mut self, req: Request) -> Self::Future {
        translate(req, |req| {
            let future = self.inner.call(req);
            Box::pin(async move { Ok(future.await.map_err(Into::into)?.into_response()) })
        })
    }
}

impl Answer for GrpcWeb<Pipeline> {
    fn answer(&self, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        translate(req, |req| self.inner.answer(req))
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        translate(req, |req| self.inner.answer_in(ctx, req))
    }
}

fn translate(
    mut req: Request,
    inner: impl FnOnce(Request) -> BoxFuture<Result<Response, BoxError>>,
) -> BoxFuture<Result<Response, BoxError>> {
    let format = to_grpc(&mut req);
    let future = inner(req);
    match format {
        None => future,
        Some(format) => Box::pin(async move { Ok(format.response(future.await?)?) }),
    }
}

/// The gRPC-Web variant and media type that the client expects in the response.
struct ResponseFormat {
    variant: Variant,
    media_type: HeaderValue,
}

/// Translates a request. `None` if it is not gRPC-Web.
fn to_grpc(req: &mut Request) -> Option<ResponseFormat> {
    let request_variant = Variant::from_request(req).filter(|variant| variant.is_web())?;
    let headers = req.headers_mut();
    let sent_type = headers.get(header::CONTENT_TYPE)?.clone();
    let (_, suffix) = Variant::parse(&sent_type)?;
    let accepted = headers.remove(header::ACCEPT);
    let accepted = accepted.as_ref().and_then(Variant::from_content_type);
    let variant = accepted
        .filter(|variant| variant.is_web())
        .unwrap_or(request_variant);
    // An HTTP-compressed body cannot be translated. gRPC negotiates compression with
    // `grpc-accept-encoding` instead.
    headers.remove(header::ACCEPT_ENCODING);
    // Both fail only if the map is full.
    let _ = headers.try_insert(header::CONTENT_TYPE, Variant::Native.media_type(suffix));
    let _ = headers.try_insert(header::TE, HeaderValue::from_static("trailers"));
    if request_variant == Variant::WebText && !req.body().is_end_stream() {
        req.headers_mut().remove(header::CONTENT_LENGTH);
        let body = std::mem::take(req.body_mut());
        let decoder = Decoder::default();
        *req.body_mut() = Body::new(DecodedBody { body, decoder });
    }
    Some(ResponseFormat {
        variant,
        media_type: variant.media_type(suffix),
    })
}

impl ResponseFormat {
    /// Translates a gRPC response. Other responses, such as a proxy's error page, pass through
    /// unchanged.
    fn response(self, mut response: Response) -> Result<Response, Error> {
        let has_status = response.headers().contains_key(grpc::STATUS);
        let is_empty = response.body().is_end_stream();
        let is_grpc = Variant::from_headers(response.headers()) == Some(Variant::Native)
            && response.status().is_success();
        if !(is_grpc || has_status && is_empty) {
            return Ok(response);
        }
        let headers = response.headers_mut();
        headers.remove(header::CONTENT_LENGTH);
        headers.remove(header::TRAILER);
        // Fails only if the map is full.
        let _ = headers.try_insert(header::CONTENT_TYPE, self.media_type);
        if is_empty {
            // Keep a trailers-only response as is, because an empty trailer frame would hide its
            // status from some clients.
            if !has_status {
                return Err(no_status());
            }
            return Ok(response);
        }
        response.extensions_mut().insert(grpc::GrpcWebResponse);
        Ok(response.map(|body| {
            Body::new(FramedBody {
                body,
                messages: MessageFramer::default(),
                encoder: (self.variant == Variant::WebText).then(Encoder::default),
                has_status,
                has_ended: false,
                last: None,
            })
        }))
    }
}

fn no_status() -> Error {
    Error::new(ErrorKind::UpstreamProtocol).with_cause("the response ended without grpc-status")
}

type NextFrame = Option<Result<Frame<Bytes>, BoxError>>;

/// Decodes a base64 request body.
struct DecodedBody {
    body: Body,
    decoder: Decoder,
}

impl http_body::Body for DecodedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<NextFrame> {
        let this = self.get_mut();
        let invalid = || {
            let detail = "the body of application/grpc-web-text must be base64 with padding";
            BoxError::from(Error::new(ErrorKind::BadRequest).with_detail(detail))
        };
        loop {
            let frame = match ready!(Pin::new(&mut this.body).poll_frame(cx)) {
                Some(frame) => frame.map_err(axum_core::Error::into_inner)?,
                None => return Poll::Ready(this.decoder.is_incomplete().then(|| Err(invalid()))),
            };
            // gRPC requests have no trailers.
            if let Some(text) = frame.data_ref() {
                let data = this.decoder.push(text).ok_or_else(invalid)?;
                if !data.is_empty() {
                    return Poll::Ready(Some(Ok(Frame::data(data))));
                }
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream() && !self.decoder.is_incomplete()
    }
}

/// A response body with its trailers as the last frame.
struct FramedBody {
    body: Body,
    messages: MessageFramer,
    encoder: Option<Encoder>,
    /// Whether the headers contain `grpc-status`, which makes it optional in the trailers.
    has_status: bool,
    /// Whether `body` has ended.
    has_ended: bool,
    /// The trailers or error to yield after the last data frame.
    last: NextFrame,
}

impl FramedBody {
    /// Encodes `data` together with any bytes buffered in the base64 encoder.
    fn flush(&mut self, data: Bytes) -> Bytes {
        match &mut self.encoder {
            Some(encoder) => encoder.flush(&data),
            None => data,
        }
    }

    /// Returns the encoded trailer frame, and the HTTP trailers or error to yield after it.
    fn end(&self, mut trailers: HeaderMap) -> (Bytes, NextFrame) {
        let fail = |error: Error| (Bytes::new(), Some(Err(error.into())));
        let has_failed = grpc::has_failed(&trailers);
        if self.messages.is_partly_sent() || self.messages.is_incomplete() && !has_failed {
            let cause = "the response ended in the middle of a message";
            return fail(Error::new(ErrorKind::UpstreamProtocol).with_cause(cause));
        }
        if !trailers.contains_key(grpc::STATUS) {
            return if self.has_status {
                (Bytes::new(), None)
            } else {
                fail(no_status())
            };
        }
        let frame = grpc::trailer_frame(&trailers);
        // Also emit HTTP trailers, from which the metrics and the rollout guard detect the failure.
        if has_failed && let Some(status) = trailers.remove(grpc::STATUS) {
            let failure = HeaderMap::from_iter([(grpc::STATUS, status)]);
            return (frame, Some(Ok(Frame::trailers(failure))));
        }
        (frame, None)
    }
}

impl http_body::Body for FramedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<NextFrame> {
        let this = self.get_mut();
        if this.has_ended {
            return Poll::Ready(this.last.take());
        }
        let send = |data| Poll::Ready(Some(Ok(Frame::data(data))));
        let (data, last) = loop {
            let Poll::Ready(next) = Pin::new(&mut this.body).poll_frame(cx) else {
                // Flush with padding, or the last bytes of a message would be delayed until the
                // next message.
                let rest = this.flush(Bytes::new());
                return if rest.is_empty() {
                    Poll::Pending
                } else {
                    send(rest)
                };
            };
            match next.map(|frame| frame.map(Frame::into_data)) {
                Some(Ok(Ok(data))) => {
                    let mut data = this.messages.push(data);
                    if let Some(encoder) = &mut this.encoder {
                        data = encoder.push(&data);
                    }
                    if !data.is_empty() {
                        return send(data);
                    }
                }
                Some(Ok(Err(frame))) => break this.end(frame.into_trailers().unwrap_or_default()),
                Some(Err(error)) => break (Bytes::new(), Some(Err(error.into_inner()))),
                None => break this.end(HeaderMap::new()),
            }
        };
        this.has_ended = true;
        let data = this.flush(data);
        if data.is_empty() {
            return Poll::Ready(last);
        }
        this.last = last;
        send(data)
    }

    fn is_end_stream(&self) -> bool {
        self.has_ended && self.last.is_none()
    }
}
