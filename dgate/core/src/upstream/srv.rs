//! The SRV records that a resolver returns, and from which a service gets its endpoints.

use std::net::IpAddr;
use std::time::Duration;

/// An SRV record (RFC 2782).
#[derive(Clone, Debug)]
pub struct SrvRecord {
    pub(crate) priority: u16,
    pub(crate) weight: u16,
    pub(crate) port: u16,
    /// A full name in lower case, with its last dot.
    pub(crate) host: String,
    /// The addresses of the host that came with the record.
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) ttl: Duration,
}
