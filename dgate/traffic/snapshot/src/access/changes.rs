//! Finds what a change opens: the side doors that it creates, the routes that lose their protection, and the requests
//! that move from a protected route to an open one.
//!
//! It looks only at the routes that the change touches, and at their neighbours. A change touches the routes that it
//! compiles, those of the hosts whose domain changes, and those whose level depends on a changed domain or consumer.

use super::doors;
use super::entrance::{Entrance, Region, all_paths};
use super::findings::{Findings, Openings, is_intended, name_from};
use super::hosts;
use super::paths::{self, common_examples};
use super::require_auth;
use super::streams;
use super::version::{Probe, Version};
use crate::Snapshot;
use crate::domain::DomainPattern;
use crate::order::Level;
use crate::router::Pattern;
use crate::table::Table;
use dgate_model::resource::TrailingSlash;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// If a change touches more than one of this many routes, the search of the whole table is the faster one.
const FEW_ROUTES: usize = 16;

/// Two versions of a namespace.
struct Change<'a> {
    /// `None` for a new namespace.
    old: Option<Version<'a>>,
    new: Version<'a>,
    /// The names of the routes to examine. Deleted ones are among them.
    touched: BTreeSet<&'a str>,
}

impl Snapshot {
    /// What strangers can reach in this snapshot, and could not in an older one. The candidate of a rollout counts from
    /// its start, so its completion opens nothing.
    #[doc(hidden)]
    pub fn openings_since(&self, old: &Self) -> Openings {
        let moved = MovedHost::all(old, self);
        let changes = self.changes_since(old, &moved);
        let mut findings = Findings::default();
        // Side doors come first, because a pair of routes gets one warning.
        for change in &changes {
            change.find_side_doors(&mut findings);
        }
        find_for_streams(old, self, &changes, &mut findings);
        find_new_aliases(old, self, &changes, &mut findings);
        for change in &changes {
            if let Some(before) = change.old {
                require_auth::find_narrowed(before, change.new, &mut findings);
            }
            change.find_opened(&mut findings);
            change.add_notes(&mut findings);
        }
        for host in &moved {
            host.find_opened(old, self, &mut findings);
        }
        findings.finish()
    }

    fn changes_since<'a>(&'a self, old: &'a Self, moved: &[MovedHost]) -> Vec<Change<'a>> {
        let mut namespaces: BTreeSet<&str> =
            old.artifacts.changed_tables(&self.artifacts).collect();
        let sites = moved.iter().filter_map(|moved| self.site(&moved.example));
        namespaces.extend(sites.map(|site| &**site.namespace()));
        if !moved.is_empty() {
            // These may have lost their last domain with `mtls`.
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
                moved,
            )
        };
        pairs.into_iter().map(change).collect()
    }
}

impl<'a> Change<'a> {
    fn new(old: Option<Version<'a>>, new: Version<'a>, moved: &[MovedHost]) -> Self {
        let all_names = new.table.declared.iter().map(|(name, _)| &**name);
        let Some(before) = old else {
            let touched = all_names.collect();
            return Self { old, new, touched };
        };
        let compiled = before
            .table
            .declared
            .differences(&new.table.declared, Arc::ptr_eq);
        let mut touched: BTreeSet<&str> = compiled.into_iter().map(|(name, ..)| &**name).collect();
        let namespace = new.namespace();
        let has_mtls = before.snapshot.has_mtls(namespace) || new.snapshot.has_mtls(namespace);
        if has_mtls && !moved.is_empty() || guests_differ(before, new) {
            touched.extend(all_names);
        }
        touched.retain(|name| match (before.entrance(name), new.entrance(name)) {
            (Some(old), Some(new)) => !old.is_like(&new),
            _ => true,
        });
        for host in moved {
            let was_closed = host.has_ports || !before.admits_strangers_on(&host.example);
            if was_closed && new.admits_strangers_on(&host.example) {
                touched.extend(host.routes_in(new).into_keys());
            }
        }
        Self { old, new, touched }
    }

    fn old_entrance(&self, name: &str) -> Option<Entrance<'a>> {
        self.old?.entrance(name)
    }

    fn touched_entrances(
        &self,
        version: Option<Version<'a>>,
    ) -> impl Iterator<Item = Entrance<'a>> {
        let names = self.touched.iter();
        names.filter_map(move |name| version?.entrance(name))
    }

    fn find_side_doors(&self, findings: &mut Findings) {
        let is_new = |open: &str, around: &str| {
            let before = self.old_entrance(open);
            !before.is_some_and(|open| doors::exists(&open, around))
        };
        if self.touched.len() > FEW_ROUTES
            && self.touched.len() * FEW_ROUTES > self.new.table.declared.len()
        {
            doors::find_all(self.new, findings, &is_new);
            return;
        }
        for route in self.touched_entrances(Some(self.new)) {
            doors::find_around(&route, findings, &is_new);
            if !route.level.is_protected() {
                doors::find_with(&route, route.region(), findings, &is_new);
            }
        }
        if !self.new.may_protect() {
            return;
        }
        // A route that gives up requests may uncover a side door between two others.
        for former in self.touched_entrances(self.old) {
            let now = self.new.entrance(former.name());
            if now.is_some_and(|now| former.matches_like(&now)) {
                continue;
            }
            let given_up = former.region();
            let is_heir = |heir: &Entrance<'_>| {
                !heir.level.is_protected() && !self.touched.contains(heir.name())
            };
            for heir in self.new.routes_in(given_up, &is_heir).into_values() {
                doors::find_around(&heir, findings, &is_new);
                doors::find_with(&heir, narrower(given_up, heir.region()), findings, &is_new);
            }
        }
    }

    fn add_notes(&self, findings: &mut Findings) {
        for route in self.touched_entrances(Some(self.new)) {
            let before = self.old_entrance(route.name());
            require_auth::find_locked_out(&route, before.as_ref(), findings);
            require_auth::find_stripped_prefixes(&route, findings);
            for part in route.skipped_parts() {
                findings.note(route.key(), not_analyzed(&route, &part));
            }
        }
    }

    fn find_opened(&self, findings: &mut Findings) {
        let Some(old) = self.old.filter(Version::may_protect) else {
            return;
        };
        for protected in self.touched_entrances(self.old) {
            if !protected.level.is_protected() || findings.is_full() {
                continue;
            }
            let now = self.new.entrance(protected.name());
            if let Some(now) = now.filter(|now| !now.level.is_protected()) {
                report_lost_protection(protected.level, &now, findings);
            }
            let is_heir = |open: &Entrance<'_>| is_successor(&protected, open);
            for open in self
                .new
                .routes_in(protected.region(), &is_heir)
                .into_values()
            {
                find_moved_request(&protected, &open, None, findings);
            }
        }
        for open in self.touched_entrances(Some(self.new)) {
            if open.level.is_protected() || findings.is_full() {
                continue;
            }
            let is_unchanged_predecessor = |protected: &Entrance<'_>| {
                is_successor(protected, &open) && !self.touched.contains(protected.name())
            };
            for protected in old
                .routes_in(open.region(), &is_unchanged_predecessor)
                .into_values()
            {
                if may_take_from(&open, &protected) {
                    find_moved_request(&protected, &open, None, findings);
                }
            }
        }
    }
}

fn not_analyzed(route: &Entrance<'_>, reason: &str) -> String {
    let last = route.route.destinations.last();
    let advice = last.map(|destination| destination.require_auth_advice());
    format!(
        "{}not analyzed for authentication bypasses: {reason}{}",
        route.version.introduction(),
        advice.unwrap_or_default()
    )
}

/// Whether an open route can get a request of a protected one that stays as it is.
fn may_take_from(open: &Entrance<'_>, protected: &Entrance<'_>) -> bool {
    let is_not_wider = |own: &Pattern| {
        let mut others = protected.paths().iter();
        others.any(|other| paths::compare(own, other).is_le())
    };
    open.spec.priority > protected.spec.priority
        || !open.spec.hosts.is_empty()
        || !protected.spec.clients.is_empty()
        || open.spec.trailing_slash != TrailingSlash::Strict
        || open.has_regex_path()
        || protected.has_regex_path()
        || open.paths().iter().any(is_not_wider)
}

/// Whether a consumer that stands for strangers may have other groups or routes. An unchanged one keeps its address.
fn guests_differ(old: Version<'_>, new: Version<'_>) -> bool {
    new.table.index.guests().any(|guest| {
        let [before, now] =
            [old, new].map(|version| version.consumers()?.by_name(guest).map(Arc::as_ptr));
        before != now
    })
}

/// The hosts and the paths of whichever region has fewer.
fn narrower<'r>(one: Region<'r>, other: Region<'r>) -> Region<'r> {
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

/// Whether a route of the new version lets strangers through to what a route of the old version has protected.
fn is_successor(protected: &Entrance<'_>, open: &Entrance<'_>) -> bool {
    protected.level.is_protected()
        && !open.level.is_protected()
        && open.exposed_destination(protected).is_some()
}

fn report_lost_protection(before: Level, route: &Entrance<'_>, findings: &mut Findings) {
    let probe = route.example();
    let mut problem = format!(
        "the access of route `{}` changes from `{}` to `{}`",
        route.name(),
        before.as_str(),
        route.level.as_str()
    );
    if let Some(probe) = &probe {
        let verb = if route.level == Level::Code {
            "may get"
        } else {
            "get"
        };
        problem += &format!(
            ", so unauthenticated clients {verb} access with {}",
            route.version.quote(probe)
        );
    }
    let finding = route.opened(
        route.name().to_owned(),
        probe.as_ref(),
        problem,
        "keep its protection",
    );
    findings.add(finding);
}

/// Finds a request that a protected route of the old version got, and that now goes to an open route. `host` is the only
/// one to try.
fn find_moved_request(
    protected: &Entrance<'_>,
    open: &Entrance<'_>,
    host: Option<&str>,
    findings: &mut Findings,
) {
    let old = protected.version;
    let is_same_route =
        open.name() == protected.name() && open.version.namespace() == old.namespace();
    if is_same_route {
        return;
    }
    let Some(destination) = open.exposed_destination(protected) else {
        return;
    };
    // A block of all other paths protects nothing of a route that is added beside it.
    let was_blocked = |probe: &Probe| {
        let before = old.entrance(open.name());
        before.is_some_and(|before| probe.fits(old.table, before.route))
            || probe.fits_route_to(old.table, destination, None)
    };
    let mut overlap = open.overlap(protected);
    if let Some(host) = host {
        overlap.hosts = vec![host.to_owned()];
    }
    let was_protected = |probe: &Probe| {
        let owner = probe.route_in(old.table, Some(protected.route));
        owner.is_some_and(|owner| std::ptr::eq(owner, protected.route))
            && old.snapshot.site_in(old.namespace(), &probe.host).is_some()
    };
    // `clients` may have passed strangers on to the same destination already.
    let was_open = |probe: &Probe| {
        let route = old
            .route_of_stranger(probe)
            .and_then(|route| old.entrance_of(route));
        route.is_some_and(|route| {
            !route.level.is_protected()
                && route.gets(probe)
                && route.delivers_like(protected, probe)
        })
    };
    let is_moved = |probe: &Probe| {
        open.gets(probe)
            && was_protected(probe)
            && !was_open(probe)
            && (open.delivers_like(protected, probe) || protected.is_block() && was_blocked(probe))
    };
    let has_twins = protected.spec.trailing_slash == TrailingSlash::Ignore;
    let with_twins = protected.paths().iter().filter(|_| has_twins);
    let twins: Vec<_> = with_twins
        .filter_map(Pattern::trailing_slash_twin)
        .collect();
    let probe = open.paths().iter().find_map(|open_path| {
        let mut all = protected.paths().iter().chain(&twins);
        all.find_map(|path| overlap.find(&common_examples(open_path, path), is_moved))
    });
    let probe = probe.or_else(|| {
        let mut pairs = open.regex_pairs(protected).into_iter();
        pairs.find_map(|(own, other)| overlap.find(&own.shared_with(other), is_moved))
    });
    let Some(probe) = probe else { return };
    let around = name_from(open.version.namespace(), &protected.key());
    if !open.is_open_but_for(&protected.route.order.all_modules()) {
        if !is_intended(&open.spec.tags, &around) {
            let reason = format!(
                "it takes {} from a protected route, and the audit cannot tell whether its code rejects that request",
                open.version.quote(&probe)
            );
            findings.note(open.key(), not_analyzed(open, &reason));
        }
        return;
    }
    let problem = format!(
        "unauthenticated clients now reach {} `{}` with {} through route `{}`, although the protected route `{around}` used to handle that request",
        destination.kind,
        destination.name(),
        open.version.quote(&probe),
        open.name()
    );
    let remedy = format!(
        "leave it with that route, or protect this one too{}",
        destination.require_auth_advice()
    );
    findings.add(open.opened(around, Some(&probe), problem, &remedy));
}

/// Compares the bypasses of `require_auth`. All routes are read only if a service with that setting has changed.
fn find_new_aliases(
    old: &Snapshot,
    new: &Snapshot,
    changes: &[Change<'_>],
    findings: &mut Findings,
) {
    let mut before = Findings::default();
    let mut now = Findings::default();
    if require_auth::is_unchanged(old, new) {
        for change in changes {
            require_auth::find_aliases(old, change.touched_entrances(change.old), &mut before);
            require_auth::find_aliases(new, change.touched_entrances(Some(change.new)), &mut now);
        }
    } else {
        require_auth::find_aliases(
            old,
            old.all_versions().flat_map(Version::entrances),
            &mut before,
        );
        require_auth::find_aliases(
            new,
            new.all_versions().flat_map(Version::entrances),
            &mut now,
        );
    }
    findings.add_difference(now, &before);
}

/// Compares the side doors of streams. All routes are read only if a stream has become open, or has other endpoints.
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
        && new.open_streams().any(|stream| {
            let before = old.stream(&[stream.namespace.clone(), stream.name.clone()]);
            !before.is_some_and(|before| {
                before.spec == stream.spec
                    && before.endpoints == stream.endpoints
                    && !old.level_of_stream(before).is_protected()
            })
        });
    let mut before = Findings::default();
    let mut now = Findings::default();
    if has_changed_stream {
        streams::find_side_doors(
            old,
            old.all_versions().flat_map(Version::entrances),
            &mut before,
        );
        streams::find_side_doors(
            new,
            new.all_versions().flat_map(Version::entrances),
            &mut now,
        );
    } else {
        let touched = changes
            .iter()
            .flat_map(|change| change.touched_entrances(change.old));
        streams::find_side_doors(old, touched, &mut before);
        let touched = changes
            .iter()
            .flat_map(|change| change.touched_entrances(Some(change.new)));
        streams::find_side_doors(new, touched, &mut now);
    }
    findings.add_difference(now, &before);
    if has_changed_stream {
        streams::find_opened(old, new, findings);
    }
}

/// A pattern of a domain that a change has added, removed or altered.
struct MovedHost {
    pattern: DomainPattern,
    example: String,
    /// Whether the domain has `ports`.
    has_ports: bool,
}

impl MovedHost {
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

    /// The patterns whose `mtls` on a port has changed.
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
        // A regular expression may have no example, but still changes the levels of routes.
        let example = hosts::example(&pattern).unwrap_or_default();
        Some(Self {
            pattern,
            example,
            has_ports,
        })
    }

    fn routes_in<'a>(&self, version: Version<'a>) -> BTreeMap<&'a str, Entrance<'a>> {
        let region = Region {
            hosts: std::slice::from_ref(&self.pattern),
            paths: all_paths(),
        };
        version.routes_in(region, &|_| true)
    }

    /// Finds the requests that go from a protected route to an open one of another namespace.
    fn find_opened(&self, old: &Snapshot, new: &Snapshot, findings: &mut Findings) {
        let Some(before) = old.site(&self.example).map(|site| old.version(&site.table)) else {
            return;
        };
        let now = new.site(&self.example);
        let has_moved = now.is_none_or(|now| **now.namespace() != *before.namespace());
        if !has_moved || self.example.is_empty() || !before.may_protect() {
            return;
        }
        let routes = self.routes_in(before).into_values();
        for protected in routes.filter(|route| route.level.is_protected()) {
            let own = protected.hosts().iter().filter_map(hosts::example);
            let own = own.filter(|host| self.pattern.matches(host));
            for host in own.chain([self.example.clone()]) {
                let Some(now) = new.site(&host) else { continue };
                let is_heir = |open: &Entrance<'_>| is_successor(&protected, open);
                let heirs = new
                    .version(&now.table)
                    .routes_in(protected.region(), &is_heir);
                for open in heirs.into_values() {
                    find_moved_request(&protected, &open, Some(&host), findings);
                }
            }
        }
    }
}
