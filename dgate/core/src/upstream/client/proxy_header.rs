//! Builds the PROXY protocol header that passes the client's IP address and TLS version to an
//! upstream.
//!
//! The header is sent once per connection, so connections cannot be shared between clients. Each
//! client therefore has [its own pools](super::pool), which an attempt uses through a per-client
//! [`Peer`](super::Peer).

use crate::exchange::{Client, Connection};
use crate::proxy_protocol::{Addresses, TlsVersion, write_v1, write_v2};
use crate::upstream::config::ProxyProtocol;
use std::net::{Ipv4Addr, SocketAddr};

/// Returns the source and destination addresses for a client, or `None` for the gateway's own
/// requests.
pub(super) fn client_addresses(client: &Client) -> Option<Addresses> {
    let source = match (client.ip, client.peer) {
        (Some(ip), Some(peer)) if ip == peer.ip() => peer,
        // A trusted proxy reports no port.
        (Some(ip), _) => SocketAddr::new(ip, 0),
        (None, peer) => peer?,
    };
    let destination = client.connection.as_ref().and_then(Connection::destination);
    let unknown = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
    let mut addresses = Addresses::new(source, destination.unwrap_or(unknown));
    addresses.tls = client.is_https().then(|| tls_version(client));
    Some(addresses)
}

fn tls_version(client: &Client) -> TlsVersion {
    // If the client IP came from a trusted proxy, the local TLS session is the proxy's, so the
    // client's TLS version is unknown.
    let is_behind_proxy = client.ip != client.peer.map(|peer| peer.ip());
    match (client.balancer_tls, &client.tls) {
        _ if is_behind_proxy => TlsVersion::Unknown,
        (Some(version), _) => version,
        (None, Some(tls)) => TlsVersion::from_name(tls.version.as_bytes()),
        (None, None) => TlsVersion::Unknown,
    }
}

/// Returns the key under which connections are pooled. The client's port is omitted, because a
/// client that opens a connection for each request would otherwise leave an idle upstream
/// connection behind each time.
pub(super) fn pool_key(mut addresses: Addresses) -> Addresses {
    addresses.source.set_port(0);
    addresses
}

/// Encodes the header, which is empty if the PROXY protocol is disabled.
pub(super) fn header(version: ProxyProtocol, addresses: Option<Addresses>) -> Vec<u8> {
    match version {
        ProxyProtocol::None => Vec::new(),
        ProxyProtocol::V1 => write_v1(addresses),
        ProxyProtocol::V2 => write_v2(addresses),
    }
}
