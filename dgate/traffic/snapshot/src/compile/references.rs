//! Validates the services, consumers and modules that plugins reference through `Setup`, and resolves the
//! additional services that each route can use: services that its plugins reference, services to
//! which plugins or circuit breakers forward its requests, and services that its modules can select
//! with `ctx.next`.

use super::super::choice::{ChoosableService, ChoosableServices, record_changes_of_service};
use super::super::order::{
    PluginOrder, RouteShape, track_client_credentials, track_upstream_headers,
};
use super::destinations::is_handler;
use super::plugins::PluginArtifact;
use super::service_summary::ServiceSummary;
use super::services::{ServiceArtifact, service_details};
use super::{Compilation, Problem, ProblemKind};
use dgate_core::Upstream;
use dgate_core::exchange::ServiceChoice;
use dgate_core::plugin::{Behavior, PluginInstance, Setup};
use dgate_model::input::DiagnosticKind;
use dgate_model::resource::{Key, Kind, MissingResource, Service, Spec, Stored};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The services that a route's plugins reference, by name.
pub(super) type ReferencedServices = BTreeMap<String, ServiceArtifact>;

/// The services of a namespace that a route can choose, compiled with their plugins.
#[derive(Default)]
pub(super) struct NamespaceServices {
    pub(super) choosable: Arc<ChoosableServices>,
    /// Whether these are all services, as a module needs them. Routes share such a set.
    pub(super) is_complete: bool,
    /// The inputs for `choosable`. Holding them also keeps the upstreams from being retired.
    sources: BTreeMap<Arc<str>, ServiceSources>,
    /// The services that these services' plugins reference.
    pub(super) referenced: ReferencedServices,
    /// Whether any of these services' plugins needs the consumers.
    pub(super) needs_consumers: bool,
    pub(super) summary: ServiceSummary,
}

/// The services to which plugins or circuit breakers can forward a route's requests, directly or
/// through each other.
#[derive(Clone, Default)]
pub(super) struct ForwardingTargets {
    /// Empty if nothing forwards requests. Otherwise, it includes the route's own service.
    pub(super) names: BTreeSet<String>,
    /// Contains at least these services. `None` if the route cannot choose a service in any way.
    pub(super) compiled: Option<Arc<NamespaceServices>>,
}

impl ForwardingTargets {
    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.compiled.as_ref().map(Arc::as_ptr) == other.compiled.as_ref().map(Arc::as_ptr)
    }

    pub(super) fn summary(&self) -> Option<&ServiceSummary> {
        Some(&self.compiled.as_ref()?.summary)
    }
}

/// The compiled parts of one selectable service, compared by pointer to detect changes.
struct ServiceSources {
    service: ServiceArtifact,
    plugins: Vec<PluginInstance>,
}

impl ServiceSources {
    fn is_same(&self, other: &Self) -> bool {
        let address = |plugin: &PluginInstance| Arc::as_ptr(&plugin.hooks).cast::<()>();
        Arc::ptr_eq(&self.service.upstream, &other.service.upstream)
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
    fn unavailable(name: Arc<str>, stored: &Arc<Stored>) -> Option<Self> {
        Some(Self {
            stored: stored.clone(),
            choice: ServiceChoice::new(name, u64::MAX),
            upstream: Upstream::builder().build().ok()?,
            order: PluginOrder::default(),
            outer: Default::default(),
            compares_credentials: false,
        })
    }
}

impl super::Artifacts {
    /// Returns the service set that is shared by all routes in the namespace that can select a
    /// service.
    fn namespace_services(&self, namespace: &str) -> Option<&Arc<NamespaceServices>> {
        let configured = self.routes.get(namespace).into_iter();
        let in_code = self.app.routes.values().filter(|_| namespace == "default");
        let mut routes = configured.flat_map(|all| all.values()).chain(in_code);
        routes.find_map(|route| route.namespace_services())
    }

    /// The services to which the global plugins and those of `owners` can send a client's request.
    pub(super) fn forwarded_by_plugins(&self, owners: impl Iterator<Item = Key>) -> Vec<String> {
        let mut plugins = self.plugins_for(owners);
        plugins.retain(|plugin| is_handler(&plugin.plugged.hooks));
        let references = plugins.iter().flat_map(|plugin| &plugin.declared.services);
        references.map(|service| service.name.clone()).collect()
    }
}

impl Compilation<'_> {
    /// Compiles a namespace's services with their plugins, reusing the previous result if nothing
    /// changed.
    pub(super) fn namespace_services(&mut self, namespace: &str) -> Arc<NamespaceServices> {
        if let Some(known) = self.complete_services.get(namespace) {
            return known.clone();
        }
        let services = match self.artifacts.namespace_services(namespace).cloned() {
            Some(current) => current,
            None => {
                let previous = self.old.and_then(|old| old.namespace_services(namespace));
                let all = self.state.of_kind_in_namespace(Kind::Service, namespace);
                let names: BTreeSet<_> = all.map(|(key, _)| key.name.clone()).collect();
                self.compile_services(namespace, &names, true, previous)
            }
        };
        self.complete_services
            .insert(namespace.to_owned(), services.clone());
        services
    }

    /// Finds and compiles the services in `pending`, and those to which they forward requests.
    /// `route_service` is the route's own service. Returns `None` if a service is missing or
    /// invalid, which is reported elsewhere.
    pub(super) fn forwarding_targets(
        &mut self,
        namespace: &str,
        mut pending: Vec<String>,
        route_service: Option<&str>,
        previous: Option<&ForwardingTargets>,
    ) -> Option<ForwardingTargets> {
        if pending.is_empty() {
            return Some(ForwardingTargets::default());
        }
        pending.extend(route_service.map(str::to_owned));
        let mut names = BTreeSet::new();
        let mut may_choose = false;
        while let Some(name) = pending.pop() {
            if names.contains(&name) {
                continue;
            }
            let key = Key::new(Kind::Service, namespace, &*name);
            let service = self.service_sources(&key)?.service;
            if route_service != Some(&*name)
                && let Some(modules) = self.artifacts.modules.get(namespace)
            {
                let plugins = service.stored.spec.plugins().iter();
                let mut listed = plugins.filter_map(|usage| usage.module());
                may_choose |= listed.any(|module| modules.may_call_services(module));
            }
            pending.extend(service.fallback.map(|stored| stored.spec.key().name));
            pending.extend(self.artifacts.forwarded_by_plugins([key].into_iter()));
            names.insert(name);
        }
        let compiled = if may_choose {
            self.namespace_services(namespace)
        } else {
            let previous = previous.and_then(|previous| previous.compiled.as_ref());
            self.compile_services(namespace, &names, false, previous)
        };
        Some(ForwardingTargets {
            names,
            compiled: Some(compiled),
        })
    }

    /// Creates a service's plugins. Returns `None` if the service or one of them does not compile.
    fn service_sources(&mut self, key: &Key) -> Option<ServiceSources> {
        let services = self.artifacts.services.get(&key.namespace)?;
        let service = services.get(&*key.name)?.clone();
        let listed = service.stored.spec.plugins();
        let setup = Setup::new(&*key.namespace, format!("service/{}", key.name));
        let plugins = self.plugins(Some(key), listed, &setup);
        if plugins.len() < listed.len() || self.is_broken(key) {
            return None;
        }
        Some(ServiceSources { service, plugins })
    }

    /// Compiles the named services with their plugins. Returns `previous` if nothing changed.
    fn compile_services(
        &mut self,
        namespace: &str,
        names: &BTreeSet<String>,
        is_complete: bool,
        previous: Option<&Arc<NamespaceServices>>,
    ) -> Arc<NamespaceServices> {
        let state = self.state;
        let previous = previous.cloned().unwrap_or_default();
        let mut all = NamespaceServices {
            is_complete,
            ..NamespaceServices::default()
        };
        let mut choosable = ChoosableServices::new();
        let mut is_unchanged = previous.is_complete == is_complete;
        for name in names {
            let key = Key::new(Kind::Service, namespace, &**name);
            let name = Arc::<str>::from(name.as_str());
            let Some(stored) = state.get(&key) else {
                continue;
            };
            let Spec::Service(spec) = &stored.spec else {
                continue;
            };
            let Some(sources) = self.service_sources(&key) else {
                let unavailable = ChoosableService::unavailable(name.clone(), stored);
                choosable.extend(unavailable.map(|service| (name, Arc::new(service))));
                continue;
            };
            let is_same = previous
                .sources
                .get(&name)
                .is_some_and(|old| old.is_same(&sources));
            let compiled = match previous.choosable.get(&name) {
                Some(old) if is_same => old.clone(),
                _ => Arc::new(self.choosable_service(&key, spec, &sources)),
            };
            is_unchanged &= is_same;
            all.needs_consumers |= compiled.order.authenticates();
            let services = self.artifacts.services.get(namespace);
            for plugin in (0..).map_while(|at| self.artifacts.plugins.get(&(Some(key.clone()), at)))
            {
                let entry = self.compiler.registry.get(&plugin.usage.name);
                all.needs_consumers |= entry.is_some_and(|entry| entry.consumers());
                for reference in &plugin.declared.services {
                    let found = services.and_then(|services| services.get(reference.name.as_str()));
                    all.referenced
                        .extend(found.map(|found| (reference.name.clone(), found.clone())));
                }
            }
            choosable.insert(name.clone(), compiled);
            all.sources.insert(name, sources);
        }
        if is_unchanged
            && all.sources.len() == previous.sources.len()
            && choosable.keys().eq(previous.choosable.keys())
            && self.are_services_unchanged(namespace, &previous.referenced)
        {
            return previous;
        }
        all.summary = self.summarize_services(namespace, &choosable);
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
        let handler_order = self.handler_order([&sources.service.stored].into_iter());
        let shape = RouteShape {
            lacks_marks: !self.state.has_entry_positions(),
            ..RouteShape::with_service(handler_order)
        };
        order.plan_stages(&members, &[], shape);
        let running = order.arrange(&members);
        let forwards = sources.service.fallback.is_some()
            || running.iter().any(|member| {
                member.declares(&Behavior::ForwardsRequests)
                    || is_handler(&member.plugged.hooks) && !member.declared.services.is_empty()
            });
        // The request may be forwarded to a service with `require_auth`.
        let compares_credentials = (spec.require_auth.is_enabled() || forwards)
            && order.watch_supplied_credentials(&members, true);
        if spec.hide_client {
            order.wrap_plugins(&members, track_client_credentials);
            order.wrap_plugins(&members, |member| {
                track_upstream_headers(member, &spec.name)
            });
        }
        if forwards || running.iter().any(|member| member.is_module()) {
            record_changes_of_service(&mut order, &members, &spec.name, true);
        }
        let version = NEXT_VERSION.fetch_add(1, Relaxed);
        let mut choice = ServiceChoice::new(spec.name.as_str().into(), version);
        choice.service_details = Arc::new(service_details(spec));
        ChoosableService {
            stored: sources.service.stored.clone(),
            choice,
            upstream: Upstream::clone(&sources.service.upstream),
            outer: self
                .outer_layers([key.clone()])
                .without(&self.outer_layers([])),
            compares_credentials,
            order,
        }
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
                    if !self.is_partial_namespace("default") {
                        for route in self.compiler.inheriting_app_routes() {
                            found.extend(self.missing_references(route, None, plugin));
                        }
                    }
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
        let owners = [Key::namespace(namespace), route.clone()];
        let mut found = ReferencedServices::new();
        for plugin in self
            .artifacts
            .plugins_for(owners.into_iter().chain(service))
        {
            for reference in &plugin.declared.services {
                let services = self.artifacts.services.get(namespace)?;
                let service = services.get(&*reference.name)?;
                found.insert(reference.name.clone(), service.clone());
            }
        }
        Some(found)
    }

    /// Adds the services that a route reaches through `targets`, so that the route depends on them.
    pub(super) fn add_forwarding_targets(
        &self,
        referenced: &mut ReferencedServices,
        namespace: &str,
        route_service: Option<&str>,
        targets: &ForwardingTargets,
    ) {
        let services = self.artifacts.services.get(namespace);
        for name in &targets.names {
            if route_service != Some(name.as_str())
                && let Some(service) = services.and_then(|all| all.get(name.as_str()))
            {
                referenced.insert(name.clone(), service.clone());
            }
        }
        if let Some(all) = &targets.compiled {
            referenced.extend(all.referenced.clone());
        }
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
