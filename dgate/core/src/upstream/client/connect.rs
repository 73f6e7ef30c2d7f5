//! Opens connections to endpoints: resolves the address, connects, and sets the TCP options that
//! detect dead peers.

use super::happy_eyeballs::{interleaved, race};
use super::ip_policy::is_allowed_address;
use super::resolve::{LOOKUP_TIMEOUT, Resolve};
use super::stage::{Stage, StageCell};
use super::tls::Tls;
use crate::body::BoxError;
use crate::error::{Error, ErrorKind};
use crate::target::Target;
use crate::upstream::config::Protocol;
use crate::wire::peer_liveness::DeadPeerDetector;
use crate::wire::write_batching::{BatchedStream, as_tcp, coalesce_frames};
use futures_util::FutureExt;
use smallvec::SmallVec;
use socket2::{SockRef, TcpKeepalive};
use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, Interest, ReadBuf};
use tokio::net::{TcpStream, UnixStream};

/// A connected stream, plain or TLS.
pub(crate) struct Stream {
    io: Io,
    /// A unix socket has no TCP options, and its peer cannot disappear unnoticed.
    is_tcp: bool,
    /// Number of bytes sent since the last read.
    sent_since_read: usize,
    /// Whether the kernel closes the connection if sent data is not acknowledged.
    #[cfg(target_os = "linux")]
    has_ack_timeout: bool,
    /// Detects a dead peer on HTTP/2 connections and tunnels.
    dead_peer_detector: Option<DeadPeerDetector>,
}

enum Io {
    Plain(BatchedStream),
    #[cfg(feature = "tls")]
    Tls(Box<super::tls::SecureStream>),
}

/// How long sent data may stay unacknowledged before the peer is considered dead, for example
/// because a firewall dropped the connection or the host went down. TCP alone would retry for 15
/// minutes. A 5 s outage is tolerated, because the kernel retransmits after 0.2, 0.6, 1.4, 3 and
/// 6.2 s.
pub(super) const ACK_TIMEOUT: Duration = Duration::from_secs(8);
/// How much data an upstream's receive buffer is assumed to hold. `ACK_TIMEOUT` is disabled for
/// larger uploads, because the kernel also applies it while a live upstream is merely not reading.
#[cfg(target_os = "linux")]
const MAX_UNREAD: usize = 32 * 1024;
/// The interval of keepalive probes on an idle shared connection.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// The delay before retrying a Unix socket whose backlog is full. `timeouts.connect` limits the
/// total time.
const BACKLOG_RETRY_DELAY: Duration = Duration::from_millis(10);

impl Stream {
    fn new(io: Io, is_tcp: bool) -> io::Result<Self> {
        let stream = Self {
            io,
            is_tcp,
            sent_since_read: 0,
            #[cfg(target_os = "linux")]
            has_ack_timeout: true,
            dead_peer_detector: None,
        };
        #[cfg(target_os = "linux")]
        if is_tcp {
            SockRef::from(stream.tcp()).set_tcp_user_timeout(Some(ACK_TIMEOUT))?;
        }
        Ok(stream)
    }

    /// Configures the connection for multiplexing, where a dead connection would hang many
    /// requests. A dead peer is then detected even while the connection is idle, and regardless of
    /// how much data was sent.
    pub(super) fn prepare_for_sharing(mut self) -> io::Result<Self> {
        match &mut self.io {
            Io::Plain(stream) => coalesce_frames(stream),
            #[cfg(feature = "tls")]
            Io::Tls(stream) => coalesce_frames(stream.transport()),
        }
        if !self.is_tcp {
            return Ok(self);
        }
        let probes = TcpKeepalive::new()
            .with_time(KEEPALIVE_INTERVAL)
            .with_interval(KEEPALIVE_INTERVAL)
            .with_retries(2);
        let socket = SockRef::from(self.tcp());
        socket.set_tcp_keepalive(&probes)?;
        #[cfg(target_os = "linux")]
        socket.set_tcp_user_timeout(None)?;
        self.dead_peer_detector = Some(DeadPeerDetector::new(ACK_TIMEOUT));
        Ok(self)
    }

    pub(super) fn tcp(&self) -> &TcpStream {
        match &self.io {
            Io::Plain(stream) => stream.as_ref(),
            #[cfg(feature = "tls")]
            Io::Tls(stream) => stream.tcp(),
        }
    }

    /// Updates the acknowledgement timeout. Must be called before `bytes` bytes are written.
    fn before_send(&mut self, bytes: usize) {
        self.sent_since_read = self.sent_since_read.saturating_add(bytes);
        #[cfg(target_os = "linux")]
        if self.dead_peer_detector.is_none()
            && self.has_ack_timeout != (self.sent_since_read <= MAX_UNREAD)
        {
            self.has_ack_timeout = !self.has_ack_timeout;
            let limit = self.has_ack_timeout.then_some(ACK_TIMEOUT);
            // If this fails, a dead connection is only detected later.
            let _ = SockRef::from(self.tcp()).set_tcp_user_timeout(limit);
        }
    }

    /// Resolves with an error when the peer of a shared connection is dead. Called after reads and
    /// before writes, because whichever comes last must start the timer.
    fn poll_dead_peer(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        if self.sent_since_read == 0 {
            return Poll::Pending;
        }
        let Some(mut dead_peer_detector) = self.dead_peer_detector.take() else {
            return Poll::Pending;
        };
        let peer_failure = dead_peer_detector.poll_dead_peer(self.tcp(), cx);
        self.dead_peer_detector = Some(dead_peer_detector);
        peer_failure
    }

    /// Returns whether neither data nor EOF is ready to read, according to the runtime's readiness
    /// state.
    pub(super) fn has_nothing_to_read(&mut self) -> bool {
        // TLS may have bytes in its own buffer.
        let is_plaintext = matches!(self.io, Io::Plain(_));
        if is_plaintext && self.tcp().try_io(Interest::READABLE, || Ok(())).is_err() {
            return true;
        }
        let read = poll_fn(|cx| Pin::new(&mut *self).poll_read(cx, &mut ReadBuf::new(&mut [0])));
        // With an exhausted cooperative budget, every read would be pending and every connection
        // would appear idle.
        tokio::task::unconstrained(read).now_or_never().is_none()
    }

    /// Whether the runtime that has registered the socket has shut down, so that all I/O fails.
    pub(super) fn has_lost_runtime(&self) -> bool {
        let mut cx = Context::from_waker(std::task::Waker::noop());
        matches!(self.tcp().poll_read_ready(&mut cx), Poll::Ready(Err(_)))
    }

    /// Whether the kernel has received a FIN or a reset. Costs one system call.
    pub(super) fn is_closed(&self) -> bool {
        match SockRef::from(self.tcp()).peek(&mut [MaybeUninit::uninit()]) {
            Ok(read) => read == 0,
            Err(error) => error.kind() != io::ErrorKind::WouldBlock,
        }
    }
}

/// Applies `timeouts.connect`.
pub(super) async fn with_connect_timeout<T>(
    limit: Option<Duration>,
    opening: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let limit = limit.unwrap_or(Duration::MAX);
    let timeout_error = |_| {
        Error::new(ErrorKind::ConnectTimeout).with_cause(format!("no connection within {limit:?}"))
    };
    tokio::time::timeout(limit, opening)
        .await
        .map_err(timeout_error)?
}

/// Converts the cause of a failed connection to an error. An outbound proxy's errors are already
/// classified.
pub(super) fn connect_error(cause: BoxError) -> Error {
    match cause.downcast::<Error>() {
        Ok(classified) => *classified,
        Err(cause) => Error::new(ErrorKind::UpstreamConnect).with_cause(cause),
    }
}

/// Whether the endpoint caused a connection error, and not the outbound proxy or a local problem
/// such as missing file descriptors.
pub(crate) fn is_endpoint_fault(error: &Error) -> bool {
    use io::ErrorKind::{AddrNotAvailable, PermissionDenied};
    let causes = std::iter::successors(std::error::Error::source(error), |e| e.source());
    let mut causes = causes.filter_map(|e| e.downcast_ref::<io::Error>());
    error.kind() != ErrorKind::OutboundProxy
        && !error.is_resource_shortage()
        && causes.all(|e| !matches!(e.kind(), AddrNotAvailable | PermissionDenied))
}

/// Returns the target's permitted IP addresses in order of preference, resolving its host name if
/// necessary.
///
/// # Errors
/// Fails if the name cannot be resolved or none of its addresses is allowed.
pub(super) async fn addresses(
    target: &Target,
    resolver: &dyn Resolve,
) -> Result<SmallVec<IpAddr, 2>, Error> {
    if let Some((pinned, alternative)) = target.addresses() {
        return Ok([Some(pinned), alternative].into_iter().flatten().collect());
    }
    if target.is_unix() {
        return Ok(SmallVec::new());
    }
    let host = target.host();
    let failed = |e: BoxError| Error::new(ErrorKind::UpstreamConnect).with_cause(e);
    let mut addresses: SmallVec<IpAddr, 2> = match host.parse::<IpAddr>() {
        Ok(ip) => SmallVec::from([ip]),
        Err(_) => match tokio::time::timeout(LOOKUP_TIMEOUT, resolver.resolve(host)).await {
            Ok(found) => {
                let found = found.map_err(|e| failed(format!("{host}: {e}").into()))?;
                interleaved(found.addresses.into_iter()).into()
            }
            Err(_) => {
                let cause = format!("DNS lookup for {host} timed out after {LOOKUP_TIMEOUT:?}");
                return Err(Error::new(ErrorKind::ConnectTimeout)
                    .with_cause(cause)
                    .with_responsible("the DNS resolver"));
            }
        },
    };
    let first = addresses.first().copied();
    addresses.retain(|ip| is_allowed_address(target, *ip));
    match first {
        Some(ip) if addresses.is_empty() => {
            let subject = if target.is_address() {
                format!("{host} is")
            } else {
                format!("{host} resolves to {ip}, which is")
            };
            let kind = if target.is_public_only() {
                "not a public address"
            } else {
                "a loopback or link-local address"
            };
            let detail = format!("{subject} {kind}: it needs a permission");
            let refused = io::Error::new(io::ErrorKind::PermissionDenied, detail);
            Err(failed(refused.into()))
        }
        _ => Ok(addresses),
    }
}

/// Connects to the first address that accepts, and sends the `header` of the PROXY protocol, which
/// may be empty. Returns whether the connection uses HTTP/2.
pub(super) async fn connect(
    target: &Target,
    addresses: SmallVec<IpAddr, 2>,
    protocol: Protocol,
    tls: &Tls,
    header: &[u8],
    stage: &StageCell,
) -> Result<(Stream, bool), BoxError> {
    if target.is_unix() {
        let mut stream = BatchedStream::new(connect_unix(target).await?);
        stream.write_all(header).await?;
        return Ok((
            Stream::new(Io::Plain(stream), false)?,
            protocol == Protocol::H2c,
        ));
    }
    stage.set(Stage::Connect);
    let tcp = race(addresses, target.port()).await?;
    establish(tcp, target, protocol, tls, header, stage).await
}

/// Like [`connect`], but uses an existing TCP connection to the target.
pub(super) async fn establish(
    tcp: TcpStream,
    target: &Target,
    protocol: Protocol,
    tls: &Tls,
    header: &[u8],
    stage: &StageCell,
) -> Result<(Stream, bool), BoxError> {
    tcp.set_nodelay(true)?;
    let mut tcp = BatchedStream::new(tcp);
    tcp.write_all(header).await?;
    if !target.https() {
        stage.set(Stage::Established);
        return Ok((
            Stream::new(Io::Plain(tcp), true)?,
            protocol == Protocol::H2c,
        ));
    }
    #[cfg(feature = "tls")]
    {
        stage.set(Stage::Tls);
        // Boxed because each enclosing future would otherwise reserve space for the handshake.
        let (stream, http2) = Box::pin(tls.connect(target, protocol, tcp)).await?;
        stage.set(Stage::Established);
        Ok((Stream::new(Io::Tls(Box::new(stream)), true)?, http2))
    }
    #[cfg(not(feature = "tls"))]
    {
        let _ = tls;
        let reason = "requires the `tls` feature of dgate-core, which is disabled in this build";
        Err(format!("{target} {reason}").into())
    }
}

/// Connects to a Unix socket, retrying while its backlog is full. Unlike with TCP, the kernel does
/// not retry.
async fn connect_unix(target: &Target) -> io::Result<TcpStream> {
    if target.is_public_only() || target.excludes_local_addresses() {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    loop {
        match UnixStream::connect(target.host()).await {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                tokio::time::sleep(BACKLOG_RETRY_DELAY).await
            }
            connected => return as_tcp(connected?.into_std()?),
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let read = match &mut this.io {
            Io::Plain(stream) => Pin::new(stream).poll_read(cx, buf),
            #[cfg(feature = "tls")]
            Io::Tls(stream) => Pin::new(stream).poll_read(cx, buf),
        };
        if read.is_ready() {
            this.sent_since_read = 0;
        } else if let Poll::Ready(error) = this.poll_dead_peer(cx) {
            return Poll::Ready(Err(error));
        }
        read
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        this.before_send(buf.len());
        if let Poll::Ready(error) = this.poll_dead_peer(cx) {
            return Poll::Ready(Err(error));
        }
        match &mut this.io {
            Io::Plain(stream) => Pin::new(stream).poll_write(cx, buf),
            #[cfg(feature = "tls")]
            Io::Tls(stream) => Pin::new(stream).poll_write(cx, buf),
        }
    }
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        this.before_send(bufs.iter().map(|buf| buf.len()).sum());
        if let Poll::Ready(error) = this.poll_dead_peer(cx) {
            return Poll::Ready(Err(error));
        }
        match &mut this.io {
            Io::Plain(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
            #[cfg(feature = "tls")]
            Io::Tls(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
        }
    }
    fn is_write_vectored(&self) -> bool {
        match &self.io {
            Io::Plain(stream) => stream.is_write_vectored(),
            #[cfg(feature = "tls")]
            Io::Tls(stream) => stream.is_write_vectored(),
        }
    }
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().io {
            Io::Plain(stream) => Pin::new(stream).poll_flush(cx),
            #[cfg(feature = "tls")]
            Io::Tls(stream) => Pin::new(stream).poll_flush(cx),
        }
    }
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().io {
            Io::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            #[cfg(feature = "tls")]
            Io::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}
