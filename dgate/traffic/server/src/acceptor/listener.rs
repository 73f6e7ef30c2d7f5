//! Listening sockets and their addresses.
//!
//! Each proxy worker has its own socket on the same port (`SO_REUSEPORT`). The kernel distributes
//! connections by a hash of their addresses, and `balance.rs` evens out the result. Binding with
//! `SO_REUSEPORT` can succeed even if another process uses the port, so a normal bind first checks
//! that the port is free.

use super::{bind_error, unix};
use dgate_model::config::ListenAddr;
use socket2::{Domain, Protocol, Socket, TcpKeepalive, Type};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

/// How many connections wait in the kernel while a worker is busy. Linux limits it to
/// `net.core.somaxconn`, which is 4096 by default. With a smaller number, the kernel drops SYNs in
/// a burst, and clients try again after a second.
pub(super) const BACKLOG: i32 = 4096;
/// Probes a client after 60 s without data, and closes the connection 30 s later if there is no
/// response. Only tunnels and event streams stay idle that long, and nothing else detects that
/// their clients are unreachable.
const KEEP_ALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(60))
    .with_interval(Duration::from_secs(10))
    .with_retries(3);
/// How much unsent data the kernel accepts. It would otherwise buffer some megabytes, and a slow
/// client would then read for minutes before the gateway can write again.
#[cfg(target_os = "linux")]
const MAX_UNSENT_BYTES: u32 = 128 * 1024;

/// The address of a listener or of one end of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    Tcp(SocketAddr),
    /// A unix socket, with the permissions for its file.
    Unix(Arc<Path>, Option<u32>),
}

impl Address {
    /// Converts a configured address, resolving socket paths against `base`.
    pub fn from_config(address: ListenAddr, base: &Path, mode: Option<u32>) -> Self {
        match address.path() {
            Some(path) => Self::Unix(base.join(path).into(), mode),
            None => Self::Tcp(address.get()),
        }
    }

    /// Returns the address to use for limits, access rules and hooks, which all need an IP address.
    /// Both ends of a Unix socket are reported as `127.0.0.1:0`.
    pub fn socket_addr(&self) -> SocketAddr {
        match self {
            Self::Tcp(address) => *address,
            Self::Unix(..) => ListenAddr::loopback(0).get(),
        }
    }

    /// Returns the path of a Unix socket.
    pub fn path(&self) -> Option<&Path> {
        match self {
            Self::Tcp(_) => None,
            Self::Unix(path, _) => Some(path),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => address.fmt(f),
            Self::Unix(path, _) => write!(f, "unix:{}", path.display()),
        }
    }
}

/// A listening socket that is not yet registered with a runtime. Its TCP connections inherit
/// `TCP_NODELAY` and `SO_KEEPALIVE`.
#[derive(Debug)]
pub struct Listener {
    pub(super) socket: Socket,
    pub(super) address: Address,
}

impl Listener {
    /// Binds one listener.
    ///
    /// # Errors
    /// The address cannot be bound. `AddrInUse` includes a port that another process uses with
    /// `SO_REUSEPORT`.
    pub fn bind(address: &Address) -> io::Result<Self> {
        match address {
            Address::Tcp(address) => Self::listen(socket(*address, false, false)?),
            Address::Unix(path, mode) => {
                let socket = unix::bind(path, *mode)?;
                socket.listen(BACKLOG)?;
                Ok(Self {
                    socket,
                    address: address.clone(),
                })
            }
        }
    }

    /// Binds one listener per worker, all on the same port, even if that is 0. `only_v6` leaves the
    /// IPv4 clients of `[::]` to another listener.
    pub(crate) fn bind_each(
        address: &Address,
        only_v6: bool,
        workers: usize,
    ) -> io::Result<Vec<Self>> {
        let Address::Tcp(address) = address else {
            return Self::bind(address)?.share(workers);
        };
        let first = socket(*address, only_v6, false)?;
        if workers <= 1 {
            return Ok(vec![Self::listen(first)?]);
        }
        let bound = first.local_addr()?.as_socket().unwrap_or(*address);
        // On Linux, this socket reserves the port until the listeners are bound. On other systems,
        // it would make their binds fail. It never listens, so closing it drops no connections.
        #[cfg(not(target_os = "linux"))]
        drop(first);
        let sockets = (0..workers)
            .map(|_| socket(bound, only_v6, true))
            .collect::<io::Result<Vec<_>>>()?;
        // Start listening on all sockets together, so that the first connections are distributed
        // too.
        sockets.into_iter().map(Self::listen).collect()
    }

    /// Wraps a socket inherited from the parent process.
    pub(crate) fn inherit(socket: Socket, address: Address) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        if address.path().is_none() {
            set_connection_options(&socket)?;
        }
        Ok(Self { socket, address })
    }

    /// Duplicates the descriptor for each worker. The copies share one accept queue.
    pub(crate) fn share(&self, workers: usize) -> io::Result<Vec<Self>> {
        let copy = |_| {
            Ok(Self {
                socket: self.socket.try_clone()?,
                address: self.address.clone(),
            })
        };
        (0..workers).map(copy).collect()
    }

    /// The bound address.
    pub fn address(&self) -> &Address {
        &self.address
    }

    fn listen(socket: Socket) -> io::Result<Self> {
        socket.listen(BACKLOG)?;
        let local = socket.local_addr()?.as_socket();
        let address = Address::Tcp(local.ok_or(io::ErrorKind::InvalidInput)?);
        Ok(Self { socket, address })
    }
}

fn socket(addr: SocketAddr, only_v6: bool, reuse_port: bool) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(addr), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_nonblocking(true)?;
    // Connections of an earlier process may still be in TIME_WAIT.
    socket.set_reuse_address(true)?;
    if reuse_port {
        socket.set_reuse_port(true)?;
    }
    if only_v6 {
        socket.set_only_v6(true)?;
    }
    set_connection_options(&socket)?;
    socket
        .bind(&addr.into())
        .map_err(|error| bind_error::classify(error, addr.port()))?;
    Ok(socket)
}

/// Returns [`MAX_UNSENT_BYTES`], or the system-wide limit if that is lower.
#[cfg(target_os = "linux")]
fn unsent_limit() -> u32 {
    let system = std::fs::read_to_string("/proc/sys/net/ipv4/tcp_notsent_lowat").ok();
    let system = system.and_then(|text| text.trim().parse::<u32>().ok());
    system.map_or(MAX_UNSENT_BYTES, |limit| limit.min(MAX_UNSENT_BYTES))
}

/// Sets options that accepted connections inherit, which saves system calls for each of them.
fn set_connection_options(socket: &Socket) -> io::Result<()> {
    socket.set_tcp_nodelay(true)?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_notsent_lowat(unsent_limit())?;
    socket.set_tcp_keepalive(&KEEP_ALIVE)
}
