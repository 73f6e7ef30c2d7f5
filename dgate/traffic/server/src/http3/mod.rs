//! The HTTP/3 server, built on quinn. A connection passes through these modules in order:
//!
//! 1. `socket` and `endpoint`: one UDP socket per address, read by one worker. `reset` provides the
//!    keys.
//! 2. `handshake` and `session`: connection limits and TLS, on the worker that owns the connection.
//! 3. `connection` and `request`: HTTP/3 itself, with `credit`, `body`, `frames` and `transport`.
//! 4. `fields`, with `qpack`: header and trailer validation.

mod body;
mod connection;
mod credit;
mod endpoint;
mod fields;
mod frames;
#[cfg(test)]
mod fuzz;
mod handshake;
mod qpack;
mod request;
mod reset;
mod session;
mod socket;
mod transport;

pub(super) use socket::Port;

use super::Host;
use super::acceptor::ConnectionLimiter;
use super::drain::Drain;
use super::tls::{DefaultCertificate, ResetSecret};
use endpoint::Endpoint;
use handshake::NewConnection;
use std::sync::Arc;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

/// A port with the settings of its listener.
pub(super) struct Binding {
    pub(super) port: Port,
    pub(super) default: DefaultCertificate,
    pub(super) reset_secret: Option<ResetSecret>,
}

/// One worker's HTTP/3 endpoints and its queue of new connections.
pub(super) struct Http3Worker {
    endpoints: Vec<Endpoint>,
    new_connections: UnboundedReceiver<NewConnection>,
}

impl Http3Worker {
    /// Distributes the ports across the workers. Returns an empty list if there are no ports.
    pub(super) fn distribute(ports: Vec<Binding>, workers: usize) -> Vec<Self> {
        if ports.is_empty() {
            return Vec::new();
        }
        let mut queues = Vec::new();
        let mut http3_workers = Vec::new();
        for _ in 0..workers {
            let (queue, new_connections) = unbounded_channel();
            queues.push(queue);
            http3_workers.push(Self {
                endpoints: Vec::new(),
                new_connections,
            });
        }
        for (binding, owner) in ports.into_iter().zip((0..workers).cycle()) {
            let mut workers = queues.clone();
            workers.rotate_left(owner);
            http3_workers[owner].endpoints.push(Endpoint {
                port: binding.port,
                default: binding.default,
                reset_secret: binding.reset_secret,
                workers,
            });
        }
        http3_workers
    }

    /// Spawns the tasks on the current worker's runtime.
    pub(super) fn start(self, host: &impl Host, drain: &Drain, limiter: &Arc<ConnectionLimiter>) {
        for endpoint in self.endpoints {
            tokio::spawn(endpoint.run(limiter.clone(), drain.hold()));
        }
        let host = host.clone();
        let drain = drain.clone();
        let mut new_connections = self.new_connections;
        let handler = host.handler(drain.clone());
        tokio::spawn(async move {
            while let Some(connection) = new_connections.recv().await {
                tokio::spawn(connection.serve(host.clone(), handler.clone(), drain.clone()));
            }
        });
    }
}
