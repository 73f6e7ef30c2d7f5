//! Adapts `tungstenite`'s blocking WebSocket codec to an asynchronous stream.
//!
//! The codec never shrinks its buffers, so it is replaced after a large message. It is fed one
//! frame at a time, because replacing it would otherwise discard the start of the next message.

use super::inflate::Inflater;
use crate::engine::module_info::ModuleInfo;
use crate::engine::websockets::SocketReservation;
use bytes::{Buf, BytesMut};
use dgate_core::internal::write_batching;
use std::io::{self, Cursor, ErrorKind, Read, Write};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::{Role, WebSocketConfig, WebSocketContext};
use tungstenite::{Error, Message};

/// Maximum size of one read from the stream, equal to the size of a TLS record.
const READ_SIZE: usize = 16 * 1024;

/// The initial size of the codec's buffers, which grow for larger messages.
const BUFFER_SIZE: usize = 8 * 1024;

/// A connection after its handshake.
pub(super) trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// Reads and writes messages.
pub(super) struct Transport {
    codec: WebSocketContext,
    role: Role,
    /// The memory reserved for the largest message that has grown the codec's buffers.
    growth: SocketReservation,
    wire: BufferedIo,
}

struct BufferedIo {
    io: Box<dyn Io>,
    /// Received bytes that have not been passed to the codec yet.
    input: BytesMut,
    /// The number of bytes remaining in the current frame, including bytes not received yet.
    rest_of_frame: usize,
    /// The memory reserved for the incomplete message in the codec.
    partial: SocketReservation,
    last_activity: Instant,
    /// Set if the peer may compress its messages.
    inflater: Option<Box<Inflater>>,
}

impl Transport {
    /// Creates a transport. `prefetched` contains any bytes that were read along with the
    /// handshake.
    pub(super) fn new(io: Box<dyn Io>, prefetched: &[u8], role: Role, module: &ModuleInfo) -> Self {
        let max_message = Some(module.limits.max_socket_message());
        let config = WebSocketConfig::default()
            .read_buffer_size(BUFFER_SIZE)
            .write_buffer_size(BUFFER_SIZE)
            .max_message_size(max_message)
            .max_frame_size(max_message);
        Self {
            codec: WebSocketContext::new(role, Some(config)),
            role,
            growth: module.socket_buffer(),
            wire: BufferedIo {
                io,
                input: prefetched.into(),
                rest_of_frame: 0,
                partial: module.socket_buffer(),
                last_activity: Instant::now(),
                inflater: None,
            },
        }
    }

    /// Decompresses the peer's messages with `inflater`, if any.
    pub(super) fn with_inflater(mut self, inflater: Option<Inflater>) -> Self {
        self.wire.inflater = inflater.map(Box::new);
        self
    }

    /// When a byte was last read or written.
    pub(super) fn last_activity(&self) -> Instant {
        self.wire.last_activity
    }

    /// Reads the next message or control frame. Replies to pings and close frames are sent by the
    /// next flush.
    pub(super) fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<Result<Message, Error>> {
        let result = self.codec.read(&mut SyncAdapter::new(&mut self.wire, cx));
        let message = ready!(to_poll(result))?;
        if !message.is_text() && !message.is_binary() {
            // A control frame can arrive between the fragments of a message, so release only its
            // own size. Client frames include a 4-byte mask.
            let header = if self.role == Role::Server { 6 } else { 2 };
            let rest = self
                .wire
                .partial
                .size()
                .saturating_sub(header + message.len());
            self.wire.partial.resize(rest);
            return Poll::Ready(Ok(message));
        }
        self.wire.partial.resize(0);
        self.count_growth(&message)?;
        if self.growth.size() > 0 {
            // Flushing shrinks the buffers if possible. Any error recurs on the next flush.
            let _ = self.poll_flush(cx);
        }
        Poll::Ready(match &mut self.wire.inflater {
            Some(inflater) => inflater.finish_message(message),
            None => Ok(message),
        })
    }

    /// Queues a message. `Pending` means that the message was accepted, but the caller should flush
    /// before writing another.
    pub(super) fn write(
        &mut self,
        cx: &mut Context<'_>,
        message: Message,
    ) -> Poll<Result<(), Error>> {
        self.count_growth(&message)?;
        let mut stream = SyncAdapter::new(&mut self.wire, cx);
        to_poll(self.codec.write(&mut stream, message))
    }

    pub(super) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        let result = self.codec.flush(&mut SyncAdapter::new(&mut self.wire, cx));
        ready!(to_poll(result))?;
        let has_no_state = self.wire.partial.size() == 0 && self.codec.can_write();
        if self.growth.size() > 0 && has_no_state {
            self.codec = WebSocketContext::new(self.role, Some(*self.codec.get_config()));
            self.growth.resize(0);
        }
        Poll::Ready(Ok(()))
    }

    fn count_growth(&mut self, message: &Message) -> io::Result<()> {
        let size = message.len();
        if size > BUFFER_SIZE.max(self.growth.size()) && !self.growth.resize(size) {
            return Err(ErrorKind::OutOfMemory.into());
        }
        Ok(())
    }

    /// Returns the underlying stream, for shutting down the connection.
    pub(super) fn io(&mut self) -> &mut Box<dyn Io> {
        &mut self.wire.io
    }
}

impl BufferedIo {
    /// Starts the frame at the beginning of `input`, if its header is complete.
    fn begin_frame(&mut self) {
        self.rest_of_frame = frame_size(&self.input);
        if self.rest_of_frame > 0
            && let Some(inflater) = &mut self.inflater
            && let Some(first_byte) = self.input.first_mut()
        {
            inflater.begin_frame(first_byte);
        }
    }
}

fn to_poll<T>(result: Result<T, Error>) -> Poll<Result<T, Error>> {
    match result {
        Err(Error::Io(error)) if error.kind() == ErrorKind::WouldBlock => Poll::Pending,
        result => Poll::Ready(result),
    }
}

fn from_poll<T>(poll: Poll<io::Result<T>>) -> io::Result<T> {
    match poll {
        Poll::Ready(result) => result,
        Poll::Pending => Err(ErrorKind::WouldBlock.into()),
    }
}

/// Returns the size of the frame at the start of `bytes`, or 0 if its header is incomplete.
fn frame_size(bytes: &[u8]) -> usize {
    let mut cursor = Cursor::new(bytes);
    match FrameHeader::parse(&mut cursor) {
        Ok(Some((_, payload))) => {
            let size = payload.saturating_add(cursor.position());
            usize::try_from(size).unwrap_or(usize::MAX)
        }
        Ok(None) => 0,
        // Pass everything on, so that the codec reports the error.
        Err(_) => usize::MAX,
    }
}

/// Implements `Read` and `Write` for the asynchronous stream by mapping `Pending` to `WouldBlock`.
struct SyncAdapter<'a, 'b> {
    wire: &'a mut BufferedIo,
    cx: &'a mut Context<'b>,
}

impl<'a, 'b> SyncAdapter<'a, 'b> {
    fn new(wire: &'a mut BufferedIo, cx: &'a mut Context<'b>) -> Self {
        Self { wire, cx }
    }

    /// Reads from the stream. Returns false at EOF.
    fn fill(&mut self) -> io::Result<bool> {
        let wire = &mut *self.wire;
        if wire.input.is_empty() {
            // Release the buffer, so that idle connections use less memory.
            wire.input = BytesMut::new();
        }
        let mut space = [const { MaybeUninit::<u8>::uninit() }; READ_SIZE];
        let mut buffer = ReadBuf::uninit(&mut space);
        from_poll(Pin::new(&mut wire.io).poll_read(self.cx, &mut buffer))?;
        wire.input.extend_from_slice(buffer.filled());
        wire.last_activity = Instant::now();
        Ok(!buffer.filled().is_empty())
    }
}

impl Read for SyncAdapter<'_, '_> {
    fn read(&mut self, space: &mut [u8]) -> io::Result<usize> {
        loop {
            if self.wire.rest_of_frame == 0 {
                self.wire.begin_frame();
            }
            if self.wire.rest_of_frame > 0 && !self.wire.input.is_empty() {
                break;
            }
            if !self.fill()? {
                return Ok(0);
            }
        }
        let wire = &mut *self.wire;
        let length = space.len().min(wire.input.len()).min(wire.rest_of_frame);
        if !wire.partial.resize(wire.partial.size() + length) {
            return Err(ErrorKind::OutOfMemory.into());
        }
        wire.input.copy_to_slice(&mut space[..length]);
        wire.rest_of_frame -= length;
        Ok(length)
    }
}

impl Write for SyncAdapter<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = from_poll(Pin::new(&mut self.wire.io).poll_write(self.cx, bytes))?;
        self.wire.last_activity = Instant::now();
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        // Wait for batched writes to complete, because nothing else would send the remainder.
        from_poll(write_batching::without_batching(|| {
            Pin::new(&mut self.wire.io).poll_flush(self.cx)
        }))
    }
}
