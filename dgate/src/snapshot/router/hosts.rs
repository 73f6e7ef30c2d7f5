//! Chooses among the routes of a namespace by host. Each host pattern has a [`Router`] of its own.
//!
//! After `priority`, the pattern with precedence wins, whatever the paths are: as in a domain, an exact one, then a wildcard,
//! then a regex. Routes without hosts come last. Exact hosts and those like `*.example.com` cost one hash for each label.

use std::collections::{BTreeMap, HashMap};
use std::hash::BuildHasherDefault;

use http::Method;
use smallvec::SmallVec;

use super::{Conflict, Entry, Fnv, MAX_CONFLICTS, Match, Matchers, Methods, Router};
use crate::resource::pattern::host::{DomainPattern, Kind, plain};

/// Indexes of [`HostRouter::routers`].
type Names = HashMap<String, usize, BuildHasherDefault<Fnv>>;

pub(in crate::snapshot) struct HostRouter<T> {
    /// One for each pattern, in the order of precedence.
    routers: Vec<Router<T>>,
    /// Their patterns.
    #[cfg_attr(not(feature = "admin"), allow(dead_code, reason = "for explanations"))]
    patterns: Vec<Box<str>>,
    exact: Names,
    /// The patterns like `*.example.com`, without their star.
    suffixes: Names,
    longest_suffix: usize,
    others: Vec<(DomainPattern, usize)>,
    /// The routes without hosts.
    any: Router<T>,
}

impl<T: Clone> HostRouter<T> {
    /// Builds it from the paths of routes, each with the hosts of its route.
    ///
    /// # Errors
    /// The conflicts of [`Router::build`], between routes with the same host pattern or without one.
    pub(in crate::snapshot) fn build(
        entries: Vec<(Vec<DomainPattern>, Entry<T>)>,
    ) -> Result<Self, Vec<Conflict>> {
        let (mut by_host, mut any) = (BTreeMap::new(), Vec::new());
        for (hosts, entry) in entries {
            for host in &hosts {
                let known = by_host.entry((host.rank(), host.text.clone()));
                known
                    .or_insert_with(|| (host.clone(), Vec::new()))
                    .1
                    .push(entry.clone());
            }
            if hosts.is_empty() {
                any.push(entry);
            }
        }
        let mut conflicts = Vec::new();
        let mut build = |entries| {
            let built = Router::build(entries);
            for conflict in built.as_ref().err().into_iter().flatten() {
                if conflicts.len() < MAX_CONFLICTS && !conflicts.contains(conflict) {
                    conflicts.push(conflict.clone());
                }
            }
            built.ok()
        };
        let (any, mut routers) = (build(any), Vec::new());
        let (mut exact, mut suffixes, mut others) =
            (Names::default(), Names::default(), Vec::new());
        let patterns = by_host
            .keys()
            .map(|(_, text)| text.as_str().into())
            .collect();
        for (at, (host, entries)) in by_host.into_values().enumerate() {
            routers.extend(build(entries));
            match &host.kind {
                Kind::Exact => drop(exact.insert(host.text, at)),
                Kind::Wildcard {
                    core,
                    before: true,
                    after: false,
                } if core.starts_with('.') => drop(suffixes.insert(core.clone(), at)),
                _ => others.push((host, at)),
            }
        }
        let longest_suffix = suffixes.keys().map(String::len).max().unwrap_or(0);
        match any {
            Some(any) if conflicts.is_empty() => Ok(Self {
                routers,
                patterns,
                exact,
                suffixes,
                longest_suffix,
                others,
                any,
            }),
            _ => Err(conflicts),
        }
    }
}

impl<T> HostRouter<T> {
    /// Whether any route has hosts.
    pub(in crate::snapshot) fn reads_host(&self) -> bool {
        !self.routers.is_empty()
    }

    /// Like [`Router::search`]. The host may have a port and any case.
    #[inline]
    pub(in crate::snapshot) fn search<'r, 'p>(
        &'r self,
        host: &str,
        method: &Method,
        path: &'p str,
        admitted: &impl Fn(&Matchers, &T) -> bool,
    ) -> Result<Match<'r, 'p, T>, Methods> {
        if !self.reads_host() {
            return self.any.search(method, path, admitted);
        }
        let (mut best, mut allow) = (None::<Match<'r, 'p, T>>, Methods::default());
        let routers = self
            .matching(&plain(host))
            .into_iter()
            .map(|at| &self.routers[at]);
        for router in routers.chain([&self.any]) {
            let beaten = best.as_ref().map(|best| best.priority);
            if router.priority() <= beaten {
                continue;
            }
            match router.search(method, path, admitted) {
                Ok(found) if Some(found.priority) > beaten => best = Some(found),
                Ok(_) => {}
                Err(methods) => allow.extend_from(&methods),
            }
        }
        best.ok_or(allow)
    }

    /// The routers whose patterns match a host, in the order of precedence.
    fn matching(&self, host: &str) -> SmallVec<[usize; 4]> {
        let mut found: SmallVec<_> = self.exact.get(host).copied().into_iter().collect();
        // A host of thousands of dots must not cost a hash for each.
        let starts = host.len().saturating_sub(self.longest_suffix)..host.len();
        let suffixes =
            starts.filter_map(|at| host.get(at..).filter(|suffix| suffix.starts_with('.')));
        found.extend(suffixes.filter_map(|suffix| self.suffixes.get(suffix).copied()));
        found.extend(
            self.others
                .iter()
                .filter(|(pattern, _)| pattern.takes(host))
                .map(|(_, at)| *at),
        );
        found.sort_unstable();
        found
    }
}

#[cfg(feature = "admin")]
impl<T> HostRouter<T> {
    /// All routes for a host that match a path. `everywhere` adds those of other hosts.
    pub(in crate::snapshot) fn candidates(
        &self,
        host: &str,
        path: &str,
        everywhere: bool,
    ) -> Vec<super::Candidate<'_, T>> {
        let matching = self.matching(&plain(host));
        let mut found = self.any.candidates(path, None);
        for (at, (router, pattern)) in self.routers.iter().zip(&self.patterns).enumerate() {
            let matches = matching.contains(&at);
            if matches || everywhere {
                found.extend(router.candidates(path, Some((&**pattern, matches))));
            }
        }
        found
    }

    /// The path patterns of the routes for a host.
    pub(in crate::snapshot) fn paths(&self, host: &str) -> impl Iterator<Item = &str> {
        let matching = self.matching(&plain(host)).into_iter();
        let routers = matching.map(|at| &self.routers[at]).chain([&self.any]);
        routers.flat_map(Router::paths)
    }
}
