//! The options, results and errors of `Dialer`, which opens raw connections such as module sockets.

use crate::upstream::config::{TimeoutsConfig, TlsConfig};
use std::io;
use tokio::io::{AsyncRead, AsyncWrite};

/// Why a connection could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// All of the host's IP addresses are forbidden for this target.
    #[error("{0}")]
    Forbidden(String),
    /// The host name could not be resolved.
    #[error("{0}")]
    Unresolved(String),
    /// Connecting or the TLS handshake timed out.
    #[error("no connection within {:?}", TimeoutsConfig::CONNECT)]
    Timeout,
    /// A TLS setting is invalid.
    #[error("{0}")]
    InvalidTls(String),
    /// The server's certificate failed verification.
    #[error("{}", .0.message)]
    Certificate(CertificateFault),
    /// Connecting or the TLS handshake failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Why a server certificate failed verification.
#[derive(Clone, Debug)]
pub struct CertificateFault {
    /// The equivalent OpenSSL error code, such as `CERT_HAS_EXPIRED`.
    pub code: &'static str,
    /// A description of the problem and how to fix it.
    pub message: String,
}

/// A connection with or without TLS.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// An established TLS connection and its handshake results.
pub struct TlsConnection {
    /// The connection.
    pub stream: Box<dyn Duplex>,
    /// The server's DER-encoded certificate chain, leaf first.
    pub chain: Vec<Vec<u8>>,
    /// The verification error that `skip_verify` suppressed, if any.
    pub fault: Option<CertificateFault>,
    /// Whether TLS 1.3 rather than 1.2 was negotiated.
    pub is_tls13: bool,
    /// The negotiated ALPN protocol.
    pub protocol: Option<Vec<u8>>,
}

/// The TLS options for one connection.
pub struct SocketTls {
    /// The certificates and minimum TLS version. `server_name` is required.
    pub config: TlsConfig,
    /// Whether the certificate must match `server_name`. Disabling this does not disable chain
    /// verification.
    pub checks_name: bool,
    /// The application protocols to offer (ALPN).
    pub protocols: Vec<Vec<u8>>,
}
