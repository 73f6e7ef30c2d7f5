//! Wraps a client socket to add byte-level features that hyper and h2 lack.
//!
//! A [`ConnectionIo`] sits between the HTTP implementation and the TCP or TLS stream. It detects
//! the protocol, tracks the connection's [`Phase`] for the timeouts in `conn`, writes interim
//! responses, and intercepts hyper's empty error responses so that they can be replaced. It also
//! detects client disconnects. `LingeringClose` eventually closes the connection.
//!
//! A client that half-closes may have disconnected or may still be waiting. To find out,
//! `ConnectionIo` sends a *probe*: one predictable byte of the response, sent early. A fully closed
//! socket responds with a TCP reset.
//!
//! This costs a few relaxed loads and stores per request, and no extra system calls or wake-ups. A
//! single read receives the head and detects the protocol. Those bytes are replayed if hyper or h2
//! serves the request.

use super::info::ConnInfo;
use super::protocol::{DetectedProtocol, ExpectedProtocol, protocol};
use super::refusal;
use super::report::Reason;
use super::state::Phase;
use super::target::{LinePart, TargetEncoder};
use bytes::{Buf, Bytes};
use dgate_core::internal::buffer::{self, ReadSize};
use dgate_core::internal::peer_liveness::DeadPeerDetector;
use dgate_core::internal::write_batching::{self, BatchedStream};
use http::StatusCode;
use socket2::SockRef;
use std::io::{self, IoSlice};
use std::mem::{MaybeUninit, take};
use std::net::Shutdown;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// The first bytes of every HTTP/1 response.
const STATUS_LINE: &[u8] = b"HTTP/1.";
/// The probe bytes for chunked bodies, sent as leading zeros of a chunk size. Clients accept sizes
/// of 16 digits.
const ZEROS: &[u8] = b"0000000";
/// The size of the stack buffer for the read that detects a disconnect.
const READ_AHEAD_BUFFER: usize = 2048;
/// Disconnect detection stops reading once this many bytes are buffered.
const MAX_READ_AHEAD: usize = 8 * 1024;

/// A stream that connections are served on.
pub(super) trait Transport: AsyncRead + AsyncWrite + Unpin + Send + 'static {
    /// Returns the underlying TCP socket, if any, so that the kernel can be queried for
    /// acknowledgements.
    fn tcp(&self) -> Option<&TcpStream>;

    /// Prepares the stream for HTTP/2. See [`write_batching::coalesce_frames`].
    fn coalesce_frames(&mut self) {}
}

impl Transport for TcpStream {
    fn tcp(&self) -> Option<&TcpStream> {
        Some(self)
    }
}

impl Transport for BatchedStream {
    fn tcp(&self) -> Option<&TcpStream> {
        Some(self.as_ref())
    }

    fn coalesce_frames(&mut self) {
        write_batching::coalesce_frames(self);
    }
}

#[cfg(feature = "tls")]
impl<S: Transport> Transport for tokio_rustls::server::TlsStream<S> {
    fn tcp(&self) -> Option<&TcpStream> {
        self.get_ref().0.tcp()
    }

    fn coalesce_frames(&mut self) {
        self.get_mut().0.coalesce_frames();
    }
}

/// A stream between HTTP and the socket.
#[derive(Debug)]
pub(super) struct ConnectionIo<S> {
    stream: S,
    info: Arc<ConnInfo>,
    /// Input that has been read but not consumed.
    unread: Bytes,
    eof: bool,
    /// The HTTP/2 request count when EOF was last deferred.
    requests_at_deferred_eof: Option<u32>,
    /// The status of an error response that hyper generated and that was not sent.
    intercepted_status: Option<StatusCode>,
    target_encoder: TargetEncoder,
    /// How many bytes of [`STATUS_LINE`] were sent as probes before the response.
    status_bytes_sent: usize,
    /// How many of [`ZEROS`] were sent.
    zeros_sent: usize,
    /// Detects a client that has stopped acknowledging TCP data.
    ack_watch: Option<DeadPeerDetector>,
    resets_on_drop: bool,
}

impl<S> ConnectionIo<S> {
    /// Wraps `stream`. The client counts as unreachable if it acknowledges nothing for
    /// `ack_timeout`.
    pub(super) fn new(stream: S, info: Arc<ConnInfo>, ack_timeout: Option<Duration>) -> Self {
        Self {
            stream,
            info,
            unread: Bytes::new(),
            eof: false,
            requests_at_deferred_eof: None,
            intercepted_status: None,
            target_encoder: TargetEncoder::at(LinePart::Outside),
            status_bytes_sent: 0,
            zeros_sent: 0,
            ack_watch: ack_timeout.map(DeadPeerDetector::new),
            resets_on_drop: false,
        }
    }

    /// Returns the status of an intercepted error response from hyper.
    pub(super) fn intercepted_status(&self) -> Option<StatusCode> {
        self.intercepted_status
    }

    pub(super) fn is_eof(&self) -> bool {
        self.eof
    }

    pub(super) fn is_upgraded(&self) -> bool {
        self.info.state.phase() == Phase::Tunnel
    }

    /// Returns the buffered input.
    pub(super) fn unread(&mut self) -> &mut Bytes {
        &mut self.unread
    }

    /// Consumes up to `max_bytes` of buffered input.
    pub(super) fn take_unread(&mut self, max_bytes: u64) -> Bytes {
        if let Ok(max_bytes) = usize::try_from(max_bytes)
            && max_bytes < self.unread.len()
        {
            return self.unread.split_to(max_bytes);
        }
        let all = take(&mut self.unread);
        // An empty slice would keep its buffer.
        if all.is_empty() { Bytes::new() } else { all }
    }

    /// Some clients send a line break after a body. It is not the start of the next request (RFC
    /// 9112 §2.2).
    fn skip_empty_lines(&mut self) {
        while let [b'\n', ..] | [b'\r', b'\n', ..] = self.unread[..] {
            self.unread.advance(1);
        }
        if self.unread.is_empty() {
            // An empty slice would keep its buffer.
            self.unread = Bytes::new();
        }
    }

    /// Prepends `bytes` to the buffered input. They are copied, because even an empty slice would
    /// retain hyper's whole buffer.
    pub(super) fn replay(&mut self, bytes: &[u8]) {
        self.unread = [bytes, &self.unread].concat().into();
    }

    pub(super) fn into_parts(self) -> (S, Arc<ConnInfo>) {
        (self.stream, self.info)
    }
}

impl<S: Transport> ConnectionIo<S> {
    /// Reads until the protocol can be detected.
    pub(super) fn poll_protocol(
        &mut self,
        cx: &mut Context<'_>,
        expect: ExpectedProtocol,
    ) -> Poll<io::Result<DetectedProtocol>> {
        loop {
            if expect != ExpectedProtocol::Http2 {
                self.skip_empty_lines();
            }
            // A carriage return may be the first half of an empty line.
            if !matches!(self.unread[..], [] | [b'\r']) {
                self.info.state.set_phase(Phase::Head);
                if let Some(detected) = protocol(&self.unread, expect) {
                    if detected == DetectedProtocol::Http1 {
                        self.target_encoder = TargetEncoder::at(LinePart::Method);
                    } else if detected == DetectedProtocol::Http2 {
                        self.stream.coalesce_frames();
                    }
                    return Poll::Ready(Ok(detected));
                }
            }
            let new = ready!(buffer::poll_read(&mut self.stream, ReadSize::Small, cx))?;
            if new.is_empty() {
                self.eof = true;
                return Poll::Ready(Ok(DetectedProtocol::Nothing));
            }
            self.unread = if self.unread.is_empty() {
                new
            } else {
                [&self.unread[..], &new].concat().into()
            };
        }
    }

    /// Reads between 1 and `max_bytes` bytes of a body.
    ///
    /// # Errors
    /// The stream has failed or ended.
    pub(super) fn poll_bytes(
        &mut self,
        cx: &mut Context<'_>,
        max_bytes: u64,
    ) -> Poll<io::Result<Bytes>> {
        if self.unread.is_empty() {
            self.unread = ready!(buffer::poll_read(&mut self.stream, ReadSize::Large, cx))?;
        }
        if self.unread.is_empty() {
            self.eof = true;
            return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
        }
        Poll::Ready(Ok(self.take_unread(max_bytes)))
    }

    /// Sends queued interim responses, and intercepts hyper's error responses. Returns `Some(n)` if
    /// the caller should report `n` bytes as written without writing them.
    #[inline]
    fn poll_before_write(
        &mut self,
        cx: &mut Context<'_>,
        first: &[u8],
        total: usize,
    ) -> Poll<io::Result<Option<usize>>> {
        let state = &self.info.state;
        if state.has_interim() {
            ready!(state.poll_interim(&mut self.stream, &mut self.status_bytes_sent, cx))?;
        } else if self.status_bytes_sent > 0 {
            return Poll::Ready(Ok(Some(take(&mut self.status_bytes_sent).min(total))));
        } else if state.is_before_call()
            && first.len() == total
            && let Some(status) = refusal::hyper_error_status(first)
        {
            self.intercepted_status = Some(status);
            return Poll::Ready(Ok(Some(total)));
        }
        Poll::Ready(Ok(None))
    }

    #[inline]
    fn after_write(
        &mut self,
        result: Poll<io::Result<usize>>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        if self.info.state.is_close_delimited() {
            self.set_reset_on_drop(true);
        }
        self.info.state.record_write(result.is_ready());
        if result.is_pending() {
            self.check_while_blocked(cx)?;
        }
        result
    }

    /// Checks for an unreachable client while a write is blocked, because no flush calls
    /// [`Self::check_liveness`] in that state.
    #[cold]
    fn check_while_blocked(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if self.info.state.phase() == Phase::Tunnel {
            return self.watch_tunnel(cx);
        }
        if self.info.state.take_liveness_check() {
            return self.check_acks();
        }
        Ok(())
    }

    /// Checks whether the client is still acknowledging data, and records any progress.
    ///
    /// # Errors
    /// Fails if the client is unreachable.
    fn check_acks(&mut self) -> io::Result<()> {
        let Some(ack_watch) = &mut self.ack_watch else {
            return Ok(());
        };
        let Some(tcp) = self.stream.tcp() else {
            return Ok(());
        };
        let has_progressed = ack_watch.check(tcp).map_err(|error| self.abort(error))?;
        if has_progressed {
            self.info.state.record_progress();
        }
        Ok(())
    }

    /// Applies the acknowledgement timeout to a tunnel, because the timers in `conn` stop after an
    /// upgrade.
    fn watch_tunnel(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if let Some(ack_watch) = &mut self.ack_watch
            && let Some(tcp) = self.stream.tcp()
            && let Poll::Ready(error) = ack_watch.poll_dead_peer(tcp, cx)
        {
            Reason::Unreachable.report_error(self.info.peer, &error);
            return Err(self.abort(error));
        }
        Ok(())
    }

    /// Sets whether dropping the socket resets the connection.
    ///
    /// An HTTP/1.0 client treats a normal close as the end of the body, so only a reset signals
    /// truncation. Setting this when the response starts covers every kind of failure, including
    /// timeouts and process exit.
    pub(super) fn set_reset_on_drop(&mut self, resets: bool) {
        if std::mem::replace(&mut self.resets_on_drop, resets) != resets
            && let Some(tcp) = self.stream.tcp()
        {
            let _ = SockRef::from(tcp).set_linger(resets.then_some(Duration::ZERO));
        }
    }

    /// Shuts down both directions, which different tasks may be using, and makes the kernel discard
    /// unsent data.
    fn abort(&self, error: io::Error) -> io::Error {
        if let Some(tcp) = self.stream.tcp() {
            let socket = SockRef::from(tcp);
            let _ = socket.set_linger(Some(Duration::ZERO));
            let _ = socket.shutdown(Shutdown::Both);
        }
        error
    }

    /// Registers for a wake-up if the client half-closes while waiting for a response. This makes
    /// no system call unless the socket is readable.
    #[inline]
    fn watch_for_half_close(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let state = &self.info.state;
        if matches!(state.phase(), Phase::Call | Phase::Response)
            && state.has_read_body()
            && let Some(tcp) = self.stream.tcp()
            && tcp.poll_read_ready(cx).is_ready()
        {
            return self.read_ahead(cx);
        }
        Ok(())
    }

    /// Buffers available input to check whether EOF follows it.
    #[cold]
    fn read_ahead(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let state = &self.info.state;
        while !self.eof && self.unread.len() < MAX_READ_AHEAD {
            let mut storage = [const { MaybeUninit::<u8>::uninit() }; READ_AHEAD_BUFFER];
            let mut buf = ReadBuf::uninit(&mut storage);
            match Pin::new(&mut self.stream).poll_read(cx, &mut buf) {
                Poll::Pending => break,
                // A complete request should still reach its upstream. The first probe reports the
                // failure later.
                Poll::Ready(Err(_)) if state.phase() == Phase::Call && state.has_read_body() => {}
                // Some TLS clients close their sending side without an alert.
                Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {}
                Poll::Ready(read) => read?,
            }
            self.eof = buf.filled().is_empty();
            self.unread = [&self.unread, buf.filled()].concat().into();
        }
        if self.eof {
            state.set_half_closed();
        }
        Ok(())
    }

    /// Checks whether the client is still connected. `conn/half_close.rs` schedules the probes.
    ///
    /// # Errors
    /// The client has closed the connection, or acknowledges nothing.
    #[cold]
    fn check_liveness(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        self.check_acks()?;
        if matches!(self.info.state.phase(), Phase::Http2 | Phase::Tunnel) {
            return Ok(());
        }
        self.read_ahead(cx)?;
        if self.info.state.take_probe_request() {
            self.send_probe(cx)?;
        }
        if self.info.state.has_ended()
            && let Some(tcp) = self.stream.tcp()
            && let Some(error) = tcp.take_error()?
        {
            return Err(error);
        }
        Ok(())
    }

    /// Sends a byte that does not alter the response: the next byte of the status line, or a
    /// leading zero of the next chunk size. This is safe because flushes occur only between chunks.
    fn send_probe(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let state = &self.info.state;
        let (bytes, sent) = match state.phase() {
            Phase::Call => (STATUS_LINE, &mut self.status_bytes_sent),
            Phase::Response if state.is_chunked() => (ZEROS, &mut self.zeros_sent),
            _ => return Ok(()),
        };
        if let Some(next) = bytes.get(*sent..=*sent)
            && let Poll::Ready(written) = Pin::new(&mut self.stream).poll_write(cx, next)
        {
            *sent += written?;
            if let Poll::Ready(sent) =
                write_batching::without_batching(|| Pin::new(&mut self.stream).poll_flush(cx))
            {
                sent?;
            }
        }
        Ok(())
    }
}

impl<S: Transport> AsyncRead for ConnectionIo<S> {
    #[inline]
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buf.filled().len();
        if this.unread.is_empty() {
            let read = Pin::new(&mut this.stream).poll_read(cx, buf);
            if read.is_pending() && this.info.state.phase() == Phase::Tunnel {
                this.watch_tunnel(cx)?;
            }
            let read = ready!(read);
            if buf.filled().len() == before {
                // Defer EOF, because it makes h2 drop requests that have not been accepted yet.
                let state = &this.info.state;
                let requests = this.info.state.requests();
                if state.phase() == Phase::Http2
                    && this.requests_at_deferred_eof.replace(requests) != Some(requests)
                {
                    cx.waker().wake_by_ref();
                    return Poll::Pending;
                }
                read?;
                this.eof = true;
                return Poll::Ready(Ok(()));
            }
        } else {
            let n = this.unread.len().min(buf.remaining());
            buf.put_slice(&this.unread[..n]);
            this.unread.advance(n);
            if this.unread.is_empty() {
                this.unread = Bytes::new(); // gives the memory back
            }
        }
        let state = &this.info.state;
        // The rest of a request body may arrive after the response, and so may an empty line.
        let is_not_line_break = |byte: &u8| !matches!(byte, b'\r' | b'\n');
        if state.is_idle()
            && state.has_read_body()
            && buf.filled()[before..].iter().any(is_not_line_break)
        {
            state.set_phase(Phase::Head);
            this.target_encoder = TargetEncoder::at(LinePart::MaybeStart);
        }
        if let Some(encoded) = this.target_encoder.read(&buf.filled()[before..]) {
            buf.set_filled(before);
            // An empty read would signal EOF.
            if encoded.is_empty() {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            let (prefix, rest) = encoded.split_at(encoded.len().min(buf.remaining()));
            buf.put_slice(prefix);
            if !rest.is_empty() {
                this.target_encoder.put_back(rest.len());
                this.unread = [rest, &this.unread].concat().into();
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: Transport> AsyncWrite for ConnectionIo<S> {
    #[inline]
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if let Some(taken) = ready!(this.poll_before_write(cx, buf, buf.len()))? {
            return Poll::Ready(Ok(taken));
        }
        let result = Pin::new(&mut this.stream).poll_write(cx, buf);
        this.after_write(result, cx)
    }

    #[inline]
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let first = bufs.first().map_or(&[][..], |b| b);
        let total = if bufs.len() > 1 {
            usize::MAX
        } else {
            first.len()
        };
        if let Some(taken) = ready!(this.poll_before_write(cx, first, total))? {
            return Poll::Ready(Ok(taken));
        }
        let result = Pin::new(&mut this.stream).poll_write_vectored(cx, bufs);
        this.after_write(result, cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// Callers flush only after writing all their data, so a finished response is fully sent when
    /// this completes.
    #[inline]
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let state = &this.info.state;
        if state.has_interim() {
            ready!(state.poll_interim(&mut this.stream, &mut this.status_bytes_sent, cx))?;
        }
        if state.take_liveness_check() {
            this.check_liveness(cx)?;
        }
        this.watch_for_half_close(cx)?;
        let flushed = Pin::new(&mut this.stream).poll_flush(cx);
        // TLS accepts more than the socket has room for, and waits for it here.
        this.info.state.set_blocked(flushed.is_pending());
        ready!(flushed)?;
        this.info.state.record_flush();
        Poll::Ready(Ok(()))
    }

    /// On HTTP/1, `LingeringClose` shuts the socket down, because it may first send a response.
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        match this.info.state.phase() {
            Phase::Tunnel | Phase::Http2 => Pin::new(&mut this.stream).poll_shutdown(cx),
            _ => Poll::Ready(Ok(())),
        }
    }
}
