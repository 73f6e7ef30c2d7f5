//! Finds protected static assets that are also served at an unprotected path.
//!
//! This happens in two ways. An HTML file is also served without its extension. And a `_redirects`
//! rule with status 200 serves its target without routing again, so `/open/* /private/:splat 200`
//! bypasses the authentication on a route for `/private/**`.
//!
//! An `AssetAlias` describes one such alternative path, and a module's `asset_detours` method lists
//! them. Each alias is confirmed by routing a sample request (`Probe`).

use super::hosts;
use super::route_version::{Overlap, RouteVersion};
use super::version::Probe;
use crate::CompiledRoute;
use crate::destination::Destination;
use crate::route_index::{Protection, RewriteQuery};
use crate::table::Table;
use dgate_js::{AssetAlias, JsModule};
use dgate_model::problem::{Problem, Warning};
use dgate_model::resource::Key;
use http::Method;
use std::collections::{BTreeMap, BTreeSet};

/// Finds a request for which the public route serves a file that belongs to the protected route.
pub(super) fn find_route_bypass(
    public: &RouteVersion<'_>,
    protected: &RouteVersion<'_>,
    overlap: &Overlap,
) -> Option<(Probe, AssetAlias)> {
    let table = public.version.table;
    let is_protected = |probe: &Probe, alias: &AssetAlias| {
        let direct = Probe {
            path: alias.target.clone(),
            ..probe.clone()
        };
        let target_route = direct.route_in(table, Some(protected.route));
        target_route.is_some_and(|target_route| std::ptr::eq(target_route, protected.route))
    };
    let others = &protected.route.destinations;
    let destinations = public.route.destinations.iter();
    let shared =
        destinations.filter(|destination| others.iter().any(|other| destination.overlaps(other)));
    for module in shared.filter_map(Destination::assets) {
        let prefixes = protected.paths().iter().map(|path| path.literal_prefix());
        for alias in prefixes.flat_map(|prefix| module.asset_detours(prefix)) {
            let probe = find_get_request(overlap, &alias, |probe| {
                public.admits(probe) && is_protected(probe, &alias)
            });
            if let Some(probe) = probe {
                return Some((probe, alias));
            }
        }
    }
    None
}

/// Finds a request for which a route serves an asset without running the handler that
/// `run_worker_first` requires.
pub(super) fn find_handler_bypass(
    route: &RouteVersion<'_>,
    module: &Destination,
) -> Option<(Probe, AssetAlias)> {
    let aliases = module.assets()?.asset_detours_around_handler();
    if aliases.is_empty()
        || !route.is_public_ignoring(&[
            module.name().to_owned(),
            format!("module/{}", module.name()),
        ])
    {
        return None;
    }
    let overlap = route.overlap(route);
    aliases.into_iter().find_map(|alias| {
        let probe = find_get_request(&overlap, &alias, |probe| route.admits(probe))?;
        Some((probe, alias))
    })
}

/// Returns whether `path` is an alias for an HTML file, and therefore does not name a directory.
pub(super) fn is_page(module: &Destination, path: &str) -> bool {
    let is_alias = |alias: &AssetAlias| alias.rule.is_none() && alias.path == path;
    let aliases = module.assets().map(|module| module.asset_detours(path));
    !path.ends_with('/') && aliases.iter().flatten().any(is_alias)
}

fn find_get_request(
    overlap: &Overlap,
    alias: &AssetAlias,
    predicate: impl Fn(&Probe) -> bool,
) -> Option<Probe> {
    let paths = std::slice::from_ref(&alias.path);
    overlap.find(paths, |probe| {
        probe.method == Method::GET && predicate(probe)
    })
}

/// Returns a warning for each pair of a `_redirects` rule and a route whose access check the rule
/// skips. Unlike the bypass search, this also reports routes that merely have weaker
/// authentication. The warning comes with an outdated value, unless only code could check access.
pub(crate) fn asset_rewrite_warnings(
    table: &Table,
    key: &Key,
    module: &JsModule,
) -> Vec<(Warning, Option<Problem>)> {
    if !module.has_asset_rewrites() {
        return Vec::new();
    }
    let aliases = module.asset_detours("");
    let mut warnings = BTreeMap::new();
    for (host, port) in hosts_and_ports(table, &key.name) {
        let route_at = |path: &str| {
            let probe = Probe {
                method: Method::GET,
                host: host.clone(),
                port,
                path: path.to_owned(),
                conditions: std::rc::Rc::default(),
            };
            probe
                .route_in(table, None)
                .filter(|route| route.spec().is_some())
        };
        for AssetAlias { rule, path, target } in &aliases {
            if let Some(rule) = rule
                && let Some(target_route) = route_at(target)
                && let Some(entry) = route_at(path).filter(|route| uses_module(route, &key.name))
            {
                let passed = entry.order.checks();
                let required = target_route.order.checks();
                let restriction = passed
                    .first_skipped_restriction(required)
                    .filter(|_| uses_module(target_route, &key.name));
                let Some(check) = restriction.or_else(|| passed.first_skipped(required)) else {
                    continue;
                };
                let detail = format!(
                    "the rule `{rule}` of `_redirects` serves {target} at {path} on route `{}`, without {} of route `{}`: \
                     use status 302, or give both routes the same checks",
                    entry.info.name,
                    check.title(),
                    target_route.info.name
                );
                let outdated =
                    restriction.map(|_| Problem::invalid(key, "/assets/redirects", detail.clone()));
                let key = key.clone();
                let case = (rule, &target_route.info.name, outdated.is_some());
                warnings
                    .entry(case)
                    .or_insert((Warning { key, detail }, outdated));
            }
        }
    }
    warnings.into_values().collect()
}

fn uses_module(route: &CompiledRoute, module: &str) -> bool {
    route
        .destinations
        .iter()
        .any(|found| found.is_module() && found.name() == module)
}

/// Returns the hosts and ports of the routes that use `module`. The empty host and port 0 represent
/// all others.
fn hosts_and_ports(table: &Table, module: &str) -> Vec<(String, u16)> {
    let mut all_hosts = BTreeSet::from([String::new()]);
    let mut ports = BTreeSet::from([0]);
    let query = RewriteQuery {
        destination: &Destination::module(module),
        protections: &Protection::ALL,
        hosts: &[],
        prefix: "",
        includes_narrower: false,
    };
    for name in table.index.rewriting(&query) {
        if let Some(spec) = table.declared.get(name).and_then(|route| route.spec()) {
            let patterns = hosts::parse_non_regex(&spec.hosts);
            all_hosts.extend(patterns.iter().filter_map(hosts::example));
            ports.extend(&spec.ports);
        }
    }
    let mut pairs = Vec::new();
    for host in all_hosts {
        pairs.extend(ports.iter().map(|port| (host.clone(), *port)));
    }
    pairs
}
