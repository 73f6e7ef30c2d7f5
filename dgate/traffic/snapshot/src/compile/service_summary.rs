//! Summarizes the services that a route can choose. A route with a module can choose any service of
//! its namespace, so examining them for each route would take quadratic time.

use super::Compilation;
use super::identity_headers::ServiceIdentity;
use crate::choice::ChoosableServices;
use dgate_model::resource::Stored;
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
}
