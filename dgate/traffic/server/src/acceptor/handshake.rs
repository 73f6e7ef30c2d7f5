//! TLS handshakes. Each runs in its connection's task with a timeout, so a slow client does not
//! delay others.

use super::listener::Address;
#[cfg(feature = "tls")]
use crate::report::Reason;
use dgate_core::BoxError;
use futures_util::FutureExt;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

/// The TLS configuration of a listener.
#[cfg(feature = "tls")]
pub type TlsConfig = std::sync::Arc<rustls::ServerConfig>;
/// An uninhabited placeholder, used when the `tls` feature is disabled.
#[cfg(not(feature = "tls"))]
pub type TlsConfig = std::convert::Infallible;

/// A connection with or without TLS.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// Performs the TLS handshake if `tls` is set. Returns `None` if the handshake fails.
#[cfg_attr(not(feature = "tls"), allow(unused_variables))]
pub async fn secure(
    stream: TcpStream,
    peer: &Address,
    tls: Option<TlsConfig>,
    timeout: Duration,
) -> Option<Box<dyn Stream>> {
    #[cfg(feature = "tls")]
    if let Some(config) = tls {
        let deadline = Instant::now() + timeout;
        // A client that sends nothing, such as a TCP health check, has not begun a handshake.
        if !matches!(timeout_at(deadline, stream.peek(&mut [0])).await, Ok(Ok(1))) {
            return None;
        }
        let handshake = tokio_rustls::TlsAcceptor::from(config).accept(stream);
        return match handshake_until(deadline, handshake).await {
            Ok(stream) => Some(Box::new(stream)),
            Err(error) => {
                Reason::TlsHandshake.report_error(peer.socket_addr(), &error);
                None
            }
        };
    }
    Some(Box::new(stream))
}

/// Applies a deadline to a handshake. This is not an `async fn`, which would store the large future
/// twice.
#[cfg_attr(not(feature = "tls"), allow(dead_code))]
pub(crate) fn handshake_until<T, E: Into<BoxError>>(
    deadline: Instant,
    handshake: impl Future<Output = Result<T, E>>,
) -> impl Future<Output = Result<T, BoxError>> {
    timeout_at(deadline, handshake).map(|result| match result {
        Ok(result) => result.map_err(Into::into),
        Err(_) => Err("the handshake took too long".into()),
    })
}
