//! Fails gRPC calls that exceed their `grpc-timeout`, either before the response head or during the
//! body.
//!
//! The timeout runs from the request's arrival. Both the route's and the service's stacks contain
//! this layer, with the same deadline. The inner layer fails first so that error handlers see the
//! error, while the outer layer covers time spent in plugins and modules. Each attempt sends the
//! remaining time to the upstream.

use crate::body::{Body, BoxError, BoxFuture, Request, Response};
use crate::error::{Error, ErrorKind};
use crate::exchange::{Cancellation, Exchange};
use crate::grpc::{Deadline, Variant};
use crate::pipeline::Answer;
use bytes::Bytes;
use http_body::{Body as _, Frame, SizeHint};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::time::{Instant, Sleep, sleep_until, timeout_at};
use tower_layer::Layer;

/// Fails gRPC calls with [`ErrorKind::UpstreamTimeout`] when their `grpc-timeout` expires. Other
/// requests pass through without an allocation.
#[derive(Clone, Copy, Debug)]
pub struct GrpcTimeoutLayer;

impl<S: Answer> Layer<S> for GrpcTimeoutLayer {
    type Service = GrpcTimeout<S>;
    fn layer(&self, inner: S) -> GrpcTimeout<S> {
        GrpcTimeout(inner)
    }
}

/// The service created by [`GrpcTimeoutLayer`].
#[derive(Clone, Debug)]
pub struct GrpcTimeout<S>(S);

impl<S: Answer> Answer for GrpcTimeout<S> {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        if Variant::from_request(&req).is_none() {
            return self.0.answer_in(ctx, req);
        }
        let Some(deadline) = deadline_of(&ctx, &req) else {
            return self.0.answer_in(ctx, req);
        };
        req.extensions_mut().insert(deadline);
        Box::pin(until_deadline(
            ctx.clone(),
            deadline,
            self.0.answer_in(ctx, req),
        ))
    }
}

/// The request's arrival time on tokio's clock. It is computed once so that all layers agree.
#[derive(Clone, Copy)]
struct RequestStart(Instant);

fn deadline_of(ctx: &Exchange, req: &Request) -> Option<Deadline> {
    let timeout = Deadline::requested_timeout(req.headers())?;
    let RequestStart(start) = *ctx.vars().get_or_insert_with(|| {
        let now = Instant::now();
        RequestStart(now.checked_sub(ctx.started().elapsed()).unwrap_or(now))
    });
    let at = start.checked_add(timeout)?;
    Some(Deadline { at, timeout })
}

async fn until_deadline(
    ctx: Exchange,
    deadline: Deadline,
    mut future: BoxFuture<Result<Response, BoxError>>,
) -> Result<Response, BoxError> {
    let mut response = match timeout_at(deadline.at, &mut future).await {
        Ok(result) => result.map_err(|error| late_reset_as_timeout(deadline, error))?,
        Err(_) => {
            // A client must not be able to open a circuit with short deadlines.
            ctx.set_cancellation(Cancellation::ClientLeft);
            return Err(timeout_error(deadline));
        }
    };
    let inner = response.extensions().get::<Deadline>();
    let ends_in_time = inner.is_some_and(|inner| inner.at <= deadline.at);
    if ends_in_time || response.body().is_end_stream() {
        return Ok(response);
    }
    response.extensions_mut().insert(deadline);
    Ok(response.map(|body| {
        Body::new(BodyWithDeadline {
            body,
            deadline,
            sleep: Box::pin(sleep_until(deadline.at)),
        })
    }))
}

fn timeout_error(deadline: Deadline) -> BoxError {
    let cause = format!(
        "the call exceeded its grpc-timeout of {:?}",
        deadline.timeout
    );
    Error::from_setting(
        ErrorKind::UpstreamTimeout,
        "the client's `grpc-timeout`",
        cause.clone(),
    )
    .with_cause(cause)
    .into()
}

/// Servers reset a call at its deadline, and the reset can arrive before the local timer fires.
fn late_reset_as_timeout(deadline: Deadline, error: BoxError) -> BoxError {
    let is_reset = ErrorKind::of(&*error) == Some(ErrorKind::UpstreamReset);
    if is_reset && deadline.is_nearly_expired() {
        timeout_error(deadline)
    } else {
        error
    }
}

/// A response body that fails at the deadline.
struct BodyWithDeadline {
    body: Body,
    deadline: Deadline,
    sleep: Pin<Box<Sleep>>,
}

impl http_body::Body for BodyWithDeadline {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        // Poll the timer first, because a busy stream is never pending.
        if !this.body.is_end_stream() && this.sleep.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Some(Err(timeout_error(this.deadline))));
        }
        let polled = Pin::new(&mut this.body).poll_frame(cx);
        polled.map_err(|error| late_reset_as_timeout(this.deadline, error.into_inner()))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
