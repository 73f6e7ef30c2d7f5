//! The interface for resolving host names.

use crate::body::{BoxError, BoxFuture};
use crate::upstream::srv::SrvRecord;
use std::net::IpAddr;
use std::time::Duration;

/// The time limit for resolving a name, including retries at all DNS servers.
pub(crate) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Resolves host names, for example with a service registry.
pub trait Resolve: Send + Sync + 'static {
    /// Returns the addresses of a host.
    fn resolve(&self, host: &str) -> BoxFuture<Result<Resolved, BoxError>>;

    /// Called when connecting to one of the host's addresses fails. A caching resolver should
    /// invalidate its entry, because the host will be resolved again. The default implementation
    /// does nothing.
    fn outdated(&self, _host: &str) {}

    /// Returns the lookup error if the host's last result contained stale addresses. Defaults to
    /// `None`. Used only within `dgate-core`.
    #[doc(hidden)]
    fn lookup_failure(&self, _host: &str) -> Option<String> {
        None
    }

    /// Returns a name's SRV records. Defaults to an empty list. Used by DGate's own resolvers.
    #[doc(hidden)]
    fn srv(&self, _name: &str) -> BoxFuture<Result<Vec<SrvRecord>, BoxError>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    /// Returns the strings of each TXT record for a fully qualified name. Defaults to an empty
    /// list. Used by DGate's own resolvers.
    #[doc(hidden)]
    fn txt(&self, _name: &str) -> BoxFuture<Result<Vec<Vec<String>>, BoxError>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    /// Completes when all earlier results become stale. The default future never completes. Used
    /// only within `dgate-core`.
    #[doc(hidden)]
    fn servers_changed(&self) -> BoxFuture<()> {
        Box::pin(std::future::pending())
    }
}

/// The result of resolving a host name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolved {
    /// The host's IPv4 and IPv6 addresses, in any order.
    pub addresses: Vec<IpAddr>,
    /// How long the addresses are valid. Limited to between 1 s and 60 s.
    pub ttl: Duration,
}
