//! Relays messages between a module's WebSocket (through the queues in `link.rs`) and the network,
//! and performs the closing handshake (RFC 6455 §7).

use super::link::{CloseStatus, LinkEnd, Received, code};
use super::transport::Transport;
use bytes::Bytes;
use std::future::poll_fn;
use std::io::ErrorKind;
use std::pin::pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tungstenite::protocol::CloseFrame;
use tungstenite::{Error, Message};

/// How long to wait for the peer to acknowledge a module's close frame.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long to spend flushing and draining the stream before dropping it.
const LINGER: Duration = Duration::from_secs(1);

/// After this many pings, reading pauses until the pongs are flushed, so that they cannot
/// accumulate.
const MAX_UNANSWERED_PINGS: u32 = 64;

/// A ping is passed on to a connection that has been quiet for its idle timeout divided by this
/// number, so a peer cannot flood the other side with pings.
const PINGS_PER_IDLE_TIMEOUT: u32 = 20;

/// Why the message loop ended.
enum CloseCause {
    /// The other end of the link has closed.
    Local(CloseStatus),
    /// A close frame has arrived, or the connection has broken.
    Remote(CloseStatus),
    /// The gateway ends the connection, and does not wait for a close frame.
    Forced(CloseStatus),
}

/// Which side has ended a connection, and how.
pub(super) struct Closure {
    /// For the log of an accepted socket: `client`, `module` or `gateway`.
    pub(super) by: &'static str,
    pub(super) code: u16,
    pub(super) reason: String,
}

impl From<&CloseCause> for Closure {
    fn from(cause: &CloseCause) -> Self {
        // The reason in a close frame is application data, so it is not logged.
        let (by, close_status, reason) = match cause {
            CloseCause::Local(close_status) => ("module", close_status, "close frame"),
            CloseCause::Remote(lost) if lost.code == code::ABNORMAL => {
                ("client", lost, "connection closed without a close frame")
            }
            CloseCause::Remote(close_status) => ("client", close_status, "close frame"),
            CloseCause::Forced(close_status) => ("gateway", close_status, &*close_status.reason),
        };
        Self {
            by,
            code: close_status.code,
            reason: reason.to_owned(),
        }
    }
}

/// A network connection attached to one end of a link.
pub(super) struct Connection {
    transport: Transport,
    end: LinkEnd,
    /// Whether the stream must be flushed first. Until then, messages stay in the link, where they
    /// count towards the buffer limit.
    is_blocked: bool,
    /// The number of control frames whose replies may not have been flushed yet.
    unanswered_pings: u32,
    /// Announces pings to all connections of the invocation.
    pings: watch::Sender<()>,
}

impl Connection {
    pub(super) fn new(transport: Transport, end: LinkEnd, pings: watch::Sender<()>) -> Self {
        Self {
            transport,
            end,
            is_blocked: false,
            unanswered_pings: 0,
            pings,
        }
    }

    /// Runs until either side closes, the connection is idle for `idle_timeout`, or `stop`
    /// completes. The connection may be idle while `is_awaited` returns true.
    pub(super) async fn run(
        mut self,
        idle_timeout: Duration,
        is_awaited: impl Fn() -> bool,
        stop: impl Future<Output = CloseStatus>,
    ) -> Closure {
        let mut stop = pin!(stop);
        let mut idle = idle_timeout;
        let mut pings = self.pings.subscribe();
        let cause = loop {
            tokio::select! {
                biased;
                close_status = &mut stop => break CloseCause::Forced(close_status),
                cause = poll_fn(|cx| self.poll_messages(cx)) => break cause,
                _ = pings.changed() => self.relay_ping(idle_timeout).await,
                () = sleep(idle) => {}
            }
            idle = idle_timeout.saturating_sub(self.transport.last_activity().elapsed());
            if idle.is_zero() && is_awaited() && !self.is_blocked {
                idle = idle_timeout;
            } else if idle.is_zero() {
                break CloseCause::Forced(CloseStatus::new(
                    code::GOING_AWAY,
                    "the socket was idle",
                ));
            }
        };
        let closure = Closure::from(&cause);
        let unsent = match cause {
            CloseCause::Local(close_status) => {
                let response = timeout(CLOSE_TIMEOUT, self.close_and_wait(&close_status)).await;
                self.end
                    .disconnect(response.unwrap_or_else(|_| CloseStatus::lost()));
                None
            }
            CloseCause::Remote(close_status) => {
                self.end.disconnect(close_status);
                None
            }
            CloseCause::Forced(close_status) => {
                self.end.disconnect(close_status.clone());
                Some(close_status)
            }
        };
        let _ = timeout(LINGER, self.shut_down(unsent)).await;
        closure
    }

    /// Passes on the ping of another connection. A module sees no pings, so the quiet side of a
    /// relayed socket would otherwise time out, in the gateway or in a load balancer.
    async fn relay_ping(&mut self, idle_timeout: Duration) {
        let quiet_time = self.transport.last_activity().elapsed();
        if self.is_blocked || quiet_time < idle_timeout / PINGS_PER_IDLE_TIMEOUT {
            return;
        }
        poll_fn(|cx| {
            // Any error recurs on the next flush.
            let _ = self.transport.write(cx, Message::Ping(Bytes::new()));
            let _ = self.transport.poll_flush(cx);
            Poll::Ready(())
        })
        .await;
    }

    fn poll_messages(&mut self, cx: &mut Context<'_>) -> Poll<CloseCause> {
        if let Poll::Ready(cause) = self.poll_outgoing(cx) {
            return Poll::Ready(cause);
        }
        if let Poll::Ready(close_status) = self.end.poll_overflow(cx) {
            return Poll::Ready(CloseCause::Forced(close_status));
        }
        self.poll_incoming(cx)
    }

    fn poll_outgoing(&mut self, cx: &mut Context<'_>) -> Poll<CloseCause> {
        let lost = || Poll::Ready(CloseCause::Remote(CloseStatus::lost()));
        loop {
            if self.is_blocked && ready!(self.transport.poll_flush(cx)).is_err() {
                return lost();
            }
            self.is_blocked = false;
            let message = match self.end.poll_receive(cx) {
                Poll::Ready(Received::Message(message)) => message,
                Poll::Ready(Received::Closed(close_status)) if close_status.is_failure => {
                    return Poll::Ready(CloseCause::Forced(close_status));
                }
                Poll::Ready(Received::Closed(close_status)) => {
                    return Poll::Ready(CloseCause::Local(close_status));
                }
                Poll::Pending => break,
            };
            match self.transport.write(cx, message) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(error)) => return Poll::Ready(cause_from_error(&error)),
                Poll::Pending => self.is_blocked = true,
            }
        }
        self.is_blocked = true;
        if ready!(self.transport.poll_flush(cx)).is_err() {
            return lost();
        }
        self.is_blocked = false;
        Poll::Pending
    }

    fn poll_incoming(&mut self, cx: &mut Context<'_>) -> Poll<CloseCause> {
        loop {
            ready!(self.end.poll_capacity(cx));
            if self.unanswered_pings >= MAX_UNANSWERED_PINGS {
                if ready!(self.transport.poll_flush(cx)).is_err() {
                    return Poll::Ready(CloseCause::Remote(CloseStatus::lost()));
                }
                self.unanswered_pings = 0;
            }
            self.transport.limit_messages(self.end.peer_max_message());
            match ready!(self.transport.poll_read(cx)) {
                Ok(Message::Close(frame)) => {
                    return Poll::Ready(CloseCause::Remote(from_frame(frame)));
                }
                Ok(message @ (Message::Text(_) | Message::Binary(_))) => self.end.send(message),
                Ok(control) => {
                    self.unanswered_pings += 1;
                    if control.is_ping() {
                        self.pings.send_replace(());
                    }
                }
                Err(error) => return Poll::Ready(cause_from_error(&error)),
            }
        }
    }

    /// Sends a close frame, and returns the response. Messages that arrive before it are discarded.
    async fn close_and_wait(&mut self, close_status: &CloseStatus) -> CloseStatus {
        self.send_last_frame(Some(close_status)).await;
        loop {
            match poll_fn(|cx| self.transport.poll_read(cx)).await {
                Ok(Message::Close(frame)) => return from_frame(frame),
                Ok(_) => {}
                Err(_) => return CloseStatus::lost(),
            }
        }
    }

    /// Sends a close frame, or flushes the reply to the peer's close frame. Errors are ignored
    /// because the connection is closing anyway.
    async fn send_last_frame(&mut self, close_status: Option<&CloseStatus>) {
        let mut frame = close_status.and_then(to_frame);
        poll_fn(|cx| {
            if let Some(frame) = frame.take() {
                let _ = self.transport.write(cx, frame);
            }
            self.transport.poll_flush(cx).map(drop)
        })
        .await;
    }

    async fn shut_down(&mut self, unsent: Option<CloseStatus>) {
        self.send_last_frame(unsent.as_ref()).await;
        let io = self.transport.io();
        let _ = io.shutdown().await;
        // Drain the input, because unread bytes would cause a TCP reset and the peer could lose the
        // close frame.
        let _ = tokio::io::copy(io, &mut tokio::io::sink()).await;
    }
}

fn from_frame(frame: Option<CloseFrame>) -> CloseStatus {
    match frame {
        Some(frame) => CloseStatus::new(frame.code.into(), &frame.reason),
        None => CloseStatus::new(code::NONE, ""),
    }
}

fn to_frame(close_status: &CloseStatus) -> Option<Message> {
    match close_status.code {
        code::ABNORMAL => None,
        code::NONE => Some(Message::Close(None)),
        number => Some(Message::Close(Some(CloseFrame {
            code: number.into(),
            reason: close_status.reason.as_str().into(),
        }))),
    }
}

fn cause_from_error(error: &Error) -> CloseCause {
    use tungstenite::error::ProtocolError::ResetWithoutClosingHandshake;
    let close_status = match error {
        Error::Capacity(_) => CloseStatus::too_large(),
        Error::Utf8(_) => CloseStatus::failure(code::INVALID_TEXT, "the text is not valid UTF-8"),
        Error::Io(error) if error.kind() == ErrorKind::OutOfMemory => CloseStatus::overflow(),
        Error::Protocol(error) if *error != ResetWithoutClosingHandshake => {
            CloseStatus::failure(code::PROTOCOL_ERROR, "a frame is invalid")
        }
        _ => return CloseCause::Remote(CloseStatus::lost()),
    };
    CloseCause::Forced(close_status)
}
