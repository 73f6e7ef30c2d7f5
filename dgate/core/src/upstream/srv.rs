//! The DNS SRV record type, which resolvers return for endpoint discovery.

use std::net::IpAddr;
use std::time::Duration;

/// An SRV record (RFC 2782).
#[derive(Clone, Debug)]
pub struct SrvRecord {
    pub(crate) priority: u16,
    pub(crate) weight: u16,
    pub(crate) port: u16,
    /// The target's fully qualified name, in lowercase and with a trailing dot.
    pub(crate) host: String,
    /// The target's IP addresses from the response's additional section.
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) ttl: Duration,
}
