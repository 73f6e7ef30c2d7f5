//! Upgraded connections such as WebSockets: copies bytes in both directions until one side has
//! finished.
//!
//! The bytes are not changed. For WebSockets, the frame headers are parsed (RFC 6455 §5.2) to log
//! who sent the first close frame, and to know where a frame ends. When the gateway shuts down, it
//! inserts its own close frame, 1001 "going away", there.

use super::connect::Stream;
use super::direction::{CopyOutcome, Direction, Stage};
use super::websocket_log::{ABNORMAL_CLOSURE, Closure, GOING_AWAY_CODE, NO_STATUS, WebSocketLog};
use crate::exchange::features::completion::TunnelToken;
use crate::exchange::features::socket_claim::ClaimedUpgrade;
use crate::log_limit::LogRateLimit;
use crate::wire::write_batching;
use bytes::Bytes;
use socket2::{SockRef, TcpKeepalive};
use std::any::Any;
use std::future::{Future, pending, poll_fn};
use std::mem::{MaybeUninit, take};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;

/// A close frame with status 1001, unmasked as a server sends it.
const GOING_AWAY: [u8; 4] = [0x88, 0x02, 0x03, 0xe9];
const CLOSE_OPCODE: u8 = 0x8;
/// How long the other side may take to respond to a close frame.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The idle timeout for a half-closed tunnel. A full close is indistinguishable from a half-close
/// until data is sent, and must not tie up two sockets indefinitely.
const HALF_CLOSED_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum size of a read, equal to the maximum TLS record size.
const BUFFER_SIZE: usize = 16 * 1024;
/// Considers an upstream dead after 90 s without a response. The listener sets the same options for
/// the client's side.
pub(super) const KEEP_ALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(60))
    .with_interval(Duration::from_secs(10))
    .with_retries(3);

/// Closes upgraded connections, such as WebSockets, during shutdown. The server stores it in the
/// exchange's `vars`.
#[derive(Clone)]
pub struct TunnelGuard(Arc<dyn Fn() -> Registration + Send + Sync>);

/// Ties one tunnel to its server's graceful shutdown. Used by `dgate-js`.
#[doc(hidden)]
pub struct Registration {
    /// A token that the tunnel holds until it closes.
    pub token: Box<dyn Any + Send>,
    /// Completes when the tunnel must end.
    pub shutdown: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl TunnelGuard {
    /// Creates a guard that calls `begin` for each new tunnel. The function returns a token to hold
    /// for the tunnel's lifetime, and a future that completes when the tunnel must close.
    pub fn new<T, F>(begin: impl Fn() -> (T, F) + Send + Sync + 'static) -> Self
    where
        T: Any + Send,
        F: Future<Output = ()> + Send + 'static,
    {
        Self(Arc::new(move || {
            let (token, shutdown) = begin();
            Registration {
                token: Box::new(token),
                shutdown: Box::pin(shutdown),
            }
        }))
    }

    /// Registers a tunnel. Without a guard, the shutdown future never completes. Used by
    /// `dgate-js`.
    #[doc(hidden)]
    pub fn register(guard: Option<Self>) -> Registration {
        match guard {
            Some(Self(register)) => register(),
            None => Registration {
                token: Box::new(()),
                shutdown: Box::pin(pending()),
            },
        }
    }
}

/// Spawns a task that tunnels between client and upstream once the 101 response is written. The
/// task holds `load` until either connection ends or `guard` signals a shutdown.
pub(crate) fn tunnel(
    client: ClaimedUpgrade,
    (upstream_io, prefetched): (Stream, Bytes),
    websocket: Option<WebSocketLog>,
    guard: Option<TunnelGuard>,
    completion: TunnelToken,
    load: impl Send + 'static,
) {
    // Detect a dead upstream by missing acknowledgements, so that a slow reader is not
    // disconnected.
    let upstream_io = match upstream_io.prepare_for_sharing() {
        Ok(io) => io,
        Err(error) => return tracing::debug!(%error, "cannot set up the tunnel to the upstream"),
    };
    // On an idle tunnel, only keep-alive probes can detect a dead peer.
    if let Err(error) = SockRef::from(upstream_io.tcp()).set_tcp_keepalive(&KEEP_ALIVE) {
        tracing::debug!(%error, "cannot set TCP keep-alive for a tunnel");
    }
    let Registration { token, shutdown } = TunnelGuard::register(guard);
    tokio::spawn(async move {
        let _held = (token, load);
        let Some(client) = client.open(&completion).await else {
            return;
        };
        let mut tunnel = pin!(copy_bidirectional(
            client,
            upstream_io,
            prefetched,
            websocket.is_some(),
            shutdown,
        ));
        // Each side flushes its writes completely, because after the other direction has
        // ended, nothing else would send the rest.
        let closure =
            poll_fn(|cx| write_batching::without_batching(|| tunnel.as_mut().poll(cx))).await;
        if let Some(log) = &websocket
            && let Some(closure) = closure
        {
            log.closed(closure.by, closure.code, closure.reason, &completion);
        }
    });
}

/// Copies bytes both ways until both directions close, and returns which side closed first.
/// `prefetched` is upstream data that was read together with the 101 response.
fn copy_bidirectional<C, U>(
    mut client: C,
    mut upstream: U,
    prefetched: Bytes,
    websocket: bool,
    shutdown: Pin<Box<dyn Future<Output = ()> + Send>>,
) -> impl Future<Output = Option<Closure>>
where
    C: AsyncRead + AsyncWrite + Unpin,
    U: AsyncRead + AsyncWrite + Unpin,
{
    let mut to_upstream = Direction::default();
    let mut to_client = Direction::default();
    let mut upstream_frames = FrameTracker::default();
    upstream_frames.scan(&prefetched);
    let mut client_frames = FrameTracker::default();
    let mut closure = upstream_frames.closure(CopyOutcome::Bytes, "upstream", "client");
    to_client.unsent = prefetched;
    // Becomes `None` once a shutdown has been requested.
    let mut shutdown = Some(shutdown);
    let mut client_close_timeout = HALF_CLOSED_TIMEOUT;
    let mut deadline = None;
    poll_fn(move |cx| {
        if shutdown
            .as_mut()
            .is_some_and(|end| end.as_mut().poll(cx).is_ready())
        {
            shutdown = None;
        }
        let scratch = &mut [const { MaybeUninit::<u8>::uninit() }; BUFFER_SIZE];
        // Alternate between the directions so that neither starves the other.
        let mut made_progress = true;
        while made_progress {
            made_progress = false;
            if to_upstream.send(&mut upstream, cx) {
                let outcome = to_upstream.copy_once(
                    &mut client,
                    &mut upstream,
                    scratch,
                    cx,
                    |read: &[u8]| {
                        if websocket {
                            client_frames.scan(read);
                        }
                    },
                );
                closure = closure.or_else(|| client_frames.closure(outcome, "client", "upstream"));
                made_progress = outcome != CopyOutcome::Pending;
            } else if to_upstream.stage != Stage::Open {
                closure = closure.or(Some(connection_lost("upstream")));
            }
            if !to_client.send(&mut client, cx) {
                if to_client.stage != Stage::Open {
                    closure = closure.or(Some(connection_lost("client")));
                }
                continue;
            }
            if shutdown.is_none() && (!websocket || upstream_frames.is_at_boundary()) {
                if websocket {
                    to_client.unsent = Bytes::from_static(&GOING_AWAY);
                }
                closure = closure.or(Some(Closure {
                    by: "gateway",
                    code: GOING_AWAY_CODE,
                    reason: "shutdown",
                }));
                to_client.stage = Stage::Closing;
                client_close_timeout = CLOSE_TIMEOUT;
                made_progress = true;
            } else {
                let outcome = to_client.copy_once(
                    &mut upstream,
                    &mut client,
                    scratch,
                    cx,
                    |read: &[u8]| upstream_frames.scan(read),
                );
                closure =
                    closure.or_else(|| upstream_frames.closure(outcome, "upstream", "client"));
                made_progress |= outcome != CopyOutcome::Pending;
            }
        }
        let limit = match (to_upstream.stage, to_client.stage) {
            (Stage::Closed, Stage::Closed) => return Poll::Ready(closure),
            (_, Stage::Closed) => client_close_timeout,
            (Stage::Closed, _) => HALF_CLOSED_TIMEOUT,
            _ => return Poll::Pending,
        };
        let deadline = deadline.get_or_insert_with(|| Box::pin(tokio::time::sleep(limit)));
        if (take(&mut to_upstream.made_progress) | take(&mut to_client.made_progress))
            && limit == HALF_CLOSED_TIMEOUT
        {
            deadline.as_mut().reset(Instant::now() + limit);
        }
        // A busy direction exhausts the task's cooperative budget, which would keep the timer from
        // firing.
        let expired = pin!(tokio::task::unconstrained(deadline)).poll(cx);
        if expired.is_ready() && limit == HALF_CLOSED_TIMEOUT {
            report_half_closed();
        }
        expired.map(|()| closure)
    })
}

fn connection_lost(by: &'static str) -> Closure {
    Closure {
        by,
        code: ABNORMAL_CLOSURE,
        reason: "connection reset or timed out",
    }
}

#[cold]
fn report_half_closed() {
    static RATE: LogRateLimit = LogRateLimit::new(5);
    let reason = "half_closed";
    crate::metrics::closed_connections_counter(reason).increment(1);
    if let Some(suppressed) = RATE.admit() {
        let suppressed = (suppressed > 0).then_some(suppressed);
        tracing::info!(reason, suppressed, "closed an idle half-closed tunnel");
    }
}

/// Tracks frame boundaries and the close code in one direction of a WebSocket.
#[derive(Default)]
struct FrameTracker {
    head: [u8; 14],
    head_length: usize,
    /// The number of bytes remaining in the current payload.
    payload: u64,
    /// The status code of the first close frame. It is initialized with the frame's masking key,
    /// and the payload bytes are XORed into it to unmask them.
    close_code: Option<[u8; 2]>,
    /// The number of `close_code` bytes not yet received.
    missing_code_bytes: u8,
}

impl FrameTracker {
    /// Whether the next byte starts a frame.
    fn is_at_boundary(&self) -> bool {
        self.head_length == 0 && self.payload == 0
    }

    fn scan(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            if self.missing_code_bytes > 0
                && let Some(code) = &mut self.close_code
            {
                code[usize::from(2 - self.missing_code_bytes)] ^= bytes[0];
                self.missing_code_bytes -= 1;
                self.payload -= 1;
                bytes = &bytes[1..];
                continue;
            }
            if self.payload > 0 {
                let skip = self.payload.min(bytes.len() as u64);
                self.payload -= skip;
                bytes = &bytes[skip as usize..];
                continue;
            }
            self.head[self.head_length] = bytes[0];
            self.head_length += 1;
            bytes = &bytes[1..];
            if let Some(length) = self.length() {
                self.payload = length;
                if self.head[0] & 0x0f == CLOSE_OPCODE && self.close_code.is_none() {
                    self.begin_close_code();
                }
                self.head_length = 0;
            }
        }
    }

    fn begin_close_code(&mut self) {
        if self.payload < 2 {
            self.close_code = Some(NO_STATUS.to_be_bytes());
            return;
        }
        self.missing_code_bytes = 2;
        self.close_code = Some(match self.head[..self.head_length] {
            [_, length, .., first, second, _, _] if length & 0x80 != 0 => [first, second],
            _ => [0, 0],
        });
    }

    /// Returns how the tunnel is ending, if the last read in this direction shows it.
    fn closure(
        &self,
        outcome: CopyOutcome,
        sender: &'static str,
        receiver: &'static str,
    ) -> Option<Closure> {
        if let Some(code) = self.close_code
            && self.missing_code_bytes == 0
        {
            return Some(Closure {
                by: sender,
                code: u16::from_be_bytes(code),
                reason: "close frame",
            });
        }
        match outcome {
            CopyOutcome::Pending | CopyOutcome::Bytes => None,
            CopyOutcome::Eof => Some(Closure {
                by: sender,
                code: ABNORMAL_CLOSURE,
                reason: "connection closed without a close frame",
            }),
            CopyOutcome::SenderFailed => Some(connection_lost(sender)),
            CopyOutcome::ReceiverFailed => Some(connection_lost(receiver)),
        }
    }

    /// The length of the payload, after the whole frame header was read.
    fn length(&self) -> Option<u64> {
        if self.head_length < 2 {
            return None;
        }
        let second = self.head[1];
        let extended = match second & 0x7f {
            126 => 2,
            127 => 8,
            _ => 0,
        };
        let mask = if second & 0x80 == 0 { 0 } else { 4 };
        if self.head_length < 2 + extended + mask {
            return None;
        }
        if extended == 0 {
            return Some(u64::from(second & 0x7f));
        }
        Some(
            self.head[2..2 + extended]
                .iter()
                .fold(0, |n, b| (n << 8) | u64::from(*b)),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[test]
    fn follows_frames_in_any_chunks() {
        let mut stream = vec![0x81, 5];
        stream.extend(b"hello");
        stream.extend([0x82, 126, 1, 0]);
        stream.extend([7; 256]);
        stream.extend([0x82, 127, 0, 0, 0, 0, 0, 1, 0, 0]);
        stream.extend(vec![9; 65536]);
        stream.extend([0x89, 0x80, 1, 2, 3, 4]);
        let ends = [7, 7 + 260, 7 + 260 + 65546, 7 + 260 + 65546 + 6];
        for piece in [1, 2, 3, 1000, stream.len()] {
            let mut frames = FrameTracker::default();
            let mut at = 0;
            for chunk in stream.chunks(piece) {
                frames.scan(chunk);
                at += chunk.len();
                assert_eq!(
                    frames.is_at_boundary(),
                    ends.contains(&at),
                    "after {at} bytes in pieces of {piece}"
                );
            }
        }
    }

    #[tokio::test]
    async fn a_slow_receiver_gets_all_bytes_and_can_respond_after_their_end() {
        let (mut client, gateway_client) = tokio::io::duplex(4 * BUFFER_SIZE);
        let (gateway_upstream, mut upstream) = tokio::io::duplex(100);
        let prefetched = Bytes::from_static(b"early ");
        let joined = tokio::spawn(copy_bidirectional(
            gateway_client,
            gateway_upstream,
            prefetched,
            false,
            Box::pin(pending()),
        ));
        let sent: Vec<u8> = (0..=250).cycle().take(3 * BUFFER_SIZE).collect();
        client.write_all(&sent).await.unwrap();
        client.shutdown().await.unwrap();
        let mut received = Vec::new();
        upstream.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, sent);
        upstream.write_all(b"late").await.unwrap();
        drop(upstream);
        received.clear();
        client.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, b"early late");
        joined.await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_half_closed_tunnel_ends_only_after_silence() {
        for mirrored in [false, true] {
            let (client, near) = tokio::io::duplex(1024);
            let (far, upstream) = tokio::io::duplex(1024);
            tokio::spawn(copy_bidirectional(
                near,
                far,
                Bytes::new(),
                false,
                Box::pin(pending()),
            ));
            let (mut reader, mut writer) = if mirrored {
                (upstream, client)
            } else {
                (client, upstream)
            };
            reader.shutdown().await.unwrap();
            assert_eq!(writer.read(&mut [0]).await.unwrap(), 0);
            for _ in 0..10 {
                tokio::time::sleep(HALF_CLOSED_TIMEOUT / 2).await;
                writer.write_all(b"x").await.unwrap();
            }
            let mut received = Vec::new();
            reader.read_to_end(&mut received).await.unwrap();
            assert_eq!(received.len(), 10);
        }
    }

    #[tokio::test]
    async fn shutdown_closes_tunnels_between_frames() {
        let (mut client, gateway_client) = tokio::io::duplex(1024);
        let (gateway_upstream, mut upstream) = tokio::io::duplex(1024);
        let (end, ended) = tokio::sync::oneshot::channel::<()>();
        let ended = Box::pin(async move { drop(ended.await) });
        let joined = tokio::spawn(copy_bidirectional(
            gateway_client,
            gateway_upstream,
            Bytes::new(),
            true,
            ended,
        ));
        upstream.write_all(&[0x81, 5, b'h']).await.unwrap();
        let mut seen = [0; 3];
        client.read_exact(&mut seen).await.unwrap();
        end.send(()).unwrap();
        upstream.write_all(b"ello").await.unwrap();
        let mut rest = Vec::new();
        client.read_to_end(&mut rest).await.unwrap();
        assert_eq!(rest, [b"ello", &GOING_AWAY[..]].concat());
        drop(client);
        joined.await.unwrap();
    }
}
