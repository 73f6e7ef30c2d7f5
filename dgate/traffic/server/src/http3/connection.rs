//! Serves an established HTTP/3 connection, spawning a task for each request.
//!
//! Graceful shutdown takes two steps, as in HTTP/2. The first GOAWAY tells the client to stop
//! sending requests. Shortly afterwards, a second GOAWAY identifies the last accepted request, so
//! that the client can retry any later ones.

use super::request::{self, Shared};
use super::transport::{Stream, Transport, code};
use crate::acceptor::{EVICTION_DELAY_HTTP2, EVICTION_DELAY_UNUSED, EvictionHandle};
use crate::conn::DRAIN_GRACE;
use crate::drain::{Guard, Level};
use crate::handler::Handler;
use crate::info::{ConnInfo, ConnLimits, InFlight};
use crate::report::Reason;
use crate::state::Phase;
use crate::streams::max_header_list;
use bytes::Bytes;
use h3::error::{Code, ConnectionError};
use parking_lot::Mutex;
use std::future::poll_fn;
use std::ops::ControlFlow::{self, Break, Continue};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Poll, Waker};
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

/// How long flow control may block a frame on the control stream.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between idle checks. Requests do not reset the timer.
const TICK: Duration = Duration::from_secs(1);
/// The interval while the connection is busy or is already queued for eviction.
const LONG_TICK: Duration = Duration::from_secs(4);
/// How long a closing connection waits for an unresponsive client to acknowledge the last
/// responses.
const ACK_TIMEOUT: Duration = Duration::from_secs(3);
/// An upper bound on the head size, because h3 panics if the fields overflow a `HeaderMap`. A map
/// holds 24,576 entries, and each field counts at least 32 bytes towards the size.
const LARGEST_HEAD: usize = 24_576 * 32;

/// Serves a connection until it closes. Graceful shutdown waits for `guard`.
pub(super) async fn serve<H: Handler>(
    quic: quinn::Connection,
    info: Arc<ConnInfo>,
    limits: ConnLimits,
    max_streams: u32,
    handler: H,
    guard: Guard,
) {
    let _ = info.drain.set(guard.drain());
    // Streams are counted in the same way as for HTTP/2.
    info.state.set_phase(Phase::Http2);
    let task = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
    guard.watch(&task);
    let max_head = max_header_list(&limits).min(LARGEST_HEAD);
    let next_stream = Arc::<Mutex<Option<Stream>>>::default();
    let mut builder = h3::server::builder();
    // Some clients fail on the reserved frame that h3 would send after a response.
    builder
        .send_grease(false)
        .max_field_section_size(max_head as u64);
    let build = builder.build(Transport::new(quic.clone(), next_stream.clone()));
    let Ok(Ok(h3)) = timeout(CONTROL_TIMEOUT, Box::pin(build)).await else {
        return quic.close(code(Code::H3_GENERAL_PROTOCOL_ERROR), b"");
    };
    let shared = Arc::new(Shared::new(quic, info, limits, max_streams, handler));
    let mut connection = Connection {
        h3,
        next_stream,
        max_head,
        shared: shared.clone(),
        guard,
        task,
        stage: Stage::Serving,
        requests: 0,
        idle_since: None,
        eviction_handle: None,
        last_received: None,
    };
    // h3 closes the connection when it is dropped.
    tokio::select! {
        biased;
        _ = connection.run() => (),
        _ = shared.credit.run(&shared.quic) => (),
    }
}

struct Connection<H> {
    h3: h3::server::Connection<Transport, Bytes>,
    /// The stream that h3 accepts next.
    next_stream: Arc<Mutex<Option<Stream>>>,
    max_head: usize,
    shared: Arc<Shared<H>>,
    guard: Guard,
    /// Woken on shutdown and on eviction.
    task: Waker,
    stage: Stage,
    /// The number of requests at the last tick.
    requests: u32,
    /// The first tick that found the connection idle.
    idle_since: Option<Instant>,
    eviction_handle: Option<EvictionHandle>,
    /// While closing, the number of received packets and when that number last changed.
    last_received: Option<(u64, Instant)>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Serving,
    /// Graceful shutdown has started. Requests already in transit are still served.
    Draining,
    /// Further requests are rejected.
    Rejecting,
    /// The client has sent GOAWAY, and h3 has finished.
    Finished,
}

impl<H: Handler> Connection<H> {
    async fn run(&mut self) -> ControlFlow<()> {
        let quic = self.shared.quic.clone();
        let mut accept = pin!(quic.accept_bi());
        let mut tick = pin!(sleep_until(self.next_tick()));
        // Streams are accepted from quinn here, and passed to h3 through `next_stream`. While a
        // stream waits there, this holds quinn's `stopped` future for it, and only the h3 branch
        // below is enabled.
        let mut stopped = None;
        loop {
            let guard = &self.guard;
            let eviction_handle = &self.eviction_handle;
            let stage = self.stage;
            let close_requested = poll_fn(|_| match guard.level() {
                Level::Forced => Poll::Ready(()),
                Level::Draining if stage == Stage::Serving => Poll::Ready(()),
                _ if eviction_handle
                    .as_ref()
                    .is_some_and(EvictionHandle::is_evicted) =>
                {
                    Poll::Ready(())
                }
                _ => Poll::Pending,
            });
            tokio::select! {
                biased;
                () = close_requested, if stopped.is_none() => {
                    self.on_close_request().await?;
                    tick.as_mut().reset(self.next_tick());
                }
                () = &mut tick, if stopped.is_none() => {
                    self.on_tick().await?;
                    tick.as_mut().reset(self.next_tick());
                }
                accepted = &mut accept, if stopped.is_none() => {
                    accept.set(quic.accept_bi());
                    let (mut send, mut recv) = match accepted {
                        Ok(halves) => halves,
                        Err(error) => return self.on_closed(&error),
                    };
                    if self.stage >= Stage::Rejecting {
                        let _ = send.reset(code(Code::H3_REQUEST_REJECTED));
                        let _ = recv.stop(code(Code::H3_REQUEST_REJECTED));
                        continue;
                    }
                    stopped = Some(send.stopped());
                    *self.next_stream.lock() = Some(Stream::new(send, recv, self.max_head));
                }
                accepted = self.h3.accept(), if stage < Stage::Finished => match (accepted, stopped.take()) {
                    (Ok(Some(resolver)), Some(stopped)) => {
                        if let Some(eviction_handle) = &self.eviction_handle {
                            eviction_handle.cancel();
                        }
                        let running = InFlight::begin(&self.shared.info, false);
                        tokio::spawn(request::serve(self.shared.clone(), resolver, stopped, running));
                    }
                    (Ok(_), _) => {
                        self.stage = Stage::Finished;
                        tick.as_mut().reset(self.next_tick());
                    }
                    (Err(error), _) => return self.on_error(&error),
                },
            }
        }
    }

    /// Handles server shutdown, or eviction at the connection limit.
    async fn on_close_request(&mut self) -> ControlFlow<()> {
        if self.guard.level() == Level::Forced {
            return Break(());
        }
        if self
            .eviction_handle
            .take()
            .is_some_and(|eviction_handle| eviction_handle.is_evicted())
        {
            Reason::IdleEviction.report_for(self.shared.info.peer);
            self.send_final_goaway().await?;
            // Closing discards what quinn has not sent.
            tokio::task::yield_now().await;
            return Break(());
        }
        self.update_idle_time();
        self.send_first_goaway().await
    }

    async fn on_tick(&mut self) -> ControlFlow<()> {
        let was_idle = self.idle_since.is_some();
        let idle = self.update_idle_time();
        let stage = self.stage;
        match stage {
            Stage::Serving if self.shared.has_too_many_failed_streams() => {
                self.eviction_handle = None;
                self.send_first_goaway().await
            }
            Stage::Serving => {
                let Some(idle) = idle else {
                    self.eviction_handle = None;
                    return Continue(());
                };
                let idle_timeout = self.shared.limits.idle_timeout;
                if idle_timeout.is_some_and(|limit| idle >= limit) {
                    self.eviction_handle = None;
                    return self.send_first_goaway().await;
                }
                let due = match self.requests {
                    0 => EVICTION_DELAY_UNUSED,
                    _ => EVICTION_DELAY_HTTP2,
                };
                if idle >= due && self.eviction_handle.is_none() {
                    let permit = self.shared.info.permit.as_ref();
                    self.eviction_handle = permit.map(|permit| permit.mark_evictable(&self.task));
                }
                Continue(())
            }
            // The connection has been idle for a whole tick, so the client has had time to read the
            // responses that it acknowledged.
            _ if was_idle && idle.is_some() => Break(()),
            Stage::Draining => self.send_final_goaway().await,
            _ if self.is_client_gone() => {
                Reason::Unreachable.report_for(self.shared.info.peer);
                Break(())
            }
            Stage::Rejecting | Stage::Finished => Continue(()),
        }
    }

    /// Returns whether only acknowledgements are outstanding and the client is unresponsive, so
    /// that shutdown need not wait.
    fn is_client_gone(&mut self) -> bool {
        let packets = self.shared.quic.stats().udp_rx.datagrams;
        let running = self.shared.info.state.streams() > self.shared.unacknowledged.load(Relaxed);
        self.last_received
            .take_if(|(last, _)| running || *last != packets);
        let (_, since) = self.last_received.get_or_insert((packets, Instant::now()));
        since.elapsed() >= ACK_TIMEOUT
    }

    /// How long the connection has been idle. `None` if it has had a request since the last call.
    fn update_idle_time(&mut self) -> Option<Duration> {
        let state = &self.shared.info.state;
        let before = std::mem::replace(&mut self.requests, state.requests());
        if state.streams() > 0 {
            self.idle_since = None;
            return None;
        }
        if before != self.requests {
            self.idle_since = Some(Instant::now());
            return None;
        }
        Some(self.idle_since.get_or_insert_with(Instant::now).elapsed())
    }

    fn next_tick(&self) -> Instant {
        let now = Instant::now();
        let can_tick_slowly =
            self.eviction_handle.is_some() || self.shared.info.state.streams() > 0;
        let tick = if can_tick_slowly { LONG_TICK } else { TICK };
        match (self.stage, self.shared.limits.idle_timeout) {
            (Stage::Serving, Some(idle)) => {
                let deadline = self.idle_since.unwrap_or(now) + idle;
                deadline.min(now + tick.min(idle / 2))
            }
            (Stage::Serving, None) => now + tick,
            _ => now + DRAIN_GRACE,
        }
    }

    /// Sends the first GOAWAY.
    async fn send_first_goaway(&mut self) -> ControlFlow<()> {
        self.stage = Stage::Draining;
        // Before the first request, h3's GOAWAY would reject every request, including one that is
        // probably in transit.
        match self.shared.info.state.requests() {
            0 => Continue(()),
            _ => self.go_away(usize::MAX).await,
        }
    }

    /// Sends the second GOAWAY, with the ID that follows the last accepted stream.
    async fn send_final_goaway(&mut self) -> ControlFlow<()> {
        self.stage = Stage::Rejecting;
        self.go_away(1).await
    }

    /// Sends a GOAWAY whose stream ID lies `after_last` requests beyond the last accepted one.
    async fn go_away(&mut self, after_last: usize) -> ControlFlow<()> {
        match Box::pin(timeout(CONTROL_TIMEOUT, self.h3.shutdown(after_last))).await {
            Ok(Ok(())) => Continue(()),
            Ok(Err(error)) => self.on_error(&error),
            Err(_) => Break(()),
        }
    }

    fn on_closed(&self, error: &quinn::ConnectionError) -> ControlFlow<()> {
        let info = &self.shared.info;
        match error {
            quinn::ConnectionError::TimedOut if info.state.streams() > 0 => {
                Reason::Unreachable.report_for(info.peer);
            }
            quinn::ConnectionError::TransportError(_) => {
                Reason::Http3Protocol.report_error(info.peer, error);
            }
            _ => (),
        }
        Break(())
    }

    fn on_error(&self, error: &ConnectionError) -> ControlFlow<()> {
        if let ConnectionError::Local { .. } = error {
            Reason::Http3Protocol.report_error(self.shared.info.peer, error);
        }
        Break(())
    }
}
