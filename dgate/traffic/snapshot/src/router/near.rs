//! Lists the routes near a pattern: routes that may match the same request, and routes whose path
//! is a prefix of the pattern. Only the trie branches that the pattern can reach are visited. The
//! access audit uses this to avoid comparing all pairs of routes.

use super::candidates::Candidate;
use super::trie::{Node, Route, Trie};
use dgate_pattern::route::{Pattern, Segment};

impl<T> Trie<T> {
    /// Visits the routes near `pattern`, which always include every `~regex` route.
    pub(super) fn near<'r>(&'r self, pattern: &Pattern, visit: &mut impl FnMut(&'r T)) {
        for route in self.regex_routes.iter() {
            visit(&route.value);
        }
        let visit = &mut |route: &'r Route<T>| visit(&route.value);
        self.root
            .near(&pattern.segments, pattern.rest.is_some(), visit);
    }

    /// Whether a route's path starts with this static segment or, for `None`, without one.
    pub(super) fn has_first_literal(&self, literal: Option<&str>) -> bool {
        let root = &self.root;
        match literal {
            Some(literal) => root
                .child(literal)
                .is_some_and(|child| child.priority.is_some()),
            None => {
                !self.regex_routes.is_empty()
                    || !root.terminal_routes.is_empty()
                    || !root.is_static()
            }
        }
    }

    /// Returns every entry in the trie, labelled with `host`.
    pub(super) fn entries<'r>(&'r self, host: Option<&'r str>) -> Vec<Candidate<'r, T>> {
        let mut routes: Vec<_> = self.regex_routes.iter().map(|route| &**route).collect();
        self.root.near(&[], true, &mut |route| routes.push(route));
        let host = host.map(|pattern| (pattern, true));
        routes
            .into_iter()
            .map(|route| Candidate::new(route, host))
            .collect()
    }
}

impl<T> Node<T> {
    fn near<'r>(
        &'r self,
        segments: &[Segment],
        has_rest: bool,
        visit: &mut impl FnMut(&'r Route<T>),
    ) {
        for route in self.terminal_routes.iter().chain(&self.catch_all_routes) {
            visit(route);
        }
        let below = segments.get(1..).unwrap_or_default();
        match segments.first() {
            None if !has_rest => {}
            Some(Segment::Static(literal)) => {
                for child in self.dynamic_children().chain(self.child(literal)) {
                    child.near(below, has_rest, visit);
                }
            }
            _ => {
                for child in self.children() {
                    child.near(below, has_rest, visit);
                }
            }
        }
    }
}
