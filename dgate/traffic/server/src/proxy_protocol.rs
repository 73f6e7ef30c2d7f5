//! Accepts the PROXY protocol. A load balancer listed in `proxy.proxy_protocol` may start a
//! connection with a header that identifies the client. The header's addresses then replace the
//! connection's addresses.
//!
//! Only the header is consumed, so TLS and HTTP can read directly from the socket.

use super::Host;
use super::acceptor::{Accepted, Address, ConnectionLimiter, Listener};
use super::conn::first_byte;
use super::drain::Drain;
use super::info::ConnLimits;
use super::peek::{has_more_than, is_silent};
use super::report::{Details, Reason};
use dgate_core::BoxError;
use dgate_core::internal::proxy_protocol::{Addresses, MAX_HEADER, Parsed, parse};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The size of the first peek, which is enough for typical headers.
const FIRST_PEEK_BYTES: usize = 256;
const TRUNCATED: &str = "the connection ended within the header";

/// Accepts connections until shutdown and passes them to `serve`, first reading the PROXY header if
/// the peer is a load balancer.
pub(super) async fn accept(
    listener: Listener,
    drain: Drain,
    limiter: Arc<ConnectionLimiter>,
    host: impl Host,
    is_for_streams: bool,
    serve: impl Fn(Accepted) + Send + Sync + 'static,
) {
    let serve = Arc::new(serve);
    let listen = Arc::new(listener.address().clone());
    let on_connection = |accepted: Accepted| {
        if !accepted.is_load_balancer {
            return serve(accepted);
        }
        let serve = serve.clone();
        let listen = listen.clone();
        let limits = host.limits();
        tokio::spawn(async move {
            // The header is optional, and a TCP stream's client may wait for the server to send
            // first.
            if is_for_streams && is_silent(&accepted.stream).await {
                let mut accepted = accepted;
                accepted.may_hide_client = true;
                if accepted.permit.count(accepted.peer.socket_addr(), &listen) {
                    serve(accepted);
                }
            } else if let Some(accepted) = identify_client(accepted, &listen, limits).await {
                serve(accepted);
            }
        });
    };
    let is_load_balancer = |ip| host.is_load_balancer(ip);
    listener
        .accept(drain, limiter, is_load_balancer, on_connection)
        .await;
}

/// Applies the PROXY header's addresses and the per-IP limit. Returns `None` if the connection
/// should be closed.
async fn identify_client(
    mut accepted: Accepted,
    listen: &Address,
    limits: ConnLimits,
) -> Option<Accepted> {
    let peer = accepted.peer.socket_addr();
    let idle_timeout = limits.idle_timeout.unwrap_or(Duration::MAX);
    let header_timeout = limits.header_timeout.unwrap_or(Duration::MAX);
    // AWS delays the header until the client sends data, so `idle_timeout` applies to the first
    // byte.
    let first = first_byte(&accepted.stream, &accepted.guard, &accepted.permit, peer);
    timeout(idle_timeout, first).await.ok()??;
    let timed_out = |_| Err("the header did not end within `header_timeout`".into());
    let header = timeout(header_timeout, take_header(&mut accepted.stream)).await;
    match header.unwrap_or_else(timed_out) {
        Ok(Some(addresses)) => {
            accepted.peer = Address::Tcp(addresses.source);
            accepted.local = Address::Tcp(addresses.destination);
            accepted.balancer_tls = addresses.tls;
        }
        Ok(None) => {}
        // Health checks often end with a reset.
        Err(error) if error.is::<io::Error>() => return None,
        Err(error) => {
            Reason::ProxyHeader.report(Details {
                client: Some(peer),
                listen: Some(listen),
                error: Some(&error),
                ..Details::default()
            });
            return None;
        }
    }
    let client = accepted.peer.socket_addr();
    if !accepted.permit.count(client, listen) {
        return None;
    }
    Some(accepted)
}

/// Consumes the PROXY header, if present, and returns any addresses that it contains.
async fn take_header(stream: &mut TcpStream) -> Result<Option<Addresses>, BoxError> {
    let mut bytes = vec![0; FIRST_PEEK_BYTES];
    let mut taken = 0;
    loop {
        let available = taken + stream.peek(&mut bytes[taken..]).await?;
        match parse(&bytes[..available])? {
            Parsed::Absent => return Ok(None),
            Parsed::Header(addresses, length) => {
                stream.read_exact(&mut bytes[taken..length]).await?;
                return Ok(addresses);
            }
            // These bytes may belong to a request, so they stay in the socket.
            Parsed::Undecided if has_more_than(stream, available).await? => {}
            Parsed::Undecided => return Ok(None),
            Parsed::Partial if available == taken => return Err(TRUNCATED.into()),
            Parsed::Partial => {
                taken += stream.read_exact(&mut bytes[taken..available]).await?;
                bytes.resize(MAX_HEADER, 0);
            }
        }
    }
}

/// Detects and logs an unexpected PROXY header where a TLS handshake should start.
#[cfg(feature = "tls")]
pub(super) fn precedes_tls(stream: &TcpStream, first: u8, peer: &Address) -> bool {
    use dgate_core::internal::proxy_protocol::{V1, V2};
    use futures_util::FutureExt;

    let mut start = [0; V2.len()];
    let found = (first == V1[0] || first == V2[0])
        && stream.peek(&mut start).now_or_never().is_some()
        && (start.starts_with(V1) || start == V2);
    if found {
        Reason::ProxyUnlisted.report_for(peer.socket_addr());
    }
    found
}
