//! Compiles domain resources into lookup tables that map a host to its namespace, access rules and
//! certificate. The tables refer to namespaces by name and contain no routes, so snapshots share
//! them until a domain changes. A `Site` combines a matched domain with one snapshot's routing
//! table.
//!
//! Two kinds of domains do not select a namespace. A domain with `ports` only overrides TLS
//! settings on those ports, and a `certificate_only` domain provides a certificate for hosts that
//! are routed as usual.

use super::super::access::NamespaceHosts;
#[cfg(feature = "tls")]
use super::super::certificates::RankedCertificate;
use super::super::certificates::{Access, PortDomains, PortRule};
use super::super::domain::{DomainPattern, DomainTable, Rank};
use super::super::{Site, Snapshot, Table};
use super::certificates::{CertificateArtifact, HostSecurity};
use super::{Compilation, Warning};
use dgate_model::resource::{Domain, Key, Kind, Spec};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// Maps hosts to namespaces, and TLS server names to certificates.
#[derive(Default)]
pub(crate) struct Domains {
    pub(crate) matches: DomainTable<Arc<MatchedDomain>>,
    #[cfg(feature = "tls")]
    pub(crate) certificates: DomainTable<RankedCertificate>,
    /// The domains with `ports`, which do not appear in the other tables.
    pub(crate) by_port: BTreeMap<u16, PortDomains>,
    /// The patterns of `matches`, by namespace.
    pub(crate) hosts: HashMap<Arc<str>, NamespaceHosts>,
    /// The TLS requirements for hosts without a domain.
    fallback: HostSecurity,
    /// A domain with an invalid pattern. Any host without a domain may belong to it.
    with_unknown_hosts: Option<Key>,
    pub(super) artifacts: HashMap<Key, CertificateArtifact>,
    pub(super) warnings: Vec<Warning>,
}

impl Domains {
    /// Creates the site for hosts without a domain, from the table of the namespace `default`.
    pub(super) fn fallback_site(&self, table: &Arc<Table>) -> Site {
        match &self.with_unknown_hosts {
            Some(domain) => self.fallback.site(&Table::unavailable(domain)),
            None => self.fallback.site(table),
        }
    }
}

/// A domain with one of its patterns.
pub(crate) struct MatchedDomain {
    pub(crate) namespace: Arc<str>,
    pub(crate) name: String,
    pub(crate) pattern: String,
    pub(crate) priority: i32,
    pub(crate) rank: Rank,
    /// The index into the snapshot's `sites`.
    index: usize,
    security: HostSecurity,
    /// Whether the domain does not compile, so that its hosts get 503.
    is_broken: bool,
}

impl MatchedDomain {
    pub(crate) fn requires_certificate(&self) -> bool {
        self.security.requires_certificate()
    }
}

impl HostSecurity {
    fn requires_certificate(&self) -> bool {
        let access = self.access.as_ref();
        access.is_some_and(|access| access.requires_certificate())
    }
}

impl Snapshot {
    /// Returns the site for a domain, creating it on first use.
    pub(crate) fn site_of(&self, domain: &Arc<MatchedDomain>) -> Option<&Site> {
        let create = || {
            let table = if domain.is_broken {
                &Table::unavailable(&Key::new(Kind::Domain, &*domain.namespace, &*domain.name))
            } else {
                self.artifacts.tables.get(&*domain.namespace)?
            };
            Some(Box::new(Site {
                domain: Some(domain.clone()),
                ..domain.security.site(table)
            }))
        };
        self.sites.get(domain.index)?.get_or_init(create).as_deref()
    }
}

/// If every domain of a namespace requires a client certificate, hosts that reach the namespace
/// without a domain need a certificate for the first domain. Otherwise, another `Host` header would
/// bypass the requirement.
fn fallback_security(domains: Vec<HostSecurity>) -> HostSecurity {
    if !domains.iter().all(HostSecurity::requires_certificate) {
        return HostSecurity::default();
    }
    let Some(first) = domains.into_iter().next() else {
        return HostSecurity::default();
    };
    let client_auth = first.access.as_ref().and_then(|a| a.client_auth.clone());
    #[cfg_attr(not(feature = "tls"), allow(clippy::needless_update))]
    HostSecurity {
        access: Some(Arc::new(Access {
            redirect_https: false,
            client_auth,
        })),
        ..first
    }
}

/// An entry of a [`DomainTable`]: a pattern, its priority, the key of its domain, and a value.
type TableEntry<T> = (DomainPattern, i32, String, T);

/// Returns the key of a resource's entries in a [`DomainTable`]. Broken resources share one key, so
/// that a table can be built although they conflict.
pub(super) fn table_key(key: &Key, broken: &BTreeSet<Key>) -> String {
    if broken.contains(key) {
        return String::new();
    }
    key.path()
}

#[cfg(feature = "tls")]
fn certificate_entry(
    pattern: &DomainPattern,
    priority: i32,
    key: &str,
    security: &HostSecurity,
) -> Option<TableEntry<RankedCertificate>> {
    let tls = security.tls.clone().filter(|tls| tls.served.is_some())?;
    let certificate = RankedCertificate {
        priority,
        rank: pattern.rank(),
        tls,
    };
    Some((pattern.clone(), priority, key.to_owned(), certificate))
}

/// One pattern of a domain with `mtls`.
struct MtlsHost<'d> {
    key: &'d Key,
    spec: &'d Domain,
    pattern: DomainPattern,
    ca_cert: &'d str,
}

/// The entries for the tables of [`PortDomains`].
#[derive(Default)]
struct PortEntries {
    names: Vec<TableEntry<Rank>>,
    rules: Vec<TableEntry<Arc<PortRule>>>,
    mtls_hosts: Vec<(DomainPattern, Arc<PortRule>)>,
    #[cfg(feature = "tls")]
    certificates: Vec<TableEntry<RankedCertificate>>,
}

impl PortEntries {
    fn add(
        &mut self,
        key: &str,
        spec: &Domain,
        patterns: &[(&String, DomainPattern)],
        security: &HostSecurity,
    ) {
        let rule = Arc::new(PortRule {
            priority: spec.priority,
            client_auth: security
                .access
                .as_ref()
                .and_then(|access| access.client_auth.clone()),
            #[cfg(feature = "tls")]
            tls: security.tls.clone(),
        });
        for (_, pattern) in patterns {
            // `DomainTable` reports duplicate patterns only if their keys differ. Duplicates are
            // allowed here, so every entry gets the same empty key.
            self.names
                .push((pattern.clone(), 0, String::new(), pattern.rank()));
            if !spec.certificate_only {
                self.rules
                    .push((pattern.clone(), spec.priority, key.to_owned(), rule.clone()));
                if rule.client_auth.is_some() {
                    self.mtls_hosts.push((pattern.clone(), rule.clone()));
                }
            }
            #[cfg(feature = "tls")]
            self.certificates
                .extend(certificate_entry(pattern, spec.priority, key, security));
        }
    }
}

impl Compilation<'_> {
    /// Builds the tables. The hosts of the `broken` domains get 503.
    pub(super) fn domains(&mut self, broken: &BTreeSet<Key>) -> Domains {
        for (key, _) in self.changed(Kind::Domain) {
            self.namespace_of(key);
        }
        let mut all: Vec<(DomainPattern, _, _, _)> = Vec::new();
        let mut port_entries = BTreeMap::<u16, PortEntries>::new();
        let mut authorities = Vec::new();
        let mut default_security = Vec::new();
        let mut certificate_only_hosts = BTreeMap::new();
        let mut artifacts = HashMap::new();
        let mut warnings = Vec::new();
        let mut with_unknown_hosts = None;
        #[cfg(feature = "tls")]
        let mut certificates = Vec::new();
        for (key, stored) in self.state.of_kind(Kind::Domain) {
            let Spec::Domain(spec) = &stored.spec else {
                continue;
            };
            self.check_domain_fields(key, spec);
            let mut security = HostSecurity::default();
            if let Some(certificate) = self.certificate(key, stored, spec) {
                security = certificate.security.clone();
                warnings.extend_from_slice(&certificate.warnings);
                // Reusing it would hide its error.
                if !broken.contains(key) {
                    artifacts.insert(key.clone(), certificate);
                }
            }
            let entry_key = table_key(key, broken);
            let patterns = self.domain_patterns(key, spec);
            if patterns.len() < spec.patterns.len() && !spec.certificate_only {
                with_unknown_hosts = Some(key.clone());
            }
            if let Some(mtls) = &spec.mtls
                && key.namespace == "default"
            {
                authorities.extend(patterns.iter().map(|(_, pattern)| MtlsHost {
                    key,
                    spec,
                    pattern: pattern.clone(),
                    ca_cert: mtls.ca_cert.trim(),
                }));
            }
            if !spec.ports.is_empty() {
                for port in &spec.ports {
                    port_entries
                        .entry(*port)
                        .or_default()
                        .add(&entry_key, spec, &patterns, &security);
                }
                continue;
            }
            for (text, pattern) in patterns {
                #[cfg(feature = "tls")]
                certificates.extend(certificate_entry(
                    &pattern,
                    spec.priority,
                    &entry_key,
                    &security,
                ));
                if spec.certificate_only {
                    certificate_only_hosts.insert(
                        pattern.as_str().to_owned(),
                        (pattern, key, spec.redirect_https),
                    );
                    continue;
                }
                let matched = MatchedDomain {
                    namespace: key.namespace.as_str().into(),
                    name: spec.name.clone(),
                    pattern: text.clone(),
                    priority: spec.priority,
                    rank: pattern.rank(),
                    index: all.len(),
                    security: security.clone(),
                    is_broken: broken.contains(key),
                };
                all.push((pattern, spec.priority, entry_key.clone(), Arc::new(matched)));
            }
            if key.namespace == "default" && !spec.certificate_only {
                default_security.push(security);
            }
        }
        self.check_ca_conflicts(&authorities);
        let fallback = fallback_security(default_security);
        // Certificate-only names are routed like hosts without a domain. They are listed so that a
        // stream with a wildcard does not capture them.
        for (pattern, ..) in &all {
            certificate_only_hosts.remove(pattern.as_str());
        }
        for (text, (pattern, key, redirect_https)) in certificate_only_hosts {
            let mut security = fallback.clone();
            if redirect_https {
                let client_auth = security
                    .access
                    .and_then(|access| access.client_auth.clone());
                security.access = Some(Arc::new(Access {
                    redirect_https,
                    client_auth,
                }));
            }
            let matched = MatchedDomain {
                namespace: "default".into(),
                name: key.name.clone(),
                pattern: text,
                priority: i32::MIN,
                rank: pattern.rank(),
                index: all.len(),
                security,
                is_broken: false,
            };
            all.push((pattern, i32::MIN, key.path(), Arc::new(matched)));
        }
        let mut hosts = HashMap::<_, NamespaceHosts>::new();
        for (pattern, _, _, domain) in &all {
            let namespace_hosts = hosts.entry(domain.namespace.clone()).or_default();
            namespace_hosts.add(pattern, domain.requires_certificate());
        }
        let mut by_port = BTreeMap::new();
        for (port, entries) in port_entries {
            let domains = PortDomains {
                names: self.domain_table(entries.names),
                rules: self.domain_table(entries.rules),
                mtls_hosts: entries.mtls_hosts,
                #[cfg(feature = "tls")]
                certificates: self.domain_table(entries.certificates),
            };
            by_port.insert(port, domains);
        }
        Domains {
            by_port,
            hosts,
            matches: self.domain_table(all),
            // These entries are a subset of the entries above, so they cannot conflict.
            #[cfg(feature = "tls")]
            certificates: self.domain_table(certificates),
            fallback,
            artifacts,
            warnings,
            with_unknown_hosts,
        }
    }

    /// Rejects mutually exclusive fields.
    fn check_domain_fields(&mut self, key: &Key, spec: &Domain) {
        if spec.certificate_only && (spec.mtls.is_some() || key.namespace != "default") {
            let advice = "a `certificate_only` domain must be in the `default` namespace and cannot set `mtls`";
            self.invalid(key, "/certificate_only", advice);
        }
        if !spec.ports.is_empty() && (spec.redirect_https || key.namespace != "default") {
            let advice = "a domain with `ports` must be in the `default` namespace and cannot set `redirect_https`: use a separate domain without `ports`";
            self.invalid(key, "/ports", advice);
        }
        if spec
            .mtls
            .as_ref()
            .is_some_and(|mtls| mtls.allow_invalid && mtls.required)
        {
            let advice = "`allow_invalid` admits every client: remove it, or set `required: false`";
            self.invalid(key, "/mtls/allow_invalid", advice);
        }
    }

    /// Rejects a domain with `ports` that is overridden by a domain with a different CA. A
    /// handshake uses only one CA, so the other CA's clients would gain access to the domain's
    /// routes.
    fn check_ca_conflicts(&mut self, all: &[MtlsHost<'_>]) {
        let (without_ports, with_ports): (Vec<_>, Vec<_>) = all
            .iter()
            .partition(|authority| authority.spec.ports.is_empty());
        for port_domain in with_ports {
            let conflicting = without_ports.iter().find(|other| {
                other.spec.priority > port_domain.spec.priority
                    && (other.pattern.matches(port_domain.pattern.as_str())
                        || port_domain.pattern.matches(other.pattern.as_str()))
                    && other.ca_cert != port_domain.ca_cert
            });
            if let Some(conflicting) = conflicting {
                let detail = format!(
                    "domain `{}` has another authority for `{}`, and a higher priority: use the same `ca_cert` or different hosts",
                    conflicting.key.path(),
                    conflicting.pattern.as_str()
                );
                self.conflict(
                    port_domain.key,
                    conflicting.key.clone(),
                    "/mtls/ca_cert",
                    detail,
                );
            }
        }
    }

    /// Returns the valid patterns with their source strings, and reports invalid patterns.
    fn domain_patterns<'d>(
        &mut self,
        key: &Key,
        spec: &'d Domain,
    ) -> Vec<(&'d String, DomainPattern)> {
        let mut patterns = Vec::new();
        for (at, text) in spec.patterns.iter().enumerate() {
            match DomainPattern::parse(text) {
                Ok(pattern) => patterns.push((text, pattern)),
                Err(error) => self.invalid(key, format!("/patterns/{at}"), error.to_string()),
            }
        }
        patterns
    }

    fn domain_table<T>(&mut self, entries: Vec<TableEntry<T>>) -> DomainTable<T> {
        DomainTable::build(entries)
            .map_err(|conflicts| {
                for conflict in conflicts {
                    let key = |path: &str| {
                        let (namespace, name) = path.split_once('/').unwrap_or(("", path));
                        Key::new(Kind::Domain, namespace, name)
                    };
                    let other = key(&conflict.first);
                    self.conflict(
                        &key(&conflict.second),
                        other,
                        "/patterns",
                        conflict.to_string(),
                    );
                }
            })
            .unwrap_or_default()
    }
}
