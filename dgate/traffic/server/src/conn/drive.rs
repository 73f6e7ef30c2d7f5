//! Drives a client connection through its stages: `Direct` (idle, or the HTTP/1.1 fast path),
//! `Hyper` (all other HTTP/1 requests), `Http2` and `Closing`. `ConnectionIo` is the socket wrapper
//! that each stage passes to the next.

use super::lent::Lent;
use super::linger::{Linger, LingeringClose, MIN_CHECK_INTERVAL};
use super::timers::{self, DRAIN_GRACE};
use super::{Driver, Handler, Stage};
use crate::call::HandlerService;
use crate::direct::Direct;
use crate::drain::Level;
use crate::http2::Http2;
use crate::info::HEAD_SLACK;
use crate::protocol::DetectedProtocol;
use crate::refusal;
use crate::report::Reason;
use crate::state::Phase;
use crate::wire::{ConnectionIo, Transport};
use bytes::Bytes;
use dgate_core::internal::proxy_protocol::{V1, V2};
use dgate_core::layer::trace::policy::client_field;
use dgate_core::upstream::HeaderCase;
use http::StatusCode;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use std::io;
use std::mem;
use std::task::{Context, Poll, ready};
use tokio::sync::oneshot;
use tokio::time::Instant;

const LOG_TARGET: &str = "dgate::server::conn::drive";

/// The number of pipelined requests to serve before yielding to other tasks.
const REQUESTS_PER_POLL: usize = 16;
/// The minimum limit on hyper's buffer for bodies and queued responses. hyper's default of 408 KiB
/// is too much to spend on every slow client.
const MIN_HYPER_BUFFER: usize = 128 * 1024;
/// hyper parses up to 100 headers on the stack. Setting any explicit limit makes it allocate for
/// each request.
const HYPER_HEADERS: usize = 100;

impl<S, H> Driver<S, H>
where
    S: Transport,
    H: Handler,
{
    /// Drives the protocol until it would block or the connection closes.
    pub(super) fn drive(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut served = 0;
        loop {
            match &mut self.stage {
                Stage::Direct {
                    wire,
                    service,
                    exchange: Some(exchange),
                } => {
                    // After the response, shutdown waits only for a request body that the handler
                    // still holds.
                    let result = ready!(exchange.as_mut().poll(wire, service, cx));
                    self.end_direct(result);
                    served += 1;
                    if served == REQUESTS_PER_POLL {
                        cx.waker().wake_by_ref();
                        return Poll::Pending;
                    }
                }
                Stage::Direct { wire, .. } => {
                    match wire.poll_protocol(cx, self.info.expected_protocol()) {
                        Poll::Ready(Ok(DetectedProtocol::Http1)) => self.start_http1(cx),
                        Poll::Ready(Ok(DetectedProtocol::Http2)) => self.start_http2(),
                        // The end of the last response may still be unsent.
                        Poll::Ready(Ok(DetectedProtocol::Nothing))
                            if !self.is_before_first_request() =>
                        {
                            self.close(Linger::No)
                        }
                        Poll::Ready(Ok(DetectedProtocol::Nothing) | Err(_)) => {
                            return Poll::Ready(());
                        }
                        Poll::Pending => {
                            if self.update_head_timer() != Phase::Idle || !self.is_drained() {
                                return Poll::Pending;
                            }
                            self.close(Linger::UntilDelivered);
                        }
                    }
                }
                Stage::Hyper(conn) => match self.info.poll_with_waker(&mut **conn, &self.waker, cx)
                {
                    Poll::Ready(result) => self.end_hyper(result),
                    Poll::Pending => {
                        let state = &self.info.state;
                        if state.is_body_abandoned() && state.discard_rest(cx) {
                            continue;
                        }
                        if self.update_head_timer() != Phase::Idle {
                            return Poll::Pending;
                        }
                        // The handler still holds the request body, for example because the
                        // upstream responded early.
                        let state = &self.info.state;
                        if state.is_reading() {
                            if state.read_ahead() {
                                continue;
                            }
                            return Poll::Pending;
                        }
                        // The response has been sent. Without the rest of the body, hyper ends the
                        // connection.
                        if self.info.state.is_closing()
                            && self.info.state.unread_body().drop_abandoned()
                        {
                            continue;
                        }
                        if self.is_drained() {
                            self.close(Linger::UntilDelivered);
                        } else if self.is_hyper_idle() {
                            self.return_to_direct();
                        } else {
                            return Poll::Pending;
                        }
                    }
                },
                Stage::Http2 { conn, .. } => {
                    if let Err(error) = ready!(conn.poll(cx)) {
                        self.report_http2(&error);
                        if error.is_io() || error.reason() == Some(h2::Reason::ENHANCE_YOUR_CALM) {
                            return Poll::Ready(());
                        }
                    }
                    self.close_http2(Linger::UntilClosed);
                }
                Stage::Closing(closing) => return closing.poll(cx),
                Stage::Closed => return Poll::Ready(()),
            }
        }
    }

    /// Starts `header_timeout` for a partially received head, and returns the phase. Most heads
    /// arrive in one read and need no timer.
    fn update_head_timer(&mut self) -> Phase {
        let phase = self.info.state.phase();
        if phase != Phase::Head {
            self.head_since = None;
        } else if self.head_since.is_none() {
            let now = Instant::now();
            self.head_since = Some(now);
            self.new_deadline = self.limits.header_timeout.map(|timeout| now + timeout);
        }
        phase
    }

    /// Returns whether shutdown should close this idle connection now. The client may already be
    /// sending a request, so it gets a grace period, and the response then carries
    /// `Connection: close`.
    fn is_drained(&mut self) -> bool {
        if !self.is_draining {
            return false;
        }
        let now = Instant::now();
        let deadline = *self.drain_deadline.get_or_insert(now + DRAIN_GRACE);
        self.new_deadline = Some(deadline);
        now >= deadline
    }

    fn is_before_first_request(&self) -> bool {
        self.info.state.requests() == 0
    }

    fn start_http1(&mut self, cx: &mut Context<'_>) {
        if self.is_before_first_request() {
            self.info.state.set_task(cx.waker());
        }
        // While the connection was idle, the timer was set to the idle deadline.
        if let Some(since) = self.inactive_since.take() {
            let now = Instant::now();
            if now - since > self.tick {
                self.tick = timers::first_tick(&self.limits);
            }
            self.new_deadline = Some(now + self.tick);
            self.last_tick = now;
        }
        if let Stage::Direct {
            wire,
            service,
            exchange,
        } = &mut self.stage
        {
            *exchange = Direct::begin(wire, service, &self.limits);
            if exchange.is_some() {
                self.head_since = None;
            } else {
                self.start_hyper();
            }
        }
    }

    fn end_direct(&mut self, stays_open: io::Result<bool>) {
        match (stays_open, &mut self.stage) {
            (Ok(true), Stage::Direct { exchange, .. }) => *exchange = None,
            (Ok(_), _) => self.close(self.linger_after_response()),
            (Err(error), _) => {
                self.report_failure(&error);
                self.stage = Stage::Closed;
            }
        }
    }

    #[cold]
    fn start_hyper(&mut self) {
        let Stage::Direct { wire, service, .. } = mem::replace(&mut self.stage, Stage::Closed)
        else {
            return;
        };
        let head = self.limits.max_head();
        let mut builder = http1::Builder::new();
        builder
            // hyper's timeout would also run while the connection is idle. `timers.rs` enforces
            // both timeouts instead.
            .header_read_timeout(None)
            // An upstream might interpret a malformed request differently.
            .ignore_invalid_headers(false)
            .allow_multiple_spaces_in_request_line_delimiters(false)
            // A response must not wait for the next one, and `ConnectionIo` acts on each flush.
            .pipeline_flush(false)
            .title_case_headers(service.handler.header_case() == HeaderCase::Title)
            // A half-closed client may still be waiting for the response.
            // `ConnectionIo::check_liveness` detects whether it is.
            .half_close(true)
            .max_header_size(head)
            .max_buf_size(head.max(MIN_HYPER_BUFFER));
        if self.limits.max_headers > HYPER_HEADERS {
            builder.max_headers(self.limits.max_headers);
        }
        let idle_timeout = self.limits.idle_timeout;
        let wire = Lent::new(wire, move |wire: ConnectionIo<S>| {
            if wire.is_upgraded() {
                LingeringClose::new(wire, Bytes::new(), Linger::Briefly, idle_timeout).spawn();
            }
        });
        let conn = builder
            .serve_connection(TokioIo::new(wire), service)
            .with_upgrades();
        self.stage = Stage::Hyper(Box::new(conn));
    }

    fn start_http2(&mut self) {
        let Stage::Direct { wire, service, .. } = mem::replace(&mut self.stage, Stage::Closed)
        else {
            return;
        };
        self.info.state.set_phase(Phase::Http2);
        self.head_since = None;
        self.inactive_since = None;
        let (lender, returned) = oneshot::channel();
        let wire = Lent::new(wire, move |wire| drop(lender.send(Box::new(wire))));
        let conn = Box::new(Http2::new(wire, service, &self.limits));
        self.stage = Stage::Http2 { conn, returned };
        if self.is_draining {
            self.send_goaway();
        }
    }

    /// Cleans up after hyper returns because the connection was upgraded, closed or failed.
    fn end_hyper(&mut self, result: hyper::Result<()>) {
        let Stage::Hyper(conn) = mem::replace(&mut self.stage, Stage::Closed) else {
            return;
        };
        let Some(parts) = conn.into_parts() else {
            return;
        };
        let wire = parts.io.into_inner().into_inner();
        if let Some(status) = wire.intercepted_status() {
            if self.is_before_first_request() && is_proxy_header(&parts.read_buf) {
                Reason::ProxyUnlisted.report_for(self.info.peer);
            }
            let status = self.correct_status(status, &parts.read_buf);
            let error = result
                .err()
                .filter(|error| error.is_parse() && status == StatusCode::BAD_REQUEST);
            let detail = error.map(|error| refusal::parse_failure(&error, &parts.read_buf));
            let response = self.refusal(&parts.service, status, &parts.read_buf, detail.as_deref());
            self.close_with(wire, response, Linger::UntilClosed);
        } else if let Err(error) = result {
            // The response body failed or the client disconnected, so nothing more can be sent.
            let cause = std::error::Error::source(&error).and_then(|cause| cause.downcast_ref());
            match cause {
                Some(cause) if !error.is_user() => self.report_failure(cause),
                _ => tracing::debug!(target: LOG_TARGET, %error, "connection failed"),
            }
        } else {
            // The end of the response may still be buffered, even if the client has stopped
            // sending.
            self.close_http1(wire, self.linger_after_response());
        }
    }

    /// Reports an I/O error. Only timeouts are counted, because disconnects are normal and failed
    /// responses are logged separately.
    #[cold]
    fn report_failure(&self, error: &io::Error) {
        match error.kind() {
            io::ErrorKind::TimedOut => Reason::Unreachable.report_error(self.info.peer, error),
            _ => {
                tracing::debug!(target: LOG_TARGET, client = client_field(self.info.peer.ip()), %error, "connection failed")
            }
        }
    }

    #[cold]
    fn report_http2(&self, error: &h2::Error) {
        let peer = self.info.peer;
        match (error.get_io(), error.reason()) {
            (Some(error), _) => self.report_failure(error),
            _ if !error.is_library() => {
                tracing::debug!(target: LOG_TARGET, client = client_field(peer.ip()), %error, "http/2 connection failed");
            }
            (_, Some(h2::Reason::ENHANCE_YOUR_CALM)) => {
                Reason::Http2Flood.report_error(peer, error)
            }
            _ => Reason::Http2Protocol.report_error(peer, error),
        }
    }

    /// Changes hyper's 431 to 414 if the request target alone is too long.
    fn correct_status(&self, status: StatusCode, head: &[u8]) -> StatusCode {
        let line = &head[..head.len().min(self.limits.max_uri + HEAD_SLACK)];
        if status == StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE
            && line.len() > self.limits.max_uri
            && !line.contains(&b'\n')
        {
            return StatusCode::URI_TOO_LONG;
        }
        status
    }

    fn refusal(
        &self,
        service: &HandlerService<H>,
        status: StatusCode,
        head: &[u8],
        detail: Option<&str>,
    ) -> Bytes {
        refusal::problem_response(
            status,
            &service
                .handler
                .refuse_head(&self.info, head, status, detail),
            head.starts_with(b"HEAD "),
            service.handler.header_case(),
            &service.handler.refusal_headers(),
        )
    }

    /// Sends `response` and closes.
    pub(super) fn close_with(&mut self, wire: ConnectionIo<S>, response: Bytes, linger: Linger) {
        let closing = LingeringClose::new(wire, response, linger, self.limits.idle_timeout);
        self.new_deadline = Some(Instant::now() + MIN_CHECK_INTERVAL);
        self.stage = Stage::Closing(Box::new(closing));
    }

    /// Closes an HTTP/1 connection between requests.
    pub(super) fn close(&mut self, linger: Linger) {
        let wire = match mem::replace(&mut self.stage, Stage::Closed) {
            Stage::Direct { wire, .. } => wire,
            Stage::Hyper(conn) => match conn.into_parts() {
                Some(parts) => parts.io.into_inner().into_inner(),
                None => return,
            },
            _ => return,
        };
        self.close_http1(wire, linger);
    }

    /// `linger` applies unless the client may still be sending a request body.
    fn close_http1(&mut self, wire: ConnectionIo<S>, linger: Linger) {
        let linger = if wire.is_eof() {
            Linger::No
        } else if self.info.state.has_read_body() {
            linger
        } else {
            Linger::UntilClosed
        };
        self.close_with(wire, Bytes::new(), linger);
    }

    /// The kernel delivers a response with `Connection: close` by itself, except during a shutdown:
    /// the client may have pipelined a request, and a container's network ends with its process.
    fn linger_after_response(&self) -> Linger {
        if self.guard.level() == Level::Running {
            Linger::No
        } else {
            Linger::UntilDelivered
        }
    }

    /// Takes the connection back from h2, and closes it.
    pub(super) fn close_http2(&mut self, linger: Linger) {
        let Stage::Http2 { conn, mut returned } = mem::replace(&mut self.stage, Stage::Closed)
        else {
            return;
        };
        drop(conn);
        if let Ok(wire) = returned.try_recv() {
            let linger = if self.was_evicted { Linger::No } else { linger };
            self.close_with(*wire, Bytes::new(), linger);
        }
    }

    /// Closes a connection after `header_timeout` expires.
    pub(super) fn time_out_head(&mut self) {
        match mem::replace(&mut self.stage, Stage::Closed) {
            // An incomplete HTTP/2 preface gets no response.
            Stage::Direct { wire, .. } => {
                let error = "the preface did not end within `header_timeout`";
                Reason::Http2Protocol.report_error(self.info.peer, &error);
                self.close_with(wire, Bytes::new(), Linger::No);
            }
            Stage::Hyper(conn) => {
                let Some(parts) = conn.into_parts() else {
                    return;
                };
                let status = StatusCode::REQUEST_TIMEOUT;
                let response = self.refusal(&parts.service, status, &parts.read_buf, None);
                let wire = parts.io.into_inner().into_inner();
                self.close_with(wire, response, Linger::UntilClosed);
            }
            other => self.stage = other,
        }
    }

    /// Returns whether hyper is known to be idle. After a request with a body, hyper may still be
    /// reading, and it does not expose that state.
    fn is_hyper_idle(&self) -> bool {
        !self.is_before_first_request() && !self.info.state.had_body()
    }

    /// Takes the connection back from hyper, which frees its buffers.
    fn return_to_direct(&mut self) {
        let Stage::Hyper(conn) = mem::replace(&mut self.stage, Stage::Closed) else {
            return;
        };
        let Some(parts) = conn.into_parts() else {
            return;
        };
        let mut wire = parts.io.into_inner().into_inner();
        wire.replay(&parts.read_buf);
        self.stage = Stage::Direct {
            wire,
            service: parts.service,
            exchange: None,
        };
    }

    /// Starts a graceful shutdown. Later HTTP/1 responses carry `Connection: close`.
    pub(super) fn drain(&mut self) {
        if mem::replace(&mut self.is_draining, true) {
            return;
        }
        self.info.state.set_closing();
        self.new_deadline = Some(Instant::now() + DRAIN_GRACE);
        self.send_goaway();
    }

    /// Sends GOAWAY on an HTTP/2 connection, at most once.
    pub(super) fn send_goaway(&mut self) {
        if let Stage::Http2 { conn, .. } = &mut self.stage
            && !mem::replace(&mut self.sent_goaway, true)
        {
            conn.shut_down_gracefully();
        }
    }
}

/// Returns whether an invalid head is a PROXY protocol header. Leading empty lines have already
/// been skipped.
fn is_proxy_header(head: &[u8]) -> bool {
    head.starts_with(V1) || head.starts_with(V2.trim_ascii_start())
}
