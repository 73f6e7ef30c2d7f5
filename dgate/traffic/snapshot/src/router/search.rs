//! Looks up a request in a [`Trie`] with a single traversal in precedence order.

use std::sync::Arc;

use http::Method;
use smallvec::SmallVec;

use super::trie::{Node, Route, Trie};
use super::{Match, Methods, RequestFields, Values};
use dgate_pattern::matcher::MatcherIndex;
use dgate_pattern::path_regex::{PathRegex, RegexInput};
use dgate_pattern::route::Rest;

impl<T> Trie<T> {
    /// Returns the highest-precedence route that matches the path, the method and the `predicate`
    /// filter. If `fields` is set, the filter must reject the routes whose conditions the fields
    /// do not meet, so the search can skip them.
    ///
    /// # Errors
    /// Returns the allowed methods of the routes that match everything except the method.
    #[inline]
    pub(super) fn search<'r, 'p>(
        &'r self,
        method: &Method,
        path: &'p str,
        fields: Option<RequestFields<'_>>,
        predicate: impl Fn(&'r Route<T>) -> bool,
    ) -> Result<Match<'r, 'p, T>, Methods> {
        // `OPTIONS *` applies to the server and not to a route.
        let Some(segments) = path.strip_prefix('/') else {
            return Err(Methods::default());
        };
        let mut search = Search {
            trie: self,
            method,
            fields,
            predicate,
            values: SmallVec::new(),
            found: None,
            allow: Methods::default(),
        };
        search.walk(&self.root, Some(segments));
        if !self.regex_routes.is_empty() {
            search.try_regex_routes(path);
        }
        search.found.ok_or(search.allow)
    }
}

/// The state of one lookup.
struct Search<'r, 'p, 's, T, A> {
    trie: &'r Trie<T>,
    method: &'s Method,
    fields: Option<RequestFields<'s>>,
    predicate: A,
    /// The values of the parameters above the current node.
    values: Values<'p>,
    /// The best route so far.
    found: Option<Match<'r, 'p, T>>,
    allow: Methods,
}

impl<'r, 'p, T, A: Fn(&'r Route<T>) -> bool> Search<'r, 'p, '_, T, A> {
    /// Checks a node and its descendants. `remaining` is the path after the slash that follows the
    /// node, or `None` if the path ends here.
    fn walk(&mut self, mut node: &'r Node<T>, mut remaining: Option<&'p str>) {
        if !self.can_win(node.priority) {
            return;
        }
        // Most nodes have only static children and need no backtracking, so iterate instead of
        // recursing.
        while let Some(path) = remaining.filter(|_| node.is_static()) {
            let (segment, after) = split_segment(path);
            let Some(child) = node.child(segment) else {
                return;
            };
            node = child;
            remaining = after;
        }
        match remaining {
            Some(path) if node.has_children() => self.walk_children(node, path),
            Some(_) => {}
            None => self.try_list(&node.terminal_routes, node.terminal_index.as_deref(), None),
        }
        if !node.catch_all_routes.is_empty() {
            self.try_list(
                &node.catch_all_routes,
                node.catch_all_index.as_deref(),
                remaining,
            );
        }
    }

    /// Checks the children of a node that match the first segment of `path`.
    #[inline(never)]
    fn walk_children(&mut self, node: &'r Node<T>, path: &'p str) {
        let (segment, remaining) = split_segment(path);
        if let Some(child) = node.child(segment) {
            self.walk(child, remaining);
        }
        // Only an empty segment in the route matches an empty segment.
        if segment.is_empty() {
            return;
        }
        for (mixed, child) in &node.mixed {
            let values_before = self.values.len();
            if mixed.capture(segment, &mut self.values) {
                self.walk(child, remaining);
                self.values.truncate(values_before);
            }
        }
        if let Some(child) = &node.parameter {
            self.values.push(segment);
            self.walk(child, remaining);
            self.values.pop();
        }
        if let Some(child) = &node.star {
            self.walk(child, remaining);
        }
    }

    #[inline]
    fn try_list(
        &mut self,
        routes: &'r [Arc<Route<T>>],
        index: Option<&MatcherIndex>,
        tail: Option<&'p str>,
    ) {
        match (index, self.fields) {
            (Some(index), Some(fields)) => {
                let positions = index.candidates(fields.headers, fields.query);
                self.try_routes(positions.filter_map(|at| routes.get(at)), tail);
            }
            _ => self.try_routes(routes.iter(), tail),
        }
    }

    /// Selects the first matching route that outranks the current result. `tail` is the value for a
    /// catch-all parameter.
    fn try_routes(
        &mut self,
        routes: impl Iterator<Item = &'r Arc<Route<T>>>,
        tail: Option<&'p str>,
    ) {
        for route in routes {
            let route = &**route;
            if !self.can_win(Some(route.priority)) {
                return;
            }
            let rest_value = match route.rest {
                Some(Rest::Named) => match tail {
                    Some(tail) if !trim_leading_slashes(tail).is_empty() => Some(tail),
                    _ => continue,
                },
                Some(Rest::Any) | None => None,
            };
            let rejects_tail = |regex: &PathRegex| {
                !regex.is_match(&RegexInput::new(trim_leading_slashes(
                    tail.unwrap_or_default(),
                )))
            };
            if route.regex.as_deref().is_some_and(rejects_tail) || !self.accepts(route) {
                continue;
            }
            let found = self.found.insert(Match {
                route,
                values: Values::new(),
                rest: route.rest.map(|_| tail.unwrap_or_default()),
            });
            for value in &self.values {
                found.values.push(value);
            }
            if let Some(value) = rest_value {
                found.values.push(value);
            }
            return;
        }
    }

    /// Selects the first matching `~regex` route, unless the current result takes precedence.
    #[inline(never)]
    fn try_regex_routes(&mut self, path: &'p str) {
        let trie = self.trie;
        let found = self
            .found
            .as_ref()
            .map(|found| (found.route.priority, found.route.is_fixed));
        let can_win = |route: &Route<T>| found <= Some((route.priority, false));
        if !trie
            .regex_routes
            .first()
            .is_some_and(|route| can_win(route))
        {
            return;
        }
        let subject = RegexInput::new(path);
        let candidates: SmallVec<&Route<T>, 4> = match &trie.set {
            Some(set) => {
                let matching = set.matches(&subject.bytes).into_iter();
                matching.map(|at| &*trie.regex_routes[at]).collect()
            }
            None => {
                let matches = |route: &&Route<T>| {
                    route
                        .regex
                        .as_ref()
                        .is_some_and(|regex| regex.is_match(&subject))
                };
                trie.regex_routes
                    .iter()
                    .map(|route| &**route)
                    .filter(matches)
                    .collect()
            }
        };
        let mut routes = candidates.into_iter().take_while(|route| can_win(route));
        if let Some(route) = routes.find(|route| self.accepts(route)) {
            let regex = route.regex.as_ref().filter(|regex| regex.has_groups());
            let values = regex
                .and_then(|regex| regex.capture(&subject))
                .into_iter()
                .flatten();
            self.found = Some(Match {
                route,
                values: values.collect(),
                rest: None,
            });
        }
    }

    /// Returns whether a route's conditions and methods match. If only the method differs, records
    /// the route's methods for `Allow`.
    #[inline]
    fn accepts(&mut self, route: &'r Route<T>) -> bool {
        if !(self.predicate)(route) {
            return false;
        }
        let accepts = route.methods.accepts(self.method);
        if !accepts {
            self.allow.extend_from(&route.methods);
        }
        accepts
    }

    /// Whether a route with this priority would replace the one found so far. The traversal is in
    /// the order of precedence, so the priority must be higher.
    fn can_win(&self, priority: Option<i32>) -> bool {
        self.found
            .as_ref()
            .is_none_or(|found| priority > Some(found.route.priority))
    }
}

/// The next segment, and the path after the slash that follows it.
#[inline]
pub(super) fn split_segment(path: &str) -> (&str, Option<&str>) {
    let path = trim_leading_slashes(path);
    // Segments are too short to benefit from the vectorized search in `str::find`.
    match path.bytes().position(|byte| byte == b'/') {
        Some(at) => (&path[..at], Some(&path[at + 1..])),
        None => (path, None),
    }
}

#[inline]
pub(super) fn trim_leading_slashes(mut path: &str) -> &str {
    while let Some(remaining) = path.strip_prefix('/') {
        path = remaining;
    }
    path
}
