//! Request, response and body types, and adapters for streaming bodies.
//!
//! `Body` is axum's, so a DGate pipeline and an axum handler exchange requests without conversion.

mod lent;
mod replay;
mod request;
mod upload;

pub(crate) use lent::ReusableBody;
pub(crate) use request::RequestBody;
pub(crate) use upload::Upload;

use crate::error::{Error, ErrorKind};
use bytes::Bytes;
use http_body::{Body as _, Frame, SizeHint};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Sleep, sleep};

/// A streaming body. axum and tower-http use the same type.
pub type Body = axum_core::body::Body;
/// An HTTP request with a streaming body.
pub type Request = http::Request<Body>;
/// An HTTP response with a streaming body.
pub type Response = http::Response<Body>;
/// The type-erased error used inside pipelines.
pub type BoxError = Box<dyn std::error::Error + Send + Sync + 'static>;
/// A boxed future, as returned by object-safe traits.
pub type BoxFuture<T> = futures_util::future::BoxFuture<'static, T>;

/// Constructs a large future directly on the heap. `Box::pin` would build it on the stack and then
/// copy it, including its uninitialized state.
// Used by `dgate-server`.
#[doc(hidden)]
#[inline(always)]
pub fn pin_in_place<F>(create: impl FnOnce() -> F) -> std::pin::Pin<Box<F>> {
    Box::into_pin(Box::write(Box::new_uninit(), create()))
}

/// Turns any request body into a [`Body`]. A body that has already ended needs no allocation.
pub fn boxed<B>(body: B) -> Body
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    if body.is_end_stream() {
        return Body::empty();
    }
    Body::new(body)
}

/// Keeps `guard` alive until the response body ends, fails or is dropped. Concurrency limits use
/// this to count responses that are still streaming.
///
/// ```
/// use dgate_core::{Body, Response, body::hold};
/// use std::sync::Arc;
/// let guard = Arc::new(());
/// let mut response = Response::new(Body::from("text"));
/// hold(&mut response, guard.clone());
/// assert_eq!(Arc::strong_count(&guard), 2);
/// drop(response);
/// assert_eq!(Arc::strong_count(&guard), 1);
/// ```
pub fn hold<G: Send + Unpin + 'static>(response: &mut Response, guard: G) {
    if response.body().is_end_stream() {
        return;
    }
    let mut guard = Some(guard);
    observe(response.body_mut(), move |polled, rest| {
        if let Poll::Ready(frame) = polled
            && (!matches!(frame, Some(Ok(_))) || rest.is_end_stream())
        {
            drop(guard.take());
        }
    });
}

/// Adds the length of a `bytes`-long prefix to the size hint `rest`.
pub(crate) fn size_hint_with_prefix(bytes: u64, mut rest: SizeHint) -> SizeHint {
    // Set the upper bound first, because the lower bound must never exceed it.
    if let Some(upper) = rest.upper() {
        rest.set_upper(upper.saturating_add(bytes));
    }
    rest.set_lower(rest.lower().saturating_add(bytes));
    rest
}

type PolledFrame = Poll<Option<Result<Frame<Bytes>, axum_core::Error>>>;

/// Calls `observer` after each poll of a body, with the result and the rest of the body.
pub(crate) fn observe(
    body: &mut Body,
    observer: impl FnMut(&PolledFrame, &Body) + Send + Unpin + 'static,
) {
    let inner = std::mem::take(body);
    *body = Body::new(Observed { inner, observer });
}

struct Observed<F> {
    inner: Body,
    observer: F,
}

impl<F: FnMut(&PolledFrame, &Body) + Unpin> http_body::Body for Observed<F> {
    type Data = Bytes;
    type Error = axum_core::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> PolledFrame {
        let Self { inner, observer } = self.get_mut();
        let polled = Pin::new(&mut *inner).poll_frame(cx);
        observer(&polled, inner);
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

/// Wraps a request body so that it fails with [`ErrorKind::RequestTimeout`] if the next frame does
/// not arrive within `limit`.
///
/// Use this when buffering a whole body, because a client may stall during an upload. Bodies that
/// stream to an upstream are already covered by the upstream's timeouts.
///
/// ```
/// use dgate_core::{Body, body::with_read_timeout};
/// use std::time::Duration;
/// # #[tokio::main(flavor = "current_thread", start_paused = true)] async fn main() {
/// let stalled = Body::from_stream(futures_util::stream::pending::<Result<bytes::Bytes, std::io::Error>>());
/// let read = http_body_util::BodyExt::collect(with_read_timeout(stalled, Some(Duration::from_secs(2)))).await;
/// let error = dgate_core::Error::classify(read.unwrap_err().into());
/// assert_eq!(error.status(), 408);
/// # }
/// ```
pub fn with_read_timeout(body: Body, limit: Option<Duration>) -> Body {
    with_idle_timeout(body, limit, read_timeout_error)
}

pub(crate) fn read_timeout_error(limit: Duration) -> Error {
    let cause = format!("no request body data received for {limit:?}");
    Error::from_setting(ErrorKind::RequestTimeout, "the client", cause.clone()).with_cause(cause)
}

/// Adds an idle timeout to a body. If the reader waits longer than `limit` for a frame, the body
/// fails with the value returned by `error`.
pub fn with_idle_timeout(
    body: Body,
    limit: Option<Duration>,
    error: fn(Duration) -> Error,
) -> Body {
    match limit {
        Some(limit) if !body.is_end_stream() => Body::new(IdleTimeoutBody {
            body,
            limit,
            error,
            sleep: None,
        }),
        _ => body,
    }
}

struct IdleTimeoutBody {
    body: Body,
    limit: Duration,
    error: fn(Duration) -> Error,
    /// Set while the body waits for a frame.
    sleep: Option<Pin<Box<Sleep>>>,
}

impl http_body::Body for IdleTimeoutBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = &mut *self;
        if let Poll::Ready(frame) = Pin::new(&mut this.body).poll_frame(cx) {
            this.sleep = None;
            return Poll::Ready(frame.map(|frame| frame.map_err(axum_core::Error::into_inner)));
        }
        let limit = this.limit;
        let sleep = this.sleep.get_or_insert_with(|| Box::pin(sleep(limit)));
        ready!(sleep.as_mut().poll(cx));
        Poll::Ready(Some(Err((this.error)(limit).into())))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
