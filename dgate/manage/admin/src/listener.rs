//! Accepts and serves Admin API connections, optionally over TLS (`admin.tls`). The connection
//! count and idle time are limited, because anyone can connect, and each connection uses a file
//! descriptor that the proxy may need.

use super::unread_body;
use axum::Router;
use axum::extract::ConnectInfo;
use dgate_core::layer::trace::policy::client_field;
use dgate_server::acceptor::{Accepted, ConnectionLimiter, Listener, TlsConfig, secure};
use http::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use std::sync::Arc;
use std::time::Duration;
use tower_service::Service;

const LOG_TARGET: &str = "dgate::admin::listener";

/// Timeout for reading a request head, which is also the keep-alive timeout. It exceeds typical
/// scrape intervals, so that monitoring systems can reuse connections.
const HEAD_TIMEOUT: Duration = Duration::from_secs(25);
/// Timeout for the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of a request head and of a connection's buffer.
const MAX_BUFFER_BYTES: usize = 408 * 1024;
/// Maximum number of connections. Additional connections wait in the listen backlog.
const MAX_CONNECTIONS: usize = 1024;
/// Limits each IP address to a fraction of the connections, so that one client cannot starve the
/// others.
const PER_IP_DIVISOR: usize = 4;

/// How long a client may leave a response unread.
#[cfg(target_os = "linux")]
const SEND_TIMEOUT: Duration = Duration::from_secs(60);

/// A certificate with its key, and when it expires.
#[derive(Clone)]
#[cfg_attr(not(feature = "tls"), allow(dead_code))]
pub(super) struct TlsIdentity {
    pub(super) config: TlsConfig,
    #[cfg(feature = "tls")]
    pub(super) info: Option<dgate_model::tls::CertificateInfo>,
    /// Why clients reject the certificate, apart from its dates.
    pub(super) problem: Option<String>,
}

/// The certificate for new connections. `None` without TLS.
#[derive(Default)]
pub(super) struct Certificate(parking_lot::Mutex<Option<TlsIdentity>>);

impl Certificate {
    pub(super) fn set(&self, tls: Option<TlsIdentity>) {
        #[cfg(feature = "tls")]
        let tls = tls.map(|identity| {
            let mut config = (*identity.config).clone();
            // The TLS settings come from the proxy, but this listener supports only HTTP/1. rustls
            // rejects clients that offer only other protocols.
            config.alpn_protocols = vec![b"http/1.1".to_vec(), b"http/1.0".to_vec()];
            TlsIdentity {
                config: TlsConfig::new(config),
                ..identity
            }
        });
        *self.0.lock() = tls;
    }

    fn config(&self) -> Option<TlsConfig> {
        self.0.lock().clone().map(|keys| keys.config)
    }

    #[cfg(feature = "tls")]
    pub(super) fn info(&self) -> Option<dgate_model::tls::CertificateInfo> {
        self.0.lock().as_ref()?.info.clone()
    }

    #[cfg(feature = "tls")]
    pub(super) fn problem(&self) -> Option<String> {
        self.0.lock().as_ref()?.problem.clone()
    }
}

/// Serves connections until the future is dropped. Open connections then finish their responses and
/// close. `max` can lower the connection limit.
pub(super) async fn serve(
    listener: Listener,
    tls: Arc<Certificate>,
    max: Option<usize>,
    app: Router,
) {
    let max = max.map_or(MAX_CONNECTIONS, |max| max.min(MAX_CONNECTIONS));
    let bounds = ConnectionLimiter::new(Some(max), u32::try_from(max / PER_IP_DIVISOR).ok());
    let on_connection = move |accepted| serve_connection(accepted, tls.config(), app.clone());
    listener.serve(bounds, on_connection).await;
}

async fn serve_connection(accepted: Accepted, tls: Option<TlsConfig>, app: Router) {
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(&accepted.stream).set_tcp_user_timeout(Some(SEND_TIMEOUT));
    let Some(stream) = secure(accepted.stream, &accepted.peer, tls, HANDSHAKE_TIMEOUT).await else {
        return;
    };
    let peer = accepted.peer.socket_addr();
    let service = service_fn(move |mut req: Request<Incoming>| {
        req.extensions_mut().insert(ConnectInfo(peer));
        let (req, unread_body) = unread_body::share(req);
        let response = app.clone().call(req);
        async {
            let response = response.await;
            unread_body.discard().await;
            response
        }
    });
    // Keep hyper's default limit of 100 headers, because any other value costs an allocation per
    // request.
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_header_size(MAX_BUFFER_BYTES)
        .max_buf_size(MAX_BUFFER_BYTES)
        // Close on EOF, so that a disconnected log follower releases its slot immediately.
        .half_close(false)
        // Parse strictly, because a proxy in front might interpret a malformed request differently.
        .ignore_invalid_headers(false)
        .allow_multiple_spaces_in_request_line_delimiters(false)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = std::pin::pin!(connection);
    let result = tokio::select! {
        result = connection.as_mut() => result,
        // Close keep-alive connections, so that their clients reconnect to the new process.
        () = accepted.guard.draining() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = result {
        tracing::trace!(target: LOG_TARGET, peer = client_field(peer), %error, "a connection to the Admin API failed");
    }
}
