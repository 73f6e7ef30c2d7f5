//! Loads server certificates and builds their rustls configurations. Every handshake configuration
//! is created here, so all use the same settings.

use super::ClientAuth;
use super::metadata::CertificateInfo;
use dgate_core::pem;
use rustls::ServerConfig;
use rustls::client::verify_server_name;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{Ticketer, default_provider};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::sync::{Arc, LazyLock};

/// The cryptography provider that all domains share.
pub static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| Arc::new(default_provider()));

/// The error returned when a certificate cannot be used. Messages never contain key material.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// The certificate is invalid.
    #[error("{0}")]
    Certificate(String),
    /// The key is invalid.
    #[error("{0}")]
    Key(String),
    /// The TLS library reported another error.
    #[error(transparent)]
    Library(#[from] rustls::Error),
}

/// A server certificate, with a TLS configuration that does not request client certificates.
#[derive(Clone, Debug)]
pub struct ServerCertificate {
    pub cert: Arc<CertifiedKey>,
    pub config: Arc<ServerConfig>,
    pub facts: Option<Arc<CertificateInfo>>,
}

impl ServerCertificate {
    /// Reads a certificate chain and its private key in PEM format.
    ///
    /// # Errors
    /// Fails if the certificate or key is invalid, or they do not match.
    pub fn from_pem(cert: &[u8], key: &[u8]) -> Result<Self, TlsError> {
        let chain = pem::certificates(cert).map_err(|e| TlsError::Certificate(e.to_string()))?;
        let key = pem::private_key(key).map_err(|e| TlsError::Key(e.to_string()))?;
        Self::from_der(chain, key)
    }
}

impl ServerCertificate {
    pub fn from_der(
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
    ) -> Result<Self, TlsError> {
        if let Some(leaf) = chain.first() {
            ParsedCertificate::try_from(leaf).map_err(|e| {
                TlsError::Certificate(format!("the first certificate is not valid: {e}"))
            })?;
        }
        let facts = CertificateInfo::from_chain(&chain).map(Arc::new);
        let cert = CertifiedKey::from_der(chain, key, &PROVIDER).map_err(|error| {
            TlsError::Key(match error {
                rustls::Error::InconsistentKeys(_) => {
                    "is not the key of the first certificate".to_owned()
                }
                other => other.to_string(),
            })
        })?;
        let cert = Arc::new(cert);
        let config = server_config(None, Some(cert.clone()))?;
        Ok(Self {
            cert,
            config,
            facts,
        })
    }

    /// Returns whether the certificate is within its validity period.
    pub fn is_current(&self) -> bool {
        self.facts
            .as_deref()
            .is_none_or(CertificateInfo::is_current)
    }

    /// Returns whether the certificate is valid for a hostname. `*` matches one label (RFC 9525
    /// §6.3).
    pub fn is_for(&self, name: &str) -> bool {
        let leaf = self.cert.cert.first().map(ParsedCertificate::try_from);
        let Some(Ok(leaf)) = leaf else {
            return false;
        };
        let Ok(name) = ServerName::try_from(name) else {
            return false;
        };
        verify_server_name(&leaf, &name).is_ok()
    }
}

/// The TLS settings selected for a ClientHello.
#[derive(Debug)]
pub struct Handshake {
    /// The configuration for the handshake.
    pub config: Arc<ServerConfig>,
    /// The mutual TLS settings, if the handshake requests a client certificate.
    pub client_auth: Option<Arc<ClientAuth>>,
}

/// Builds a server configuration with its own session ticket keys. With a `verifier`, it requests a
/// client certificate.
pub fn server_config(
    verifier: Option<Arc<dyn ClientCertVerifier>>,
    cert: Option<Arc<CertifiedKey>>,
) -> Result<Arc<ServerConfig>, rustls::Error> {
    let builder = ServerConfig::builder_with_provider(PROVIDER.clone())
        .with_safe_default_protocol_versions()?;
    let builder = match verifier {
        Some(verifier) => builder.with_client_cert_verifier(verifier),
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(Arc::new(FixedCertificate(cert)));
    // rustls rejects a client that offers none of these, and `curl --http1.0` may offer only the
    // last.
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()];
    // All cipher suites are safe, and the client knows which one its hardware computes fastest.
    config.ignore_client_order = false;
    // Early data can be replayed, and the gateway does not know which requests are harmless.
    config.max_early_data_size = 0;
    // Older TLS 1.2 clients have no extended master secret, and nginx accepts them.
    config.require_ems = false;
    // Send two tickets, as OpenSSL does, because each is single-use and clients often open two
    // connections.
    config.send_tls13_tickets = 2;
    // Only TLS 1.2 clients without tickets need rustls's cache of 256 sessions, so it stays that
    // small. Stateless tickets need only one pair of keys per domain, regardless of the number of
    // clients.
    config.ticketer = Ticketer::new()?;
    Ok(Arc::new(config))
}

/// Resolves every server name to the same certificate, which was already selected by SNI.
#[derive(Debug)]
pub struct FixedCertificate(pub Option<Arc<CertifiedKey>>);

impl ResolvesServerCert for FixedCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.clone()
    }
}
