//! Adapts `tungstenite`'s blocking WebSocket codec to an asynchronous stream.
//!
//! The codec never shrinks its buffers, so it is replaced after a large message. It is fed one
//! frame at a time, because replacing it would otherwise discard the start of the next message. Each
//! frame's header is checked first, so an oversized message is rejected before it is buffered.

use super::inflate::Inflater;
use super::link::code;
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
use tungstenite::error::{CapacityError, ProtocolError};
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{Control, OpCode};
use tungstenite::protocol::{CloseFrame, Role, WebSocketConfig, WebSocketContext};
use tungstenite::{Error, Message};

/// Maximum size of one read from the stream, equal to the size of a TLS record.
const READ_SIZE: usize = 16 * 1024;

/// The codec's buffers may keep this size after a message.
const BUFFER_SIZE: usize = 8 * 1024;

/// The initial size of the codec's read buffer, which each idle connection keeps.
const READ_BUFFER_SIZE: usize = 256;

/// The maximum payload of a control frame (RFC 6455 §5.5).
const MAX_CONTROL_PAYLOAD: usize = 125;

/// A connection after its handshake.
pub(super) trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// Reads and writes messages.
pub(super) struct Transport {
    codec: WebSocketContext,
    role: Role,
    max_message: usize,
    /// The payload size of the frames that the current message has begun, if there is one.
    message_size: Option<usize>,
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
        // `begin_frame` checks the sizes, because the codec would first buffer a whole fragment.
        let config = WebSocketConfig::default()
            .read_buffer_size(READ_BUFFER_SIZE)
            .write_buffer_size(BUFFER_SIZE)
            .max_message_size(None)
            .max_frame_size(None);
        Self {
            codec: WebSocketContext::new(role, Some(config)),
            role,
            max_message: module.limits.max_socket_message(),
            message_size: None,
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

    /// Lowers the maximum size of the peer's messages.
    pub(super) fn limit_messages(&mut self, max_bytes: usize) {
        // Compression can enlarge a message slightly. The link checks the decompressed size.
        let margin = match self.wire.inflater {
            Some(_) => max_bytes / 4 + 64,
            None => 0,
        };
        self.max_message = self.max_message.min(max_bytes.saturating_add(margin));
    }

    /// When a byte was last read or written.
    pub(super) fn last_activity(&self) -> Instant {
        self.wire.last_activity
    }

    /// Reads the next message or control frame. Replies to pings and close frames are sent by the
    /// next flush.
    pub(super) fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<Result<Message, Error>> {
        let message = loop {
            let result = self.codec.read(&mut SyncAdapter::new(&mut self.wire, cx));
            match to_poll(result) {
                Poll::Ready(result) => break result?,
                Poll::Pending if self.wire.rest_of_frame > 0 => return Poll::Pending,
                Poll::Pending => {}
            }
            // The codec has consumed the frame, so only the fragments of a message remain in it.
            self.wire.partial.resize(self.message_size.unwrap_or(0));
            while !self.begin_frame(cx)? {
                let filled = SyncAdapter::new(&mut self.wire, cx).fill();
                if !ready!(to_poll(filled.map_err(Error::Io)))? {
                    return Poll::Ready(Err(ProtocolError::ResetWithoutClosingHandshake.into()));
                }
            }
        };
        if !message.is_text() && !message.is_binary() {
            return Poll::Ready(Ok(message));
        }
        self.message_size = None;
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

    /// Checks the next frame, and lets the codec read it. Returns false if that needs more input.
    fn begin_frame(&mut self, cx: &mut Context<'_>) -> Result<bool, Error> {
        let mut cursor = Cursor::new(&self.wire.input[..]);
        let Some((header, length)) = FrameHeader::parse(&mut cursor)? else {
            return Ok(false);
        };
        let header_size = cursor.position() as usize;
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        match header.opcode {
            OpCode::Data(_) => {
                let size = self.message_size.unwrap_or(0).saturating_add(length);
                let max_size = self.max_message;
                if size > max_size {
                    return Err(CapacityError::MessageTooLong { size, max_size }.into());
                }
                self.message_size = Some(size);
            }
            OpCode::Control(_) if length > MAX_CONTROL_PAYLOAD => {
                return Err(ProtocolError::ControlFrameTooBig.into());
            }
            OpCode::Control(Control::Close) if length >= 2 => {
                let Some(&[high, low]) = self.wire.input.get(header_size..header_size + 2) else {
                    return Ok(false);
                };
                let mask = header.mask.unwrap_or_default();
                if u16::from_be_bytes([high ^ mask[0], low ^ mask[1]]) == code::BAD_GATEWAY {
                    self.acknowledge_bad_gateway(cx);
                }
            }
            OpCode::Control(_) => {}
        }
        self.wire.rest_of_frame = header_size + length;
        if let Some(inflater) = &mut self.wire.inflater
            && let Some(first_byte) = self.wire.input.first_mut()
        {
            inflater.begin_frame(first_byte);
        }
        Ok(true)
    }

    /// The codec does not know the close code 1014, and replaces it with 1002 unless it has
    /// already sent a close frame itself.
    fn acknowledge_bad_gateway(&mut self, cx: &mut Context<'_>) {
        let frame = CloseFrame {
            code: code::BAD_GATEWAY.into(),
            reason: "".into(),
        };
        let mut stream = SyncAdapter::new(&mut self.wire, cx);
        // Any error recurs on the next flush.
        let _ = self.codec.close(&mut stream, Some(frame));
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
        let is_receiving = self.message_size.is_some() || self.wire.rest_of_frame > 0;
        let has_no_state = !is_receiving && self.codec.can_write();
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
        if self.wire.rest_of_frame == 0 {
            // `poll_read` begins the next frame.
            return Err(ErrorKind::WouldBlock.into());
        }
        if self.wire.input.is_empty() && !self.fill()? {
            return Ok(0);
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
