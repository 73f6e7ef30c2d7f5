//! Socket activation (`LISTEN_FDS`, sd_listen_fds(3)). Inherited sockets are matched to listeners
//! by address. Their accept queues survive a restart, so no connection is refused in between.

use super::acceptor::{Address, Listener};
use socket2::Socket;
use std::io;
use std::net::{SocketAddr, UdpSocket};

/// Inherited listeners that are not in use yet.
pub struct InheritedListeners {
    listeners: Vec<(Address, Socket)>,
    /// For HTTP/3.
    udp: Vec<(SocketAddr, UdpSocket)>,
}

impl InheritedListeners {
    /// Returns an empty set.
    pub fn none() -> Self {
        Self {
            listeners: Vec::new(),
            udp: Vec::new(),
        }
    }

    /// Collects the TCP, Unix and UDP sockets passed to this process. Other socket types are
    /// ignored.
    pub fn from_process() -> Self {
        let mut descriptors = listenfd::ListenFd::from_env();
        let udp = (0..descriptors.len()).filter_map(|index| {
            let socket = descriptors.take_udp_socket(index).ok()??;
            Some((socket.local_addr().ok()?, socket))
        });
        let udp = udp.collect();
        let listeners = (0..descriptors.len()).filter_map(|index| {
            if let Ok(Some(tcp)) = descriptors.take_tcp_listener(index) {
                return Some((Address::Tcp(tcp.local_addr().ok()?), tcp.into()));
            }
            let unix = descriptors.take_unix_listener(index).ok()??;
            let local = unix.local_addr().ok()?;
            let address = Address::Unix(local.as_pathname()?.into(), None);
            Some((address, unix.into()))
        });
        Self {
            listeners: listeners.collect(),
            udp,
        }
    }

    /// Takes the listener for an address. A unix socket keeps its permissions.
    pub fn take(&mut self, address: &Address) -> Option<io::Result<Listener>> {
        let canonical_path = |address: &Address| address.path()?.canonicalize().ok();
        let index = self.listeners.iter().position(|(known, _)| {
            known == address
                || canonical_path(known).is_some_and(|known| Some(known) == canonical_path(address))
        })?;
        let (_, socket) = self.listeners.swap_remove(index);
        Some(Listener::inherit(socket, address.clone()))
    }

    /// Takes the UDP socket for an address.
    #[cfg(feature = "http3")]
    pub(super) fn take_udp(&mut self, address: SocketAddr) -> Option<UdpSocket> {
        let index = self.udp.iter().position(|(known, _)| *known == address)?;
        Some(self.udp.swap_remove(index).1)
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
