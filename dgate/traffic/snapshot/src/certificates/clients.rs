//! Verifies client certificates. A domain accepts certificates signed by its CAs, and also the CA
//! certificates themselves.
//!
//! `openssl req -x509` marks its certificates as CAs, which webpki rejects for clients. OpenSSL and
//! nginx accept them, and a single self-signed client certificate is a common setup.

use dgate_core::log_limit::LogRateLimit;
use dgate_core::pem;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};
use std::sync::Arc;

const LOG_TARGET: &str = "dgate::snapshot::certificates::clients";

/// Wraps the webpki verifier in `chains` so that it also accepts the certificates in `roots`.
#[derive(Debug)]
pub(super) struct RootsVerifier {
    pub(super) roots: Arc<RootCertStore>,
    pub(super) chains: Arc<dyn ClientCertVerifier>,
    /// `mtls.max_depth`.
    pub(super) max_depth: Option<u8>,
    /// `mtls.allow_invalid`: the handshake accepts each certificate, which is verified afterwards.
    pub(super) allows_invalid: bool,
}

impl RootsVerifier {
    pub(super) fn verify(
        &self,
        cert: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        // Clients send the closest issuer first and may append the root, so a longer chain is
        // truncated instead of rejected.
        let allowed = self
            .max_depth
            .and_then(|depth| chain.get(..usize::from(depth)));
        let chain = allowed.unwrap_or(chain);
        match self.chains.verify_client_cert(cert, chain, now) {
            // webpki checks the validity period before the CA flag, and reports it with different
            // errors.
            Err(Error::InvalidCertificate(CertificateError::Other(_)))
                if pem::is_root(cert, &self.roots) =>
            {
                Ok(ClientCertVerified::assertion())
            }
            verified => verified.inspect_err(|error| report(cert, error)),
        }
    }
}

impl ClientCertVerifier for RootsVerifier {
    fn offer_client_auth(&self) -> bool {
        self.chains.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.chains.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // Send no hints, because clients withhold a certificate whose CA is not listed.
        if self.allows_invalid {
            return &[];
        }
        self.chains.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        cert: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if self.allows_invalid {
            return Ok(ClientCertVerified::assertion());
        }
        self.verify(cert, chain, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

/// Logs a rejected certificate's subject so that its owner can be notified. The handshake error
/// cannot carry the subject, because its variant determines the TLS alert.
#[cold]
fn report(cert: &CertificateDer<'_>, error: &Error) {
    static RATE: LogRateLimit = LogRateLimit::new(5);
    if let Some(suppressed) = RATE.admit()
        && let Ok((_, cert)) = x509_parser::parse_x509_certificate(cert)
    {
        tracing::info!(
            target: LOG_TARGET,
            subject = cert.subject().to_string(),
            issuer = cert.issuer().to_string(),
            serial = cert.raw_serial_as_string(),
            %error,
            suppressed = (suppressed > 0).then_some(suppressed),
            "rejected a client certificate"
        );
    }
}
