//! Keeps serving a manually configured certificate after it is removed from a domain, until its
//! automatic replacement is issued.
//!
//! Every configured `cert` is recorded in advance, because handshakes see the new snapshot before
//! the certificate view is refreshed. After a restart, removed certificates are recovered from the
//! revision history.

use super::Acme;
use super::names::{self, CertificateNames, ManagedName};
use dgate_model::resource::{Kind, Spec, State};
use dgate_model::tls::ServerCertificate;
use std::collections::HashMap;

/// Current and recently removed domain certificates, by host name.
#[derive(Default)]
pub(super) struct InterimCertificates(HashMap<String, ServerCertificate>);

impl InterimCertificates {
    /// Returns an unexpired certificate for a server name.
    pub(super) fn find(&self, name: &str) -> Option<&ServerCertificate> {
        if self.0.is_empty() {
            return None;
        }
        let current = |name: &str| self.0.get(name).filter(|served| served.is_current());
        current(name).or_else(|| current(&names::covering_wildcard(name)?))
    }
}

/// Collects the interim certificates after a configuration change. `old_names` and `old` belong to
/// the previous configuration. Performs blocking I/O.
pub(super) fn collect(
    acme: &Acme,
    state: &State,
    names: &CertificateNames,
    old_names: &CertificateNames,
    old: &InterimCertificates,
) -> InterimCertificates {
    let mut certificates = names.manual_certificates.clone();
    let mut removed_by_revision = HashMap::new();
    for (name, managed_name) in &names.managed_names {
        // Keep a known manual certificate until the automatic one is issued.
        if let Some(served) = old.find(name) {
            if lacks_certificate(acme, name, managed_name) {
                certificates.insert(name.clone(), served.clone());
            }
            continue;
        }
        // For a newly managed name, search the revision that last changed its domain.
        if managed_name.owner.kind != Kind::Domain || old_names.managed_names.contains_key(name) {
            continue;
        }
        let Some(domain) = state.get(&managed_name.owner) else {
            continue;
        };
        if !lacks_certificate(acme, name, managed_name) {
            continue;
        }
        let removed = removed_by_revision
            .entry(domain.revision)
            .or_insert_with(|| certificates_before(acme, domain.revision));
        let host = names::example_host(name);
        let mut namespace_certificates = removed
            .get(&managed_name.owner.namespace)
            .into_iter()
            .flatten();
        if let Some(served) =
            namespace_certificates.find(|served| served.is_current() && served.is_for(&host))
        {
            certificates.insert(name.clone(), served.clone());
        }
    }
    // Also keep the certificates of hosts whose new wildcard certificate is not issued yet.
    for (host, served) in &old.0 {
        if let Some(wildcard) = names::covering_wildcard(host)
            && let Some(managed_name) = names.managed_names.get(&wildcard)
            && lacks_certificate(acme, &wildcard, managed_name)
        {
            certificates
                .entry(host.clone())
                .or_insert_with(|| served.clone());
        }
    }
    InterimCertificates(certificates)
}

/// Returns whether a name still lacks a valid automatic certificate.
fn lacks_certificate(acme: &Acme, name: &str, managed_name: &ManagedName) -> bool {
    let stored = acme.certificate(name, managed_name);
    !stored.is_some_and(|stored| stored.is_current())
}

/// Returns the previous certificates of the domains that `revision` changed, by namespace. The
/// result is empty if the revision was pruned.
fn certificates_before(acme: &Acme, revision: u64) -> HashMap<String, Vec<ServerCertificate>> {
    let changes = acme.control.ledger().changes(revision, revision);
    let mut certificates: HashMap<_, Vec<_>> = HashMap::new();
    for changed in changes.unwrap_or_default() {
        if let Some(Spec::Domain(domain)) = &changed.before
            && let Some(cert) = &domain.cert
            && let Some(key) = &domain.key
            && let Ok(served) = ServerCertificate::from_pem(cert.as_bytes(), key.as_bytes())
        {
            certificates
                .entry(domain.namespace.clone())
                .or_default()
                .push(served);
        }
    }
    certificates
}
