//! The entries of `permissions.net`: the hosts and ports that a module can access.
//!
//! ```
//! # use dgate_model as dgate;
//! use dgate::resource::NetPermission;
//!
//! let entry: NetPermission = "*.example.com:443".parse().expect("an entry");
//! assert!(entry.allows("api.example.com", 443));
//! assert!(!entry.allows("example.com", 443) && !entry.allows("api.example.com", 80));
//! ```

use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;

/// A network destination that a module may connect to: `host`, `host:port`, `*.host`, `[::1]:port`,
/// or `*` for all public addresses. Omitting the port allows all ports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetPermission {
    host: Host,
    port: Option<u16>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Host {
    /// A name in lower case, without a trailing dot.
    Name(String),
    /// All subdomains of a domain, stored as a suffix with a leading dot.
    Below(String),
    Address(IpAddr),
    /// All hosts with a public address.
    Public,
}

/// The error returned when a network permission cannot be parsed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid network permission `{0}`: write `host`, `host:port`, `*.host` or `*`, with IPv6 addresses in brackets, \
     without a scheme or path"
)]
pub struct NetPermissionError(String);

impl NetPermission {
    /// Whether the entry is a wildcard. Wildcards never match names that resolve to loopback or
    /// link-local addresses, which need an entry of their own.
    pub fn is_wildcard(&self) -> bool {
        matches!(self.host, Host::Below(_) | Host::Public)
    }

    /// Whether the entry is `*`, which never matches private addresses either.
    pub fn is_only_public(&self) -> bool {
        self.host == Host::Public
    }

    /// Whether the entry allows a connection to this host and port. IPv6 addresses may have
    /// brackets, as in URLs.
    pub fn allows(&self, host: &str, port: u16) -> bool {
        if self.port.is_some_and(|allowed_port| allowed_port != port) {
            return false;
        }
        self.allows_host(host)
    }

    /// Whether the entry allows any port of this host.
    pub fn allows_host(&self, host: &str) -> bool {
        let host = host.strip_suffix('.').unwrap_or(host);
        let unbracketed = host
            .strip_prefix('[')
            .and_then(|h| h.strip_suffix(']'))
            .unwrap_or(host);
        match &self.host {
            Host::Public => true,
            Host::Name(name) => host.eq_ignore_ascii_case(name),
            // The wildcard must match at least one character.
            Host::Below(suffix) => {
                host.len() > suffix.len()
                    && host
                        .get(host.len() - suffix.len()..)
                        .is_some_and(|tail| tail.eq_ignore_ascii_case(suffix))
            }
            Host::Address(address) => unbracketed
                .parse::<IpAddr>()
                .is_ok_and(|parsed| parsed.to_canonical() == address.to_canonical()),
        }
    }
}

impl FromStr for NetPermission {
    type Err = NetPermissionError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let invalid = || NetPermissionError(text.to_owned());
        let (host, port) = match text.strip_prefix('[') {
            Some(rest) => {
                let (address, after) = rest.split_once(']').ok_or_else(invalid)?;
                let address: Ipv6Addr = address.parse().map_err(|_| invalid())?;
                let port = match after {
                    "" => None,
                    _ => Some(after.strip_prefix(':').ok_or_else(invalid)?),
                };
                (Host::Address(address.into()), port)
            }
            None => {
                let (host, port) = match text.split_once(':') {
                    Some((host, port)) => (host, Some(port)),
                    None => (text, None),
                };
                (parse_host(host).ok_or_else(invalid)?, port)
            }
        };
        let port = match port {
            Some(digits) if digits.bytes().all(|b| b.is_ascii_digit()) => {
                let port = digits.parse::<u16>().ok().filter(|port| *port > 0);
                Some(port.ok_or_else(invalid)?)
            }
            Some(_) => return Err(invalid()),
            None => None,
        };
        Ok(Self { host, port })
    }
}

/// Parses a name, a wildcard or an IPv4 address.
fn parse_host(text: &str) -> Option<Host> {
    if text == "*" {
        return Some(Host::Public);
    }
    let (wildcard, name) = match text.strip_prefix("*.") {
        Some(rest) => (true, rest),
        None => (false, text),
    };
    let name = name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase();
    // RFC 1035 limits a label to 63 characters, and a name to 253.
    let label = |label: &str| {
        (1..=63).contains(&label.len())
            && label
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_')
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    if name.len() > 253 || !name.split('.').all(label) {
        return None;
    }
    match (wildcard, name.parse::<IpAddr>()) {
        (false, Ok(address)) => Some(Host::Address(address)),
        (true, Ok(_)) => None,
        (true, Err(_)) => Some(Host::Below(format!(".{name}"))),
        (false, Err(_)) => Some(Host::Name(name)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_hosts_and_ports() {
        for (entry, host, port, allowed) in [
            ("api.example.com", "API.example.com", 443, true),
            ("api.example.com", "api.example.com.", 80, true),
            ("api.example.com", "x.api.example.com", 80, false),
            ("api.example.com:8080", "api.example.com", 8080, true),
            ("api.example.com:8080", "api.example.com", 80, false),
            ("*.example.com", "a.b.example.com", 80, true),
            ("*.example.com", "example.com", 80, false),
            ("*.example.com", "badexample.com", 80, false),
            ("127.0.0.1", "127.0.0.1", 1, true),
            ("127.0.0.1:1", "127.0.0.1", 2, false),
            ("[::1]", "[::1]", 9, true),
            ("[::1]:9", "::1", 9, true),
            ("[::1]:9", "[0:0:0:0:0:0:0:1]", 9, true),
            ("127.0.0.1", "[::ffff:127.0.0.1]", 9, true),
            ("localhost", "127.0.0.1", 9, false),
        ] {
            let parsed: NetPermission = entry.parse().unwrap();
            assert_eq!(parsed.allows(host, port), allowed, "{entry} {host}:{port}");
        }
    }

    #[test]
    fn rejects_invalid_entries() {
        for text in [
            "",
            "**",
            "*.",
            "a..b",
            "http://a.com",
            "a.com/x",
            "a.com:",
            "a.com:0",
            "a.com:65536",
            "a.com:+1",
            "::1",
            "[::1",
            "[::1]9",
            "[a.com]",
            "a b",
            "*.127.0.0.1",
            "a.*.com",
            "10.0.0.0/8",
        ] {
            assert!(text.parse::<NetPermission>().is_err(), "{text}");
        }
    }
}
