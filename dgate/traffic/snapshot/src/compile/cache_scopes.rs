//! Decides whether a route's cached responses survive a configuration change.
//!
//! A [`CacheScope`] identifies the cache entries of one route, so assigning a new scope invalidates
//! them. A recompiled route keeps its scope only if its `ResponseDependencies` are unchanged.
//!
//! A rollout's candidate (the new version under test) never inherits the live scope, because cache
//! hits would hide the candidate's errors and its responses would reach all clients. The candidate
//! keeps its own scope during and after the rollout.

use super::lineage::is_equal_without;
use super::{Artifacts, Compilation, secrets};
use dgate_core::Hooks;
use dgate_core::exchange::{CacheScope, RouteInfo};
use dgate_core::plugin::{CacheRole, PluginInstance};
use dgate_core::upstream::Via;
use dgate_model::resource::{Key, Kind, Route, Spec, Stored};
use std::sync::Arc;
use time::OffsetDateTime;

/// Route fields that cannot affect a response, or that are compared separately.
const IGNORED_FIELDS: [&str; 10] = [
    "access_log",
    "hosts",
    "max_body",
    "max_buffered_body",
    "methods",
    "paths",
    "plugins",
    "priority",
    "tags",
    "timeouts",
];

/// A version of a route that has a cache.
pub(super) struct CachedRoute {
    scope: Arc<CacheScope>,
    dependencies: ResponseDependencies,
}

/// Everything that can affect a route's responses. The cache handles consumer changes itself,
/// because they do not recompile routes.
struct ResponseDependencies {
    /// Detects a recreated namespace, because a cluster node may compile the deletion and the
    /// recreation in one step.
    namespace_created_at: OffsetDateTime,
    route: Arc<Stored>,
    /// The plugins and modules in execution order. They are compared by pointer, which is stable
    /// until they or their secrets change.
    hooks: Vec<Arc<dyn Hooks>>,
    /// Whether a hook can read the path parameters.
    reads_paths: bool,
    /// The tags of the namespace, the service and the route, if a hook can read them.
    tags: Option<[Vec<String>; 3]>,
    /// The lineage ID of each service that can respond. An ID changes only if an edit to the
    /// service can affect its responses.
    services: Vec<u64>,
    /// The secrets in the route's `env`.
    secrets: Vec<Arc<Stored>>,
    via: Option<Via>,
}

impl ResponseDependencies {
    fn is_same(&self, other: &Self) -> bool {
        let address = |hooks: &Arc<dyn Hooks>| Arc::as_ptr(hooks).cast::<()>();
        self.namespace_created_at == other.namespace_created_at
            && self
                .hooks
                .iter()
                .map(address)
                .eq(other.hooks.iter().map(address))
            && self.tags == other.tags
            && self.services == other.services
            && secrets::are_same_versions(&self.secrets, &other.secrets)
            && self.via == other.via
            && self.has_same_route(other)
    }

    fn has_same_route(&self, other: &Self) -> bool {
        if Arc::ptr_eq(&self.route, &other.route) {
            return true;
        }
        let [Spec::Route(old), Spec::Route(new)] = [&self.route.spec, &other.route.spec] else {
            return false;
        };
        let uses_paths = self.reads_paths || new.strip_path || new.upstream_path.is_some();
        if uses_paths && old.paths != new.paths {
            return false;
        }
        // `module_env` and `module_positions` are not serialized.
        old.module_env == new.module_env
            && old.module_positions == new.module_positions
            && is_equal_without::<Route>(&IGNORED_FIELDS, old, new)
    }
}

impl Artifacts {
    fn cached_route(&self, info: &RouteInfo) -> Option<&CachedRoute> {
        let key = Key::new(Kind::Route, &*info.namespace, &*info.name);
        self.route_artifact(&key)?.cached.as_deref()
    }

    fn cached_candidate(&self, info: &RouteInfo) -> Option<&CachedRoute> {
        let route = self
            .candidate_routes
            .get(&*info.namespace)?
            .get(&*info.name)?;
        if !route.route.info.internals.is_candidate {
            return None;
        }
        route.cached.as_deref()
    }
}

impl Compilation<'_> {
    /// Assigns a cache scope to a newly compiled route. Returns `None` if the route has no cache.
    pub(super) fn assign_cache_scope(
        &self,
        info: &RouteInfo,
        namespace: &Stored,
        route: &Arc<Stored>,
        plugins: &[PluginInstance],
        modules: &[Arc<dyn Hooks>],
    ) -> Option<Arc<CachedRoute>> {
        let mut has_cache = false;
        let mut has_transform_plugin = false;
        let mut reads_tags = !modules.is_empty();
        let mut hooks = Vec::new();
        for plugin in plugins {
            #[deny(clippy::wildcard_enum_match_arm)]
            match self.cache_role(plugin) {
                // These plugins do not affect the content of a stored response.
                CacheRole::Outside | CacheRole::ChoosesService => continue,
                CacheRole::Stores => has_cache = true,
                // The plugin transforms requests or responses.
                CacheRole::Shapes => has_transform_plugin = true,
                // Assume that an unknown plugin reads everything.
                CacheRole::Unknown => reads_tags = true,
                _ => reads_tags = true,
            }
            hooks.push(plugin.hooks.clone());
        }
        if !has_cache {
            return None;
        }
        hooks.extend_from_slice(modules);
        let tags = [&info.namespace_tags, &info.service_tags, &info.tags];
        let dependencies = ResponseDependencies {
            namespace_created_at: namespace.created_at,
            route: route.clone(),
            hooks,
            reads_paths: reads_tags || has_transform_plugin,
            tags: reads_tags.then(|| tags.map(Vec::clone)),
            services: self.service_lineages(info),
            secrets: self.find_secrets(&info.namespace, secrets::names_in_resource(route)),
            via: self.compiler.globals.via.clone(),
        };
        let scope = self
            .inherited_scope(info, &dependencies)
            .unwrap_or_else(|| CacheScope::new(info));
        info.internals.cache_scope.get_or_init(|| scope.clone());
        Some(Arc::new(CachedRoute {
            scope,
            dependencies,
        }))
    }

    /// Returns the scope of the route's previous live or candidate version, if its dependencies are
    /// unchanged.
    fn inherited_scope(
        &self,
        info: &RouteInfo,
        dependencies: &ResponseDependencies,
    ) -> Option<Arc<CacheScope>> {
        let old = self.old?;
        if !info.internals.is_candidate
            && let Some(live) = old.cached_route(info)
            && live.dependencies.is_same(dependencies)
        {
            return Some(live.scope.clone());
        }
        let candidate = old.cached_candidate(info)?;
        candidate
            .dependencies
            .is_same(dependencies)
            .then(|| candidate.scope.clone())
    }

    pub(super) fn cache_role(&self, plugin: &PluginInstance) -> CacheRole {
        let entry = self.compiler.registry.get(plugin.hooks.name());
        entry.map_or(CacheRole::Unknown, |entry| entry.cache_role())
    }

    /// Returns the lineage IDs of the route's services. Fallback services are excluded, because
    /// their responses are never cached.
    fn service_lineages(&self, info: &RouteInfo) -> Vec<u64> {
        let mut names = Vec::from_iter(info.service.as_deref());
        if info.internals.referenced_services.is_some() {
            names.extend(self.services_affecting_responses(info));
            names.sort_unstable();
            names.dedup();
        }
        let services = self.artifacts.services.get(&*info.namespace);
        let found = names.into_iter().filter_map(|name| services?.get(name));
        found.map(|service| service.lineage.id).collect()
    }

    /// Returns the services referenced by plugins that can affect a cached response.
    fn services_affecting_responses(&self, info: &RouteInfo) -> Vec<&str> {
        let namespace = &*info.namespace;
        let mut owners = vec![
            Key::namespace(namespace),
            Key::new(Kind::Route, namespace, &*info.name),
        ];
        if let Some(service) = info.service.as_deref() {
            owners.push(Key::new(Kind::Service, namespace, service));
        }
        let mut plugins = self.artifacts.plugins_for(owners.into_iter());
        plugins.retain(|plugin| self.cache_role(plugin.plugged) != CacheRole::Outside);
        let references = plugins
            .into_iter()
            .flat_map(|plugin| &plugin.declared.services);
        references
            .map(|reference| reference.name.as_str())
            .collect()
    }
}
