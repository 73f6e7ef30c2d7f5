//! Selects the TLS configuration and certificate for each ClientHello.
//!
//! Each domain has its own configurations, which exist as long as its certificate. A session can
//! therefore be resumed only for the same domain, and not after the certificate was replaced.

use super::clients::RootsVerifier;
use crate::Snapshot;
use dgate_core::pem;
use dgate_model::resource::Mtls;
use dgate_model::tls::{
    ClientAuth, FixedCertificate, Handshake, PROVIDER, ServerCertificate, server_config,
};
use rustls::ServerConfig;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use std::cmp::Reverse;
use std::sync::Arc;

/// The TLS configuration for a domain that sets `cert` or `mtls`.
#[derive(Debug)]
pub struct DomainTls {
    /// The domain's own certificate and its server configuration.
    pub(crate) served: Option<ServerCertificate>,
    pub(crate) mutual: Option<MutualTls>,
}

/// A domain's certificate, with the precedence of one of the domain's patterns.
#[derive(Clone)]
pub(crate) struct RankedCertificate {
    pub(crate) priority: i32,
    pub(crate) rank: crate::domain::Rank,
    pub(crate) tls: Arc<DomainTls>,
}

/// The configuration for handshakes that request a client certificate.
#[derive(Debug)]
pub(crate) struct MutualTls {
    pub(crate) auth: Arc<ClientAuth>,
    /// Uses the domain's own certificate, if it has one.
    config: Arc<ServerConfig>,
    pub(super) verifier: Arc<RootsVerifier>,
}

impl MutualTls {
    pub(crate) fn new(
        auth: Arc<ClientAuth>,
        mtls: &Mtls,
        served: Option<&ServerCertificate>,
    ) -> Result<Self, String> {
        let mut roots = rustls::RootCertStore::empty();
        let authorities = pem::certificates(mtls.ca_cert.as_bytes()).map_err(|e| e.to_string())?;
        for certificate in authorities {
            roots
                .add(certificate)
                .map_err(|e| format!("contains an invalid certificate: {e}"))?;
        }
        let roots = Arc::new(roots);
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), PROVIDER.clone());
        let verifier = if auth.required {
            verifier
        } else {
            verifier.allow_unauthenticated()
        };
        let chains = verifier.build().map_err(|e| e.to_string())?;
        let verifier = Arc::new(RootsVerifier {
            roots,
            chains,
            max_depth: mtls.max_depth,
            allows_invalid: mtls.allow_invalid,
        });
        let cert = served.map(|s| s.cert.clone());
        let config = server_config(Some(verifier.clone()), cert).map_err(|e| e.to_string())?;
        Ok(Self {
            auth,
            config,
            verifier,
        })
    }
}

impl Snapshot {
    /// Selects the TLS configuration for the requested server name (`name`), which may be empty.
    /// Returns `None` if no certificate is available. Domains that set `ports` are ignored.
    pub fn handshake(&self, name: &str, default: Option<&ServerCertificate>) -> Option<Handshake> {
        self.handshake_with(name, 0, None, default)
    }

    /// Returns a domain's configured certificate for `name` on any listener, even if it has
    /// expired.
    pub fn own_certificate(&self, name: &str) -> Option<&ServerCertificate> {
        let mut ports = [0].into_iter().chain(self.domains.by_port.keys().copied());
        ports.find_map(|port| self.find_certificate(name, port, |served| served.is_for(name)))
    }

    /// Returns the best certificate for which `accepts` is true. On a tie, a domain with `ports`
    /// wins.
    fn find_certificate(
        &self,
        name: &str,
        port: u16,
        accepts: impl Fn(&ServerCertificate) -> bool,
    ) -> Option<&ServerCertificate> {
        let port_certificates = self
            .domains
            .by_port
            .get(&port)
            .map(|domains| &domains.certificates);
        let tables = port_certificates
            .into_iter()
            .chain([&self.domains.certificates]);
        let found = tables.filter_map(|table| {
            table.find_if(name, |certificate| {
                certificate.tls.served.as_ref().is_some_and(&accepts)
            })
        });
        let best =
            found.min_by_key(|certificate| (Reverse(certificate.priority), certificate.rank))?;
        best.tls.served.as_ref()
    }

    /// Returns the TLS settings of the domain whose `mtls` applies to a server name on `port`.
    pub(super) fn client_auth_config(&self, name: &str, port: u16) -> Option<&DomainTls> {
        let site = self.site(name)?;
        match self.overriding_rule(site, name, port) {
            Some(rule) => rule.tls.as_deref(),
            None => site.tls.as_deref(),
        }
    }

    /// Returns whether a client certificate chain is trusted after a handshake that used `auth`.
    /// This needs a separate check because, with `mtls.allow_invalid`, the handshake accepts every
    /// certificate.
    pub fn trusts_client(
        &self,
        name: &str,
        port: u16,
        auth: &Arc<ClientAuth>,
        chain: &[CertificateDer<'_>],
    ) -> bool {
        if auth.required {
            return true;
        }
        let mutual = self
            .client_auth_config(name, port)
            .and_then(|tls| tls.mutual.as_ref());
        let Some(mutual) = mutual.filter(|mutual| Arc::ptr_eq(&mutual.auth, auth)) else {
            return false;
        };
        let Some((leaf, issuers)) = chain.split_first() else {
            return false;
        };
        !mutual.verifier.allows_invalid
            || mutual
                .verifier
                .verify(leaf, issuers, UnixTime::now())
                .is_ok()
    }

    /// Like [`Self::handshake`], but also considers the domains for `port` and an automatic (ACME)
    /// certificate.
    pub fn handshake_with(
        &self,
        name: &str,
        port: u16,
        automatic: Option<&ServerCertificate>,
        default: Option<&ServerCertificate>,
    ) -> Option<Handshake> {
        let is_valid = |served: &ServerCertificate| served.is_current() && served.is_for(name);
        let served = self
            .find_certificate(name, port, is_valid)
            .or_else(|| automatic.filter(|served| served.is_current()))
            .or_else(|| default.filter(|served| is_valid(served)))
            // An expired certificate tells the client more than a failed handshake does.
            .or_else(|| self.find_certificate(name, port, |served| served.is_for(name)))
            .or(automatic)
            .or_else(|| default.filter(|served| served.is_for(name)))
            // If the certificate is for another name, the client decides whether to accept it.
            .or_else(|| self.find_certificate(name, port, |_| true))
            .or(default)?;
        let domain_tls = self.client_auth_config(name, port);
        let Some((domain_tls, mutual)) =
            domain_tls.and_then(|tls| Some((tls, tls.mutual.as_ref()?)))
        else {
            return Some(Handshake {
                config: served.config.clone(),
                client_auth: None,
            });
        };
        let mut config = mutual.config.clone();
        let is_selected =
            |configured: &ServerCertificate| Arc::ptr_eq(&configured.cert, &served.cert);
        if !domain_tls.served.as_ref().is_some_and(is_selected) {
            // Clones share the tickets and the session cache of the domain.
            Arc::make_mut(&mut config).cert_resolver =
                Arc::new(FixedCertificate(Some(served.cert.clone())));
        }
        Some(Handshake {
            config,
            client_auth: Some(mutual.auth.clone()),
        })
    }
}
