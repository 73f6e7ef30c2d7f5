//! Routes connections to TCP streams by TLS server name (SNI).

use super::hello::{self, ClientHelloFields};
use super::{Incoming, StreamPort, dispatch, report_unmatched};
use crate::Host;
use crate::acceptor::{Accepted, handshake_until};
use crate::conn::first_byte;
use crate::info::ConnLimits;
use crate::peek::is_silent;
use crate::report::Reason;
use crate::tls::{self, HANDSHAKE_TIMEOUT, Tls};
use tokio::time::{Instant, timeout_at};

/// The result of inspecting a connection's first bytes.
enum FirstBytes {
    Tls(ClientHelloFields),
    Other,
    /// The client sent nothing within the handshake timeout.
    Silent,
    /// The connection must be closed.
    Failed,
}

/// Serves a connection on a TLS listener, falling back to HTTPS if no stream matches its server
/// name.
pub(crate) fn accept_tls<H: Host>(
    tls: &Tls,
    accepted: Accepted,
    limits: ConnLimits,
    host: H,
    handler: H::Handler,
) {
    let port = StreamPort {
        number: accepted.listener_port,
        has_https: true,
    };
    if !host.has_named_streams(port) {
        return tls::accept(tls, accepted, limits, host, handler);
    }
    let tls = tls.clone();
    tokio::spawn(async move {
        match read_start(&accepted).await {
            FirstBytes::Silent | FirstBytes::Failed => return,
            FirstBytes::Tls(hello) if !is_acme_challenge(&host, &hello) => {
                let name = hello.server_name.as_deref();
                if let Some(stream) = name.and_then(|name| host.find_stream(port, Some(name))) {
                    return stream(Incoming {
                        server_name: hello.server_name,
                        tls: Some(tls),
                        ..accepted.into()
                    });
                }
            }
            FirstBytes::Tls(_) | FirstBytes::Other => {}
        }
        tls::accept(&tls, accepted, limits, host, handler);
    });
}

/// Serves a connection on a stream listener, falling back to the stream without `hosts`.
pub(super) async fn serve(accepted: Accepted, port: StreamPort, host: impl Host) {
    let has_default_stream = host.find_stream(port, None).is_some();
    let start = if !has_default_stream {
        read_start(&accepted).await
    } else if is_silent(&accepted.stream).await {
        FirstBytes::Other
    } else {
        read_hello(&accepted, Instant::now() + HANDSHAKE_TIMEOUT).await
    };
    let server_name = match start {
        FirstBytes::Tls(hello) => hello.server_name.or_else(|| host.default_server_name(port)),
        FirstBytes::Other => None,
        FirstBytes::Silent => return report_unmatched(&accepted, None),
        FirstBytes::Failed => return,
    };
    dispatch(accepted, port, server_name, &host);
}

async fn read_start(accepted: &Accepted) -> FirstBytes {
    let peer = accepted.peer.socket_addr();
    let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
    let first = first_byte(&accepted.stream, &accepted.guard, &accepted.permit, peer);
    match timeout_at(deadline, first).await {
        Ok(Some(_)) => read_hello(accepted, deadline).await,
        Ok(None) => FirstBytes::Failed,
        Err(_) => FirstBytes::Silent,
    }
}

async fn read_hello(accepted: &Accepted, deadline: Instant) -> FirstBytes {
    match handshake_until(deadline, hello::peek(&accepted.stream)).await {
        Ok(Some(hello)) => FirstBytes::Tls(hello),
        Ok(None) => FirstBytes::Other,
        Err(error) => {
            Reason::TlsHandshake.report_error(accepted.peer.socket_addr(), &error);
            FirstBytes::Failed
        }
    }
}

/// Returns whether this is an ACME TLS-ALPN challenge for a certificate that this gateway has
/// ordered.
fn is_acme_challenge(host: &impl Host, hello: &ClientHelloFields) -> bool {
    match (&hello.server_name, &hello.protocol) {
        (Some(name), Some(protocol)) => host.challenge(name, protocol).is_some(),
        _ => false,
    }
}
