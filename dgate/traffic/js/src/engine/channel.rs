//! A single-chunk channel that streams a body from JavaScript to Rust. The end is always signalled
//! explicitly, because a body that stopped without an error would look complete.

use bytes::Bytes;
use dgate_core::Error;
use http_body::Frame;
use parking_lot::Mutex;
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
    /// The rest of the route. The service's timeouts limit its pauses.
    Service,
    /// The server of a `fetch`. Only `limits.wall` limits its pauses.
    Fetch,
}

#[derive(Default)]
struct ChannelState {
    read_by: BodyReceiver,
    chunk: Option<Bytes>,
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

    /// Waits for the channel to close. Returns true if the receiver was dropped before the body
    /// ended.
    pub(crate) fn poll_closed(&self, cx: &mut Context<'_>) -> Poll<bool> {
        let mut state = self.0.lock();
        if state.receiver_dropped || state.end.is_some() {
            return Poll::Ready(state.end.is_none());
        }
        state.watcher = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Ends the body normally or with an error. Earlier chunks still arrive.
    pub(crate) fn end(&self, end: Result<(), Error>) {
        let mut state = self.0.lock();
        if state.end.is_some() {
            return;
        }
        state.end = Some(end);
        wake(&mut state.receiver);
        wake(&mut state.sender);
        wake(&mut state.watcher);
    }

    /// Whether the body waits for a receiver whose pauses have their own timeout.
    pub(crate) fn waits_for_peer(&self) -> bool {
        let state = self.0.lock();
        if state.receiver_dropped || state.end.is_some() {
            return false;
        }
        match state.read_by {
            BodyReceiver::Client | BodyReceiver::Service => state.chunk.is_some(),
            BodyReceiver::Fetch => false,
        }
    }

    /// Whether the receiver was dropped, and the stream has not finished its cancellation.
    pub(crate) fn is_cancelling(&self) -> bool {
        let state = self.0.lock();
        state.receiver_dropped && state.end.is_none() && !state.is_socket
    }

    /// Whether the body has ended or the receiver was dropped.
    pub(crate) fn is_closed(&self) -> bool {
        let state = self.0.lock();
        state.receiver_dropped || state.end.is_some()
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
        if let Some(chunk) = state.chunk.take() {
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
        state.chunk.is_none() && matches!(state.end, Some(Ok(())))
    }
}

impl Drop for ChannelBody {
    fn drop(&mut self) {
        let mut state = self.0.0.lock();
        state.receiver_dropped = true;
        state.chunk = None;
        wake(&mut state.sender);
        wake(&mut state.watcher);
    }
}
