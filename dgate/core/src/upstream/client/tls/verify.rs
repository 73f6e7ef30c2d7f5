//! Verifies upstream certificates. The handshake signature is always checked, even with
//! `skip_verify`.

use crate::body::BoxError;
use crate::pem;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{
    VerifierBuilderError, verify_server_cert_signed_by_trust_anchor, verify_server_name,
};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, OtherError, RootCertStore, SignatureScheme};
use std::sync::Arc;

#[derive(Debug)]
pub(super) struct Verifier {
    algorithms: WebPkiSupportedAlgorithms,
    /// Absent with `skip_verify`.
    trusted: Option<TrustPolicy>,
}

/// Accepts certificates signed by the roots, and also the roots themselves. `openssl req -x509`
/// creates CA certificates, which webpki rejects as server certificates although OpenSSL, curl and
/// nginx accept them.
#[derive(Debug)]
struct TrustPolicy {
    roots: RootCertStore,
    /// If not empty, the certificate must match one of these names instead of the server name.
    alt_names: Vec<String>,
}

impl TrustPolicy {
    fn check_name(
        &self,
        cert: &CertificateDer<'_>,
        server_name: &ServerName<'_>,
    ) -> Result<(), rustls::Error> {
        if self.alt_names.is_empty() {
            return verify_server_name(&ParsedCertificate::try_from(cert)?, server_name);
        }
        let cert =
            webpki::EndEntityCert::try_from(cert).map_err(|_| CertificateError::BadEncoding)?;
        if self.alt_names.iter().any(|name| has_name(&cert, name)) {
            return Ok(());
        }
        Err(CertificateError::ApplicationVerificationFailure.into())
    }
}

/// Returns whether the certificate matches `name`. A URI or wildcard must appear in it literally.
fn has_name(cert: &webpki::EndEntityCert<'_>, name: &str) -> bool {
    if let Ok(host) = ServerName::try_from(name) {
        return cert.verify_is_valid_for_subject_name(&host).is_ok();
    }
    cert.valid_uri_names().any(|uri| uri == name)
        || cert
            .valid_dns_names()
            .any(|candidate_name| candidate_name.eq_ignore_ascii_case(name))
}

/// The upstream failed to prove possession of its certificate's private key. rustls uses the same
/// error for a bad signature in the chain, but the two cases need different advice.
#[derive(Debug, thiserror::Error)]
#[error("invalid handshake signature")]
pub(super) struct InvalidHandshakeSignature;

impl From<InvalidHandshakeSignature> for rustls::Error {
    fn from(error: InvalidHandshakeSignature) -> Self {
        CertificateError::Other(OtherError(Arc::new(error))).into()
    }
}

/// Extracts a certificate's public key. The certificate is parsed as a trust anchor, because webpki
/// otherwise rejects X.509 version 1 and unknown critical extensions.
pub(super) fn public_key(cert: &CertificateDer<'_>) -> Option<SubjectPublicKeyInfoDer<'static>> {
    let anchor = webpki::anchor_from_trusted_cert(cert).ok()?;
    Some(webpki::spki_for_anchor(&anchor))
}

impl Verifier {
    pub(super) fn accepting_all(provider: &CryptoProvider) -> Self {
        Self {
            algorithms: provider.signature_verification_algorithms,
            trusted: None,
        }
    }

    pub(super) fn trusting(
        roots: RootCertStore,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, BoxError> {
        if roots.is_empty() {
            return Err(VerifierBuilderError::NoRootAnchors.into());
        }
        Ok(Self {
            algorithms: provider.signature_verification_algorithms,
            trusted: Some(TrustPolicy {
                roots,
                alt_names: Vec::new(),
            }),
        })
    }

    /// Requires one of these names in a certificate, unless the list is empty.
    pub(super) fn with_alt_names(mut self, names: &[String]) -> Result<Self, BoxError> {
        for name in names {
            let Some(trusted) = &mut self.trusted else {
                return Err(
                    "subject_alt_names are not checked with skip_verify: remove one of them".into(),
                );
            };
            let host = name.strip_prefix("*.").unwrap_or(name);
            if !name.contains(':') && ServerName::try_from(host).is_err() {
                return Err(format!(
                    "invalid name `{name}` in subject_alt_names: expected a host name or a URI"
                )
                .into());
            }
            trusted.alt_names.push(name.clone());
        }
        Ok(self)
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        cert: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Some(trusted) = &self.trusted else {
            return Ok(ServerCertVerified::assertion());
        };
        let parsed = ParsedCertificate::try_from(cert)?;
        match verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &trusted.roots,
            chain,
            now,
            self.algorithms.all,
        ) {
            // Accept a trusted root as the server certificate. Its validity period is checked
            // earlier and fails with different errors.
            Err(rustls::Error::InvalidCertificate(CertificateError::Other(_)))
                if pem::is_root(cert, &trusted.roots) => {}
            verified => verified?,
        }
        trusted.check_name(cert, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let key = public_key(cert).ok_or(CertificateError::BadEncoding)?;
        let key = webpki::RawPublicKeyEntity::try_from(&key);
        let key = key.map_err(|_| CertificateError::BadEncoding)?;
        let mut schemes = self.algorithms.mapping.iter();
        let Some((_, algorithms)) = schemes.find(|(scheme, _)| *scheme == dss.scheme) else {
            return Err(InvalidHandshakeSignature.into());
        };
        // In TLS 1.2, a scheme of ECDSA does not name the curve, so it has several algorithms.
        for algorithm in *algorithms {
            let verified = key.verify_signature(*algorithm, message, dss.signature());
            if verified.is_ok() {
                return Ok(HandshakeSignatureValid::assertion());
            }
        }
        Err(InvalidHandshakeSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let key = public_key(cert).ok_or(CertificateError::BadEncoding)?;
        verify_tls13_signature_with_raw_key(message, &key, dss, &self.algorithms)
            .map_err(|_| InvalidHandshakeSignature.into())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
