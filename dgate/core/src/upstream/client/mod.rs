//! The low-level HTTP/1.1 and HTTP/2 client. It sends one request to one [`Peer`] over a pooled or
//! new connection. Middleware and load balancing are handled by its callers.

mod absolute_form;
mod connect;
mod connection_auth;
mod dial;
mod dial_types;
mod direction;
mod early_response;
mod filter;
mod happy_eyeballs;
mod http1;
mod http2;
mod https_proxy;
mod ip_policy;
mod no_proxy;
mod open;
mod outgoing;
mod pool;
mod proxy_header;
mod relay;
mod resolve;
mod send;
mod stage;
mod switched;
mod tls;
mod transfer;
mod tunnel;
mod websocket_log;
mod workers;

pub use dial::Dialer;
pub use dial_types::{CertificateFault, DialError, Duplex, SocketTls, TlsConnection};
pub(super) use filter::connection_filter;
pub use filter::{ConnectionFilter, filter_connections};
pub use https_proxy::{HttpsProxy, InvalidProxy, ProxySettings};
pub use ip_policy::is_public as is_public_address;
pub use relay::{RelayEnd, RelaySummary};
pub use resolve::{Resolve, Resolved};
pub use switched::SwitchedConnection;
#[cfg(feature = "tls")]
pub use tls::client_provider;
pub use tunnel::TunnelGuard;
pub use workers::{SIDE_THREADS, enter_worker, set_workers, worker, workers};
pub(super) use workers::{background_runtime, is_worker};

pub(super) use connect::{Stream, is_endpoint_fault};
pub(super) use connection_auth::is_connection_auth;
#[cfg(dgate_fuzz)]
pub(super) use http1::fuzz;
pub(super) use outgoing::OutgoingRequest;
pub(super) use relay::relay;
pub(super) use resolve::LOOKUP_TIMEOUT;
pub(super) use send::Sender;
pub(super) use stage::{Stage, StageCell, StageReportGuard};
pub(super) use tls::Tls;
pub(super) use transfer::{HeadReceived, TransferContext, UpstreamReply};
pub(super) use tunnel::tunnel;
pub use websocket_log::WebSocketLog;

use super::config::{ConnectionLimits, HeaderCase, Protocol, ProxyProtocol};
use crate::exchange::{self, Connection};
use crate::proxy_protocol::Addresses;
use crate::target::Target;
use std::sync::Arc;

/// The connection settings shared by all of a service's endpoints.
pub(crate) struct Client {
    pub(super) protocol: Protocol,
    pub(super) proxy_protocol: ProxyProtocol,
    pub(super) header_case: HeaderCase,
    pub(super) limits: ConnectionLimits,
    pub(super) tls: Arc<Tls>,
    pub(super) resolver: Arc<dyn Resolve>,
    pub(super) https_proxy: Option<Arc<HttpsProxy>>,
    pub(super) filter: Option<ConnectionFilter>,
}

impl Client {
    /// Returns the outbound proxy for `target`, or `None` if connections to it are direct.
    pub(super) fn proxy_for(&self, target: &Target) -> Option<&HttpsProxy> {
        let proxy = self.https_proxy.as_deref()?;
        proxy.applies_to(target).then_some(proxy)
    }

    /// Keeps a loopback or link-local target on this machine. A module's permission for
    /// `localhost` must not lead to the proxy's machine.
    pub(super) fn keep_local(&self, target: Target) -> Target {
        if self.proxy_for(&target).is_some() && no_proxy::is_local(&target) {
            return target.direct();
        }
        target
    }
}

/// A target address and its connection pools.
#[derive(Clone)]
pub(super) struct Peer {
    pub(super) target: Target,
    pools: Arc<pool::Pools<http1::Http1Connection>>,
    /// The client addresses to send in the PROXY protocol header, if that is enabled.
    addresses: Option<Addresses>,
    /// Called for each new connection.
    on_connect: Arc<dyn Fn() + Send + Sync>,
}

impl Peer {
    pub(super) fn new(
        target: Target,
        limits: ConnectionLimits,
        on_connect: impl Fn() + Send + Sync + 'static,
    ) -> Self {
        Self {
            target,
            pools: pool::Pools::new(limits),
            addresses: None,
            on_connect: Arc::new(on_connect),
        }
    }

    /// Returns a copy with a new target and limits. The pools are reused if the limits are
    /// unchanged.
    pub(super) fn with_settings(&self, target: Target, limits: ConnectionLimits) -> Self {
        let pools = if self.pools.limits == limits {
            self.pools.clone()
        } else {
            pool::Pools::new(limits)
        };
        Self {
            target,
            pools,
            addresses: None,
            on_connect: self.on_connect.clone(),
        }
    }

    /// Returns a copy whose pools contain only connections with this client's PROXY protocol
    /// header.
    pub(super) fn for_client(&self, client: &exchange::Client) -> Self {
        let addresses = proxy_header::client_addresses(client);
        Self {
            target: self.target.clone(),
            pools: self.pools.for_client(addresses.map(proxy_header::pool_key)),
            addresses,
            on_connect: self.on_connect.clone(),
        }
    }

    /// Returns whether an idle connection to this peer is dedicated to `client`.
    pub(super) fn has_dedicated_connection(&self, client: &Connection) -> bool {
        connection_auth::has_dedicated::<http1::Http1Connection>(client, self.pools.id.endpoint)
    }
}
