//! HTTP/2 connections to an endpoint. The requests of one worker share them.
//!
//! A request takes a [`Slot`] on the first connection that has room for another stream. The upstream sets the number
//! of streams. If no connection has room, a new one is opened. Requests that arrive in the meantime wait for the same
//! one, as many as will fit on it, and fail with it. A connection is ready when the upstream's `SETTINGS` have arrived,
//! as in gRPC. Before that, it is unknown whether the upstream speaks HTTP/2 and how many streams it accepts.
//!
//! A request that could harm the others [takes a whole connection](sharing) while it lasts.
//!
//! Each connection is a task. It ends when the upstream closes it, or when neither the [`Connections`] nor a request
//! uses it.

mod replay;
mod sharing;
mod stream;

use super::connect::{Stream, with_connect_timeout};
use super::stage::{OpeningStage, StageCell};
use crate::body::BoxError;
use crate::error::{Error, ErrorKind};
use crate::frames::{RESET_MEMORY, RESET_STREAMS, TolerantStream};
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

pub(super) use sharing::Sharing;
pub(super) use stream::send;

/// Buffer for a response whose client does not read. Enough for 20 MB/s at a round-trip time of 50 ms.
const STREAM_WINDOW: u32 = 1024 * 1024;
/// Total buffer for all responses of a connection. It is so large that only the limit per stream applies. Otherwise, a
/// few clients that do not read could block the responses of all others. Go uses the same value.
const CONNECTION_WINDOW: u32 = 1024 * 1024 * 1024;
/// Buffer for an upload, in addition to the upstream's windows.
const SEND_BUFFER: usize = 128 * 1024;
/// Number of streams with a protocol error after which a connection ends. The limit stops a flood (RUSTSEC-2024-0003).
/// It counts for the life of a connection that all clients share, so it is above h2's own 1,024.
const MAX_BROKEN_STREAMS: usize = 16 * 1024;
/// Number of cancelled or failed streams after which a connection gets no further requests. Servers take many resets for a
/// flood and close the connection: Netty at 200 in 30 s, and nghttp2 at 1,000.
const MAX_UNFINISHED_STREAMS: usize = 100;
/// h2 closes the connection for a response head a little above its limit. Its limit is therefore this multiple of ours.
const HEAD_TOLERANCE: usize = 4;
/// The value of [`Usage::streams`] while one request has the whole connection.
const ALL_STREAMS: usize = usize::MAX;
/// The assumed number of streams before an upstream has set one (RFC 9113 §6.5.2 recommends at least 100).
const DEFAULT_MAX_STREAMS: usize = 100;

/// The HTTP/2 connections of a worker to an endpoint.
pub(super) struct Connections(Mutex<ConnectionList>);

#[derive(Default)]
struct ConnectionList {
    /// Maximum size of response headers.
    max_head: usize,
    /// Oldest first. The oldest connection is filled first, so that additional connections become idle after a burst.
    open: Vec<PooledConnection>,
    opening: Option<Opening>,
    /// The number of streams that the last connection accepted.
    streams: Option<usize>,
    /// Whether the last connection used HTTP/1.1, so that requests do not wait for each other's connections.
    http1: bool,
}

struct PooledConnection {
    connection: Connection,
    /// Whether the connection had a request since the last sweep.
    used: bool,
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
    Declined,
}

/// What a request needs of its connection.
#[derive(Clone, Copy)]
pub(super) struct Needs {
    pub(super) reuse: Reuse,
    pub(super) sharing: Sharing,
}

/// Which connection a request accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reuse {
    Any,
    /// A new connection, which other requests may share.
    New,
    /// A new connection on which this is the first request.
    Alone,
}

impl Reuse {
    /// What to try if the connection has ended before the response. `None` if there is nothing left to try.
    pub(super) fn next(self) -> Option<Self> {
        match self {
            Self::Any => Some(Self::New),
            // Some upstreams close each connection after one request, and all other requests on it fail.
            Self::New => Some(Self::Alone),
            Self::Alone => None,
        }
    }
}

/// The result if no open connection has room.
pub(super) enum Negotiated {
    Http2(Slot),
    /// A new HTTP/1.1 connection.
    Http1(Stream),
    /// The upstream requires HTTP/1.1, although it negotiated HTTP/2.
    Declined,
}

impl Connections {
    pub(super) fn new(max_head: usize) -> Self {
        Self(Mutex::new(ConnectionList {
            max_head,
            ..ConnectionList::default()
        }))
    }

    /// Takes a slot on an open connection.
    pub(super) fn slot(&self, sharing: Sharing) -> Option<Slot> {
        let mut state = self.0.lock();
        let mut index = 0;
        while let Some(pooled) = state.open.get_mut(index) {
            let Some(slot) = pooled.connection.slot(sharing) else {
                index += 1;
                continue;
            };
            if !pooled.connection.is_closed() {
                pooled.used = true;
                return Some(slot);
            }
            state.open.remove(index);
        }
        None
    }

    /// Takes a slot on a new connection from `connect`, which this request or another one opens. Each attempt to
    /// connect ends after `limit`, so that new requests do not keep a hanging attempt alive.
    ///
    /// # Errors
    /// The error of the connection for which this request has waited.
    pub(super) async fn open<F>(
        self: &Arc<Self>,
        limit: Option<Duration>,
        Needs { reuse, sharing }: Needs,
        stage: &OpeningStage,
        connect: impl Fn() -> F,
    ) -> Result<Negotiated, Error>
    where
        F: Future<Output = Result<(Stream, bool), BoxError>> + Send + 'static,
    {
        loop {
            // In the meantime, another connection may have been opened or have got room.
            if reuse == Reuse::Any
                && let Some(slot) = self.slot(sharing)
            {
                return Ok(Negotiated::Http2(slot));
            }
            let alone =
                reuse == Reuse::Alone || sharing == Sharing::Exclusive || self.0.lock().http1;
            let opened = if alone {
                // Boxed, so that requests which wait for any other connection need no room for it.
                Box::pin(self.clone().establish(limit, connect())).await
            } else {
                self.join(limit, stage, &connect).await
            };
            match opened.map_err(|error| copy_error(&error))? {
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
                Opened::Declined => return Ok(Negotiated::Declined),
            }
        }
    }

    /// Closes connections without a request for `idle_timeout`. Returns the number of remaining ones.
    pub(super) fn sweep(&self, idle_timeout: Duration) -> usize {
        let now = Instant::now();
        let mut state = self.0.lock();
        state.open.retain_mut(|pooled| {
            if std::mem::take(&mut pooled.used) || pooled.connection.used.streams.load(Relaxed) > 0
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

    /// Joins the connection that is being opened, if it will have room. Otherwise opens another one.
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
            stage: stage.own.clone(),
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
                Err(error) if requires_http1(&error) => Ok(Opened::Declined),
                Err(error) => Err(error),
            }
        };
        let opening = async {
            opening
                .await
                .map_err(|e: BoxError| Error::new(ErrorKind::UpstreamConnect).with_cause(e))
        };
        let opened = with_connect_timeout(limit, opening).await?;
        let mut state = self.0.lock();
        state.http1 = matches!(opened, Opened::Http1(_));
        if let Opened::Http2(connection) = &opened {
            state.streams = Some(connection.max_streams());
            state.open.push(PooledConnection {
                connection: connection.clone(),
                used: true,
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

/// A copy of an error for another request.
fn copy_error(error: &Error) -> Error {
    let copy = Error::new(error.kind());
    match error.cause_text() {
        Some(cause) => copy.with_cause(cause),
        None => copy,
    }
}

/// A connection whose number of streams is known. Cloning costs two reference counts.
#[derive(Clone)]
struct Connection {
    send: SendRequest<Bytes>,
    used: Arc<Usage>,
    /// Maximum size of response headers.
    max_head: usize,
}

#[derive(Default)]
struct Usage {
    /// Number of slots taken.
    streams: AtomicUsize,
    /// Whether a request on this connection got a response.
    answered: AtomicBool,
    /// Number of streams that ended before their response was complete.
    unfinished: AtomicUsize,
    /// Whether the connection only finishes the requests that it has.
    is_retired: AtomicBool,
    /// Whether the log has said that a request has lost its trailers.
    has_dropped_trailers: AtomicBool,
}

impl Usage {
    /// Keeps further requests away from a request that is about to send trailers. Returns false if it has neighbours already.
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
    /// Does the handshake and waits for the settings of the upstream.
    async fn new(stream: Stream, max_head: usize) -> Result<Self, BoxError> {
        let stream = TolerantStream::to_server(stream.prepare_for_sharing()?);
        // Three settings keep h2's values. Frames of 16 KiB let streams take turns, and a header table of 4 KiB is what
        // all servers expect. Small unread frames may take as much memory as half the connection's window.
        let (send, mut task) = Builder::new()
            // Clients cannot get pushed responses.
            .enable_push(false)
            .initial_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_header_list_size((max_head.max(MAX_HEAD) * HEAD_TOLERANCE) as u32)
            .max_send_buffer_size(SEND_BUFFER)
            .reset_stream_duration(RESET_MEMORY)
            .max_concurrent_reset_streams(RESET_STREAMS)
            .max_local_error_reset_streams(Some(MAX_BROKEN_STREAMS))
            // The first room shows that the settings have arrived.
            .initial_max_send_streams(0)
            .handshake(stream)
            .await?;
        let used = Arc::default();
        let connection = Self {
            send,
            used,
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

    /// Whether the connection accepts no more requests, because it has ended or one side is closing it.
    fn is_closed(&mut self) -> bool {
        let mut cx = Context::from_waker(Waker::noop());
        self.used.is_retired.load(Relaxed)
            || matches!(self.send.poll_ready(&mut cx), Poll::Ready(Err(_)))
    }

    fn slot(&self, sharing: Sharing) -> Option<Slot> {
        self.used
            .streams
            .fetch_update(Relaxed, Relaxed, |streams| match sharing {
                _ if streams == ALL_STREAMS || streams >= self.max_streams() => None,
                Sharing::Shared => Some(streams + 1),
                Sharing::Exclusive => (streams == 0).then_some(ALL_STREAMS),
            })
            .ok()?;
        Some(Slot {
            connection: self.clone(),
            sharing,
            is_unfinished: false,
        })
    }
}

/// Room for one request on a connection. It is free again when the value is dropped.
pub(super) struct Slot {
    connection: Connection,
    sharing: Sharing,
    /// Set from the start of the request to the end of its response.
    is_unfinished: bool,
}

impl Drop for Slot {
    fn drop(&mut self) {
        let used = &self.connection.used;
        if self.is_unfinished {
            let unfinished = used.unfinished.fetch_add(1, Relaxed) + 1;
            // The upstream may be about to close the connection because of an exclusive request.
            if unfinished >= MAX_UNFINISHED_STREAMS || self.sharing == Sharing::Exclusive {
                used.is_retired.store(true, Relaxed);
            }
        }
        match self.sharing {
            Sharing::Shared => _ = used.streams.fetch_sub(1, Relaxed),
            Sharing::Exclusive => used.streams.store(0, Relaxed),
        }
    }
}
