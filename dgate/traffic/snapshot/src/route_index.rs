//! A secondary route index for the access audit, which searches for public routes that reach a
//! protected route's content.
//!
//! The router finds routes by request path, so it cannot tell that `/v1/**` with `strip_path`
//! reaches the same upstream paths as `/admin/**`. This index finds such routes by their
//! destination (a service, module or plugin) and the path that they forward. It also counts
//! protected routes, and tracks the anonymous consumers in use. An updated index shares its
//! unchanged parts with the previous one.

use crate::CompiledRoute;
use crate::destination::{Destination, hash};
use crate::router::{Audience, Pattern};
use dgate_model::resource::{Route, SharedMap};
use dgate_pattern::host::normalize_host;
use std::sync::Arc;

/// Maximum number of hosts under which a route is indexed. A route with more is indexed under
/// [`ANY_HOST`].
const MAX_HOSTS: usize = 4;

/// The host key for routes that may match any host.
const ANY_HOST: u64 = 0;

/// The `upstream_path` placeholder for the whole request path.
pub(crate) const WHOLE_PATH: &str = "{request.path}";

/// Whether a route rejects unauthenticated clients. This ignores domains, whose `mtls` setting can
/// protect any route.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Protection {
    Protected,
    /// The result depends on the consumers or on application code.
    Conditional,
    Unprotected,
}

/// The index of one namespace.
#[derive(Clone, Default)]
pub(crate) struct RouteIndex {
    /// The routes that rewrite paths or serve assets.
    rewriting: SharedMap<IndexKey, ()>,
    /// The anonymous consumers whose groups or routes affect access. This may include stale
    /// entries.
    anonymous_consumers: SharedMap<String, ()>,
    /// The number of routes that are not [`Protection::Unprotected`].
    guarded_count: usize,
    /// The route counts per destination, keyed by the destination's first identifying hash.
    route_counts: SharedMap<u64, RouteCounts>,
}

/// The number of routes to one destination.
#[derive(Clone, Copy, Default, PartialEq)]
struct RouteCounts {
    guarded: isize,
    unprotected: isize,
}

/// A key in the sorted index. The field order lets a query scan a contiguous range.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct IndexKey {
    /// One of the [keys](Destination::keys) of a destination.
    destination: u64,
    protection: Protection,
    /// The literal segments at the start of the forwarded paths.
    prefix: Arc<str>,
    host: u64,
    name: Arc<str>,
}

/// The search criteria for [`RouteIndex::rewriting`].
pub(crate) struct RewriteQuery<'a> {
    pub(crate) destination: &'a Destination,
    pub(crate) protections: &'a [Protection],
    /// An empty list matches all hosts.
    pub(crate) hosts: &'a [String],
    /// Matches routes whose forwarded prefix is this path or one of its parents.
    pub(crate) prefix: &'a str,
    /// Whether to also match routes that forward only subpaths of `prefix`.
    pub(crate) includes_narrower: bool,
}

impl RouteIndex {
    /// Replaces a version of a route.
    pub(crate) fn update(&mut self, old: Option<&CompiledRoute>, new: Option<&CompiledRoute>) {
        if let Some(old) = old {
            let protection = Protection::from_route(old);
            self.guarded_count -= usize::from(protection != Protection::Unprotected);
            self.count(old, protection, -1);
            for entry in entries(old, protection) {
                self.rewriting.remove(&entry);
            }
        }
        let Some(new) = new else { return };
        let protection = Protection::from_route(new);
        self.guarded_count += usize::from(protection != Protection::Unprotected);
        self.count(new, protection, 1);
        for entry in entries(new, protection) {
            self.rewriting.insert(entry, ());
        }
        for anonymous_consumer in new.order.checks().anonymous_consumers() {
            if self.anonymous_consumers.get(anonymous_consumer).is_none() {
                self.anonymous_consumers
                    .insert(anonymous_consumer.to_owned(), ());
            }
        }
    }

    fn count(&mut self, route: &CompiledRoute, protection: Protection, change: isize) {
        for destination in &route.destinations {
            let Some(&key) = destination.keys().first() else {
                continue;
            };
            let mut counts = self.route_counts.get(&key).copied().unwrap_or_default();
            if protection == Protection::Unprotected {
                counts.unprotected += change;
            } else {
                counts.guarded += change;
            }
            if counts == RouteCounts::default() {
                self.route_counts.remove(&key);
            } else {
                self.route_counts.insert(key, counts);
            }
        }
    }

    /// Whether both protected and unprotected routes lead to a destination.
    pub(crate) fn has_mixed_access(&self, destination: &Destination) -> bool {
        let keys = destination.keys();
        let counts = keys.first().and_then(|key| self.route_counts.get(key));
        counts.is_some_and(|counts| counts.guarded > 0 && counts.unprotected > 0)
    }

    /// Returns whether any route may be protected by something other than a domain.
    pub(crate) fn has_guarded_routes(&self) -> bool {
        self.guarded_count > 0
    }

    pub(crate) fn has_rewriting_routes(&self) -> bool {
        !self.rewriting.is_empty()
    }

    /// Returns the names of matching routes that rewrite paths or serve assets, possibly with
    /// duplicates.
    pub(crate) fn rewriting(&self, query: &RewriteQuery<'_>) -> Vec<&str> {
        let mut hosts = host_keys(query.hosts);
        let has_all_hosts = hosts == [ANY_HOST];
        hosts.push(ANY_HOST);
        let mut found = Vec::new();
        for destination in query.destination.keys() {
            for &protection in query.protections {
                // Iterates from the given prefix and host to the last entry with this destination
                // and protection.
                let scan_from = |prefix: &str, host| {
                    let first = IndexKey {
                        destination,
                        protection,
                        prefix: prefix.into(),
                        host,
                        name: Arc::default(),
                    };
                    let all = self.rewriting.iter_from(&first).map(|(entry, ())| entry);
                    all.take_while(move |entry| {
                        entry.destination == destination && entry.protection == protection
                    })
                };
                // Look up each ancestor of the query's path, and then the path itself.
                let ends = query.prefix.match_indices('/').map(|(end, _)| end);
                for end in ends.chain([query.prefix.len()]) {
                    let prefix = &query.prefix[..end];
                    let has_prefix = |entry: &&IndexKey| *entry.prefix == *prefix;
                    if has_all_hosts {
                        found.extend(scan_from(prefix, ANY_HOST).take_while(has_prefix));
                        continue;
                    }
                    for &host in &hosts {
                        let with_prefix = scan_from(prefix, host).take_while(has_prefix);
                        found.extend(with_prefix.take_while(|entry| entry.host == host));
                    }
                }
                if query.includes_narrower {
                    let start = format!("{}/", query.prefix);
                    let below = scan_from(&start, ANY_HOST)
                        .take_while(|entry| entry.prefix.starts_with(&start));
                    found
                        .extend(below.filter(|entry| has_all_hosts || hosts.contains(&entry.host)));
                }
            }
        }
        found.into_iter().map(|entry| &*entry.name).collect()
    }

    pub(crate) fn anonymous_consumers(&self) -> impl Iterator<Item = &str> {
        self.anonymous_consumers
            .iter()
            .map(|(name, ())| name.as_str())
    }
}

impl Protection {
    pub(crate) const ALL: [Self; 3] = [Self::Protected, Self::Conditional, Self::Unprotected];

    fn from_route(route: &CompiledRoute) -> Self {
        let checks = route.order.checks();
        let is_protected = |has_app_layers| {
            let mut levels = checks
                .iter()
                .map(|check| check.level(&route.info.name, None, has_app_layers));
            levels.any(|level| level.is_protected())
        };
        let protects_conditionally = |check: &crate::order::Check| {
            let level = check.level_if_run(&route.info.name, None, false);
            check.condition.is_some() && level.is_protected()
        };
        let clients = route.spec().map_or(&[][..], |spec| &spec.clients);
        if is_protected(true) || Audience::is_allowlist(clients) {
            Self::Protected
        } else if is_protected(false)
            || checks.anonymous_consumers().next().is_some()
            || checks.iter().any(protects_conditionally)
            || route.is_behind_require_auth
        {
            Self::Conditional
        } else {
            Self::Unprotected
        }
    }
}

/// Returns a route's index keys. A route that neither rewrites paths nor serves assets has none.
fn entries(route: &CompiledRoute, protection: Protection) -> Vec<IndexKey> {
    let mut entries = Vec::new();
    let Some(spec) = route.spec() else {
        return entries;
    };
    for destination in &route.destinations {
        let prefixes = if destination.has_assets() {
            vec![Arc::default()]
        } else if route.changes_paths() {
            let mut all: Vec<Arc<str>> = Vec::new();
            for prefix in forwarded_prefixes(spec) {
                let bases = destination.base_paths().into_iter();
                all.extend(bases.map(|base| Arc::<str>::from(format!("{base}{prefix}"))));
            }
            all
        } else {
            continue;
        };
        for key in destination.keys() {
            for host in host_keys(&spec.hosts) {
                entries.extend(prefixes.iter().map(|prefix| IndexKey {
                    destination: key,
                    protection,
                    prefix: prefix.clone(),
                    host,
                    name: route.info.name.clone(),
                }));
            }
        }
    }
    entries
}

/// Returns whether each destination's `require_auth` covers every path that the route forwards.
pub(crate) fn is_behind_require_auth(route: &Route, destinations: &[Destination]) -> bool {
    let covers_all = |destination: &Destination| {
        destination.require_auth.is_some()
            && forwarded_prefixes(route)
                .iter()
                .all(|prefix| destination.requires_auth_for(prefix))
    };
    !destinations.is_empty() && destinations.iter().all(covers_all)
}

/// Returns the literal prefix of each forwarded path. The prefix is empty with `strip_path`.
fn forwarded_prefixes(route: &Route) -> Vec<Arc<str>> {
    let template = match &route.upstream_path {
        Some(template) => template.as_str(),
        None if route.strip_path => return vec![Arc::default()],
        None => WHOLE_PATH,
    };
    let prefix_for = |path: &String| {
        let text = template.replace(WHOLE_PATH, path);
        let literal = text.split(['{', '*', '~']).next().unwrap_or_default();
        let whole_segments = match literal.rsplit_once('/') {
            Some((before, _)) if literal.len() < text.len() => before,
            _ => literal,
        };
        let pattern = Pattern::parse(whole_segments).ok();
        pattern.as_ref().map_or("", Pattern::literal_prefix).into()
    };
    route.effective_paths().iter().map(prefix_for).collect()
}

/// Returns a hash for each exact host, or only `ANY_HOST` if the hosts cannot be indexed
/// individually.
fn host_keys(hosts: &[String]) -> Vec<u64> {
    let is_exact = |host: &String| !host.contains(['*', '/']);
    if hosts.is_empty() || hosts.len() > MAX_HOSTS || !hosts.iter().all(is_exact) {
        return vec![ANY_HOST];
    }
    hosts
        .iter()
        .map(|host| hash(normalize_host(host)))
        .collect()
}
