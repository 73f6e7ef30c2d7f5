//! The UDP socket for HTTP/3, including port handover during a zero-downtime upgrade.
//!
//! A draining process still needs the port for its connections, and two sockets on one port would
//! receive each other's packets. The new process therefore starts without HTTP/3, and binds the
//! port once it is free. A gateway sets `SO_REUSEPORT` after binding, which lets the new process
//! recognize it. If any other process owns the port, startup fails.

use crate::inherited::{InheritedListeners, predecessor};
use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use std::io::{self, ErrorKind, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::{Sleep, sleep};

const LOG_TARGET: &str = "dgate::server::http3::socket";

/// The size of both kernel buffers. All connections of an address share them.
const BUFFER_SIZE: usize = 4 << 20;
/// How often to retry binding a port that the previous process still holds.
const BIND_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How long a connection waits for space in the send buffer. This is tokio's timer resolution.
const SEND_RETRY_DELAY: Duration = Duration::from_millis(1);

/// A UDP port that is not yet registered with a runtime.
#[derive(Debug)]
pub(crate) struct Port {
    pub(super) address: SocketAddr,
    /// The parent process keeps the socket open for the next process.
    pub(super) is_inherited: bool,
    only_v6: bool,
    /// `None` while the previous process holds the port.
    socket: Option<UdpSocket>,
}

impl Port {
    /// Binds the address, or takes its inherited socket. `only_v6` leaves the IPv4 clients of
    /// `[::]` to another port.
    pub(crate) fn claim(
        address: SocketAddr,
        only_v6: bool,
        inherited: &mut InheritedListeners,
    ) -> io::Result<Self> {
        let inherited_socket = inherited.take_udp(address);
        let is_inherited = inherited_socket.is_some();
        let socket = match inherited_socket.map_or_else(|| bind(address, only_v6, false), Ok) {
            Ok(socket) => Some(socket),
            Err(error)
                if error.kind() == ErrorKind::AddrInUse && bind(address, only_v6, true).is_ok() =>
            {
                None
            }
            Err(error) => return Err(with_hint(&error)),
        };
        Ok(Self {
            address,
            is_inherited,
            only_v6,
            socket,
        })
    }

    /// Waits for the previous process to release the port, and registers the socket with the
    /// current runtime.
    pub(super) async fn open(self) -> io::Result<Udp> {
        if let Some(socket) = self.socket {
            while self.is_inherited && predecessor().is_some() {
                sleep(BIND_RETRY_INTERVAL).await;
            }
            return Udp::new(socket, self.address);
        }
        tracing::warn!(
            target: LOG_TARGET,
            address = %self.address,
            "another process still holds the UDP port: HTTP/3 starts when the port is free"
        );
        loop {
            sleep(BIND_RETRY_INTERVAL).await;
            match bind(self.address, self.only_v6, false) {
                Err(error) if error.kind() == ErrorKind::AddrInUse => {}
                bound => return Udp::new(bound?, self.address),
            }
        }
    }
}

/// Binds a UDP socket. With `reuse_port`, this succeeds even if another gateway holds the port.
fn bind(address: SocketAddr, only_v6: bool, reuse_port: bool) -> io::Result<UdpSocket> {
    let socket = Socket::new(
        Domain::for_address(address),
        Type::DGRAM,
        Some(Protocol::UDP),
    )?;
    if only_v6 {
        socket.set_only_v6(true)?;
    }
    socket.set_reuse_port(reuse_port)?;
    socket.bind(&address.into())?;
    socket.set_reuse_port(true)?;
    Ok(socket.into())
}

fn with_hint(error: &io::Error) -> io::Error {
    let hint = match error.kind() {
        ErrorKind::AddrInUse => ": stop the program that uses it, or disable `proxy.tls.http3`",
        ErrorKind::PermissionDenied => {
            ": add `ListenDatagram` to the socket unit, or grant `CAP_NET_BIND_SERVICE`"
        }
        _ => "",
    };
    let detail = format!("the UDP port for HTTP/3: {error}{hint}");
    io::Error::new(error.kind(), detail)
}

/// Enlarges the kernel buffers. Linux silently applies its limit, and macOS rejects a size above
/// its own.
fn enlarge_buffers(socket: &SockRef<'_>, address: SocketAddr) {
    // Try 4 MiB first, and halve the size down to 256 KiB.
    let mut sizes = (0..5).map(|halved| BUFFER_SIZE >> halved);
    if socket
        .send_buffer_size()
        .is_ok_and(|size| size < BUFFER_SIZE)
    {
        let _ = sizes
            .clone()
            .any(|size| socket.set_send_buffer_size(size).is_ok());
    }
    if socket
        .recv_buffer_size()
        .is_ok_and(|size| size < BUFFER_SIZE)
    {
        let _ = sizes.any(|size| socket.set_recv_buffer_size(size).is_ok());
    }
    if let Ok(bytes @ ..BUFFER_SIZE) = socket.recv_buffer_size() {
        tracing::info!(
            target: LOG_TARGET,
            %address,
            bytes,
            hint = "raise `net.core.rmem_max` and `net.core.wmem_max` to 4194304",
            "the UDP receive buffer is small, which slows fast HTTP/3 transfers"
        );
    }
}

/// A socket that one worker reads and all workers write.
///
/// quinn's default socket also registers for write readiness. The kernel signals that after each
/// packet, which would wake the reading worker whenever another worker sends a response.
#[derive(Debug)]
pub(super) struct Udp {
    socket: AsyncFd<UdpSocket>,
    state: UdpSocketState,
    /// Set when a send fails because the send buffer is full.
    full: AtomicBool,
}

impl Udp {
    #[allow(unsafe_code)]
    fn new(socket: UdpSocket, address: SocketAddr) -> io::Result<Self> {
        enlarge_buffers(&SockRef::from(&socket), address);
        Ok(Self {
            state: UdpSocketState::new((&socket).into())?,
            // SAFETY: a `UdpSocket` owns its descriptor, and nothing replaces the socket in the
            // `AsyncFd`.
            socket: unsafe { AsyncFd::register_with_interest(socket, Interest::READABLE) }?,
            full: AtomicBool::new(false),
        })
    }
}

impl AsyncUdpSocket for Udp {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(WritePoller {
            udp: self,
            delay: None,
        })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        // The only error is `WouldBlock`. Any other failure counts as a lost packet.
        let sent = self.state.send(self.socket.get_ref().into(), transmit);
        sent.inspect_err(|_| self.full.store(true, Relaxed))
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            let mut readable = ready!(self.socket.poll_read_ready(cx))?;
            match self.state.recv(self.socket.get_ref().into(), buffers, meta) {
                Ok(packets) => {
                    // A partial batch means that the queue is empty, so skip the system call that
                    // would return `WouldBlock`.
                    if packets < buffers.len() {
                        readable.clear_ready();
                    }
                    return Poll::Ready(Ok(packets));
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => readable.clear_ready(),
                // An error would make quinn close the endpoint and all its connections. Retry when
                // the next packet arrives.
                Err(error) => {
                    tracing::debug!(target: LOG_TARGET, %error, "cannot receive a UDP packet");
                    readable.clear_ready();
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.get_ref().local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments()
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

/// Makes a connection pause while the send buffer is full.
#[derive(Debug)]
struct WritePoller {
    udp: Arc<Udp>,
    delay: Option<Pin<Box<Sleep>>>,
}

impl UdpPoller for WritePoller {
    fn poll_writable(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.delay.is_none() && self.udp.full.load(Relaxed) {
            self.udp.full.store(false, Relaxed);
            self.delay = Some(Box::pin(sleep(SEND_RETRY_DELAY)));
        }
        if let Some(delay) = &mut self.delay {
            ready!(delay.as_mut().poll(cx));
            self.delay = None;
        }
        Poll::Ready(Ok(()))
    }
}
