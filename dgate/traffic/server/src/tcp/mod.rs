//! Dispatches a TCP connection to a stream (a TCP proxy route) by port. `named` adds routing by
//! server name.

#[cfg(feature = "tls")]
mod hello;
#[cfg(feature = "tls")]
pub(super) mod named;

use super::Host;
use super::acceptor::Accepted;
use super::drain::Guard;
use super::info::ConnInfo;
use super::report::{Details, Reason};
use std::sync::Arc;
use tokio::net::TcpStream;

/// A port on which TCP streams can receive connections.
#[derive(Clone, Copy, Debug)]
pub struct StreamPort {
    pub number: u16,
    /// Whether server names without a stream are served as HTTPS.
    pub has_https: bool,
}

/// Takes over a connection, and spawns the task for it.
pub type StreamHandler = Box<dyn FnOnce(Incoming) + Send>;

/// A connection for a stream. Nothing but a PROXY header has been read from it.
pub struct Incoming {
    pub socket: TcpStream,
    /// Counts towards the server's connection limits. Keep it while the socket is open.
    pub info: Arc<ConnInfo>,
    pub guard: Guard,
    /// Whether the peer is a load balancer whose PROXY header may still arrive.
    pub may_hide_client: bool,
    pub server_name: Option<Box<str>>,
    /// The certificates, on a TLS listener.
    #[cfg(feature = "tls")]
    pub tls: Option<super::Tls>,
}

impl From<Accepted> for Incoming {
    fn from(accepted: Accepted) -> Self {
        let peer = accepted.peer.socket_addr();
        let local = accepted.local.socket_addr();
        Self {
            socket: accepted.stream,
            info: Arc::new(ConnInfo::new(peer, local, None, Some(accepted.permit))),
            guard: accepted.guard,
            may_hide_client: accepted.may_hide_client,
            server_name: None,
            #[cfg(feature = "tls")]
            tls: None,
        }
    }
}

/// Dispatches a connection from a stream listener, or closes it if no stream matches.
pub(super) fn accept(accepted: Accepted, host: &impl Host) {
    let port = StreamPort {
        number: accepted.listener_port,
        has_https: false,
    };
    #[cfg(feature = "tls")]
    if host.has_named_streams(port) {
        tokio::spawn(named::serve(accepted, port, host.clone()));
        return;
    }
    dispatch(accepted, port, None, host);
}

fn dispatch(accepted: Accepted, port: StreamPort, server_name: Option<Box<str>>, host: &impl Host) {
    let Some(handler) = host.find_stream(port, server_name.as_deref()) else {
        return report_unmatched(&accepted, server_name.as_deref());
    };
    handler(Incoming {
        server_name,
        ..accepted.into()
    });
}

fn report_unmatched(accepted: &Accepted, server_name: Option<&str>) {
    Reason::NoStream.report(Details {
        client: Some(accepted.peer.socket_addr()),
        listen: Some(&accepted.local),
        server_name,
        ..Details::default()
    });
}
