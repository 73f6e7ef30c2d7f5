//! Compiles the routes that an embedding application defines in code. They belong to the `default`
//! namespace.
//!
//! The application chooses whether global plugins and that namespace's plugins run on each route.
//! If it does not choose, the route skips them for backward compatibility, and each skipped list
//! produces a warning.

use super::super::choice::RouteServices;
use super::super::extractors::RouteExtractors;
use super::super::order::{PluginOrder, RouteShape, track_client_credentials};
use super::super::stack;
use super::likely_mistakes::check_patterns;
use super::references::{ForwardingTargets, ReferencedServices};
use super::route_info::{BODY_TIMEOUT, add_referenced_services, route_metrics};
use super::tables::are_same_instances;
use super::{Artifacts, Compilation, CompiledRoute, Compiler, Matching, Warning};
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
use dgate_model::resource::{Key, Kind, Spec, Stored};
use std::collections::BTreeMap;
use std::sync::Arc;

const NAMESPACE: &str = "default";

/// A route as the application defined it.
#[derive(Clone)]
pub(super) struct AppRoute {
    matching: Matching,
    stack: Pipeline,
    /// Whether global plugins apply, or `None` if the application did not specify this.
    has_global_plugins: Option<bool>,
    without_plugins: Arc<CompiledRoute>,
}

/// The application routes that run plugins, and the inputs from which they were compiled.
#[derive(Clone, Default)]
pub(super) struct AppRouteArtifacts {
    pub(super) namespace: Option<Arc<Stored>>,
    plugins: Vec<PluginInstance>,
    referenced: ReferencedServices,
    targets: ForwardingTargets,
    pub(super) routes: BTreeMap<Arc<str>, Arc<CompiledRoute>>,
    /// Warnings, each with a JSON pointer.
    pub(super) notices: Vec<(Warning, String)>,
}

impl Compiler {
    /// Adds a route defined in code. `matching` must contain exactly one path.
    pub fn own_route_matching(
        &mut self,
        matching: Matching,
        stack: Pipeline,
        has_global_plugins: Option<bool>,
    ) {
        self.app_routes.push(AppRoute {
            without_plugins: without_plugins(&matching, stack.clone()),
            matching,
            stack,
            has_global_plugins,
        });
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

fn route_info(matching: &Matching) -> RouteInfo {
    let mut info = RouteInfo::default();
    info.namespace = NAMESPACE.into();
    info.name = matching.name().into();
    info.internals.gateway = Owner::current();
    for pattern in &matching.paths {
        info.internals.extractors = Some(Arc::new(RouteExtractors::new(pattern)));
        info.paths.push(pattern.as_str().to_owned());
        info.internals
            .parameters
            .extend(pattern.parameters().map(str::to_owned));
    }
    info
}

fn without_plugins(matching: &Matching, stack: Pipeline) -> Arc<CompiledRoute> {
    let mut info = route_info(matching);
    info.metrics = RouteMetrics::new(info.namespace.clone(), info.name.clone());
    let pipeline = stack::route(&[], 0, BodyLimitLayer::from_route_limit(None), stack);
    CompiledRoute::new(Arc::new(info), pipeline).with_trailing_slash(matching.trailing_slash)
}

impl AppRoute {
    fn name(&self) -> &Arc<str> {
        &self.without_plugins.info.name
    }

    /// Returns a route that responds with 503, for use while a plugin's dependency is missing. The
    /// route fails closed, because that plugin may provide authentication.
    fn unavailable(&self) -> Arc<CompiledRoute> {
        without_plugins(&self.matching, Pipeline::of(NotReady))
    }
}

struct NotReady;

impl Answer for NotReady {
    fn answer(&self, _: Request) -> BoxFuture<Result<Response, BoxError>> {
        let cause = "a plugin of the route references a missing secret, service or consumer";
        let error =
            Error::from_setting(ErrorKind::NotReady, "the global plugins", cause).with_cause(cause);
        Box::pin(std::future::ready(Err(error.into())))
    }
}

impl Artifacts {
    /// Returns whether this is an application route that runs no plugins.
    pub(crate) fn bypasses_plugins(&self, info: &RouteInfo) -> bool {
        info.internals.extractors.is_some() && !self.app.routes.contains_key(&info.name)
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
        let namespace_plugins = match namespace.map(|stored| &stored.spec) {
            Some(Spec::Namespace(spec)) => &*spec.plugins,
            _ => &[],
        };
        let lists = [&*compiler.globals.plugins, namespace_plugins];
        let mut plugins = global.to_vec();
        plugins.extend(self.plugins(Some(&key), namespace_plugins, &Setup::new(NAMESPACE, "")));
        let referenced = self.referenced_services(&Key::new(Kind::Route, NAMESPACE, ""), None);
        let forwarded = self
            .artifacts
            .forwarded_by_plugins([key.clone()].into_iter());
        let previous = self.old.map(|old| &old.app.targets);
        let targets = self.forwarding_targets(NAMESPACE, forwarded, None, previous);
        let is_complete = referenced.is_some()
            && targets.is_some()
            && !self.is_broken(&key)
            && !self.is_broken(&Key::globals())
            && plugins.len() == lists.iter().map(|list| list.len()).sum::<usize>()
            && self.referenced_consumers_exist(&plugins);
        let mut referenced = referenced.unwrap_or_default();
        let targets = targets.unwrap_or_default();
        self.add_forwarding_targets(&mut referenced, NAMESPACE, None, &targets);
        self.artifacts.app = AppRouteArtifacts {
            namespace: namespace.cloned(),
            plugins,
            referenced,
            targets,
            ..AppRouteArtifacts::default()
        };

        let has_plugins = lists.iter().any(|list| !list.is_empty());
        let mut all = Vec::new();
        for route in &compiler.app_routes {
            self.warn_about_patterns(route);
            if route.has_global_plugins.is_none() {
                self.warn_about_skipped_plugins(route, Key::globals(), lists[0]);
                self.warn_about_skipped_plugins(route, key.clone(), namespace_plugins);
            }
            let compiled = if route.has_global_plugins != Some(true) || !has_plugins {
                route.without_plugins.clone()
            } else if is_complete {
                self.check_declared_end(route, &lists);
                self.with_plugins(route, &lists)
            } else {
                self.warn_about_unavailable_route(route);
                route.unavailable()
            };
            all.push((route.matching.clone(), compiled));
        }
        all
    }

    /// A cache needs a declared end, because a hit would bypass any authentication inside an
    /// arbitrary service. A namespace's cache skips such a route, because it may be stored already.
    fn check_declared_end(&mut self, route: &AppRoute, lists: &[&[PluginUse]; 2]) {
        if route.stack.has_declared_end() {
            return;
        }
        let problem = |usage: &PluginUse| {
            format!(
                "plugin `{}` cannot apply to application route `{}`, because a hit could bypass authentication inside its service: add the route's authentication as layers, and wrap its innermost service in `Pipeline::end(…)`",
                usage.name,
                route.name()
            )
        };
        let [global, namespace] = lists;
        if let Some(at) = global.iter().position(|usage| self.is_cache(&usage.name)) {
            self.invalid(
                &Key::globals(),
                format!("/plugins/{at}"),
                problem(&global[at]),
            );
        }
        if let Some(usage) = namespace.iter().find(|usage| self.is_cache(&usage.name)) {
            self.add_app_notice(Key::namespace(NAMESPACE), problem(usage));
        }
    }

    fn is_cache(&self, plugin: &str) -> bool {
        let entry = self.compiler.registry.get(plugin);
        entry.is_some_and(|entry| entry.cache_role() == CacheRole::Stores)
    }

    fn referenced_consumers_exist(&self, plugins: &[PluginInstance]) -> bool {
        let mut names = plugins.iter().filter_map(|plugin| plugin.consumer.as_ref());
        names.all(|name| self.has_consumer(NAMESPACE, name))
    }

    fn warn_about_patterns(&mut self, route: &AppRoute) {
        for detail in route.matching.pattern_warnings() {
            let key = Key::namespace(NAMESPACE);
            let notice = (Warning { key, detail }, String::new());
            self.artifacts.app.notices.push(notice);
        }
    }

    fn warn_about_skipped_plugins(&mut self, route: &AppRoute, owner: Key, list: &[PluginUse]) {
        if list.is_empty() {
            return;
        }
        let names: Vec<_> = list
            .iter()
            .map(|usage| format!("`{}`", usage.name))
            .collect();
        let detail = format!(
            "application route `{}` skips {}: call `global_plugins(true)` on the builder to apply the plugins, or `global_plugins(false)` if this is intended",
            route.name(),
            names.join(", ")
        );
        self.add_app_notice(owner, detail);
    }

    /// Reports an unavailable route. This is only a warning, because a global plugin's secrets,
    /// services and consumers may be created after startup.
    fn warn_about_unavailable_route(&mut self, route: &AppRoute) {
        let detail = format!(
            "application route `{}` responds with 503, because a plugin names a secret, a service or a consumer that does not exist: create it in namespace `{NAMESPACE}`",
            route.name()
        );
        self.add_app_notice(Key::globals(), detail);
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

    fn with_plugins(&mut self, route: &AppRoute, lists: &[&[PluginUse]]) -> Arc<CompiledRoute> {
        let compiled = self
            .unchanged_app_route(route.name())
            .unwrap_or_else(|| self.build_app_route(route, lists));
        let routes = &mut self.artifacts.app.routes;
        routes.insert(route.name().clone(), compiled.clone());
        compiled
    }

    fn unchanged_app_route(&self, name: &str) -> Option<Arc<CompiledRoute>> {
        let old = &self.old?.app;
        let new = &self.artifacts.app;
        let route = old.routes.get(name)?;
        let consumers = self.artifacts.consumers_or_empty(NAMESPACE);
        let is_unchanged = old.namespace.as_ref().map(Arc::as_ptr)
            == new.namespace.as_ref().map(Arc::as_ptr)
            && are_same_instances(&old.plugins, &new.plugins)
            && self.are_services_unchanged(NAMESPACE, &old.referenced)
            && old.targets.is_same(&new.targets)
            && route.order.is_valid_for(consumers);
        is_unchanged.then(|| route.clone())
    }

    fn build_app_route(&self, route: &AppRoute, lists: &[&[PluginUse]]) -> Arc<CompiledRoute> {
        let registry = &self.compiler.registry;
        let inputs = &self.artifacts.app;
        let owners = [Key::namespace(NAMESPACE)];
        let listed = self.artifacts.plugins_for(owners.clone().into_iter());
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
        let handler_order = self.handler_order(inputs.namespace.iter());
        order.plan_stages(&running, &[], RouteShape::with_service(handler_order));
        let ignores_preflights = running
            .iter()
            .any(|member| member.declares(&Behavior::IgnoresPreflights));

        let mut info = route_info(&route.matching);
        if let Some(namespace) = &inputs.namespace {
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
        if let Some(choosable) = choosable
            && targets.is_some_and(|all| all.is_complete)
        {
            info.internals.choosable_services = Some(Arc::new(choosable.into_finder()));
        }
        let entries = || listed.iter().filter_map(|plugin| registry.get(plugin.name));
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
        let mut outer = self.outer_layers(owners);
        if compares_credentials {
            outer.reads = RequestParts::Headers;
        }
        let pipeline = outer.around(with_plugins);
        let needs_consumers = order.authenticates()
            || entries().any(|entry| entry.consumers())
            || targets.is_some_and(|all| all.needs_consumers);
        let compiled = CompiledRoute {
            order,
            inside_plugins: inner,
            latest: needs_consumers.then(Arc::default),
            exclusive_plugins,
            ignores_preflights,
            outer,
            ..CompiledRoute::new(Arc::new(info), pipeline)
        };
        compiled.with_trailing_slash(route.matching.trailing_slash)
    }
}
