//! Implements lingering close, the last stage of a client connection: sends the remaining output,
//! shuts down the write side, and discards further input until the client has the output.
//!
//! Written is not delivered. The kernel may hold the end of a response for a long time, and a closed
//! socket responds to any input with a reset, which discards that data. HTTP/2 and WebSocket
//! clients send frames while they read, and HTTP/1 clients may still be uploading.

use crate::drain::Level;
use crate::info::ConnInfo;
use crate::report::Reason;
use crate::unread_body::{LINGER, LINGER_BYTES, LINGER_READ_TIMEOUT};
use crate::wire::{ConnectionIo, Transport};
use bytes::{Buf, Bytes};
use dgate_core::internal::peer_liveness::{DeadPeerDetector, has_undelivered_bytes};
use std::future::poll_fn;
use std::mem::{MaybeUninit, take};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::ReadBuf;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep_until};

/// The buffer size for discarding a rejected upload.
const LINGER_READ: usize = 16 * 1024;
/// The bounds of the interval between two checks. The kernel has no event for a delivery.
pub(super) const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(10);
const MAX_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// What a closing connection waits for after its last write. The wait ends early when the client
/// closes, and any input changes it to [`Self::UntilClosed`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Linger {
    /// Nothing, because the client will send nothing more, or because its slot is needed.
    No,
    /// The client has acknowledged all output.
    UntilDelivered,
    /// A second of silence after the delivery, for a client that has already ignored a request to
    /// close, but may still be reading.
    Briefly,
    /// [`LINGER_READ_TIMEOUT`] of silence after the delivery.
    UntilClosed,
}

impl Linger {
    fn silence(self) -> Duration {
        match self {
            Self::No | Self::UntilDelivered => Duration::ZERO,
            Self::Briefly => Duration::from_secs(1),
            Self::UntilClosed => LINGER_READ_TIMEOUT,
        }
    }
}

/// A connection that is being closed.
#[derive(Debug)]
pub(super) struct LingeringClose<S> {
    stream: S,
    info: Arc<ConnInfo>,
    unsent: Bytes,
    linger: Linger,
    /// Whether all output has been written to the kernel and the write side is shut down.
    is_write_closed: bool,
    discard_budget: usize,
    /// How long the client may leave the output unread.
    idle_timeout: Option<Duration>,
    ack_watch: DeadPeerDetector,
    /// Whether bytes were discarded since the last check.
    has_discarded: bool,
    started_at: Instant,
    active_at: Instant,
    delivered_at: Option<Instant>,
}

impl<S: Transport> LingeringClose<S> {
    pub(super) fn new(
        mut wire: ConnectionIo<S>,
        unsent: Bytes,
        linger: Linger,
        idle_timeout: Option<Duration>,
    ) -> Self {
        wire.set_reset_on_drop(false);
        let (stream, info) = wire.into_parts();
        let now = Instant::now();
        Self {
            stream,
            info,
            unsent,
            linger,
            is_write_closed: false,
            discard_budget: LINGER_BYTES,
            idle_timeout,
            ack_watch: DeadPeerDetector::new(LINGER_READ_TIMEOUT),
            has_discarded: false,
            started_at: now,
            active_at: now,
            delivered_at: None,
        }
    }

    /// Completes when the stream can be dropped. The caller must also call [`Self::check`].
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while !self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.unsent)) {
                Ok(0) | Err(_) => return Poll::Ready(()),
                Ok(n) => self.unsent.advance(n),
            }
        }
        if !self.is_write_closed {
            // The shutdown also flushes, so the end of the response, TLS's `close_notify` and the
            // FIN share one packet.
            if ready!(Pin::new(&mut self.stream).poll_shutdown(cx)).is_err() {
                return Poll::Ready(());
            }
            self.is_write_closed = true;
        }
        loop {
            let mut storage = [const { MaybeUninit::<u8>::uninit() }; LINGER_READ];
            let mut buf = ReadBuf::uninit(&mut storage);
            match Pin::new(&mut self.stream).poll_read(cx, &mut buf) {
                Poll::Pending if self.linger != Linger::No => return Poll::Pending,
                // An unexpected pipelined request must be discarded too.
                Poll::Ready(Ok(())) if (1..self.discard_budget).contains(&buf.filled().len()) => {
                    self.discard_budget -= buf.filled().len();
                    self.has_discarded = true;
                    self.linger = Linger::UntilClosed;
                }
                _ => return Poll::Ready(()),
            }
        }
    }

    /// Applies the timeouts. Returns the time of the next check, or `None` if the stream can be
    /// dropped.
    pub(super) fn check(&mut self, now: Instant) -> Option<Instant> {
        let tcp = self.stream.tcp();
        let acks = tcp.map_or(Ok(false), |tcp| self.ack_watch.check(tcp));
        let is_delivered = self.is_write_closed && !tcp.is_some_and(has_undelivered_bytes);
        let has_discarded = take(&mut self.has_discarded);
        if matches!(acks, Ok(true)) || (is_delivered && has_discarded) {
            self.active_at = now;
        }
        if is_delivered {
            let delivered_at = *self.delivered_at.get_or_insert(now);
            if now >= (delivered_at + LINGER).min(self.active_at + self.linger.silence()) {
                return None;
            }
        } else if self.is_write_closed && acks.is_err() {
            // A client that has vanished must not delay a shutdown. The kernel keeps retransmitting.
            return None;
        } else if self
            .idle_timeout
            .is_some_and(|timeout| now >= self.active_at + timeout)
        {
            Reason::Unread.report_for(self.info.peer);
            return None;
        }
        Some(now + (now - self.started_at).clamp(MIN_CHECK_INTERVAL, MAX_CHECK_INTERVAL))
    }

    /// Closes an upgraded connection in a new task, because its first task ended at the upgrade.
    /// Graceful shutdown waits for the new task.
    pub(super) fn spawn(mut self) {
        let (Some(drain), Ok(runtime)) = (self.info.drain.get(), Handle::try_current()) else {
            return;
        };
        let guard = drain.guard();
        if guard.level() == Level::Forced {
            return;
        }
        runtime.spawn(async move {
            let mut next_check = Some(self.started_at + MIN_CHECK_INTERVAL);
            while let Some(at) = next_check {
                tokio::select! {
                    biased;
                    () = guard.forced() => return,
                    () = sleep_until(at) => {}
                    () = poll_fn(|cx| self.poll(cx)) => return,
                }
                next_check = self.check(Instant::now());
            }
        });
    }
}
