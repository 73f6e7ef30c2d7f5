//! Parsing of CIDR ranges, and IP address sets with fast lookups.

use ipnet::{IpNet, Ipv4Net};
use std::net::IpAddr;

/// Parses a network: `10.0.0.0/8`, `2001:db8::/32`, or a single address.
///
/// # Errors
/// Fails if the string is neither a CIDR range nor an IP address.
pub fn parse_network(text: &str) -> Result<IpNet, String> {
    if let Ok(address) = text.parse::<IpAddr>() {
        return Ok(address.into());
    }
    text.parse().map_err(|_| {
        format!(
            "invalid network `{text}`: expected an address and a prefix length, for example `10.0.0.0/8`"
        )
    })
}

/// Converts IPv4-mapped IPv6 networks (`::ffff:10.0.0.0/104`) to IPv4, as for addresses.
// Used by `dgate-js`.
#[doc(hidden)]
pub fn canonical(network: IpNet) -> IpNet {
    if let IpNet::V6(v6) = network
        && let Some(prefix_len) = v6.prefix_len().checked_sub(96)
        && let Some(ip) = v6.addr().to_ipv4_mapped()
        && let Ok(v4) = Ipv4Net::new(ip, prefix_len)
    {
        return IpNet::V4(v4);
    }
    network
}

/// A set of addresses as sorted, disjoint ranges, with IPv4 and IPv6 separated. A lookup is one
/// binary search, regardless of the number of networks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Networks {
    v4: Vec<(u128, u128)>,
    v6: Vec<(u128, u128)>,
}

fn address_bits(ip: IpAddr) -> u128 {
    match ip {
        IpAddr::V4(ip) => ip.to_bits().into(),
        IpAddr::V6(ip) => ip.to_bits(),
    }
}

impl Networks {
    /// Builds an IP address set by parsing each string with [`parse_network`].
    ///
    /// # Errors
    /// Returns the index of the first invalid string and an error message.
    pub fn parse(texts: &[String]) -> Result<Self, (usize, String)> {
        let mut networks = Vec::new();
        for (index, text) in texts.iter().enumerate() {
            networks.push(parse_network(text).map_err(|message| (index, message))?);
        }
        Ok(Self::new(networks))
    }

    /// Creates a set containing all IP addresses in the given networks.
    pub fn new(networks: impl IntoIterator<Item = IpNet>) -> Self {
        let mut all = Self::default();
        for network in networks {
            let network = canonical(network);
            let ranges = match network {
                IpNet::V4(_) => &mut all.v4,
                IpNet::V6(_) => &mut all.v6,
            };
            ranges.push((
                address_bits(network.network()),
                address_bits(network.broadcast()),
            ));
        }
        for ranges in [&mut all.v4, &mut all.v6] {
            ranges.sort_unstable();
            ranges.dedup_by(|(first, last), (_, previous_last)| {
                let touches = *first <= previous_last.saturating_add(1);
                if touches {
                    *previous_last = u128::max(*previous_last, *last);
                }
                touches
            });
        }
        all
    }

    /// Whether a network contains the address. IPv4-mapped IPv6 addresses (`::ffff:10.0.0.1`) count
    /// as IPv4.
    pub fn contains(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        let ranges = match ip {
            IpAddr::V4(_) => &self.v4,
            IpAddr::V6(_) => &self.v6,
        };
        let ip = address_bits(ip);
        let after = ranges.partition_point(|(first, _)| *first <= ip);
        after > 0 && ip <= ranges[after - 1].1
    }

    /// Returns whether the set contains every address in `network`.
    pub fn covers(&self, network: IpNet) -> bool {
        let network = canonical(network);
        let ranges = match network {
            IpNet::V4(_) => &self.v4,
            IpNet::V6(_) => &self.v6,
        };
        let after = ranges.partition_point(|(first, _)| *first <= address_bits(network.network()));
        after > 0 && address_bits(network.broadcast()) <= ranges[after - 1].1
    }

    /// Returns whether the set covers the entire IPv4 or IPv6 address space, which makes it
    /// ineffective as an allowlist.
    pub fn covers_address_family(&self) -> bool {
        self.v4 == [(0, u32::MAX.into())] || self.v6 == [(0, u128::MAX)]
    }

    /// Returns whether the two sets have any IP address in common.
    pub fn overlaps(&self, other: &Self) -> bool {
        ranges_overlap(&self.v4, &other.v4) || ranges_overlap(&self.v6, &other.v6)
    }

    /// Returns whether the set contains no IP addresses.
    pub fn is_empty(&self) -> bool {
        self.v4.is_empty() && self.v6.is_empty()
    }
}

/// Returns whether two sorted lists of disjoint ranges overlap.
fn ranges_overlap(ranges: &[(u128, u128)], others: &[(u128, u128)]) -> bool {
    ranges.iter().any(|(first, last)| {
        let after = others.partition_point(|(other_first, _)| other_first <= last);
        after > 0 && *first <= others[after - 1].1
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(networks: &[&str]) -> Networks {
        Networks::new(networks.iter().map(|text| parse_network(text).unwrap()))
    }

    #[test]
    fn sets_contain_the_addresses_of_their_networks() {
        let set = set(&[
            "10.0.0.0/8",
            "10.1.0.0/16",
            "11.0.0.0/8",
            "192.0.2.7",
            "2001:db8::/32",
        ]);
        assert_eq!(set.v4.len(), 2, "10/8 and 11/8 are one range");
        for (ip, inside) in [
            ("9.255.255.255", false),
            ("10.0.0.0", true),
            ("10.1.2.3", true),
            ("11.255.255.255", true),
            ("12.0.0.0", false),
            ("192.0.2.6", false),
            ("192.0.2.7", true),
            ("192.0.2.8", false),
            ("::ffff:10.0.0.1", true),
            ("2001:db8::1", true),
            ("2001:db9::", false),
            ("::1", false),
        ] {
            assert_eq!(set.contains(ip.parse().unwrap()), inside, "{ip}");
        }
    }

    #[test]
    fn treats_ipv4_mapped_addresses_as_ipv4() {
        for (network, inside, outside) in [
            ("::ffff:10.0.0.0/104", "10.9.9.9", "11.0.0.0"),
            ("::ffff:192.0.2.7", "192.0.2.7", "192.0.2.8"),
            ("::ffff:0:0/96", "203.0.113.7", "::1"),
        ] {
            let set = set(&[network]);
            assert!(set.contains(inside.parse().unwrap()), "{network}");
            assert!(!set.contains(outside.parse().unwrap()), "{network}");
        }
    }

    #[test]
    fn separates_address_families() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        assert!(set(&["0.0.0.0/0"]).contains(ip("255.255.255.255")));
        assert!(!set(&["0.0.0.0/0"]).contains(ip("2001:db8::1")));
        assert!(set(&["::/0"]).contains(ip("ffff::")));
        assert!(!set(&["::/0"]).contains(ip("10.0.0.1")));
    }

    #[test]
    fn rejects_invalid_networks() {
        for text in ["", "10.0.0.0/99", "10.0.0/8", "host", "10.0.0.1-10.0.0.9"] {
            assert!(parse_network(text).is_err(), "{text}");
        }
    }
}
