//! Determines which host names need an automatic certificate.
//!
//! The names come from the patterns of domain resources and the `hosts` of routes. Other names may
//! be eligible for an *on-demand* certificate, which is ordered during the first TLS handshake if a
//! configured document collection or JavaScript module authorizes the name.

use super::settings::{DnsRecordHook, Settings};
use dgate_core::internal::upstream::is_public_address;
use dgate_model::config::{AcmeConfig, OnDemandConfig};
use dgate_model::resource::{Key, Kind, Spec, State};
use dgate_model::tls::ServerCertificate;
use dgate_snapshot::Snapshot;
use dgate_snapshot::domain::{DomainPattern, DomainTable};
use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Suffixes that do not exist in the public DNS, reserved by RFC 6761, RFC 6762, RFC 8375 or ICANN.
const PRIVATE_SUFFIXES: [&str; 10] = [
    ".test",
    ".example",
    ".invalid",
    ".local",
    ".home.arpa",
    ".internal",
    ".lan",
    ".home",
    ".corp",
    ".localdomain",
];

/// The certificate names derived from the configured resources.
#[derive(Default)]
pub(super) struct CertificateNames {
    pub(super) managed_names: BTreeMap<String, ManagedName>,
    /// Pairs of a managed name and another name whose certificate covers it, such as
    /// `a.example.com` and `*.example.com`.
    pub(super) covered: Vec<(String, String)>,
    /// The names whose domain configures its own `cert`.
    pub(super) manual_certificates: HashMap<String, ServerCertificate>,
    domain_policies: DomainTable<DomainPolicy>,
    /// The collection or module that authorizes on-demand names.
    on_demand_authorizer: Option<Key>,
    authority: AuthorityScope,
    settings_digest: String,
}

/// Which names the configured authority certifies.
#[derive(Clone, Copy, Default)]
struct AuthorityScope {
    /// Whether it rejects private names and addresses.
    is_public: bool,
    has_ip_addresses: bool,
}

impl AuthorityScope {
    fn from_config(config: &AcmeConfig) -> Self {
        Self {
            is_public: config.is_public(),
            has_ip_addresses: config.orders_ip_addresses(),
        }
    }

    /// Returns whether a name is ordered from the authority. The local CA signs all others.
    fn includes(self, name: &str) -> bool {
        if is_loopback(name) {
            return false;
        }
        let is_public_name = match name.parse::<IpAddr>() {
            Ok(_) if !self.has_ip_addresses => return false,
            Ok(address) => is_public_address(address),
            Err(_) => {
                name.contains('.') && !PRIVATE_SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
            }
        };
        is_public_name || !self.is_public
    }
}

/// The issuance settings of the domain that matches a host.
struct DomainPolicy {
    namespace: String,
    allows_orders: bool,
}

/// A host name whose certificate the gateway obtains and renews automatically.
#[derive(Clone)]
pub(super) struct ManagedName {
    /// The first domain or route that lists the name, or the `on_demand` source. Resources in the
    /// namespace that serves the name take precedence.
    pub(super) owner: Key,
    /// Whether the gateway signs the certificate itself, because the authority cannot.
    pub(super) local: bool,
    /// A digest of the relevant configuration. If it changes after a failed order, the operator may
    /// have fixed the cause, so the order is retried early.
    pub(super) settings_digest: String,
}

impl ManagedName {
    pub(super) fn is_on_demand(&self) -> bool {
        matches!(self.owner.kind, Kind::Collection | Kind::Module)
    }

    /// Returns whether this name's certificate may cover names in `namespace`. Setting a route's
    /// `hosts` requires no permission, so a wildcard there must not take over other namespaces'
    /// certificates.
    fn may_cover(&self, namespace: &str) -> bool {
        self.owner.kind != Kind::Route || self.owner.namespace == namespace
    }
}

impl CertificateNames {
    /// Collects the names from all domains and routes in the configuration `state`.
    pub(super) fn from_state(state: &State, snapshot: &Snapshot, settings: &Settings) -> Self {
        let on_demand = settings.config.on_demand.as_ref();
        let mut names = Self {
            domain_policies: domain_policies(state),
            on_demand_authorizer: on_demand.and_then(OnDemandConfig::source),
            authority: AuthorityScope::from_config(&settings.config),
            settings_digest: settings_digest(state, settings),
            ..Self::default()
        };
        for (key, stored) in state
            .of_kind(Kind::Domain)
            .chain(state.of_kind(Kind::Route))
        {
            let patterns = match &stored.spec {
                Spec::Domain(domain) => &domain.patterns,
                Spec::Route(route) => &route.hosts,
                _ => continue,
            };
            let parsed = patterns
                .iter()
                .filter_map(|text| DomainPattern::parse(text).ok());
            for pattern in parsed.filter(DomainPattern::is_certificate_name) {
                let name = pattern.as_str();
                let host = example_host(name);
                if let Some(served) = snapshot.own_certificate(&host) {
                    names
                        .manual_certificates
                        .insert(name.to_owned(), served.clone());
                    continue;
                }
                let may_order = match &stored.spec {
                    Spec::Domain(domain) => domain.acme && domain.cert.is_none(),
                    _ => names.may_order(&key.namespace, &host),
                };
                let local = !names.authority.includes(name);
                // A wildcard cannot be validated without a DNS hook. Skip it if its hosts can get
                // individual certificates on demand.
                let lacks_hook = name.starts_with("*.") && !local && settings.hook.is_none();
                if !may_order || lacks_hook && names.on_demand_authorizer_for(&host).is_some() {
                    continue;
                }
                // The first resource to list a name owns it, unless a later one is the first from
                // the namespace that serves the name.
                let keeps_existing_owner = names.managed_names.get(name).is_some_and(|existing| {
                    let serving_namespace = names.serving_namespace(&host);
                    existing.owner.namespace == serving_namespace
                        || key.namespace != serving_namespace
                });
                if keeps_existing_owner {
                    continue;
                }
                let managed_name = ManagedName {
                    owner: key.clone(),
                    local,
                    settings_digest: format!("{}-{}", names.settings_digest, stored.revision),
                };
                names.managed_names.insert(name.to_owned(), managed_name);
            }
        }
        names.covered = covered(&names.managed_names, settings);
        names
    }

    /// Returns the namespace that serves a host.
    fn serving_namespace(&self, host: &str) -> &str {
        self.domain_policies
            .find(host)
            .map_or("default", |policy| policy.namespace.as_str())
    }

    /// Returns whether a namespace may order a certificate for a host. Only the namespace that
    /// serves the host may do so.
    pub(super) fn may_order(&self, namespace: &str, host: &str) -> bool {
        match self.domain_policies.find(host) {
            Some(policy) => policy.allows_orders && policy.namespace == namespace,
            None => namespace == "default",
        }
    }

    /// Returns the collection or module that can authorize an on-demand certificate for a host.
    fn on_demand_authorizer_for(&self, host: &str) -> Option<&Key> {
        let source = self.on_demand_authorizer.as_ref()?;
        self.may_order(&source.namespace, host).then_some(source)
    }

    /// Describes an on-demand name. Returns `None` if the host is ineligible or gets its
    /// certificate another way.
    pub(super) fn on_demand(&self, host: &str, snapshot: &Snapshot) -> Option<ManagedName> {
        let source = self.on_demand_authorizer_for(host)?;
        let cover = covering_name(host).and_then(|cover| self.managed_names.get(&cover));
        let is_listed = self.managed_names.contains_key(host)
            || cover.is_some_and(|cover| cover.may_cover(&source.namespace));
        if is_listed || !is_host_name(host) || snapshot.own_certificate(host).is_some() {
            return None;
        }
        Some(ManagedName {
            owner: source.clone(),
            local: !self.authority.includes(host),
            settings_digest: self.settings_digest.clone(),
        })
    }
}

/// Returns a concrete host that matches a possibly wildcard name.
pub(super) fn example_host(name: &str) -> String {
    name.replace('*', "any-name")
}

fn is_host_name(text: &str) -> bool {
    let is_name = DomainPattern::parse(text)
        .is_ok_and(|pattern| pattern.is_certificate_name() && pattern.as_str() == text);
    is_name && !text.contains('*') && text.parse::<IpAddr>().is_err()
}

/// Pairs each covered name with the name whose certificate covers it.
fn covered(
    managed_names: &BTreeMap<String, ManagedName>,
    settings: &Settings,
) -> Vec<(String, String)> {
    let mut covered = Vec::new();
    for (name, managed_name) in managed_names {
        if let Some(cover) = covering_name(name)
            && let Some(certificate) = managed_names.get(&cover)
            && certificate.may_cover(&managed_name.owner.namespace)
            && (certificate.local || settings.hook.is_some())
        {
            covered.push((name.clone(), cover));
        }
    }
    covered
}

/// Returns another name whose certificate is also valid for `name`.
fn covering_name(name: &str) -> Option<String> {
    match name {
        "127.0.0.1" | "::1" => Some("localhost".to_owned()),
        // Clients reject a wildcard for a top-level domain, such as `*.localhost`.
        _ => covering_wildcard(name).filter(|wildcard| wildcard.matches('.').count() > 1),
    }
}

/// Builds the table that maps hosts to domains. As in request routing, `certificate_only` domains
/// have the lowest priority.
fn domain_policies(state: &State) -> DomainTable<DomainPolicy> {
    let mut entries = Vec::new();
    let mut certificate_only_entries = BTreeMap::new();
    for (key, stored) in state.of_kind(Kind::Domain) {
        let Spec::Domain(domain) = &stored.spec else {
            continue;
        };
        // A domain restricted to some ports does not own the host on other listeners.
        if !domain.ports.is_empty() && !domain.certificate_only {
            continue;
        }
        let patterns = domain.patterns.iter();
        for pattern in patterns.filter_map(|text| DomainPattern::parse(text).ok()) {
            let policy = DomainPolicy {
                namespace: domain.namespace.clone(),
                allows_orders: domain.acme,
            };
            if domain.certificate_only {
                let text = pattern.as_str().to_owned();
                certificate_only_entries.insert(text, (pattern, i32::MIN, key.path(), policy));
            } else {
                entries.push((pattern, domain.priority, key.path(), policy));
            }
        }
    }
    for (pattern, ..) in &entries {
        certificate_only_entries.remove(pattern.as_str());
    }
    entries.extend(certificate_only_entries.into_values());
    DomainTable::build(entries).unwrap_or_default()
}

/// Hashes the settings and the hook module's revision. Nodes with the same configuration compute
/// the same digest.
fn settings_digest(state: &State, settings: &Settings) -> String {
    let module = match &settings.hook {
        Some(DnsRecordHook::Module(key)) => state.get(key).map(|stored| stored.revision),
        _ => None,
    };
    let config = &settings.config;
    let key = config.eab.as_ref().map(|eab| eab.hmac_key.reveal());
    let mut digest = state.digest(
        &serde_json::json!([
            config,
            key,
            module,
            settings.ca_certificates,
            settings.dns_credentials()
        ])
        .to_string(),
    );
    digest.truncate(16);
    digest
}

/// The wildcard that covers a name. `*` stands for one label (RFC 9525 §6.3).
pub(super) fn covering_wildcard(name: &str) -> Option<String> {
    let (first, rest) = name.split_once('.')?;
    if first == "*" {
        return None;
    }
    Some(format!("*.{rest}"))
}

/// Returns whether a host always refers to the local machine.
pub fn is_loopback(name: &str) -> bool {
    name == "localhost"
        || name.ends_with(".localhost")
        || name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// Returns the IP addresses that the certificate for a name includes.
pub(super) fn ip_addresses(name: &str) -> Vec<IpAddr> {
    if name == "localhost" {
        return vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    }
    name.parse::<IpAddr>().into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a public and a private authority get an order for the name.
    fn is_ordered(name: &str, has_ip_addresses: bool) -> [bool; 2] {
        [true, false].map(|is_public| {
            let scope = AuthorityScope {
                is_public,
                has_ip_addresses,
            };
            scope.includes(name)
        })
    }

    #[test]
    fn a_public_authority_gets_only_public_names() {
        for (name, expected) in [
            ("shop.example.com", [true, true]),
            ("*.example.org", [true, true]),
            ("latest.com", [true, true]),
            ("shop.test", [false, true]),
            ("*.home.arpa", [false, true]),
            ("nas", [false, true]),
            ("localhost", [false, false]),
            ("*.app.localhost", [false, false]),
        ] {
            assert_eq!(is_ordered(name, false), expected, "{name}");
        }
    }

    #[test]
    fn ip_addresses_are_ordered_only_if_enabled() {
        for (name, expected) in [
            ("93.184.216.34", [true, true]),
            ("2606:2800::1", [true, true]),
            ("10.0.0.5", [false, true]),
            ("fd00::1", [false, true]),
            ("127.0.0.1", [false, false]),
            ("::1", [false, false]),
        ] {
            assert_eq!(is_ordered(name, true), expected, "{name}");
            assert_eq!(is_ordered(name, false), [false, false], "{name}");
        }
    }
}
