//! Host analysis for the access audit: generates sample hosts for domain patterns, and determines
//! whether all of a route's hosts require a client certificate (mTLS).
//!
//! A host resolves to a `Site`, which contains the namespace and access rules of the best matching
//! domain. A domain with `ports` can override the mTLS rule on those ports, but only in the
//! `default` namespace. Patterns that start with `/` are regular expressions.

use super::regex_samples::samples;
use crate::domain::DomainPattern;
use crate::{Site, Snapshot};
use dgate_pattern::host::Kind;

/// The label that replaces a wildcard in a sample host.
const ANY_LABEL: &str = "any-name";

/// Sample hosts that match no domain, and therefore resolve to the `default` namespace.
pub(super) const OTHER_HOSTS: [&str; 2] = ["localhost", "any-name.example"];

/// The domains of one namespace.
#[derive(Default)]
pub(crate) struct NamespaceHosts {
    /// The patterns that do not require a client certificate.
    pub(super) public: Vec<DomainPattern>,
    /// Whether any pattern requires a client certificate.
    has_mtls: bool,
}

impl NamespaceHosts {
    pub(crate) fn add(&mut self, pattern: &DomainPattern, requires_certificate: bool) {
        if requires_certificate {
            self.has_mtls = true;
        } else {
            self.public.push(pattern.clone());
        }
    }
}

/// Returns a host that matches `pattern`. Generating one can fail for a regular expression.
pub(super) fn example(pattern: &DomainPattern) -> Option<String> {
    let is_label = |label: &str| {
        !label.is_empty() && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
    };
    match &pattern.kind {
        Kind::Regex(regex) => samples(regex.as_str())
            .into_iter()
            .flat_map(|host| [host.clone(), format!("{ANY_LABEL}{host}"), host + ANY_LABEL])
            .find(|host| host.split('.').all(is_label) && pattern.matches(host)),
        _ => Some(pattern.as_str().replace('*', ANY_LABEL)),
    }
}

/// Returns a host that matches both a prefix and a suffix pattern, such as `api.*` and
/// `*.example.com`. Neither pattern matches the other's own sample.
pub(super) fn joint_example(start: &DomainPattern, end: &DomainPattern) -> Option<String> {
    let start = start.as_str().strip_suffix('*')?;
    let end = end.as_str().strip_prefix('*')?;
    Some(format!("{start}{ANY_LABEL}{end}").replace('*', ANY_LABEL))
}

/// Parses host patterns, skipping regular expressions because they are slow to compile.
pub(super) fn parse_non_regex(hosts: &[String]) -> Vec<DomainPattern> {
    let plain = hosts.iter().filter(|text| !text.starts_with('/'));
    plain
        .filter_map(|text| DomainPattern::parse(text).ok())
        .collect()
}

impl Site {
    pub(super) fn requires_certificate(&self) -> bool {
        self.access()
            .is_some_and(|access| access.requires_certificate())
    }
}

impl Snapshot {
    pub(super) fn namespace_hosts(&self, namespace: &str) -> Option<&NamespaceHosts> {
        self.domains.hosts.get(namespace)
    }

    /// Returns the namespace's domain patterns that may be reachable without a client certificate
    /// on at least one port.
    pub(super) fn public_patterns(&self, namespace: &str) -> impl Iterator<Item = &DomainPattern> {
        let on_all_ports = self.namespace_hosts(namespace).into_iter();
        let ports = self.domains.by_port.values();
        let on_some_ports = ports
            .flat_map(|port| &port.mtls_hosts)
            .filter(move |(_, rule)| namespace == "default" && !rule.requires_certificate())
            .map(|(pattern, _)| pattern);
        on_all_ports
            .flat_map(|all| &all.public)
            .chain(on_some_ports)
    }

    pub(super) fn has_mtls(&self, namespace: &str) -> bool {
        let mut ports = self.domains.by_port.values();
        self.namespace_hosts(namespace)
            .is_some_and(|all| all.has_mtls)
            || namespace == "default" && ports.any(|port| !port.mtls_hosts.is_empty())
    }

    /// Returns whether `host`, which resolves to `site`, requires a client certificate on `port`.
    pub(super) fn requires_certificate_on(&self, site: &Site, host: &str, port: u16) -> bool {
        match self.overriding_rule(site, host, port) {
            Some(rule) => rule.requires_certificate(),
            None => site.requires_certificate(),
        }
    }

    /// Returns the site for `host` if it belongs to `namespace`.
    pub(super) fn site_in(&self, namespace: &str, host: &str) -> Option<&Site> {
        self.site(host)
            .filter(|site| **site.namespace() == *namespace)
    }

    /// Returns whether every host in the namespace that matches `hosts` requires a client
    /// certificate on each of `ports`. An empty list means all hosts or ports. Returns `false` if
    /// uncertain.
    pub(super) fn all_require_certificate(
        &self,
        namespace: &str,
        hosts: &[String],
        ports: &[u16],
    ) -> bool {
        if self.require_certificate_everywhere(namespace, hosts) {
            return true;
        }
        if namespace != "default" || ports.is_empty() || !self.has_mtls(namespace) {
            return false;
        }
        let is_required_by_ports = |pattern: &str| {
            ports
                .iter()
                .all(|port| self.port_requires_certificate(*port, pattern))
        };
        if hosts.is_empty() {
            return is_required_by_ports("*");
        }
        hosts.iter().all(|host| {
            // A regular expression may match any host.
            is_required_by_ports(if host.starts_with('/') {
                "*"
            } else {
                host.as_str()
            }) || self.require_certificate_everywhere(namespace, std::slice::from_ref(host))
        })
    }

    /// Returns whether the port-specific domains require a client certificate for every host that
    /// matches `pattern`. These domains apply only to the `default` namespace.
    fn port_requires_certificate(&self, port: u16, pattern: &str) -> bool {
        let Some(domains) = self.domains.by_port.get(&port) else {
            return false;
        };
        let Ok(pattern) = DomainPattern::parse(pattern) else {
            return false;
        };
        if matches!(pattern.kind, Kind::Exact) {
            let host = pattern.as_str();
            let site = self.site_in("default", host);
            return site.is_some_and(|site| self.requires_certificate_on(site, host, port));
        }
        let mut is_covered = false;
        for (domain, rule) in &domains.mtls_hosts {
            if rule.requires_certificate() {
                is_covered |= covers(domain, &pattern);
            } else if covers(domain, &pattern) || may_overlap(domain, &pattern) {
                return false;
            }
        }
        is_covered
    }

    /// Like [`Self::all_require_certificate`], but considers only domains without `ports`.
    fn require_certificate_everywhere(&self, namespace: &str, hosts: &[String]) -> bool {
        let Some(domains) = self.namespace_hosts(namespace).filter(|all| all.has_mtls) else {
            return false;
        };
        // If every domain requires a certificate, so do hosts that match no domain.
        if domains.public.is_empty() {
            return true;
        }
        let patterns = parse_non_regex(hosts);
        if patterns.len() < hosts.len() {
            return false;
        }
        let mut is_reachable = false;
        for pattern in &patterns {
            let site = example(pattern).and_then(|host| self.site_in(namespace, &host));
            if site.is_some_and(|site| !site.requires_certificate()) {
                return false;
            }
            let mut public = domains.public.iter();
            if public.any(|domain| may_overlap(domain, pattern)) {
                return false;
            }
            is_reachable |= site.is_some() || !matches!(pattern.kind, Kind::Exact);
        }
        is_reachable
    }
}

/// Returns whether `domain` is guaranteed to match every host that the wildcard `pattern` matches.
fn covers(domain: &DomainPattern, pattern: &DomainPattern) -> bool {
    // Match the pattern's source as if it were a host: `*.example.com` matches the string
    // `*.eu.example.com`. The domain's literal part cannot match a `*`, so the match holds whatever
    // replaces the wildcard.
    matches!(domain.kind, Kind::Wildcard { .. }) && domain.matches(pattern.as_str())
}

/// Returns whether `domain` may match some hosts of `pattern`, even if it does not match the
/// pattern's [`example`].
fn may_overlap(domain: &DomainPattern, pattern: &DomainPattern) -> bool {
    let is_suffix = |kind: &Kind| matches!(kind, Kind::Wildcard { after: false, .. });
    match (&pattern.kind, &domain.kind) {
        (Kind::Exact, _) => false,
        (_, Kind::Exact) => pattern.matches(domain.as_str()),
        (pattern_kind, other) if is_suffix(pattern_kind) && is_suffix(other) => {
            example(domain).is_some_and(|host| pattern.matches(&host))
        }
        _ => true,
    }
}
