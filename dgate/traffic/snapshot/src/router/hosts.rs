//! Host-based routing within a namespace. Each host pattern has its own [`Trie`].
//!
//! Among routes of equal `priority`, the most specific host pattern wins regardless of the path:
//! exact hosts first, then wildcards, then regexes, and finally routes without hosts. Exact hosts
//! and patterns like `*.example.com` cost one hash lookup per label, and other patterns share a
//! [`HostSet`].

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use dgate_core::internal::buckets::Buckets;
use dgate_model::resource::SharedMap;
use http::Method;
use smallvec::SmallVec;

use super::host_set::HostSet;
use super::ignoring_case::SearchIgnoringCase;
use super::trie::{Edit, Route, Trie};
use super::{
    Audience, Conditions, Conflict, Entry, MAX_CONFLICTS, Match, Methods, Pattern, RequestFields,
    hash,
};
use dgate_pattern::host::{DomainPattern, Kind, normalize_host};
use dgate_pattern::route::Segment;

/// A router entry restricted to certain hosts, ports and clients.
pub(crate) struct ScopedEntry<T> {
    /// Empty for all hosts.
    pub(crate) hosts: Vec<DomainPattern>,
    pub(crate) audience: Arc<Audience>,
    pub(crate) entry: Entry<T>,
}

pub(crate) struct HostRouter<T> {
    /// Keyed by [`hash_key`], as is `suffixes`.
    exact: Buckets<Arc<Host<T>>>,
    suffixes: Buckets<Arc<Host<T>>>,
    /// An upper bound on the length of the keys in `suffixes`.
    longest_suffix: usize,
    /// Regexes and other wildcards, keyed by their text.
    others: Buckets<Arc<Host<T>>>,
    /// The patterns of `others`.
    other_patterns: HostSet,
    /// The routes without hosts.
    any_host: Trie<T>,
    /// Lets [`Self::near`] skip the hosts whose paths all start differently.
    by_first_literal: SharedMap<FirstLiteral, Arc<DomainPattern>>,
}

/// A host pattern for which [`Trie::has_first_literal`] is true.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct FirstLiteral {
    literal: Option<String>,
    host: String,
}

/// The routes of one host pattern.
struct Host<T> {
    pattern: DomainPattern,
    rank: (u8, Reverse<usize>),
    trie: Trie<T>,
}

impl<T> Host<T> {
    /// The order of precedence.
    fn order(&self) -> impl Ord {
        (self.rank, self.pattern.as_str())
    }
}

/// Returns a pattern's hash key: the exact host, or `.example.com` for `*.example.com`.
fn hash_key(pattern: &DomainPattern) -> Option<&str> {
    match &pattern.kind {
        Kind::Exact => Some(&pattern.text),
        Kind::Wildcard {
            core,
            before: true,
            after: false,
        } if core.starts_with('.') => Some(core),
        _ => None,
    }
}

/// Returns `false` only if no host matches both patterns.
fn may_overlap(pattern: &DomainPattern, other: &DomainPattern) -> bool {
    if matches!(other.kind, Kind::Exact) {
        return pattern.matches_normalized(&other.text);
    }
    match (hash_key(pattern), hash_key(other)) {
        (Some(end), Some(other_end)) => end.ends_with(other_end) || other_end.ends_with(end),
        _ => true,
    }
}

#[inline]
fn by_name<'r, T>(hosts: &'r Buckets<Arc<Host<T>>>, name: &str) -> Option<&'r Host<T>> {
    let found = hosts.find(hash(name), |host| hash_key(&host.pattern) == Some(name));
    found.map(|host| &**host)
}

impl<T> Default for HostRouter<T> {
    fn default() -> Self {
        Self {
            exact: Buckets::default(),
            suffixes: Buckets::default(),
            longest_suffix: 0,
            others: Buckets::default(),
            other_patterns: HostSet::default(),
            any_host: Trie::default(),
            by_first_literal: SharedMap::default(),
        }
    }
}

impl<T: Clone> HostRouter<T> {
    /// A copy without the `removed` entries and with the `added` ones. It shares all other nodes
    /// with the original. Also returns the conflicts of [`Trie::with_changes`], between routes
    /// with the same host pattern or without one.
    pub(crate) fn with_changes(
        &self,
        removed: Vec<ScopedEntry<T>>,
        added: Vec<ScopedEntry<T>>,
    ) -> (Self, Vec<Conflict>) {
        let removed = removed.into_iter().map(|ScopedEntry { hosts, entry, .. }| {
            (hosts, Edit::remove(entry.name, entry.pattern))
        });
        let added = added.into_iter().map(|scoped| {
            let edit = Edit::add(scoped.entry, scoped.audience);
            (scoped.hosts, edit)
        });
        let edits: Vec<_> = removed.chain(added).collect();
        let mut by_host = BTreeMap::new();
        let mut any_host = Vec::new();
        for (hosts, edit) in &edits {
            for host in hosts {
                let key = (host.rank(), host.as_str());
                let (_, host_edits) = by_host.entry(key).or_insert_with(|| (host, Vec::new()));
                host_edits.push(edit);
            }
            if hosts.is_empty() {
                any_host.push(edit);
            }
        }
        let mut conflicts = Vec::new();
        let mut change = |trie: &Trie<T>, edits| {
            let (changed, found) = trie.with_changes(edits);
            for conflict in found {
                if conflicts.len() < MAX_CONFLICTS && !conflicts.contains(&conflict) {
                    conflicts.push(conflict);
                }
            }
            changed
        };
        let mut next = Self {
            exact: self.exact.clone(),
            suffixes: self.suffixes.clone(),
            longest_suffix: self.longest_suffix,
            others: self.others.clone(),
            other_patterns: self.other_patterns.clone(),
            any_host: change(&self.any_host, any_host),
            by_first_literal: self.by_first_literal.clone(),
        };
        let empty = Trie::default();
        let mut removed_patterns = HashSet::new();
        let mut added_patterns = Vec::new();
        for (pattern, edits) in by_host.into_values() {
            let old = self.host(pattern);
            let literals: BTreeSet<_> = edits.iter().copied().map(Edit::first_literal).collect();
            let trie = change(old.map_or(&empty, |host| &host.trie), edits);
            next.update_first_literals(pattern, &trie, literals);
            if hash_key(pattern).is_none() {
                if trie.priority().is_none() {
                    removed_patterns.insert(pattern.as_str());
                } else if old.is_none() {
                    added_patterns.push(pattern.clone());
                }
            }
            next.set(pattern, trie);
        }
        next.other_patterns
            .update(&removed_patterns, added_patterns);
        (next, conflicts)
    }

    fn update_first_literals(
        &mut self,
        pattern: &DomainPattern,
        trie: &Trie<T>,
        edited: BTreeSet<Option<&str>>,
    ) {
        let shared = Arc::new(pattern.clone());
        for literal in edited {
            let key = FirstLiteral {
                literal: literal.map(str::to_owned),
                host: pattern.text.clone(),
            };
            if trie.has_first_literal(literal) {
                self.by_first_literal.insert(key, shared.clone());
            } else {
                self.by_first_literal.remove(&key);
            }
        }
    }

    /// Replaces the routes of a pattern. A pattern without routes is removed.
    fn set(&mut self, pattern: &DomainPattern, trie: Trie<T>) {
        let host = trie.priority().map(|_| {
            Arc::new(Host {
                pattern: pattern.clone(),
                rank: pattern.rank(),
                trie,
            })
        });
        let has_pattern = |host: &Arc<Host<T>>| host.pattern.text == pattern.text;
        match (hash_key(pattern), &pattern.kind) {
            (Some(name), Kind::Exact) => drop(self.exact.set(hash(name), has_pattern, host)),
            (Some(name), _) => {
                self.longest_suffix = self.longest_suffix.max(name.len());
                self.suffixes.set(hash(name), has_pattern, host);
            }
            (None, _) => {
                self.others.set(hash(&pattern.text), has_pattern, host);
            }
        }
    }
}

impl<T> HostRouter<T> {
    fn host(&self, pattern: &DomainPattern) -> Option<&Host<T>> {
        match (hash_key(pattern), &pattern.kind) {
            (Some(name), Kind::Exact) => by_name(&self.exact, name),
            (Some(name), _) => by_name(&self.suffixes, name),
            (None, _) => {
                let text = pattern.as_str();
                let found = self
                    .others
                    .find(hash(text), |host| host.pattern.text == text);
                found.map(|host| &**host)
            }
        }
    }

    /// Whether any route has hosts.
    pub(crate) fn reads_host(&self) -> bool {
        !(self.exact.is_empty() && self.suffixes.is_empty() && self.others.is_empty())
    }

    /// Like [`Self::search_with_fields`], for a predicate that may ignore `headers` and `query`.
    #[inline]
    pub(crate) fn search<'r, 'p>(
        &'r self,
        host: &str,
        method: &Method,
        path: &'p str,
        predicate: &impl Fn(Option<&Conditions>, &T) -> bool,
    ) -> Result<Match<'r, 'p, T>, Methods> {
        self.search_with_fields(host, method, path, None, predicate)
    }

    /// Like [`Trie::search`]. The host may have a port and any case.
    #[inline]
    pub(crate) fn search_with_fields<'r, 'p>(
        &'r self,
        host: &str,
        method: &Method,
        path: &'p str,
        fields: Option<RequestFields<'_>>,
        predicate: &impl Fn(Option<&Conditions>, &T) -> bool,
    ) -> Result<Match<'r, 'p, T>, Methods> {
        let predicate = &|route: &Route<T>| predicate(route.conditions.as_deref(), &route.value);
        if !self.reads_host() {
            return self.any_host.search(method, path, fields, predicate);
        }
        self.search_hosts(host, method, path, fields, predicate)
    }

    /// Searches the tries of all patterns that match the host.
    #[inline(never)]
    fn search_hosts<'r, 'p>(
        &'r self,
        host: &str,
        method: &Method,
        path: &'p str,
        fields: Option<RequestFields<'_>>,
        predicate: &impl Fn(&Route<T>) -> bool,
    ) -> Result<Match<'r, 'p, T>, Methods> {
        let mut best = None::<Match<'r, 'p, T>>;
        let mut allow = Methods::default();
        let tries = self
            .matching(&normalize_host(host))
            .into_iter()
            .map(|host| &host.trie);
        for trie in tries.chain([&self.any_host]) {
            let best_priority = best.as_ref().map(|best| best.route.priority);
            if trie.priority() <= best_priority {
                continue;
            }
            match trie.search(method, path, fields, predicate) {
                Ok(found) if Some(found.route.priority) > best_priority => best = Some(found),
                Ok(_) => {}
                Err(methods) => allow.extend_from(&methods),
            }
        }
        best.ok_or(allow)
    }

    /// Returns the route that satisfies `predicate` and would take precedence over `selected`, the
    /// result of [`Self::search`], if letter case were ignored. If `fields` is set, they must meet
    /// the conditions of `selected`, and of every route that satisfies `predicate`.
    pub(crate) fn search_ignoring_case<'r>(
        &'r self,
        host: &str,
        method: &Method,
        path: &str,
        fields: Option<RequestFields<'_>>,
        selected: Option<&Match<'r, '_, T>>,
        predicate: &dyn Fn(Option<&Conditions>, &T) -> bool,
    ) -> Option<&'r T> {
        let predicate = |route: &Route<T>| {
            route.methods.accepts(method) && predicate(route.conditions.as_deref(), &route.value)
        };
        let selected = selected.map(|found| found.route);
        let mut search = SearchIgnoringCase::new(selected, fields, &predicate);
        for host in self.matching(&normalize_host(host)) {
            search.search(&host.trie, path);
        }
        search.search(&self.any_host, path);
        search.finish()
    }

    /// The patterns that match a host, in the order of precedence.
    fn matching(&self, host: &str) -> SmallVec<&Host<T>, 4> {
        let mut found: SmallVec<&Host<T>, 4> = by_name(&self.exact, host).into_iter().collect();
        // Bound the suffix length, so that a host with thousands of dots cannot force thousands of
        // lookups.
        let starts = host.len().saturating_sub(self.longest_suffix)..host.len();
        let suffixes =
            starts.filter_map(|at| host.get(at..).filter(|suffix| suffix.starts_with('.')));
        found.extend(suffixes.filter_map(|suffix| by_name(&self.suffixes, suffix)));
        self.other_patterns
            .visit_matching(host, |pattern| found.extend(self.host(pattern)));
        found.sort_unstable_by_key(|&host| host.order());
        found
    }
}

impl<T> HostRouter<T> {
    /// Returns all routes that match `host` and `path`. With `all_hosts`, routes for other hosts
    /// are included.
    pub(crate) fn candidates(
        &self,
        host: &str,
        path: &str,
        all_hosts: bool,
    ) -> Vec<super::Candidate<'_, T>> {
        let matching = self.matching(&normalize_host(host));
        let mut found = self.any_host.candidates(path, None);
        let mut hosts = matching.to_vec();
        if all_hosts {
            hosts = self.all_hosts().collect();
            hosts.sort_unstable_by_key(|&host| host.order());
        }
        for host in hosts {
            let matches = matching.iter().any(|other| std::ptr::eq(*other, host));
            found.extend(
                host.trie
                    .candidates(path, Some((host.pattern.as_str(), matches))),
            );
        }
        found
    }

    /// The path patterns of the routes for a host.
    pub(crate) fn paths(&self, host: &str) -> impl Iterator<Item = &str> {
        let matching = self.matching(&normalize_host(host)).into_iter();
        let tries = matching.map(|host| &host.trie).chain([&self.any_host]);
        let entries = tries.flat_map(|trie| trie.entries(None));
        entries.map(|entry| entry.path)
    }

    /// All paths of all routes, with each of their hosts.
    pub(crate) fn entries(&self) -> Vec<super::Candidate<'_, T>> {
        let mut entries = self.any_host.entries(None);
        for host in self.all_hosts() {
            entries.extend(host.trie.entries(Some(host.pattern.as_str())));
        }
        entries
    }

    /// Visits the routes [near](super::near) `path` that may match one of `hosts`. An empty list
    /// matches all hosts.
    pub(crate) fn near<'r>(
        &'r self,
        hosts: &[DomainPattern],
        path: &Pattern,
        visit: &mut impl FnMut(&'r T),
    ) {
        self.any_host.near(path, visit);
        if hosts.is_empty()
            || hosts
                .iter()
                .any(|pattern| !matches!(pattern.kind, Kind::Exact))
        {
            for host in self.hosts_near(path) {
                let overlaps = |pattern: &DomainPattern| may_overlap(pattern, &host.pattern);
                if hosts.is_empty() || hosts.iter().any(overlaps) {
                    host.trie.near(path, visit);
                }
            }
            return;
        }
        for host in hosts
            .iter()
            .flat_map(|pattern| self.matching(&pattern.text))
        {
            host.trie.near(path, visit);
        }
    }

    /// The hosts that may have a route near `path`.
    fn hosts_near(&self, path: &Pattern) -> Vec<&Host<T>> {
        let Some(Segment::Static(literal)) = path.segments.first() else {
            return self.all_hosts().collect();
        };
        let mut found = BTreeMap::new();
        for literal in [None, Some(literal.clone())] {
            let start = FirstLiteral {
                literal,
                host: String::new(),
            };
            let entries = self.by_first_literal.iter_from(&start);
            for (key, pattern) in entries.take_while(|(key, _)| key.literal == start.literal) {
                found.insert(&key.host, pattern);
            }
        }
        let patterns = found.into_values();
        patterns.filter_map(|pattern| self.host(pattern)).collect()
    }

    fn all_hosts(&self) -> impl Iterator<Item = &Host<T>> {
        let indexed = self.exact.values().chain(self.suffixes.values());
        indexed.chain(self.others.values()).map(|host| &**host)
    }
}
