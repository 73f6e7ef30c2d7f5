//! Validates the services, consumers and modules that plugins reference through `Setup`, and resolves the
//! additional services that each route can use: services that its plugins reference, and services
//! that its modules can select with `ctx.next`.

use super::super::choice::{ChoosableService, ChoosableServices};
use super::super::order::{
    ChainMember, PluginOrder, RouteShape, track_client_credentials, track_upstream_headers,
};
use super::plugins::PluginArtifact;
use super::services::ServiceArtifact;
use super::{Compilation, Problem, ProblemKind};
use dgate_core::Upstream;
use dgate_core::plugin::{Behavior, PluginInstance, Setup};
use dgate_model::input::DiagnosticKind;
use dgate_model::resource::{Key, Kind, MissingResource, Service, Spec, Stored};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The services that a route's plugins reference, by name.
pub(super) type ReferencedServices = BTreeMap<String, ServiceArtifact>;

/// All services of a namespace, for the routes whose modules can choose one.
#[derive(Default)]
pub(super) struct NamespaceServices {
    pub(super) choosable: Arc<ChoosableServices>,
    /// The inputs for `choosable`. Holding them also keeps the upstreams from being retired.
    sources: BTreeMap<Arc<str>, ServiceSources>,
    /// The services that these services' plugins reference.
    pub(super) referenced: ReferencedServices,
    /// Whether any of these services' plugins needs the consumers.
    pub(super) needs_consumers: bool,
}

/// The compiled parts of one selectable service, compared by pointer to detect changes.
struct ServiceSources {
    service: ServiceArtifact,
    fallback: Option<ServiceArtifact>,
    plugins: Vec<PluginInstance>,
}

impl ServiceSources {
    fn is_same(&self, other: &Self) -> bool {
        let upstream = |service: &ServiceArtifact| Arc::as_ptr(&service.upstream);
        let address = |plugin: &PluginInstance| Arc::as_ptr(&plugin.hooks).cast::<()>();
        upstream(&self.service) == upstream(&other.service)
            && self.fallback.as_ref().map(upstream) == other.fallback.as_ref().map(upstream)
            && self
                .plugins
                .iter()
                .map(address)
                .eq(other.plugins.iter().map(address))
    }
}

impl ChoosableService {
    /// Creates the stand-in for a service that does not compile. It has no endpoints, so a call gets
    /// 503 and cannot skip the service's plugins.
    fn unavailable(stored: &Arc<Stored>) -> Option<Self> {
        Some(Self {
            stored: stored.clone(),
            version: u64::MAX,
            upstream: Upstream::builder().build().ok()?,
            fallback: None,
            order: PluginOrder::default(),
            outer: Default::default(),
            changes_body: false,
        })
    }
}

impl super::Artifacts {
    /// Returns the service set that is shared by all routes in the namespace that can select a
    /// service.
    fn namespace_services(&self, namespace: &str) -> Option<&Arc<NamespaceServices>> {
        let mut routes = self.routes.get(namespace)?.values();
        routes.find_map(|route| route.namespace_services())
    }
}

impl Compilation<'_> {
    /// Compiles a namespace's services with their plugins, reusing the previous result if nothing
    /// changed.
    pub(super) fn namespace_services(&mut self, namespace: &str) -> Arc<NamespaceServices> {
        if let Some(current) = self.artifacts.namespace_services(namespace) {
            return current.clone();
        }
        let previous = self.old.and_then(|old| old.namespace_services(namespace));
        let previous = previous.cloned().unwrap_or_default();
        let services = self
            .artifacts
            .services
            .get(namespace)
            .cloned()
            .unwrap_or_default();
        let mut all = NamespaceServices::default();
        let mut choosable = ChoosableServices::new();
        let mut is_unchanged = true;
        for (name, service) in services.iter() {
            let Spec::Service(spec) = &service.stored.spec else {
                continue;
            };
            let key = service.stored.spec.key();
            let setup = Setup::new(namespace, format!("service/{name}"));
            self.check_api_key_leak(&key, spec);
            let fallback = service
                .fallback
                .as_ref()
                .map(|stored| stored.spec.key().name);
            let sources = ServiceSources {
                service: service.clone(),
                fallback: fallback
                    .and_then(|name| services.get(name.as_str()))
                    .cloned(),
                plugins: self.plugins(Some(&key), &spec.plugins, &setup),
            };
            if sources.plugins.len() < spec.plugins.len() || self.is_broken(&key) {
                continue;
            }
            let is_same = previous
                .sources
                .get(name)
                .is_some_and(|old| old.is_same(&sources));
            let compiled = match previous.choosable.get(name) {
                Some(old) if is_same => old.clone(),
                _ => Arc::new(self.choosable_service(&key, spec, &sources)),
            };
            is_unchanged &= is_same;
            all.needs_consumers |= compiled.order.authenticates();
            for plugin in (0..).map_while(|at| self.artifacts.plugins.get(&(Some(key.clone()), at)))
            {
                let entry = self.compiler.registry.get(&plugin.usage.name);
                all.needs_consumers |= entry.is_some_and(|entry| entry.consumers());
                for reference in &plugin.declared.services {
                    let found = services.get(reference.name.as_str()).cloned();
                    all.referenced
                        .extend(found.map(|found| (reference.name.clone(), found)));
                }
            }
            choosable.insert(name.clone(), compiled);
            all.sources.insert(name.clone(), sources);
        }
        for (key, stored) in self.state.of_kind_in_namespace(Kind::Service, namespace) {
            if !choosable.contains_key(&*key.name)
                && let Some(unavailable) = ChoosableService::unavailable(stored)
            {
                choosable.insert(key.name.as_str().into(), Arc::new(unavailable));
            }
        }
        if is_unchanged
            && all.sources.len() == previous.sources.len()
            && choosable.keys().eq(previous.choosable.keys())
        {
            return previous;
        }
        all.choosable = Arc::new(choosable);
        Arc::new(all)
    }

    fn choosable_service(
        &self,
        key: &Key,
        spec: &Service,
        sources: &ServiceSources,
    ) -> ChoosableService {
        static NEXT_VERSION: AtomicU64 = AtomicU64::new(0);
        let listed = self.artifacts.plugins_for([key.clone()].into_iter());
        let members = self.members(&key.namespace, &listed);
        let plugins = sources.plugins.clone();
        let mut order = PluginOrder::new(&self.compiler.registry, &[&spec.plugins], plugins, &[]);
        order.repair(&members);
        let fallback = sources.fallback.as_ref();
        // A plugin such as `traffic-split` may forward the request to a service with
        // `require_auth`.
        let forwards = members
            .iter()
            .any(|member| member.declares(&Behavior::ForwardsRequests));
        if spec.require_auth.is_enabled()
            || fallback.is_some_and(ServiceArtifact::requires_auth)
            || forwards
        {
            order.watch_supplied_credentials(&members, true);
        }
        if spec.hide_client {
            order.wrap_plugins(&members, track_client_credentials);
            order.wrap_plugins(&members, |member| {
                track_upstream_headers(member, &spec.name)
            });
        }
        let handler_order = self.handler_order([&sources.service.stored].into_iter());
        let route = RouteShape::with_service(handler_order);
        order.plan_stages(&order.arrange(&members), &[], route);
        let upstream = |service: &ServiceArtifact| Upstream::clone(&service.upstream);
        ChoosableService {
            stored: sources.service.stored.clone(),
            version: NEXT_VERSION.fetch_add(1, Relaxed),
            upstream: upstream(&sources.service),
            fallback: sources.fallback.as_ref().map(upstream),
            outer: self
                .outer_layers([key.clone()])
                .without(&self.outer_layers([])),
            changes_body: order
                .arrange(&members)
                .iter()
                .any(ChainMember::transforms_body),
            order,
        }
    }

    /// Rejects configurations that would leak a third-party API key to a second service. A
    /// fallback, `traffic-split` and `mirror` all forward the request after the first service's
    /// plugins have added the key. `at` is the key of the service or of one of its routes.
    pub(super) fn check_api_key_leak(&mut self, at: &Key, service: &Service) {
        if !service.hide_client {
            return;
        }
        let mut owners = vec![Key::new(Kind::Service, &*at.namespace, &*service.name)];
        let is_route = at.kind == Kind::Route;
        if is_route {
            owners.insert(0, Key::namespace(&at.namespace));
            owners.push(at.clone());
        }
        let mut plugins = self.artifacts.plugins_for(owners.into_iter());
        // Global plugins apply to a service only through a route.
        plugins.retain(|plugin| is_route || plugin.owner.is_some());
        let members = self.members(&at.namespace, &plugins);
        let writer = members.iter().find(|member| {
            member.listing.owner == Some(Kind::Service)
                && member.settings.has_secrets
                && member.declares(&Behavior::WritesForUpstream)
        });
        let Some(writer) = writer else {
            return;
        };
        let artifact = self
            .artifacts
            .services
            .get(&at.namespace)
            .and_then(|all| all.get(&*service.name));
        let has_fallback = artifact.is_some_and(|artifact| artifact.fallback.is_some());
        let forwards = |member: &&ChainMember<'_>| member.declares(&Behavior::ForwardsRequests);
        let forwarder = match members.iter().find(forwards) {
            Some(plugin) => format!("plugin `{}`", plugin.name()),
            None if has_fallback => "the fallback of its circuit breaker".to_owned(),
            None => return,
        };
        let detail = format!(
            "service `{}` has `hide_client` and a secret in `{}`, which {forwarder} would send to another service: choose between providers with `ctx.next`, or list the transform on the route if both accept the same key",
            service.name,
            writer.name()
        );
        self.invalid(at, "", detail);
    }

    /// Reports references to missing resources. Unchanged plugins are checked too, because the
    /// resource may have been deleted. A global plugin's problems are reported on each route,
    /// because references resolve in the route's namespace.
    pub(super) fn check_references(&mut self) {
        let mut found = Vec::new();
        for ((owner, at), plugin) in self.artifacts.plugins.needing_checks() {
            let declared = &plugin.declared;
            if declared.services.is_empty()
                && declared.consumers.is_empty()
                && declared.cost_modules.is_empty()
            {
                continue;
            }
            match owner {
                Some(owner) if self.is_partial_namespace(&owner.namespace) => {}
                Some(owner) => found.extend(self.missing_references(owner, Some(*at), plugin)),
                None => {
                    let has_missing = |namespace: &&String| {
                        !self
                            .missing_references(&Key::namespace(namespace), None, plugin)
                            .is_empty()
                    };
                    let namespaces = self
                        .artifacts
                        .routes
                        .iter()
                        .map(|(name, _)| name)
                        .filter(has_missing);
                    let routes = namespaces.flat_map(|namespace| {
                        self.state.of_kind_in_namespace(Kind::Route, namespace)
                    });
                    found.extend(
                        routes.flat_map(|(route, _)| self.missing_references(route, None, plugin)),
                    );
                }
            }
        }
        found.sort_by(|a, b| (&a.key, &a.pointer, &a.detail).cmp(&(&b.key, &b.pointer, &b.detail)));
        self.problems.extend(found);
    }

    /// Returns the plugin's references that do not exist in the namespace of `key`. `at` is the
    /// plugin's index in that resource's list.
    fn missing_references(
        &self,
        key: &Key,
        at: Option<usize>,
        plugin: &PluginArtifact,
    ) -> Vec<Problem> {
        let services = plugin.declared.services.iter().map(|r| (Kind::Service, r));
        let consumers = plugin.declared.consumers.iter();
        let modules = plugin.declared.cost_modules.iter();
        let all = services
            .chain(consumers.map(|r| (Kind::Consumer, r)))
            .chain(modules.map(|r| (Kind::Module, r)));
        let problems = all.filter_map(|(kind, reference)| {
            let namespace = &key.namespace;
            let name = &reference.name;
            let dependency = Key::new(kind, namespace, name);
            let lacks_hook = kind == Kind::Module && self.lacks_cost_hook(&dependency);
            if self.state.get(&dependency).is_some() && !lacks_hook {
                return None;
            }
            let mut diagnostic_kind = DiagnosticKind::Other;
            let missing = if lacks_hook {
                let field = reference.pointer.trim_start_matches('/');
                format!("the module in `{field}` exports no function `tokenCost`: export one, or name another module")
            } else if plugin.secret_fields.is_empty() {
                let missing = MissingResource(dependency.clone());
                diagnostic_kind = missing.kind();
                missing.to_string()
            } else {
                let field = &reference.pointer;
                format!("the {kind} in `{field}` does not exist in namespace `{namespace}`")
            };
            let pointer = at.map(|at| format!("/plugins/{at}/config{}", reference.pointer));
            Some(Problem {
                key: key.clone(),
                other: Some(dependency),
                pointer: pointer.unwrap_or_default(),
                detail: format!("plugin `{}`: {missing}", plugin.usage.name),
                kind: ProblemKind::Invalid,
                diagnostic_kind,
                source_position: None,
            })
        });
        problems.collect()
    }

    /// Returns the services that a route's plugins reference, or `None` if one is missing or
    /// invalid, which is reported elsewhere.
    pub(super) fn referenced_services(
        &self,
        route: &Key,
        service: Option<&str>,
    ) -> Option<ReferencedServices> {
        let namespace = &route.namespace;
        let service = service.map(|name| Key::new(Kind::Service, namespace, name));
        let owners = [None, Some(Key::namespace(namespace)), Some(route.clone())];
        let mut found = ReferencedServices::new();
        for owner in owners.into_iter().chain(service.map(Some)) {
            let plugins = (0..).map_while(|at| self.artifacts.plugins.get(&(owner.clone(), at)));
            for reference in plugins.flat_map(|plugin| &plugin.declared.services) {
                let service = self
                    .artifacts
                    .services
                    .get(namespace)?
                    .get(&*reference.name)?;
                found.insert(reference.name.clone(), service.clone());
            }
        }
        Some(found)
    }

    /// Whether the services of a compiled route are still the same.
    pub(super) fn are_services_unchanged(
        &self,
        namespace: &str,
        services: &ReferencedServices,
    ) -> bool {
        services.iter().all(|(name, old)| {
            let all = self.artifacts.services.get(namespace);
            all.and_then(|all| all.get(name.as_str()))
                .is_some_and(|new| new.is_same(old))
        })
    }
}
