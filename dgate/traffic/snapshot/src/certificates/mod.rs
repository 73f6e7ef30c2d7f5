//! The TLS data of a snapshot: for each name, the certificate and whether the client must present
//! one.
//!
//! The certificate comes from the best matching domain that has one, so a certificate for
//! `*.example.com` also serves the domains below it. Client certificates are requested only by the
//! domain that will get the requests.

#[cfg(feature = "tls")]
mod clients;
#[cfg(feature = "tls")]
mod handshake;
mod ports;
#[cfg(feature = "tls")]
mod session;

use dgate_model::tls::ClientAuth;
use std::sync::Arc;

#[cfg(feature = "tls")]
pub use handshake::DomainTls;
#[cfg(feature = "tls")]
pub(crate) use handshake::{MutualTls, RankedCertificate};
pub use ports::ListenerAccess;
pub(crate) use ports::{PortDomains, PortRule};
#[cfg(feature = "tls")]
pub use session::Session;

/// A domain's HTTPS redirect and client certificate requirements. Most domains have neither.
#[derive(Debug)]
pub struct Access {
    /// Whether plain HTTP is redirected to `https`.
    pub redirect_https: bool,
    /// The mutual TLS settings, if the domain requests client certificates.
    pub client_auth: Option<Arc<ClientAuth>>,
}

impl Access {
    pub(crate) fn requires_certificate(&self) -> bool {
        self.client_auth.as_ref().is_some_and(|auth| auth.required)
    }
}
