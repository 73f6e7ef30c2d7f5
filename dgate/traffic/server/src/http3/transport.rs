//! Implements h3's QUIC transport traits for quinn.
//!
//! Control streams use h3-quinn. Request streams use custom types, because h3-quinn's streams hide
//! client cancellation and finish cleanly when dropped. Everything that h3 reads passes through
//! [`CheckedStream`].

use super::frames::{CheckedStream, Violation};
use bytes::{Buf, Bytes};
use h3::error::Code;
use h3::quic::{self, ConnectionErrorIncoming, StreamErrorIncoming, StreamId, WriteBuf};
use parking_lot::Mutex;
use quinn::VarInt;
use std::pin::pin;
use std::slice;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

/// The maximum number of packets to combine into one chunk. Each chunk costs one upstream write.
const MAX_PACKETS_PER_READ: usize = 32;
/// A HEADERS frame with only `:status: 431`.
const HEADERS_TOO_LARGE: &[u8] = b"\x01\x08\x00\x00\x5f\x09\x03431";

type Polled<T> = Poll<Result<T, StreamErrorIncoming>>;

/// The half of a request that receives its body.
pub(super) type RequestHalf = h3::server::RequestStream<CheckedStream<Incoming>, Bytes>;
/// The half of a request that sends its response.
pub(super) type ResponseHalf = h3::server::RequestStream<Outgoing, Bytes>;

/// Converts an HTTP/3 error code to quinn's representation.
pub(super) fn code(code: Code) -> VarInt {
    to_varint(code.value())
}

fn to_varint(code: u64) -> VarInt {
    VarInt::from_u64(code).unwrap_or(VarInt::MAX)
}

fn id(id: quinn::StreamId) -> StreamId {
    StreamId::try_from(u64::from(id)).expect("both libraries have ids of 62 bits")
}

/// Wraps an error so that h3 propagates it unchanged. The connection's task detects a closed
/// connection separately.
fn stream_error(error: impl std::error::Error + Send + Sync + 'static) -> StreamErrorIncoming {
    StreamErrorIncoming::Unknown(Box::new(error))
}

/// Adapts a quinn connection for h3.
pub(super) struct Transport {
    quic: quinn::Connection,
    control: h3_quinn::Connection,
    /// The next request stream. The connection's task stores it here before polling h3.
    next: Arc<Mutex<Option<Stream>>>,
}

impl Transport {
    pub(super) fn new(quic: quinn::Connection, next: Arc<Mutex<Option<Stream>>>) -> Self {
        Self {
            control: h3_quinn::Connection::new(quic.clone()),
            quic,
            next,
        }
    }
}

impl quic::Connection<Bytes> for Transport {
    type RecvStream = CheckedStream<h3_quinn::RecvStream>;
    type OpenStreams = Self;

    fn poll_accept_recv(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Self::RecvStream, ConnectionErrorIncoming>> {
        quic::Connection::<Bytes>::poll_accept_recv(&mut self.control, cx)
            .map_ok(CheckedStream::unidirectional)
    }

    fn poll_accept_bidi(
        &mut self,
        _: &mut Context<'_>,
    ) -> Poll<Result<Stream, ConnectionErrorIncoming>> {
        let next = self.next.lock().take();
        next.map_or(Poll::Pending, |stream| Poll::Ready(Ok(stream)))
    }

    fn opener(&self) -> Self {
        Self::new(self.quic.clone(), Arc::default())
    }
}

impl quic::OpenStreams<Bytes> for Transport {
    type BidiStream = Stream;
    type SendStream = h3_quinn::SendStream<Bytes>;

    fn poll_open_bidi(&mut self, _: &mut Context<'_>) -> Polled<Stream> {
        let error = "servers open no request streams";
        Poll::Ready(Err(StreamErrorIncoming::Unknown(error.into())))
    }

    fn poll_open_send(&mut self, cx: &mut Context<'_>) -> Polled<Self::SendStream> {
        quic::OpenStreams::<Bytes>::poll_open_send(&mut self.control, cx)
    }

    fn close(&mut self, error: Code, reason: &[u8]) {
        self.quic.close(code(error), reason);
    }
}

/// A bidirectional request stream, which is split after its head is read.
pub(super) struct Stream {
    outgoing: Outgoing,
    incoming: CheckedStream<Incoming>,
}

impl Stream {
    /// Creates a stream whose head and trailers are limited to `limit` bytes each.
    pub(super) fn new(send: quinn::SendStream, recv: quinn::RecvStream, limit: usize) -> Self {
        let incoming = Incoming {
            stream: recv,
            ended: false,
        };
        Self {
            outgoing: Outgoing {
                stream: send,
                unsent: Bytes::new(),
                has_started: false,
            },
            incoming: CheckedStream::request(incoming, limit),
        }
    }

    /// Rejects an invalid head with status 431 or an error code. h3 would only drop the stream.
    #[cold]
    fn reject(&mut self, violation: Violation, cx: &mut Context<'_>) {
        use quic::{RecvStream, SendStream};
        if violation == Violation::TooLarge {
            self.outgoing.has_started = true;
            self.outgoing.unsent = Bytes::from_static(HEADERS_TOO_LARGE);
            let _ = self.outgoing.poll_ready(cx);
        } else {
            self.outgoing.reset(violation.code().value());
            self.incoming.stop_sending(violation.code().value());
        }
    }
}

impl quic::BidiStream<Bytes> for Stream {
    type SendStream = Outgoing;
    type RecvStream = CheckedStream<Incoming>;

    fn split(self) -> (Outgoing, CheckedStream<Incoming>) {
        (self.outgoing, self.incoming)
    }
}

impl quic::RecvStream for Stream {
    type Buf = Bytes;

    fn poll_data(&mut self, cx: &mut Context<'_>) -> Polled<Option<Bytes>> {
        let polled = self.incoming.poll_data(cx);
        if let Some(violation) = self.incoming.violation() {
            self.reject(violation, cx);
        }
        polled
    }

    fn stop_sending(&mut self, code: u64) {
        self.incoming.stop_sending(code);
    }

    fn recv_id(&self) -> StreamId {
        self.incoming.recv_id()
    }
}

impl quic::SendStream<Bytes> for Stream {
    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Polled<()> {
        self.outgoing.poll_ready(cx)
    }

    fn send_data<T: Into<WriteBuf<Bytes>>>(&mut self, data: T) -> Result<(), StreamErrorIncoming> {
        self.outgoing.send_data(data)
    }

    fn poll_finish(&mut self, cx: &mut Context<'_>) -> Polled<()> {
        self.outgoing.poll_finish(cx)
    }

    fn reset(&mut self, code: u64) {
        self.outgoing.reset(code);
    }

    fn send_id(&self) -> StreamId {
        self.outgoing.send_id()
    }
}

/// The receiving half of a request stream.
pub(super) struct Incoming {
    stream: quinn::RecvStream,
    ended: bool,
}

impl quic::RecvStream for Incoming {
    type Buf = Bytes;

    fn poll_data(&mut self, cx: &mut Context<'_>) -> Polled<Option<Bytes>> {
        let mut chunks = [const { Bytes::new() }; MAX_PACKETS_PER_READ];
        let count =
            ready!(pin!(self.stream.read_chunks(&mut chunks)).poll(cx)).map_err(stream_error)?;
        self.ended = count.is_none();
        Poll::Ready(Ok(count.map(|count| match &mut chunks[..count] {
            [one] => std::mem::take(one),
            several => Bytes::from(several.concat::<u8>()),
        })))
    }

    fn stop_sending(&mut self, code: u64) {
        self.ended = true;
        let _ = self.stream.stop(to_varint(code));
    }

    fn recv_id(&self) -> StreamId {
        id(self.stream.id())
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        // Any other code, including quinn's default of 0, makes clients discard the response (RFC
        // 9114 §4.1).
        if !self.ended {
            let _ = self.stream.stop(code(Code::H3_NO_ERROR));
        }
    }
}

/// The sending half of a request stream.
pub(super) struct Outgoing {
    stream: quinn::SendStream,
    /// The rest of the current frame.
    unsent: Bytes,
    has_started: bool,
}

impl quic::SendStream<Bytes> for Outgoing {
    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Polled<()> {
        while !self.unsent.is_empty() {
            let write = self.stream.write_chunks(slice::from_mut(&mut self.unsent));
            ready!(pin!(write).poll(cx)).map_err(stream_error)?;
        }
        Poll::Ready(Ok(()))
    }

    /// h3 calls this only after [`Self::poll_ready`] was ready.
    fn send_data<T: Into<WriteBuf<Bytes>>>(&mut self, data: T) -> Result<(), StreamErrorIncoming> {
        let mut frame = data.into();
        self.unsent = frame.copy_to_bytes(frame.remaining());
        self.has_started = true;
        Ok(())
    }

    fn poll_finish(&mut self, _: &mut Context<'_>) -> Polled<()> {
        Poll::Ready(self.stream.finish().map_err(stream_error))
    }

    fn reset(&mut self, code: u64) {
        let _ = self.stream.reset(to_varint(code));
    }

    fn send_id(&self) -> StreamId {
        id(self.stream.id())
    }
}

impl Drop for Outgoing {
    /// Resets the stream if nothing was sent or a frame is incomplete. Otherwise, quinn finishes it
    /// cleanly, which h3's 431 response relies on.
    fn drop(&mut self) {
        if !self.has_started || !self.unsent.is_empty() {
            let _ = self.stream.reset(code(Code::H3_REQUEST_INCOMPLETE));
        }
    }
}
