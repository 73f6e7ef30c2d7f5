//! Captures the original response while it streams to the client, then starts the request's shadow
//! copy.

use super::{Outcome, PreparedCopy, SkipReason};
use crate::body::{Body, BoxError, BoxFuture, Request, Response};
use crate::error::{Error, ErrorKind};
use crate::exchange::Exchange;
use crate::pipeline::{Answer, Pipeline};
use bytes::Bytes;
use http::{Method, StatusCode, header};
use http_body::{Body as _, Frame, SizeHint};
use parking_lot::Mutex;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::Instant;

/// A successful response is treated as a long poll if its headers take longer than this.
const LONG_POLL_THRESHOLD: Duration = Duration::from_secs(10);

/// A body of unknown length is treated as a stream if it takes longer than this.
const STREAM_THRESHOLD: Duration = Duration::from_secs(1);

impl PreparedCopy {
    /// Wraps the original request's stack, so that the copy starts when its response ends. The
    /// returned pipeline handles only one request.
    pub fn after(self, original: Result<Pipeline, Error>) -> Pipeline {
        Pipeline::of(Original(Mutex::new(Some((
            original,
            WaitingCopy(Some(self)),
        )))))
    }
}

/// A copy that is waiting for the original response. Dropping it counts as a client disconnect.
struct WaitingCopy(Option<PreparedCopy>);

impl WaitingCopy {
    fn skip(&mut self, reason: SkipReason) {
        if let Some(copy) = self.0.take() {
            copy.copies.skip(reason);
        }
    }

    fn start(&mut self, original: Outcome) {
        if let Some(copy) = self.0.take() {
            copy.start(original);
        }
    }
}

impl Drop for WaitingCopy {
    fn drop(&mut self) {
        self.skip(SkipReason::ClientClosed);
    }
}

struct Original(Mutex<Option<(Result<Pipeline, Error>, WaitingCopy)>>);

impl Answer for Original {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        let taken = self.0.lock().take();
        let (stack, waiting) =
            taken.unwrap_or_else(|| (Err(ErrorKind::Internal.into()), WaitingCopy(None)));
        let started = Instant::now();
        let is_head = req.method() == Method::HEAD;
        let work = stack.map(|stack| stack.answer_in(ctx.clone(), req));
        Box::pin(async move {
            let result = match work {
                Ok(work) => work.await.map_err(Error::classify),
                Err(error) => Err(error),
            };
            Ok(observe_response(
                waiting,
                &ctx,
                is_head,
                result,
                started.elapsed(),
            )?)
        })
    }
}

fn observe_response(
    mut waiting: WaitingCopy,
    ctx: &Exchange,
    is_head: bool,
    result: Result<Response, Error>,
    latency: Duration,
) -> Result<Response, Error> {
    let Some(copy) = &waiting.0 else {
        return result;
    };
    let outcome = Outcome::new(&copy.copies, ctx, is_head, &result, latency);
    let skipped = match outcome.error {
        Some(ErrorKind::RateLimited | ErrorKind::Overloaded) => Some(SkipReason::Limited),
        Some(ErrorKind::ClientClosed) => Some(SkipReason::ClientClosed),
        _ if outcome.status == StatusCode::TOO_MANY_REQUESTS => Some(SkipReason::Limited),
        _ if outcome.is_stream() => Some(SkipReason::Stream),
        _ if outcome.status.is_success() && latency > LONG_POLL_THRESHOLD => {
            Some(SkipReason::Stream)
        }
        _ => None,
    };
    if let Some(reason) = skipped {
        waiting.skip(reason);
        return result;
    }
    let response = match result {
        Ok(response) => response,
        Err(error) => {
            waiting.start(outcome);
            return Err(error);
        }
    };
    let declared = || {
        let length = response.headers().get(header::CONTENT_LENGTH)?;
        length.to_str().ok()?.parse().ok()
    };
    let remaining = if outcome.is_bodiless {
        Some(0)
    } else {
        response.body().size_hint().exact().or_else(declared)
    };
    Ok(response.map(|body| {
        Body::new(OriginalBody {
            body,
            waiting,
            outcome: Some(outcome),
            remaining,
            started: Instant::now(),
        })
    }))
}

/// Captures the original response body, and starts the copy when it is dropped after being fully
/// read.
struct OriginalBody {
    body: Body,
    waiting: WaitingCopy,
    /// `None` if there will be no copy.
    outcome: Option<Outcome>,
    /// The number of bytes remaining, if known. It detects completion, because servers stop polling
    /// after the last byte.
    remaining: Option<u64>,
    started: Instant,
}

impl http_body::Body for OriginalBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = &mut *self;
        let frame = ready!(Pin::new(&mut this.body).poll_frame(cx));
        if this.outcome.is_some()
            && this.remaining.is_none()
            && this.started.elapsed() > STREAM_THRESHOLD
        {
            this.waiting.skip(SkipReason::Stream);
            this.outcome = None;
        }
        if let Some(outcome) = &mut this.outcome
            && let Some(copy) = &this.waiting.0
        {
            match &frame {
                Some(Ok(frame)) => {
                    let data = frame.data_ref().map_or(&[][..], |data| data);
                    this.remaining = this
                        .remaining
                        .map(|remaining| remaining.saturating_sub(data.len() as u64));
                    outcome.append_body(&copy.copies, data);
                }
                Some(Err(cause)) => {
                    outcome.record_body_failure(ErrorKind::of_response_body(cause));
                    this.remaining = Some(0);
                }
                None => this.remaining = Some(0),
            }
        }
        Poll::Ready(frame.map(|frame| frame.map_err(axum_core::Error::into_inner)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for OriginalBody {
    fn drop(&mut self) {
        let is_complete = self.remaining == Some(0) || self.body.is_end_stream();
        if let Some(mut outcome) = self.outcome.take()
            && is_complete
        {
            outcome.was_slow = self.started.elapsed() > STREAM_THRESHOLD;
            self.waiting.start(outcome);
        }
    }
}
