//! Assigns a Worker's hosts to gateway routes during a deployment.
//!
//! Each host keeps the plugins and service of its existing route, regardless of changes to other
//! hosts, so a deployment never removes authentication. A new host inherits them from the Worker's
//! first route.
//!
//! A Cloudflare Worker's routes are named `NAME`, `NAME.2`, `NAME.3` and so on. A route's index is
//! its zero-based position in that sequence.

use super::names;
use super::routes::{self, Pattern};
use dgate_model::resource::is_read_only;
use serde_json::{Value as Json, json};
use std::collections::{BTreeMap, BTreeSet};

/// The search for a Worker's numbered routes stops after this many consecutive unused names.
const MAX_UNUSED_NAMES: usize = 4;

/// The stored routes that follow a Worker's naming scheme, keyed by index.
pub(super) struct StoredRoutes<'a> {
    module: &'a str,
    worker_routes: BTreeMap<usize, Json>,
    /// The indices of unrelated routes, which match the naming scheme but do not run the module.
    unrelated_indices: BTreeSet<usize>,
}

/// Hosts that can share a route, because they have the same paths and the same base route.
struct HostGroup {
    /// Empty for all hosts.
    hosts: Vec<String>,
    paths: Vec<String>,
    /// The index of the stored route to inherit plugins and other settings from.
    base: Option<usize>,
}

impl<'a> StoredRoutes<'a> {
    /// Discovers the Worker's routes. `stored` fetches a route by name.
    pub(super) fn read<E>(
        module: &'a str,
        stored: impl Fn(&str) -> Result<Option<Json>, E>,
    ) -> Result<Self, E> {
        let mut routes = Self {
            module,
            worker_routes: BTreeMap::new(),
            unrelated_indices: BTreeSet::new(),
        };
        let mut index = 0;
        let mut end = MAX_UNUSED_NAMES;
        while index < end {
            if let Some(route) = stored(&names::route(module, index))? {
                if items(&route["modules"]).any(|used| *used == module || used["name"] == module) {
                    routes.worker_routes.insert(index, route);
                } else {
                    routes.unrelated_indices.insert(index);
                }
                end = index + 1 + MAX_UNUSED_NAMES;
            }
            index += 1;
        }
        Ok(routes)
    }

    /// Returns the stored routes that run the Worker.
    pub(super) fn worker_routes(&self) -> impl Iterator<Item = &Json> {
        self.worker_routes.values()
    }

    /// Builds the routes that serve `patterns`, reusing stored routes where possible.
    pub(super) fn assign(&self, patterns: &[Pattern]) -> Vec<Json> {
        let mut assigned_routes = BTreeMap::new();
        for group in self.group_hosts(patterns) {
            let is_unassigned = |index: &usize| !assigned_routes.contains_key(index);
            let is_free = |index: &usize| {
                is_unassigned(index)
                    && !self.worker_routes.contains_key(index)
                    && !self.unrelated_indices.contains(index)
            };
            let index = group
                .base
                .filter(is_unassigned)
                .or_else(|| (0..usize::MAX).find(is_free))
                .unwrap_or_default();
            assigned_routes.insert(index, self.build_route(index, group));
        }
        assigned_routes.into_values().collect()
    }

    /// Groups the hosts by route. Hosts that are already served come first, so that they keep their
    /// route's name.
    fn group_hosts(&self, patterns: &[Pattern]) -> Vec<HostGroup> {
        let mut hosts = Vec::from_iter(routes::paths_by_host(patterns));
        hosts.sort_by_key(|(host, _)| self.find_route_for_host(host.as_deref()).is_none());
        let mut groups: Vec<HostGroup> = Vec::new();
        for (host, paths) in hosts {
            let paths = Vec::from_iter(paths);
            let base = self
                .find_route_for_host(host.as_deref())
                .or_else(|| self.worker_routes.keys().next().copied());
            let can_join = |group: &&mut HostGroup| {
                group.paths == paths && group.base == base && !group.hosts.is_empty()
            };
            match (host, groups.iter_mut().find(can_join)) {
                (Some(host), Some(group)) => group.hosts.push(host),
                (host, _) => groups.push(HostGroup {
                    hosts: Vec::from_iter(host),
                    paths,
                    base,
                }),
            }
        }
        groups
    }

    /// Finds the stored route for a host: an exact match, then a wildcard match, then a route for
    /// all hosts.
    fn find_route_for_host(&self, host: Option<&str>) -> Option<usize> {
        let find = |test: &dyn Fn(&Json) -> bool| {
            self.worker_routes
                .iter()
                .find(|(_, route)| test(&route["hosts"]))
                .map(|(index, _)| *index)
        };
        let for_all_hosts = || find(&|hosts| items(hosts).next().is_none());
        let Some(host) = host else {
            return for_all_hosts();
        };
        let covers = |pattern: &Json| {
            pattern
                .as_str()
                .and_then(|text| text.strip_prefix('*'))
                .is_some_and(|end| host.ends_with(end))
        };
        find(&|hosts| items(hosts).any(|known| known == host))
            .or_else(|| find(&|hosts| items(hosts).any(covers)))
            .or_else(for_all_hosts)
    }

    fn build_route(&self, index: usize, mut group: HostGroup) -> Json {
        let base = group.base.and_then(|base| self.worker_routes.get(&base));
        let mut route = base
            .cloned()
            .unwrap_or_else(|| json!({"modules": [self.module]}));
        if let Some(fields) = route.as_object_mut() {
            fields.retain(|name, _| name != "hosts" && !is_read_only(name));
        }
        route["name"] = names::route(self.module, index).into();
        if !group.hosts.is_empty() {
            group.hosts.sort();
            route["hosts"] = group.hosts.into();
        }
        route["paths"] = group.paths.into();
        route
    }
}

/// Iterates over an array's items. Yields nothing for any other value.
pub(super) fn items(list: &Json) -> impl Iterator<Item = &Json> {
    list.as_array().into_iter().flatten()
}
