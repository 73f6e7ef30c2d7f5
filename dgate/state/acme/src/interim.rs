//! Keeps serving a manually configured certificate after it is removed from a domain, until its
//! automatic replacement is issued.
//!
//! Every configured `cert` is recorded in advance, because handshakes see the new snapshot before
//! the certificate view is refreshed. After a restart, removed certificates are recovered from the
//! revision history.

use super::Acme;
use super::names::{self, CertificateNames, WantedName};
use dgate_model::resource::{Kind, Spec, State};
use dgate_model::tls::Served;
use std::collections::HashMap;

/// Current and recently removed domain certificates, by host name.
#[derive(Default)]
pub(super) struct InterimCertificates(HashMap<String, Served>);

impl InterimCertificates {
    /// Returns an unexpired certificate for a server name.
    pub(super) fn find(&self, name: &str) -> Option<&Served> {
        if self.0.is_empty() {
            return None;
        }
        let current = |name: &str| self.0.get(name).filter(|served| served.is_current());
        current(name).or_else(|| current(&names::wildcard_of(name)?))
    }
}

/// Collects the interim certificates for a new state. Performs blocking I/O.
pub(super) fn collect(
    acme: &Acme,
    state: &State,
    names: &CertificateNames,
    old_names: &CertificateNames,
    old: &InterimCertificates,
) -> InterimCertificates {
    let mut all = names.own.clone();
    let mut removed_by_revision = HashMap::new();
    for (name, wanted) in &names.wanted {
        if let Some(served) = old.find(name) {
            if is_waiting(acme, name, wanted) {
                all.insert(name.clone(), served.clone());
            }
            continue;
        }
        if wanted.owner.kind != Kind::Domain || old_names.wanted.contains_key(name) {
            continue;
        }
        let Some(domain) = state.get(&wanted.owner) else {
            continue;
        };
        if !is_waiting(acme, name, wanted) {
            continue;
        }
        let removed = removed_by_revision
            .entry(domain.revision)
            .or_insert_with(|| certificates_before(acme, domain.revision));
        let host = names::example_host(name);
        let mut of_namespace = removed.get(&wanted.owner.namespace).into_iter().flatten();
        if let Some(served) =
            of_namespace.find(|served| served.is_current() && served.is_for(&host))
        {
            all.insert(name.clone(), served.clone());
        }
    }
    for (host, served) in &old.0 {
        if let Some(wildcard) = names::wildcard_of(host)
            && let Some(wanted) = names.wanted.get(&wildcard)
            && is_waiting(acme, &wildcard, wanted)
        {
            all.entry(host.clone()).or_insert_with(|| served.clone());
        }
    }
    InterimCertificates(all)
}

/// Returns whether a name still lacks a valid automatic certificate.
fn is_waiting(acme: &Acme, name: &str, wanted: &WantedName) -> bool {
    let stored = acme.certificate(name, wanted);
    !stored.is_some_and(|stored| stored.is_current())
}

/// Returns the previous certificates of the domains that `revision` changed, by namespace. The
/// result is empty if the revision was pruned.
fn certificates_before(acme: &Acme, revision: u64) -> HashMap<String, Vec<Served>> {
    let changes = acme.control.ledger().changes(revision, revision);
    let mut all: HashMap<_, Vec<_>> = HashMap::new();
    for changed in changes.unwrap_or_default() {
        if let Some(Spec::Domain(domain)) = &changed.before
            && let Some(cert) = &domain.cert
            && let Some(key) = &domain.key
            && let Ok(served) = Served::from_pem(cert.as_bytes(), key.as_bytes())
        {
            all.entry(domain.namespace.clone())
                .or_default()
                .push(served);
        }
    }
    all
}
