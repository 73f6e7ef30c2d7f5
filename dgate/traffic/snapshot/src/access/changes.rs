//! Finds what a configuration change exposes: new authentication bypasses, routes that lose their
//! protection, and requests that move from a protected route to a public one.
//!
//! The old and new snapshots are compared one namespace at a time. A rollout's candidate is
//! compared as a separate version of its namespace. Findings are confirmed by routing sample
//! requests (`Probe`) through both versions. A `Region` is the set of hosts and paths in which
//! competing routes are searched.
//!
//! Only the affected routes and their neighbours in the router are examined. A route is affected if
//! it was recompiled, if the domain for one of its hosts changed, or if its access level depends on
//! a changed domain or consumer.

use super::bypasses;
use super::findings::{ExposureFindings, Findings, is_suppressed, relative_name};
use super::hosts;
use super::paths::{self, common_examples};
use super::require_auth;
use super::route_version::{Region, RouteVersion, all_paths};
use super::shapes::{Competitors, wins_by_name};
use super::streams;
use super::version::{NamespaceVersion, Probe};
use crate::Snapshot;
use crate::domain::DomainPattern;
use crate::order::AccessLevel;
use crate::router::Pattern;
use crate::table::Table;
use dgate_model::resource::TrailingSlash;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The whole table is scanned if a change affects more than `N` routes and more than `1/N` of all
/// routes, where `N` is this value. That is faster than searching around each affected route.
const FULL_SCAN_THRESHOLD: usize = 16;

/// The search for the protected routes from which one public route takes requests stops above this
/// number of findings. A change's result lists no more than that.
const MAX_MOVES_PER_ROUTE: usize = 100;

/// A namespace before and after a change.
struct Change<'a> {
    /// `None` for a new namespace.
    old: Option<NamespaceVersion<'a>>,
    new: NamespaceVersion<'a>,
    /// The names of the routes to examine, including deleted routes.
    affected: BTreeSet<&'a str>,
}

impl Snapshot {
    /// Returns what unauthenticated clients can reach in this snapshot but could not reach in
    /// `old`. A rollout's candidate counts as soon as the rollout starts, so completing it exposes
    /// nothing new.
    pub fn exposures_since(&self, old: &Self) -> ExposureFindings {
        let changed_hosts = ChangedHost::all(old, self);
        let changes = self.changes_since(old, &changed_hosts);
        let mut findings = Findings::default();
        // Report bypasses first, because only the first warning for a pair of routes is kept.
        for change in &changes {
            change.find_bypasses(&mut findings);
        }
        find_for_streams(old, self, &changes, &mut findings);
        find_for_require_auth(old, self, &changes, &mut findings);
        for change in &changes {
            if let Some(before) = change.old {
                require_auth::find_narrowed(before, change.new, &mut findings);
            }
            change.find_newly_public(&mut findings);
            change.add_notes(&mut findings);
        }
        for host in &changed_hosts {
            host.find_newly_public(old, self, &mut findings);
        }
        findings.finish()
    }

    /// Pairs each changed routing table with its previous version. After a rollout completes, the
    /// previous version is its candidate, which was already audited.
    fn changes_since<'a>(
        &'a self,
        old: &'a Self,
        changed_hosts: &[ChangedHost],
    ) -> Vec<Change<'a>> {
        let mut namespaces: BTreeSet<&str> =
            old.artifacts.changed_tables(&self.artifacts).collect();
        let sites = changed_hosts
            .iter()
            .filter_map(|host| self.site(&host.example));
        namespaces.extend(sites.map(|site| &**site.namespace()));
        if !changed_hosts.is_empty() {
            // Removing a namespace's last `mtls` domain can make its routes public without changing
            // its routing table, so include every namespace that uses mTLS.
            let all = self.artifacts.tables().map(|table| &*table.namespace);
            namespaces.extend(all.filter(|name| old.has_mtls(name) || self.has_mtls(name)));
        }
        let mut pairs: Vec<(Option<&Table>, &Table)> = Vec::new();
        for namespace in namespaces {
            let Some(table) = self.artifacts.table(namespace) else {
                continue;
            };
            let completed = old.splits.iter().find(|split| {
                *split.live.namespace == *namespace
                    && self.artifacts.has_completed(split.rollout.id)
            });
            let before = completed.map(|split| &split.candidate.table);
            let before = before.or_else(|| old.artifacts.table(namespace));
            pairs.push((before.map(Arc::as_ref), table));
        }
        for split in &self.splits {
            let mut older = old.splits.iter();
            let same = older.find(|older| older.rollout.id == split.rollout.id);
            let before = same.map(|older| &older.candidate.table);
            let before = before.or_else(|| old.artifacts.table(&split.live.namespace));
            pairs.push((before.map(Arc::as_ref), &split.candidate.table));
        }
        let change = |(before, table): (Option<&'a Table>, &'a Table)| {
            Change::new(
                before.map(|table| old.version(table)),
                self.version(table),
                changed_hosts,
            )
        };
        pairs.into_iter().map(change).collect()
    }
}

impl<'a> Change<'a> {
    fn new(
        old: Option<NamespaceVersion<'a>>,
        new: NamespaceVersion<'a>,
        changed_hosts: &[ChangedHost],
    ) -> Self {
        let all_names = new.table.declared.iter().map(|(name, _)| &**name);
        let Some(before) = old else {
            let affected = all_names.collect();
            return Self { old, new, affected };
        };
        let compiled = before
            .table
            .declared
            .differences(&new.table.declared, Arc::ptr_eq);
        let mut affected: BTreeSet<&str> = compiled.into_iter().map(|(name, ..)| &**name).collect();
        let namespace = new.namespace();
        let has_mtls = before.snapshot.has_mtls(namespace) || new.snapshot.has_mtls(namespace);
        if has_mtls && !changed_hosts.is_empty() || anonymous_consumers_differ(before, new) {
            affected.extend(all_names);
        }
        affected.retain(
            |name| match (before.route_version(name), new.route_version(name)) {
                (Some(old), Some(new)) => !old.is_equivalent(&new),
                _ => true,
            },
        );
        for host in changed_hosts {
            let was_restricted = host.has_ports || !before.is_publicly_reachable_on(&host.example);
            if was_restricted && new.is_publicly_reachable_on(&host.example) {
                affected.extend(host.routes_in(new).into_keys());
            }
        }
        Self { old, new, affected }
    }

    fn old_route(&self, name: &str) -> Option<RouteVersion<'a>> {
        self.old?.route_version(name)
    }

    fn affected_routes(
        &self,
        version: Option<NamespaceVersion<'a>>,
    ) -> impl Iterator<Item = RouteVersion<'a>> {
        let names = self.affected.iter();
        names.filter_map(move |name| version?.route_version(name))
    }

    fn find_bypasses(&self, findings: &mut Findings) {
        let is_new = |public: &str, bypassed: &str| {
            let before = self.old_route(public);
            !before.is_some_and(|public| bypasses::exists(&public, bypassed))
        };
        if self.affected.len() > FULL_SCAN_THRESHOLD
            && self.affected.len() * FULL_SCAN_THRESHOLD > self.new.table.declared.len()
        {
            bypasses::find_all(self.new, findings, &is_new);
            return;
        }
        let competitors = &mut Competitors::default();
        for route in self.affected_routes(Some(self.new)) {
            bypasses::find_for_route(&route, competitors, findings, &is_new);
            if !route.level.is_protected() {
                bypasses::find_in_region(&route, route.region(), competitors, findings, &is_new);
            }
        }
        if !self.new.may_have_protected_routes() {
            return;
        }
        // A route that stops matching some requests may uncover a bypass between two other routes.
        for old_route in self.affected_routes(self.old) {
            let now = self.new.route_version(old_route.name());
            if now.is_some_and(|now| old_route.matches_same_requests(&now)) {
                continue;
            }
            let old_region = old_route.region();
            let may_take_over = |successor: &RouteVersion<'_>| {
                !successor.level.is_protected() && !self.affected.contains(successor.name())
            };
            for successor in self.new.routes_in(old_region, &may_take_over).into_values() {
                bypasses::find_for_route(&successor, competitors, findings, &is_new);
                bypasses::find_in_region(
                    &successor,
                    intersect_regions(old_region, successor.region()),
                    competitors,
                    findings,
                    &is_new,
                );
            }
        }
    }

    /// Adds warnings about ineffective `require_auth` settings and about paths that the audit
    /// cannot check.
    fn add_notes(&self, findings: &mut Findings) {
        for route in self.affected_routes(Some(self.new)) {
            let before = self.old_route(route.name());
            require_auth::find_unsatisfiable(&route, before.as_ref(), findings);
            for part in route.skipped_parts() {
                findings.note(route.key(), not_analyzed_message(&route, &part));
            }
        }
    }

    /// Reports routes that lose their protection, and requests that move from a protected route to
    /// a public one.
    fn find_newly_public(&self, findings: &mut Findings) {
        let Some(old) = self.old.filter(NamespaceVersion::may_have_protected_routes) else {
            return;
        };
        for protected in self.affected_routes(self.old) {
            if !protected.protects_some() || findings.is_full() {
                continue;
            }
            let now = self.new.route_version(protected.name());
            if !protected.level.is_protected() {
                if let Some(now) = now.filter(|now| !now.level.is_protected()) {
                    report_wider_exception(&protected, &now, findings);
                }
                continue;
            }
            if let Some(now) = now.filter(|now| !now.level.is_protected()) {
                report_lost_protection(protected.level, &now, findings);
            }
            let may_take_over = |public: &RouteVersion<'_>| {
                let has_won_before =
                    wins_by_name(public, &protected) && !self.affected.contains(public.name());
                !has_won_before && exposes_same_destination(&protected, public)
            };
            for public in self
                .new
                .routes_in(protected.region(), &may_take_over)
                .into_values()
            {
                find_moved_request(&protected, &public, None, findings);
            }
        }
        for public in self.affected_routes(Some(self.new)) {
            if public.level.is_protected() || findings.is_full() {
                continue;
            }
            let is_unchanged_predecessor = |protected: &RouteVersion<'_>| {
                exposes_same_destination(protected, &public)
                    && !self.affected.contains(protected.name())
                    && !wins_by_name(protected, &public)
            };
            let limit = findings.count() + MAX_MOVES_PER_ROUTE;
            for protected in old
                .routes_in(public.region(), &is_unchanged_predecessor)
                .into_values()
            {
                if findings.count() > limit {
                    findings.is_cut_short = true;
                    break;
                }
                if may_outrank(&public, &protected) {
                    find_moved_request(&protected, &public, None, findings);
                }
            }
        }
    }
}

fn not_analyzed_message(route: &RouteVersion<'_>, reason: &str) -> String {
    let last = route.route.destinations.last();
    let advice = last.map(|destination| destination.require_auth_advice());
    format!(
        "{}not analyzed for authentication bypasses: {reason}{}",
        route.version.message_prefix(),
        advice.unwrap_or_default()
    )
}

/// Returns whether a public route can take precedence over an unchanged protected route.
fn may_outrank(public: &RouteVersion<'_>, protected: &RouteVersion<'_>) -> bool {
    let is_not_wider = |public_path: &Pattern| {
        let mut others = protected.paths().iter();
        others.any(|other| paths::compare(public_path, other).is_le())
    };
    public.spec.priority > protected.spec.priority
        || !public.spec.hosts.is_empty()
        || !protected.spec.clients.is_empty()
        || public.spec.trailing_slash != TrailingSlash::Strict
        || public.has_regex_path()
        || protected.has_regex_path()
        || public.paths().iter().any(is_not_wider)
}

/// Returns whether an anonymous consumer's groups or routes may have changed. Comparing pointers is
/// enough, because snapshots share unchanged consumers.
fn anonymous_consumers_differ(old: NamespaceVersion<'_>, new: NamespaceVersion<'_>) -> bool {
    new.table
        .index
        .anonymous_consumers()
        .any(|anonymous_consumer| {
            let [before, now] = [old, new].map(|version| {
                version
                    .consumers()?
                    .by_name(anonymous_consumer)
                    .map(Arc::as_ptr)
            });
            before != now
        })
}

/// Approximates the intersection of two regions by taking the more specific hosts and the more
/// specific paths.
fn intersect_regions<'r>(one: Region<'r>, other: Region<'r>) -> Region<'r> {
    let depth = |region: Region<'_>| region.paths.iter().map(|path| path.segments.len()).min();
    Region {
        hosts: if one.hosts.is_empty() {
            other.hosts
        } else {
            one.hosts
        },
        paths: if depth(one) > depth(other) {
            one.paths
        } else {
            other.paths
        },
    }
}

/// Returns whether a public route in the new version reaches the destination of a protected route
/// in the old version.
fn exposes_same_destination(protected: &RouteVersion<'_>, public: &RouteVersion<'_>) -> bool {
    protected.level.is_protected()
        && !public.level.is_protected()
        && public.exposed_destination(protected).is_some()
}

fn report_lost_protection(before: AccessLevel, route: &RouteVersion<'_>, findings: &mut Findings) {
    let probe = route.example();
    let protection = match before {
        AccessLevel::Nobody => "rejects every request",
        AccessLevel::Authentication => "requires authentication",
        AccessLevel::Certificate => "requires a client certificate",
        AccessLevel::Address => "restricts IP addresses",
        AccessLevel::Code | AccessLevel::Everyone => "restricts access",
    };
    let mut problem = format!("route `{}` no longer {protection}", route.name());
    if let Some(probe) = &probe {
        // A module or a custom plugin may still reject the request.
        let verb = if route.level == AccessLevel::Code {
            "may be able to"
        } else {
            "can"
        };
        let request = route.version.describe_request(probe);
        problem += &format!(", so anyone {verb} send {request}");
    }
    let finding = route.exposure_finding(
        route.name().to_owned(),
        probe.as_ref(),
        problem,
        "restore the check",
    );
    findings.add(finding);
}

/// Reports a request that a conditional check of the route used to reject.
fn report_wider_exception(
    before: &RouteVersion<'_>,
    now: &RouteVersion<'_>,
    findings: &mut Findings,
) {
    let Some(probe) = before.request_opened_in(now) else {
        return;
    };
    let problem = format!(
        "route `{}` no longer restricts access to {}",
        now.name(),
        now.version.describe_request(&probe)
    );
    let bypassed = now.name().to_owned();
    findings.add(now.exposure_finding(bypassed, Some(&probe), problem, "restore the check"));
}

/// Reports a request that used to match a protected route and now matches a public one. If `host`
/// is set, only that host is tested.
fn find_moved_request(
    protected: &RouteVersion<'_>,
    public: &RouteVersion<'_>,
    host: Option<&str>,
    findings: &mut Findings,
) {
    let old = protected.version;
    let is_same_route =
        public.name() == protected.name() && public.version.namespace() == old.namespace();
    if is_same_route || findings.is_full() {
        return;
    }
    let Some(destination) = public.exposed_destination(protected) else {
        return;
    };
    // A catch-all deny route does not count as protection for a newly added route.
    let was_blocked = |probe: &Probe| {
        let before = old.route_version(public.name());
        before.is_some_and(|before| probe.matches_route(old.table, before.route))
            || probe.matches_route_to(old.table, destination, None)
    };
    let mut overlap = public.overlap(protected);
    if let Some(host) = host {
        overlap.hosts = vec![host.to_owned()];
    }
    let was_protected = |probe: &Probe| {
        let owner = probe.route_in(old.table, Some(protected.route));
        owner.is_some_and(|owner| std::ptr::eq(owner, protected.route))
            && old.snapshot.site_in(old.namespace(), &probe.host).is_some()
    };
    // Clients outside the route's `clients` list may already have fallen through to the same
    // destination.
    let was_public = |probe: &Probe| {
        let route = old
            .route_for_unauthenticated(probe)
            .and_then(|route| old.route_version_for(route));
        route.is_some_and(|route| {
            !route.level.is_protected()
                && route.admits(probe)
                && route.serves_same_content(protected, probe)
        })
    };
    let is_moved = |probe: &Probe| {
        public.admits(probe)
            && was_protected(probe)
            && !was_public(probe)
            && (public.serves_same_content(protected, probe)
                || protected.is_deny_route() && was_blocked(probe))
    };
    let has_slash_variants = protected.spec.trailing_slash == TrailingSlash::Ignore;
    let with_variants = protected.paths().iter().filter(|_| has_slash_variants);
    let slash_variants: Vec<_> = with_variants
        .filter_map(Pattern::with_toggled_trailing_slash)
        .collect();
    let probe = public.paths().iter().find_map(|public_path| {
        let mut all = protected.paths().iter().chain(&slash_variants);
        all.find_map(|path| overlap.find(&common_examples(public_path, path), is_moved))
    });
    let probe = probe.or_else(|| {
        let mut pairs = public.regex_pairs(protected).into_iter();
        pairs.find_map(|(public_path, other)| {
            overlap.find(&public_path.common_paths(other), is_moved)
        })
    });
    let Some(probe) = probe else { return };
    let bypassed = relative_name(public.version.namespace(), &protected.key());
    if !public.is_public_ignoring(&protected.route.order.all_modules()) {
        if !is_suppressed(&public.spec.tags, &bypassed) {
            let reason = format!(
                "it takes {} from a protected route, and the audit cannot tell whether its code rejects that request",
                public.version.describe_request(&probe)
            );
            findings.note(public.key(), not_analyzed_message(public, &reason));
        }
        return;
    }
    let problem = format!(
        "unauthenticated clients now reach {} `{}` with {} through route `{}`, although the protected route `{bypassed}` used to handle that request",
        destination.kind,
        destination.name(),
        public.version.describe_request(&probe),
        public.name()
    );
    let remedy = format!(
        "restore the previous routing, or protect this route too{}",
        destination.require_auth_advice()
    );
    findings.add(public.exposure_finding(bypassed, Some(&probe), problem, &remedy));
}

/// Reports new bypasses of `require_auth`. Scans all routes only if a service with that setting has
/// changed.
fn find_for_require_auth(
    old: &Snapshot,
    new: &Snapshot,
    changes: &[Change<'_>],
    findings: &mut Findings,
) {
    let mut before = Findings::default();
    let mut now = Findings::default();
    if require_auth::is_unchanged(old, new) {
        for change in changes {
            require_auth::find_bypasses(old, change.affected_routes(change.old), &mut before);
            require_auth::find_bypasses(new, change.affected_routes(Some(change.new)), &mut now);
        }
    } else {
        require_auth::find_bypasses(
            old,
            old.all_versions()
                .flat_map(NamespaceVersion::route_versions),
            &mut before,
        );
        require_auth::find_bypasses(
            new,
            new.all_versions()
                .flat_map(NamespaceVersion::route_versions),
            &mut now,
        );
    }
    findings.add_difference(now, &before);
}

/// Reports new bypasses through streams. Scans all routes only if a public stream is new or has
/// changed.
fn find_for_streams(
    old: &Snapshot,
    new: &Snapshot,
    changes: &[Change<'_>],
    findings: &mut Findings,
) {
    if !new.has_streams() {
        return;
    }
    let is_same =
        Arc::ptr_eq(&old.streams, &new.streams) && Arc::ptr_eq(&old.domains, &new.domains);
    let has_changed_stream = !is_same
        && new.public_streams().any(|stream| {
            let before = old.stream(&[stream.namespace.clone(), stream.name.clone()]);
            !before.is_some_and(|before| {
                before.spec == stream.spec
                    && before.endpoints == stream.endpoints
                    && !old.stream_access_level(before).is_protected()
            })
        });
    let mut before = Findings::default();
    let mut now = Findings::default();
    if has_changed_stream {
        streams::find_bypasses(
            old,
            old.all_versions()
                .flat_map(NamespaceVersion::route_versions),
            &mut before,
        );
        streams::find_bypasses(
            new,
            new.all_versions()
                .flat_map(NamespaceVersion::route_versions),
            &mut now,
        );
    } else {
        let affected = changes
            .iter()
            .flat_map(|change| change.affected_routes(change.old));
        streams::find_bypasses(old, affected, &mut before);
        let affected = changes
            .iter()
            .flat_map(|change| change.affected_routes(Some(change.new)));
        streams::find_bypasses(new, affected, &mut now);
    }
    findings.add_difference(now, &before);
    if has_changed_stream {
        streams::find_newly_public(old, new, findings);
    }
}

/// A domain pattern that a change added, removed or modified.
struct ChangedHost {
    pattern: DomainPattern,
    example: String,
    /// Whether the domain has `ports`.
    has_ports: bool,
}

impl ChangedHost {
    fn all(old: &Snapshot, new: &Snapshot) -> Vec<Self> {
        if Arc::ptr_eq(&old.domains, &new.domains) {
            return Vec::new();
        }
        let [before, now] = [old, new].map(|snapshot| {
            let domains = snapshot.domains.matches.values().iter();
            let rules = domains.map(|one| {
                (
                    &one.pattern,
                    &one.namespace,
                    one.priority,
                    one.requires_certificate(),
                )
            });
            rules.collect::<BTreeSet<_>>()
        });
        let texts: BTreeSet<_> = before
            .symmetric_difference(&now)
            .map(|(text, ..)| *text)
            .collect();
        let general = texts.into_iter().filter_map(|text| Self::new(text, false));
        general.chain(Self::with_ports(old, new)).collect()
    }

    /// Returns the patterns of port-specific domains whose `mtls` settings changed.
    fn with_ports(old: &Snapshot, new: &Snapshot) -> Vec<Self> {
        let [before, now] = [old, new].map(|snapshot| {
            let mut rules = BTreeSet::new();
            for (port, domains) in &snapshot.domains.by_port {
                for (pattern, rule) in &domains.mtls_hosts {
                    let is_required = rule.requires_certificate();
                    rules.insert((pattern.as_str(), *port, rule.priority, is_required));
                }
            }
            rules
        });
        let changed = before.symmetric_difference(&now);
        changed
            .filter_map(|(text, ..)| Self::new(text, true))
            .collect()
    }

    fn new(text: &str, has_ports: bool) -> Option<Self> {
        let pattern = DomainPattern::parse(text).ok()?;
        // Keep a regular expression even if no sample host can be generated, because changing it
        // can still change the access level of routes.
        let example = hosts::example(&pattern).unwrap_or_default();
        Some(Self {
            pattern,
            example,
            has_ports,
        })
    }

    fn routes_in<'a>(&self, version: NamespaceVersion<'a>) -> BTreeMap<&'a str, RouteVersion<'a>> {
        let region = Region {
            hosts: std::slice::from_ref(&self.pattern),
            paths: all_paths(),
        };
        version.routes_in(region, &|_| true)
    }

    /// Reports requests that move from a protected route to a public route in another namespace.
    fn find_newly_public(&self, old: &Snapshot, new: &Snapshot, findings: &mut Findings) {
        let Some(before) = old.site(&self.example).map(|site| old.version(&site.table)) else {
            return;
        };
        let now = new.site(&self.example);
        let has_moved = now.is_none_or(|now| **now.namespace() != *before.namespace());
        if !has_moved || self.example.is_empty() || !before.may_have_protected_routes() {
            return;
        }
        let routes = self.routes_in(before).into_values();
        for protected in routes.filter(|route| route.level.is_protected()) {
            let route_hosts = protected.hosts().iter().filter_map(hosts::example);
            let route_hosts = route_hosts.filter(|host| self.pattern.matches(host));
            for host in route_hosts.chain([self.example.clone()]) {
                let Some(now) = new.site(&host) else { continue };
                let may_take_over =
                    |public: &RouteVersion<'_>| exposes_same_destination(&protected, public);
                let successors = new
                    .version(&now.table)
                    .routes_in(protected.region(), &may_take_over);
                for public in successors.into_values() {
                    find_moved_request(&protected, &public, Some(&host), findings);
                }
            }
        }
    }
}
