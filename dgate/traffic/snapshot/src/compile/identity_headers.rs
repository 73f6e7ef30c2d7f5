//! Determines which upstreams a route reaches, and which [identity headers](crate::identity_headers)
//! it gives them.

use super::super::destination::hash;
use super::super::identity_headers::{Recipient, RouteIdentity, given_by, needed_by};
use super::Compilation;
use super::routes::RouteArtifact;
use dgate_core::internal::plugin::{Declarations, HeaderPattern, Role};
use dgate_core::plugin::Behavior;
use dgate_model::resource::{Key, Kind, Spec};
use http::HeaderName;
use std::collections::BTreeSet;

impl Compilation<'_> {
    /// Works from the listed plugins, so that a route that is out of service still protects its
    /// upstream on the other routes.
    pub(super) fn route_identity(&self, key: &Key, artifact: &RouteArtifact) -> RouteIdentity {
        let namespace = key.namespace.as_str();
        let own_service = match &artifact.stored.spec {
            Spec::Route(spec) => spec.service.as_deref(),
            _ => None,
        };
        let service_key = own_service.map(|name| Key::new(Kind::Service, namespace, name));
        let owners = [Key::namespace(namespace)].into_iter().chain(service_key);
        let listed = self.artifacts.plugins_for(owners.chain([key.clone()]));
        let of_modules = self.role_of_listed_modules(namespace, &artifact.stored.spec);
        let plugins = listed.iter().map(|plugin| &plugin.declared.role);
        let chain: Vec<&Role> = plugins.chain([&of_modules]).collect();

        let mut services: Vec<String> = Vec::new();
        let mut recipients: BTreeSet<Recipient> = BTreeSet::new();
        let headers = given_by(&chain);
        let choosable = artifact
            .namespace_services()
            .map(|all| &all.summary.identity);
        // The stack of a route defined in code may reach any upstream.
        let reaches_any = choosable.is_some() || artifact.route.resources.is_none();
        if reaches_any {
            recipients.insert(Recipient::Chosen);
        }
        if let Some(all) = choosable {
            if !headers.is_empty() {
                services.clone_from(&all.copying);
            }
        } else {
            let references = listed.iter().flat_map(|plugin| &plugin.declared.services);
            let referenced = references.map(|reference| reference.name.clone());
            let first = referenced.chain(own_service.map(str::to_owned)).collect();
            services.extend(self.services_reached_from(namespace, first));
            for name in &services {
                recipients.extend(self.recipients_for(namespace, name));
            }
            for destination in &artifact.route.destinations {
                recipients.extend(destination.keys().into_iter().map(Recipient::Known));
            }
        }

        let mut given: Vec<(Recipient, HeaderPattern)> = Vec::new();
        for recipient in &recipients {
            given.extend(headers.iter().map(|header| (*recipient, header.clone())));
        }
        let mut needed: Vec<HeaderName> = chain.iter().flat_map(|role| needed_by(role)).collect();
        needed.extend(choosable.iter().flat_map(|all| &all.needed).cloned());
        // The plugins of the other services run after the route's.
        for name in &services {
            if own_service == Some(name.as_str()) {
                continue;
            }
            let mut longer_chain = chain.clone();
            for declared in self.service_declarations(namespace, name) {
                longer_chain.push(&declared.role);
                needed.extend(needed_by(&declared.role));
            }
            for header in given_by(&longer_chain).difference(&headers) {
                let recipients = self.recipients_for(namespace, name).into_iter();
                given.extend(recipients.map(|recipient| (recipient, header.clone())));
            }
        }
        needed.sort_unstable_by(|a, b| a.as_str().cmp(b.as_str()));
        needed.dedup();

        if reaches_any {
            recipients = BTreeSet::from([Recipient::All]);
        } else {
            recipients.insert(Recipient::Chosen);
        }
        RouteIdentity {
            given: given.into(),
            given_by_services: choosable.map(|all| all.given.clone()),
            recipients: recipients.into_iter().collect(),
            needed: needed.into(),
        }
    }

    /// Declares the identity headers of the items in a route's `modules`.
    fn role_of_listed_modules(&self, namespace: &str, route: &Spec) -> Role {
        let mut role = Role::default();
        if let Spec::Route(route) = route
            && let Some(modules) = self.artifacts.modules.get(namespace)
        {
            for pattern in route
                .modules
                .iter()
                .flat_map(|name| modules.identity_headers(name))
            {
                let behavior = Behavior::ReservesHeader(pattern.text());
                role.behaviors.push((String::new(), behavior));
            }
        }
        role
    }

    /// Returns the `pending` services, and the services that their fallbacks and plugins lead to.
    fn services_reached_from(&self, namespace: &str, mut pending: Vec<String>) -> BTreeSet<String> {
        let all = self.artifacts.services.get(namespace);
        let mut reached = BTreeSet::new();
        while let Some(name) = pending.pop() {
            if !reached.insert(name.clone()) {
                continue;
            }
            let service = all.and_then(|all| all.get(name.as_str()));
            let fallback = service.and_then(|service| service.fallback.as_ref());
            pending.extend(fallback.map(|stored| stored.spec.key().name));
            for declared in self.service_declarations(namespace, &name) {
                let references = declared.services.iter();
                pending.extend(references.map(|reference| reference.name.clone()));
            }
        }
        reached
    }

    /// The declarations of a service's own plugins.
    pub(super) fn service_declarations(
        &self,
        namespace: &str,
        service: &str,
    ) -> Vec<&Declarations> {
        let key = Key::new(Kind::Service, namespace, service);
        let listed = self.artifacts.plugins_for([key].into_iter());
        let own = listed.into_iter().filter(|plugin| plugin.owner.is_some());
        own.map(|plugin| &**plugin.declared).collect()
    }

    pub(super) fn recipients_for(&self, namespace: &str, service: &str) -> Vec<Recipient> {
        let key = Key::new(Kind::Service, namespace, service);
        let destination = self.artifacts.destination_of(&key);
        let mut keys = destination.map(|found| found.keys()).unwrap_or_default();
        keys.push(hash((Kind::Service, service)));
        keys.into_iter().map(Recipient::Known).collect()
    }
}
