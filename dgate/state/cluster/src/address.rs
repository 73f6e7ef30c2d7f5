//! Resolves seed addresses, and determines the address that this node advertises to its peers.

use dgate_model::config::ClusterConfig;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

/// The DNS lookup timeout. The system resolver usually times out earlier.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);

/// Addresses reserved for documentation, used to find the interface of the default route. Nothing
/// is sent to them.
const DOCUMENTATION_IPS: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)),
];

/// The name of this machine or container.
pub(super) fn host_name() -> String {
    let system = rustix::system::uname();
    system.nodename().to_string_lossy().into_owned()
}

/// Resolves `host:port` to a sorted list of unique addresses.
pub(super) async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    #[cfg(test)]
    if super::simulation::scheduler::is_running() {
        return super::simulation::network::resolve(address);
    }
    let found = tokio::time::timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host(address)).await?;
    let mut found: Vec<_> = found?.collect();
    found.sort_unstable();
    found.dedup();
    Ok(found)
}

/// Resolves a seed, preferring the listener's IP version. Nodes that listen on one IP version are
/// unreachable on the other, even if DNS lists both.
pub(super) async fn resolve_seed(
    config: &ClusterConfig,
    seed: &str,
) -> io::Result<Vec<SocketAddr>> {
    let mut found = resolve(seed).await?;
    let listen = config.listen.get();
    if found
        .iter()
        .any(|address| supports_ip_version(listen, address.ip()))
    {
        found.retain(|address| supports_ip_version(listen, address.ip()));
    }
    Ok(found)
}

/// Returns whether a listener on `listen` supports the IP version of `ip`.
fn supports_ip_version(listen: SocketAddr, ip: IpAddr) -> bool {
    listen.is_ipv4() == ip.is_ipv4() || listen.ip() == Ipv6Addr::UNSPECIFIED
}

/// Returns whether `address` refers to this node's own listener.
pub(super) fn is_own_address(listen: SocketAddr, address: SocketAddr) -> bool {
    let is_local =
        || address.ip().is_loopback() || source_ip_for(address.ip()) == Some(address.ip());
    if address == listen {
        return true;
    }
    listen.ip().is_unspecified()
        && address.port() == listen.port()
        && supports_ip_version(listen, address.ip())
        && is_local()
}

/// Returns the local IP address that the kernel would use to reach `target`. Connecting a UDP
/// socket sends no packets.
fn source_ip_for(target: IpAddr) -> Option<IpAddr> {
    let any = match target {
        IpAddr::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    // The port does not affect routing. Port 9 is the discard service.
    socket.connect((target, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Returns the address at which other nodes can reach this node.
///
/// A listener on all interfaces advertises the interface that routes to the seeds. If the seeds do
/// not resolve yet, it falls back to the host name's interface or to the default route.
pub(super) async fn advertised(config: &ClusterConfig) -> io::Result<String> {
    let listen = config.listen.get();
    if config.advertise.is_some() || !listen.ip().is_unspecified() {
        return Ok(config.address());
    }
    let ips = async |name: &str| {
        let found = resolve(name).await.into_iter().flatten();
        let ips = found.map(|address| address.ip());
        ips.filter(|ip| supports_ip_version(listen, *ip))
            .collect::<Vec<_>>()
    };
    let best_source = |ips: &[IpAddr]| {
        let sources = ips.iter().filter_map(|ip| source_ip_for(*ip));
        sources.min_by_key(IpAddr::is_loopback)
    };
    let mut seeds = Vec::new();
    for seed in &config.seeds {
        seeds.extend(ips(seed).await);
    }
    let mut found = best_source(&seeds);
    // Debian maps the local host name to a loopback address, which other machines cannot reach.
    let host = host_name();
    let is_local_host_name =
        |seed: &String| seed.split([':', '.']).next() == host.split('.').next();
    if found.is_none_or(|ip| ip.is_loopback() && config.seeds.iter().any(is_local_host_name)) {
        let mut targets = ips(&format!("{host}:{}", listen.port())).await;
        targets.extend(
            DOCUMENTATION_IPS
                .into_iter()
                .filter(|ip| supports_ip_version(listen, *ip)),
        );
        found = best_source(&targets).or(found);
    }
    let ip = found.ok_or_else(|| {
        io::Error::other("no network interface has a route to the seeds: set cluster.advertise")
    })?;
    Ok(SocketAddr::new(ip, listen.port()).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_recognizes_its_own_addresses() {
        for (listen, address, expected) in [
            ("127.0.0.1:9090", "127.0.0.1:9090", true),
            ("127.0.0.1:9090", "127.0.0.2:9090", false),
            ("0.0.0.0:9090", "127.0.0.2:9090", true),
            ("0.0.0.0:9090", "127.0.0.1:9091", false),
            ("0.0.0.0:9090", "[::1]:9090", false),
            ("[::]:9090", "127.0.0.1:9090", true),
        ] {
            let found = is_own_address(listen.parse().unwrap(), address.parse().unwrap());
            assert_eq!(found, expected, "{address} for {listen}");
        }
    }

    #[tokio::test]
    async fn a_listener_on_all_interfaces_advertises_the_one_that_leads_to_the_seeds() {
        let config = serde_json::json!({"listen": "0.0.0.0:9090", "seeds": ["127.0.0.1:9091"]});
        let config = serde_json::from_value(config).unwrap();
        assert_eq!(advertised(&config).await.unwrap(), "127.0.0.1:9090");
    }
}
