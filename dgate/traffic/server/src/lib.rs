//! Listeners, protocols and workers: `acceptor` accepts a connection, `conn` serves its protocol,
//! and a [`Handler`] responds to its requests.
//!
//! This is an inner crate of `dgate`, and no public API guarantees apply to it. It may depend on
//! `dgate-core` and `dgate-model`. It does no routing: a `Host` provides the handlers, limits and
//! certificates.
//!
//! Each worker is a thread with its own runtime, listening socket (`SO_REUSEPORT`) and upstream
//! connections, so that all work for a connection stays on its core. One multi-threaded runtime
//! needs a quarter more CPU per request. `acceptor/balance.rs` transfers a new connection to
//! another worker when the kernel's distribution is uneven.
//!
//! The proxy, the Admin API and the cluster all use the acceptor. It binds sockets, backs off after
//! accept errors, enforces connection limits and TLS handshake timeouts, and signals shutdown
//! through a [`Drain`]. Each of the three has separate limits, so a saturated proxy cannot lock out
//! the Admin API.
//!
//! `Address` represents TCP and Unix socket addresses for both listeners and peers. Unix socket
//! connections also use the `TcpStream` type. They need the same system calls, so the request path
//! needs no branch or duplicate code.
//!
//! `direct` is the HTTP/1.1 fast path. It parses common requests with `httparse` and frames their
//! responses, because hyper's buffers take 17 to 40 KiB per connection. hyper handles everything
//! else: chunked bodies, upgrades, `TE`, HTTP/1.0, fragmented heads and invalid requests. Requests
//! with potentially ambiguous framing therefore go through hyper's well-tested parser. Tests
//! compare the responses from both paths.
//!
//! `tcp` routes a connection to a TCP stream instead, based on its port or the server name in its
//! ClientHello.
//!
//! HTTP/3 shares the proxy's limits and `Drain`. One worker reads each UDP socket and distributes
//! its connections round-robin to all workers (`http3/endpoint.rs`). `http3/session.rs` selects the
//! TLS configuration after the ClientHello, so certificates and `mtls` work as they do over TCP.

#![allow(
    missing_docs,
    reason = "the API check requires them for what `dgate` exports"
)]

pub mod acceptor;
mod call;
mod client_disconnect;
mod conditions;
mod conn;
mod date;
mod descriptors;
mod direct;
mod drain;
#[cfg(any(test, dgate_fuzz))]
pub mod fuzz;
mod handler;
mod http2;
#[cfg(feature = "http3")]
mod http3;
mod info;
mod inherited;
mod peek;
mod protocol;
mod proxy_protocol;
mod read_ahead;
mod refusal;
mod report;
mod resets;
mod scrape;
mod state;
mod streams;
mod target;
mod tcp;
#[cfg(test)]
mod tests;
#[cfg(feature = "tls")]
mod tls;
mod trial;
mod unread_body;
mod upload;
mod watchdog;
mod wire;

pub use conditions::ServerConditions;
pub use descriptors::{raise_descriptor_limit, status_connections};
pub use drain::{Drain, Guard};
pub use handler::Handler;
pub use http2::WebSocketHandshake;
pub use info::{ConnInfo, ConnLimits, TlsInfo, check_limits};
pub use scrape::publish_metrics;
pub use tcp::{Incoming, StreamHandler, StreamPort};
#[cfg(feature = "tls")]
pub use tls::TlsKeys;
#[cfg(feature = "tls")]
pub use tls::{DefaultCertificate, ResetSecret, Tls, client_tls, terminate};
pub use trial::try_listeners;
pub use upload::Upload;

use acceptor::{
    Accepted, Address, Balancer, ConnectionInbox, ConnectionLimiter, Listener, SocketFile,
};
use dgate_core::internal::gateway::GatewayContext;
use dgate_core::internal::upstream;
use dgate_core::internal::write_batching::{self, BatchedStream};
use dgate_model::StartError;
use dgate_model::config::ListenAddr;
#[cfg(feature = "tls")]
use dgate_model::tls::{Handshake, ServerCertificate};
use drain::Level;
pub use inherited::{InheritedListeners, PassedSockets, predecessor};
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use watchdog::{Watchdog, Workers};

const LOG_TARGET: &str = "dgate::server";

/// A running server. Dropping it stops the workers immediately, so use [`Server::shutdown`] for a
/// graceful shutdown.
pub struct Server {
    drain: Drain,
    limiter: Arc<ConnectionLimiter>,
    addresses: Vec<SocketAddr>,
    bound: Vec<Address>,
    /// The addresses of TCP stream listeners, which are not in `bound`.
    stream_addresses: Vec<Address>,
    /// Whether each address in `bound` uses TLS.
    uses_tls: Vec<bool>,
    /// Whether each address in `bound` serves HTTP/3.
    http3: Vec<bool>,
    /// The files of the unix sockets that this server has created.
    files: Vec<SocketFile>,
    workers: Vec<JoinHandle<()>>,
    _watchdog: Watchdog,
    conditions: ServerConditions,
    /// Shared by the TLS listeners.
    #[cfg(feature = "tls")]
    default: Option<DefaultCertificate>,
}

/// Provides a server's request handlers, limits, TCP streams and certificates.
pub trait Host: Clone + Send + Sync + 'static {
    /// The request handler type.
    type Handler: Handler;

    /// Prepares the current thread, which becomes a worker.
    fn enter_worker(&self) {}
    /// Creates the handler for one listener on one worker.
    fn handler(&self, drain: Drain) -> Self::Handler;
    /// Returns the limits for a new connection.
    fn limits(&self) -> ConnLimits;
    /// Returns the maximum number of connections, in total and per client IP address.
    fn max_connections(&self) -> (Option<usize>, Option<u32>);
    /// Returns whether this peer is trusted to send a PROXY protocol header.
    fn is_load_balancer(&self, peer: std::net::IpAddr) -> bool;
    /// Returns whether this port routes TCP streams by server name (SNI).
    fn has_named_streams(&self, port: StreamPort) -> bool;
    /// Finds the stream for a server name, falling back to the stream without `hosts`.
    fn find_stream(&self, port: StreamPort, name: Option<&str>) -> Option<StreamHandler>;
    /// Returns the server name to assume for TLS clients that omit SNI on a stream listener.
    fn default_server_name(&self, port: StreamPort) -> Option<Box<str>>;
    /// Chooses the certificate for a server name. Without a name, the `local` address decides.
    #[cfg(feature = "tls")]
    fn handshake(
        &self,
        name: &str,
        local: std::net::SocketAddr,
        default: Option<&ServerCertificate>,
    ) -> Option<Handshake>;
    /// Returns whether a client's certificate chain is valid. A successful handshake does not prove
    /// this, because `auth` may allow invalid chains.
    #[cfg(feature = "tls")]
    fn trusts_client(
        &self,
        name: &str,
        port: u16,
        auth: &Arc<dgate_model::tls::ClientAuth>,
        chain: &[rustls::pki_types::CertificateDer<'_>],
    ) -> bool;
    /// Returns whether clients of [`Tls::Domains`] must use TLS 1.3. HTTP/3 always does.
    #[cfg(feature = "tls")]
    fn requires_tls13(&self) -> bool {
        false
    }
    /// Returns a future to await before [`Self::handshake`] if the name's certificate may be issued
    /// shortly.
    #[cfg(feature = "tls")]
    fn wait_for_certificate(&self, _name: &str) -> Option<dgate_core::BoxFuture<()>> {
        None
    }
    /// Returns the TLS configuration for an ACME TLS-ALPN challenge, given the server name and the
    /// client's first ALPN protocol.
    #[cfg(feature = "tls")]
    fn challenge(
        &self,
        _name: &str,
        _protocol: &[u8],
    ) -> Option<std::sync::Arc<rustls::ServerConfig>> {
        None
    }
}

/// An address and its protocol.
#[derive(Clone)]
pub struct Listen {
    pub address: Address,
    #[cfg(feature = "tls")]
    pub tls: Option<Tls>,
    /// Whether the listener serves only TCP streams, and no HTTP.
    pub is_for_streams: bool,
}

impl Listen {
    /// Parses the address of a plain HTTP listener.
    pub fn parse(text: &str) -> Result<Self, StartError> {
        let address = ListenAddr::with_sockets(text).map_err(|e| StartError::Io {
            what: format!("listen on {text}"),
            source: std::io::Error::new(std::io::ErrorKind::InvalidInput, e.to_string()),
        })?;
        Ok(Self {
            address: Address::from_config(address, Path::new(""), None),
            #[cfg(feature = "tls")]
            tls: None,
            is_for_streams: false,
        })
    }

    fn has_tls(&self) -> bool {
        #[cfg(feature = "tls")]
        return self.tls.is_some();
        #[cfg(not(feature = "tls"))]
        false
    }

    fn has_http3(&self) -> bool {
        #[cfg(feature = "tls")]
        return matches!(self.tls, Some(Tls::Domains { http3: true, .. }));
        #[cfg(not(feature = "tls"))]
        false
    }

    /// Binds one listener per worker, or shares an inherited one.
    fn bind(
        &self,
        only_v6: bool,
        workers: usize,
        inherited: &mut InheritedListeners,
        files: &mut Vec<SocketFile>,
    ) -> io::Result<Vec<Listener>> {
        if let Some(listener) = inherited.take(&self.address) {
            return listener?.share(workers);
        }
        let listeners = Listener::bind_each(&self.address, only_v6, workers)?;
        if let Some(path) = self.address.path() {
            files.push(SocketFile::new(path));
        }
        Ok(listeners)
    }

    /// Binds the UDP port that matches the TCP port. If an ephemeral port is already in use for
    /// UDP, the TCP listeners are rebound to another port.
    #[cfg(feature = "http3")]
    fn bind_udp(
        &self,
        listeners: &mut Vec<Listener>,
        only_v6: bool,
        inherited: &mut InheritedListeners,
    ) -> io::Result<http3::Port> {
        const MAX_REBINDS: usize = 16;
        if self.address.socket_addr().port() == 0 {
            for _ in 0..MAX_REBINDS {
                let address = listeners[0].address().socket_addr();
                match http3::Port::claim(address, only_v6, inherited) {
                    Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
                    claimed => return claimed,
                }
                *listeners = Listener::bind_each(&self.address, only_v6, listeners.len())?;
            }
        }
        http3::Port::claim(listeners[0].address().socket_addr(), only_v6, inherited)
    }
}

impl Server {
    /// Binds the listeners and starts the workers. Clients wait in the accept queue until
    /// [`Self::release`] is called.
    pub fn open(
        host: &impl Host,
        listen: Vec<Listen>,
        workers: usize,
        inherited: &mut InheritedListeners,
    ) -> io::Result<Self> {
        let workers = worker_count(workers);
        let drain = Drain::new();
        let (max, per_ip) = host.max_connections();
        let limiter = Arc::new(ConnectionLimiter::paused(max, per_ip));
        limiter.set_descriptor_limit(descriptors::for_clients(workers));
        let monitored_workers = Arc::new(Workers::default());
        let mut addresses = Vec::new();
        let mut files = Vec::new();
        #[cfg(feature = "tls")]
        let mut default = None;
        #[cfg(feature = "http3")]
        let mut ports = Vec::new();
        let mut sockets: Vec<Vec<_>> = (0..workers).map(|_| Vec::new()).collect();
        let configured: Vec<_> = listen
            .iter()
            .map(|entry| entry.address.socket_addr())
            .collect();
        let for_http = listen.iter().filter(|entry| !entry.is_for_streams);
        let uses_tls = for_http.clone().map(Listen::has_tls).collect();
        let http3 = for_http.map(Listen::has_http3).collect();
        let mut stream_addresses = Vec::new();
        for entry in listen {
            let only_v6 = shares_port_with_v4(entry.address.socket_addr(), &configured);
            let with_address =
                |error: io::Error| acceptor::bind_error::with_address(&error, &entry.address);
            #[cfg_attr(not(feature = "http3"), allow(unused_mut))]
            let mut bound = entry
                .bind(only_v6, workers, inherited, &mut files)
                .map_err(with_address)?;
            #[cfg(feature = "http3")]
            if let Some(Tls::Domains {
                default,
                http3: true,
                reset_secret,
            }) = &entry.tls
            {
                let port = entry.bind_udp(&mut bound, only_v6, inherited);
                ports.push(http3::Binding {
                    port: port.map_err(with_address)?,
                    default: default.clone(),
                    reset_secret: *reset_secret,
                });
            }
            if entry.is_for_streams {
                stream_addresses.push(bound[0].address().clone());
            } else {
                addresses.push(bound[0].address().clone());
            }
            #[cfg(feature = "tls")]
            if let Some(Tls::Domains { default: tls, .. }) = &entry.tls
                && default.is_none()
            {
                default = Some(tls.clone());
            }
            for (worker_sockets, listener) in sockets.iter_mut().zip(bound) {
                worker_sockets.push((listener, entry.clone()));
            }
        }
        let watchdog = Watchdog::start(monitored_workers.clone())?;
        scrape::register_server(&limiter, &monitored_workers);
        let mut threads = Vec::new();
        #[cfg(feature = "http3")]
        let mut http3_workers = http3::Http3Worker::distribute(ports, workers).into_iter();
        let (balancer, inboxes) = Balancer::new(workers, configured.len());
        for (index, (sockets, inbox)) in sockets.into_iter().zip(inboxes).enumerate() {
            let worker = Worker {
                index,
                host: host.clone(),
                drain: drain.clone(),
                limiter: limiter.clone(),
                balancer: balancer.clone(),
                inbox,
                monitored_workers: monitored_workers.clone(),
                #[cfg(feature = "http3")]
                http3: http3_workers.next(),
            };
            let thread = std::thread::Builder::new().name(format!("dgate-worker-{index}"));
            let run = GatewayContext::current().bind(move || worker.run(sockets));
            threads.push(thread.spawn(run)?);
        }
        Ok(Self {
            conditions: ServerConditions {
                limiter: Arc::downgrade(&limiter),
                workers: Arc::downgrade(&monitored_workers),
            },
            drain,
            limiter,
            addresses: addresses.iter().map(Address::socket_addr).collect(),
            bound: addresses,
            stream_addresses,
            uses_tls,
            http3,
            files,
            workers: threads,
            _watchdog: watchdog,
            #[cfg(feature = "tls")]
            default,
        })
    }

    /// Starts accepting connections.
    pub fn release(&self) {
        self.limiter.release();
    }

    /// Returns the bound addresses in the order they were given. A Unix socket is reported as
    /// `127.0.0.1:0`.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Like [`Self::addresses`], with the paths of unix sockets.
    pub fn bound(&self) -> &[Address] {
        &self.bound
    }

    /// Returns each address in [`Self::bound`], and whether it uses TLS.
    pub fn listeners(&self) -> impl Iterator<Item = (&Address, bool)> {
        self.bound.iter().zip(self.uses_tls.iter().copied())
    }

    /// Returns the bound addresses of the TCP stream listeners.
    pub fn stream_listeners(&self) -> impl Iterator<Item = &Address> {
        self.stream_addresses.iter()
    }

    /// Returns the addresses in [`Self::bound`] that serve HTTP/3.
    pub fn with_http3(&self) -> impl Iterator<Item = &Address> {
        let all = self.bound.iter().zip(&self.http3);
        all.filter_map(|(address, http3)| http3.then_some(address))
    }

    /// Returns the source of this server's conditions.
    pub fn conditions(&self) -> ServerConditions {
        self.conditions.clone()
    }

    /// Number of open connections.
    pub fn connections(&self) -> usize {
        self.limiter.open_connections()
    }

    /// Applies new connection limits after a reload. Open connections keep their limits.
    pub fn reload(&self, host: &impl Host) {
        let (max, per_ip) = host.max_connections();
        self.limiter.set(max, per_ip);
        let share = descriptors::for_clients(self.workers.len());
        self.limiter.set_descriptor_limit(share);
    }

    /// Replaces the default certificate for new TLS handshakes. Pass `None` to serve only
    /// per-domain certificates.
    #[cfg(feature = "tls")]
    pub fn set_default_certificate(&self, keys: Option<TlsKeys>) {
        if let Some(default) = &self.default {
            default.set(keys);
        }
    }

    /// Shuts down gracefully: stops accepting connections, waits up to `limit` for in-flight
    /// requests, and then closes the remaining connections.
    pub async fn shutdown(mut self, limit: Duration) {
        self.files.clear();
        self.drain.start();
        if !drains_within(&self.drain, limit).await {
            tracing::warn!(
                target: LOG_TARGET,
                connections = self.drain.open(),
                ?limit,
                "closing unfinished connections"
            );
            self.drain.force();
        }
        let workers = std::mem::take(&mut self.workers);
        let join_all = move || {
            for worker in workers {
                let _ = worker.join();
            }
        };
        let _ = dgate_model::blocking::spawn_blocking(join_all).await;
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.files.clear();
        self.drain.force();
    }
}

/// Waits until all connections have ended. Returns `false` if that takes longer than `limit`.
async fn drains_within(drain: &Drain, limit: Duration) -> bool {
    tokio::time::timeout(limit, drain.wait_idle()).await.is_ok()
}

/// Returns whether an IPv4 listener uses the same port, in which case `[::]` must not be
/// dual-stack.
fn shares_port_with_v4(address: SocketAddr, all: &[SocketAddr]) -> bool {
    address.is_ipv6()
        && address.port() != 0
        && all
            .iter()
            .any(|other| other.is_ipv4() && other.port() == address.port())
}

/// The number of workers. 0 means one per core.
pub fn worker_count(workers: usize) -> usize {
    match workers {
        0 => std::thread::available_parallelism().map_or(1, Into::into),
        n => n,
    }
}

/// How long connections may take to end after a forced shutdown.
const FORCED_SHUTDOWN_GRACE: Duration = Duration::from_millis(250);

/// The state that is moved into a worker thread at startup.
struct Worker<H> {
    index: usize,
    host: H,
    drain: Drain,
    limiter: Arc<ConnectionLimiter>,
    balancer: Arc<Balancer>,
    inbox: ConnectionInbox,
    monitored_workers: Arc<Workers>,
    #[cfg(feature = "http3")]
    http3: Option<http3::Http3Worker>,
}

impl<H: Host> Worker<H> {
    fn run(self, sockets: Vec<(Listener, Listen)>) {
        upstream::enter_worker(self.index);
        let drain = self.drain.clone();
        dgate_core::layer::trace::shutdown::enter_worker(move || drain.level() == Level::Forced);
        dgate_model::worker::pacing::enable();
        self.host.enter_worker();
        let mut builder = tokio::runtime::Builder::new_current_thread();
        GatewayContext::current().attach_to(&mut builder);
        let runtime = match builder.enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => {
                tracing::error!(target: LOG_TARGET, %error, worker = self.index, "cannot start a worker");
                return;
            }
        };
        let _watched = self.monitored_workers.watch(self.index, runtime.metrics());
        runtime.block_on(async {
            write_batching::start();
            dgate_core::internal::pipeline::reuse_timers();
            #[cfg(feature = "http3")]
            if let Some(share) = self.http3 {
                share.start(&self.host, &self.drain, &self.limiter);
            }
            let mut frontends = Vec::new();
            for (listener_index, (listener, listen)) in sockets.into_iter().enumerate() {
                let is_for_streams = listen.is_for_streams;
                let frontend = Arc::new(Frontend {
                    listen,
                    host: self.host.clone(),
                    handler: self.host.handler(self.drain.clone()),
                });
                frontends.push(frontend.clone());
                let balancer = self.balancer.clone();
                let worker_index = self.index;
                let on_connection = move |accepted: Accepted| {
                    if let Some(accepted) =
                        balancer.dispatch(listener_index, worker_index, accepted)
                    {
                        frontend.serve(accepted);
                    }
                };
                tokio::spawn(proxy_protocol::accept(
                    listener,
                    self.drain.clone(),
                    self.limiter.clone(),
                    self.host.clone(),
                    is_for_streams,
                    on_connection,
                ));
            }
            tokio::spawn(self.inbox.receive(move |listener_index, accepted| {
                frontends[listener_index].serve(accepted);
            }));
            self.drain.draining().await;
            // A blocked tunnel or a handshake could outlast a forced shutdown, so it is dropped
            // with the runtime after a grace period. This polling happens only during shutdown.
            while !drains_within(&self.drain, FORCED_SHUTDOWN_GRACE).await {
                if self.drain.level() == Level::Forced
                    && !drains_within(&self.drain, FORCED_SHUTDOWN_GRACE).await
                {
                    return;
                }
            }
        });
    }
}

/// Serves the connections of one listener on one worker.
struct Frontend<H: Host> {
    listen: Listen,
    host: H,
    handler: H::Handler,
}

impl<H: Host> Frontend<H> {
    /// Spawns the connection's task.
    fn serve(&self, accepted: Accepted) {
        if self.listen.is_for_streams {
            return tcp::accept(accepted, &self.host);
        }
        let limits = self.host.limits();
        let handler = self.handler.clone();
        #[cfg(feature = "tls")]
        if let Some(tls) = &self.listen.tls {
            return tcp::named::accept_tls(tls, accepted, limits, self.host.clone(), handler);
        }
        let info = ConnInfo::from_addresses(
            &accepted.peer,
            &accepted.local,
            accepted.listener_port,
            None,
            accepted.balancer_tls,
            accepted.permit,
        );
        let stream = BatchedStream::new(accepted.stream);
        tokio::spawn(conn::serve(stream, info, limits, handler, accepted.guard));
    }
}
