//! Compiles the routes that an embedding application defines in code. `routes.rs` builds them like
//! configured routes, with the application's stack in place of a service.

use super::super::stack::OuterLayers;
use super::app_route::{AppRouteSource, NAMESPACE};
use super::routes::RouteArtifact;
use super::{Artifacts, Compilation, CompiledRoute, Matching, Warning};
use dgate_core::plugin::{CacheRole, PluginInstance};
use dgate_model::config::PluginUse;
use dgate_model::problem::{Problem, ProblemKind};
use dgate_model::resource::{Key, Kind, Spec, Stored};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The compiled application routes, with the inputs that they share.
#[derive(Clone, Default)]
pub(super) struct AppRouteArtifacts {
    pub(super) namespace: Option<Arc<Stored>>,
    /// The routes that have compiled.
    pub(super) routes: BTreeMap<Key, RouteArtifact>,
    /// The routes that run neither the global plugins nor those of their namespace.
    pub(super) exempt: BTreeSet<Key>,
    /// Warnings, each with a JSON pointer.
    pub(super) notices: Vec<(Warning, String)>,
}

impl Artifacts {
    /// Finds a configured route, or one defined in code.
    pub(super) fn route_artifact(&self, key: &Key) -> Option<&RouteArtifact> {
        let routes = self.routes.get(&key.namespace);
        let configured = routes.and_then(|routes| routes.get(&*key.name));
        configured.or_else(|| self.app.routes.get(key))
    }

    /// The resources of a namespace's routes in code, which the state does not contain.
    pub(super) fn app_routes_in(
        &self,
        namespace: &str,
    ) -> impl Iterator<Item = (&Key, &Arc<Stored>)> {
        let all = self.app.routes.iter();
        all.filter(move |(key, _)| key.namespace == namespace)
            .map(|(key, route)| (key, &route.stored))
    }
}

impl Compilation<'_> {
    pub(super) fn compile_app_routes(&mut self, global: &[PluginInstance]) {
        let compiler = self.compiler;
        for source in &compiler.app_routes {
            let key = &source.key;
            self.artifacts.app.namespace = self.state.get(&Key::namespace(NAMESPACE)).cloned();
            for detail in source.route.matching.pattern_warnings() {
                self.add_app_notice(detail, "");
            }
            if self.state.get(key).is_some() {
                let detail = "the application defines a route with this name: choose another name";
                self.problem(key, "/name", detail, ProblemKind::Conflict);
                continue;
            }
            self.artifacts.plugins.remove_all_of(Some(key));
            if !source.route.inherits_plugins {
                self.artifacts.app.exempt.insert(key.clone());
            }
            let Spec::Route(spec) = &source.stored.spec else {
                continue;
            };
            if self.is_partial_namespace(NAMESPACE) {
                continue;
            }
            self.check_declared_end(source);
            let artifact = self.reuse_or_build(key, &source.stored, spec, global, Some(source));
            if let Some(artifact) = artifact {
                self.artifacts.app.routes.insert(key.clone(), artifact);
            }
        }
    }

    /// Returns the application routes for the `default` namespace's routing table.
    pub(super) fn app_routes(&self) -> Vec<(Matching, Arc<CompiledRoute>)> {
        let mut all = Vec::new();
        for source in &self.compiler.app_routes {
            let key = &source.key;
            let with_identity = |artifact: &RouteArtifact| {
                let identity = &artifact.route.identity;
                identity.get_or_init(|| self.route_identity(key, artifact));
                artifact.route.clone()
            };
            let artifact = self.artifacts.app.routes.get(key);
            let compiled = match artifact.filter(|_| !self.is_app_route_broken(source)) {
                Some(artifact) => with_identity(artifact),
                None => {
                    let paths = source.route.matching.paths.iter();
                    let paths = paths.map(|path| path.as_str().to_owned()).collect();
                    let route = CompiledRoute::unavailable(NAMESPACE, &key.name, paths);
                    let mut stand_in =
                        RouteArtifact::unavailable(key, &source.stored, OuterLayers::default());
                    stand_in.route = Arc::new(route);
                    with_identity(&stand_in)
                }
            };
            all.push((source.route.matching.clone(), compiled));
        }
        all
    }

    /// A stored route that conflicts with an application route does not take it out of service.
    fn is_app_route_broken(&self, source: &AppRouteSource) -> bool {
        let is_cause = |problem: &Problem| {
            let is_inherited = problem.key.is_globals()
                || problem.key.kind == Kind::Namespace && problem.key.name == NAMESPACE;
            problem.key == source.key && problem.kind != ProblemKind::Conflict
                || is_inherited && source.route.inherits_plugins
        };
        let artifact = self.artifacts.app.routes.get(&source.key);
        let mut services = artifact.into_iter().flat_map(RouteArtifact::services);
        self.problems.iter().any(is_cause)
            || self.artifacts.closed_admin_routes.contains(&source.key)
            || services.any(|service| self.is_broken(&service.spec.key()))
    }

    /// A cache needs a declared end, because a hit would bypass any authentication inside an
    /// arbitrary service. A namespace's cache skips such a route, because it may be stored already.
    fn check_declared_end(&mut self, source: &AppRouteSource) {
        let route = &source.route;
        if route.stack.has_declared_end() {
            return;
        }
        let problem = |usage: &PluginUse| {
            format!(
                "plugin `{}` cannot apply to application route `{}`, because a hit could bypass authentication inside its service: add the route's authentication as layers, and wrap its innermost service in `Pipeline::end(…)`",
                usage.name, route.name
            )
        };
        let (compiler, state) = (self.compiler, self.state);
        let mut lists = vec![(source.key.clone(), route.plugins.as_slice())];
        if route.inherits_plugins {
            lists.push((Key::globals(), compiler.globals.plugins.as_slice()));
            let namespace = state.get(&Key::namespace(NAMESPACE));
            let list = namespace.map_or(&[][..], |stored| stored.spec.plugins());
            if let Some(usage) = list.iter().find(|usage| self.is_cache(&usage.name)) {
                self.add_app_notice(problem(usage), "/plugins");
            }
        }
        for (owner, list) in lists {
            if let Some(at) = list.iter().position(|usage| self.is_cache(&usage.name)) {
                self.invalid(&owner, format!("/plugins/{at}"), problem(&list[at]));
            }
        }
    }

    pub(super) fn is_cache(&self, plugin: &str) -> bool {
        let entry = self.compiler.registry.get(plugin);
        entry.is_some_and(|entry| entry.cache_role() == CacheRole::Stores)
    }

    fn add_app_notice(&mut self, detail: String, pointer: &str) {
        let key = Key::namespace(NAMESPACE);
        let notice = (Warning { key, detail }, pointer.to_owned());
        self.artifacts.app.notices.push(notice);
    }
}
