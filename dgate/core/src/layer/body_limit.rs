//! Limits the size of request bodies. A request whose `Content-Length` exceeds the limit is
//! rejected immediately. A body of unknown length fails as soon as it exceeds the limit, so the
//! inner service never mistakes it for a complete body.

use crate::body::{Body, BoxError, BoxFuture, Request, Response};
use crate::error::{Error, ErrorKind};
use crate::exchange::Exchange;
use crate::pipeline::{Answer, CompatibleService, Pipeline};
use http_body::Body as _;
use std::task::{Context, Poll};
use tower_layer::Layer;
use tower_service::Service;

/// Fails with [`ErrorKind::BodyTooLarge`] (413) if the request body is larger than the limit.
///
/// ```
/// use dgate_core::{Body, Error, Exchange, Pipeline, layer::BodyLimitLayer};
/// use tower::ServiceExt;
/// # #[tokio::main(flavor = "current_thread")] async fn main() {
/// let stack = Pipeline::builder()
///     .layer(BodyLimitLayer::new(4))
///     .service(Pipeline::handler(|_: Exchange| async { "ok" }));
/// let error = stack.oneshot(http::Request::new(Body::from("12345"))).await.unwrap_err();
/// assert_eq!(Error::classify(error).status(), 413);
/// # }
/// ```
#[derive(Clone, Copy, Debug)]
pub struct BodyLimitLayer {
    /// `None` uses the gateway's limit, which can change without rebuilding the stack.
    bytes: Option<u64>,
    /// The setting to name in the error message.
    field: Option<&'static str>,
    /// Whether a declared length above the limit is rejected immediately.
    checks_length: bool,
}

impl BodyLimitLayer {
    /// Creates a layer that limits request bodies to the given number of bytes.
    pub fn new(bytes: u64) -> Self {
        Self {
            bytes: Some(bytes),
            field: None,
            checks_length: true,
        }
    }

    fn apply(&self, ctx: Option<&Exchange>, body: &mut Body) -> Result<(), Error> {
        let limit = self.bytes.or_else(|| ctx.map(Exchange::max_body));
        let limit = limit.unwrap_or(u64::MAX);
        if self.checks_length {
            return restrict(body, limit, self.field);
        }
        limit_data(body, limit, self.field);
        Ok(())
    }
}

// For inner crates only.
#[doc(hidden)]
impl BodyLimitLayer {
    /// Creates a route's body limit from its `max_body`, falling back to the gateway's limit.
    pub fn from_route_limit(max_body: Option<u64>) -> Self {
        let field = Some(match max_body {
            Some(_) => "`max_body` of the route",
            None => "`proxy.limits.max_body`",
        });
        Self {
            bytes: max_body,
            field,
            checks_length: true,
        }
    }

    /// Checks a declared length as the layer would, for `dgate explain`.
    ///
    /// # Errors
    /// `length` is above `limit`.
    pub fn check_length(&self, length: u64, limit: u64) -> Result<(), Error> {
        if length > limit {
            return Err(too_large(limit, self.field));
        }
        Ok(())
    }

    /// Changes the limit, but keeps the setting named in the error message.
    #[must_use]
    pub fn raised_to(self, bytes: u64) -> Self {
        Self {
            bytes: Some(bytes),
            ..self
        }
    }

    /// Disables the upfront `Content-Length` check. The body still fails when it exceeds the limit.
    #[must_use]
    pub fn without_length_check(self) -> Self {
        Self {
            checks_length: false,
            ..self
        }
    }
}

impl<S: CompatibleService> Layer<S> for BodyLimitLayer {
    type Service = BodyLimit<Pipeline>;
    fn layer(&self, inner: S) -> Self::Service {
        BodyLimit {
            inner: Pipeline::new(inner),
            limit: *self,
        }
    }
}

/// The service created by [`BodyLimitLayer`].
#[derive(Clone, Debug)]
pub struct BodyLimit<S> {
    inner: S,
    limit: BodyLimitLayer,
}

impl<
    S: CompatibleService<Res = Response, Err = BoxError, Fut = BoxFuture<Result<Response, BoxError>>>,
> Service<Request> for BodyLimit<S>
{
    type Response = Response;
    type Error = BoxError;
    type Future = BoxFuture<Result<Response, BoxError>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut req: Request) -> Self::Future {
        let ctx = Exchange::of(&req).cloned();
        match self.limit.apply(ctx.as_ref(), req.body_mut()) {
            Ok(()) => self.inner.call(req),
            Err(error) => Box::pin(std::future::ready(Err(error.into()))),
        }
    }
}

impl Answer for BodyLimit<Pipeline> {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        match self.limit.apply(Some(&ctx), req.body_mut()) {
            Ok(()) => self.inner.answer_in(ctx, req),
            Err(error) => Box::pin(std::future::ready(Err(error.into()))),
        }
    }
}

/// Limits a request's body size. The declared length is checked immediately, and the actual size is
/// checked as data arrives.
pub fn apply(req: &mut Request, limit: u64) -> Result<(), Error> {
    restrict(req.body_mut(), limit, None)
}

/// Like [`apply`], but names the setting `field` in the error message.
pub fn apply_named(req: &mut Request, limit: u64, field: &'static str) -> Result<(), Error> {
    restrict(req.body_mut(), limit, Some(field))
}

const BUFFERED_BODY_SETTING: &str =
    "`max_buffered_body` of the route or `proxy.limits.max_buffered_body`";

/// Limits a request body to [`Exchange::max_buffered_body`]. Call it before you read the body into
/// memory.
///
/// # Errors
/// The declared length is above the limit.
pub fn buffered(ctx: &Exchange, mut body: Body) -> Result<Body, Error> {
    restrict(
        &mut body,
        ctx.max_buffered_body(),
        Some(BUFFERED_BODY_SETTING),
    )?;
    Ok(body)
}

/// Like [`buffered`], for code that counts the bytes itself. `limit` is
/// [`Exchange::max_buffered_body`].
///
/// # Errors
/// `length` is above the limit.
pub fn check_buffered(length: u64, limit: u64) -> Result<(), Error> {
    if length > limit {
        return Err(too_large(limit, Some(BUFFERED_BODY_SETTING)));
    }
    Ok(())
}

/// Checks the declared length, and limits the data that arrives.
fn restrict(body: &mut Body, limit: u64, field: Option<&'static str>) -> Result<(), Error> {
    if body.size_hint().lower() > limit {
        return Err(too_large(limit, field));
    }
    limit_data(body, limit, field);
    Ok(())
}

fn limit_data(body: &mut Body, limit: u64, field: Option<&'static str>) {
    // The HTTP codec enforces a declared length.
    if body.size_hint().upper().unwrap_or(u64::MAX) > limit {
        *body = Body::new(LimitedBody {
            body: std::mem::take(body),
            remaining: limit,
            limit,
            field,
        });
    }
}

fn too_large(limit: u64, field: Option<&'static str>) -> Error {
    let reason = format!("the request body is larger than {limit} bytes");
    let Some(field) = field else {
        // A plugin or an application has set the limit.
        return Error::from(ErrorKind::BodyTooLarge)
            .with_detail(reason)
            .with_responsible("a body limit");
    };
    let detail = format!("{reason} ({field})");
    Error::from_setting(ErrorKind::BodyTooLarge, field, reason).with_detail(detail)
}

struct LimitedBody {
    body: Body,
    remaining: u64,
    limit: u64,
    field: Option<&'static str>,
}

impl http_body::Body for LimitedBody {
    type Data = bytes::Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: std::pin::Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<http_body::Frame<bytes::Bytes>, BoxError>>> {
        let frame = std::task::ready!(std::pin::Pin::new(&mut self.body).poll_frame(cx)?);
        let data = frame.as_ref().and_then(http_body::Frame::data_ref);
        let size = data.map_or(0, |data| data.len() as u64);
        if size > self.remaining {
            return Poll::Ready(Some(Err(too_large(self.limit, self.field).into())));
        }
        self.remaining -= size;
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> http_body::SizeHint {
        self.body.size_hint()
    }
}
