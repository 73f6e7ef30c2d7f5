//! TLS certificate types for listeners. The snapshot and ACME crates provide the certificates, and
//! the server uses them for handshakes.

#[cfg(feature = "tls")]
mod check;
#[cfg(feature = "tls")]
mod metadata;
#[cfg(feature = "tls")]
mod served;

#[cfg(feature = "tls")]
pub use check::{CertificateUse, certificate_problem};
#[cfg(feature = "tls")]
pub use metadata::CertificateInfo;
#[cfg(feature = "tls")]
pub use served::{
    FixedCertificate, Handshake, PROVIDER, ServerCertificate, TlsError, server_config,
};

/// A domain's mutual TLS settings. Instances are compared by pointer: changing the certificate
/// authorities creates a new instance, so connections accepted under the old one are no longer
/// valid for the domain.
#[derive(Debug)]
pub struct ClientAuth {
    /// Whether clients without a certificate are rejected.
    pub required: bool,
}
