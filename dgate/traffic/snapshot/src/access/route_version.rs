//! The access audit's view of a route: its access level, its neighbours in the router, and the
//! requests that may match both it and another route.
//!
//! A *version* of a namespace is either the live configuration or a rollout's candidate. A `Probe`
//! is a generated sample request.

use super::conditions::{self, ConditionSample};
use super::findings::Finding;
use super::hosts::{self, OTHER_HOSTS};
use super::rewrites::Rewrite;
use super::samples::{ParsedPatterns, PathSamples};
use super::version::{NamespaceVersion, Probe};
use crate::CompiledRoute;
use crate::destination::{Address, Destination};
use crate::domain::DomainPattern;
use crate::order::{AccessLevel, Check};
use crate::route_index::WHOLE_PATH;
use crate::router::Pattern;
use dgate_model::problem::AccessFinding;
use dgate_model::resource::{self, Key, Kind, Route};
use dgate_pattern::host::Kind as HostKind;
use dgate_pattern::path_regex::has_regex;
use http::Method;
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::LazyLock;

/// Maximum number of hosts that are taken from the domains of a namespace for one pair of routes.
const MAX_DOMAIN_HOSTS: usize = 4;

/// Maximum number of requests that are tried for one pair of paths.
const MAX_PROBES: usize = 10_000;

/// The methods that are tried for routes without `methods`.
const COMMON_METHODS: [Method; 5] = [
    Method::GET,
    Method::POST,
    Method::PUT,
    Method::PATCH,
    Method::DELETE,
];

/// A route in one version of its namespace.
pub(super) struct RouteVersion<'a> {
    pub(super) version: NamespaceVersion<'a>,
    pub(super) route: &'a CompiledRoute,
    pub(super) spec: &'a Route,
    pub(super) level: AccessLevel,
    hosts: OnceCell<Vec<DomainPattern>>,
    paths: OnceCell<Vec<Pattern>>,
    regions: OnceCell<Vec<Pattern>>,
    samples: OnceCell<Vec<PathSamples>>,
}

/// The hosts and paths among which neighbours are searched.
#[derive(Clone, Copy)]
pub(super) struct Region<'a> {
    /// An empty list matches all hosts.
    pub(super) hosts: &'a [DomainPattern],
    pub(super) paths: &'a [Pattern],
}

/// Returns the patterns for a region that covers every path.
pub(super) fn all_paths() -> &'static [Pattern] {
    static ALL: LazyLock<Option<Pattern>> = LazyLock::new(|| Pattern::parse("/**").ok());
    ALL.as_slice()
}

impl<'a> NamespaceVersion<'a> {
    pub(super) fn route_version(self, name: &str) -> Option<RouteVersion<'a>> {
        self.route_version_for(self.table.declared.get(name)?)
    }

    pub(super) fn route_versions(self) -> impl Iterator<Item = RouteVersion<'a>> {
        let routes = self.table.declared.values();
        routes.filter_map(move |route| self.route_version_for(route))
    }

    /// Returns `None` for routes defined in code, plugin endpoints and `trailing_slash` redirects.
    pub(super) fn route_version_for(self, route: &'a CompiledRoute) -> Option<RouteVersion<'a>> {
        let spec = route.spec().filter(|_| !route.destinations.is_empty())?;
        Some(RouteVersion {
            version: self,
            route,
            spec,
            level: self.level(route, &spec.hosts, &spec.ports, &spec.clients),
            hosts: OnceCell::new(),
            paths: OnceCell::new(),
            regions: OnceCell::new(),
            samples: OnceCell::new(),
        })
    }

    /// Returns the routes in `region` that satisfy `predicate`, keyed by name.
    pub(super) fn routes_in(
        self,
        region: Region<'_>,
        predicate: &dyn Fn(&RouteVersion<'a>) -> bool,
    ) -> BTreeMap<&'a str, RouteVersion<'a>> {
        let mut found = BTreeMap::new();
        for path in region.paths {
            self.table.router.near(region.hosts, path, &mut |route| {
                if let Some(route) = self.route_version_for(route).filter(predicate)
                    && (!route.has_regex_path()
                        || route
                            .samples()
                            .iter()
                            .any(|samples| samples.may_overlap_with(path)))
                {
                    found.insert(route.name(), route);
                }
            });
        }
        found
    }
}

impl<'a> RouteVersion<'a> {
    pub(super) fn name(&self) -> &'a str {
        &self.spec.name
    }

    pub(super) fn key(&self) -> Key {
        Key::new(Kind::Route, self.version.namespace(), self.name())
    }

    pub(super) fn has_regex_host(&self) -> bool {
        self.spec.hosts.iter().any(|text| text.starts_with('/'))
    }

    pub(super) fn has_regex_path(&self) -> bool {
        self.route.info.paths.iter().any(|text| has_regex(text))
    }

    /// Returns whether a matching request needs generated values for regular expressions or
    /// conditions.
    pub(super) fn needs_generated_values(&self) -> bool {
        self.has_regex_path() || self.has_regex_host() || conditions::count(self.spec) > 0
    }

    fn parsed_patterns(&self) -> &'a ParsedPatterns {
        self.route.parsed_patterns.get_or_init(Box::default)
    }

    pub(super) fn hosts(&self) -> &[DomainPattern] {
        let parse = || -> Vec<DomainPattern> {
            let texts = self.spec.hosts.iter();
            texts
                .filter_map(|text| DomainPattern::parse(text).ok())
                .collect()
        };
        if self.has_regex_host() {
            return self.parsed_patterns().hosts.get_or_init(parse).as_slice();
        }
        self.hosts.get_or_init(parse).as_slice()
    }

    /// Returns the route's paths that contain no regular expression.
    pub(super) fn paths(&self) -> &[Pattern] {
        self.paths.get_or_init(|| {
            let plain = self.route.info.paths.iter().filter(|text| !has_regex(text));
            plain.filter_map(|text| Pattern::parse(text).ok()).collect()
        })
    }

    /// Returns all of the route's paths, each with samples.
    pub(super) fn samples(&self) -> &[PathSamples] {
        let parse = || -> Vec<PathSamples> {
            let texts = self.route.info.paths.iter();
            texts.filter_map(|text| PathSamples::new(text)).collect()
        };
        if self.has_regex_path() {
            return self.parsed_patterns().paths.get_or_init(parse).as_slice();
        }
        self.samples.get_or_init(parse).as_slice()
    }

    /// Returns the pairs of paths from both routes in which at least one contains a regular
    /// expression.
    pub(super) fn regex_pairs<'s>(
        &'s self,
        other: &'s RouteVersion<'_>,
    ) -> Vec<(&'s PathSamples, &'s PathSamples)> {
        let mut pairs = Vec::new();
        if self.has_regex_path() || other.has_regex_path() {
            for path in self.samples() {
                let others = other.samples().iter();
                pairs.extend(
                    others
                        .filter(|other| path.has_regex || other.has_regex)
                        .map(|other| (path, other)),
                );
            }
        }
        pairs
    }

    pub(super) fn region(&self) -> Region<'_> {
        let mut paths = self.paths();
        if self.has_regex_path() {
            let regions = self.samples().iter().map(|path| path.region.clone());
            paths = self.regions.get_or_init(|| regions.collect()).as_slice();
        }
        Region {
            hosts: self.hosts(),
            paths,
        }
    }

    /// Returns how each of the route's [paths](Self::paths) is rewritten for `destination`.
    pub(super) fn rewrites_to<'s>(&'s self, destination: &'s Destination) -> Vec<Rewrite<'s>> {
        let mut all = Vec::new();
        for base_path in destination.base_paths() {
            let paths = self.paths().iter();
            all.extend(paths.filter_map(|path| Rewrite::new(self.spec, path, base_path)));
        }
        all
    }

    pub(super) fn can_reverse_rewrite(&self, path: &PathSamples) -> bool {
        !path.has_regex && Rewrite::new(self.spec, &path.pattern, "").is_some()
    }

    /// Returns the upstream path for a request, without the base path, or `None` if it depends on
    /// more than the request path.
    pub(super) fn forwarded_path(&self, probe: &Probe) -> Option<String> {
        let Some(template) = &self.spec.upstream_path else {
            let stripped = self.route.strip_route_prefix(&probe.path);
            return Some(stripped.unwrap_or(&probe.path).to_owned());
        };
        let mut path = template
            .replace("{params.", "{")
            .replace("{*", "{")
            .replace(WHOLE_PATH, &probe.path);
        for (name, value) in probe.parameters_on(self.version.table, self.route) {
            path = path.replace(&format!("{{{name}}}"), &value);
        }
        (!path.contains('{')).then_some(path)
    }

    /// Returns whether the destination's `require_auth` setting rejects this unauthenticated
    /// request.
    pub(super) fn is_rejected_by(&self, destination: &Destination, probe: &Probe) -> bool {
        destination.require_auth.is_some()
            && destination.requires_auth_for(&self.forwarded_path(probe).unwrap_or_default())
    }

    /// Returns whether any client can satisfy `require_auth` on this route.
    pub(super) fn can_satisfy_require_auth(&self) -> bool {
        self.version.require_auth_level(self.route) != AccessLevel::Nobody
    }

    /// Returns whether the route exists only to reject requests. Such a route has no upstream, and
    /// protects the destination of the route that would otherwise match.
    pub(super) fn is_deny_route(&self) -> bool {
        let mut checks = self.route.order.checks().iter();
        self.level == AccessLevel::Nobody
            && self.route.destinations.iter().all(Destination::is_plugin)
            && !checks.any(Check::rejects_temporarily)
    }

    /// Returns the destination through which this route may expose the content of `protected`.
    pub(super) fn exposed_destination(
        &self,
        protected: &RouteVersion<'_>,
    ) -> Option<&'a Destination> {
        let mut all = self.route.destinations.iter();
        if protected.is_deny_route() {
            return all.find(|destination| !destination.is_plugin());
        }
        let others = &protected.route.destinations;
        self.destination_shared_with(protected.route).or_else(|| {
            all.find(|destination| others.iter().any(|other| destination.shares_server(other)))
        })
    }

    /// Returns whether both routes forward the request to the same content. The result depends on
    /// the request if their endpoint URLs have different paths.
    pub(super) fn serves_same_content(&self, other: &RouteVersion<'_>, probe: &Probe) -> bool {
        if self.destination_shared_with(other.route).is_some() {
            return true;
        }
        let others = other.upstream_urls(probe);
        self.upstream_urls(probe)
            .iter()
            .any(|url| others.contains(url))
    }

    fn upstream_urls(&self, probe: &Probe) -> Vec<(&'a Address, String)> {
        let Some(forwarded) = self.forwarded_path(probe) else {
            return Vec::new();
        };
        let endpoints = self
            .route
            .destinations
            .iter()
            .flat_map(Destination::endpoints);
        endpoints
            .map(|endpoint| {
                (
                    &endpoint.address,
                    format!("{}{forwarded}", endpoint.base_path),
                )
            })
            .collect()
    }

    /// Builds the finding that a change admits unauthenticated clients through this route.
    pub(super) fn exposure_finding(
        &self,
        bypassed: String,
        probe: Option<&Probe>,
        problem: String,
        remedy: &str,
    ) -> Finding<'a> {
        Finding {
            key: self.key(),
            tags: &self.spec.tags,
            code: AccessFinding::OPENED,
            bypassed,
            method: probe.map(|probe| probe.method.to_string()),
            url: probe.map(|probe| self.version.probe_url(probe)),
            problem: self.version.message_prefix() + &problem,
            remedy: remedy.to_owned(),
        }
    }

    /// Returns the first destination that this route shares with `other`.
    pub(super) fn destination_shared_with(&self, other: &CompiledRoute) -> Option<&'a Destination> {
        let mut destinations = self.route.destinations.iter();
        destinations.find(|destination| {
            other
                .destinations
                .iter()
                .any(|other| destination.overlaps(other))
        })
    }

    /// Returns the checks that run custom code, whose outcome the audit cannot predict.
    pub(super) fn custom_code_checks(&self) -> impl Iterator<Item = &'a Check> {
        let NamespaceVersion { snapshot, .. } = self.version;
        let name = self.name();
        let consumers = self.version.consumers();
        let checks = self.route.order.checks().iter();
        checks.filter(move |check| {
            snapshot.check_access_level(check, name, consumers) == AccessLevel::Code
        })
    }

    /// Returns whether the route is public, ignoring any checks that `modules` perform.
    pub(super) fn is_public_ignoring(&self, modules: &[String]) -> bool {
        let is_listed = |check: &Check| modules.iter().any(|name| **name == *check.name);
        !self.level.is_protected()
            && self
                .custom_code_checks()
                .all(|check| check.is_module() && is_listed(check))
    }

    /// Returns whether an unauthenticated request is routed here and is not rejected as ambiguous
    /// or by `require_auth`.
    pub(super) fn admits(&self, probe: &Probe) -> bool {
        let found = self.version.route_for_unauthenticated(probe);
        let mut destinations = self.route.destinations.iter();
        found.is_some_and(|route| std::ptr::eq(route, self.route))
            && !destinations.all(|destination| self.is_rejected_by(destination, probe))
            && !probe.is_ambiguous_in(self.version.table)
            && !self.runs_conditional_check(probe)
    }

    /// Returns whether two versions of a route are equivalent for the audit, so that the new one
    /// exposes nothing new.
    pub(super) fn is_equivalent(&self, other: &Self) -> bool {
        let old = self.spec;
        let new = other.spec;
        let destinations = &self.route.destinations;
        let mut pairs = destinations.iter().zip(&other.route.destinations);
        let code_name = |check: &'a Check| &*check.name;
        self.level.is_protected() == other.level.is_protected()
            && (!other.route.info.may_require_auth
                || self.can_satisfy_require_auth() == other.can_satisfy_require_auth())
            && self.matches_same_requests(other)
            && old.strip_path == new.strip_path
            && old.upstream_path == new.upstream_path
            && old.modules == new.modules
            && self
                .protective_conditions()
                .map(|condition| condition.digest)
                .eq(other
                    .protective_conditions()
                    .map(|condition| condition.digest))
            && old.tags == new.tags
            && self
                .custom_code_checks()
                .map(code_name)
                .eq(other.custom_code_checks().map(code_name))
            && destinations.len() == other.route.destinations.len()
            && pairs.all(|(destination, other)| destination.is_same(other))
    }

    /// Returns whether two versions of a route match the same requests.
    pub(super) fn matches_same_requests(&self, other: &Self) -> bool {
        let old = self.spec;
        let new = other.spec;
        old.hosts == new.hosts
            && old.paths == new.paths
            && old.trailing_slash == new.trailing_slash
            && old.methods == new.methods
            && old.exact_methods == new.exact_methods
            && old.headers == new.headers
            && old.query == new.query
            && old.query_string == new.query_string
            && old.ports == new.ports
            && old.clients == new.clients
            && old.priority == new.priority
    }

    /// Returns the rank of the route's best pattern for `host`. More specific patterns sort first,
    /// and a route without hosts sorts last.
    pub(super) fn host_rank(&self, host: &str) -> impl Ord + use<> {
        let matching = self.hosts().iter().filter(|pattern| pattern.matches(host));
        let best = matching.map(DomainPattern::rank).min();
        (best.is_none(), best)
    }

    fn has_host(&self, host: &str) -> bool {
        self.spec.hosts.is_empty() || self.hosts().iter().any(|pattern| pattern.matches(host))
    }

    fn has_only_exact_hosts(&self) -> bool {
        let is_exact = |pattern: &DomainPattern| matches!(pattern.kind, HostKind::Exact);
        !self.spec.hosts.is_empty() && self.hosts().iter().all(is_exact)
    }

    /// Returns whether other namespaces get the requests for all of the route's hosts.
    pub(super) fn has_only_foreign_hosts(&self) -> bool {
        let snapshot = self.version.snapshot;
        let namespace = self.version.namespace();
        let is_foreign =
            |host: &DomainPattern| snapshot.site_in(namespace, host.as_str()).is_none();
        self.has_only_exact_hosts() && self.hosts().iter().all(is_foreign)
    }

    /// Returns whether the route has `ports`, and is known to have no listener on any of them.
    pub(super) fn has_only_closed_ports(&self) -> bool {
        let Some(open) = &self.version.snapshot.http_ports else {
            return false;
        };
        let ports = &self.spec.ports;
        !ports.is_empty() && !ports.iter().any(|port| open.contains(port))
    }

    /// Returns `probe` with a host and a port that this route matches.
    pub(super) fn with_own_address(&self, probe: &Probe) -> Probe {
        let mut own = probe.clone();
        if !self.has_host(&probe.host)
            && let Some(host) = self.hosts().iter().find_map(hosts::example)
        {
            own.host = host;
        }
        own.port = self.spec.ports.first().copied().unwrap_or(probe.port);
        own
    }

    /// Returns sample hosts, ports, methods and conditions with which requests can reach this route.
    pub(super) fn requests(&self) -> Overlap {
        let mut requests = self.overlap(self);
        if let Some(open) = &self.version.snapshot.http_ports {
            requests.ports = intersect(open.clone(), self.spec.ports.clone(), &[0]);
        }
        requests
    }

    fn methods(&self) -> Vec<Method> {
        let methods = self.spec.methods.iter();
        let mut methods: Vec<_> = methods
            .filter_map(|text| resource::method(text).ok())
            .collect();
        if methods.contains(&Method::GET) && !self.spec.exact_methods {
            methods.push(Method::HEAD);
        }
        methods
    }

    /// Returns sample hosts, ports, methods and conditions that match both routes. This route's
    /// namespace is publicly reachable on each host.
    pub(super) fn overlap(&self, other: &RouteVersion<'_>) -> Overlap {
        let mut methods = COMMON_METHODS.to_vec();
        for method in self.condition_methods().chain(other.condition_methods()) {
            if !methods.contains(&method) {
                methods.push(method);
            }
        }
        Overlap {
            hosts: self.common_hosts(other),
            ports: intersect(self.spec.ports.clone(), other.spec.ports.clone(), &[0]),
            methods: intersect(self.methods(), other.methods(), &methods),
            conditions: ConditionSample::for_routes(self.spec, other.spec),
        }
    }

    fn common_hosts(&self, other: &RouteVersion<'_>) -> Vec<String> {
        let is_common = |host: &String| {
            self.has_host(host)
                && other.has_host(host)
                && self.version.is_publicly_reachable_on(host)
        };
        let declared = self.hosts().iter().chain(other.hosts());
        let mut all: Vec<_> = declared
            .filter_map(hosts::example)
            .filter(is_common)
            .collect();
        all.sort_unstable();
        all.dedup();
        if self.has_only_exact_hosts() || other.has_only_exact_hosts() {
            return all;
        }
        for pattern in self.hosts() {
            for other in other.hosts() {
                let joint = hosts::joint_example(pattern, other)
                    .or_else(|| hosts::joint_example(other, pattern));
                all.extend(joint.filter(is_common));
            }
        }
        let NamespaceVersion { snapshot, .. } = self.version;
        let patterns = snapshot.public_patterns(self.version.namespace());
        let domain_hosts = patterns.filter_map(hosts::example).filter(is_common);
        all.extend(domain_hosts.take(MAX_DOMAIN_HOSTS));
        all.extend(OTHER_HOSTS.map(str::to_owned).into_iter().filter(is_common));
        let of_conditions = self.condition_hosts().chain(other.condition_hosts());
        all.extend(of_conditions.filter(is_common));
        all
    }

    /// Returns a sample unauthenticated request that reaches this route.
    pub(super) fn example(&self) -> Option<Probe> {
        let overlap = self.overlap(self);
        let mut paths = self.samples().iter();
        paths
            .find_map(|path| overlap.find(&path.paths, |probe| self.admits(probe)))
            .or_else(|| overlap.find(&self.condition_paths(), |probe| self.admits(probe)))
    }
}

/// Intersects two lists in which an empty list means "any". Returns `examples` if both are empty.
fn intersect<T: Clone + PartialEq>(mut one: Vec<T>, other: Vec<T>, examples: &[T]) -> Vec<T> {
    match (one.is_empty(), other.is_empty()) {
        (true, true) => examples.to_vec(),
        (true, false) => other,
        (false, true) => one,
        (false, false) => {
            one.retain(|item| other.contains(item));
            one
        }
    }
}

/// Sample request properties, other than the path, that match two routes.
pub(super) struct Overlap {
    pub(super) hosts: Vec<String>,
    ports: Vec<u16>,
    methods: Vec<Method>,
    conditions: Vec<Rc<ConditionSample>>,
}

impl Overlap {
    /// Combines these properties with each of `paths`, and returns the first request that satisfies
    /// `predicate`.
    pub(super) fn find(
        &self,
        paths: &[String],
        predicate: impl Fn(&Probe) -> bool,
    ) -> Option<Probe> {
        let mut remaining = MAX_PROBES;
        for (method, conditions) in pairs(&self.methods, &self.conditions) {
            for host in &self.hosts {
                for (port, path) in pairs(&self.ports, paths) {
                    remaining = remaining.checked_sub(1)?;
                    let probe = Probe {
                        method: method.clone(),
                        host: host.clone(),
                        port: *port,
                        path: path.clone(),
                        conditions: conditions.clone(),
                    };
                    if predicate(&probe) {
                        return Some(probe);
                    }
                }
            }
        }
        None
    }
}

fn pairs<'p, A, B>(first: &'p [A], second: &'p [B]) -> impl Iterator<Item = (&'p A, &'p B)> {
    first
        .iter()
        .flat_map(move |a| second.iter().map(move |b| (a, b)))
}
