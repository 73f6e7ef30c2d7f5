//! A single-chunk channel that streams a body from JavaScript to Rust. The end is always signalled
//! explicitly, because a body that stopped without an error would look complete.
//!
//! Broadcasts cannot wait for a slow client, so a stream that carries them has a backlog instead.

use super::websockets::SocketReservation;
use bytes::Bytes;
use dgate_core::{Error, ErrorKind};
use http::HeaderMap;
use http::header::CONTENT_TYPE;
use http_body::Frame;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// The sending half. The receiving half is [`ChannelBody`].
#[derive(Default)]
pub(crate) struct Channel(Mutex<ChannelState>);

/// Who reads a body.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum BodyReceiver {
    /// The receiver of a response. The client's idle timeout limits its pauses.
    #[default]
    Client,
    /// The receiver of a response with server-sent events, which reconnects when they end.
    EventSource,
    /// The rest of the route. The service's timeouts limit its pauses.
    Service,
    /// The server of a `fetch`. Only `limits.wall` limits its pauses.
    Fetch,
}

impl BodyReceiver {
    /// Returns the receiver of a response with these headers.
    pub(crate) fn from_response(headers: &HeaderMap) -> Self {
        const EVENT_STREAM: &[u8] = b"text/event-stream";
        let media_type = headers
            .get(CONTENT_TYPE)
            .and_then(|value| value.as_bytes().get(..EVENT_STREAM.len()));
        match media_type {
            Some(name) if name.eq_ignore_ascii_case(EVENT_STREAM) => Self::EventSource,
            _ => Self::Client,
        }
    }

    fn is_client(self) -> bool {
        matches!(self, Self::Client | Self::EventSource)
    }
}

/// The chunks that follow [`ChannelState::chunk`].
struct Backlog {
    chunks: VecDeque<Bytes>,
    memory: SocketReservation,
}

/// What has caused a chunk.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChunkCause {
    Listener,
    /// An operation of a call in which a broadcast listener has run, and which it may have awaited.
    AfterListener,
    Other,
}

#[derive(Default)]
struct ChannelState {
    read_by: BodyReceiver,
    chunk: Option<Bytes>,
    /// Set once the stream carries broadcasts.
    backlog: Option<Box<Backlog>>,
    /// Whether the gateway has ended the body, and its source has not finished its cancellation.
    is_cut: bool,
    /// How the body ended. The first result wins.
    end: Option<Result<(), Error>>,
    receiver_dropped: bool,
    /// Whether the channel only tracks the lifetime of a client's WebSocket and carries no data.
    is_socket: bool,
    /// Woken when a chunk or the end is available.
    receiver: Option<Waker>,
    /// Woken when there is capacity for another chunk.
    sender: Option<Waker>,
    /// Woken when the body ends or the receiver is dropped.
    watcher: Option<Waker>,
}

impl Channel {
    /// Creates the sending and receiving halves.
    pub(crate) fn new(read_by: BodyReceiver) -> (Arc<Self>, ChannelBody) {
        let state = ChannelState {
            read_by,
            ..ChannelState::default()
        };
        let channel = Arc::new(Self(Mutex::new(state)));
        (channel.clone(), ChannelBody(channel))
    }

    /// Creates a channel that represents a client's WebSocket, which counts as open until the
    /// receiver is dropped.
    pub(crate) fn for_socket() -> (Arc<Self>, ChannelBody) {
        let (channel, receiver) = Self::new(BodyReceiver::Client);
        channel.0.lock().is_socket = true;
        (channel, receiver)
    }

    pub(crate) fn is_socket(&self) -> bool {
        self.0.lock().is_socket
    }

    /// Sends a chunk as soon as there is room. Returns false if the receiver was dropped.
    pub(crate) fn poll_send(&self, cx: &mut Context<'_>, chunk: &mut Option<Bytes>) -> Poll<bool> {
        let mut state = self.0.lock();
        if state.receiver_dropped || state.end.is_some() {
            return Poll::Ready(false);
        }
        if state.chunk.is_some() {
            state.sender = Some(cx.waker().clone());
            return Poll::Pending;
        }
        state.chunk = chunk.take();
        wake(&mut state.receiver);
        Poll::Ready(true)
    }

    /// Sends a chunk without waiting if the stream carries broadcasts, that is, if a listener has
    /// written to it. A client that is too far behind is disconnected. Returns the chunk of any
    /// other stream.
    pub(crate) fn send_broadcast(
        &self,
        chunk: Bytes,
        cause: ChunkCause,
        memory: impl FnOnce() -> Option<SocketReservation>,
    ) -> Option<Bytes> {
        let mut state = self.0.lock();
        let begins = match state.read_by {
            BodyReceiver::EventSource => cause != ChunkCause::Other,
            BodyReceiver::Client => cause == ChunkCause::Listener,
            BodyReceiver::Service | BodyReceiver::Fetch => false,
        };
        if state.backlog.is_none() && begins {
            let chunks = VecDeque::new();
            state.backlog = memory().map(|memory| Box::new(Backlog { chunks, memory }));
        }
        let is_closed = state.receiver_dropped || state.end.is_some();
        let Some(backlog) = state.backlog.as_mut().filter(|_| !is_closed) else {
            return Some(chunk);
        };
        if backlog.memory.add_message(chunk.len()) {
            backlog.chunks.push_back(chunk);
            wake(&mut state.receiver);
            return None;
        }
        drop(state);
        let detail = "The client has fallen too far behind the stream's broadcasts";
        self.cut(Err(Error::new(ErrorKind::Overloaded).with_detail(detail)));
        Some(chunk)
    }

    /// Whether the stream [carries broadcasts](Self::send_broadcast).
    pub(crate) fn has_backlog(&self) -> bool {
        self.0.lock().backlog.is_some()
    }

    /// Returns the receiver, if it is a client that is still reading.
    pub(crate) fn open_client(&self) -> Option<BodyReceiver> {
        let state = self.0.lock();
        let is_open = !state.receiver_dropped && state.end.is_none();
        (is_open && state.read_by.is_client()).then_some(state.read_by)
    }

    /// Ends the body on the gateway's initiative. An error discards the backlog.
    pub(crate) fn cut(&self, end: Result<(), Error>) {
        let mut state = self.0.lock();
        state.is_cut = true;
        if end.is_err() {
            state.backlog = None;
        }
        state.end(end);
    }

    /// Waits for the channel to close. Returns true if the receiver was dropped before the body
    /// ended, or if the body was [cut](Self::cut).
    pub(crate) fn poll_closed(&self, cx: &mut Context<'_>) -> Poll<bool> {
        let mut state = self.0.lock();
        if state.receiver_dropped || state.end.is_some() {
            return Poll::Ready(state.end.is_none() || state.is_cut);
        }
        state.watcher = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Ends the body normally or with an error. Earlier chunks still arrive.
    pub(crate) fn end(&self, end: Result<(), Error>) {
        let mut state = self.0.lock();
        state.is_cut = false;
        state.end(end);
    }

    /// Whether the body waits for a receiver whose pauses have their own timeout.
    pub(crate) fn waits_for_peer(&self) -> bool {
        let state = self.0.lock();
        if state.receiver_dropped || state.end.is_some() {
            return false;
        }
        state.read_by != BodyReceiver::Fetch && state.has_chunks()
    }

    /// Whether the stream has lost its receiver or was cut, and has not finished its cancellation.
    pub(crate) fn is_cancelling(&self) -> bool {
        let state = self.0.lock();
        (state.is_cut || state.receiver_dropped && state.end.is_none()) && !state.is_socket
    }

    /// Whether the body has ended or the receiver was dropped.
    pub(crate) fn is_closed(&self) -> bool {
        let state = self.0.lock();
        state.receiver_dropped || state.end.is_some()
    }
}

impl ChannelState {
    fn end(&mut self, end: Result<(), Error>) {
        if self.end.is_some() {
            return;
        }
        self.end = Some(end);
        wake(&mut self.receiver);
        wake(&mut self.sender);
        wake(&mut self.watcher);
    }

    fn has_chunks(&self) -> bool {
        let backlog = self.backlog.as_ref();
        self.chunk.is_some() || backlog.is_some_and(|backlog| !backlog.chunks.is_empty())
    }

    fn take_chunk(&mut self) -> Option<Bytes> {
        self.chunk.take().or_else(|| {
            let backlog = self.backlog.as_mut()?;
            let chunk = backlog.chunks.pop_front()?;
            backlog.memory.remove_message(chunk.len());
            Some(chunk)
        })
    }
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

/// The body that receives the chunks of a [`Channel`].
pub(crate) struct ChannelBody(Arc<Channel>);

impl http_body::Body for ChannelBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let mut state = self.0.0.lock();
        if let Some(chunk) = state.take_chunk() {
            wake(&mut state.sender);
            return Poll::Ready(Some(Ok(Frame::data(chunk))));
        }
        let Some(end) = &mut state.end else {
            state.receiver = Some(cx.waker().clone());
            return Poll::Pending;
        };
        // An error is reported once.
        let end = std::mem::replace(end, Ok(()));
        Poll::Ready(end.err().map(Err))
    }

    fn is_end_stream(&self) -> bool {
        let state = self.0.0.lock();
        !state.has_chunks() && matches!(state.end, Some(Ok(())))
    }
}

impl Drop for ChannelBody {
    fn drop(&mut self) {
        let mut state = self.0.0.lock();
        state.receiver_dropped = true;
        state.chunk = None;
        state.backlog = None;
        wake(&mut state.sender);
        wake(&mut state.watcher);
    }
}
