//! Relays bytes between a client and a `tcp://` endpoint. Unlike a [tunnel](mod@super::tunnel), a
//! relay distinguishes a reset from an orderly close, and propagates either one after delivering
//! the preceding bytes.

use super::direction::{CopyOutcome, Direction, Stage};
use crate::wire::peer_liveness::{DELIVERY_TIMEOUT, delivered};
use crate::wire::write_batching::{self, BatchedStream};
use socket2::SockRef;
use std::cell::Cell;
use std::future::poll_fn;
use std::mem::{MaybeUninit, take};
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::sleep;

/// Maximum size of a read, and thus of the data buffered for a slow receiver.
const BUFFER_SIZE: usize = 128 * 1024;
/// The number of idle checks per timeout period. Periodic checks avoid a timer reset or clock read
/// per message, but the timeout may fire up to an eighth late.
const CHECKS_PER_LIMIT: u32 = 8;

thread_local! {
    static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// The byte counts and end reason of a relayed connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RelaySummary {
    /// Bytes to the client.
    pub sent: u64,
    /// Bytes from the client.
    pub received: u64,
    /// The reason that the connection ended.
    pub end: RelayEnd,
    /// Whether to reset the client's connection, so that truncated data is not mistaken for a
    /// complete stream.
    pub needs_reset: bool,
}

/// Why a connection has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RelayEnd {
    /// Both sides closed cleanly, the client first.
    ClientClosed,
    /// Both sides closed cleanly, the upstream first.
    UpstreamClosed,
    /// The client reset the connection or became unreachable.
    ClientReset,
    /// The upstream reset the connection or became unreachable.
    UpstreamReset,
    /// The idle timeout expired.
    Idle,
    /// The gateway closed the connection.
    Aborted,
}

/// Copies bytes in both directions until both sides close, one resets, the connection is idle for
/// `idle_timeout`, or `abort` completes.
pub(crate) async fn relay<C: AsyncRead + AsyncWrite + Unpin>(
    client: &mut C,
    upstream: &mut BatchedStream,
    idle_timeout: Option<Duration>,
    abort: impl Future<Output = ()>,
) -> RelaySummary {
    let mut relay = Relay {
        client: Side::new(client),
        upstream: Side::new(upstream),
        first_to_close: None,
    };
    let end = tokio::select! {
        biased;
        () = abort => RelayEnd::Aborted,
        end = relay.run(idle_timeout) => end,
    };
    // Send a reset, because after an orderly close the upstream would mistake truncated data for a
    // complete stream.
    if matches!(end, RelayEnd::ClientReset | RelayEnd::Aborted) || relay.client.unsent() > 0 {
        let socket = SockRef::from(relay.upstream.io.as_ref());
        // This only fails if the connection has ended already.
        let _ = socket.set_linger(Some(Duration::ZERO));
    }
    RelaySummary {
        sent: relay.upstream.read - relay.upstream.unsent(),
        received: relay.client.read,
        end,
        needs_reset: matches!(end, RelayEnd::UpstreamReset | RelayEnd::Aborted)
            || relay.upstream.unsent() > 0,
    }
}

struct Relay<'a, C> {
    client: Side<'a, C>,
    upstream: Side<'a, BatchedStream>,
    first_to_close: Option<RelayEnd>,
}

impl<C: AsyncRead + AsyncWrite + Unpin> Relay<'_, C> {
    async fn run(&mut self, idle_timeout: Option<Duration>) -> RelayEnd {
        self.copy_until(Self::has_ended, idle_timeout).await;
        let end = if self.client.is_broken {
            RelayEnd::ClientReset
        } else if self.upstream.is_broken {
            RelayEnd::UpstreamReset
        } else if self.has_ended() {
            return self.first_to_close.unwrap_or(RelayEnd::ClientClosed);
        } else {
            return RelayEnd::Idle;
        };
        self.copy_until(Self::is_drained, Some(DELIVERY_TIMEOUT))
            .await;
        if !self.upstream.is_broken && self.client.is_closed() {
            delivered(self.upstream.io.as_ref()).await;
        }
        end
    }

    fn has_ended(&self) -> bool {
        let is_broken = self.client.is_broken || self.upstream.is_broken;
        is_broken || (self.client.is_closed() && self.upstream.is_closed())
    }

    /// Returns whether the bytes received before a reset have been forwarded or can no longer be
    /// delivered.
    fn is_drained(&self) -> bool {
        match (self.client.is_broken, self.upstream.is_broken) {
            (true, false) => self.client.is_closed(),
            (false, true) => self.upstream.is_closed(),
            _ => true,
        }
    }

    /// Copies in both directions until `is_done` returns true or the connection has been idle for
    /// `limit`.
    async fn copy_until(&mut self, is_done: impl Fn(&Self) -> bool, limit: Option<Duration>) {
        let check_interval = limit.map(|limit| limit / CHECKS_PER_LIMIT);
        let mut timer = pin!(check_interval.map(sleep));
        let mut idle_checks = 0;
        poll_fn(|cx| {
            // Poll the timer first, because a busy direction exhausts the task's cooperative
            // budget.
            while let Some(check) = timer.as_mut().as_pin_mut()
                && check.poll(cx).is_ready()
            {
                let made_progress = take(&mut self.client.output.made_progress)
                    | take(&mut self.upstream.output.made_progress);
                idle_checks = if made_progress { 0 } else { idle_checks + 1 };
                if idle_checks == CHECKS_PER_LIMIT {
                    return Poll::Ready(());
                }
                timer.set(check_interval.map(sleep));
            }
            let mut buffer = BUFFER.take();
            buffer.reserve_exact(BUFFER_SIZE);
            while !is_done(self) && self.copy_both_ways(buffer.spare_capacity_mut(), cx) {}
            BUFFER.set(buffer);
            if is_done(self) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await
    }

    /// Advances each direction by one step so that neither starves the other. Returns whether
    /// either made progress.
    fn copy_both_ways(&mut self, scratch: &mut [MaybeUninit<u8>], cx: &mut Context<'_>) -> bool {
        let client_progressed = self.client.copy_to(&mut self.upstream, scratch, cx);
        if self.client.output.stage != Stage::Open {
            self.first_to_close.get_or_insert(RelayEnd::ClientClosed);
        }
        let upstream_progressed = self.upstream.copy_to(&mut self.client, scratch, cx);
        if self.upstream.output.stage != Stage::Open {
            self.first_to_close.get_or_insert(RelayEnd::UpstreamClosed);
        }
        client_progressed || upstream_progressed
    }
}

/// The client or the upstream.
struct Side<'a, T> {
    io: &'a mut T,
    /// The direction from this side to the other one.
    output: Direction,
    /// The number of bytes read from this side.
    read: u64,
    /// Whether a read or write has failed. The kernel reports a reset only once, so a read after a
    /// failed write sees a normal EOF.
    is_broken: bool,
}

impl<'a, T: AsyncRead + Unpin> Side<'a, T> {
    fn new(io: &'a mut T) -> Self {
        Self {
            io,
            read: 0,
            output: Direction::default(),
            is_broken: false,
        }
    }

    fn is_closed(&self) -> bool {
        self.output.stage == Stage::Closed
    }

    fn unsent(&self) -> u64 {
        self.output.unsent.len() as u64
    }

    /// Performs one step of copying from this side to `other`. Returns whether it made progress.
    fn copy_to(
        &mut self,
        other: &mut Side<'_, impl AsyncWrite + Unpin>,
        scratch: &mut [MaybeUninit<u8>],
        cx: &mut Context<'_>,
    ) -> bool {
        if self.is_closed() {
            return false;
        }
        if other.is_broken {
            return self.discard(scratch, cx);
        }
        // A batched write can fail or block after it was accepted, which only a flush reveals.
        self.output.unflushed = true;
        let flushed = match self.output.stage {
            Stage::Open => self.output.poll_flush(other.io, cx),
            _ => write_batching::without_batching(|| self.output.poll_flush(other.io, cx)),
        };
        match flushed {
            Poll::Pending => return false,
            Poll::Ready(Ok(())) => {}
            Poll::Ready(Err(_)) => {
                other.is_broken = true;
                return true;
            }
        }
        if self.output.stage == Stage::Closing {
            if !self.is_broken && Pin::new(&mut *other.io).poll_shutdown(cx).is_pending() {
                return false;
            }
            self.output.stage = Stage::Closed;
            return true;
        }
        let count = |bytes: &[u8]| self.read += bytes.len() as u64;
        match self.output.copy_once(self.io, other.io, scratch, cx, count) {
            CopyOutcome::Pending => return false,
            CopyOutcome::Bytes | CopyOutcome::Eof => {}
            CopyOutcome::SenderFailed => self.is_broken = true,
            CopyOutcome::ReceiverFailed => other.is_broken = true,
        }
        true
    }

    /// Reads and discards bytes after the other side has failed. This peer might not read the data
    /// sent to it until its own writes complete.
    fn discard(&mut self, scratch: &mut [MaybeUninit<u8>], cx: &mut Context<'_>) -> bool {
        let mut sink = tokio::io::sink();
        let outcome = Direction::default().copy_once(self.io, &mut sink, scratch, cx, |_| ());
        self.is_broken |= outcome == CopyOutcome::SenderFailed;
        outcome == CopyOutcome::Bytes
    }
}
