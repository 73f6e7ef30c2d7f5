//! Assigns a Worker's hosts to gateway routes during a deployment.
//!
//! Each host keeps the plugins and service of its existing route, regardless of changes to other
//! hosts, so a deployment never removes authentication. A new host inherits them from the Worker's
//! best protected route, or from its first route if all are public.
//!
//! A Cloudflare Worker's routes are named `NAME`, `NAME.2`, `NAME.3` and so on. A route's index is
//! its zero-based position in that sequence.

use super::names;
use super::routes::{self, Pattern};
use dgate_model::config::EntryPosition;
use dgate_model::resource::is_read_only;
use serde_json::{Value as Json, json};
use std::collections::{BTreeMap, BTreeSet};

/// The highest number of routes that is searched for a Worker. Deleted routes leave gaps.
const MAX_ROUTES: usize = 10_000;

/// Which requests of a route must pass an access check. The stronger variant is first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Protection {
    AllRequests,
    SomeRequests,
}

/// The routes that restrict access, by name.
pub(crate) type ProtectedRoutes = BTreeMap<String, Protection>;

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
    /// Finds the Worker's routes among the routes of its namespace.
    pub(super) fn new(module: &'a str, stored: &[Json]) -> Self {
        let by_name: BTreeMap<_, _> = stored
            .iter()
            .filter_map(|route| Some((route["name"].as_str()?, route)))
            .collect();
        let mut routes = Self {
            module,
            worker_routes: BTreeMap::new(),
            unrelated_indices: BTreeSet::new(),
        };
        for index in 0..MAX_ROUTES {
            let Some(&route) = by_name.get(names::route(module, index).as_str()) else {
                continue;
            };
            if items(&route["modules"]).any(|used| *used == module || used["name"] == module) {
                routes.worker_routes.insert(index, route.clone());
            } else {
                routes.unrelated_indices.insert(index);
            }
        }
        routes
    }

    /// Returns the stored routes that run the Worker.
    pub(super) fn worker_routes(&self) -> impl Iterator<Item = &Json> {
        self.worker_routes.values()
    }

    /// Builds the routes that serve `patterns`, reusing stored routes where possible.
    pub(super) fn assign(&self, patterns: &[Pattern], protected: &ProtectedRoutes) -> Vec<Json> {
        let mut assigned_routes = BTreeMap::new();
        for group in self.group_hosts(patterns, self.base_for_new_hosts(protected)) {
            let first_host = group.hosts.first().map(String::as_str);
            let is_served = self.find_route_for_host(first_host).is_some();
            let is_unassigned = |index: &usize| !assigned_routes.contains_key(index);
            let is_free = |index: &usize| {
                is_unassigned(index)
                    && !self.worker_routes.contains_key(index)
                    && !self.unrelated_indices.contains(index)
            };
            let index = group
                .base
                .filter(is_unassigned)
                .filter(|base| is_served || !self.shields_other_route(*base))
                .or_else(|| (0..usize::MAX).find(is_free))
                .unwrap_or_default();
            assigned_routes.insert(index, self.build_route(index, group));
        }
        assigned_routes.into_values().collect()
    }

    fn base_for_new_hosts(&self, protected: &ProtectedRoutes) -> Option<usize> {
        self.worker_routes.keys().copied().min_by_key(|index| {
            let protection = protected.get(&names::route(self.module, *index)).copied();
            (protection.is_none(), protection)
        })
    }

    /// Whether replacing the hosts of a route would send its requests to another route of the
    /// Worker that lacks one of its plugins.
    fn shields_other_route(&self, index: usize) -> bool {
        let Some(route) = self.worker_routes.get(&index) else {
            return false;
        };
        self.worker_routes()
            .any(|other| protects_hosts_of(route, other))
    }

    /// Groups the hosts by route. Hosts that are already served come first, so that they keep their
    /// route's name.
    fn group_hosts(&self, patterns: &[Pattern], default_base: Option<usize>) -> Vec<HostGroup> {
        let mut hosts = Vec::from_iter(routes::paths_by_host(patterns));
        hosts.sort_by_key(|(host, _)| self.find_route_for_host(host.as_deref()).is_none());
        let mut groups: Vec<HostGroup> = Vec::new();
        for (host, paths) in hosts {
            let paths = Vec::from_iter(paths);
            let base = self.find_route_for_host(host.as_deref()).or(default_base);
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
        find(&|hosts| items(hosts).any(|known| known == host))
            .or_else(|| find(&|hosts| items(hosts).any(|pattern| covers(pattern, host))))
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

/// Sets `position: last` in the Worker's entry, if the Worker takes the place of the route's service.
/// Cloudflare rejects a `position` export. In front of a service, the Worker may be a guard.
pub(super) fn declare_last(module: &str, route: &mut Json) {
    if !route["service"].is_null() {
        return;
    }
    let entries = route.get_mut("modules").and_then(Json::as_array_mut);
    let Some(entry) = entries.and_then(|entries| entries.last_mut()) else {
        return;
    };
    if *entry == module {
        *entry = json!({"name": module});
    }
    if entry["name"] == module && entry["position"].is_null() {
        entry["position"] = json!(EntryPosition::Last);
    }
}

/// If `route` is the first route of a Worker, returns the Worker's other routes among the `stored`
/// routes of its namespace.
pub(crate) fn routes_after_first(route: &Json, stored: &[Json]) -> Vec<Json> {
    let modules = items(&route["modules"]);
    for module in modules.filter_map(|used| used.as_str().or(used["name"].as_str())) {
        let mut routes = StoredRoutes::new(module, stored)
            .worker_routes
            .into_values();
        if routes
            .next()
            .is_some_and(|first| first["name"] == route["name"])
        {
            return routes.collect();
        }
    }
    Vec::new()
}

/// Whether `pattern` is a wildcard that matches `host`.
fn covers(pattern: &Json, host: &str) -> bool {
    let suffix = pattern.as_str().and_then(|text| text.strip_prefix('*'));
    suffix.is_some_and(|suffix| host.ends_with(suffix))
}

/// Whether the route `new` could take over requests from `old`, and lacks one of its plugins.
pub(super) fn protects_hosts_of(old: &Json, new: &Json) -> bool {
    let has_all_hosts = |route: &Json| items(&route["hosts"]).next().is_none();
    let has_host_of = |route: &Json, other: &Json| {
        let mut hosts = items(&other["hosts"]).filter_map(Json::as_str);
        hosts.any(|host| items(&route["hosts"]).any(|known| known == host || covers(known, host)))
    };
    let shares_hosts =
        has_all_hosts(old) || has_all_hosts(new) || has_host_of(old, new) || has_host_of(new, old);
    let is_missing = |plugin: &Json| items(&new["plugins"]).all(|other| other != plugin);
    shares_hosts && items(&old["plugins"]).any(is_missing)
}

/// Iterates over an array's items. Yields nothing for any other value.
pub(super) fn items(list: &Json) -> impl Iterator<Item = &Json> {
    list.as_array().into_iter().flatten()
}
