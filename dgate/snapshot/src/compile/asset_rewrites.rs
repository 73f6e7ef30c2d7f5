//! Warns of the rules in `_redirects` that lead around a login. A rule with status 200 serves its target on the route of
//! the request, so `/open/* /private/:splat 200` skips the login of a route for `/private/**`.

use super::plugins::ListedPlugin;
use super::{Compilation, CompiledRoute, Table, Warning};
use dgate_core::hook::HookSet;
use dgate_js::JsModule;
use dgate_model::resource::{Key, Kind, Route, Spec};
use http::{HeaderMap, Method};
use std::collections::{BTreeMap, BTreeSet};

impl Compilation<'_> {
    /// Checks the modules of the namespaces that have changed.
    pub(super) fn check_asset_rewrites(&mut self) {
        for namespace in self.changes.namespaces() {
            let warnings = self.rewrite_warnings_in(namespace);
            if warnings.is_empty() {
                self.artifacts.asset_rewrites.remove(namespace);
            } else {
                self.artifacts
                    .asset_rewrites
                    .insert(namespace.to_owned(), warnings);
            }
        }
    }

    fn rewrite_warnings_in(&self, namespace: &str) -> Vec<Warning> {
        let mut warnings = Vec::new();
        let Some(modules) = self.artifacts.modules.get(namespace) else {
            return warnings;
        };
        let Some(table) = self.artifacts.tables.get(namespace) else {
            return warnings;
        };
        for stored in &modules.stored {
            if stored.spec.assets().is_none() {
                continue;
            }
            let key = stored.spec.key();
            if let Some(module) = modules.compiled.get(&key.name) {
                warnings.extend(self.rewrite_warnings_of(&key, &module, table));
            }
        }
        warnings
    }

    /// One warning for each rule and each route whose login it skips.
    fn rewrite_warnings_of(&self, key: &Key, module: &JsModule, table: &Table) -> Vec<Warning> {
        let addresses = module.rewritable_assets();
        if addresses.is_empty() {
            return Vec::new();
        }
        let mut warnings = BTreeMap::new();
        for (host, port) in self.entrances_of_module(key) {
            for address in &addresses {
                let Some(owner) = route_at(table, &host, port, address) else {
                    continue;
                };
                for rewrite in module.rewrites_to_asset(address) {
                    let Some(entry) = route_at(table, &host, port, &rewrite.path) else {
                        continue;
                    };
                    let case = (rewrite.rule.clone(), &owner.name);
                    if entry.name == owner.name
                        || !entry.modules.contains(&key.name)
                        || warnings.contains_key(&case)
                    {
                        continue;
                    }
                    let Some(login) = self.skipped_login(entry, owner) else {
                        continue;
                    };
                    let detail = format!(
                        "the rule `{}` of `_redirects` serves {address} at {} on route `{}`, without {login} of route `{}`: \
                         use status 302, or give both routes the same login",
                        rewrite.rule, rewrite.path, entry.name, owner.name
                    );
                    let key = key.clone();
                    warnings.insert(case, Warning { key, detail });
                }
            }
        }
        warnings.into_values().collect()
    }

    /// The hosts and ports of the routes that list a module. The empty host and port 0 stand for any other one.
    fn entrances_of_module(&self, module: &Key) -> BTreeSet<(String, u16)> {
        let mut hosts = BTreeSet::from([String::new()]);
        let mut ports = BTreeSet::from([0]);
        for (_, stored) in self.state.of_kind_in(Kind::Route, &module.namespace) {
            if let Spec::Route(route) = &stored.spec
                && route.modules.contains(&module.name)
            {
                hosts.extend(route.hosts.iter().map(|host| host.replace('*', "any-name")));
                ports.extend(&route.ports);
            }
        }
        let mut entrances = BTreeSet::new();
        for host in hosts {
            entrances.extend(ports.iter().map(|port| (host.clone(), *port)));
        }
        entrances
    }

    /// Names a plugin or a module that can refuse a request on `owner`, and that `entry` lacks.
    fn skipped_login(&self, entry: &Route, owner: &Route) -> Option<String> {
        let passed = self.access_checks(entry);
        for check in self.access_checks(owner) {
            if !passed.iter().any(|own| own.is_as_strict_as(&check)) {
                return Some(format!("plugin `{}`", check.name));
            }
        }
        let can_refuse = |name: &&String| {
            let hooks = self.artifacts.hooks_of_module(&owner.namespace, name);
            hooks.contains(HookSet::REQUEST_MODIFIER)
        };
        let mut skipped = owner
            .modules
            .iter()
            .filter(|name| !entry.modules.contains(name));
        let name = skipped.find(can_refuse)?;
        Some(format!("module `{name}`"))
    }

    /// The plugins that decide who may pass a route.
    fn access_checks(&self, route: &Route) -> Vec<ListedPlugin<'_>> {
        let namespace = &*route.namespace;
        let mut owners = vec![Key::namespace(namespace)];
        if let Some(service) = &route.service {
            owners.push(Key::new(Kind::Service, namespace, &**service));
        }
        owners.push(Key::new(Kind::Route, namespace, &*route.name));
        let consumers = self.artifacts.consumers_or_empty(namespace);
        let mut plugins = self.artifacts.plugins_of(owners.into_iter());
        plugins.retain(|plugin| {
            plugin
                .member(&self.compiler.registry, consumers)
                .controls_access()
        });
        plugins
    }
}

/// The route of a GET without headers and query, from a client that no route lists.
fn route_at<'t>(table: &'t Table, host: &str, port: u16, path: &str) -> Option<&'t Route> {
    let headers = HeaderMap::new();
    let path = dgate_pattern::path::normalize(path);
    let found = table
        .router
        .search(host, &Method::GET, &path, &|conditions, _| {
            conditions.is_none_or(|conditions| {
                conditions.audience.includes_port(port)
                    && !conditions.audience.has_clients()
                    && conditions.matchers.matches(&headers, None)
                    && conditions.accepts_query_string(None)
            })
        });
    let route: &CompiledRoute = found.ok()?.value();
    route.resources.as_ref()?.route_spec()
}
