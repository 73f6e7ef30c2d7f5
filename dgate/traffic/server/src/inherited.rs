//! Socket activation (`LISTEN_FDS`, sd_listen_fds(3)). Inherited sockets are matched to listeners
//! by address. Their accept queues survive a restart, so no connection is refused in between.

use super::acceptor::{Address, Listener};
use rustix::process::{Pid, test_kill_process};
use socket2::Socket;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::process::Command;

/// The ID of the process that has [passed on](PassedSockets) the sockets, and still uses them.
const PREDECESSOR_VARIABLE: &str = "LISTEN_PREDECESSOR_PID";

/// The inherited sockets at their original descriptors, for passing them on to a successor. Their
/// ports stay open until this is dropped.
#[derive(Default)]
pub struct PassedSockets {
    sockets: Vec<Socket>,
    /// The value of `LISTEN_FDS`, which also counts the ignored descriptors.
    count: usize,
}

impl PassedSockets {
    /// Keeps the original, and returns a copy.
    fn keep(&mut self, original: impl Into<Socket>) -> Option<Socket> {
        self.sockets.push(original.into());
        self.sockets.last()?.try_clone().ok()
    }

    /// Runs a command that inherits the sockets, and waits for its exit.
    pub fn run_with(&self, mut command: Command) -> io::Result<()> {
        command.env("LISTEN_FDS", self.count.to_string());
        command.env(PREDECESSOR_VARIABLE, std::process::id().to_string());
        let set_cloexec = |is_set| {
            self.sockets
                .iter()
                .try_for_each(|socket| socket.set_cloexec(is_set))
        };
        let result = set_cloexec(false).and_then(|()| command.status());
        set_cloexec(true).and(result).map(drop)
    }
}

/// The ID of the process that has passed on its sockets to this one, if it is still running.
pub fn predecessor() -> Option<u32> {
    let id: u32 = std::env::var(PREDECESSOR_VARIABLE).ok()?.parse().ok()?;
    let pid = Pid::from_raw(id.try_into().ok()?)?;
    test_kill_process(pid).is_ok().then_some(id)
}

/// Inherited listeners that are not in use yet.
pub struct InheritedListeners {
    listeners: Vec<(Address, Socket)>,
    /// For HTTP/3.
    udp: Vec<(SocketAddr, UdpSocket)>,
    originals: PassedSockets,
}

impl InheritedListeners {
    /// Returns an empty set.
    pub fn none() -> Self {
        Self {
            listeners: Vec::new(),
            udp: Vec::new(),
            originals: PassedSockets::default(),
        }
    }

    /// Collects the TCP, Unix and UDP sockets passed to this process. Other socket types are
    /// ignored.
    pub fn from_process() -> Self {
        let mut descriptors = listenfd::ListenFd::from_env();
        let mut originals = PassedSockets {
            sockets: Vec::new(),
            count: descriptors.len(),
        };
        let udp = (0..descriptors.len()).filter_map(|index| {
            let socket = descriptors.take_udp_socket(index).ok()??;
            Some((
                socket.local_addr().ok()?,
                UdpSocket::from(originals.keep(socket)?),
            ))
        });
        let udp = udp.collect();
        let listeners = (0..descriptors.len()).filter_map(|index| {
            if let Ok(Some(tcp)) = descriptors.take_tcp_listener(index) {
                return Some((Address::Tcp(tcp.local_addr().ok()?), originals.keep(tcp)?));
            }
            let unix = descriptors.take_unix_listener(index).ok()??;
            let local = unix.local_addr().ok()?;
            let address = Address::Unix(local.as_pathname()?.into(), None);
            Some((address, originals.keep(unix)?))
        });
        let listeners = listeners.collect();
        Self {
            listeners,
            udp,
            originals,
        }
    }

    pub fn take_originals(&mut self) -> PassedSockets {
        std::mem::take(&mut self.originals)
    }

    fn position(&self, address: &Address) -> Option<usize> {
        let canonical_path = |address: &Address| address.path()?.canonicalize().ok();
        self.listeners.iter().position(|(known, _)| {
            known == address
                || canonical_path(known).is_some_and(|known| Some(known) == canonical_path(address))
        })
    }

    pub(super) fn contains(&self, address: &Address) -> bool {
        self.position(address).is_some()
    }

    /// Takes the listener for an address. A unix socket keeps its permissions.
    pub fn take(&mut self, address: &Address) -> Option<io::Result<Listener>> {
        let index = self.position(address)?;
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
