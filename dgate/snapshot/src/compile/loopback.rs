//! Finds the addresses of this machine that the URLs of a service name. It asks no DNS server, because the compiler does
//! no I/O.

use dgate_core::Target;
use dgate_model::resource::Service;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

const V4: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const V6: IpAddr = IpAddr::V6(Ipv6Addr::LOCALHOST);

/// The loopback addresses of the endpoints.
pub(super) fn addresses(service: &Service) -> Vec<SocketAddr> {
    let mut addresses = Vec::new();
    for endpoint in &service.urls {
        let Ok(target) = Target::service_endpoint(endpoint.url()) else {
            continue;
        };
        for ip in addresses_of_host(target.host()) {
            addresses.push(SocketAddr::new(ip, target.port()));
        }
    }
    addresses
}

fn addresses_of_host(host: &str) -> Vec<IpAddr> {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    if let Ok(ip) = host.parse::<IpAddr>() {
        // A connection to the unspecified address goes to loopback.
        return match ip.to_canonical() {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => vec![V4],
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => vec![V6],
            ip if ip.is_loopback() => vec![ip],
            _ => Vec::new(),
        };
    }
    match host.as_str() {
        "localhost" | "localhost.localdomain" => vec![V4, V6],
        "localhost4" | "127.1" | "0" => vec![V4],
        "localhost6" | "ip6-localhost" | "ip6-loopback" => vec![V6],
        name if name.ends_with(".localhost") => vec![V4, V6],
        _ => Vec::new(),
    }
}
