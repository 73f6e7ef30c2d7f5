//! Types shared by the HTTP/1.1 and HTTP/2 clients: request context, results and the response
//! body's idle timer.

use super::connect::Stream;
use crate::body::{Body, Response, Upload};
use crate::error::{Error, ErrorKind};
use crate::exchange::{Connection, Exchange};
use crate::pipeline::timer::timeout_error;
use crate::upstream::hop::{self, Via};
use bytes::Bytes;
use http::StatusCode;
use http::header::CONTENT_LENGTH;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::{Instant, Sleep};

/// A response to a request.
pub(crate) enum UpstreamReply {
    /// A final response that does not switch protocols.
    Response(Response, HeadReceived),
    /// A 101 response, and the connection with the bytes that were read after the head.
    Switched(Response, (Stream, Bytes)),
}

/// When a response head arrived, and whether the whole body came with it.
#[derive(Clone, Copy)]
pub(crate) struct HeadReceived {
    pub(crate) time: Instant,
    /// Whether the body is complete too, so that it cannot fail.
    pub(crate) has_whole_body: bool,
}

impl HeadReceived {
    pub(super) fn with_whole_body(time: Instant) -> Self {
        Self {
            time,
            has_whole_body: true,
        }
    }

    pub(super) fn before_body(time: Instant) -> Self {
        Self {
            time,
            has_whole_body: false,
        }
    }
}

/// Why a request failed.
pub(crate) enum Failure {
    /// The upstream did not process the request. Includes the full request body if it can still be
    /// resent.
    Refused(UnprocessedReason, Option<Body>, Error),
    /// The HTTP/2 connection closed after it had served other requests.
    Ended(Error),
    /// Any other failure. The upstream may have processed the request.
    Failed(Error),
}

/// Why a request was not processed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum UnprocessedReason {
    /// The upstream sent `REFUSED_STREAM`.
    StreamRefused,
    /// The upstream is closing the connection.
    GoAway,
    /// The upstream requires HTTP/1.1.
    Http1Required,
}

/// The per-request context passed to a connection.
#[derive(Clone, Copy)]
pub(crate) struct TransferContext<'a> {
    /// `None` for a health check.
    pub(crate) ctx: Option<&'a Exchange>,
    pub(crate) client: Option<&'a Connection>,
    /// The name for `Via` in interim responses.
    pub(crate) via: Option<&'a Via>,
    /// The maximum time between response body frames.
    pub(crate) idle_timeout: Option<Duration>,
    pub(crate) is_idle_set_by_route: bool,
    /// The progress of the request body.
    pub(crate) upload: Option<&'a Upload>,
}

impl TransferContext<'_> {
    /// The namespace of the request, for the log.
    pub(super) fn namespace(&self) -> Option<Arc<str>> {
        self.ctx?.namespace()
    }

    /// Creates the idle timer for the response body.
    pub(crate) fn idle_timer(&self) -> IdleTimer {
        IdleTimer {
            limit: self.idle_timeout,
            is_set_by_route: self.is_idle_set_by_route,
            upload: self.upload.cloned().unwrap_or_default(),
            waiting_since: None,
            timer: None,
        }
    }

    /// Marks the request as forwarded, so that the listener knows that it was delivered if the
    /// client disconnects. Call this on every poll while a fully sent request awaits its response.
    /// The first call does nothing, which keeps the fast path free of this cost.
    pub(crate) fn mark_awaiting_response(&self, has_waited: &mut bool) {
        if std::mem::replace(has_waited, true)
            && let Some(client) = self.client
        {
            client.mark_forwarded();
        }
    }

    /// Sends an interim response to the client, such as `103 Early Hints`. Ignores 100, which the
    /// listener sends if a client asks for it.
    pub(crate) fn send_interim(&self, head: http::Response<()>) {
        let status = head.status();
        let mut response = head.map(|()| Body::empty());
        if let Some(client) = self.client
            && !matches!(
                status,
                StatusCode::CONTINUE | StatusCode::SWITCHING_PROTOCOLS
            )
            && hop::process_response(&mut response, self.via).is_ok()
        {
            // HTTP/2 clients reject `Content-Length` in an interim response (RFC 9110 §8.6).
            response.headers_mut().remove(CONTENT_LENGTH);
            client.send_interim(status, response.headers());
        }
    }
}

/// Enforces a maximum time without a frame in either direction. The timer is created on the first
/// wait and reset only when it fires, so a body that is immediately available incurs no cost.
pub(crate) struct IdleTimer {
    limit: Option<Duration>,
    is_set_by_route: bool,
    upload: Upload,
    waiting_since: Option<Instant>,
    timer: Option<Pin<Box<Sleep>>>,
}

impl IdleTimer {
    pub(crate) fn limit(&self) -> Option<Duration> {
        self.limit
    }

    pub(crate) fn record_progress(&mut self) {
        self.waiting_since = None;
    }

    /// Resolves to a timeout error once the transfer has been idle for the limit. Call it while the
    /// response body is pending.
    pub(crate) fn poll_waiting(&mut self, cx: &mut Context<'_>) -> Poll<Error> {
        let Some(limit) = self.limit else {
            return Poll::Pending;
        };
        let waiting_since = *self.waiting_since.get_or_insert_with(Instant::now);
        let timer = self
            .timer
            .get_or_insert_with(|| Box::pin(tokio::time::sleep(limit)));
        loop {
            if timer.as_mut().poll(cx).is_pending() {
                return Poll::Pending;
            }
            let last_sent = self.upload.last_progress().unwrap_or(waiting_since);
            let since = waiting_since.max(last_sent);
            if since.elapsed() >= limit {
                let reason = format!("no response body data received for {limit:?}");
                let kind = ErrorKind::UpstreamTimeout;
                return Poll::Ready(timeout_error(
                    kind,
                    "timeouts.idle",
                    self.is_set_by_route,
                    reason,
                ));
            }
            timer.as_mut().reset(since + limit);
        }
    }
}
