//! Classifies IP addresses to prevent server-side request forgery (SSRF): code that may request any
//! host must not reach special-purpose addresses.

use crate::target::Target;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Returns whether the target's restrictions permit `ip`. A `public_only` target requires a
/// globally reachable address, and an `non_local_only` target excludes loopback and link-local
/// addresses.
pub(super) fn is_allowed_address(target: &Target, ip: IpAddr) -> bool {
    if target.is_public_only() {
        return is_public(ip);
    }
    !(target.excludes_local_addresses() && is_local(ip))
}

/// Whether an address reaches only this machine or its link: loopback, link-local (where cloud
/// providers have their metadata services), and the unspecified address, which leads to loopback.
fn is_local(ip: IpAddr) -> bool {
    let is_local_v4 = |ip: Ipv4Addr| ip.is_loopback() || ip.is_link_local() || ip.octets()[0] == 0;
    match ip {
        IpAddr::V4(ip) => is_local_v4(ip),
        IpAddr::V6(ip) => match embedded_ipv4(ip) {
            Some(ip) => is_local_v4(ip),
            None => ip.is_loopback() || ip.is_unspecified() || ip.is_unicast_link_local(),
        },
    }
}

/// Whether an address is globally reachable. Excludes special-purpose addresses (RFC 6890 and the
/// IANA registries), and IPv6 addresses that contain such an IPv4 address (mapped, NAT64, 6to4,
/// Teredo).
pub fn is_public(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => is_public_v4(ip),
        IpAddr::V6(ip) => is_public_v6(ip),
    }
}

fn is_public_v4(ip: Ipv4Addr) -> bool {
    let [a, b, c, _] = ip.octets();
    let special = ip.is_private()
        || ip.is_loopback()
        || ip.is_link_local()
        || ip.is_broadcast()
        || ip.is_documentation()
        || ip.is_multicast()
        || a == 0
        // 100.64.0.0/10: shared address space, RFC 6598
        || (a == 100 && b & 0xc0 == 64)
        // 192.0.0.0/24: protocol assignments
        || (a == 192 && b == 0 && c == 0)
        // 192.88.99.0/24: 6to4 relays, deprecated by RFC 7526
        || (a == 192 && b == 88 && c == 99)
        // 198.18.0.0/15: benchmarks, RFC 2544
        || (a == 198 && b & 0xfe == 18)
        || a >= 240;
    !special
}

fn is_public_v6(ip: Ipv6Addr) -> bool {
    if let Some(ipv4) = embedded_ipv4(ip) {
        return is_public_v4(ipv4);
    }
    match ip.segments() {
        // Teredo, protocol assignments and documentation
        [0x2001, second, ..] => !(second < 0x200 || second == 0xdb8),
        [0x3fff, second, ..] => second > 0xfff,
        // Global unicast addresses are assigned only from 2000::/3.
        [first, ..] => first & 0xe000 == 0x2000,
    }
}

/// The IPv4 address that an IPv6 address contains, if any.
fn embedded_ipv4(ip: Ipv6Addr) -> Option<Ipv4Addr> {
    let embedded = |high: u16, low: u16| Ipv4Addr::from((u32::from(high) << 16) | u32::from(low));
    match ip.segments() {
        // NAT64, RFC 6052
        [0x64, 0xff9b, 0, 0, 0, 0, high, low] => Some(embedded(high, low)),
        // 6to4, RFC 3056
        [0x2002, high, low, ..] => Some(embedded(high, low)),
        _ => ip.to_ipv4_mapped(),
    }
}

#[cfg(test)]
mod tests {
    use super::{is_allowed_address, is_public};
    use crate::target::Target;

    #[test]
    fn elsewhere_only_rejects_loopback_and_link_local_addresses() {
        let any: Target = "http://a.test".parse().unwrap();
        let elsewhere = any.clone().non_local_only();
        for (ip, is_local_address) in [
            ("127.0.0.1", true),
            ("127.1.2.3", true),
            ("0.0.0.0", true),
            ("169.254.169.254", true),
            ("::1", true),
            ("::", true),
            ("fe80::1", true),
            ("::ffff:127.0.0.1", true),
            ("64:ff9b::7f00:1", true),
            ("10.0.0.1", false),
            ("fd12::1", false),
            ("1.1.1.1", false),
        ] {
            let ip = ip.parse().unwrap();
            assert_eq!(
                is_allowed_address(&elsewhere, ip),
                !is_local_address,
                "{ip}"
            );
            assert!(is_allowed_address(&any, ip), "{ip}");
        }
        assert!(elsewhere.clone().public_only().is_public_only());
        assert!(any.public_only().non_local_only().is_public_only());
    }

    #[test]
    fn only_global_unicast_is_public() {
        let public = [
            "1.1.1.1",
            "8.8.8.8",
            "100.128.0.1",
            "172.32.0.1",
            "2606:4700::1111",
            "2002:808:808::1",
        ];
        let special = [
            "0.0.0.0",
            "10.1.2.3",
            "100.64.0.1",
            "127.0.0.1",
            "127.9.9.9",
            "169.254.169.254",
            "172.16.0.1",
            "192.0.0.1",
            "192.0.2.1",
            "192.168.1.1",
            "198.18.0.1",
            "198.51.100.1",
            "203.0.113.1",
            "224.0.0.1",
            "240.0.0.1",
            "255.255.255.255",
            "::",
            "::1",
            "::ffff:127.0.0.1",
            "::ffff:10.0.0.1",
            "64:ff9b::7f00:1",
            "2002:7f00:1::",
            "2001::1",
            "2001:db8::1",
            "fc00::1",
            "fd12::1",
            "fe80::1",
            "ff02::1",
            "::7f00:1",
        ];
        for text in public {
            assert!(is_public(text.parse().unwrap()), "{text} is public");
        }
        for text in special {
            assert!(!is_public(text.parse().unwrap()), "{text} is not public");
        }
    }
}
