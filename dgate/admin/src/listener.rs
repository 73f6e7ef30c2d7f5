//! The connections of the Admin API, with or without TLS (`admin.tls`). Their number and their idle time are limited,
//! because anybody can connect, and each connection uses a file descriptor that the proxy may need.

use super::rest;
use axum::Router;
use axum::extract::ConnectInfo;
use dgate_server::acceptor::{Accepted, Bounds, Listener, TlsConfig, secure};
use http::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use std::sync::Arc;
use std::time::Duration;
use time::OffsetDateTime;
use tower_service::Service;

const LOG_TARGET: &str = "dgate::admin::listener";

/// Timeout for the head of a request, also for the next one on the same connection. It is longer than the usual
/// interval of monitoring systems, so that they can reuse a connection.
const HEAD: Duration = Duration::from_secs(25);
/// Timeout for the TLS handshake.
const HANDSHAKE: Duration = Duration::from_secs(10);
/// Maximum size of a request head, and of the buffer of a connection.
const BUFFER: usize = 408 * 1024;
/// Maximum number of connections. Further ones wait in the kernel.
const MAX: usize = 1024;
/// One address gets this part of the connections, so that it cannot block the others.
const PART_PER_IP: usize = 4;

/// How long a client may leave a response unread.
#[cfg(target_os = "linux")]
const UNREAD: Duration = Duration::from_secs(60);

/// A certificate with its key, and when it expires.
pub(super) type Keys = (TlsConfig, Option<OffsetDateTime>);

/// The certificate for new connections. `None` without TLS.
#[derive(Default)]
pub(super) struct Certificate(parking_lot::Mutex<Option<Keys>>);

impl Certificate {
    pub(super) fn set(&self, tls: Option<Keys>) {
        #[cfg(feature = "tls")]
        let tls = tls.map(|(config, not_after)| {
            let mut config = (*config).clone();
            // The other settings are those of the proxy. rustls rejects a client that offers only other protocols.
            config.alpn_protocols = vec![b"http/1.1".to_vec(), b"http/1.0".to_vec()];
            (TlsConfig::new(config), not_after)
        });
        *self.0.lock() = tls;
    }

    fn config(&self) -> Option<TlsConfig> {
        self.0.lock().clone().map(|(config, _)| config)
    }

    #[cfg(feature = "tls")]
    pub(super) fn not_after(&self) -> Option<OffsetDateTime> {
        self.0.lock().as_ref()?.1
    }
}

/// Serves connections until the future is dropped. Open connections then finish their responses and close. `max` can
/// lower their number.
pub(super) async fn serve(
    listener: Listener,
    tls: Arc<Certificate>,
    max: Option<usize>,
    app: Router,
) {
    let max = max.map_or(MAX, |max| max.min(MAX));
    let bounds = Bounds::new(Some(max), u32::try_from(max / PART_PER_IP).ok());
    let each = move |accepted| connection(accepted, tls.config(), app.clone());
    listener.serve(bounds, each).await;
}

async fn connection(accepted: Accepted, tls: Option<TlsConfig>, app: Router) {
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(&accepted.stream).set_tcp_user_timeout(Some(UNREAD));
    let Some(stream) = secure(accepted.stream, &accepted.peer, tls, HANDSHAKE).await else {
        return;
    };
    let peer = accepted.peer.socket_addr();
    let service = service_fn(move |mut req: Request<Incoming>| {
        req.extensions_mut().insert(ConnectInfo(peer));
        let (req, rest) = rest::keep(req);
        let response = app.clone().call(req);
        async {
            let response = response.await;
            rest.read().await;
            response
        }
    });
    // The limit of 100 headers is hyper's own. Any other number costs an allocation per request.
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD)
        .max_header_size(BUFFER)
        .max_buf_size(BUFFER)
        // The end of a client's stream frees its place among the readers of the log at once.
        .half_close(false)
        // A proxy in front might understand such a request in another way.
        .ignore_invalid_headers(false)
        .allow_multiple_spaces_in_request_line_delimiters(false)
        .serve_connection(TokioIo::new(stream), service);
    let mut served = std::pin::pin!(served);
    let result = tokio::select! {
        result = served.as_mut() => result,
        // The clients of kept connections then connect to the next process.
        () = accepted.guard.draining() => {
            served.as_mut().graceful_shutdown();
            served.await
        }
    };
    if let Err(error) = result {
        tracing::trace!(target: LOG_TARGET, %peer, %error, "a connection to the Admin API failed");
    }
}
