//! The public type that runs a gateway's listeners and worker threads.

use crate::gateway::DGate;
use crate::start::shutdown::drain_server;
use dgate_model::StartError;
use dgate_server::{InheritedListeners, Listen};
use std::net::SocketAddr;
use std::time::Duration;

/// A running server for a gateway. Dropping it stops the workers immediately, so use
/// [`Server::shutdown`] for a graceful shutdown.
///
/// It serves only plain HTTP. Prefer `Builder::start`, which includes TLS and the Admin API.
pub struct Server {
    workers: dgate_server::Server,
    /// Saves its counts when it is dropped, so it must outlive the requests.
    gateway: DGate,
}

impl Server {
    /// Binds addresses for plain HTTP and starts the workers. 0 workers means one per core. Port 0
    /// selects a free port.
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
        let server = gateway
            .0
            .gateway
            .listen(listen, workers, &mut InheritedListeners::none())?;
        Ok(Self {
            workers: server,
            gateway: gateway.clone(),
        })
    }

    /// Returns the bound addresses in the order they were given. A Unix socket is reported as
    /// `127.0.0.1:0`.
    pub fn addresses(&self) -> &[SocketAddr] {
        self.workers.addresses()
    }

    /// Number of open connections.
    pub fn connections(&self) -> usize {
        self.workers.connections()
    }

    /// Shuts down gracefully: stops accepting connections, waits up to `limit` for in-flight
    /// requests and their `waitUntil` work, and then closes the remaining connections.
    pub async fn shutdown(self, limit: Duration) {
        drain_server(self.workers, limit).await;
        drop(self.gateway);
    }
}
