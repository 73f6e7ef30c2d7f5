//! An immutable view that maps host names to automatic certificates. Handshakes read it without
//! locking. It is rebuilt whenever the configuration or the ACME records change.

use super::Acme;
use super::interim::{self, InterimCertificates};
use super::names::{self, CertificateNames, ManagedName};
use super::records::Certificate;
use dgate_model::resource::State;
use dgate_model::tls::ServerCertificate;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use time::Duration;

/// The names and certificates at one moment.
#[derive(Default)]
pub(super) struct CertificateView {
    state: Weak<State>,
    /// The [`Acme::version`] from which the view was built.
    version: u64,
    pub(super) names: Arc<CertificateNames>,
    /// The admitted on-demand names.
    on_demand_names: BTreeMap<String, ManagedName>,
    /// The names that another name's certificate currently covers.
    covered: HashSet<String>,
    /// Certificates by name.
    pub(super) served: HashMap<String, Arc<Certificate>>,
    /// The certificates for IP addresses. Those from the authority precede local ones.
    by_address: Vec<(IpAddr, Arc<Certificate>)>,
    /// Certificates retained after a host name was replaced by a wildcard, or vice versa, keyed by
    /// host. They are served until the new name has a certificate.
    predecessors: HashMap<String, Arc<Certificate>>,
    /// Manually configured certificates, which are served until their automatic replacements are
    /// issued.
    interim: Arc<InterimCertificates>,
}

impl CertificateView {
    /// Returns the names that need a certificate, with on-demand names last.
    pub(super) fn managed_names(&self) -> impl Iterator<Item = (&String, &ManagedName)> {
        let all = self.names.managed_names.iter().chain(&self.on_demand_names);
        all.filter(|(name, _)| !self.covered.contains(*name))
    }

    pub(super) fn has_name(&self, name: &str) -> bool {
        self.names.managed_names.contains_key(name) || self.on_demand_names.contains_key(name)
    }

    fn has_current_certificate(&self, name: &str) -> bool {
        self.certificate_for(name)
            .is_some_and(|certificate| certificate.is_current())
    }

    /// Returns the exact or wildcard certificate for a name. The exact match wins unless only the
    /// wildcard is valid.
    fn certificate_for(&self, name: &str) -> Option<&Arc<Certificate>> {
        let exact = self.served.get(name);
        if exact.is_some_and(|certificate| certificate.is_current()) {
            return exact;
        }
        match names::covering_wildcard(name).and_then(|wildcard| self.served.get(&wildcard)) {
            Some(wildcard) if exact.is_none() || wildcard.is_current() => Some(wildcard),
            _ => exact,
        }
    }

    /// Returns the certificate for a connection to `local`. Behind NAT, the client has connected to
    /// another address, most likely of the same family.
    fn certificate_at(&self, local: IpAddr) -> Option<&Arc<Certificate>> {
        let mismatch = |address: IpAddr| (address != local, address.is_ipv4() != local.is_ipv4());
        let all = self.by_address.iter();
        let (_, certificate) = all.min_by_key(|(address, _)| mismatch(*address))?;
        Some(certificate)
    }

    fn collect_by_address(&self) -> Vec<(IpAddr, Arc<Certificate>)> {
        let mut all = Vec::new();
        for name in self.names.managed_names.keys() {
            if let Some(certificate) = self.served.get(name) {
                let addresses = names::ip_addresses(name).into_iter();
                all.extend(addresses.map(|address| (address, certificate.clone())));
            }
        }
        all.sort_by_key(|(_, certificate)| certificate.is_local());
        all
    }
}

impl Acme {
    /// Selects the certificate for a handshake's server name. A matching `default` takes precedence
    /// over local and predecessor certificates.
    pub fn find(
        &self,
        name: &str,
        default: Option<&ServerCertificate>,
    ) -> Option<ServerCertificate> {
        let view = self.view.load();
        let name = name.trim_end_matches('.');
        let found = view.certificate_for(name);
        let is_usable = |default: &ServerCertificate| default.is_current() && default.is_for(name);
        if !found.is_some_and(|certificate| certificate.is_current()) {
            if let Some(interim) = view.interim.find(name) {
                return Some(interim.clone());
            }
            if let Some(predecessor) = view.predecessors.get(name)
                && predecessor.is_current()
                && !default.is_some_and(is_usable)
            {
                return predecessor.served().cloned();
            }
        }
        let found = found?;
        if found.is_local() && default.is_some_and(is_usable) {
            return None;
        }
        found.served().cloned()
    }

    /// Like [`Self::find`], for a client that has connected to the IP address `local` and sends no
    /// server name.
    pub fn find_by_address(
        &self,
        local: IpAddr,
        default: Option<&ServerCertificate>,
    ) -> Option<ServerCertificate> {
        let view = self.view.load();
        let found = view.certificate_at(local.to_canonical())?;
        if found.is_local() && default.is_some_and(ServerCertificate::is_current) {
            return None;
        }
        found.served().cloned()
    }

    /// Returns a counter that increases whenever a record that affects the view changes.
    fn version(&self) -> u64 {
        let records = &self.records;
        records.certificates.version() + records.failures.version() + records.demands.version()
    }

    /// Returns whether the hosts under a wildcard can do without individual certificates. They
    /// cannot if the wildcard's orders fail and its certificate is missing or expires within two
    /// days. Failed orders are retried at least daily, and each failure rebuilds the view, so the
    /// expiry is noticed in time.
    fn is_wildcard_reliable(&self, wildcard: &str, certificate: Option<&Arc<Certificate>>) -> bool {
        let soon = dgate_control::clock::now() + Duration::days(2);
        let cert_info = || certificate?.cert_info();
        self.records.failures.get(wildcard).is_none()
            || cert_info().is_some_and(|cert_info| cert_info.not_after > soon)
    }

    /// Returns whether `view` reflects the current configuration and records.
    pub(super) fn is_current(&self, view: &CertificateView) -> bool {
        std::ptr::eq(view.state.as_ptr(), &*self.control.state()) && view.version == self.version()
    }

    /// Rebuilds the view if it is outdated and returns it. The cost grows with the number of names.
    pub(super) fn refresh(&self) -> Arc<CertificateView> {
        let _lock = self.refreshing.lock();
        let old = self.view.load_full();
        if self.is_current(&old) {
            return old;
        }
        let state = self.control.state();
        let snapshot = self.control.snapshot().load_full();
        let mut view = CertificateView {
            state: Arc::downgrade(&state),
            version: self.version(),
            names: old.names.clone(),
            interim: old.interim.clone(),
            ..CertificateView::default()
        };
        if !Weak::ptr_eq(&old.state, &view.state) {
            let names = CertificateNames::from_state(&state, &snapshot, &self.settings);
            view.interim = Arc::new(interim::collect(
                self,
                &state,
                &names,
                &old.names,
                &old.interim,
            ));
            view.names = Arc::new(names);
        }
        for name in self.records.demands.ids() {
            if let Some(managed_name) = view.names.on_demand(&name, &snapshot) {
                view.on_demand_names.insert(name, managed_name);
            }
        }
        view.served = self.collect_certificates(&view);
        self.apply_wildcards(&mut view);
        view.predecessors = self.collect_predecessors(&view);
        view.by_address = view.collect_by_address();
        let view = Arc::new(view);
        self.view.store(view.clone());
        self.refreshed.send_replace(());
        view
    }

    fn collect_certificates(&self, view: &CertificateView) -> HashMap<String, Arc<Certificate>> {
        let mut served = HashMap::new();
        for (name, managed_name) in view.managed_names() {
            if let Some(certificate) = self.certificate(name, managed_name) {
                served.insert(name.clone(), certificate);
            }
        }
        // Stored automatic certificates are the fallback when a domain's `cert` expires.
        for name in view.names.manual_certificates.keys() {
            if let Some(certificate) = self.records.certificates.get(name) {
                served.insert(name.clone(), certificate);
            }
        }
        served
    }

    /// Collects fallbacks: stored wildcard certificates that cover managed hosts, and stored host
    /// certificates under wildcards that have not been issued yet.
    fn collect_predecessors(&self, view: &CertificateView) -> HashMap<String, Arc<Certificate>> {
        let mut predecessors = HashMap::new();
        let mut unissued_wildcards = HashMap::new();
        for (name, managed_name) in view.managed_names() {
            if name.starts_with("*.") {
                if !view.has_current_certificate(name) {
                    unissued_wildcards.insert(name, managed_name);
                }
            } else if let Some(wildcard) = names::covering_wildcard(name)
                && self.records.certificates.get(&wildcard).is_some()
                && let Some(certificate) = self.certificate(&wildcard, managed_name)
            {
                predecessors.insert(name.clone(), certificate);
            }
        }
        if unissued_wildcards.is_empty() {
            return predecessors;
        }
        for host in self.records.certificates.ids() {
            if let Some(wildcard) = names::covering_wildcard(&host)
                && let Some(managed_name) = unissued_wildcards.get(&wildcard)
                && view.names.may_order(&managed_name.owner.namespace, &host)
                && let Some(certificate) = self.certificate(&host, managed_name)
            {
                predecessors.insert(host, certificate);
            }
        }
        predecessors
    }

    /// Marks the names that a reliable wildcard covers, so that no individual certificates are
    /// ordered for them.
    fn apply_wildcards(&self, view: &mut CertificateView) {
        for (name, cover) in &view.names.covered {
            let certificate = view.served.get(cover);
            if !self.is_wildcard_reliable(cover, certificate) {
                continue;
            }
            // A name keeps its own certificate until the wildcard has one.
            if certificate.is_some_and(|certificate| certificate.is_current()) {
                view.served.remove(name);
            }
            view.covered.insert(name.clone());
        }
    }
}
