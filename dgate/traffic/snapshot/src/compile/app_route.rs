//! A route that an embedding application defines in code. It belongs to the `default` namespace, and
//! is compiled from a resource that is never stored.

use super::super::extractors::RouteExtractors;
use super::likely_mistakes::check_patterns;
use super::{Compiler, Matching};
use dgate_core::Pipeline;
use dgate_core::exchange::RouteInfo;
use dgate_core::internal::gateway::Owner;
use dgate_model::config::PluginUse;
use dgate_model::resource::{self, Key, Spec, Stored};
use std::sync::Arc;

pub(super) const NAMESPACE: &str = "default";

/// A route as the application defined it.
pub struct AppRoute {
    pub name: String,
    /// Must contain exactly one path.
    pub matching: Matching,
    pub plugins: Vec<PluginUse>,
    /// Whether the global plugins and those of the namespace apply.
    pub inherits_plugins: bool,
    pub stack: Pipeline,
}

/// An application route with the resources from which it is compiled.
pub(super) struct AppRouteSource {
    pub(super) route: AppRoute,
    pub(super) key: Key,
    pub(super) stored: Arc<Stored>,
    /// Replaces the namespace while it does not exist.
    pub(super) empty_namespace: Arc<Stored>,
}

impl Compiler {
    /// Adds a route defined in code.
    ///
    /// # Errors
    /// The route cannot be expressed as a resource.
    pub fn add_app_route(&mut self, route: AppRoute) -> Result<(), serde_json::Error> {
        let paths = Vec::from_iter(route.matching.paths.iter().map(|path| path.as_str()));
        let fields = serde_json::json!({ "name": route.name, "paths": paths });
        let mut spec: resource::Route = serde_json::from_value(fields)?;
        spec.plugins.clone_from(&route.plugins);
        spec.trailing_slash = route.matching.trailing_slash;
        let mut stored = Stored::placeholder(NAMESPACE);
        let empty_namespace = Arc::new(stored.clone());
        stored.spec = Spec::Route(Box::new(spec));
        self.app_routes.push(Arc::new(AppRouteSource {
            route,
            key: stored.spec.key(),
            stored: Arc::new(stored),
            empty_namespace,
        }));
        Ok(())
    }

    /// The resources from which the routes in code are compiled. No state contains them.
    pub fn app_route_resources(&self) -> Vec<Arc<Stored>> {
        let all = self.app_routes.iter();
        all.map(|source| source.stored.clone()).collect()
    }

    /// The application routes that run the global plugins and those of their namespace.
    pub(super) fn inheriting_app_routes(&self) -> impl Iterator<Item = &Key> {
        let all = self.app_routes.iter();
        all.filter(|source| source.route.inherits_plugins)
            .map(|source| &source.key)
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
    /// Adds what the route's resource does not express.
    pub(super) fn describe(&self, info: &mut RouteInfo, has_plugins: bool) {
        info.internals.gateway = Owner::current();
        info.internals.has_allowlist = !self.matching.audience.allows_any_client();
        if let Some(pattern) = self.matching.paths.first() {
            info.internals.extractors = Some(Arc::new(RouteExtractors::new(pattern)));
        }
        // The application's stack has its own timeouts.
        info.idle_timeout = RouteInfo::default().idle_timeout;
        if !has_plugins {
            info.body_timeout = RouteInfo::default().body_timeout;
        }
    }
}
