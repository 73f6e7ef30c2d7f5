//! Connects a gateway to the listeners and workers of a [`Server`].

use super::{ResponseFuture, ingress};
use crate::Gateway;
use bytes::Bytes;
use dgate_core::Request;
use dgate_core::body::boxed;
use dgate_core::layer::trace::RecordedBody;
use dgate_core::upstream::{HeaderCase, TunnelGuard};
use dgate_model::StartError;
#[cfg(feature = "tls")]
use dgate_model::tls::{Handshake, ServerCertificate};
use dgate_server::{
    ConnInfo, ConnLimits, Drain, Handler, Host, InheritedListeners, Listen, Server, StreamHandler,
    StreamPort, Upload,
};
use http::{HeaderMap, StatusCode};
use std::sync::Arc;

impl Gateway {
    /// Binds the listeners and starts the workers.
    pub fn listen(
        &self,
        listen: Vec<Listen>,
        workers: usize,
        inherited: &mut InheritedListeners,
    ) -> Result<Server, StartError> {
        let server = self.bind_without_serving(listen, workers, inherited)?;
        server.release();
        Ok(server)
    }

    /// Binds the listeners but serves no requests until [`Server::release`]. Clients can already
    /// connect, and wait.
    pub fn bind_without_serving(
        &self,
        listen: Vec<Listen>,
        workers: usize,
        inherited: &mut InheritedListeners,
    ) -> Result<Server, StartError> {
        let _entered = self.control().context().enter();
        #[cfg(feature = "tls")]
        let first_tls = listen
            .iter()
            .filter(|listener| !listener.is_for_streams)
            .position(|listener| listener.tls.is_some());
        #[cfg(feature = "tls")]
        let on_80 = listen.iter().any(|listener| {
            listener.tls.is_none()
                && !listener.is_for_streams
                && listener.address.socket_addr().port() == 80
        });
        #[cfg(feature = "tls")]
        for listener in &listen {
            if let Some(dgate_server::Tls::Domains { default, http3, .. }) = &listener.tls {
                let _ = self.0.data_plane.default_certificate.set(default.clone());
                self.0.data_plane.https.add_listener(*http3);
            }
        }
        let server =
            Server::open(self, listen, workers, inherited).map_err(StartError::io("start"))?;
        #[cfg(feature = "tls")]
        if let Some(at) = first_tls {
            self.set_https_port(server.addresses()[at].port(), on_80);
        }
        Ok(server)
    }
}

impl Host for Gateway {
    type Handler = Proxy;

    #[cfg(feature = "js")]
    fn enter_worker(&self) {
        dgate_js::enter_worker();
    }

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
        self.settings()
            .proxy_protocol
            .iter()
            .any(|net| net.contains(&peer))
    }

    fn has_named_streams(&self, port: StreamPort) -> bool {
        let snapshot = self.0.data_plane.snapshot.load();
        snapshot.has_named_streams(port.number, port.has_https)
    }

    fn default_server_name(&self, port: StreamPort) -> Option<Box<str>> {
        let snapshot = self.0.data_plane.snapshot.load();
        snapshot.default_server_name(port.number).map(Into::into)
    }

    fn find_stream(&self, port: StreamPort, name: Option<&str>) -> Option<StreamHandler> {
        let snapshot = self.0.data_plane.snapshot.load();
        let stream = snapshot
            .find_stream(port.number, port.has_https, name)?
            .clone();
        let gateway = self.clone();
        Some(Box::new(move |incoming| {
            gateway.serve_stream(stream, incoming)
        }))
    }

    #[cfg(feature = "tls")]
    fn handshake(
        &self,
        name: &str,
        local: std::net::SocketAddr,
        default: Option<&ServerCertificate>,
    ) -> Option<Handshake> {
        #[cfg(feature = "acme")]
        let automatic = self.0.data_plane.acme.load().as_ref().and_then(|acme| {
            if name.is_empty() {
                return acme.find_by_address(local.ip(), default);
            }
            acme.find(name, default)
        });
        #[cfg(not(feature = "acme"))]
        let automatic = None;
        let snapshot = self.control().snapshot().load();
        snapshot.handshake_with(name, local.port(), automatic.as_ref(), default)
    }

    #[cfg(feature = "tls")]
    fn trusts_client(
        &self,
        name: &str,
        port: u16,
        auth: &Arc<dgate_model::tls::ClientAuth>,
        chain: &[rustls::pki_types::CertificateDer<'_>],
    ) -> bool {
        self.control()
            .snapshot()
            .load()
            .trusts_client(name, port, auth, chain)
    }

    #[cfg(feature = "tls")]
    fn requires_tls13(&self) -> bool {
        self.settings().requires_tls13
    }

    #[cfg(feature = "acme")]
    fn wait_for_certificate(&self, name: &str) -> Option<dgate_core::BoxFuture<()>> {
        let acme = self.0.data_plane.acme.load();
        acme.as_ref()?.demand(name, || self.default_certificate())
    }

    #[cfg(feature = "acme")]
    fn challenge(&self, name: &str, protocol: &[u8]) -> Option<Arc<rustls::ServerConfig>> {
        (protocol == dgate_acme::ALPN).then(|| self.acme()?.tls_challenge(name))?
    }
}

#[cfg(feature = "tls")]
impl Gateway {
    /// Returns the certificate for server names that have no certificate of their own.
    pub fn default_certificate(&self) -> Option<ServerCertificate> {
        self.0.data_plane.default_certificate.get()?.get()
    }
}

/// The gateway as a handler for connections.
#[derive(Clone)]
pub struct Proxy {
    gateway: Gateway,
    tunnels: TunnelGuard,
}

impl Proxy {
    fn new(gateway: Gateway, drain: Drain) -> Self {
        let tunnels = TunnelGuard::new(move || {
            let guard = Arc::new(drain.guard());
            let watcher = guard.clone();
            (guard, async move { watcher.draining().await })
        });
        Self { gateway, tunnels }
    }
}

impl Handler for Proxy {
    type Body = RecordedBody;
    type Future = ResponseFuture;

    fn call(&self, conn: &Arc<ConnInfo>, req: http::Request<Upload>) -> ResponseFuture {
        let req: Request = req.map(boxed);
        self.gateway.handle(Some(conn), req, Some(&self.tunnels))
    }

    fn abort_body(body: &mut RecordedBody) {
        body.record_abort();
    }

    fn header_case(&self) -> HeaderCase {
        self.gateway.0.data_plane.settings.load().header_case
    }

    fn max_http2_streams(&self) -> u32 {
        self.gateway.settings().max_http2_streams
    }

    fn refusal(&self, status: StatusCode) -> Bytes {
        ingress::reject(None, &[], status, None, |_| None)
    }

    /// Headers with placeholders are omitted, because there is no request to take their values
    /// from.
    fn refusal_headers(&self) -> HeaderMap {
        self.gateway.settings().response_headers.clone()
    }

    fn refuse_head(
        &self,
        conn: &ConnInfo,
        head: &[u8],
        status: StatusCode,
        detail: Option<&str>,
    ) -> Bytes {
        let data_plane = &self.gateway.0.data_plane;
        ingress::reject(Some(conn.peer), head, status, detail, |host| {
            data_plane.namespace_of(host)
        })
    }
}
