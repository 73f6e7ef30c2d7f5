//! Audits a service's `require_auth` setting, which rejects unauthenticated requests for the listed
//! upstream path prefixes. Reports bypasses through a rewrite or through another service with the
//! same address, changes that narrow the setting, and routes that cannot satisfy it.
//!
//! Findings are confirmed with a `Probe`, a generated sample request. A `RouteVersion` is a route
//! in either the live configuration or a rollout's candidate, and a `Destination` is a service,
//! module or plugin that produces its responses.

use super::findings::{Finding, Findings, relative_name};
use super::rewrites::Rewrite;
use super::route_version::RouteVersion;
use super::samples::PathSamples;
use super::version::{NamespaceVersion, Probe};
use crate::Snapshot;
use crate::destination::{Address, Destination};
use dgate_core::internal::upstream::ReferencedService;
use dgate_model::problem::AccessFinding;
use dgate_model::resource::Key;
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// Returns whether the services with `require_auth` are the same in both snapshots.
pub(super) fn is_unchanged(old: &Snapshot, new: &Snapshot) -> bool {
    let before = old.artifacts.services_requiring_auth();
    let now = new.artifacts.services_requiring_auth();
    let mut pairs = before.iter().zip(&now);
    before.len() == now.len()
        && pairs.all(|((old_key, old), (new_key, new))| old_key == new_key && old.is_same(new))
}

/// Reports public routes that bypass `require_auth` by rewriting a listed prefix, or through an
/// alias: a second service that points to the same host and port.
pub(super) fn find_bypasses<'a>(
    snapshot: &Snapshot,
    routes: impl Iterator<Item = RouteVersion<'a>>,
    findings: &mut Findings,
) {
    let services = snapshot.artifacts.services_requiring_auth();
    if services.is_empty() {
        return;
    }
    let mut by_address = HashMap::<&Address, Vec<(&Key, &Destination)>>::new();
    for (key, service) in &services {
        for endpoint in service.endpoints() {
            by_address
                .entry(&endpoint.address)
                .or_default()
                .push((*key, service));
        }
    }
    for route in routes.filter(|route| !route.level.is_protected()) {
        find_rewritten_prefixes(&route, findings);
        for alias in &route.route.destinations {
            let endpoints = alias.endpoints().iter();
            let same_address = endpoints.filter_map(|endpoint| by_address.get(&endpoint.address));
            let same_address: BTreeMap<_, _> = same_address.flatten().copied().collect();
            for (key, service) in same_address {
                let bypassed = relative_name(route.version.namespace(), key);
                if bypassed != alias.name() && !findings.is_full() {
                    report_alias(&route, alias, service, bypassed, findings);
                }
            }
        }
    }
}

/// Reports a bypass if the route forwards an unauthenticated request through `alias` to a path that
/// `service` protects.
fn report_alias(
    route: &RouteVersion<'_>,
    alias: &Destination,
    service: &Destination,
    bypassed: String,
    findings: &mut Findings,
) {
    let is_unchecked = |probe: &Probe| route.admits(probe) && !route.is_rejected_by(alias, probe);
    let Some(probe) = find_covered_request(route, alias, service, is_unchecked) else {
        return;
    };
    let problem = format!(
        "unauthenticated clients bypass `require_auth` of service `{bypassed}` with {} through route `{}`, because service `{}` has the same address",
        route.version.describe_request(&probe),
        route.name(),
        alias.name()
    );
    let remedy = format!("set `require_auth` on service `{}` too", alias.name());
    findings.add(Finding {
        code: AccessFinding::AUTH_BYPASS,
        ..route.exposure_finding(bypassed, Some(&probe), problem, &remedy)
    });
}

/// Reports requests that become public because `require_auth`, or one of its prefixes, was removed
/// from a service.
pub(super) fn find_narrowed(
    old: NamespaceVersion<'_>,
    new: NamespaceVersion<'_>,
    findings: &mut Findings,
) {
    for (key, before) in old
        .snapshot
        .artifacts_of(old.rollout())
        .services_requiring_auth()
    {
        if key.namespace != new.namespace() {
            continue;
        }
        let now = new.snapshot.artifacts_of(new.rollout()).destination_of(key);
        if now
            .as_ref()
            .is_some_and(|now| now.covers_auth_prefixes_of(&before))
        {
            continue;
        }
        let name = &key.name;
        for route in new
            .route_versions()
            .filter(|route| !route.level.is_protected())
        {
            let probe = find_newly_public_request(old, &route, &before);
            let consequence = match &probe {
                Some(probe) => format!("gain access with {}", new.describe_request(probe)),
                None if now.is_some() && may_use_indirectly(&route, name) => {
                    "may reach it through a fallback, a plugin or a module".to_owned()
                }
                None => continue,
            };
            let problem = format!(
                "`require_auth` of service `{name}` covers fewer paths, so unauthenticated clients of route `{}` {consequence}",
                route.name()
            );
            let bypassed = route.name().to_owned();
            findings.add(route.exposure_finding(
                bypassed,
                probe.as_ref(),
                problem,
                "keep the setting",
            ));
        }
    }
}

/// Finds a request that the route now admits, but that the old version of `service` would have
/// rejected.
fn find_newly_public_request(
    old: NamespaceVersion<'_>,
    route: &RouteVersion<'_>,
    service: &Destination,
) -> Option<Probe> {
    let mut destinations = route.route.destinations.iter();
    destinations.find_map(|destination| {
        if destination.name() != service.name() && !destination.shares_server(service) {
            return None;
        }
        find_covered_request(route, destination, service, |probe| {
            let before = old
                .route_for_unauthenticated(probe)
                .and_then(|route| old.route_version_for(route));
            let was_public = before.is_some_and(|before| {
                let mut all = before.route.destinations.iter();
                !before.level.is_protected()
                    && all.any(|old_destination| {
                        old_destination.overlaps(destination)
                            && !before.is_rejected_by(old_destination, probe)
                    })
            });
            route.admits(probe) && !route.is_rejected_by(destination, probe) && !was_public
        })
    })
}

/// Whether a route can send requests to a service that is not among its destinations.
fn may_use_indirectly(route: &RouteVersion<'_>, service: &str) -> bool {
    if route
        .route
        .destinations
        .iter()
        .any(|destination| destination.kind == "service" && destination.name() == service)
    {
        return false;
    }
    let internals = &route.route.info.internals;
    let referenced = internals.referenced_services.as_ref();
    let referenced =
        referenced.and_then(|all| all.downcast_ref::<BTreeMap<String, ReferencedService>>());
    internals.choosable_services.is_some()
        || referenced.is_some_and(|all| all.contains_key(service))
}

/// Finds a request that the route forwards to `destination` with a path that `service` protects
/// with `require_auth`.
fn find_covered_request(
    route: &RouteVersion<'_>,
    destination: &Destination,
    service: &Destination,
    predicate: impl Fn(&Probe) -> bool,
) -> Option<Probe> {
    let requests = sample_requests(route, destination, service);
    route.overlap(route).find(&requests, |probe| {
        let forwarded = route.forwarded_path(probe).unwrap_or_default();
        let mut bases = destination.base_paths().into_iter();
        bases.any(|base| service.requires_auth_for_url(&format!("{base}{forwarded}")))
            && predicate(probe)
    })
}

/// Returns request paths that may map to the service's protected prefixes. Variants with a format
/// suffix are included because they do not match the routes that protect those prefixes.
fn sample_requests(
    route: &RouteVersion<'_>,
    destination: &Destination,
    service: &Destination,
) -> Vec<String> {
    let mut requests = Vec::new();
    for prefix in service.auth_prefixes() {
        let prefix = prefix.trim_end_matches(['*', '/']);
        for prefix in [prefix.to_owned(), format!("{prefix}.json")] {
            let Some(protected_paths) = PathSamples::new(&format!("{prefix}/**")) else {
                continue;
            };
            for samples in route.samples() {
                requests.extend(samples.common_paths(&protected_paths));
            }
            for rewrite in route.rewrites_to(destination) {
                for base in service.base_paths().into_iter().chain([""]) {
                    let urls = protected_paths
                        .paths
                        .iter()
                        .map(|path| format!("{base}{path}"));
                    requests.extend(urls.filter_map(|url| rewrite.request_for(&url)));
                }
            }
        }
    }
    requests.extend(
        route
            .samples()
            .iter()
            .flat_map(|samples| samples.paths.clone()),
    );
    requests
}

/// Warns if no client can satisfy `require_auth` on a route. That is normal for a public route that
/// only partly overlaps a protected prefix, so such a route is reported only if its previous
/// version, `before`, could authenticate clients.
pub(super) fn find_unsatisfiable(
    route: &RouteVersion<'_>,
    before: Option<&RouteVersion<'_>>,
    findings: &mut Findings,
) {
    if !route.route.info.may_require_auth
        || route.can_satisfy_require_auth()
        || route.route.order.checks().short_circuits()
    {
        return;
    }
    let was_satisfiable = before.is_some_and(|before| before.can_satisfy_require_auth());
    let was_covered = before.is_some_and(|before| before.route.is_behind_require_auth);
    let is_newly_covered = route.route.is_behind_require_auth && !was_covered;
    for service in &route.route.destinations {
        let matches_route = |probe: &Probe| probe.matches_route(route.version.table, route.route);
        if is_newly_covered
            || was_satisfiable
                && find_covered_request(route, service, service, matches_route).is_some()
        {
            let detail = format!(
                "{}the route has no authentication, so `require_auth` of service `{}` rejects its requests with 403: add an \
                 authentication plugin or an IP allowlist",
                route.version.message_prefix(),
                service.name()
            );
            findings.note(route.key(), detail);
        }
    }
}

/// Reports a prefix that `require_auth` lists as the client sends it, although the route changes
/// the path before the check.
fn find_rewritten_prefixes(route: &RouteVersion<'_>, findings: &mut Findings) {
    if !route.route.rewrites_paths() {
        return;
    }
    let field = if route.spec.strip_path {
        "strip_path"
    } else {
        "upstream_path"
    };
    for service in &route.route.destinations {
        for prefix in service.auth_prefixes() {
            let requests = requests_for_prefix(route, prefix.trim_end_matches(['*', '/']));
            let probe = route.overlap(route).find(&requests, |probe| {
                route.forwarded_path(probe).is_some()
                    && route.admits(probe)
                    && !route.is_rejected_by(service, probe)
            });
            let Some(probe) = probe else { continue };
            let forwarded = route.forwarded_path(&probe).filter(|path| !path.is_empty());
            let problem = format!(
                "`{prefix}` is public although `require_auth` of service `{}` lists it, because `{field}` of route `{}` forwards {} as `{}`",
                service.name(),
                route.name(),
                route.version.describe_request(&probe),
                forwarded.as_deref().unwrap_or("/")
            );
            let bypassed = service.name().to_owned();
            let remedy = "list the prefix that the upstream receives";
            findings.add(Finding {
                code: AccessFinding::AUTH_BYPASS,
                ..route.exposure_finding(bypassed, Some(&probe), problem, remedy)
            });
        }
    }
}

/// Returns the request paths that the author of `prefix` would expect it to protect on a route that
/// rewrites paths.
fn requests_for_prefix(route: &RouteVersion<'_>, prefix: &str) -> Vec<String> {
    let template = route.spec.upstream_path.as_ref();
    let is_constant = template.is_some_and(|template| !template.contains('{'));
    let below = PathSamples::new(&format!("{prefix}/**"));
    let mut requests = Vec::new();
    for path in route.samples() {
        let literal = path.region.literal_prefix().trim_end_matches('/');
        // A fallback to one page, such as `/index.html`, serves nothing from below the prefix.
        if is_constant && literal != prefix {
            continue;
        }
        let suffixes: &[&str] = if !literal.is_empty() {
            &["", "/x", ".json"]
        } else if !path.has_regex && path.pattern.segments.is_empty() {
            &["", "/x"]
        } else {
            // In `/{tenant}/**`, `/admin` names a tenant and not the protected area.
            continue;
        };
        for prefix in [prefix.to_owned(), prefix.to_ascii_lowercase()] {
            requests.extend(suffixes.iter().map(|suffix| format!("{prefix}{suffix}")));
        }
        if route.spec.strip_path
            && let Some(below) = &below
        {
            requests.extend(path.common_paths(below));
        }
    }
    requests.sort_unstable();
    requests.dedup();
    requests
}

/// The prefixes that `require_auth` protects on a route, as clients send them. A prefix is omitted
/// if the route's rewrite cannot be reversed.
pub(super) fn protected_client_paths(route: &RouteVersion<'_>) -> Vec<String> {
    let is_rewritten = route.spec.strip_path || route.spec.upstream_path.is_some();
    let mut paths = BTreeSet::new();
    for service in &route.route.destinations {
        let prefixes = service.auth_prefixes();
        if prefixes.is_empty() || !is_rewritten && !service.has_base_path() {
            paths.extend(prefixes.iter().cloned());
            continue;
        }
        for rewrite in route.rewrites_to(service) {
            if service.requires_auth_for_url(rewrite.forwarded.literal_prefix()) {
                paths.insert(rewrite.route_pattern.as_str().to_owned());
                continue;
            }
            for prefix in prefixes {
                let prefix = prefix.trim_end_matches(['*', '/']);
                paths.extend(client_path(&rewrite, prefix));
                paths.extend(client_path(
                    &rewrite,
                    &format!("{}{prefix}", rewrite.base_path),
                ));
            }
        }
    }
    paths.into_iter().collect()
}

/// The request path that leads to a prefix on the upstream server, if the route can reach it.
fn client_path(rewrite: &Rewrite<'_>, prefix: &str) -> Option<String> {
    let protected_paths = PathSamples::new(&format!("{prefix}/**"))?;
    let reachable = PathSamples::new(rewrite.forwarded.as_str())?;
    if reachable.common_paths(&protected_paths).is_empty() {
        return None;
    }
    rewrite.request_for(prefix)
}
