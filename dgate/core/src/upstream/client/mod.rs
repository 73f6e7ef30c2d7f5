//! The HTTP/1.1 and HTTP/2 client. It sends one request to one [`Peer`], on a kept connection or a new one. It knows
//! neither layers nor load balancing.

mod announce;
mod connect;
mod dial;
mod dialed;
mod direction;
mod early;
mod http1;
mod http2;
mod https_proxy;
mod open;
mod outgoing;
mod owned;
mod pool;
mod public;
mod race;
mod relay;
mod resolve;
mod send;
mod stage;
mod switched;
mod tls;
mod transfer;
mod tunnel;
mod websocket_log;

pub use dial::Dialer;
pub use dialed::{CertificateFault, DialError, Duplex, Secured, SocketTls};
pub use pool::{SIDE_THREADS, enter_worker, set_workers, worker, workers};
pub use relay::{RelayEnd, Relayed};
pub use resolve::{Resolve, Resolved};
pub use switched::SwitchedConnection;
pub use tunnel::TunnelGuard;

pub(super) use connect::{Stream, is_endpoint_fault};
#[cfg(dgate_fuzz)]
pub(super) use http1::fuzz;
pub(super) use https_proxy::HttpsProxy;
pub(super) use outgoing::Outgoing;
pub(super) use owned::is_login;
pub(super) use relay::relay;
pub(super) use resolve::LOOKUP_TIMEOUT;
pub(super) use send::Sender;
pub(super) use stage::{ReportStage, StageCell};
pub(super) use tls::Tls;
pub(super) use transfer::{BodyError, HeadReceived, Transfer, UpstreamReply, from_body};
pub(super) use tunnel::tunnel;
pub(super) use websocket_log::WebSocketLog;

use super::config::{HeaderCase, Limits, Protocol, ProxyProtocol};
use crate::exchange::{self, Connection};
use crate::proxy_protocol::Addresses;
use crate::target::Target;
use std::sync::Arc;

/// How the endpoints of a service are reached.
pub(crate) struct Client {
    pub(super) protocol: Protocol,
    pub(super) proxy_protocol: ProxyProtocol,
    pub(super) header_case: HeaderCase,
    pub(super) limits: Limits,
    pub(super) tls: Arc<Tls>,
    pub(super) resolver: Arc<dyn Resolve>,
    /// Only the gateway's own requests have one, and no service.
    pub(super) https_proxy: Option<Box<HttpsProxy>>,
}

/// An address with its idle connections.
#[derive(Clone)]
pub(super) struct Peer {
    pub(super) target: Target,
    pools: Arc<pool::Pools<http1::H1>>,
    /// The client that new connections name, if the service has the PROXY protocol.
    addresses: Option<Addresses>,
    /// Called for each new connection.
    on_connect: Arc<dyn Fn() + Send + Sync>,
}

impl Peer {
    pub(super) fn new(
        target: Target,
        limits: Limits,
        on_connect: impl Fn() + Send + Sync + 'static,
    ) -> Self {
        Self {
            target,
            pools: pool::Pools::new(limits),
            addresses: None,
            on_connect: Arc::new(on_connect),
        }
    }

    /// This peer with other settings. It keeps its connections if the limits are the same.
    pub(super) fn with_settings(&self, target: Target, limits: Limits) -> Self {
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

    /// This peer for one client of a service with the PROXY protocol. It has only the connections that name this client.
    pub(super) fn for_client(&self, client: &exchange::Client) -> Self {
        let addresses = announce::addresses_of(client);
        Self {
            target: self.target.clone(),
            pools: self.pools.of_client(addresses.map(announce::sharing_key)),
            addresses,
            on_connect: self.on_connect.clone(),
        }
    }

    /// Whether a client has its own idle connection to this peer.
    pub(super) fn has_connection_of(&self, client: &Connection) -> bool {
        owned::owns::<http1::H1>(client, self.pools.id.endpoint)
    }
}
