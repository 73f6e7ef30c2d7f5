//! Looks up a request as a router that ignores letter case and a trailing slash would, such as that
//! of Express. This only detects [ambiguous paths](crate::ambiguity), and never selects a request's
//! route.
//!
//! The order of precedence is that of `search`. Nodes whose paths differ only in case are visited
//! together, so `/api/admin/**` precedes `/Api/**`. Among equal patterns, the exact spelling wins.

use super::RequestFields;
use super::search::{split_segment, trim_leading_slashes};
use super::trie::{Node, Nodes, Route, Trie};
use dgate_pattern::matcher::MatcherIndex;
use dgate_pattern::path::fold_case;
use dgate_pattern::path_regex::{PathRegex, RegexInput};
use dgate_pattern::route::Rest;
use std::sync::Arc;

/// The state of one lookup, which spans the tries of all matching hosts.
pub(super) struct SearchIgnoringCase<'r, 's, T> {
    /// The route that the path matches as it is spelled. It need not satisfy `predicate`.
    selected: Option<&'r Route<T>>,
    /// If set, the search may skip the routes whose conditions these fields do not meet.
    fields: Option<RequestFields<'s>>,
    predicate: &'s dyn Fn(&Route<T>) -> bool,
    /// `false` if the selected route lists this very path, and so tells its two forms apart.
    ignores_slash: bool,
    /// The best route so far.
    found: Option<&'r Route<T>>,
}

impl<'r, 's, T> SearchIgnoringCase<'r, 's, T> {
    pub(super) fn new(
        selected: Option<&'r Route<T>>,
        fields: Option<RequestFields<'s>>,
        predicate: &'s dyn Fn(&Route<T>) -> bool,
    ) -> Self {
        Self {
            selected,
            fields,
            predicate,
            ignores_slash: selected.is_none_or(|route| !route.is_fixed),
            found: None,
        }
    }

    /// Returns the value of the best route, unless that is the selected one.
    pub(super) fn finish(self) -> Option<&'r T> {
        let other = self.found.filter(|route| !self.is_selected(route))?;
        Some(&other.value)
    }

    /// Searches the next trie in the order of precedence.
    pub(super) fn search(&mut self, trie: &'r Trie<T>, path: &str) {
        let earlier_priority = self.priority();
        self.walk(&[&trie.root], path.strip_prefix('/'));
        if trie.regex_routes.is_empty() {
            return;
        }
        // A regex wins a tie, except against a literal path or a more specific host.
        let to_beat = self.found.map(|route| {
            let wins_ties = route.is_fixed || Some(route.priority) == earlier_priority;
            (route.priority, wins_ties)
        });
        let lowercase = RegexInput::lowercase(path);
        let set = trie.set_ignoring_case.as_ref();
        let matches = set.map(|set| set.matches(&lowercase));
        let slashless = self.without_slash(&lowercase);
        let slashless_matches = set.zip(slashless).map(|(set, input)| set.matches(input));
        for (at, route) in trie.regex_routes.iter().enumerate() {
            if to_beat > Some((route.priority, false)) {
                return;
            }
            let is_match = match (&matches, &route.regex) {
                (Some(matches), _) => {
                    matches.matched(at)
                        || slashless_matches
                            .as_ref()
                            .is_some_and(|all| all.matched(at))
                }
                (None, Some(regex)) => self.matches_regex(regex, &lowercase),
                (None, None) => false,
            };
            if self.is_selected(route) || is_match && (self.predicate)(route) {
                self.found = Some(route);
                return;
            }
        }
    }

    fn walk(&mut self, nodes: &[&'r Node<T>], remaining: Option<&str>) {
        if nodes.iter().all(|node| node.priority <= self.priority()) {
            return;
        }
        if let Some(path) = remaining {
            self.walk_children(nodes, path);
        } else {
            for node in nodes {
                self.try_list(&node.terminal_routes, node.terminal_index.as_deref(), "");
            }
        }
        if self.ignores_slash {
            self.try_other_slash_form(nodes, remaining);
        }
        let tail = trim_leading_slashes(remaining.unwrap_or_default());
        for node in nodes {
            self.try_list(
                &node.catch_all_routes,
                node.catch_all_index.as_deref(),
                tail,
            );
        }
    }

    /// Tries `/a` for the paths `/a/` and `/a//`, and `/a/` for the path `/a`.
    fn try_other_slash_form(&mut self, nodes: &[&'r Node<T>], remaining: Option<&str>) {
        let mut ends = Nodes::new();
        match remaining {
            Some(rest) if trim_leading_slashes(rest).is_empty() => {
                ends.extend(nodes.iter().copied())
            }
            Some(_) => {}
            None => {
                for node in nodes {
                    node.add_children_ignoring_case("", "", &mut ends);
                }
            }
        }
        for node in ends {
            self.try_list(&node.terminal_routes, node.terminal_index.as_deref(), "");
        }
    }

    fn walk_children(&mut self, nodes: &[&'r Node<T>], path: &str) {
        let (segment, remaining) = split_segment(path);
        let folded = fold_case(segment);
        let mut statics = Nodes::new();
        for node in nodes {
            node.add_children_ignoring_case(segment, &folded, &mut statics);
        }
        self.walk(&statics, remaining);
        if segment.is_empty() {
            return;
        }
        for (mixed, child) in nodes.iter().flat_map(|node| &node.mixed) {
            if mixed.is_match_ignoring_case(segment) {
                self.walk(&[&**child], remaining);
            }
        }
        let parameters = nodes.iter().filter_map(|node| node.parameter.as_deref());
        self.walk(&parameters.collect::<Nodes<'r, T>>(), remaining);
        let stars = nodes.iter().filter_map(|node| node.star.as_deref());
        self.walk(&stars.collect::<Nodes<'r, T>>(), remaining);
    }

    #[inline]
    fn try_list(&mut self, routes: &'r [Arc<Route<T>>], index: Option<&MatcherIndex>, tail: &str) {
        if routes.is_empty() {
            return;
        }
        match (index, self.fields) {
            (Some(index), Some(fields)) => {
                let positions = index.candidates(fields.headers, fields.query);
                self.try_routes(positions.filter_map(|at| routes.get(at)), tail);
            }
            _ => self.try_routes(routes.iter(), tail),
        }
    }

    /// Selects the first matching route that outranks the current result.
    fn try_routes(&mut self, routes: impl Iterator<Item = &'r Arc<Route<T>>>, tail: &str) {
        for route in routes {
            if Some(route.priority) <= self.priority() {
                return;
            }
            let matches = || {
                let regex = route.regex.as_ref();
                (route.rest != Some(Rest::Named) || !tail.is_empty())
                    && (self.predicate)(route)
                    && regex
                        .is_none_or(|regex| self.matches_regex(regex, &RegexInput::lowercase(tail)))
            };
            if self.is_selected(route) || matches() {
                self.found = Some(route);
                return;
            }
        }
    }

    fn matches_regex(&self, regex: &PathRegex, lowercase: &[u8]) -> bool {
        let slashless = self.without_slash(lowercase);
        regex.is_match_ignoring_case(lowercase)
            || slashless.is_some_and(|input| regex.is_match_ignoring_case(input))
    }

    /// Removes a trailing slash. Returns `None` if there is no such slash to ignore.
    fn without_slash<'p>(&self, path: &'p [u8]) -> Option<&'p [u8]> {
        let slashless = path.strip_suffix(b"/")?;
        (self.ignores_slash && !slashless.is_empty()).then_some(slashless)
    }

    fn is_selected(&self, route: &Route<T>) -> bool {
        self.selected
            .is_some_and(|selected| std::ptr::eq(selected, route))
    }

    fn priority(&self) -> Option<i32> {
        self.found.map(|route| route.priority)
    }
}
