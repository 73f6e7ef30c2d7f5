//! Finds the route for a request with a trie of path segments. Its leaves check the methods, headers and query.
//!
//! | criterion | first |
//! | --- | --- |
//! | `priority`, before everything else | the higher |
//! | then the kind of path | fixed text, then `~regex` (the longer first), then all others |
//! | then segment by segment | `users`, then `{a}-{b}` (more literal characters first), `{id:regex}`, `{id}`, `*`, `{*rest:regex}`, `{*rest}` and `**` |
//! | for equal paths | more matchers, explicit methods before all methods, `{*rest}` before `**`, the name |
//!
//! Repeated slashes count as one, except in the rest of a path, which is kept as sent.
//!
//! If the method, headers or query of a route do not match, the next wider route is checked. That is why this does not
//! use `matchit`, which returns only one candidate per path.
//!
//! # Bound
//! A lookup is one traversal in the order of precedence. It visits each node at most once and skips branches whose
//! priority is too low. Static segments cost one hash each, so usually the time depends on the number of segments and
//! not on the number of routes. The time is linear only in the number of mixed segments (`{a}-{b}`) below one node, and
//! in the number of routes for the same path that differ only in matchers or methods. All `~regex` paths share one automaton.

#[cfg(feature = "admin")]
mod candidates;
mod hosts;
mod methods;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

use http::{HeaderMap, Method};
use regex::bytes::RegexSet;
use smallvec::SmallVec;

#[cfg(feature = "admin")]
pub(super) use self::candidates::Candidate;
pub(super) use self::hosts::HostRouter;
pub use self::methods::Methods;
use super::matcher::Matchers;
use crate::resource::pattern::path_regex::{PathRegex, Subject};
pub use crate::resource::pattern::route::Pattern;
use crate::resource::pattern::route::{Mixed, Rest, Segment};

/// Maximum number of conflicts that [`Router::build`] reports. A thousand equal routes have half a million.
const MAX_CONFLICTS: usize = 1000;

/// [`Router::build`] creates the root first.
const ROOT: usize = 0;

/// Takes the place of a node for the `~regex` paths.
const SEARCHED: usize = usize::MAX;

/// The routes of a namespace.
#[derive(Debug, Clone)]
pub struct Router<T> {
    nodes: Vec<Node>,
    routes: Vec<Route<T>>,
    /// The routes with a `~regex` path, in the order of precedence.
    searched: Vec<usize>,
    /// Their regular expressions, if there are several.
    set: Option<RegexSet>,
}

/// One path of a route. A route with several paths has several entries with the same value.
#[derive(Debug, Clone)]
pub struct Entry<T> {
    /// The route's name, for conflicts and as the last criterion of the order.
    pub name: String,
    /// The path.
    pub pattern: Pattern,
    /// A higher priority takes precedence over all path rules.
    pub priority: i32,
    /// The methods of the route.
    pub methods: Methods,
    /// Conditions on headers and query.
    pub matchers: Matchers,
    /// The value of a match.
    pub value: T,
}

/// The parts of a request that the router uses.
#[derive(Clone, Copy)]
pub struct Lookup<'p> {
    /// The method.
    pub method: &'p Method,
    /// The path after [`normalize`](super::path::normalize).
    pub path: &'p str,
    /// The headers.
    pub headers: &'p HeaderMap,
    /// The raw query, without `?`.
    pub query: Option<&'p str>,
}

/// The result of a lookup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Found<'r, 'p, T> {
    /// A route matches the request.
    Route {
        /// The entry's value.
        value: &'r T,
        /// The parameters of the path.
        params: Params<'r, 'p>,
    },
    /// Routes match the path, headers and query, but not the method. Contains their methods.
    MethodNotAllowed(Methods),
    /// No route matches the path.
    NotFound,
}

/// Names and values of path parameters, in the order of the path. The values are still encoded; use
/// [`decode`](super::path::decode).
pub type Params<'r, 'p> = SmallVec<[(&'r str, &'p str); 4]>;

/// A matching route.
#[derive(Debug)]
pub(super) struct Match<'r, 'p, T> {
    pub(super) value: &'r T,
    pub(super) params: Params<'r, 'p>,
    /// The rest of the path, if the route ends in `**` or a rest parameter.
    pub(super) rest: Option<&'p str>,
    /// The pattern as written.
    pub(super) pattern: &'r str,
    priority: i32,
}

/// Two routes that match the same requests with the same precedence.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "routes `{name}` ({path}) and `{other_name}` ({other_path}) match the same requests at the same priority"
)]
pub struct Conflict {
    /// The first route by name.
    pub name: String,
    /// Its path as written.
    pub path: String,
    /// The other route. It is the same one if two of its paths differ only in the names of parameters.
    pub other_name: String,
    /// The path of the other route, as written.
    pub other_path: String,
}

#[derive(Debug, Clone)]
struct Route<T> {
    priority: i32,
    methods: Methods,
    matchers: Matchers,
    names: Vec<String>,
    rest: Option<Rest>,
    /// That of the rest, or of the whole path.
    regex: Option<PathRegex>,
    is_fixed: bool,
    /// The pattern as written.
    path: Box<str>,
    #[cfg_attr(not(feature = "admin"), allow(dead_code, reason = "for explanations"))]
    is_twin: bool,
    value: T,
}

/// The possible continuations of a path. The lists contain indexes of [`Router::routes`] or, for children, of
/// [`Router::nodes`], in the order in which they are checked.
#[derive(Debug, Clone, Default)]
struct Node {
    statics: HashMap<String, usize, BuildHasherDefault<Fnv>>,
    mixed: Vec<(Mixed, usize)>,
    parameter: Option<usize>,
    star: Option<usize>,
    ends: Vec<usize>,
    rests: Vec<usize>,
    /// The highest priority in this node and its descendants.
    priority: Option<i32>,
}

impl<T> Router<T> {
    /// Builds the trie.
    ///
    /// # Errors
    /// Each pair of routes with equal precedence: the same path except for the names of parameters, the same priority
    /// and matchers, and a common method that either both or neither declare explicitly. At most 1,000 are reported. A
    /// route that repeats a path is not a conflict; the repetition is ignored. Paths that differ only in repeated
    /// slashes are not a conflict either, and the one with the repeated slashes comes last.
    pub fn build(mut entries: Vec<Entry<T>>) -> Result<Self, Vec<Conflict>> {
        // Inserting in this order also puts the lists of the nodes in the order of precedence.
        entries.sort_by(|a, b| {
            let order = |entry: &Entry<T>| {
                let explicit = !entry.methods.is_all();
                let pattern = &entry.pattern;
                let regex = pattern.regex.as_ref().map(|regex| regex.as_str().len());
                let more = Reverse((
                    entry.priority,
                    !pattern.is_twin,
                    regex,
                    entry.matchers.count(),
                    explicit,
                ));
                (more, pattern.rest, pattern.doubled)
            };
            let names = || (&a.name, a.pattern.as_str()).cmp(&(&b.name, b.pattern.as_str()));
            order(a).cmp(&order(b)).then_with(names)
        });
        let mut router = Self {
            nodes: vec![Node::default()],
            routes: Vec::new(),
            searched: Vec::new(),
            set: None,
        };
        // Entries that may differ only in their methods.
        let mut alike: HashMap<_, Vec<&Entry<T>>> = HashMap::new();
        let mut conflicts = Vec::new();
        let mut repeated = Vec::new();
        for (index, entry) in entries.iter().enumerate() {
            let node = router.insert(&entry.pattern, entry.priority);
            let all = entry.methods.is_all();
            let key = (
                node,
                entry.pattern.rest,
                entry.priority,
                all,
                entry.matchers.identity(),
                entry.pattern.regex.as_ref().map(PathRegex::as_str),
                // Where twins overlap, their declared patterns have the conflict.
                entry.pattern.is_twin.then_some(index),
            );
            let group = alike.entry(key).or_default();
            let is_same = |other: &&&Entry<T>| {
                other.name == entry.name && other.pattern.names == entry.pattern.names
            };
            let mut overlapping = group
                .iter()
                .filter(|other| other.methods.overlaps(&entry.methods))
                .filter(|other| {
                    let doubled = entry.pattern.doubled || other.pattern.doubled;
                    !doubled || entry.name == other.name || entry.pattern == other.pattern
                });
            if overlapping.clone().any(|other| is_same(&other)) {
                repeated.push(index);
                continue;
            }
            let room = MAX_CONFLICTS - conflicts.len();
            conflicts.extend(overlapping.by_ref().take(room).map(|other| Conflict {
                name: other.name.clone(),
                path: other.pattern.as_str().to_owned(),
                other_name: entry.name.clone(),
                other_path: entry.pattern.as_str().to_owned(),
            }));
            if conflicts.len() == MAX_CONFLICTS {
                break;
            }
            group.push(entry);
            let place = index - repeated.len();
            match (router.nodes.get_mut(node), entry.pattern.rest) {
                (Some(node), Some(_)) => node.rests.push(place),
                (Some(node), None) => node.ends.push(place),
                (None, _) => router.searched.push(place),
            }
        }
        drop(alike);
        if !conflicts.is_empty() {
            conflicts.sort_by(|a, b| {
                (&a.name, &a.path, &a.other_name).cmp(&(&b.name, &b.path, &b.other_name))
            });
            return Err(conflicts);
        }
        let entries = entries.into_iter().enumerate();
        let kept = entries.filter(|(index, _)| repeated.binary_search(index).is_err());
        router.routes.extend(kept.map(|(_, entry)| Route {
            priority: entry.priority,
            methods: entry.methods,
            matchers: entry.matchers,
            is_fixed: entry.pattern.is_fixed(),
            path: entry.pattern.as_str().into(),
            is_twin: entry.pattern.is_twin,
            names: entry.pattern.names,
            rest: entry.pattern.rest,
            regex: entry.pattern.regex,
            value: entry.value,
        }));
        if router.searched.len() > 1 {
            let routes = router.searched.iter().map(|at| &router.routes[*at]);
            router.set = PathRegex::set(routes.filter_map(|route| route.regex.as_ref()));
        }
        Ok(router)
    }

    /// Finds the route for a request.
    ///
    /// Does not allocate, except for more than four path parameters, for escapes in a query that a matcher reads, and
    /// for skipped routes with non-standard methods.
    pub fn find<'r, 'p>(&'r self, request: &Lookup<'p>) -> Found<'r, 'p, T> {
        let admitted = |m: &Matchers, _: &T| m.matches(request.headers, request.query);
        match self.search(request.method, request.path, admitted) {
            Ok(Match { value, params, .. }) => Found::Route { value, params },
            Err(allow) if allow.is_empty() => Found::NotFound,
            Err(allow) => Found::MethodNotAllowed(allow),
        }
    }

    /// The first route in the order of precedence that matches the path and the method and is `admitted`.
    ///
    /// # Errors
    /// The methods of admitted routes that match only the path.
    pub(super) fn search<'r, 'p>(
        &'r self,
        method: &Method,
        path: &'p str,
        admitted: impl Fn(&Matchers, &T) -> bool,
    ) -> Result<Match<'r, 'p, T>, Methods> {
        // `OPTIONS *` applies to the server and not to a route.
        let Some(segments) = path.strip_prefix('/') else {
            return Err(Methods::default());
        };
        let mut search = Search {
            router: self,
            method,
            admitted,
            values: SmallVec::new(),
            found: None,
            allow: Methods::default(),
        };
        search.walk(ROOT, Some(segments));
        if !self.searched.is_empty() {
            search.ask_searched(path);
        }
        let (route, params, rest) = search.found.ok_or(search.allow)?;
        Ok(Match {
            value: &route.value,
            params,
            rest,
            pattern: &route.path,
            priority: route.priority,
        })
    }

    /// The highest priority of its routes.
    fn priority(&self) -> Option<i32> {
        let searched = self.searched.first().map(|at| self.routes[*at].priority);
        self.nodes[ROOT].priority.max(searched)
    }

    /// Creates the nodes of a path and returns the last one.
    fn insert(&mut self, pattern: &Pattern, priority: i32) -> usize {
        if pattern.is_searched() {
            return SEARCHED;
        }
        let mut at = ROOT;
        for segment in &pattern.segments {
            let new = self.nodes.len();
            let node = &mut self.nodes[at];
            node.priority = node.priority.max(Some(priority));
            at = match segment {
                Segment::Static(literal) => *node.statics.entry(literal.clone()).or_insert(new),
                Segment::Parameter => *node.parameter.get_or_insert(new),
                Segment::Star => *node.star.get_or_insert(new),
                Segment::Mixed(mixed) => {
                    match node.mixed.iter().find(|(known, _)| known == mixed) {
                        Some((_, child)) => *child,
                        None => {
                            let place = node
                                .mixed
                                .partition_point(|(known, _)| known.precedes(mixed));
                            node.mixed.insert(place, (mixed.clone(), new));
                            new
                        }
                    }
                }
            };
            if at == new {
                self.nodes.push(Node::default());
            }
        }
        let node = &mut self.nodes[at];
        node.priority = node.priority.max(Some(priority));
        at
    }
}

/// A running lookup.
struct Search<'r, 'p, 's, T, A> {
    router: &'r Router<T>,
    method: &'s Method,
    admitted: A,
    /// The values of the parameters above the current node.
    values: SmallVec<[&'p str; 4]>,
    /// The route with its parameters and the rest of the path.
    found: Option<(&'r Route<T>, Params<'r, 'p>, Option<&'p str>)>,
    allow: Methods,
}

impl<'p, T, A: Fn(&Matchers, &T) -> bool> Search<'_, 'p, '_, T, A> {
    /// Checks a node and its descendants. `left` is the path after the slash that follows the node, or `None` if the
    /// path ends here.
    fn walk(&mut self, node: usize, left: Option<&'p str>) {
        let node = &self.router.nodes[node];
        if !self.can_win(node.priority) {
            return;
        }
        if let Some(left) = left {
            let left = without_slashes(left);
            let (segment, left) = match left.find('/') {
                Some(at) => (&left[..at], Some(&left[at + 1..])),
                None => (left, None),
            };
            if let Some(child) = node.statics.get(segment) {
                self.walk(*child, left);
            }
            // Only an empty segment in the route matches an empty segment.
            if !segment.is_empty() {
                let mark = self.values.len();
                for (mixed, child) in &node.mixed {
                    if mixed.capture(segment, &mut self.values) {
                        self.walk(*child, left);
                        self.values.truncate(mark);
                    }
                }
                if let Some(child) = node.parameter {
                    self.values.push(segment);
                    self.walk(child, left);
                    self.values.truncate(mark);
                }
                if let Some(child) = node.star {
                    self.walk(child, left);
                }
            }
        } else {
            self.ask(&node.ends, None);
        }
        self.ask(&node.rests, left);
    }

    /// Takes the first route that takes precedence and whose conditions match. `tail` is the value for a rest
    /// parameter.
    fn ask(&mut self, routes: &[usize], tail: Option<&'p str>) {
        for &route in routes {
            let route = &self.router.routes[route];
            if !self.can_win(Some(route.priority)) {
                return;
            }
            let named = match route.rest {
                Some(Rest::Named) => match tail {
                    Some(tail) if !without_slashes(tail).is_empty() => Some(tail),
                    _ => continue,
                },
                Some(Rest::Any) | None => None,
            };
            let differs = |regex: &PathRegex| {
                !regex.is_match(&Subject::of(without_slashes(tail.unwrap_or_default())))
            };
            if route.regex.as_ref().is_some_and(differs) || !self.accepts(route) {
                continue;
            }
            let names = route.names.iter().map(String::as_str);
            let params = names
                .zip(self.values.iter().copied().chain(named))
                .collect();
            let rest = route.rest.map(|_| tail.unwrap_or_default());
            self.found = Some((route, params, rest));
            return;
        }
    }

    /// Takes the first `~regex` route that matches, unless the route of the trie takes precedence.
    #[inline(never)]
    fn ask_searched(&mut self, path: &'p str) {
        let router = self.router;
        let found = self
            .found
            .as_ref()
            .map(|(found, ..)| (found.priority, found.is_fixed));
        let can_win = |at: &usize| found <= Some((router.routes[*at].priority, false));
        if !router.searched.first().is_some_and(can_win) {
            return;
        }
        let subject = Subject::of(path);
        let candidates: SmallVec<[usize; 4]> = match &router.set {
            Some(set) => set
                .matches(&subject.bytes)
                .iter()
                .map(|at| router.searched[at])
                .collect(),
            None => {
                let matches = |at: &usize| {
                    router.routes[*at]
                        .regex
                        .as_ref()
                        .is_some_and(|regex| regex.is_match(&subject))
                };
                router.searched.iter().copied().filter(matches).collect()
            }
        };
        let mut routes = candidates
            .into_iter()
            .take_while(can_win)
            .map(|at| &router.routes[at]);
        if let Some(route) = routes.find(|route| self.accepts(route)) {
            let regex = route.regex.as_ref().filter(|regex| regex.has_groups());
            let values = regex
                .and_then(|regex| regex.capture(&subject))
                .into_iter()
                .flatten();
            let params = route.names.iter().map(String::as_str).zip(values);
            self.found = Some((
                route,
                params.filter(|(_, value)| !value.is_empty()).collect(),
                None,
            ));
        }
    }

    /// Whether the conditions and methods of a route match. If only the method does not, notes those of the route.
    #[inline]
    fn accepts(&mut self, route: &Route<T>) -> bool {
        if !(self.admitted)(&route.matchers, &route.value) {
            return false;
        }
        let accepts = route.methods.contains(self.method);
        if !accepts {
            self.allow.extend_from(&route.methods);
        }
        accepts
    }

    /// Whether a route with this priority would replace the one found so far. The traversal is in the order of
    /// precedence, so the priority must be higher.
    fn can_win(&self, priority: Option<i32>) -> bool {
        self.found
            .as_ref()
            .is_none_or(|(found, ..)| priority > Some(found.priority))
    }
}

/// The path from its next segment on.
fn without_slashes(mut path: &str) -> &str {
    while let Some(left) = path.strip_prefix('/') {
        path = left;
    }
    path
}

/// FNV-1a, which is several times faster than the standard hash for path segments. It need not be safe against attacks,
/// because only administrators can fill the table.
#[derive(Debug, Clone, Copy)]
struct Fnv(u64);

impl Default for Fnv {
    fn default() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }
}

impl Hasher for Fnv {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
