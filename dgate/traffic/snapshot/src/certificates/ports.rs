//! Applies port-specific domains. A domain with `ports` overrides a host's certificate or mutual
//! TLS (`mtls`) settings on those listeners, but never changes the host's namespace.
//!
//! A host first resolves to a `Site`, which contains its namespace and the access rules for all
//! ports. `ListenerAccess::find` then applies the `PortRule` that matches the host on the request's
//! port.

use super::Access;
use crate::domain::{DomainPattern, DomainTable, Rank};
use crate::{Site, Snapshot};
use dgate_model::tls::ClientAuth;
use std::sync::Arc;

/// The domains that list one port.
pub(crate) struct PortDomains {
    /// The precedence of each domain pattern. A TCP stream on the same port cannot capture a server
    /// name that one of these patterns matches more specifically.
    pub(crate) names: DomainTable<Rank>,
    /// The rule for each host pattern. Domains with `certificate_only` have no rule.
    pub(crate) rules: DomainTable<Arc<PortRule>>,
    /// The patterns of the domains with `mtls`, for the access audit.
    pub(crate) mtls_hosts: Vec<(DomainPattern, Arc<PortRule>)>,
    #[cfg(feature = "tls")]
    pub(crate) certificates: DomainTable<super::RankedCertificate>,
}

/// A port-specific domain's client certificate requirements, shared by all of its patterns.
pub(crate) struct PortRule {
    pub(crate) priority: i32,
    pub(crate) client_auth: Option<Arc<ClientAuth>>,
    #[cfg(feature = "tls")]
    pub(crate) tls: Option<Arc<super::DomainTls>>,
}

impl PortRule {
    pub(crate) fn requires_certificate(&self) -> bool {
        self.client_auth.as_ref().is_some_and(|auth| auth.required)
    }

    /// Returns whether this rule's `mtls` overrides the site's. A required certificate takes
    /// precedence, followed by the higher priority.
    fn overrides(&self, site: &Site) -> bool {
        let Some(port_auth) = &self.client_auth else {
            return false;
        };
        let Some(other) = site.access().and_then(|access| access.client_auth.as_ref()) else {
            return true;
        };
        // `i32::MIN` marks a `certificate_only` domain, which inherits `mtls` from another domain.
        let priority = site
            .domain
            .as_ref()
            .map(|domain| domain.priority)
            .filter(|priority| *priority != i32::MIN);
        (port_auth.required, self.priority) >= (other.required, priority.unwrap_or(0))
    }
}

/// The access rules of a host on one listener.
#[derive(Default)]
pub struct ListenerAccess<'s> {
    pub redirect_https: bool,
    pub client_auth: Option<&'s Arc<ClientAuth>>,
    /// Whether the connection's server name (SNI) belongs to a different domain on this port.
    pub is_misdirected: bool,
}

impl Snapshot {
    /// Returns the rules for `port`, which apply only to the `default` namespace.
    fn port_rules(&self, site: &Site, port: u16) -> Option<&DomainTable<Arc<PortRule>>> {
        let domains = self.domains.by_port.get(&port)?;
        (&**site.namespace() == "default").then_some(&domains.rules)
    }

    /// Returns the rule that overrides the site's `mtls` for `host`. A more specific rule without
    /// `mtls` does not remove the requirement.
    pub(crate) fn overriding_rule(
        &self,
        site: &Site,
        host: &str,
        port: u16,
    ) -> Option<&Arc<PortRule>> {
        let rule = self
            .port_rules(site, port)?
            .find_if(host, |rule| rule.client_auth.is_some())?;
        rule.overrides(site).then_some(rule)
    }
}

impl<'s> ListenerAccess<'s> {
    /// Returns the rules for a host that resolves to `site`. Most hosts have none.
    #[inline]
    pub fn find(
        snapshot: &'s Snapshot,
        site: &'s Site,
        host: &str,
        port: u16,
        server_name: Option<&str>,
    ) -> Option<Self> {
        let domain_access = site.access().map(Self::from);
        let Some(rules) = snapshot.port_rules(site, port) else {
            return domain_access;
        };
        let Some(rule) = rules.find(host) else {
            return domain_access;
        };
        let mut access = domain_access.unwrap_or_default();
        if let Some(overriding) = snapshot.overriding_rule(site, host, port) {
            access.client_auth = overriding.client_auth.as_ref();
        }
        let sni_rule = server_name.and_then(|name| rules.find(name));
        access.is_misdirected = sni_rule.is_some_and(|other| !Arc::ptr_eq(other, rule));
        Some(access)
    }
}

impl<'s> From<&'s Access> for ListenerAccess<'s> {
    fn from(access: &'s Access) -> Self {
        Self {
            redirect_https: access.redirect_https,
            client_auth: access.client_auth.as_ref(),
            is_misdirected: false,
        }
    }
}
