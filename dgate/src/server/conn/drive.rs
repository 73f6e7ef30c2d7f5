//! The protocols of a connection, and the changes between its states.

use super::timers::{DRAIN_GRACE, FAR, LINGER_PAUSE, TICK};
use super::{Core, Handler, State};
use crate::server::call::Calls;
use crate::server::events::Events;
use crate::server::farewell::Farewell;
use crate::server::http2::Http2;
use crate::server::protocol::Begin;
use crate::server::refusal;
use crate::server::state::Phase;
use crate::server::wire::{Transport, Wire};
use bytes::Bytes;
use dgate_core::upstream::HeaderCase;
use http::StatusCode;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use std::mem;
use std::task::{Context, Poll, ready};
use tokio::time::Instant;

/// Added to hyper's limit for heads, so that the gateway's own limit answers: separators, the version, a long method.
const HEAD_SLACK: usize = 4 * 1024;
/// The least size of hyper's buffer for bodies and queued responses. hyper's own 408 KiB are much for each client that
/// reads slowly.
const BUFFER: usize = 128 * 1024;
/// hyper parses up to 100 headers on the stack. With any number set, it allocates for each request.
const HYPER_HEADERS: usize = 100;

impl<S, H> Core<S, H>
where
    S: Transport,
    H: Handler,
{
    /// Runs the protocol as far as it goes.
    pub(super) fn drive(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            match &mut self.state {
                State::Waiting { wire, .. } => match wire.poll_begin(cx, self.info.expect()) {
                    Poll::Ready(Ok(Begin::Http1)) => self.start_http1(cx),
                    Poll::Ready(Ok(Begin::Http2)) => self.start_http2(),
                    Poll::Ready(Ok(Begin::Nothing) | Err(_)) => return Poll::Ready(()),
                    Poll::Pending => {
                        let phase = self.note_head();
                        if self.drained.is_none() || phase != Phase::Idle || self.is_fresh() {
                            return Poll::Pending;
                        }
                        self.close();
                    }
                },
                State::Http1(conn) => match self.info.poll_by(&mut **conn, &self.waker, cx) {
                    Poll::Ready(result) => self.end_http1(result),
                    Poll::Pending => {
                        let state = &self.info.state;
                        if state.has_rest() && state.rest().pass_over(state, cx) {
                            continue;
                        }
                        // hyper flushes in every poll, so it has sent the head unless a write waits.
                        if state.phase() == Phase::Answer
                            && !state.is_blocked()
                            && !state.has_interim()
                            && let Some(events) = state.take_events()
                        {
                            self.start_events(events);
                            continue;
                        }
                        if self.note_head() != Phase::Idle {
                            return Poll::Pending;
                        }
                        // The response has been sent. Without the rest of the body, hyper ends the connection.
                        if self.info.state.is_closing() && self.info.state.rest().give_up() {
                            continue;
                        }
                        if self.drained.is_some() {
                            self.close();
                        } else if self.eager && self.can_park() {
                            self.quiet_since = Some(Instant::now());
                            self.park();
                        } else {
                            return Poll::Pending;
                        }
                    }
                },
                State::Events { wire, events, .. } => {
                    if let Err(error) = ready!(events.poll(wire, cx)) {
                        tracing::debug!(peer = %self.info.peer, %error, "connection failed");
                        return Poll::Ready(());
                    }
                    self.end_events();
                }
                State::Http2(conn) => {
                    if let Err(error) = ready!(conn.poll(cx)) {
                        tracing::debug!(peer = %self.info.peer, %error, "http/2 connection failed");
                    }
                    return Poll::Ready(());
                }
                State::Closing(farewell) => return farewell.poll(cx),
                State::Over => return Poll::Ready(()),
            }
        }
    }

    /// Starts the time limit of a head that has arrived in part. Most arrive whole and never get here.
    fn note_head(&mut self) -> Phase {
        let phase = self.info.state.phase();
        if phase != Phase::Head {
            self.head_since = None;
        } else if self.head_since.is_none() {
            let now = Instant::now();
            self.head_since = Some(now);
            self.rearm = self.limits.header_timeout.map(|timeout| now + timeout);
        }
        phase
    }

    fn is_fresh(&self) -> bool {
        self.info.state.requests() == 0
    }

    fn start_http1(&mut self, cx: &mut Context<'_>) {
        let State::Waiting { wire, calls } = mem::replace(&mut self.state, State::Over) else {
            return;
        };
        if self.is_fresh() {
            self.info.state.set_task(cx.waker());
        }
        // While the connection waited, the timer was set to the end of the idle time.
        let now = Instant::now();
        self.rearm = Some(now + self.tick);
        self.last_tick = now;
        let waited = self.quiet_since.take().map_or(FAR, |since| now - since);
        self.eager = self.is_fresh() || waited > TICK;
        let head = self.limits.max_header_bytes + self.limits.max_uri + HEAD_SLACK;
        let mut builder = http1::Builder::new();
        builder
            .header_read_timeout(None)
            .title_case_headers(calls.handler.header_case() == HeaderCase::Title)
            // A client that has closed its sending side may still wait for the response: `Wire::look` finds out.
            .half_close(true)
            .max_header_size(head)
            .max_buf_size(head.max(BUFFER));
        if self.limits.max_headers > HYPER_HEADERS {
            builder.max_headers(self.limits.max_headers);
        }
        let conn = builder
            .serve_connection(TokioIo::new(wire), calls)
            .with_upgrades();
        self.state = State::Http1(Box::new(conn));
    }

    fn start_http2(&mut self) {
        let State::Waiting { wire, calls } = mem::replace(&mut self.state, State::Over) else {
            return;
        };
        self.info.state.set_phase(Phase::Http2);
        self.head_since = None;
        self.quiet_since = None;
        self.state = State::Http2(Box::new(Http2::new(wire, calls, &self.limits)));
        if self.drained.is_some() {
            self.leave_http2();
        }
    }

    fn start_events(&mut self, events: Box<Events>) {
        self.park();
        if let State::Waiting { wire, calls } = mem::replace(&mut self.state, State::Over) {
            self.state = State::Events {
                wire,
                calls,
                events,
            };
        }
    }

    fn end_events(&mut self) {
        if let State::Events { wire, calls, .. } = mem::replace(&mut self.state, State::Over) {
            self.quiet_since = Some(Instant::now());
            self.state = State::Waiting { wire, calls };
        }
    }

    /// hyper has finished: the connection was upgraded or closed, or has failed.
    fn end_http1(&mut self, result: hyper::Result<()>) {
        let State::Http1(conn) = mem::replace(&mut self.state, State::Over) else {
            return;
        };
        let Some(parts) = conn.into_parts() else {
            return;
        };
        let wire = parts.io.into_inner();
        if let Some(status) = wire.refused() {
            let status = self.refine(status, &parts.read_buf);
            self.say_farewell(
                wire,
                self.refusal(&parts.service, status, &parts.read_buf),
                true,
            );
        } else if let Err(error) = result {
            // The response or the client broke off, so nothing can be sent any more.
            tracing::debug!(peer = %self.info.peer, %error, "connection failed");
        } else {
            // The end of a response may wait for room, also when the client sends no more.
            let linger = !wire.is_eof() && !self.info.state.has_read_body();
            self.say_farewell(wire, Bytes::new(), linger);
        }
    }

    /// hyper returns 431 also when the target alone is too long.
    fn refine(&self, status: StatusCode, head: &[u8]) -> StatusCode {
        let line = &head[..head.len().min(self.limits.max_uri + HEAD_SLACK)];
        if status == StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE
            && line.len() > self.limits.max_uri
            && !line.contains(&b'\n')
        {
            return StatusCode::URI_TOO_LONG;
        }
        status
    }

    fn refusal(&self, calls: &Calls<H>, status: StatusCode, head: &[u8]) -> Bytes {
        refusal::whole(
            status,
            &calls.handler.refusal(status),
            head.starts_with(b"HEAD "),
            calls.handler.header_case(),
        )
    }

    fn say_farewell(&mut self, wire: Wire<S>, out: Bytes, linger: bool) {
        let now = Instant::now();
        self.quiet_since = Some(now);
        self.rearm = Some(now + LINGER_PAUSE);
        let farewell = Farewell::new(wire, out, linger);
        self.state = State::Closing(Box::new(farewell));
    }

    /// Ends a connection that is between requests.
    pub(super) fn close(&mut self) {
        let wire = match mem::replace(&mut self.state, State::Over) {
            State::Waiting { wire, .. } => wire,
            State::Http1(conn) => match conn.into_parts() {
                Some(parts) => parts.io.into_inner(),
                None => return,
            },
            _ => return,
        };
        self.say_farewell(wire, Bytes::new(), false);
    }

    /// Ends a connection whose head did not end in time.
    pub(super) fn time_out_head(&mut self) {
        match mem::replace(&mut self.state, State::Over) {
            // A part of an HTTP/2 preface has no response.
            State::Waiting { wire, .. } => self.say_farewell(wire, Bytes::new(), false),
            State::Http1(conn) => {
                let Some(parts) = conn.into_parts() else {
                    return;
                };
                let status = StatusCode::REQUEST_TIMEOUT;
                let out = self.refusal(&parts.service, status, &parts.read_buf);
                self.say_farewell(parts.io.into_inner(), out, true);
            }
            other => self.state = other,
        }
    }

    /// Whether hyper is certainly idle between requests. After a request with a body it may still read, which cannot be
    /// seen from here.
    pub(super) fn can_park(&self) -> bool {
        !self.is_fresh() && !self.info.state.had_body()
    }

    /// Frees hyper's buffers until the next byte.
    pub(super) fn park(&mut self) {
        let State::Http1(conn) = mem::replace(&mut self.state, State::Over) else {
            return;
        };
        let Some(parts) = conn.into_parts() else {
            return;
        };
        let mut wire = parts.io.into_inner();
        wire.replay(&parts.read_buf);
        self.state = State::Waiting {
            wire,
            calls: parts.service,
        };
    }

    /// Begins the drain. HTTP/1 responses say `Connection: close` from now on.
    pub(super) fn drain(&mut self) {
        if self.drained.is_some() {
            return;
        }
        let now = Instant::now();
        self.drained = Some(now);
        self.info.state.set_closing();
        self.rearm = Some(now + DRAIN_GRACE);
        self.leave_http2();
    }

    /// Sends GOAWAY.
    pub(super) fn leave_http2(&mut self) {
        if let State::Http2(conn) = &mut self.state
            && !mem::replace(&mut self.leaving, true)
        {
            conn.leave();
        }
    }
}
