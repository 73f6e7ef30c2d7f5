//! Summarizes the services that a route can choose. A route with a module can choose any service of
//! its namespace, so examining them for each route would take quadratic time.

use super::Compilation;
use crate::choice::ChoosableServices;
use crate::identity_headers::{GivenHeaders, Recipient, given_by, needed_by};
use dgate_core::internal::plugin::{HeaderPattern, Role};
use dgate_core::plugin::Behavior;
use dgate_model::resource::Stored;
use http::HeaderName;
use std::sync::Arc;

/// What a route needs to know about a set of services.
#[derive(Default)]
pub(super) struct ServiceSummary {
    /// Whether any service sets `hide_client`.
    pub(super) hides_client: bool,
    /// Whether any service sets `require_auth`.
    pub(super) requires_auth: bool,
    /// Whether any service's plugins need the client's original headers.
    pub(super) compares_credentials: bool,
    /// Whether any service's plugins call a `tokenCost` hook.
    pub(super) has_cost_modules: bool,
    /// The services that set `timeouts.ping`.
    pub(super) with_ping: Vec<Arc<Stored>>,
    /// The names of the services whose order of plugins has problems.
    pub(super) with_problems: Vec<Arc<str>>,
    pub(super) identity: ServiceIdentity,
}

/// What the plugins of a set of services do with identity headers, on whichever route.
#[derive(Default)]
pub(super) struct ServiceIdentity {
    pub(super) given: GivenHeaders,
    pub(super) needed: Vec<HeaderName>,
    /// The names of the services whose plugins could copy one of a route's identity headers.
    pub(super) copying: Vec<String>,
}

impl Compilation<'_> {
    pub(super) fn summarize_services(
        &self,
        namespace: &str,
        services: &ChoosableServices,
    ) -> ServiceSummary {
        let mut summary = ServiceSummary {
            identity: self.service_identity(namespace, services),
            ..ServiceSummary::default()
        };
        for (name, service) in services {
            summary.compares_credentials |= service.compares_credentials;
            let mut declarations = service.order.declarations().iter();
            summary.has_cost_modules |= declarations.any(|own| !own.cost_modules.is_empty());
            if !service.order.plan().problems.is_empty() {
                summary.with_problems.push(name.clone());
            }
            let Some(spec) = service.spec() else {
                continue;
            };
            summary.hides_client |= spec.hide_client;
            summary.requires_auth |= spec.require_auth.is_enabled();
            if spec.timeouts.ping.is_some() {
                summary.with_ping.push(service.stored.clone());
            }
        }
        summary
    }

    fn service_identity(&self, namespace: &str, services: &ChoosableServices) -> ServiceIdentity {
        let mut identity = ServiceIdentity::default();
        let mut given: Vec<(Recipient, HeaderPattern)> = Vec::new();
        for name in services.keys() {
            let declarations = self.service_declarations(namespace, name);
            let chain: Vec<&Role> = declarations.iter().map(|own| &own.role).collect();
            identity
                .needed
                .extend(chain.iter().flat_map(|role| needed_by(role)));
            for header in given_by(&chain) {
                let recipients = self.recipients_for(namespace, name).into_iter();
                given.extend(recipients.map(|recipient| (recipient, header.clone())));
            }
            let mut behaviors = chain.iter().flat_map(|role| &role.behaviors);
            if behaviors.any(|(_, behavior)| matches!(behavior, Behavior::CopiesHeader { .. })) {
                identity.copying.push(name.to_string());
            }
        }
        identity
            .needed
            .sort_unstable_by(|a, b| a.as_str().cmp(b.as_str()));
        identity.needed.dedup();
        identity.given = given.into();
        identity
    }
}
