//! An HTTP/2 stream that behaves like a TCP connection: END_STREAM closes one direction, and a
//! reset fails both.
//!
//! The [`Socket`] writes directly to the stream. The [`Receiver`] buffers incoming data in the
//! stream's task, because h2 treats many small unread frames as a flood and closes the connection.
//! Flow control bounds that buffer, since capacity is released only when the socket is read.

use super::MAX_WRITE_SIZE;
use crate::upload::window::UploadMeter;
use bytes::Bytes;
use h2::{FlowControl, RecvStream, SendStream};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::mem::{replace, take};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::io::ReadBuf;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// How long to wait for one side to finish after the other has closed. Browsers report a failure if
/// the stream is reset before they end it.
const LINGER: Duration = Duration::from_secs(1);

/// Received data that has not been read from the socket yet.
struct Inbox {
    data: VecDeque<u8>,
    /// How the stream ended. Reported after the buffered data.
    end: Option<Result<(), io::ErrorKind>>,
    window: FlowControl,
    reader: Option<Waker>,
}

impl Inbox {
    fn wake(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }
}

/// The byte stream used by a tunnel or handler.
pub(super) struct Socket {
    inbox: Arc<Mutex<Inbox>>,
    meter: UploadMeter,
    out: SendStream<Bytes>,
    finished: bool,
    /// Notifies the receiver when the socket is dropped.
    _alive: oneshot::Sender<()>,
}

/// Buffers incoming frames. Runs in the stream's task.
pub(super) struct Receiver {
    inbox: Arc<Mutex<Inbox>>,
    stream: RecvStream,
    dropped: oneshot::Receiver<()>,
}

/// Creates the socket and receiver for a stream whose response head has been sent.
pub(super) fn open(
    mut stream: RecvStream,
    out: SendStream<Bytes>,
    meter: UploadMeter,
) -> (Socket, Receiver) {
    let inbox = Arc::new(Mutex::new(Inbox {
        data: VecDeque::new(),
        end: None,
        window: stream.flow_control().clone(),
        reader: None,
    }));
    let (alive, dropped) = oneshot::channel();
    let socket = Socket {
        inbox: inbox.clone(),
        meter,
        out,
        finished: false,
        _alive: alive,
    };
    let receiver = Receiver {
        inbox,
        stream,
        dropped,
    };
    (socket, receiver)
}

impl Socket {
    pub(super) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let inbox = &mut *self.inbox.lock();
        if inbox.data.is_empty() {
            if let Some(end) = inbox.end {
                return Poll::Ready(end.map_err(io::Error::from));
            }
            inbox.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let (first, _) = inbox.data.as_slices();
        let length = first.len().min(buf.remaining());
        buf.put_slice(&first[..length]);
        if length == inbox.data.len() {
            // Free the buffer while the socket is idle.
            inbox.data = VecDeque::new();
        } else {
            drop(inbox.data.drain(..length));
        }
        let _ = inbox.window.release_capacity(length);
        self.meter.count(length);
        Poll::Ready(Ok(()))
    }

    pub(super) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        if data.is_empty() {
            return Poll::Ready(Ok(0));
        }
        // A larger reservation would take window space from other streams.
        let requested = data.len().min(MAX_WRITE_SIZE);
        self.out.reserve_capacity(requested);
        let mut capacity = self.out.capacity();
        while capacity == 0 {
            match self.out.poll_capacity(cx) {
                Poll::Ready(Some(Ok(more))) => capacity = more,
                Poll::Ready(_) => return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
                Poll::Pending => return Poll::Pending,
            }
        }
        let length = requested.min(capacity);
        let chunk = Bytes::copy_from_slice(&data[..length]);
        Poll::Ready(match self.out.send_data(chunk, false) {
            Ok(()) => Ok(length),
            Err(error) => Err(io::Error::new(io::ErrorKind::BrokenPipe, error)),
        })
    }

    /// Closes the write side by sending END_STREAM.
    pub(super) fn finish(&mut self) {
        if !replace(&mut self.finished, true) {
            let _ = self.out.send_data(Bytes::new(), true);
        }
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.finish();
    }
}

impl Receiver {
    /// Receives frames until the stream ends.
    pub(super) async fn run(&mut self) {
        let Self {
            inbox,
            stream,
            dropped,
        } = self;
        tokio::select! {
            biased;
            end = poll_fn(|cx| collect(stream, inbox, cx)) => match end {
                Ok(()) => drop(dropped.await),
                // A browser that leaves a page sends its close frame just before the reset.
                Err(_) => drop(timeout(LINGER, dropped).await),
            },
            _ = &mut *dropped => drop(timeout(LINGER, poll_fn(|cx| collect(stream, inbox, cx))).await),
        }
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        let inbox = &mut *self.inbox.lock();
        // Release the capacity, because other streams share the connection window.
        let unread = take(&mut inbox.data).len();
        let _ = inbox.window.release_capacity(unread);
        inbox.end = Some(Err(io::ErrorKind::ConnectionReset));
        inbox.wake();
    }
}

/// Moves the frames that have arrived to the inbox. Ready when no more can arrive.
fn collect(
    stream: &mut RecvStream,
    inbox: &Mutex<Inbox>,
    cx: &mut Context<'_>,
) -> Poll<Result<(), io::ErrorKind>> {
    let inbox = &mut *inbox.lock();
    let end = loop {
        match stream.poll_data(cx) {
            Poll::Ready(Some(Ok(data))) => inbox.data.extend(&data[..]),
            Poll::Ready(Some(Err(_))) => break Err(io::ErrorKind::ConnectionReset),
            Poll::Ready(None) => break Ok(()),
            Poll::Pending => return Poll::Pending,
        }
        inbox.wake();
    };
    inbox.end = Some(end);
    inbox.wake();
    Poll::Ready(end)
}
