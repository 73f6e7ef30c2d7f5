//! Detects streams that loop back to this process, which would let one client exhaust all
//! connections. TCP has no hop-count header, so the gateway recognizes its own sockets.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::net::TcpStream;

/// One stream may forward to another, such as a port-based stream to a name-based one.
const MAX_HOPS: u8 = 2;

/// The source and the destination of a connection.
type AddressPair = [SocketAddr; 2];

/// The hop count of each open local connection. The lock is taken only when a connection opens or
/// closes.
static HOPS: Mutex<BTreeMap<AddressPair, u8>> = Mutex::new(BTreeMap::new());

fn hops() -> MutexGuard<'static, BTreeMap<AddressPair, u8>> {
    HOPS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The local and the remote address of a connection within this machine.
fn local_address_pair(socket: &TcpStream) -> Option<AddressPair> {
    let addresses = [socket.local_addr().ok()?, socket.peer_addr().ok()?];
    let [local, remote] = addresses.map(|end| SocketAddr::new(end.ip().to_canonical(), end.port()));
    (local.ip() == remote.ip() || remote.ip().is_loopback()).then_some([local, remote])
}

/// Returns the number of streams that the connection has passed through, including this one, or
/// `None` if there are too many.
pub(super) async fn count(client: &TcpStream) -> Option<u8> {
    let Some([local, remote]) = local_address_pair(client) else {
        return Some(1);
    };
    // If another stream opened this connection, its task is woken at the same time as this one.
    // Yield so that it can register its hop count first.
    tokio::task::yield_now().await;
    let before = hops().get(&[remote, local]).copied().unwrap_or(0);
    (before < MAX_HOPS).then_some(before + 1)
}

/// Keeps an upstream connection's hop count registered until it is dropped.
pub(super) struct HopGuard(AddressPair);

impl HopGuard {
    /// Registers the connection. Returns `None` if the upstream is on another machine.
    pub(super) fn enter(upstream: &TcpStream, count: u8) -> Option<Self> {
        let addresses = local_address_pair(upstream)?;
        hops().insert(addresses, count);
        Some(Self(addresses))
    }
}

impl Drop for HopGuard {
    fn drop(&mut self) {
        hops().remove(&self.0);
    }
}
