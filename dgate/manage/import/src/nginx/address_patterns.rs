//! Converts a regex on nginx's `$remote_addr`, such as `^(10|192\.168)\.`, into a list of IPv4
//! networks.

use super::expression::{Expression, any_string_matches};
use super::networks;
use ipnet::IpNet;

/// Limits the search. Each partially matching prefix, such as `192.`, costs 256 comparisons.
const MAX_PARTIAL_PREFIXES: usize = 24;
const IPV4_OCTETS: usize = 4;

/// Returns the matching networks, or `None` if the regex also matches IPv6 addresses or needs too
/// many networks.
pub(super) fn networks(regex: &Expression) -> Option<Vec<IpNet>> {
    let ipv6 = Expression::from_source("^[0-9a-f]*:[0-9a-f:]*$")?;
    if any_string_matches("", &[&ipv6, regex], &[]) {
        return None;
    }
    let ipv4 = Expression::from_source(r"^(?:[0-9]{1,3}\.){3}[0-9]{1,3}$")?;
    let mut matching_networks = Vec::new();
    let mut partial_prefixes = vec![String::new()];
    for _ in 0..MAX_PARTIAL_PREFIXES {
        let Some(start) = partial_prefixes.pop() else {
            return Some(IpNet::aggregate(&matching_networks));
        };
        let length = start.matches('.').count() + 1;
        for byte in 0..=u8::MAX {
            let text = format!("{start}{byte}");
            let next_prefix = format!("{text}.");
            if length == IPV4_OCTETS {
                if regex.matches(&text) {
                    matching_networks.push(networks::parse(&text)?);
                }
            } else if !any_string_matches(&next_prefix, &[&ipv4], &[regex]) {
                let zeros = ".0".repeat(IPV4_OCTETS - length);
                matching_networks.push(networks::parse(&format!("{text}{zeros}/{}", length * 8))?);
            } else if any_string_matches(&next_prefix, &[&ipv4, regex], &[]) {
                partial_prefixes.push(next_prefix);
            }
        }
    }
    None
}
