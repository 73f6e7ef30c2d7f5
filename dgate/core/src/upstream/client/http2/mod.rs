//! A per-worker pool of multiplexed HTTP/2 connections to one endpoint.
//!
//! A request takes a [`Slot`] on the first connection that is below the upstream's concurrent
//! stream limit. If all are full, a new connection is opened. Requests that arrive in the meantime
//! wait for that connection, up to its expected stream limit, and fail if it fails. A connection is
//! ready when the upstream's `SETTINGS` have arrived, as in gRPC. Before that, it is unknown
//! whether the upstream speaks HTTP/2 and how many streams it accepts.
//!
//! A request that could disrupt other streams [uses a connection exclusively](sharing).
//!
//! Each connection runs in its own task. It ends when the upstream closes it, or when neither the
//! [`Connections`] nor a request uses it.

mod replay;
mod sharing;
mod stream;

use super::connect::{Stream, connect_error, with_connect_timeout};
use super::stage::{OpeningStage, StageCell};
use crate::body::BoxError;
use crate::error::{Error, ErrorKind};
use crate::frames::{MAX_RESET_STREAMS, RESET_STREAM_DURATION, TolerantStream};
use crate::upstream::config::MAX_HEAD;
use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt, Shared, WeakShared};
use h2::Reason;
use h2::client::{Builder, SendRequest};
use parking_lot::Mutex;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::time::Instant;

pub(super) use sharing::ConnectionSharing;
pub(super) use stream::send;

/// The receive window per stream, which bounds buffering for a slow client. Enough for 20 MB/s at a
/// round-trip time of 50 ms.
const STREAM_WINDOW: u32 = 1024 * 1024;
/// Total buffer for all responses of a connection. It is so large that only the limit per stream
/// applies. Otherwise, a few clients that do not read could block the responses of all others. Go
/// uses the same value.
const CONNECTION_WINDOW: u32 = 1024 * 1024 * 1024;
/// Buffer for an upload, in addition to the upstream's windows.
const SEND_BUFFER: usize = 128 * 1024;
/// Number of streams with a protocol error after which a connection ends. The limit stops a flood
/// (RUSTSEC-2024-0003). It counts for the life of a connection that all clients share, so it is
/// above h2's own 1,024.
const MAX_BROKEN_STREAMS: usize = 16 * 1024;
/// Number of cancelled or failed streams after which a connection is retired. Servers treat many
/// resets as a flood and close the connection: Netty at 200 in 30 s, and nghttp2 at 1,000.
const MAX_UNFINISHED_STREAMS: usize = 100;
/// h2 closes the whole connection when a response head slightly exceeds its limit, so that limit is
/// set to this multiple of the configured one.
const HEAD_TOLERANCE: usize = 4;
/// The value of [`ConnectionUsage::streams`] while one request uses the connection exclusively.
const ALL_STREAMS: usize = usize::MAX;
/// The stream limit assumed until the upstream announces one (RFC 9113 §6.5.2 recommends at least
/// 100).
const DEFAULT_MAX_STREAMS: usize = 100;

/// One worker's HTTP/2 connections to an endpoint.
pub(super) struct Connections(Mutex<ConnectionList>);

#[derive(Default)]
struct ConnectionList {
    /// Maximum size of response headers.
    max_head: usize,
    /// Oldest first. The oldest connection is filled first, so that additional connections become
    /// idle after a burst.
    open: Vec<PooledConnection>,
    opening: Option<Opening>,
    /// The concurrent stream limit of the most recent connection.
    streams: Option<usize>,
    /// Whether the most recent connection negotiated HTTP/1.1, in which case each request opens its
    /// own.
    http1: bool,
}

struct PooledConnection {
    connection: Connection,
    /// Whether the connection had a request since the last sweep.
    was_used: bool,
    /// The time of the last sweep that found the connection in use.
    idle_since: Instant,
}

/// A connection that is being opened for waiting requests.
struct Opening {
    opened: WeakShared<BoxFuture<'static, Result<Opened, Arc<Error>>>>,
    waiting: usize,
    stage: Arc<StageCell>,
}

#[derive(Clone)]
enum Opened {
    Http2(Connection),
    /// ALPN has chosen HTTP/1.1. The first request that takes the connection gets it.
    Http1(Arc<Mutex<Option<Stream>>>),
    Http1Required,
}

/// A request's constraints on the connection that it uses.
#[derive(Clone, Copy)]
pub(super) struct ConnectionRequirements {
    pub(super) reuse: Reuse,
    pub(super) sharing: ConnectionSharing,
}

/// Whether a request may reuse an existing connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reuse {
    Any,
    /// A new connection, which other requests may share.
    New,
    /// A new connection on which this is the first request.
    Dedicated,
}

impl Reuse {
    /// Returns the next stricter mode to try after a connection closed without a response, if any.
    pub(super) fn next(self) -> Option<Self> {
        match self {
            Self::Any => Some(Self::New),
            // Some upstreams close each connection after one request, and all other requests on it
            // fail.
            Self::New => Some(Self::Dedicated),
            Self::Dedicated => None,
        }
    }
}

/// The result of protocol negotiation on a new connection.
pub(super) enum Negotiated {
    Http2(Slot),
    /// A new HTTP/1.1 connection.
    Http1(Stream),
    /// The upstream requires HTTP/1.1, although it negotiated HTTP/2.
    Http1Required,
}

impl Connections {
    pub(super) fn new(max_head: usize) -> Self {
        Self(Mutex::new(ConnectionList {
            max_head,
            ..ConnectionList::default()
        }))
    }

    /// Takes a slot on an open connection.
    pub(super) fn slot(&self, sharing: ConnectionSharing) -> Option<Slot> {
        let mut state = self.0.lock();
        let mut index = 0;
        while let Some(pooled) = state.open.get_mut(index) {
            let Some(slot) = pooled.connection.slot(sharing) else {
                index += 1;
                continue;
            };
            if !pooled.connection.is_closed() {
                pooled.was_used = true;
                return Some(slot);
            }
            state.open.remove(index);
        }
        None
    }

    /// Takes a slot on a new connection from `connect`, which this request or another one opens.
    /// Each attempt to connect ends after `limit`, so that new requests do not keep a hanging
    /// attempt alive.
    ///
    /// # Errors
    /// Fails if the awaited connection cannot be established.
    pub(super) async fn open<F>(
        self: &Arc<Self>,
        limit: Option<Duration>,
        ConnectionRequirements { reuse, sharing }: ConnectionRequirements,
        stage: &OpeningStage,
        connect: impl Fn() -> F,
    ) -> Result<Negotiated, Error>
    where
        F: Future<Output = Result<(Stream, bool), BoxError>> + Send + 'static,
    {
        loop {
            // Another connection may have opened or freed a slot in the meantime.
            if reuse == Reuse::Any
                && let Some(slot) = self.slot(sharing)
            {
                return Ok(Negotiated::Http2(slot));
            }
            let dedicated = reuse == Reuse::Dedicated
                || sharing == ConnectionSharing::Exclusive
                || self.0.lock().http1;
            let opened = if dedicated {
                // Boxed to keep this future small when the branch is not taken.
                Box::pin(self.clone().establish(limit, connect())).await
            } else {
                self.join(limit, stage, &connect).await
            };
            match opened.map_err(|error| error.duplicate())? {
                Opened::Http2(mut connection) => {
                    if let Some(slot) = connection.slot(sharing) {
                        return Ok(Negotiated::Http2(slot));
                    }
                    if connection.is_closed() {
                        return Err(Error::new(ErrorKind::UpstreamConnect)
                            .with_cause("the upstream closed a new HTTP/2 connection"));
                    }
                }
                Opened::Http1(stream) => {
                    if let Some(stream) = stream.lock().take() {
                        return Ok(Negotiated::Http1(stream));
                    }
                }
                Opened::Http1Required => return Ok(Negotiated::Http1Required),
            }
        }
    }

    /// Closes connections without a request for `idle_timeout`. Returns the number of remaining
    /// ones.
    pub(super) fn sweep(&self, idle_timeout: Duration) -> usize {
        let now = Instant::now();
        let mut state = self.0.lock();
        state.open.retain_mut(|pooled| {
            if std::mem::take(&mut pooled.was_used)
                || pooled.connection.usage.streams.load(Relaxed) > 0
            {
                pooled.idle_since = now;
            }
            now - pooled.idle_since < idle_timeout && !pooled.connection.is_closed()
        });
        state.open.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().open.is_empty()
    }

    /// Waits for the connection that is being opened if it is expected to have a free slot, and
    /// otherwise opens another.
    fn join<F>(
        self: &Arc<Self>,
        limit: Option<Duration>,
        stage: &OpeningStage,
        connect: impl Fn() -> F,
    ) -> Shared<BoxFuture<'static, Result<Opened, Arc<Error>>>>
    where
        F: Future<Output = Result<(Stream, bool), BoxError>> + Send + 'static,
    {
        let mut state = self.0.lock();
        let max_streams = state.streams.unwrap_or(DEFAULT_MAX_STREAMS);
        if let Some(opening) = &mut state.opening
            && opening.waiting < max_streams
            && let Some(opened) = opening.opened.upgrade()
            && opened.peek().is_none()
        {
            opening.waiting += 1;
            *stage.joined.lock() = Some(opening.stage.clone());
            return opened;
        }
        let opened = self.clone().establish(limit, connect()).boxed().shared();
        state.opening = opened.downgrade().map(|opened| Opening {
            opened,
            waiting: 1,
            stage: stage.this_request.clone(),
        });
        opened
    }

    async fn establish(
        self: Arc<Self>,
        limit: Option<Duration>,
        connect: impl Future<Output = Result<(Stream, bool), BoxError>>,
    ) -> Result<Opened, Arc<Error>> {
        let max_head = self.0.lock().max_head;
        let opening = async {
            let (stream, http2) = connect.await?;
            if !http2 {
                return Ok(Opened::Http1(Arc::new(Mutex::new(Some(stream)))));
            }
            match Box::pin(Connection::new(stream, max_head)).await {
                Ok(connection) => Ok(Opened::Http2(connection)),
                Err(error) if requires_http1(&error) => Ok(Opened::Http1Required),
                Err(error) => Err(error),
            }
        };
        let opening = async { opening.await.map_err(connect_error) };
        let opened = with_connect_timeout(limit, opening).await?;
        let mut state = self.0.lock();
        state.http1 = matches!(opened, Opened::Http1(_));
        if let Opened::Http2(connection) = &opened {
            state.streams = Some(connection.max_streams());
            state.open.push(PooledConnection {
                connection: connection.clone(),
                was_used: true,
                idle_since: Instant::now(),
            });
        }
        Ok(opened)
    }
}

/// Whether the upstream closed a new connection because it requires HTTP/1.1.
fn requires_http1(error: &BoxError) -> bool {
    let error = error.downcast_ref::<h2::Error>();
    error.and_then(h2::Error::reason) == Some(Reason::HTTP_1_1_REQUIRED)
}

/// A handle to a connection whose stream limit is known. Cloning increments two reference counts.
#[derive(Clone)]
struct Connection {
    send: SendRequest<Bytes>,
    usage: Arc<ConnectionUsage>,
    /// Maximum size of response headers.
    max_head: usize,
}

#[derive(Default)]
struct ConnectionUsage {
    /// Number of slots taken.
    streams: AtomicUsize,
    /// Whether a request on this connection got a response.
    has_response: AtomicBool,
    /// Number of streams that ended before their response was complete.
    unfinished: AtomicUsize,
    /// Whether the connection is draining and accepts no new requests.
    is_retired: AtomicBool,
    /// Whether the warning about dropped trailers has been logged.
    has_dropped_trailers: AtomicBool,
}

impl ConnectionUsage {
    /// Reserves the connection for a request that is about to send trailers. Returns false if other
    /// streams are active.
    #[cold]
    fn reserve_for_trailers(&self) -> bool {
        match self.streams.load(Relaxed) {
            ALL_STREAMS => true,
            1 => {
                self.is_retired.store(true, Relaxed);
                true
            }
            _ => {
                if !self.has_dropped_trailers.swap(true, Relaxed) {
                    tracing::warn!(
                        "the trailers of a request were dropped, because it shares its HTTP/2 connection: its client must list them in the header Trailer"
                    );
                }
                false
            }
        }
    }
}

impl Connection {
    /// Performs the handshake and waits for the upstream's `SETTINGS`.
    async fn new(stream: Stream, max_head: usize) -> Result<Self, BoxError> {
        let stream = TolerantStream::to_server(stream.prepare_for_sharing()?);
        // Three settings keep h2's defaults. Frames of 16 KiB interleave streams fairly, and a
        // header table of 4 KiB is what all servers expect. Small unread frames may take as much
        // memory as half the connection's window.
        let (send, mut task) = Builder::new()
            // Pushed responses cannot be forwarded to clients.
            .enable_push(false)
            .initial_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_header_list_size((max_head.max(MAX_HEAD) * HEAD_TOLERANCE) as u32)
            .max_send_buffer_size(SEND_BUFFER)
            .reset_stream_duration(RESET_STREAM_DURATION)
            .max_concurrent_reset_streams(MAX_RESET_STREAMS)
            .max_local_error_reset_streams(Some(MAX_BROKEN_STREAMS))
            // Start at 0 so that a nonzero limit signals that `SETTINGS` has arrived.
            .initial_max_send_streams(0)
            .handshake(stream)
            .await?;
        let usage = Arc::default();
        let connection = Self {
            send,
            usage,
            max_head,
        };
        poll_fn(|cx| match pin!(&mut task).poll(cx) {
            Poll::Ready(ended) => Poll::Ready(Err(match ended {
                Ok(()) => {
                    BoxError::from("the upstream closed the connection before its HTTP/2 settings")
                }
                Err(error) => error.into(),
            })),
            Poll::Pending if connection.max_streams() > 0 => Poll::Ready(Ok(())),
            Poll::Pending => Poll::Pending,
        })
        .await?;
        tokio::spawn(async move {
            if let Err(error) = task.await {
                tracing::debug!(%error, "HTTP/2 connection to an upstream ended");
            }
        });
        Ok(connection)
    }

    /// The number of concurrent streams that the upstream accepts.
    fn max_streams(&self) -> usize {
        self.send.current_max_send_streams()
    }

    /// Whether the connection accepts no more requests, because it has ended or one side is closing
    /// it.
    fn is_closed(&mut self) -> bool {
        let mut cx = Context::from_waker(Waker::noop());
        self.usage.is_retired.load(Relaxed)
            || matches!(self.send.poll_ready(&mut cx), Poll::Ready(Err(_)))
    }

    fn slot(&self, sharing: ConnectionSharing) -> Option<Slot> {
        self.usage
            .streams
            .try_update(Relaxed, Relaxed, |streams| match sharing {
                _ if streams == ALL_STREAMS || streams >= self.max_streams() => None,
                ConnectionSharing::Shared => Some(streams + 1),
                ConnectionSharing::Exclusive => (streams == 0).then_some(ALL_STREAMS),
            })
            .ok()?;
        Some(Slot {
            connection: self.clone(),
            sharing,
            is_unfinished: false,
        })
    }
}

/// A reservation for one stream on a connection, released on drop.
pub(super) struct Slot {
    connection: Connection,
    sharing: ConnectionSharing,
    /// Set from the start of the request to the end of its response.
    is_unfinished: bool,
}

impl Drop for Slot {
    fn drop(&mut self) {
        let usage = &self.connection.usage;
        if self.is_unfinished {
            let unfinished = usage.unfinished.fetch_add(1, Relaxed) + 1;
            // An exclusive request is one that may make the upstream close the connection. If it
            // failed, retire the connection so that no other request is caught in that close.
            if unfinished >= MAX_UNFINISHED_STREAMS || self.sharing == ConnectionSharing::Exclusive
            {
                usage.is_retired.store(true, Relaxed);
            }
        }
        match self.sharing {
            ConnectionSharing::Shared => _ = usage.streams.fetch_sub(1, Relaxed),
            ConnectionSharing::Exclusive => usage.streams.store(0, Relaxed),
        }
    }
}
