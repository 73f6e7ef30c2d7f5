//! Builds each namespace's routing table, incrementally where possible.

use super::super::Table;
use super::super::checked_routes::CheckedRoutes;
use super::super::order::{ExclusivePlugin, PluginOrder};
use super::super::router::HostRouter;
use super::plugin_paths::PluginPaths;
use super::routes::{RouteArtifact, Routes};
use super::{Artifacts, Compilation};
use dgate_core::plugin::{PluginInstance, Setup};
use dgate_model::resource::{Key, Kind, Spec};
use std::collections::HashSet;
use std::sync::{Arc, OnceLock};

impl Artifacts {
    pub(crate) fn table(&self, namespace: &str) -> Option<&Arc<Table>> {
        self.tables.get(namespace)
    }

    pub(crate) fn tables(&self) -> impl Iterator<Item = &Arc<Table>> {
        self.tables.values()
    }

    /// Returns the namespaces whose table differs in `newer`.
    pub(crate) fn changed_tables<'a>(&'a self, newer: &'a Self) -> impl Iterator<Item = &'a str> {
        let differences = self.tables.differences(&newer.tables, Arc::ptr_eq);
        differences.into_iter().map(|(name, ..)| name.as_str())
    }
}

/// The name of a route, with its old and its new version.
type RouteChange<'a> = (
    &'a Arc<str>,
    Option<&'a RouteArtifact>,
    Option<&'a RouteArtifact>,
);

fn changed_routes<'a>(old: &'a Routes, new: &'a Routes) -> Vec<RouteChange<'a>> {
    old.differences(new, |a, b| Arc::ptr_eq(&a.route, &b.route))
}

/// Returns whether the table must be rebuilt from scratch instead of updated.
fn needs_new_table(changed: &[RouteChange<'_>], routes: &Routes) -> bool {
    // Replacing a route costs about twice as much as adding it.
    if 2 * changed.len() > routes.len() {
        return true;
    }
    // A plugin endpoint belongs to the first route that uses the plugin, which can only be
    // determined from all routes.
    let mut versions = changed
        .iter()
        .flat_map(|(_, old, new)| old.iter().chain(new));
    versions.any(|artifact| artifact.route.outer.paths().next().is_some())
}

impl Compilation<'_> {
    /// Builds the table of a namespace from its previous table and the changed routes.
    pub(super) fn compile_table(&mut self, namespace: &str, global: &[PluginInstance]) {
        let exclusive_plugins = self.exclusive_plugins_of_namespace(namespace, global);
        let outer = self.outer_layers([Key::namespace(namespace)]);
        let app_routes = match namespace {
            "default" => self.app_routes(),
            _ => Vec::new(),
        };
        let routes = self
            .artifacts
            .routes
            .get(namespace)
            .cloned()
            .unwrap_or_default();
        let no_routes = Routes::default();
        let consumers = self.artifacts.consumers.get(namespace).cloned();
        // Select the table to update. A rollout's candidate can start from the live table or from
        // its own previous table, whichever has fewer differences. An unchanged table is reused as
        // it is.
        let mut previous = None;
        let mut changed = Vec::new();
        for version in self.old.into_iter().chain(self.older_candidate) {
            let Some(table) = version.tables.get(namespace) else {
                continue;
            };
            let present = app_routes.iter().map(|(_, route)| Arc::as_ptr(route));
            if !table.app_routes.iter().map(Arc::as_ptr).eq(present) {
                continue;
            }
            let before = version.routes.get(namespace).unwrap_or(&no_routes);
            let differences = changed_routes(before, &routes);
            if differences.is_empty()
                && table.consumers.as_ref().map(Arc::as_ptr) == consumers.as_ref().map(Arc::as_ptr)
                && table.exclusive_plugins == exclusive_plugins
                && table.outer.is_same(&outer)
            {
                self.artifacts
                    .tables
                    .insert(namespace.to_owned(), table.clone());
                return;
            }
            let has_fewest_changes = previous.is_none() || differences.len() < changed.len();
            if has_fewest_changes && !needs_new_table(&differences, &routes) {
                previous = Some(table);
                changed = differences;
            }
        }
        if previous.is_none() {
            changed = changed_routes(&no_routes, &routes);
        }
        // Convert the route changes into router entries to remove and add.
        let mut removed = Vec::new();
        let mut added = Vec::new();
        let mut with_invalid_matching = HashSet::new();
        let mut plugin_paths = PluginPaths::default();
        let mut declared = previous
            .map(|table| table.declared.clone())
            .unwrap_or_default();
        let mut index = previous
            .map(|table| table.index.clone())
            .unwrap_or_default();
        let mut checked_routes = previous.map_or_else(
            || CheckedRoutes::new(app_routes.iter().map(|(_, route)| &**route)),
            |table| table.checked_routes,
        );
        let mut identity_headers = previous
            .map(|table| table.identity_headers.clone())
            .unwrap_or_default();
        for (name, old, new) in changed {
            checked_routes.update(old.map(|old| &*old.route), new.map(|new| &*new.route));
            index.update(old.map(|old| &*old.route), new.map(|new| &*new.route));
            match new {
                Some(new) => declared.insert(name.clone(), new.route.clone()),
                None => drop(declared.remove(name)),
            }
            let key = Key::new(Kind::Route, namespace, &**name);
            let identity = new.map(|new| {
                let identity = &new.route.identity;
                identity.get_or_init(|| self.route_identity(&key, new))
            });
            identity_headers.update(old.and_then(|old| old.route.identity.get()), identity);
            let mut entries = |run: &mut Self, artifact: Option<&RouteArtifact>| {
                let mut entries = Vec::new();
                if let Some(artifact) = artifact
                    && let Spec::Route(spec) = &artifact.stored.spec
                {
                    let matching = run.matching(&key, spec, artifact.paths.as_deref());
                    entries = matching.entries(name, &artifact.route);
                    entries.extend(plugin_paths.entries(&artifact.route, &matching));
                }
                entries
            };
            removed.extend(self.without_reporting(|run| entries(run, old)));
            let problem_count = self.problems.len();
            added.extend(entries(self, new));
            if self.problems.len() > problem_count {
                with_invalid_matching.insert(&**name);
            }
        }
        let (router, conflicts) = match previous {
            Some(previous) => previous.router.with_changes(removed, added),
            None => {
                for (matching, route) in &app_routes {
                    identity_headers.update(None, route.identity.get());
                    added.extend(matching.entries(&route.info.name, route));
                    added.extend(plugin_paths.entries(route, matching));
                }
                HostRouter::default().with_changes(removed, added)
            }
        };
        for conflict in conflicts {
            // Such a route matches more than it says, so its conflicts are not real.
            let names = [&*conflict.name, &*conflict.other_name];
            if names
                .iter()
                .any(|name| with_invalid_matching.contains(name))
            {
                continue;
            }
            let [key, other] = names.map(|name| Key::new(Kind::Route, namespace, name));
            self.conflict(&key, other, "/paths", conflict.to_string());
        }
        let app_routes = app_routes.iter().map(|(_, route)| route.clone());
        let table = Table {
            namespace: namespace.into(),
            router,
            declared,
            index,
            checked_routes,
            identity_headers,
            app_routes: app_routes.collect(),
            exclusive_plugins,
            outer,
            consumers,
            has_exported_routes: self.compiler.has_exported_routes.clone(),
            tested_headers: OnceLock::new(),
        };
        self.artifacts
            .tables
            .insert(namespace.to_owned(), Arc::new(table));
    }

    /// Returns the exclusive plugins, such as `cors`, that process error responses when no route
    /// matches.
    fn exclusive_plugins_of_namespace(
        &mut self,
        namespace: &str,
        global: &[PluginInstance],
    ) -> Vec<ExclusivePlugin> {
        let key = Key::namespace(namespace);
        let stored = self.state.get(&key).cloned();
        let uses = match stored.as_ref().map(|stored| &stored.spec) {
            Some(Spec::Namespace(spec)) => &*spec.plugins,
            _ => &[],
        };
        let namespace_plugins = self.plugins(Some(&key), uses, &Setup::new(namespace, ""));
        let globals = &self.compiler.globals.plugins;
        // Some plugins could not be created, which has already been reported.
        if global.len() != globals.len() || namespace_plugins.len() != uses.len() {
            return Vec::new();
        }
        let instances = [global, &namespace_plugins].concat();
        let mut order = PluginOrder::new(&self.compiler.registry, &[globals, uses], instances, &[]);
        let listed = self.artifacts.plugins_for([key].into_iter());
        order.add_gates(&order.arrange(&self.members(namespace, &listed)));
        order.exclusive_plugins()
    }
}
