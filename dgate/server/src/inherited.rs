//! Listeners from the process that started this one (`LISTEN_FDS`, sd_listen_fds(3)), identified by their address. A
//! new process takes over the queues of the old one, so that no connection is refused in between.

use super::acceptor::{Address, Listener};
use socket2::Socket;
use std::io;
use std::net::{SocketAddr, UdpSocket};

/// Inherited listeners that are not in use yet.
pub struct Inherited {
    listeners: Vec<(Address, Socket)>,
    /// For HTTP/3.
    udp: Vec<(SocketAddr, UdpSocket)>,
}

impl Inherited {
    /// No listeners.
    pub fn none() -> Self {
        Self {
            listeners: Vec::new(),
            udp: Vec::new(),
        }
    }

    /// The listeners that the environment passes to this process. Sockets of other types are ignored.
    pub fn of_process() -> Self {
        let mut given = listenfd::ListenFd::from_env();
        let udp = (0..given.len()).filter_map(|at| {
            let socket = given.take_udp_socket(at).ok()??;
            Some((socket.local_addr().ok()?, socket))
        });
        let udp = udp.collect();
        let listeners = (0..given.len()).filter_map(|at| {
            if let Ok(Some(tcp)) = given.take_tcp_listener(at) {
                return Some((Address::Tcp(tcp.local_addr().ok()?), tcp.into()));
            }
            let unix = given.take_unix_listener(at).ok()??;
            Some((
                Address::Unix(unix.local_addr().ok()?.as_pathname()?.into(), None),
                unix.into(),
            ))
        });
        Self {
            listeners: listeners.collect(),
            udp,
        }
    }

    /// Takes the listener for an address. A unix socket keeps its permissions.
    pub fn take(&mut self, address: &Address) -> Option<io::Result<Listener>> {
        let file = |address: &Address| address.path()?.canonicalize().ok();
        let at = self.listeners.iter().position(|(known, _)| {
            known == address || file(known).is_some_and(|known| Some(known) == file(address))
        })?;
        Some(Listener::inherit(
            self.listeners.swap_remove(at).1,
            address.clone(),
        ))
    }

    /// Takes the UDP socket for an address.
    #[cfg(feature = "http3")]
    pub(super) fn take_udp(&mut self, address: SocketAddr) -> Option<UdpSocket> {
        let at = self.udp.iter().position(|(known, _)| *known == address)?;
        Some(self.udp.swap_remove(at).1)
    }

    /// The addresses of unused UDP sockets.
    pub fn unused_udp(&self) -> impl Iterator<Item = SocketAddr> {
        self.udp.iter().map(|(address, _)| *address)
    }

    /// The addresses of unused listeners.
    pub fn unused(&self) -> impl Iterator<Item = &Address> {
        self.listeners.iter().map(|(address, _)| address)
    }
}
