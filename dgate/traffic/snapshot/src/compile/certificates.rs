//! Compiles each domain's certificate and client authentication settings. Unchanged settings are
//! reused, which preserves their TLS sessions.

use super::super::certificates::Access;
use super::super::{Site, Table};
use super::{Compilation, Warning};
use dgate_model::resource::{Domain, Key, Spec, Stored};
use dgate_model::tls::ClientAuth;
use std::sync::Arc;

/// The compiled certificate of a domain.
#[derive(Clone)]
pub(super) struct CertificateArtifact {
    stored: Arc<Stored>,
    pub(super) security: HostSecurity,
    pub(super) warnings: Vec<Warning>,
    /// Why clients reject the certificate, apart from its dates.
    #[cfg_attr(not(feature = "tls"), allow(dead_code))]
    problem: Option<String>,
}

/// The access rules and TLS settings for a domain's hosts.
#[derive(Clone, Default)]
pub(super) struct HostSecurity {
    pub(super) access: Option<Arc<Access>>,
    #[cfg(feature = "tls")]
    pub(super) tls: Option<Arc<super::super::certificates::DomainTls>>,
}

impl HostSecurity {
    /// Creates a site that applies these settings to a namespace's routing table.
    pub(super) fn site(&self, table: &Arc<Table>) -> Site {
        Site {
            access: self.access.clone(),
            #[cfg(feature = "tls")]
            tls: self.tls.clone(),
            ..Site::new(table.clone())
        }
    }
}

impl CertificateArtifact {
    /// Checks the certificate against the domain's patterns and the current time.
    #[cfg(feature = "tls")]
    fn check(&mut self, key: &Key, domain: &Domain) {
        use dgate_model::tls::{CertificateUse, certificate_problem};

        let Some(served) = self
            .security
            .tls
            .as_ref()
            .and_then(|tls| tls.served.as_ref())
        else {
            return;
        };
        // Several `certificate_only` domains may offer certificates for a name, and the handshake
        // selects one that covers it.
        let patterns = if domain.certificate_only {
            &[][..]
        } else {
            &domain.patterns
        };
        self.problem = certificate_problem(&served.cert.cert, CertificateUse::Server(patterns));
        let details = validity_warning(served)
            .into_iter()
            .chain(self.problem.clone());
        let warnings = details.map(|detail| Warning {
            key: key.clone(),
            detail,
        });
        self.warnings = warnings.collect();
    }

    #[cfg(not(feature = "tls"))]
    fn check(&mut self, _: &Key, _: &Domain) {}

    fn domain(&self) -> Option<&Domain> {
        match &self.stored.spec {
            Spec::Domain(domain) => Some(domain),
            _ => None,
        }
    }
}

#[cfg(feature = "tls")]
impl super::Snapshot {
    /// Returns the domains whose certificates lack a name or a key usage, with the reason.
    pub fn certificate_problems(&self) -> impl Iterator<Item = (&Domain, &str)> {
        let all = self.domains.artifacts.values();
        all.filter_map(|artifact| Some((artifact.domain()?, artifact.problem.as_deref()?)))
    }

    /// Returns the domains that set `cert`, with their parsed certificates.
    pub fn own_certificates(
        &self,
    ) -> impl Iterator<Item = (&Domain, &dgate_model::tls::ServerCertificate)> {
        let all = self.domains.artifacts.values();
        all.filter_map(|artifact| {
            Some((
                artifact.domain()?,
                artifact.security.tls.as_ref()?.served.as_ref()?,
            ))
        })
    }
}

impl Compilation<'_> {
    /// Compiles a domain's TLS settings. Returns `None` if it has none.
    pub(super) fn certificate(
        &mut self,
        key: &Key,
        stored: &Arc<Stored>,
        spec: &Domain,
    ) -> Option<CertificateArtifact> {
        if spec.cert.is_none() && spec.key.is_none() && spec.mtls.is_none() && !spec.redirect_https
        {
            return None;
        }
        let previous = self
            .old
            .and_then(|o| o.domains.as_ref()?.artifacts.get(key));
        let mut auth = None;
        if let Some(previous) = previous
            && let Some(old) = previous.domain()
        {
            let is_unchanged = Arc::ptr_eq(&previous.stored, stored)
                || (old.cert == spec.cert
                    && old.key == spec.key
                    && old.mtls == spec.mtls
                    && old.redirect_https == spec.redirect_https);
            if is_unchanged {
                let mut artifact = previous.clone();
                if !Arc::ptr_eq(&previous.stored, stored) {
                    artifact.stored = stored.clone();
                    artifact.check(key, spec);
                }
                return Some(artifact);
            }
            // Reuse the client authentication, so that existing connections stay valid after a
            // certificate renewal.
            if old.mtls == spec.mtls
                && let Some(access) = &previous.security.access
            {
                auth = access.client_auth.clone();
            }
        }
        let mut artifact = CertificateArtifact {
            stored: stored.clone(),
            security: self.compile_security(key, spec, auth),
            warnings: Vec::new(),
            problem: None,
        };
        artifact.check(key, spec);
        Some(artifact)
    }

    fn compile_security(
        &mut self,
        key: &Key,
        spec: &Domain,
        auth: Option<Arc<ClientAuth>>,
    ) -> HostSecurity {
        let client_auth = spec.mtls.as_ref().map(|mtls| {
            auth.unwrap_or_else(|| {
                Arc::new(ClientAuth {
                    required: mtls.required,
                })
            })
        });
        let mut security = HostSecurity::default();
        self.compile_tls(key, spec, client_auth.as_ref(), &mut security);
        if spec.redirect_https || client_auth.is_some() {
            security.access = Some(Arc::new(Access {
                redirect_https: spec.redirect_https,
                client_auth,
            }));
        }
        security
    }

    #[cfg(feature = "tls")]
    fn compile_tls(
        &mut self,
        key: &Key,
        spec: &Domain,
        auth: Option<&Arc<ClientAuth>>,
        security: &mut HostSecurity,
    ) {
        use crate::certificates::{DomainTls, MutualTls};
        use dgate_model::tls::{ServerCertificate, TlsError};

        let served = match (&spec.cert, &spec.key) {
            (Some(cert), Some(secret)) => {
                match ServerCertificate::from_pem(cert.as_bytes(), secret.as_bytes()) {
                    Ok(served) => Ok(Some(served)),
                    Err(error @ TlsError::Key(_)) => Err(("/key", format!("`key` {error}"))),
                    Err(error) => Err(("/cert", format!("`cert` {error}"))),
                }
            }
            (Some(_), None) => Err(("/key", "`cert` requires `key`, but no key is stored".into())),
            (None, Some(_)) => Err(("/cert", "`key` is set without `cert`: set both".into())),
            (None, None) => Ok(None),
        };
        let served = served.unwrap_or_else(|(pointer, detail)| {
            self.invalid(key, pointer, detail);
            None
        });
        let mut mutual = None;
        if let Some(mtls) = &spec.mtls
            && let Some(auth) = auth
        {
            match MutualTls::new(auth.clone(), mtls, served.as_ref()) {
                Ok(handshakes) => mutual = Some(handshakes),
                Err(detail) => self.invalid(key, "/mtls/ca_cert", format!("`ca_cert` {detail}")),
            }
        }
        if served.is_some() || mutual.is_some() {
            security.tls = Some(Arc::new(DomainTls { served, mutual }));
        }
    }

    #[cfg(not(feature = "tls"))]
    fn compile_tls(
        &mut self,
        key: &Key,
        spec: &Domain,
        _: Option<&Arc<ClientAuth>>,
        _: &mut HostSecurity,
    ) {
        let fields = [
            ("/cert", spec.cert.is_some()),
            ("/key", spec.key.is_some()),
            ("/mtls", spec.mtls.is_some()),
        ];
        for (pointer, is_set) in fields {
            if is_set {
                self.invalid(
                    key,
                    pointer,
                    "this build has no TLS: build with feature `tls`",
                );
            }
        }
    }
}

/// Returns a warning if clients will reject the certificate because of its dates.
#[cfg(feature = "tls")]
fn validity_warning(served: &dgate_model::tls::ServerCertificate) -> Option<String> {
    use time::OffsetDateTime;
    use time::format_description::well_known::Rfc3339;

    let facts = served.facts.as_ref()?;
    let now = OffsetDateTime::now_utc();
    let from = facts.not_before;
    let until = facts.not_after;
    let text = |t: OffsetDateTime| t.format(&Rfc3339).unwrap_or_default();
    if now > until {
        Some(format!("the certificate expired at {}", text(until)))
    } else if now < from {
        Some(format!(
            "the certificate is not valid before {}",
            text(from)
        ))
    } else {
        None
    }
}
