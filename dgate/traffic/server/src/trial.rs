//! Checks that listeners can be opened once the process that this one replaces has closed its own.
//!
//! An address that is in use is acceptable only if that process holds it. Linux lists the listening
//! sockets in `/proc/net`, and the sockets of a process in `/proc/PID/fd`.

use super::acceptor::{Address, Listener, SocketFile, bind_error};
use super::inherited::InheritedListeners;
use super::{Listen, shares_port_with_v4};
use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, ErrorKind};
use std::net::{IpAddr, SocketAddr};

/// The state of a listening socket in `/proc/net/tcp`.
const LISTENING: &str = "0A";

/// Binds each address that is not inherited, and closes it again.
///
/// # Errors
/// The first address that would fail after the process `predecessor` has stopped listening.
pub fn try_listeners(
    listen: &[Listen],
    inherited: &InheritedListeners,
    predecessor: u32,
) -> io::Result<()> {
    let configured: Vec<_> = listen
        .iter()
        .map(|entry| entry.address.socket_addr())
        .collect();
    for (index, entry) in listen.iter().enumerate() {
        let address = &entry.address;
        let with_address = |error: io::Error| bind_error::with_address(&error, address);
        let only_v6 = shares_port_with_v4(address.socket_addr(), &configured);
        if !inherited.contains(address) {
            let mut earlier = listen[..index].iter().map(|other| &other.address);
            if let Some(other) = earlier.find(|other| collide(address, other)) {
                let reason = format!("the configuration also has {other}");
                return Err(with_address(io::Error::new(ErrorKind::AddrInUse, reason)));
            }
            try_bind(address, only_v6, predecessor).map_err(with_address)?;
        }
        #[cfg(feature = "http3")]
        if entry.has_http3()
            && !inherited
                .unused_udp()
                .any(|udp| udp == address.socket_addr())
        {
            let none = &mut InheritedListeners::none();
            super::http3::Port::claim(address.socket_addr(), only_v6, none)
                .map_err(with_address)?;
        }
    }
    Ok(())
}

fn try_bind(address: &Address, only_v6: bool, predecessor: u32) -> io::Result<()> {
    match Listener::bind_each(address, only_v6, 1) {
        Ok(_listeners) => {
            drop(address.path().map(SocketFile::new));
            Ok(())
        }
        Err(error) if error.kind() == ErrorKind::AddrInUse => {
            let owner = Predecessor::new(predecessor);
            let will_be_free = match address {
                Address::Tcp(address) => owner.holds_port(*address, only_v6)?,
                Address::Unix(path, _) => owner.holds_path(&path.to_string_lossy())?,
            };
            if will_be_free { Ok(()) } else { Err(error) }
        }
        Err(error) => Err(error),
    }
}

/// Whether one process cannot listen on both addresses.
fn collide(a: &Address, b: &Address) -> bool {
    match (a, b) {
        (Address::Tcp(a), Address::Tcp(b)) => a.port() != 0 && overlap(*a, *b),
        _ => a.path() == b.path(),
    }
}

/// Whether two addresses of the same IP version share clients.
fn overlap(a: SocketAddr, b: SocketAddr) -> bool {
    a.port() == b.port()
        && a.is_ipv4() == b.is_ipv4()
        && (a.ip() == b.ip() || a.ip().is_unspecified() || b.ip().is_unspecified())
}

/// The sockets that the replaced process will close.
struct Predecessor {
    /// `None` if Linux hides them, as it does for a binary with file capabilities.
    sockets: Option<HashSet<String>>,
    /// The sockets that this process has inherited, and which therefore stay open.
    shared: HashSet<String>,
}

impl Predecessor {
    fn new(pid: u32) -> Self {
        Self {
            sockets: socket_inodes(&pid.to_string()).ok(),
            shared: socket_inodes("self").unwrap_or_default(),
        }
    }

    /// `may_be_owner` decides if the process's sockets are hidden.
    fn closes(&self, inode: &str, may_be_owner: bool) -> bool {
        let sockets = self.sockets.as_ref();
        !self.shared.contains(inode) && sockets.map_or(may_be_owner, |all| all.contains(inode))
    }

    fn holds_port(&self, address: SocketAddr, only_v6: bool) -> io::Result<bool> {
        let user = rustix::process::geteuid().as_raw().to_string();
        let is_dual_stack =
            |address: SocketAddr| address.is_ipv6() && address.ip().is_unspecified();
        let mut closed = Vec::new();
        for socket in tcp_listeners()? {
            let other = socket.address;
            let is_closed = self.closes(&socket.inode, socket.user == user);
            // Whatever else uses the port already coexists with this very address.
            if is_closed && other == address && address.is_ipv4() {
                return Ok(true);
            }
            let crosses_versions = if address.is_ipv4() {
                is_dual_stack(other)
            } else {
                other.is_ipv4() && is_dual_stack(address) && !only_v6
            };
            if overlap(address, other) || crosses_versions && other.port() == address.port() {
                closed.push(is_closed);
            }
        }
        Ok(!closed.is_empty() && !closed.contains(&false))
    }

    fn holds_path(&self, path: &str) -> io::Result<bool> {
        let table = fs::read("/proc/net/unix")?;
        let suffix = format!(" {path}");
        Ok(String::from_utf8_lossy(&table)
            .lines()
            .filter_map(|line| line.strip_suffix(&suffix)?.split_whitespace().nth(6))
            .any(|inode| self.closes(inode, true)))
    }
}

fn socket_inodes(process: &str) -> io::Result<HashSet<String>> {
    let mut inodes = HashSet::new();
    for descriptor in fs::read_dir(format!("/proc/{process}/fd"))? {
        let target = match fs::read_link(descriptor?.path()) {
            Ok(target) => target,
            // The descriptor was closed in the meantime.
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        };
        let target = target.to_str().unwrap_or_default();
        if let Some(inode) = target.strip_prefix("socket:[") {
            inodes.insert(inode.trim_end_matches(']').to_owned());
        }
    }
    Ok(inodes)
}

/// A line of `/proc/net/tcp` or `/proc/net/tcp6`.
struct TcpListener {
    address: SocketAddr,
    user: String,
    inode: String,
}

fn tcp_listeners() -> io::Result<Vec<TcpListener>> {
    let mut listeners = Vec::new();
    for table in ["/proc/net/tcp", "/proc/net/tcp6"] {
        let file = match File::open(table) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            file => file?,
        };
        // Listeners come before the connections, of which there may be very many.
        let lines = BufReader::new(file).lines().skip(1);
        listeners.extend(lines.map_while(|line| parse_listener(&line.ok()?)));
    }
    Ok(listeners)
}

fn parse_listener(line: &str) -> Option<TcpListener> {
    let fields: Vec<_> = line.split_whitespace().collect();
    let [_, local, _, LISTENING, _, _, _, user, _, inode, ..] = fields[..] else {
        return None;
    };
    let (ip, port) = local.split_once(':')?;
    // The address is printed as 32-bit words in the machine's byte order.
    let mut bytes = Vec::new();
    for start in (0..ip.len()).step_by(8) {
        let word = u32::from_str_radix(ip.get(start..start + 8)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(v4) => IpAddr::from(v4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(&bytes[..]).ok()?),
    };
    Some(TcpListener {
        address: SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?),
        user: user.to_owned(),
        inode: inode.to_owned(),
    })
}
