//! Compiles the routes of a program. They belong to namespace `default`.
//!
//! The program says whether a route passes the global plugins and those of that namespace. If it does not say, the route
//! stays outside, as released programs expect, and each list of plugins gets a warning.

use super::super::extractors::RouteExtractors;
use super::super::order::{Order, note_credentials};
use super::super::router::Pattern;
use super::super::stack;
use super::likely_mistakes::check_patterns;
use super::references::ReferencedServices;
use super::route_info::{BODY_TIMEOUT, add_referenced_services, route_metrics};
use super::tables::are_same_instances;
use super::{Artifacts, Compilation, CompiledRoute, Compiler, Matching, Warning};
use dgate_core::HookSet;
use dgate_core::exchange::{CacheScope, RouteInfo};
use dgate_core::internal::pipeline::{DeferredHandler, WarnOnce};
use dgate_core::internal::placeholder::Reads;
use dgate_core::layer::BodyLimitLayer;
use dgate_core::metrics::RouteMetrics;
use dgate_core::pipeline::Answer;
use dgate_core::plugin::{Behavior, CacheRole, Plugged, Setup};
use dgate_core::{BoxError, BoxFuture, Error, ErrorKind, Pipeline, Request, Response, Upstream};
use dgate_model::config::PluginUse;
use dgate_model::resource::{Key, Kind, Spec, Stored};
use std::collections::BTreeMap;
use std::sync::Arc;

const NAMESPACE: &str = "default";

/// A route as the program has added it.
#[derive(Clone)]
pub(super) struct ProgramRoute {
    matching: Matching,
    stack: Pipeline,
    ambiguity_warning: WarnOnce,
    /// `None` if the program does not say.
    has_global_plugins: Option<bool>,
    without_plugins: Arc<CompiledRoute>,
}

/// The routes of the program with plugins, and what they were compiled from.
#[derive(Clone, Default)]
pub(super) struct ProgramArtifacts {
    namespace: Option<Arc<Stored>>,
    plugins: Vec<Plugged>,
    referenced: ReferencedServices,
    routes: BTreeMap<Arc<str>, Arc<CompiledRoute>>,
    /// Each with its JSON pointer.
    pub(super) notices: Vec<(Warning, String)>,
}

impl ProgramArtifacts {
    /// Whether one of the namespace's `module/NAME` entries has a request handler.
    fn has_module_handler(&self) -> bool {
        self.plugins.iter().any(|plugin| {
            plugin.hooks.name().starts_with(PluginUse::MODULE_PREFIX)
                && plugin.hooks.points().contains(HookSet::REQUEST_HANDLER)
        })
    }
}

impl Compiler {
    /// Adds a route defined in code that bypasses the global plugins. DGate warns about the route
    /// if any global plugins are configured.
    pub fn own_route(&mut self, pattern: Pattern, pipeline: Pipeline) {
        self.own_route_matching(Matching::for_path(pattern), pipeline, None);
    }

    /// Adds a route defined in code. `apply` controls whether global plugins and the `default`
    /// namespace's plugins run on it.
    pub fn own_route_with_global_plugins(
        &mut self,
        pattern: Pattern,
        pipeline: Pipeline,
        apply: bool,
    ) {
        self.own_route_matching(Matching::for_path(pattern), pipeline, Some(apply));
    }

    /// Adds a route of the program. It has one path.
    #[doc(hidden)]
    pub fn own_route_matching(
        &mut self,
        matching: Matching,
        stack: Pipeline,
        has_global_plugins: Option<bool>,
    ) {
        self.program_routes.push(ProgramRoute {
            without_plugins: without_plugins(&matching, stack.clone()),
            matching,
            stack,
            ambiguity_warning: WarnOnce::default(),
            has_global_plugins,
        });
    }
}

impl Matching {
    /// Warnings about the patterns of a program that do not match what their author means, such as `/users/:id`.
    pub fn pattern_warnings(&self) -> Vec<String> {
        let hosts = Vec::from_iter(self.hosts.iter().map(|host| host.as_str().to_owned()));
        let paths = Vec::from_iter(self.paths.iter().map(|path| path.as_str().to_owned()));
        let methods = Vec::from_iter(self.methods.allow_header().split(", ").map(str::to_owned));
        let mut details = Vec::new();
        check_patterns(&hosts, &paths, &methods, &mut details);
        details
            .iter()
            .map(|detail| format!("route `{}` of the program: {detail}", self.name()))
            .collect()
    }
}

fn route_info(matching: &Matching) -> RouteInfo {
    let mut info = RouteInfo::default();
    info.namespace = NAMESPACE.into();
    info.name = matching.name().into();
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
    let pipeline = stack::route(&[], 0, BodyLimitLayer::of_route(None), stack);
    CompiledRoute::new(Arc::new(info), pipeline).with_trailing_slash(matching.trailing_slash)
}

impl ProgramRoute {
    fn name(&self) -> &Arc<str> {
        &self.without_plugins.info.name
    }

    /// The route while one of its plugins lacks something. That plugin may be a login.
    fn closed(&self) -> Arc<CompiledRoute> {
        without_plugins(&self.matching, Pipeline::of(NotReady))
    }
}

struct NotReady;

impl Answer for NotReady {
    fn answer(&self, _: Request) -> BoxFuture<Result<Response, BoxError>> {
        let cause = "a plugin of the route lacks a secret, a service or a consumer";
        let error = Error::new(ErrorKind::NotReady).with_cause(cause);
        Box::pin(std::future::ready(Err(error.into())))
    }
}

impl Artifacts {
    /// Whether this is a route of the program that has no plugins.
    pub(crate) fn is_outside_plugins(&self, info: &RouteInfo) -> bool {
        info.internals.extractors.is_some() && !self.program.routes.contains_key(&info.name)
    }
}

impl Compilation<'_> {
    /// The routes of the program for the table of namespace `default`.
    pub(super) fn program_routes(
        &mut self,
        global: &[Plugged],
    ) -> Vec<(Matching, Arc<CompiledRoute>)> {
        let compiler = self.compiler;
        if compiler.program_routes.is_empty() {
            return Vec::new();
        }
        let state = self.state;
        let key = Key::namespace(NAMESPACE);
        let namespace = state.get(&key);
        let of_namespace = match namespace.map(|stored| &stored.spec) {
            Some(Spec::Namespace(spec)) => &*spec.plugins,
            _ => &[],
        };
        let lists = [&*compiler.globals.plugins, of_namespace];
        let mut plugins = global.to_vec();
        plugins.extend(self.plugins(Some(&key), of_namespace, &Setup::new(NAMESPACE, "")));
        let referenced = self.referenced_services(&Key::new(Kind::Route, NAMESPACE, ""), None);
        let is_complete = referenced.is_some()
            && plugins.len() == lists.iter().map(|list| list.len()).sum::<usize>()
            && self.has_named_consumers(&plugins);
        self.artifacts.program = ProgramArtifacts {
            namespace: namespace.cloned(),
            plugins,
            referenced: referenced.unwrap_or_default(),
            ..ProgramArtifacts::default()
        };

        let has_plugins = lists.iter().any(|list| !list.is_empty());
        let mut all = Vec::new();
        for route in &compiler.program_routes {
            self.warn_of_patterns(route);
            if route.has_global_plugins.is_none() {
                self.warn_of_skipped(route, Key::globals(), lists[0]);
                self.warn_of_skipped(route, key.clone(), of_namespace);
            }
            let compiled = if route.has_global_plugins != Some(true) || !has_plugins {
                route.without_plugins.clone()
            } else if is_complete {
                self.warn_of_ambiguous_stack(route);
                self.with_plugins(route, &lists)
            } else {
                self.warn_of_closed(route);
                route.closed()
            };
            all.push((route.matching.clone(), compiled));
        }
        all
    }

    /// Warns if a cache or an authenticating handler among the plugins may run at the wrong place in the route's stack.
    fn warn_of_ambiguous_stack(&self, route: &ProgramRoute) {
        for plugin in &self.artifacts.program.plugins {
            let handler = DeferredHandler {
                name: plugin.hooks.name(),
                may_authenticate: !plugin.hooks.admits_everybody(),
            };
            let entry = self.compiler.registry.get(handler.name);
            let is_cache = entry.is_some_and(|entry| entry.cache_role() == CacheRole::Stores);
            let has_handler = plugin.hooks.points().contains(HookSet::REQUEST_HANDLER);
            let runs_first =
                handler.may_authenticate && self.artifacts.program.has_module_handler();
            if has_handler && !runs_first && (is_cache || handler.may_authenticate) {
                handler.check_route(route.name(), &route.stack, &route.ambiguity_warning);
            }
        }
    }

    fn has_named_consumers(&self, plugins: &[Plugged]) -> bool {
        let mut names = plugins.iter().filter_map(|plugin| plugin.consumer.as_ref());
        names.all(|name| self.has_consumer(NAMESPACE, name))
    }

    fn warn_of_patterns(&mut self, route: &ProgramRoute) {
        for detail in route.matching.pattern_warnings() {
            let key = Key::namespace(NAMESPACE);
            let notice = (Warning { key, detail }, String::new());
            self.artifacts.program.notices.push(notice);
        }
    }

    fn warn_of_skipped(&mut self, route: &ProgramRoute, owner: Key, list: &[PluginUse]) {
        if list.is_empty() {
            return;
        }
        let names: Vec<_> = list
            .iter()
            .map(|usage| format!("`{}`", usage.name))
            .collect();
        let detail = format!(
            "route `{}` of the program skips {}: call `global_plugins(true)` on the builder to apply the plugins, or `global_plugins(false)` if this is intended",
            route.name(),
            names.join(", ")
        );
        self.add_program_notice(owner, detail);
    }

    /// This is no error, because the secrets, services and consumers of global plugins may come after the start.
    fn warn_of_closed(&mut self, route: &ProgramRoute) {
        let detail = format!(
            "route `{}` of the program responds with 503, because a plugin names a secret, a service or a consumer that does not exist: create it in namespace `{NAMESPACE}`",
            route.name()
        );
        self.add_program_notice(Key::globals(), detail);
    }

    fn add_program_notice(&mut self, key: Key, detail: String) {
        // The candidate for another namespace has only a part of this one.
        if self.live.is_some() && key.is_globals() {
            return;
        }
        let notice = (Warning { key, detail }, "/plugins".to_owned());
        self.artifacts.program.notices.push(notice);
    }

    fn with_plugins(&mut self, route: &ProgramRoute, lists: &[&[PluginUse]]) -> Arc<CompiledRoute> {
        let compiled = self
            .unchanged_program_route(route.name())
            .unwrap_or_else(|| self.build_program_route(route, lists));
        let routes = &mut self.artifacts.program.routes;
        routes.insert(route.name().clone(), compiled.clone());
        compiled
    }

    fn unchanged_program_route(&self, name: &str) -> Option<Arc<CompiledRoute>> {
        let old = &self.old?.program;
        let new = &self.artifacts.program;
        let route = old.routes.get(name)?;
        let consumers = self.artifacts.consumers_or_empty(NAMESPACE);
        let is_unchanged = old.namespace.as_ref().map(Arc::as_ptr)
            == new.namespace.as_ref().map(Arc::as_ptr)
            && are_same_instances(&old.plugins, &new.plugins)
            && self.are_current(NAMESPACE, &old.referenced)
            && route.order.holds_for(consumers);
        is_unchanged.then(|| route.clone())
    }

    fn build_program_route(
        &self,
        route: &ProgramRoute,
        lists: &[&[PluginUse]],
    ) -> Arc<CompiledRoute> {
        let registry = &self.compiler.registry;
        let inputs = &self.artifacts.program;
        let owners = [Key::namespace(NAMESPACE)];
        let listed = self.artifacts.plugins_of(owners.clone().into_iter());
        let members = self.members(NAMESPACE, &listed);
        let may_hide_client = inputs
            .referenced
            .values()
            .any(|service| matches!(&service.stored.spec, Spec::Service(spec) if spec.hide_client));
        let mut order = Order::new(registry, lists, inputs.plugins.clone(), &[]);
        order.repair(&members);
        let may_require_auth = inputs
            .referenced
            .values()
            .any(|service| service.requires_auth());
        let compares_credentials =
            may_require_auth && order.watch_supplied_credentials(&members, false);
        if may_hide_client {
            order.watch(&members, note_credentials);
        }

        let ignores_preflights = order
            .arrange(&members)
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
        info.internals.has_allowlist = !route.matching.audience.includes_strangers();
        info.metrics = route_metrics(&info, None, &order);
        add_referenced_services(&mut info, &inputs.referenced, Upstream::clone);
        let entries = || listed.iter().filter_map(|plugin| registry.get(plugin.name));
        if entries().any(|entry| entry.cache_role() == CacheRole::Stores) {
            info.internals.cache_scope = CacheScope::new(&info).into();
        }

        let exclusive_plugins = order.exclusive_plugins().to_vec();
        let limit = BodyLimitLayer::of_route(None);
        let mut inner = route.stack.clone();
        if inputs.has_module_handler() {
            inner = stack::after_authenticating_handlers(inner);
        }
        let with_plugins = stack::route(
            &order.steps(),
            exclusive_plugins.len(),
            limit,
            inner.clone(),
        );
        let mut outer = self.outer_layers(owners);
        if compares_credentials {
            outer.reads = Reads::Headers;
        }
        let pipeline = outer.around(with_plugins);
        let wants_consumers = order.authenticates() || entries().any(|entry| entry.consumers());
        let compiled = CompiledRoute {
            order,
            inside_plugins: inner,
            latest: wants_consumers.then(Arc::default),
            exclusive_plugins,
            ignores_preflights,
            outer,
            ..CompiledRoute::new(Arc::new(info), pipeline)
        };
        compiled.with_trailing_slash(route.matching.trailing_slash)
    }
}
