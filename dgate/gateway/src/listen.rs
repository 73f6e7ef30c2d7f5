//! Connects a gateway to the listeners and workers of a [`Server`].

use super::{DGate, Handling, StartError, ingress};
use crate::config::ListenAddr;
use crate::server::acceptor::Address;
use crate::server::{
    ConnInfo, ConnLimits, Drain, Handler, Host, Inherited, Listen, Server, Upload,
};
#[cfg(feature = "tls")]
use crate::snapshot::certificates::{Handshake, Served};
use bytes::Bytes;
use dgate_core::Request;
use dgate_core::body::boxed;
use dgate_core::layer::trace::Recorded;
use dgate_core::upstream::{HeaderCase, TunnelGuard};
use http::StatusCode;
use std::path::Path;
use std::sync::Arc;

impl Listen {
    /// A listener for plain HTTP.
    pub(crate) fn parse(text: &str) -> Result<Self, StartError> {
        let address = ListenAddr::with_sockets(text).map_err(|e| StartError::Io {
            what: format!("listen on {text}"),
            source: std::io::Error::new(std::io::ErrorKind::InvalidInput, e.to_string()),
        })?;
        Ok(Self {
            address: Address::of(address, Path::new(""), None),
            #[cfg(feature = "tls")]
            tls: None,
        })
    }
}

impl Server {
    /// Binds addresses for plain HTTP and starts the workers. 0 workers means one per core. Port 0 selects a free port.
    ///
    /// # Errors
    /// An address is invalid or cannot be bound.
    pub fn start<A: AsRef<str>>(
        gateway: &DGate,
        listen: &[A],
        workers: usize,
    ) -> Result<Self, StartError> {
        let listen = listen.iter().map(|text| Listen::parse(text.as_ref()));
        let listen = listen.collect::<Result<Vec<_>, _>>()?;
        Self::start_all(gateway, listen, workers, &mut Inherited::none())
    }

    pub(crate) fn start_all(
        gateway: &DGate,
        listen: Vec<Listen>,
        workers: usize,
        inherited: &mut Inherited,
    ) -> Result<Self, StartError> {
        let server = Self::start_held(gateway, listen, workers, inherited)?;
        server.release();
        Ok(server)
    }

    /// Listens, but does not answer before [`Self::release`]: clients can connect and wait.
    pub(crate) fn start_held(
        gateway: &DGate,
        listen: Vec<Listen>,
        workers: usize,
        inherited: &mut Inherited,
    ) -> Result<Self, StartError> {
        #[cfg(feature = "tls")]
        let first_tls = listen.iter().position(|one| one.tls.is_some());
        #[cfg(feature = "tls")]
        let on_80 =
            (listen.iter()).any(|one| one.tls.is_none() && one.address.socket_addr().port() == 80);
        #[cfg(feature = "tls")]
        for one in &listen {
            if let Some(crate::server::Tls::Domains { default, http3 }) = &one.tls {
                let _ = gateway.0.edge.default_certificate.set(default.clone());
                gateway.0.edge.https.add_listener(*http3);
            }
        }
        let server =
            Self::open(gateway, listen, workers, inherited).map_err(StartError::io("start"))?;
        #[cfg(feature = "tls")]
        if let Some(at) = first_tls {
            gateway.set_https_port(server.addresses()[at].port(), on_80);
        }
        Ok(server)
    }
}

impl Host for DGate {
    type Handler = Proxy;

    fn handler(&self, drain: Drain) -> Proxy {
        Proxy::new(self.clone(), drain)
    }

    fn limits(&self) -> ConnLimits {
        self.settings().limits
    }

    fn max_connections(&self) -> (Option<usize>, Option<u32>) {
        let settings = self.settings();
        (settings.max_connections, settings.max_connections_per_ip)
    }

    fn is_load_balancer(&self, peer: std::net::IpAddr) -> bool {
        (self.settings().proxy_protocol.iter()).any(|net| net.contains(&peer))
    }

    #[cfg(feature = "tls")]
    fn handshake(&self, name: &str, default: Option<&Served>) -> Option<Handshake> {
        #[cfg(feature = "cli")]
        let automatic =
            (self.0.edge.acme.load().as_ref()).and_then(|acme| acme.find(name, default));
        #[cfg(not(feature = "cli"))]
        let automatic = None;
        let snapshot = self.control().snapshot().load();
        snapshot.handshake_with(name, automatic.as_ref(), default)
    }

    #[cfg(feature = "cli")]
    fn challenge(&self, name: &str, protocol: &[u8]) -> Option<Arc<rustls::ServerConfig>> {
        (protocol == crate::acme::ALPN).then(|| self.acme()?.tls_challenge(name))?
    }
}

#[cfg(feature = "tls")]
impl DGate {
    /// The certificate of the listeners for names without their own.
    pub(crate) fn default_certificate(&self) -> Option<Served> {
        self.0.edge.default_certificate.get()?.get()
    }
}

/// The gateway as a handler for connections.
#[derive(Clone)]
pub(crate) struct Proxy {
    gateway: DGate,
    tunnels: TunnelGuard,
}

impl Proxy {
    fn new(gateway: DGate, drain: Drain) -> Self {
        let tunnels = TunnelGuard::new(move || {
            let guard = Arc::new(drain.guard());
            let watcher = guard.clone();
            (guard, async move { watcher.draining().await })
        });
        Self { gateway, tunnels }
    }
}

impl Handler for Proxy {
    type Body = Recorded;
    type Future = Handling;

    fn call(&self, conn: &Arc<ConnInfo>, req: http::Request<Upload>) -> Handling {
        let req: Request = req.map(boxed);
        self.gateway.handle(Some(conn), req, Some(&self.tunnels))
    }

    fn header_case(&self) -> HeaderCase {
        self.gateway.0.edge.settings.load().header_case
    }

    fn max_http2_streams(&self) -> u32 {
        self.gateway.settings().max_http2_streams
    }

    fn refusal(&self, status: StatusCode) -> Bytes {
        ingress::reject(None, &[], status)
    }

    fn refuse_head(&self, conn: &ConnInfo, head: &[u8], status: StatusCode) -> Bytes {
        ingress::reject(Some(conn.peer), head, status)
    }
}
