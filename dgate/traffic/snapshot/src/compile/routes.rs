//! Compiles each route into a layer stack. `route_inputs` collects the resources that the route
//! depends on. If they are unchanged, the previous `RouteArtifact` is reused. Otherwise,
//! `build_route` creates and orders the plugins, and assembles the stack.

use super::super::CompiledRoute;
use super::super::ambiguity::RouteResources;
use super::super::choice::{Chooser, RouteServices, record_changes_of_service, token_issuers};
use super::super::host_groups::HostGroups;
use super::super::order::{
    ChainMember, PluginOrder, RouteModule, RouteShape, track_client_credentials,
    track_upstream_headers,
};
use super::super::router::{Audience, Pattern};
use super::super::{route_index, stack, upstream};
use super::app_route::AppRouteSource;
use super::cache_scopes::CachedRoute;
use super::consumers::NamedConsumer;
use super::cost_modules::CostModuleVersions;
use super::destinations::is_handler;
use super::dropped_parameters::can_omit_from_cache_key;
use super::modules::ModuleArtifacts;
use super::references::{ForwardingTargets, NamespaceServices, ReferencedServices};
use super::route_info::{RouteSpecs, add_referenced_services, ping_layer, route_metrics};
use super::services::UpstreamLease;
use super::{Compilation, secrets};
use dgate_core::exchange::RouteInfo;
use dgate_core::internal::placeholder::RequestParts;
use dgate_core::layer::BodyLimitLayer;
use dgate_core::plugin::{Behavior, PluginInstance, Setup};
use dgate_core::{Hooks, Upstream};
use dgate_model::config::PluginUse;
use dgate_model::input::{Diagnostic, DiagnosticKind, Span};
use dgate_model::resource::rollout::Percent;
use dgate_model::resource::{self, Key, Kind, MissingResource, SharedMap, Spec, Stored};
use dgate_pattern::path_regex::has_regex;
use std::sync::Arc;

/// The routes of a namespace by name.
pub(super) type Routes = SharedMap<Arc<str>, RouteArtifact>;

/// A compiled route, with the dependencies that determine when it must be recompiled.
#[derive(Clone)]
pub(super) struct RouteArtifact {
    pub(super) stored: Arc<Stored>,
    /// `None` if the route failed to compile.
    inputs: Option<RouteInputs>,
    pub(super) route: Arc<CompiledRoute>,
    pub(super) cached: Option<Arc<CachedRoute>>,
    /// The services that plugins reference. These are not part of `inputs`, because they are known
    /// only after the plugins are created.
    referenced: ReferencedServices,
    pub(super) targets: ForwardingTargets,
    /// The modules whose `tokenCost` hook the plugins call.
    cost_modules: CostModuleVersions,
    /// Keeps the service's and the fallback's upstreams from being retired while a snapshot
    /// contains this route.
    _leases: [Option<Arc<UpstreamLease>>; 2],
    /// The consumers that the route's plugins reference.
    pub(super) consumers: Vec<NamedConsumer>,
    /// The parsed paths, cached only if all are valid and one contains a regular expression. Other
    /// paths are cheap to parse again.
    pub(super) paths: Option<Arc<[Pattern]>>,
}

impl RouteArtifact {
    /// Creates the stand-in for a route that fails to compile, or needs a resource that does.
    pub(super) fn unavailable(key: &Key, stored: &Arc<Stored>, outer: stack::OuterLayers) -> Self {
        let paths = match &stored.spec {
            Spec::Route(spec) => spec.effective_paths().into_owned(),
            _ => Vec::new(),
        };
        let route = CompiledRoute {
            outer,
            latest: Some(Arc::default()),
            resources: Some(RouteResources {
                route: stored.clone(),
                service: None,
            }),
            ..CompiledRoute::unavailable(&key.namespace, &key.name, paths)
        };
        Self {
            stored: stored.clone(),
            inputs: None,
            _leases: [None, None],
            route: Arc::new(route),
            cached: None,
            referenced: ReferencedServices::new(),
            targets: ForwardingTargets::default(),
            cost_modules: CostModuleVersions::new(),
            consumers: Vec::new(),
            paths: None,
        }
    }

    pub(super) fn has_modules(&self) -> bool {
        self.inputs
            .as_ref()
            .is_none_or(|inputs| inputs.all_modules().next().is_some())
            || !self.cost_modules.is_empty()
            || self.referenced.values().any(|service| {
                let mut plugins = service.stored.spec.plugins().iter();
                plugins.any(|usage| usage.module().is_some())
            })
    }

    /// Returns the namespace's services if a module can select one for the route's requests.
    pub(super) fn namespace_services(&self) -> Option<&Arc<NamespaceServices>> {
        self.targets.compiled.as_ref().filter(|all| all.is_complete)
    }

    /// Returns the secrets that the route depends on.
    pub(super) fn secrets(&self) -> impl Iterator<Item = &Arc<Stored>> {
        let direct = self.inputs.iter().flat_map(|inputs| &inputs.secrets);
        direct.chain(
            self.referenced
                .values()
                .flat_map(|service| service.secrets.iter().chain(&service.plugin_secrets)),
        )
    }

    /// Returns the services that the route depends on.
    pub(super) fn services(&self) -> impl Iterator<Item = &Arc<Stored>> {
        let direct = self.inputs.iter().flat_map(RouteInputs::services);
        direct.chain(self.referenced.values().map(|service| &service.stored))
    }
}

/// A newly built route, with the services and consumers that its plugins reference.
struct BuiltRoute {
    route: Arc<CompiledRoute>,
    referenced: ReferencedServices,
    targets: ForwardingTargets,
    cost_modules: CostModuleVersions,
    consumers: Vec<NamedConsumer>,
}

/// The inputs from which a route was compiled.
#[derive(Clone)]
pub(super) struct RouteInputs {
    pub(super) route: Arc<Stored>,
    pub(super) namespace: Arc<Stored>,
    pub(super) service: Option<Arc<Stored>>,
    /// The service that takes over when the circuit of `service` is open.
    pub(super) fallback: Option<Arc<Stored>>,
    pub(super) modules: Vec<Arc<dyn Hooks>>,
    /// The modules listed as `module/NAME` plugins.
    plugin_modules: Vec<Arc<dyn Hooks>>,
    /// Present if the modules can choose a service.
    namespace_services: Option<Arc<NamespaceServices>>,
    /// The secrets that the route, its plugins and its services reference.
    secrets: Vec<Arc<Stored>>,
    /// Set for a route defined in code.
    app: Option<Arc<AppRouteSource>>,
}

impl RouteInputs {
    /// Whether the global plugins and those of the namespace apply.
    fn inherits_plugins(&self) -> bool {
        let app = self.app.as_ref();
        app.is_none_or(|app| app.route.inherits_plugins)
    }

    fn services(&self) -> impl Iterator<Item = &Arc<Stored>> {
        self.service.iter().chain(&self.fallback)
    }

    /// Returns the services that the route and its plugins name, and the choosable ones that set
    /// `timeouts.ping`, possibly with duplicates.
    fn reachable_services<'a>(
        &'a self,
        referenced: &'a ReferencedServices,
        targets: &'a ForwardingTargets,
    ) -> Vec<&'a resource::Service> {
        let with_ping = targets.summary().into_iter().flat_map(|all| &all.with_ping);
        let all = self
            .services()
            .chain(referenced.values().map(|service| &service.stored))
            .chain(with_ping);
        let specs = all.filter_map(|stored| match &stored.spec {
            Spec::Service(service) => Some(&**service),
            _ => None,
        });
        specs.collect()
    }

    /// The resources that list plugins, from the least to the most specific one.
    fn plugin_owners(&self) -> impl Iterator<Item = &Arc<Stored>> {
        let owners = [
            self.inherits_plugins().then_some(&self.namespace),
            self.service.as_ref(),
            Some(&self.route),
        ];
        owners.into_iter().flatten()
    }

    /// The plugins of the namespace, the service and the route, as they are listed.
    fn plugins(&self) -> impl Iterator<Item = &PluginUse> {
        self.plugin_owners().flat_map(|owner| owner.spec.plugins())
    }

    fn all_modules(&self) -> impl Iterator<Item = &Arc<dyn Hooks>> {
        self.plugin_modules.iter().chain(&self.modules)
    }

    fn is_same(&self, other: &Self) -> bool {
        let same = |one: &Option<Arc<Stored>>, other: &Option<Arc<Stored>>| match (one, other) {
            (Some(a), Some(b)) => Arc::ptr_eq(a, b),
            (None, None) => true,
            _ => false,
        };
        // Compares only the addresses, because the same type may have several vtables.
        let address = |hooks: &Arc<dyn Hooks>| Arc::as_ptr(hooks).cast::<()>();
        let modules = self.all_modules().map(address);
        Arc::ptr_eq(&self.route, &other.route)
            && Arc::ptr_eq(&self.namespace, &other.namespace)
            && same(&self.service, &other.service)
            && same(&self.fallback, &other.fallback)
            && self.namespace_services.as_ref().map(Arc::as_ptr)
                == other.namespace_services.as_ref().map(Arc::as_ptr)
            && modules.eq(other.all_modules().map(address))
            && secrets::are_same_versions(&self.secrets, &other.secrets)
    }
}

/// Adds layers that record what the service's plugins set, so that these values survive
/// `hide_client` and never reach a different service.
fn watch_service_plugins(
    order: &mut PluginOrder,
    members: &[ChainMember<'_>],
    service: &resource::Service,
    inputs: &RouteInputs,
    targets: &ForwardingTargets,
) {
    let is_transform = |member: &ChainMember<'_>| {
        member.listing.owner == Some(Kind::Service) && member.may_transform()
    };
    if service.hide_client {
        order.wrap_plugins(members, |member| {
            is_transform(member).then(|| track_upstream_headers(member, &service.name))?
        });
    }
    if targets.compiled.is_some() {
        // A handler's changes matter only if something else can choose a service.
        let handlers = inputs.all_modules().filter(|module| is_handler(module));
        let with_handlers = !targets.names.is_empty() || handlers.count() > 1;
        record_changes_of_service(order, members, &service.name, with_handlers);
    }
}

/// The [`Setup`] for the plugins of a route.
fn plugin_setup(route: &Key) -> Setup {
    Setup::new(&*route.namespace, format!("route/{}", route.name))
}

impl Compilation<'_> {
    pub(super) fn compile_route(
        &mut self,
        key: &Key,
        stored: &Arc<Stored>,
        spec: &resource::Route,
        global: &[PluginInstance],
    ) {
        if spec.trace_sample > Some(Percent::ALL) {
            self.invalid(key, "/trace_sample", "`trace_sample` must be at most 100%");
        }
        let artifact = self.reuse_or_build(key, stored, spec, global, None);
        let artifact =
            artifact.unwrap_or_else(|| RouteArtifact::unavailable(key, stored, Default::default()));
        if artifact.route.order.depends_on_consumers() {
            self.artifacts.ordered_by_consumers.insert(key.clone(), ());
        }
        let name = artifact.route.info.name.clone();
        self.artifacts
            .routes
            .update(&key.namespace, |all| all.insert(name, artifact));
    }

    /// Finds the resources that a route needs, and reports the missing ones.
    fn route_inputs(
        &mut self,
        key: &Key,
        stored: &Arc<Stored>,
        spec: &resource::Route,
        app: Option<&Arc<AppRouteSource>>,
    ) -> Option<RouteInputs> {
        let namespace = match app {
            Some(app) => {
                let stored = self.state.get(&Key::namespace(&key.namespace));
                stored.unwrap_or(&app.empty_namespace).clone()
            }
            None => self.namespace_of(key),
        };
        let mut is_complete = true;
        let mut service = None;
        if let Some(name) = &spec.service {
            let service_key = Key::new(Kind::Service, &*key.namespace, &**name);
            service = self.state.get(&service_key).cloned();
            if service.is_none() {
                is_complete = false;
                self.report(key, MissingResource(service_key).at("/service"));
            }
        }
        let modules = self.listed_modules(key, spec)?;
        if !is_complete {
            return None;
        }
        let mut inputs = RouteInputs {
            namespace_services: None,
            plugin_modules: Vec::new(),
            route: stored.clone(),
            namespace,
            fallback: service.as_ref().and_then(|s| self.fallback_of(key, s)),
            service,
            modules,
            secrets: Vec::new(),
            app: app.cloned(),
        };
        inputs.plugin_modules = inputs
            .plugins()
            .filter_map(|usage| {
                self.artifacts
                    .module(&key.namespace, usage.module()?)
                    .cloned()
            })
            .collect();
        let namespace_modules = self.artifacts.modules.get(&key.namespace);
        let may_call_services = |modules: &Arc<ModuleArtifacts>| {
            let listed = inputs.plugins().filter_map(PluginUse::module);
            let mut names = listed.chain(spec.modules.iter().map(String::as_str));
            names.any(|name| modules.may_call_services(name))
        };
        if namespace_modules.is_some_and(may_call_services) {
            inputs.namespace_services = Some(self.namespace_services(&key.namespace));
        }
        inputs.secrets = self.referenced_secrets(key, &inputs);
        Some(inputs)
    }

    /// Returns `None` if the route fails to compile.
    pub(super) fn reuse_or_build(
        &mut self,
        key: &Key,
        stored: &Arc<Stored>,
        spec: &resource::Route,
        global: &[PluginInstance],
        app: Option<&Arc<AppRouteSource>>,
    ) -> Option<RouteArtifact> {
        let Some(inputs) = self.route_inputs(key, stored, spec, app) else {
            // Validates the plugins anyway, so that all errors are reported together.
            self.plugins(Some(key), &spec.plugins, &plugin_setup(key));
            return None;
        };
        let same_generation = self
            .old
            .filter(|o| o.generation == self.artifacts.generation);
        let previous = same_generation.and_then(|o| o.route_artifact(key));
        if let Some(previous) = previous
            && previous
                .inputs
                .as_ref()
                .is_some_and(|old| old.is_same(&inputs))
            && self.are_services_unchanged(&key.namespace, &previous.referenced)
            && self.are_cost_modules_unchanged(&key.namespace, &previous.cost_modules)
            && previous
                .route
                .order
                .is_valid_for(self.artifacts.consumers_or_empty(&key.namespace))
            && previous
                .consumers
                .iter()
                .all(|named| self.has_named_consumer(&key.namespace, named))
            && self.are_targets_unchanged(key, spec, &inputs, &previous.targets)
        {
            self.keep_plugins(&inputs);
            return Some(previous.clone());
        }
        let texts = spec.effective_paths();
        let parsed = previous.filter(|previous| Arc::ptr_eq(&previous.stored, stored));
        let paths = parsed
            .and_then(|previous| previous.paths.clone())
            .unwrap_or_else(|| {
                texts
                    .iter()
                    .filter_map(|path| Pattern::parse(path).ok())
                    .collect()
            });
        let BuiltRoute {
            route,
            referenced,
            targets,
            cost_modules,
            consumers,
        } = self.build_route(key, spec, &paths, &inputs, global)?;
        let cached = self.assign_cache_scope(
            &route.info,
            &inputs.namespace,
            stored,
            route.order.plugins(),
            &inputs.modules,
        );
        let caches_paths = paths.len() == texts.len() && texts.iter().any(|text| has_regex(text));
        let lease = |stored: &Option<Arc<Stored>>| {
            let services = self.artifacts.services.get(&key.namespace)?;
            let name = stored.as_ref()?.spec.key().name;
            Some(services.get(&*name)?.upstream.clone())
        };
        Some(RouteArtifact {
            _leases: [&inputs.service, &inputs.fallback].map(lease),
            stored: stored.clone(),
            inputs: Some(inputs),
            cached,
            route,
            referenced,
            targets,
            cost_modules,
            consumers,
            paths: caches_paths.then_some(paths),
        })
    }

    /// Compiles the services that a route's requests can reach in place of its own, starting with
    /// those in `forwarded`.
    fn route_targets(
        &mut self,
        key: &Key,
        spec: &resource::Route,
        inputs: &RouteInputs,
        forwarded: Vec<String>,
    ) -> Option<ForwardingTargets> {
        let previous = self.old.and_then(|old| old.route_artifact(key));
        let previous = previous.map(|route| &route.targets);
        let own = spec.service.as_deref();
        let mut targets = self.forwarding_targets(&key.namespace, forwarded, own, previous)?;
        if let Some(all) = &inputs.namespace_services {
            targets.compiled = Some(all.clone());
        }
        Some(targets)
    }

    fn are_targets_unchanged(
        &mut self,
        key: &Key,
        spec: &resource::Route,
        inputs: &RouteInputs,
        previous: &ForwardingTargets,
    ) -> bool {
        let forwarded = previous.names.iter().cloned().collect();
        let targets = self.route_targets(key, spec, inputs, forwarded);
        targets.is_some_and(|targets| targets.is_same(previous))
    }

    /// Keeps the plugins of a reused route.
    fn keep_plugins(&mut self, inputs: &RouteInputs) {
        let Some(old) = self.old else { return };
        for stored in inputs.plugin_owners() {
            let key = stored.spec.key();
            let slots = (0..)
                .map(|at| (Some(key.clone()), at))
                .map_while(|slot| old.plugins.get_key_value(&slot));
            for (slot, value) in slots {
                if self.artifacts.plugins.get(slot).is_none() {
                    self.artifacts.plugins.insert(slot.clone(), value.clone());
                }
            }
        }
    }

    /// Returns the secrets that a route, its plugins and its services reference.
    fn referenced_secrets(&mut self, key: &Key, inputs: &RouteInputs) -> Vec<Arc<Stored>> {
        let mut names = secrets::names_in_plugins(inputs.route.spec.plugins());
        for stored in inputs.services().chain([&inputs.route]) {
            names.extend(secrets::names_in_resource(stored));
        }
        let mut found = self.find_secrets(&key.namespace, names);
        for owner in [&inputs.namespace].into_iter().chain(&inputs.service) {
            let plugins = owner.spec.plugins();
            found.extend(self.inherited_secrets(Some(owner.spec.key()), &key.namespace, plugins));
        }
        let compiler = self.compiler;
        found.extend(self.inherited_secrets(None, "default", &compiler.globals.plugins));
        found
    }

    /// Whether the plugins of a route need the consumers.
    fn needs_consumers(&self, inputs: &RouteInputs) -> bool {
        let registry = &self.compiler.registry;
        let global = &self.compiler.globals.plugins;
        let wants = |usage: &PluginUse| registry.get(&usage.name).is_some_and(|p| p.consumers());
        let choosable = inputs.namespace_services.as_ref();
        inputs.plugins().chain(global).any(wants)
            || choosable.is_some_and(|all| all.needs_consumers)
    }

    /// Checks and returns the consumers that plugins refer to by name. For plugins outside the
    /// route, the problem is reported at the route, because its namespace determines the consumers.
    fn check_named_consumers(
        &mut self,
        key: &Key,
        spec: &resource::Route,
        inputs: &RouteInputs,
        plugins: &[PluginInstance],
    ) -> Vec<NamedConsumer> {
        if plugins.iter().all(|plugged| plugged.consumer.is_none()) {
            return Vec::new();
        }
        let owners = inputs.plugin_owners().map(|owner| owner.spec.key());
        let listed = self.artifacts.plugins_for(owners);
        let consumers: Vec<_> = listed.iter().map(NamedConsumer::from_plugin).collect();
        let inherited_count = plugins.len().saturating_sub(spec.plugins.len());
        // These configurations still contain secret references instead of values.
        let globals = self.compiler.globals.plugins.iter();
        let globals = globals.filter(|_| inputs.inherits_plugins());
        let declared: Vec<_> = globals.chain(inputs.plugins()).collect();
        for (at, (plugged, named)) in plugins.iter().zip(&consumers).enumerate() {
            let Some(named) = named else {
                continue;
            };
            if self.needs_consumers(inputs) && self.has_named_consumer(&key.namespace, named) {
                continue;
            }
            let pointer = match at.checked_sub(inherited_count) {
                Some(index) => format!("/plugins/{index}/config/anonymous"),
                None => String::new(),
            };
            let plugin = plugged.hooks.name();
            let secret = declared
                .get(at)
                .is_none_or(|usage| !secrets::names_in_plugins([*usage]).is_empty());
            let namespace = &key.namespace;
            // The message is the same for a consumer in another scope, which may be another team's.
            let mut error = if secret {
                let detail =
                    format!("the consumer in a secret does not exist in namespace `{namespace}`");
                Diagnostic::new(pointer, Span::NONE, detail)
            } else {
                MissingResource::new(Kind::Consumer, namespace, &named.name).at(pointer)
            };
            error.detail = format!("plugin `{plugin}`: {}", error.detail);
            self.report(key, error);
        }
        consumers.into_iter().flatten().collect()
    }

    /// The fallback service of a service. A missing one is reported at the service.
    pub(super) fn fallback_of(&self, key: &Key, service: &Stored) -> Option<Arc<Stored>> {
        let Spec::Service(service) = &service.spec else {
            return None;
        };
        let fallback = service.circuit_breaker.as_ref()?.fallback.as_ref()?;
        let name = fallback.service.as_deref()?;
        let found = Key::new(Kind::Service, &*key.namespace, name);
        self.state.get(&found).cloned()
    }

    fn build_route(
        &mut self,
        key: &Key,
        spec: &resource::Route,
        paths: &[Pattern],
        inputs: &RouteInputs,
        global: &[PluginInstance],
    ) -> Option<BuiltRoute> {
        let Spec::Namespace(namespace) = &inputs.namespace.spec else {
            return None;
        };
        let resources = RouteResources {
            route: inputs.route.clone(),
            service: inputs.service.clone(),
        };
        let service = resources.service_spec();
        let specs = RouteSpecs {
            namespace,
            service,
            route: spec,
        };

        // Create the plugins and validate the route's references.
        let app = inputs.app.as_ref().map(|app| &app.route);
        let plugins =
            self.create_route_plugins(key, &specs, inputs.inherits_plugins().then_some(global));
        let mut service_name = None;
        if let Some(service) = service {
            // Missing if the service does not compile, which is reported there.
            let services = self.artifacts.services.get(&key.namespace)?;
            let (name, _) = services.get_key_value(&*service.name)?;
            service_name = Some(name.clone());
        }
        let mut lists = specs.plugin_lists(&self.compiler.globals.plugins);
        if !inputs.inherits_plugins() {
            lists = [&[], &[], &[], &spec.plugins];
        }
        let listed_count: usize = lists.iter().map(|list| list.len()).sum();
        // A plugin failed to build, which is already reported. It might have been the route's
        // handler, so stop before reporting a missing handler too.
        if plugins.len() < listed_count {
            return None;
        }
        let consumers = self.check_named_consumers(key, spec, inputs, &plugins);
        let has_service = service.is_some() || app.is_some();
        if !has_service
            && !self.has_handler(&plugins, &inputs.modules)
            && !self.has_responding_plugin(key)
        {
            self.report_missing_handler(key, spec);
            return None;
        }
        if let Some(service) = service {
            self.check_http_service(key, "/service", &service.name);
        }
        let (prefixes, upstream_path) = self.path_rules(key, spec, paths)?;
        let mut referenced = self.referenced_services(key, spec.service.as_deref())?;
        for name in referenced.keys() {
            self.check_http_service(key, "", name);
        }
        let mut forwarded = Vec::from_iter(inputs.fallback.iter().map(|to| to.spec.key().name));
        if !referenced.is_empty() {
            let owners = inputs.plugin_owners().map(|owner| owner.spec.key());
            forwarded.extend(self.artifacts.forwarded_by_plugins(owners));
        }
        let targets = self.route_targets(key, spec, inputs, forwarded)?;
        let own = spec.service.as_deref();
        self.add_forwarding_targets(&mut referenced, &key.namespace, own, &targets);
        let reachable = inputs.reachable_services(&referenced, &targets);
        let summary = targets.summary();
        let may_hide_client = reachable.iter().any(|service| service.hide_client)
            || summary.is_some_and(|all| all.hides_client);
        let may_require_auth = reachable
            .iter()
            .any(|service| service.require_auth.is_enabled())
            || summary.is_some_and(|all| all.requires_auth);
        let mut compares_credentials =
            may_require_auth && summary.is_some_and(|all| all.compares_credentials);
        // Order the plugins, and add the layers that `require_auth` and `hide_client` need.
        let mut order = PluginOrder::new(&self.compiler.registry, &lists, plugins, &spec.modules);
        let mut listed = Vec::new();
        if listed_count > 0 {
            let owners = inputs.plugin_owners().map(|owner| owner.spec.key());
            listed = self.artifacts.plugins_for(owners);
        }
        let members = self.members(&key.namespace, &listed);
        let shape = RouteShape {
            handler_order: self.handler_order(inputs.plugin_owners()),
            has_service,
            has_upstream_path: upstream_path.is_some(),
            lacks_marks: !self.state.has_entry_positions(),
        };
        order.plan_stages(&members, &self.route_modules(spec, &order), shape);
        if listed_count > 0 {
            if may_require_auth {
                compares_credentials |= order.watch_supplied_credentials(&members, false);
            }
            if may_hide_client {
                order.wrap_plugins(&members, track_client_credentials);
            }
            if let Some(service) = service {
                watch_service_plugins(&mut order, &members, service, inputs, &targets);
            }
        }
        let active_plugins = order.arrange(&members);
        let destinations = match app {
            Some(_) => Box::default(),
            None => self.destinations(spec, &active_plugins, order.plan(), &inputs.modules),
        };
        let ignores_preflights = active_plugins
            .iter()
            .any(|member| member.declares(&Behavior::IgnoresPreflights));

        // Build the metadata for hooks, logs and metrics.
        let mut info = specs.route_info(key, paths);
        let host_groups = HostGroups::from_hosts(&spec.hosts);
        info.internals
            .parameters
            .extend(host_groups.names().map(str::to_owned));
        info.service = service_name;
        info.internals.prefixes = prefixes;
        // Before release 4.0, `max_body` was also the buffer limit.
        let older_limit = spec.max_body.filter(|_| self.state.has_older_defaults());
        let buffer_limit = spec.max_buffered_body.or(older_limit);
        info.internals.max_buffered_body = buffer_limit.map(|size| size.bytes());
        info.internals.normalizes_path = spec.normalize_path;
        info.internals.allows_dot_segments = spec.allow_dot_segments;
        info.records_dropped_parameters =
            can_omit_from_cache_key(&self.compiler.registry, &active_plugins, &lists);
        info.internals.is_candidate = self.live.is_some();
        info.metrics = route_metrics(&info, service, &order);
        info.internals.may_hide_client = may_hide_client;
        info.may_require_auth = may_require_auth;
        info.internals.has_allowlist = Audience::is_allowlist(&spec.clients);
        if let Some(app) = app {
            app.describe(&mut info, listed_count > 0);
        }
        let prefixes = info.internals.prefixes.clone();
        let choosable = targets.compiled.as_ref().map(|all| RouteServices {
            services: all.choosable.clone(),
            route: Some(inputs.route.clone()),
            prefixes: prefixes.clone(),
            token_issuers: token_issuers(&active_plugins),
            repeated_checks: self.repeated_checks(&key.namespace, &targets, &active_plugins),
        });
        add_referenced_services(&mut info, &referenced, choosable.as_ref(), |shared| {
            upstream::for_route(shared, spec, &prefixes)
        });
        if let Some(choosable) = &choosable
            && targets.compiled.as_ref().is_some_and(|all| all.is_complete)
        {
            info.internals.choosable_services = Some(Arc::new(choosable.clone().into_finder()));
        }
        let cost_modules = self.add_cost_modules(
            &mut info,
            inputs.plugin_owners().map(|owner| owner.spec.key()),
            targets.compiled.as_deref(),
        )?;

        // Assemble the stack from the inside out.
        let upstream = self.route_upstream(spec, inputs, &info, choosable.as_ref());
        let inside_plugins = match app {
            Some(app) => stack::application_call(&order, app.stack.clone(), |hooks| {
                app.stack.has_declared_end() || !self.is_cache(hooks.name())
            }),
            None => stack::service_call(&order, upstream_path.as_ref(), upstream),
        };
        let exclusive_plugins = order.exclusive_plugins();
        let limit = BodyLimitLayer::from_route_limit(info.max_body);
        let with_plugins = stack::route(
            &order.steps(),
            exclusive_plugins.len(),
            limit,
            inside_plugins.clone(),
        );
        let mut outer = self.outer_layers(inputs.plugin_owners().map(|owner| owner.spec.key()));
        outer.add_upstream_path(upstream_path.as_ref());
        if compares_credentials {
            outer.reads = RequestParts::Headers;
        }
        outer.ping = ping_layer(spec, &reachable);
        let pipeline = outer.around(with_plugins);

        // The layers of an application's stack may authenticate.
        let needs_consumers = app.is_some()
            || order.authenticates()
            || self.needs_consumers(inputs)
            || targets
                .compiled
                .as_ref()
                .is_some_and(|all| all.needs_consumers);
        let route = CompiledRoute {
            order,
            inside_plugins,
            host_groups,
            is_behind_require_auth: app.is_none()
                && route_index::is_behind_require_auth(spec, &destinations),
            destinations,
            latest: needs_consumers.then(Arc::default),
            max_body: info.max_body,
            exclusive_plugins,
            ignores_preflights,
            outer,
            resources: app.is_none().then_some(resources),
            ..CompiledRoute::new(Arc::new(info), pipeline)
        };
        Some(BuiltRoute {
            route: route.with_trailing_slash(spec.trailing_slash),
            referenced,
            targets,
            cost_modules,
            consumers,
        })
    }

    fn route_modules(&self, spec: &resource::Route, order: &PluginOrder) -> Vec<RouteModule> {
        let describe = |(hooks, name): (Arc<dyn Hooks>, &String)| RouteModule {
            hooks,
            exported: self.artifacts.javascript_hooks(&spec.namespace, name),
            exported_position: self.artifacts.exported_position(&spec.namespace, name),
            position: spec.module_positions.get(name).copied(),
        };
        let hooks = self.module_hooks(spec, order).into_iter();
        hooks.zip(&spec.modules).map(describe).collect()
    }

    /// See [`RouteServices::repeated_checks`].
    fn repeated_checks(
        &self,
        namespace: &str,
        targets: &ForwardingTargets,
        route_plugins: &[ChainMember<'_>],
    ) -> Arc<[PluginInstance]> {
        if targets.names.is_empty() {
            return Arc::default();
        }
        let names = targets.names.iter();
        let services = names.map(|name| Key::new(Kind::Service, namespace, name.as_str()));
        let listed = self.artifacts.plugins_for(services);
        let members = self.members(namespace, &listed);
        members
            .iter()
            .filter(|member| route_plugins.iter().any(|own| member.delegates_like(own)))
            .map(|member| member.plugged.clone())
            .collect()
    }

    /// Creates the plugins for [`RouteSpecs::plugin_lists`], omitting any that fail. `global` is
    /// `None` for a route that inherits no plugins.
    fn create_route_plugins(
        &mut self,
        key: &Key,
        specs: &RouteSpecs<'_>,
        global: Option<&[PluginInstance]>,
    ) -> Vec<PluginInstance> {
        let namespace = key.namespace.as_str();
        let mut plugins = Vec::new();
        if let Some(global) = global {
            plugins.extend_from_slice(global);
            let owner = Key::namespace(namespace);
            let setup = Setup::new(namespace, "");
            plugins.extend(self.plugins(Some(&owner), &specs.namespace.plugins, &setup));
        }
        if let Some(service) = specs.service {
            let owner = Key::new(Kind::Service, namespace, &*service.name);
            let setup = Setup::new(namespace, format!("service/{}", service.name));
            plugins.extend(self.plugins(Some(&owner), &service.plugins, &setup));
        }
        plugins.extend(self.route_plugins_with_sharing(
            key,
            &specs.route.plugins,
            &plugin_setup(key),
        ));
        plugins
    }

    /// Returns whether a plugin or module can respond without a service. Plugins that forward
    /// requests, such as `cache`, do not count.
    fn has_handler(&self, plugins: &[PluginInstance], modules: &[Arc<dyn Hooks>]) -> bool {
        let responds = |plugin: &PluginInstance| {
            let entry = self.compiler.registry.get(plugin.hooks.name());
            is_handler(&plugin.hooks) && !entry.is_some_and(|entry| entry.calls_next())
        };
        plugins.iter().any(responds) || modules.iter().any(is_handler)
    }

    /// Whether a plugin declares that it responds to some or all requests of this route.
    fn has_responding_plugin(&self, route: &Key) -> bool {
        let owners = [Key::namespace(route.namespace.as_str()), route.clone()];
        let plugins = self.artifacts.plugins_for(owners.into_iter());
        plugins.iter().any(|plugin| {
            let role = &plugin.declared.role;
            let mut behaviors = role.behaviors.iter();
            role.always_responds || behaviors.any(|(_, behavior)| *behavior == Behavior::MayRespond)
        })
    }

    fn report_missing_handler(&mut self, key: &Key, spec: &resource::Route) {
        let mut detail = String::from(
            "the route needs a service, or a module or plugin that handles requests (`requestHandler`)",
        );
        // The handler's name may be misspelled, so include the modules' warnings, which point that
        // out.
        if let Some(modules) = self.artifacts.modules.get(&key.namespace) {
            for warning in &modules.warnings {
                if spec.modules.contains(&warning.key.name) {
                    detail += &format!("; module `{}`: {}", warning.key.name, warning.detail);
                }
            }
        }
        let error = Diagnostic::new("", Span::NONE, detail);
        self.report(key, error.with_kind(DiagnosticKind::MissingHandler));
    }

    /// The upstream of a route's service, with its fallback. `None` without a service.
    fn route_upstream(
        &self,
        spec: &resource::Route,
        inputs: &RouteInputs,
        info: &RouteInfo,
        choosable: Option<&RouteServices>,
    ) -> Option<Upstream> {
        let shared = self
            .artifacts
            .upstream(&info.namespace, info.service.as_deref()?)?;
        let upstream = upstream::for_route(shared, spec, &info.internals.prefixes);
        let (Some(fallback), Some(choosable)) = (&inputs.fallback, choosable) else {
            return Some(upstream);
        };
        let fallback = choosable.forward_to(&fallback.spec.key().name, Chooser::Breaker);
        Some(upstream.with_fallback_stack(fallback))
    }
}
