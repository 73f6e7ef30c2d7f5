//! Compiles the routes that an embedding application defines in code. They belong to the `default`
//! namespace.
//!
//! Such a route has the plugins of a configured route: the global ones, the namespace's and its own.
//! The application can exempt it from the first two lists. Its own stack takes the place of a service.

use super::super::choice::RouteServices;
use super::super::extractors::RouteExtractors;
use super::super::order::{
    PluginOrder, RouteShape, find_plugin_problems, track_client_credentials,
};
use super::super::stack::{self, OuterLayers};
use super::cost_modules::CostModuleVersions;
use super::destinations::is_handler;
use super::identity_headers::opaque_identity;
use super::likely_mistakes::check_patterns;
use super::plugins::ListedPlugin;
use super::references::{ForwardingTargets, ReferencedServices};
use super::route_info::{BODY_TIMEOUT, add_referenced_services, route_metrics};
use super::tables::are_same_instances;
use super::{Artifacts, Compilation, CompiledRoute, Compiler, Matching, Warning, secrets};
use dgate_core::Hooks;
use dgate_core::exchange::{CacheScope, RouteInfo};
use dgate_core::internal::gateway::Owner;
use dgate_core::internal::placeholder::RequestParts;
use dgate_core::layer::BodyLimitLayer;
use dgate_core::metrics::RouteMetrics;
use dgate_core::pipeline::Answer;
use dgate_core::plugin::{Behavior, CacheRole, PluginInstance, Setup};
use dgate_core::{BoxError, BoxFuture, Error, ErrorKind, Pipeline, Request, Response, Upstream};
use dgate_model::config::PluginUse;
use dgate_model::problem::ProblemKind;
use dgate_model::resource::{Key, Kind, Spec, Stored};
use std::collections::BTreeMap;
use std::sync::Arc;

const NAMESPACE: &str = "default";

/// A route as the application defined it.
#[derive(Clone)]
pub struct AppRoute {
    pub name: String,
    /// Must contain exactly one path.
    pub matching: Matching,
    pub plugins: Vec<PluginUse>,
    /// Whether the global plugins and those of the namespace apply.
    pub inherits_plugins: bool,
    pub stack: Pipeline,
}

/// The compiled application routes, with the inputs that they share.
#[derive(Clone, Default)]
pub(super) struct AppRouteArtifacts {
    pub(super) namespace: Option<Arc<Stored>>,
    /// The routes that are in service.
    pub(super) routes: BTreeMap<Arc<str>, AppRouteArtifact>,
    /// Warnings, each with a JSON pointer.
    pub(super) notices: Vec<(Warning, String)>,
}

/// A compiled route, with the dependencies that determine when it must be recompiled.
#[derive(Clone)]
pub(super) struct AppRouteArtifact {
    pub(super) route: Arc<CompiledRoute>,
    inputs: AppRouteInputs,
    cost_modules: CostModuleVersions,
}

#[derive(Clone)]
struct AppRouteInputs {
    inherits_plugins: bool,
    plugins: Vec<PluginInstance>,
    referenced: ReferencedServices,
    targets: ForwardingTargets,
}

impl Compiler {
    /// Adds a route defined in code.
    pub fn add_app_route(&mut self, route: AppRoute) {
        self.app_routes.push(route);
    }
}

impl Matching {
    /// Returns warnings about patterns that probably do not match what was intended, such as
    /// `/users/:id`.
    pub fn pattern_warnings(&self) -> Vec<String> {
        let hosts = Vec::from_iter(self.hosts.iter().map(|host| host.as_str().to_owned()));
        let paths = Vec::from_iter(self.paths.iter().map(|path| path.as_str().to_owned()));
        let methods = Vec::from_iter(self.methods.allow_header().split(", ").map(str::to_owned));
        let mut details = Vec::new();
        check_patterns(&hosts, &paths, &methods, &mut details);
        details
            .iter()
            .map(|detail| format!("application route `{}`: {detail}", self.name()))
            .collect()
    }
}

impl AppRoute {
    fn key(&self) -> Key {
        Key::new(Kind::Route, NAMESPACE, &*self.name)
    }

    fn info(&self) -> RouteInfo {
        let mut info = RouteInfo::default();
        info.namespace = NAMESPACE.into();
        info.name = self.name.as_str().into();
        info.internals.gateway = Owner::current();
        for pattern in &self.matching.paths {
            info.internals.extractors = Some(Arc::new(RouteExtractors::new(pattern)));
            info.paths.push(pattern.as_str().to_owned());
            info.internals
                .parameters
                .extend(pattern.parameters().map(str::to_owned));
        }
        info
    }

    /// Compiles the route with `stack` as its only content.
    fn without_plugins(&self, stack: Pipeline) -> CompiledRoute {
        let mut info = self.info();
        info.metrics = RouteMetrics::new(info.namespace.clone(), info.name.clone());
        let pipeline = stack::route(&[], 0, BodyLimitLayer::from_route_limit(None), stack);
        CompiledRoute::new(Arc::new(info), pipeline)
    }
}

/// Responds with 503 while a plugin's dependency is missing, because that plugin may provide
/// authentication.
struct NotReady;

impl Answer for NotReady {
    fn answer(&self, _: Request) -> BoxFuture<Result<Response, BoxError>> {
        let cause = "a plugin of the route references a missing secret, service or consumer";
        let error = Error::from_setting(ErrorKind::NotReady, "the route's plugins", cause)
            .with_cause(cause);
        Box::pin(std::future::ready(Err(error.into())))
    }
}

impl Artifacts {
    /// Returns whether this is an application route that runs neither the global plugins nor those
    /// of its namespace.
    pub(crate) fn skips_inherited_plugins(&self, info: &RouteInfo) -> bool {
        let artifact = self.app.routes.get(&info.name);
        info.internals.extractors.is_some()
            && !artifact.is_some_and(|artifact| artifact.inputs.inherits_plugins)
    }

    fn app_route_plugins(&self, route: &AppRoute) -> Vec<ListedPlugin<'_>> {
        let mut listed = self.plugins_for([Key::namespace(NAMESPACE), route.key()].into_iter());
        listed.retain(|plugin| route.inherits_plugins || plugin.owner == Some(Kind::Route));
        listed
    }
}

impl Compilation<'_> {
    /// Compiles the application routes for the `default` namespace's routing table.
    pub(super) fn app_routes(
        &mut self,
        global: &[PluginInstance],
    ) -> Vec<(Matching, Arc<CompiledRoute>)> {
        let compiler = self.compiler;
        if compiler.app_routes.is_empty() {
            return Vec::new();
        }
        let state = self.state;
        let key = Key::namespace(NAMESPACE);
        let namespace = state.get(&key);
        let namespace_plugins = namespace.map_or(&[][..], |stored| stored.spec.plugins());
        let mut inherited = global.to_vec();
        inherited.extend(self.plugins(Some(&key), namespace_plugins, &Setup::new(NAMESPACE, "")));
        self.artifacts.app = AppRouteArtifacts {
            namespace: namespace.cloned(),
            ..AppRouteArtifacts::default()
        };

        let mut all = Vec::new();
        for route in &compiler.app_routes {
            self.warn_about_patterns(route);
            let mut lists: [&[PluginUse]; 3] = [&[], &[], &route.plugins];
            let mut plugins = Vec::new();
            if route.inherits_plugins {
                lists = [&compiler.globals.plugins, namespace_plugins, &route.plugins];
                plugins.clone_from(&inherited);
            }
            let compiled = match self.compile_app_route(route, &lists, plugins) {
                Some(artifact) => {
                    self.check_declared_end(route, &lists);
                    self.check_app_combinations(route, &artifact.route.order);
                    let compiled = artifact.route.clone();
                    self.artifacts
                        .app
                        .routes
                        .insert(compiled.info.name.clone(), artifact);
                    compiled
                }
                None => self.unavailable_app_route(route),
            };
            all.push((route.matching.clone(), compiled));
        }
        all
    }

    /// `plugins` are the inherited instances. Returns `None` if the route is out of service.
    fn compile_app_route(
        &mut self,
        route: &AppRoute,
        lists: &[&[PluginUse]; 3],
        mut plugins: Vec<PluginInstance>,
    ) -> Option<AppRouteArtifact> {
        let key = route.key();
        if self.state.get(&key).is_some() {
            let detail = "the application defines a route with this name: choose another name";
            self.problem(&key, "/name", detail, ProblemKind::Conflict);
            return None;
        }
        let previous = self
            .old
            .and_then(|old| old.app.routes.get(route.name.as_str()));
        if !route.plugins.is_empty() {
            // A dependency may be created after startup. Once the route is in service, a missing
            // one is an error, which rejects its deletion.
            if self.is_partial_namespace(NAMESPACE)
                || previous.is_none() && self.lacks_secret_or_module(&route.plugins)
            {
                return None;
            }
            let setup = Setup::new(NAMESPACE, format!("route/{}", route.name));
            plugins.extend(self.plugins(Some(&key), &route.plugins, &setup));
        }
        let count: usize = lists.iter().map(|list| list.len()).sum();
        let inherits_error = route.inherits_plugins
            && count > 0
            && (self.is_broken(&Key::namespace(NAMESPACE)) || self.is_broken(&Key::globals()));
        if plugins.len() < count || inherits_error {
            return None;
        }
        let inputs = self.app_route_inputs(route, plugins, previous)?;
        match previous {
            Some(previous) if self.is_app_route_unchanged(previous, &inputs) => {
                Some(previous.clone())
            }
            _ => self.build_app_route(route, lists, inputs),
        }
    }

    fn lacks_secret_or_module(&self, uses: &[PluginUse]) -> bool {
        let is_missing =
            |kind: Kind, name: &str| self.state.get(&Key::new(kind, NAMESPACE, name)).is_none();
        let mut secrets = secrets::names_in_plugins(uses).into_iter();
        let mut modules = uses.iter().filter_map(PluginUse::module);
        secrets.any(|name| is_missing(Kind::Secret, name))
            || modules.any(|name| is_missing(Kind::Module, name))
    }

    /// Returns `None` if a service or a consumer that a plugin names is missing.
    fn app_route_inputs(
        &mut self,
        route: &AppRoute,
        plugins: Vec<PluginInstance>,
        previous: Option<&AppRouteArtifact>,
    ) -> Option<AppRouteInputs> {
        let mut referenced = ReferencedServices::new();
        let mut forwarded = Vec::new();
        for plugin in self.artifacts.app_route_plugins(route) {
            let required = plugin
                .declared
                .consumers
                .iter()
                .map(|reference| reference.name.as_str());
            let mut consumers = required.chain(plugin.plugged.consumer.as_deref());
            if !consumers.all(|name| self.has_consumer(NAMESPACE, name)) {
                return None;
            }
            for reference in &plugin.declared.services {
                let name = &reference.name;
                let service = self.artifacts.services.get(NAMESPACE)?.get(name.as_str())?;
                referenced.insert(name.clone(), service.clone());
                if is_handler(&plugin.plugged.hooks) {
                    forwarded.push(name.clone());
                }
            }
        }
        let previous = previous.map(|previous| &previous.inputs.targets);
        let targets = self.forwarding_targets(NAMESPACE, forwarded, None, previous)?;
        self.add_forwarding_targets(&mut referenced, NAMESPACE, None, &targets);
        Some(AppRouteInputs {
            inherits_plugins: route.inherits_plugins,
            plugins,
            referenced,
            targets,
        })
    }

    /// A cache needs a declared end, because a hit would bypass any authentication inside an
    /// arbitrary service. A namespace's cache skips such a route, because it may be stored already.
    fn check_declared_end(&mut self, route: &AppRoute, lists: &[&[PluginUse]; 3]) {
        if route.stack.has_declared_end() {
            return;
        }
        let problem = |usage: &PluginUse| {
            format!(
                "plugin `{}` cannot apply to application route `{}`, because a hit could bypass authentication inside its service: add the route's authentication as layers, and wrap its innermost service in `Pipeline::end(…)`",
                usage.name, route.name
            )
        };
        let [global, namespace, own] = *lists;
        for (owner, list) in [(Key::globals(), global), (route.key(), own)] {
            if let Some(at) = list.iter().position(|usage| self.is_cache(&usage.name)) {
                self.invalid(&owner, format!("/plugins/{at}"), problem(&list[at]));
            }
        }
        if let Some(usage) = namespace.iter().find(|usage| self.is_cache(&usage.name)) {
            self.add_app_notice(Key::namespace(NAMESPACE), problem(usage));
        }
    }

    /// Reports the route's own entries that do not work in its chain.
    fn check_app_combinations(&mut self, route: &AppRoute, order: &PluginOrder) {
        if route.plugins.is_empty() {
            return;
        }
        let listed = self.artifacts.app_route_plugins(route);
        let members = order.arrange(&self.members(NAMESPACE, &listed));
        let has_layers = self.compiler.has_application_layers;
        let mut problems = find_plugin_problems(&members, order.plan(), has_layers);
        problems.retain(|problem| problem.listing.owner == Some(Kind::Route));
        for problem in problems {
            let pointer = format!("/plugins/{}", problem.listing.index);
            let detail = format!("application route `{}`: {}", route.name, problem.detail);
            let warning = Warning {
                key: route.key(),
                detail,
            };
            self.artifacts.app.notices.push((warning, pointer));
        }
    }

    fn is_cache(&self, plugin: &str) -> bool {
        let entry = self.compiler.registry.get(plugin);
        entry.is_some_and(|entry| entry.cache_role() == CacheRole::Stores)
    }

    fn warn_about_patterns(&mut self, route: &AppRoute) {
        for detail in route.matching.pattern_warnings() {
            let key = Key::namespace(NAMESPACE);
            let notice = (Warning { key, detail }, String::new());
            self.artifacts.app.notices.push(notice);
        }
    }

    /// Creates the stand-in for a route that is out of service. That causes only a warning, because
    /// a plugin's dependencies may be created after startup.
    fn unavailable_app_route(&mut self, route: &AppRoute) -> Arc<CompiledRoute> {
        let detail = format!(
            "application route `{}` responds with 503, because a plugin names a secret, a service, a module or a consumer that does not exist: create it in namespace `{NAMESPACE}`",
            route.name
        );
        self.add_app_notice(Key::globals(), detail);
        let compiled = self.finish_app_route(route, route.without_plugins(Pipeline::of(NotReady)));
        // Otherwise the next compilation would report the missing references as errors.
        let key = route.key();
        if self.state.get(&key).is_none() {
            self.artifacts.plugins.remove_all_of(Some(&key));
        }
        compiled
    }

    /// Adds what every application route has. Its layers may authenticate, so it gets the consumers.
    fn finish_app_route(
        &self,
        route: &AppRoute,
        mut compiled: CompiledRoute,
    ) -> Arc<CompiledRoute> {
        let listed = self.artifacts.app_route_plugins(route);
        compiled.identity = opaque_identity(&self.roles_with_services(NAMESPACE, &listed)).into();
        compiled.latest = Some(Arc::default());
        compiled.with_trailing_slash(route.matching.trailing_slash)
    }

    fn add_app_notice(&mut self, key: Key, detail: String) {
        // A rollout candidate for another namespace lacks the services and consumers in `default`,
        // so it would report them as missing.
        if self.live.is_some() && key.is_globals() {
            return;
        }
        let notice = (Warning { key, detail }, "/plugins".to_owned());
        self.artifacts.app.notices.push(notice);
    }

    fn is_app_route_unchanged(&self, previous: &AppRouteArtifact, new: &AppRouteInputs) -> bool {
        let old = &previous.inputs;
        let old_namespace = self.old.and_then(|old| old.app.namespace.as_ref());
        let namespace = self.artifacts.app.namespace.as_ref();
        let consumers = self.artifacts.consumers_or_empty(NAMESPACE);
        (new.plugins.is_empty() || old_namespace.map(Arc::as_ptr) == namespace.map(Arc::as_ptr))
            && are_same_instances(&old.plugins, &new.plugins)
            && self.are_services_unchanged(NAMESPACE, &old.referenced)
            && self.are_cost_modules_unchanged(NAMESPACE, &previous.cost_modules)
            && old.targets.is_same(&new.targets)
            && previous.route.order.is_valid_for(consumers)
    }

    /// Returns `None` if a module that calculates costs is missing.
    fn build_app_route(
        &self,
        route: &AppRoute,
        lists: &[&[PluginUse]],
        inputs: AppRouteInputs,
    ) -> Option<AppRouteArtifact> {
        if inputs.plugins.is_empty() {
            return Some(AppRouteArtifact {
                route: self.finish_app_route(route, route.without_plugins(route.stack.clone())),
                inputs,
                cost_modules: CostModuleVersions::new(),
            });
        }
        let registry = &self.compiler.registry;
        let namespace = self.artifacts.app.namespace.as_ref();
        let listed = self.artifacts.app_route_plugins(route);
        let members = self.members(NAMESPACE, &listed);
        let may_hide_client = inputs
            .referenced
            .values()
            .any(|service| matches!(&service.stored.spec, Spec::Service(spec) if spec.hide_client));
        let mut order = PluginOrder::new(registry, lists, inputs.plugins.clone(), &[]);
        order.repair(&members);
        let may_require_auth = inputs
            .referenced
            .values()
            .any(|service| service.requires_auth());
        let targets = inputs.targets.compiled.as_ref();
        let compares_credentials = may_require_auth
            && (order.watch_supplied_credentials(&members, false) || targets.is_some());
        if may_hide_client {
            order.wrap_plugins(&members, track_client_credentials);
        }

        let running = order.arrange(&members);
        let handler_order = self.handler_order(namespace.into_iter());
        order.plan_stages(&running, &[], RouteShape::with_service(handler_order));
        let ignores_preflights = running
            .iter()
            .any(|member| member.declares(&Behavior::IgnoresPreflights));

        let mut info = route.info();
        if let Some(namespace) = namespace {
            info.namespace_tags = namespace.spec.tags().to_vec();
        }
        info.body_timeout = Some(BODY_TIMEOUT);
        info.internals.is_candidate = self.live.is_some();
        info.internals.may_hide_client = may_hide_client;
        info.may_require_auth = may_require_auth;
        info.internals.has_allowlist = !route.matching.audience.allows_any_client();
        info.metrics = route_metrics(&info, None, &order);
        let choosable = targets.map(|all| RouteServices::without_route(all.choosable.clone()));
        add_referenced_services(
            &mut info,
            &inputs.referenced,
            choosable.as_ref(),
            Upstream::clone,
        );
        let owners = route.inherits_plugins.then(|| Key::namespace(NAMESPACE));
        let cost_modules = self.add_cost_modules(
            &mut info,
            owners.into_iter().chain([route.key()]),
            choosable.iter().flat_map(|all| all.services.keys()),
        )?;
        if let Some(choosable) = choosable
            && targets.is_some_and(|all| all.is_complete)
        {
            info.internals.choosable_services = Some(Arc::new(choosable.into_finder()));
        }
        if listed.iter().any(|plugin| self.is_cache(plugin.name)) {
            info.internals.cache_scope = CacheScope::new(&info).into();
        }

        let exclusive_plugins = order.exclusive_plugins();
        let limit = BodyLimitLayer::from_route_limit(None);
        let applies =
            |hooks: &dyn Hooks| route.stack.has_declared_end() || !self.is_cache(hooks.name());
        let inner = stack::application_call(&order, route.stack.clone(), applies);
        let with_plugins = stack::route(
            &order.steps(),
            exclusive_plugins.len(),
            limit,
            inner.clone(),
        );
        let mut outer = OuterLayers::default();
        for plugin in &listed {
            outer.add(plugin.declared);
        }
        if compares_credentials {
            outer.reads = RequestParts::Headers;
        }
        let pipeline = outer.around(with_plugins);
        let compiled = CompiledRoute {
            order,
            inside_plugins: inner,
            exclusive_plugins,
            ignores_preflights,
            outer,
            ..CompiledRoute::new(Arc::new(info), pipeline)
        };
        Some(AppRouteArtifact {
            route: self.finish_app_route(route, compiled),
            inputs,
            cost_modules,
        })
    }
}
