//! Handles partial responses (206) whose body a hook modifies, which invalidates `Content-Range`.
//!
//! For modules, `whole_response` repeats the request without its range. Otherwise the response
//! fails, because a client that combined it with other ranges would get a corrupt file.

use crate::body::{Body, BoxError, BoxFuture, Request, Response};
use crate::error::Error;
use crate::exchange::Exchange;
use crate::pipeline::deferred::Deferred;
use crate::pipeline::{Answer, Pipeline};
use bytes::Bytes;
use http::{StatusCode, header};
use http_body::{Body as _, Frame};
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};

const WRONG_LENGTH: &str = "the body of a 206 does not match its Content-Range: a hook that changes bodies must remove `Range` from the request";

type Resend = Box<dyn FnOnce(Request) -> BoxFuture<Result<Response, BoxError>> + Send>;

/// A range request that can be resent once. The exchange holds only weak references to it.
#[derive(Default)]
pub(super) struct RangeRequest {
    /// The function that resends the request, and the saved request head.
    saved_request: Mutex<Option<(Resend, http::request::Parts)>>,
    needs_full_response: AtomicBool,
    has_failed: AtomicBool,
}

impl RangeRequest {
    pub(super) fn new(ctx: &Exchange) -> Arc<Self> {
        let request = Arc::<Self>::default();
        request.make_current(ctx);
        let weak = Arc::downgrade(&request);
        let repeater = move |inner| {
            let request = weak.clone();
            Pipeline::of(SaveForResend { request, inner })
        };
        Deferred::add_repeater(ctx, Arc::new(repeater));
        request
    }

    /// Makes this the request that [`request_full_response`] applies to.
    pub(super) fn make_current(self: &Arc<Self>, ctx: &Exchange) {
        ctx.locals().insert(Arc::downgrade(self));
    }

    /// Saves a copy of the request for `inner`, if it is safe to repeat.
    pub(super) fn save_for_resend(
        &self,
        ctx: &Exchange,
        inner: &Pipeline,
        req: Request,
    ) -> Request {
        let (head, body) = req.into_parts();
        if head.method.is_safe() && head.headers.contains_key(header::RANGE) && is_empty(&body) {
            let (ctx, inner) = (ctx.clone(), inner.clone());
            let resend = move |mut req: Request| inner.answer_in(ctx.new_call(&mut req), req);
            *self.saved_request.lock() = Some((Box::new(resend), head.clone()));
        }
        Request::from_parts(head, body)
    }

    /// Records that the range request failed, even if a hook later hides the failure. Quotas may
    /// not have counted a failed request, so the repeated request must not be exempt from them.
    pub(super) fn mark_failed(&self) {
        self.has_failed.store(true, Relaxed);
    }

    /// Sends the request again without its range, if a hook has asked for that.
    pub(super) fn repeat(
        self: Arc<Self>,
        was_served: bool,
    ) -> Option<BoxFuture<Result<Response, BoxError>>> {
        if !self.needs_full_response.load(Relaxed) {
            return None;
        }
        let (resend, mut head) = self.saved_request.lock().take()?;
        head.headers.remove(header::RANGE);
        head.headers.remove(header::IF_RANGE);
        if was_served && !self.has_failed.load(Relaxed) {
            head.extensions.insert(Repeated);
        }
        Some(resend(Request::from_parts(head, Body::empty())))
    }
}

/// A request extension that marks a request as resent without its range. See [`is_repeated`].
#[derive(Clone, Copy)]
struct Repeated;

/// Whether the gateway is repeating a successful `Range` request, because a module needs the whole
/// body. A plugin that counts requests has already counted this one.
#[inline]
pub fn is_repeated(req: &Request) -> bool {
    req.extensions().get::<Repeated>().is_some()
}

struct SaveForResend {
    request: Weak<RangeRequest>,
    inner: Pipeline,
}

impl Answer for SaveForResend {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        if let Some(request) = self.request.upgrade() {
            req = request.save_for_resend(&ctx, &self.inner, req);
        }
        self.inner.answer_in(ctx.new_call(&mut req), req)
    }
}

/// Drops a response's body before the request is repeated, because the body may hold a
/// `max_inflight` slot.
pub(super) fn drop_body(mut response: Response) -> Response {
    response.headers_mut().remove(header::CONTENT_LENGTH);
    response.headers_mut().remove(header::CONTENT_ENCODING);
    response.map(|_| Body::empty())
}

pub(super) fn is_empty(body: &Body) -> bool {
    body.is_end_stream() || body.size_hint().exact() == Some(0)
}

/// Asks for the request to be repeated without `Range`, replacing the current response. Returns
/// whether that is possible.
pub fn request_full_response(ctx: &Exchange) -> bool {
    let request = ctx
        .locals()
        .get::<Weak<RangeRequest>>()
        .and_then(Weak::upgrade);
    let Some(request) = request else {
        return false;
    };
    request.needs_full_response.store(true, Relaxed);
    request.saved_request.lock().is_some()
}

/// Returns the body length implied by a 206 response's `Content-Range`.
fn range_length(response: &Response) -> Option<u64> {
    if response.status() != StatusCode::PARTIAL_CONTENT {
        return None;
    }
    let text = response
        .headers()
        .get(header::CONTENT_RANGE)?
        .to_str()
        .ok()?;
    let (range, _) = text.strip_prefix("bytes ")?.split_once('/')?;
    let (first, last) = range.split_once('-')?;
    let first: u64 = first.parse().ok()?;
    let last: u64 = last.parse().ok()?;
    last.checked_sub(first)?.checked_add(1)
}

/// Returns whether this is a 206 whose body length, if known, matches its range. A hook is not
/// blamed for a response that was already inconsistent.
#[inline]
pub(super) fn is_consistent_partial(response: &Response) -> bool {
    if response.status() != StatusCode::PARTIAL_CONTENT {
        return false;
    }
    let length = response.body().size_hint().exact();
    length.is_none() || length == range_length(response)
}

/// Checks the length of a partial response that `hook` of the plugin or module `name` has returned.
#[cold]
pub(super) fn check(
    ctx: &Exchange,
    response: Response,
    name: &str,
    hook: &str,
) -> Result<Response, BoxError> {
    let Some(expected) = range_length(&response) else {
        return Ok(response);
    };
    // An empty body is valid, for example in a response to HEAD.
    if is_empty(response.body()) {
        return Ok(response);
    }
    let Some(length) = response.body().size_hint().exact() else {
        return Ok(response.map(|body| {
            Body::new(LengthCheckedBody {
                body,
                remaining: expected,
            })
        }));
    };
    if length == expected || request_full_response(ctx) {
        return Ok(response);
    }
    Err(Error::module(WRONG_LENGTH.into(), name, hook).into())
}

/// A streamed partial body that fails if its length does not match its range.
struct LengthCheckedBody {
    body: Body,
    remaining: u64,
}

impl http_body::Body for LengthCheckedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let frame = match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
            Some(Ok(frame)) => frame,
            Some(Err(error)) => return Poll::Ready(Some(Err(error.into_inner()))),
            None if self.remaining == 0 => return Poll::Ready(None),
            None => return Poll::Ready(Some(Err(WRONG_LENGTH.into()))),
        };
        let length = frame.data_ref().map_or(0, Bytes::len);
        let Some(remaining) = self.remaining.checked_sub(length as u64) else {
            return Poll::Ready(Some(Err(WRONG_LENGTH.into())));
        };
        self.remaining = remaining;
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.remaining == 0 && self.body.is_end_stream()
    }
}
