//! Finds authentication bypasses between two routes: requests with which a public route reaches
//! content that a protected route serves.
//!
//! | Cause | Protected route | Public route |
//! | --- | --- | --- |
//! | precedence | `/admin/**` | `/**` for one host |
//! | fallthrough | `/admin/**` with `clients` | `/**` |
//! | unreachable | `/admin/**` for a host of another namespace, or a port without a listener | `/**` |
//! | subpath | `/api` | `/**` |
//! | path info | `/login.php` | `/**` |
//! | regular expression | `/admin/**` | `~\.css$` |
//! | rewrite | `/admin/**` | `/v1/**` with `strip_path` |
//! | assets | `/report.html` | `/**`, which serves it as `/report` |
//!
//! Each `by_*` method of `RoutePair` checks one cause. It generates sample requests (`Probe`) and
//! confirms them with the real router. A *deny route* has no upstream and rejects every request,
//! such as a route that blocks `/.git/**`. [`shapes::may_bypass`] must allow for every cause.

#[cfg(feature = "js")]
use super::assets;
use super::conditions;
use super::findings::{Finding, Findings, is_suppressed};
use super::paths::{self, SAMPLE_VALUES, common_examples};
use super::route_version::{Overlap, Region, RouteVersion};
use super::samples::PathSamples;
use super::shapes::{self, Competitors, Side};
use super::version::{NamespaceVersion, Probe};
use crate::destination::Destination;
use crate::route_index::{Protection, RewriteQuery};
use crate::router::{Audience, Pattern};
use dgate_model::problem::AccessFinding;
use std::cell::OnceCell;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Decides whether to report a bypass, given the names of the public route and of the bypassed
/// route or module.
pub(super) type Filter<'f> = &'f dyn Fn(&str, &str) -> bool;

/// A request that bypasses authentication, with the cause and a suggested fix.
pub(super) struct AuthBypass {
    probe: Probe,
    /// A "because" clause for the warning.
    cause: String,
    remedy: String,
}

impl AuthBypass {
    fn report(
        self,
        public: &RouteVersion<'_>,
        bypassed: &str,
        to: &Destination,
        findings: &mut Findings,
    ) {
        let problem = format!(
            "unauthenticated clients reach {} `{}` with {} through route `{}`, {}",
            to.kind,
            to.name(),
            public.version.describe_request(&self.probe),
            public.name(),
            self.cause
        );
        let remedy = self.remedy + &to.require_auth_advice();
        findings.add(Finding {
            code: AccessFinding::AUTH_BYPASS,
            ..public.exposure_finding(bypassed.to_owned(), Some(&self.probe), problem, &remedy)
        });
    }
}

/// Finds all bypasses between the routes of one namespace version.
pub(super) fn find_all(
    version: NamespaceVersion<'_>,
    findings: &mut Findings,
    should_report: Filter<'_>,
) {
    let mut competitors = Competitors::default();
    for route in version.route_versions() {
        if findings.is_full() {
            return;
        }
        find_for_route(&route, &mut competitors, findings, should_report);
    }
}

/// Finds bypasses of a route's protection or, for a public route, of its module's handler.
pub(super) fn find_for_route<'a>(
    route: &RouteVersion<'a>,
    competitors: &mut Competitors<'a>,
    findings: &mut Findings,
    should_report: Filter<'_>,
) {
    if route.protects_some() {
        find_as(
            Side::Protected,
            route,
            route.region(),
            competitors,
            findings,
            should_report,
        );
    }
    if route.level.is_protected() {
        return;
    }
    for destination in &route.route.destinations {
        if let Some(bypass) = find_module_bypass(route, destination)
            && should_report(route.name(), destination.name())
        {
            bypass.report(route, destination.name(), destination, findings);
        }
    }
}

/// Finds bypasses between a route and the routes that compete with it within `region`.
pub(super) fn find_in_region<'a>(
    route: &RouteVersion<'a>,
    region: Region<'_>,
    competitors: &mut Competitors<'a>,
    findings: &mut Findings,
    should_report: Filter<'_>,
) {
    let side = if route.level.is_protected() {
        Side::Protected
    } else {
        Side::Public
    };
    find_as(side, route, region, competitors, findings, should_report);
}

fn find_as<'a>(
    side: Side,
    route: &RouteVersion<'a>,
    region: Region<'_>,
    competitors: &mut Competitors<'a>,
    findings: &mut Findings,
    should_report: Filter<'_>,
) {
    if !route.version.may_have_protected_routes() || findings.is_full() {
        return;
    }
    for neighbour in neighbours(side, route, region, competitors).into_values() {
        let (public, protected) = match side {
            Side::Protected => (&neighbour, route),
            Side::Public => (route, &neighbour),
        };
        if findings.is_full() {
            return;
        }
        if let Some((bypass, destination)) = find_between(public, protected)
            && should_report(public.name(), protected.name())
        {
            bypass.report(public, protected.name(), destination, findings);
        }
    }
}

/// Returns whether [`find_for_route`] or [`find_in_region`] would report that `public` bypasses the
/// named route or module.
pub(super) fn exists(public: &RouteVersion<'_>, bypassed: &str) -> bool {
    if is_suppressed(&public.spec.tags, bypassed) {
        return false;
    }
    let protected = public.version.route_version(bypassed);
    let mut modules = public.route.destinations.iter();
    protected.is_some_and(|protected| find_between(public, &protected).is_some())
        || modules
            .any(|module| module.name() == bypassed && find_module_bypass(public, module).is_some())
}

/// Returns the routes to the same destination that may match the same requests as `route` or
/// forward the same paths. The result contains the routes that can be on the other `side`.
fn neighbours<'a>(
    side: Side,
    route: &RouteVersion<'a>,
    region: Region<'_>,
    competitors: &mut Competitors<'a>,
) -> BTreeMap<&'a str, RouteVersion<'a>> {
    let version = route.version;
    let index = &version.table.index;
    let is_protected = side == Side::Protected;
    let is_neighbour = |other: &RouteVersion<'_>| {
        if is_protected {
            !other.level.is_protected() && other.exposed_destination(route).is_some()
        } else {
            other.protects_some() && route.exposed_destination(other).is_some()
        }
    };
    let mut found = competitors.find(side, route, region, &is_neighbour);
    if !index.has_rewriting_routes() {
        return found;
    }
    let destinations = route.route.destinations.iter();
    let rewrites = destinations.flat_map(|destination| route.rewrites_to(destination));
    let mut forwarded: Vec<_> = rewrites.map(|rewrite| rewrite.forwarded).collect();
    if is_protected {
        // A rewrite counts as a bypass only if the public route forwards every path under the
        // protected prefix. Drop the catch-all from each pattern, so that the search skips routes
        // that cover only a subpath.
        forwarded.iter_mut().for_each(|path| path.rest = None);
    }
    if route.route.changes_paths() {
        let region = Region {
            paths: &forwarded,
            ..region
        };
        found.extend(version.routes_in(region, &is_neighbour));
    }
    let protections: &[Protection] = if is_protected {
        &[Protection::Conditional, Protection::Unprotected]
    } else if version.snapshot.has_mtls(version.namespace()) {
        &Protection::ALL
    } else {
        &[Protection::Protected, Protection::Conditional]
    };
    for destination in &route.route.destinations {
        let mut prefixes: Vec<_> = forwarded.iter().map(Pattern::literal_prefix).collect();
        if destination.has_assets() {
            prefixes = vec![""];
        }
        for prefix in prefixes {
            let query = RewriteQuery {
                destination,
                protections,
                hosts: &route.spec.hosts,
                prefix,
                includes_narrower: !is_protected,
            };
            let others = index.rewriting(&query).into_iter();
            let others = others.filter_map(|name| version.route_version(name));
            found.extend(
                others
                    .filter(is_neighbour)
                    .map(|other| (other.name(), other)),
            );
        }
    }
    found
}

fn find_between<'a>(
    public: &RouteVersion<'a>,
    protected: &RouteVersion<'a>,
) -> Option<(AuthBypass, &'a Destination)> {
    if !protected.protects_some()
        || std::ptr::eq(public.route, protected.route)
        || !public.is_public_ignoring(&protected.route.order.all_modules())
        || is_suppressed(&public.spec.tags, protected.name())
        || !shapes::may_bypass(public, protected)
    {
        return None;
    }
    let destination = public.exposed_destination(protected)?;
    let pair = RoutePair {
        public,
        protected,
        destination,
        overlap: OnceCell::new(),
    };
    let bypass = pair
        .check_path_pairs(RoutePair::by_precedence)
        .or_else(|| pair.check_path_pairs(RoutePair::by_fallthrough))
        .or_else(|| pair.check_path_pairs(RoutePair::by_unreachable))
        .or_else(|| pair.check_path_pairs(RoutePair::by_subpath))
        .or_else(|| pair.by_path_info())
        .or_else(|| pair.by_regex())
        .or_else(|| pair.by_rewrite())
        .or_else(|| pair.by_assets())?;
    Some((bypass, destination))
}

/// A public route and a protected route with the same destination.
struct RoutePair<'p, 'a> {
    public: &'p RouteVersion<'a>,
    protected: &'p RouteVersion<'a>,
    destination: &'a Destination,
    overlap: OnceCell<Overlap>,
}

impl RoutePair<'_, '_> {
    fn overlap(&self) -> &Overlap {
        self.overlap
            .get_or_init(|| self.public.overlap(self.protected))
    }

    /// Runs one kind of bypass check on every pair of a public and a protected path.
    fn check_path_pairs(
        &self,
        kind: fn(&Self, &Pattern, &Pattern) -> Option<AuthBypass>,
    ) -> Option<AuthBypass> {
        self.public.paths().iter().find_map(|public| {
            let mut all = self.protected.paths().iter();
            all.find_map(|protected| kind(self, public, protected))
        })
    }

    /// Returns whether the request matches the protected route but is routed to the public one.
    fn is_diverted(&self, probe: &Probe) -> bool {
        let table = self.public.version.table;
        if !self.exposes(probe) || !self.matches_protected(probe) {
            return false;
        }
        // A deny route has no destination, so it protects whichever destination the request would
        // otherwise reach. Require another matching route to this destination: without one, the
        // public route probably serves an unrelated application.
        !self.protected.is_deny_route()
            || probe.matches_route_to(table, self.destination, Some(self.public.route))
    }

    fn matches_protected(&self, probe: &Probe) -> bool {
        probe.matches_route(self.public.version.table, self.protected.route)
    }

    /// Returns whether the public route forwards an unauthenticated request to the protected
    /// route's content.
    fn exposes(&self, probe: &Probe) -> bool {
        self.public.admits(probe)
            && self.protected.protects(probe)
            && !self.public.is_rejected_by(self.destination, probe)
            && (self.protected.is_deny_route()
                || self.public.serves_same_content(self.protected, probe))
    }

    /// Suggests where to configure authentication so that it covers every route to the destination.
    fn shared_auth_advice(&self) -> &'static str {
        if self.destination.endpoints().is_empty() {
            "give both routes the same authentication"
        } else {
            "put the authentication on the service"
        }
    }

    /// Finds a request that the public route wins through its priority or host, although its path
    /// is no more specific than the protected path.
    fn by_precedence(&self, public_path: &Pattern, protected_path: &Pattern) -> Option<AuthBypass> {
        let priorities = self.public.spec.priority.cmp(&self.protected.spec.priority);
        if priorities.is_lt() || priorities.is_eq() && self.public.spec.hosts.is_empty() {
            return None;
        }
        let rank = |route: &RouteVersion<'_>, path: &Pattern| {
            let spec = route.spec;
            let count = conditions::count(spec)
                + usize::from(!spec.ports.is_empty())
                + usize::from(!spec.clients.is_empty());
            (Reverse(count), spec.methods.is_empty(), path.rest)
        };
        let by_path = paths::compare(public_path, protected_path)
            .then(rank(self.public, public_path).cmp(&rank(self.protected, protected_path)));
        if by_path.is_lt() {
            return None;
        }
        let mut examples = common_examples(public_path, protected_path);
        examples.extend(self.protected.condition_paths());
        examples.extend(self.public.condition_paths());
        let probe = self.overlap().find(&examples, |probe| {
            let public_host = self.public.host_rank(&probe.host);
            let by_host = public_host.cmp(&self.protected.host_rank(&probe.host));
            let outranks = priorities.is_gt() || by_host.is_lt();
            let is_narrower = by_path.then(by_host).is_lt();
            outranks
                && !is_narrower
                && self.is_diverted(probe)
                && !self.has_narrower_path(probe, protected_path)
        })?;
        let name = self.protected.name();
        let reason = if priorities.is_gt() {
            "priority"
        } else {
            "host"
        };
        Some(AuthBypass {
            probe,
            cause: format!("because its {reason} outranks the protected route `{name}`"),
            remedy: format!(
                "give route `{name}` a higher `priority`, or {}",
                self.shared_auth_advice()
            ),
        })
    }

    /// Returns whether the public route matches with a more specific path than the protected one,
    /// which counts as a deliberate exception.
    fn has_narrower_path(&self, probe: &Probe, protected_path: &Pattern) -> bool {
        let Ok(requested) = Pattern::parse(&probe.path) else {
            return false;
        };
        let mut all = self.public.paths().iter();
        all.any(|path| {
            paths::covers(path, &requested) && paths::compare(path, protected_path).is_lt()
        })
    }

    /// Finds a request that falls through to a wider public route, because the client is not in the
    /// protected route's `clients` list.
    fn by_fallthrough(
        &self,
        public_path: &Pattern,
        protected_path: &Pattern,
    ) -> Option<AuthBypass> {
        let is_wider = paths::compare(public_path, protected_path).is_gt();
        if !is_wider || !Audience::is_allowlist(&self.protected.spec.clients) {
            return None;
        }
        let examples = common_examples(public_path, protected_path);
        let probe = self.overlap().find(&examples, |probe| {
            self.is_diverted(probe) && !self.has_narrower_path(probe, protected_path)
        })?;
        let name = self.protected.name();
        Some(AuthBypass {
            probe,
            cause: format!(
                "because `clients` of route `{name}` lets all other clients fall through"
            ),
            remedy: "replace `clients` with the plugin `ip-restriction`, which rejects them"
                .to_owned(),
        })
    }

    /// Finds a request that a wider public route serves, while no request can reach the protected
    /// route.
    fn by_unreachable(
        &self,
        public_path: &Pattern,
        protected_path: &Pattern,
    ) -> Option<AuthBypass> {
        if !paths::compare(public_path, protected_path).is_gt() {
            return None;
        }
        let (reason, remedy) = if self.protected.has_only_foreign_hosts() {
            (
                "its hosts belong to other namespaces",
                "correct its `hosts`, or first add them to a domain of its namespace",
            )
        } else if self.protected.has_only_closed_ports() {
            (
                "none of its `ports` has a listener",
                "set its `ports` to the port that the listener binds",
            )
        } else {
            return None;
        };
        let table = self.public.version.table;
        let examples = common_examples(public_path, protected_path);
        let probe = self.public.requests().find(&examples, |probe| {
            let intended = self.protected.with_own_address(probe);
            self.exposes(probe)
                && self.matches_protected(&intended)
                && intended.matches_route(table, self.public.route)
                && !self.has_narrower_path(probe, protected_path)
        })?;
        let name = self.protected.name();
        Some(AuthBypass {
            probe,
            cause: format!("because the protected route `{name}` gets no requests: {reason}"),
            remedy: remedy.to_owned(),
        })
    }

    /// Finds a public subpath of a protected path that was probably meant as a prefix, such as
    /// `/api/x` for `/api`.
    fn by_subpath(&self, public_path: &Pattern, protected_path: &Pattern) -> Option<AuthBypass> {
        let is_shorter_prefix = public_path.rest.is_some()
            && public_path.segments.len() < protected_path.segments.len();
        let spec = self.protected.spec;
        let is_for_one_operation = !spec.methods.is_empty() || conditions::count(spec) > 0;
        if !is_shorter_prefix || is_for_one_operation || self.protected.is_deny_route() {
            return None;
        }
        let prefix = paths::intended_prefix(protected_path)?;
        #[cfg(feature = "js")]
        if assets::is_page(self.destination, protected_path.as_str()) {
            return None;
        }
        let mut examples = Vec::new();
        for parent in common_examples(public_path, protected_path) {
            let parent = parent.trim_end_matches('/');
            examples.extend(SAMPLE_VALUES.map(|filler| format!("{parent}/{filler}")));
        }
        let probe = self.overlap().find(&examples, |probe| {
            self.exposes(probe) && !self.matches_protected(probe)
        })?;
        Some(AuthBypass {
            probe,
            cause: format!(
                "because the path `{}` of the protected route `{}` does not cover the paths below it",
                protected_path.as_str(),
                self.protected.name()
            ),
            remedy: format!("change that path to `{prefix}`"),
        })
    }

    /// Finds a request such as `/login.php/x`, which misses the protected route for `/login.php`
    /// but runs the same script.
    fn by_path_info(&self) -> Option<AuthBypass> {
        let mut patterns = self.protected.route.info.paths.iter();
        if self.destination.endpoints().is_empty() || !patterns.any(|text| text.contains('.')) {
            return None;
        }
        let table = self.public.version.table;
        let samples = self.protected.samples().iter().flat_map(|path| &path.paths);
        samples.filter(|path| paths::is_script(path)).find_map(|script| {
            let with_path_info = [format!("{script}/{}", SAMPLE_VALUES[0])];
            let probe = self.overlap().find(&with_path_info, |probe| {
                let direct = probe.with_path(script);
                // A public route for only the script's subpaths is a deliberate exception.
                let is_script_protected = direct.matches_route(table, self.public.route) && !self.public.admits(&direct);
                is_script_protected && self.matches_protected(&direct) && self.exposes(probe) && !self.matches_protected(probe)
            })?;
            let name = self.protected.name();
            Some(AuthBypass {
                probe,
                cause: format!("because servers also run the script `{script}` of the protected route `{name}` for the paths below it"),
                remedy: format!("let route `{name}` match `{script}/**`"),
            })
        })
    }

    fn by_regex(&self) -> Option<AuthBypass> {
        let mut pairs = self.public.regex_pairs(self.protected).into_iter();
        pairs.find_map(|(public, protected)| self.by_regex_overlap(public, protected))
    }

    /// Finds a bypass between two paths of which at least one contains a regular expression.
    ///
    /// A sample of the public path that already matches the protected route is a deliberate
    /// exception, like `/api/health` in `/api/**`. Only variations of the other samples count as
    /// bypasses.
    fn by_regex_overlap(
        &self,
        public: &PathSamples,
        protected: &PathSamples,
    ) -> Option<AuthBypass> {
        // A deny route such as `~/\.` overlaps with nearly every route.
        if protected.has_regex && self.protected.is_deny_route() {
            return None;
        }
        let probe = public.paths.iter().find_map(|sample| {
            let mut variations = public.combine_samples(sample, protected);
            variations.retain(|path| !public.paths.contains(path));
            if variations.is_empty() {
                return None;
            }
            self.overlap().find(&variations, |probe| {
                self.is_diverted(probe)
                    && !self.matches_protected(&probe.with_path(sample))
                    && (protected.has_regex || !self.has_narrower_path(probe, &protected.pattern))
            })
        })?;
        let name = self.protected.name();
        let remedy = if self.protected.spec.clients.is_empty() {
            format!("give route `{name}` a higher `priority`")
        } else {
            format!(
                "give route `{name}` the highest `priority`, and `ip-restriction` instead of `clients`"
            )
        };
        Some(AuthBypass {
            probe,
            cause: format!(
                "because its path `{}` takes requests from `{}` of the protected route `{name}`",
                public.pattern.as_str(),
                protected.pattern.as_str()
            ),
            remedy,
        })
    }

    /// Finds a request that the public route rewrites to the same upstream path as the protected
    /// route.
    fn by_rewrite(&self) -> Option<AuthBypass> {
        let routes = [self.public, self.protected];
        // A module receives the whole path, even with `strip_path`.
        let is_unaffected =
            self.destination.is_module() && routes.iter().any(|route| route.spec.strip_path);
        if is_unaffected || !routes.iter().any(|route| route.route.changes_paths()) {
            return None;
        }
        let destinations = self.protected.route.destinations.iter();
        let shared = destinations.filter(|destination| destination.shares_server(self.destination));
        for protected in shared.flat_map(|destination| self.protected.rewrites_to(destination)) {
            for public in self.public.rewrites_to(self.destination) {
                if !paths::covers(&public.forwarded, &protected.forwarded) {
                    continue;
                }
                let mut examples = common_examples(&protected.forwarded, &protected.forwarded);
                examples.extend(self.protected.forwarded_condition_paths(&protected));
                for forwarded in examples {
                    // If both routes forward the same request to the same path, the other checks
                    // cover the case.
                    let request = public.request_for(&forwarded);
                    let direct = protected.request_for(&forwarded);
                    if request == direct {
                        continue;
                    }
                    let probe = self.overlap().find(request.as_slice(), |probe| {
                        let direct = probe.with_path(direct.as_deref().unwrap_or(&forwarded));
                        self.public.admits(probe) && self.protected.protects(&direct)
                    });
                    if let Some(probe) = probe {
                        return Some(self.rewrite_bypass(probe, &forwarded));
                    }
                }
            }
        }
        None
    }

    fn rewrite_bypass(&self, probe: Probe, forwarded: &str) -> AuthBypass {
        let name = self.protected.name();
        AuthBypass {
            probe,
            cause: format!(
                "because it sends `{forwarded}` and every other path that the protected route `{name}` sends"
            ),
            remedy: format!(
                "{}, or narrow the paths that the public route forwards",
                self.shared_auth_advice()
            ),
        }
    }

    #[cfg(feature = "js")]
    fn by_assets(&self) -> Option<AuthBypass> {
        let (probe, alias) =
            assets::find_route_bypass(self.public, self.protected, self.overlap())?;
        if !self.protected.protects(&probe.with_path(&alias.target)) {
            return None;
        }
        let name = self.protected.name();
        let (cause, remedy) = match &alias.rule {
            Some(rule) => (
                format!(
                    "because the rule `{rule}` of `_redirects` serves `{}` of the protected route `{name}` there",
                    alias.target
                ),
                "use status 302, or give both routes the same authentication".to_owned(),
            ),
            None => (
                format!(
                    "because that URL serves `{}`, which route `{name}` protects",
                    alias.target
                ),
                format!("add `{}` to the paths of route `{name}`", alias.path),
            ),
        };
        Some(AuthBypass {
            probe,
            cause,
            remedy,
        })
    }

    #[cfg(not(feature = "js"))]
    fn by_assets(&self) -> Option<AuthBypass> {
        None
    }
}

/// Finds a request for which a public route directly serves an asset that `run_worker_first`
/// reserves for the module.
#[cfg(feature = "js")]
fn find_module_bypass(route: &RouteVersion<'_>, module: &Destination) -> Option<AuthBypass> {
    let (probe, alias) = assets::find_handler_bypass(route, module)?;
    let mechanism = match &alias.rule {
        Some(rule) => format!("the rule `{rule}` of `_redirects` serves"),
        None => "that URL serves".to_owned(),
    };
    Some(AuthBypass {
        probe,
        cause: format!(
            "because {mechanism} `{}`, for which the module's code must run first",
            alias.target
        ),
        remedy: format!("add `{}` to `run_worker_first`", alias.path),
    })
}

#[cfg(not(feature = "js"))]
fn find_module_bypass(_: &RouteVersion<'_>, _: &Destination) -> Option<AuthBypass> {
    None
}
