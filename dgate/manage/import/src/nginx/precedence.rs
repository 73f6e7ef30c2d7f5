//! Converts ordered nginx rules into routes with path patterns. A `priority` is assigned only where
//! DGate's default precedence would change the order.

use super::action::is_literal_path;
use super::hosts::Host;
use super::paths::Paths;
use super::pcre;
use super::rules::Rule;
use super::selection_index::SelectionIndex;
use crate::regex::escape;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct Route {
    pub(super) rule: Rule,
    pub(super) patterns: Vec<String>,
    pub(super) restricts_ports: bool,
    pub(super) priority: usize,
    /// The path `/a`, if the route matches it in addition to the prefix `/a/`.
    path_without_slash: Option<Paths>,
}

/// DGate's path precedence. The lowest rank wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum PathRank {
    Fixed,
    Regex(Reverse<usize>),
    /// Ordered by prefix length. `{*rest}` takes precedence over `**`.
    Subtree(Reverse<usize>, bool),
}

/// Converts rules, of which the first match applies, into routes with equivalent precedence.
pub(super) fn build_routes(rules: Vec<Rule>, all_ports: &BTreeSet<u16>) -> Vec<Route> {
    // A map keeps the positions in the index valid when a route is removed.
    let mut routes = BTreeMap::<usize, Route>::new();
    let mut index = SelectionIndex::default();
    for (position, mut rule) in rules.into_iter().enumerate() {
        // The default server matches every host, so its explicit names are redundant.
        if rule.selection.hosts.contains(&Host::Any) {
            rule.selection.hosts = vec![Host::Any];
        }
        let mut route = Route {
            patterns: patterns(&rule),
            restricts_ports: rule.selection.ports != *all_ports,
            priority: 0,
            path_without_slash: None,
            rule,
        };
        let candidates = index.candidates(&route.rule.selection).into_iter();
        let earlier =
            Vec::from_iter(candidates.filter_map(|other| Some((other, routes.get(&other)?))));
        simplify_prefix_pattern(&mut route, &earlier);
        if let Some(redirect) = merge_slash_redirect(&mut route, &earlier) {
            routes.remove(&redirect);
        }
        index.insert(position, &route.rule.selection);
        routes.insert(position, route);
    }
    with_priorities(routes.into_values().collect())
}

/// Gives each route the lowest priority at which it wins over all later, overlapping routes.
fn with_priorities(mut routes: Vec<Route>) -> Vec<Route> {
    let mut later_routes = SelectionIndex::default();
    for index in (0..routes.len()).rev() {
        if super::work_budget::is_exhausted() {
            break;
        }
        let mut priority = 0;
        let route = &routes[index];
        for position in later_routes.candidates(&route.rule.selection) {
            let later = &routes[position];
            if later.priority < priority
                || !route
                    .rule
                    .selection
                    .overlaps_ignoring_paths(&later.rule.selection)
            {
                continue;
            }
            let required_priority = later.priority + usize::from(!route.wins_over(later));
            if required_priority > priority && route.shares_paths(later) {
                priority = required_priority;
            }
        }
        later_routes.insert(index, &route.rule.selection);
        routes[index].priority = priority;
    }
    routes
}

/// Converts a rule's paths into DGate patterns. A leading `~` marks a regex.
fn patterns(rule: &Rule) -> Vec<String> {
    let literal = |text: &str| escape(&text.replace('%', "%25"));
    let rest = if rule.action.uses_rest {
        "(?<rest>.*)"
    } else {
        ""
    };
    match &rule.selection.paths {
        Paths::Exact(path) if is_literal_path(path) => vec![path.clone()],
        Paths::Exact(path) => vec![format!("~^{}$", literal(path))],
        Paths::Prefix(prefix) if prefix == "/" && !rule.action.uses_rest => vec!["/**".to_owned()],
        // For `//a`, `/{*rest}` would put the second slash into the new URL.
        Paths::Prefix(prefix) if prefix == "/" && rule.action.is_redirect() => {
            vec![format!("~^/{rest}")]
        }
        Paths::Prefix(prefix) if is_literal_path(prefix) && prefix.ends_with('/') => {
            vec![prefix.clone(), format!("{prefix}{{*rest}}")]
        }
        Paths::Prefix(prefix) => vec![format!("~^{}{rest}", literal(prefix))],
        Paths::Regex(regex) => {
            let mut source = pcre::with_named_groups(regex.source(), &rule.action.used_groups);
            if rule.action.may_reject() {
                source = pcre::with_final_line_break(&source);
            }
            vec![format!("~{source}")]
        }
    }
}

/// Simplifies the prefix `/a/` to `/a/**`. That pattern also matches `/a`, so an earlier rule must
/// handle that path.
fn simplify_prefix_pattern(route: &mut Route, earlier: &[(usize, &Route)]) {
    let selection = &route.rule.selection;
    let Paths::Prefix(prefix) = &selection.paths else {
        return;
    };
    if route.patterns.len() == 1 || route.rule.action.uses_rest {
        return;
    }
    let mut without_slash = selection.clone();
    without_slash.paths = Paths::Exact(prefix.trim_end_matches('/').to_owned());
    if !earlier
        .iter()
        .any(|(_, other)| other.rule.selection.covers(&without_slash))
    {
        return;
    }
    route.patterns = vec![format!("{prefix}**")];
    route.path_without_slash = Some(without_slash.paths);
}

/// Replaces the route that redirects `/a` to `/a/` by `trailing_slash`, unless another route would
/// then get `/a`. `earlier` contains routes with their positions. Returns the position of the
/// replaced route.
fn merge_slash_redirect(route: &mut Route, earlier: &[(usize, &Route)]) -> Option<usize> {
    let Paths::Prefix(prefix) = &route.rule.selection.paths else {
        return None;
    };
    let path = prefix
        .strip_suffix('/')
        .filter(|_| is_literal_path(prefix))?;
    let mut without_slash = route.rule.selection.clone();
    without_slash.paths = Paths::Exact(path.to_owned());
    let redirect = earlier.iter().rposition(|(_, other)| {
        other.rule.action.adds_slash && other.rule.selection == without_slash
    })?;
    let has_overlap = earlier[redirect + 1..].iter().any(|(_, other)| {
        other.path_without_slash.as_ref() == Some(&without_slash.paths)
            || other.rule.selection.overlaps(&without_slash)
    });
    if has_overlap {
        return None;
    }
    route
        .rule
        .action
        .fields
        .insert("trailing_slash".to_owned(), "redirect".into());
    route.path_without_slash = Some(without_slash.paths);
    Some(earlier[redirect].0)
}

impl Route {
    /// Whether the routes match a common path, including the `/a` that a route for `/a/` may also
    /// match.
    fn shares_paths(&self, later: &Self) -> bool {
        let earlier_paths = &self.rule.selection.paths;
        let later_paths = &later.rule.selection.paths;
        let redirects_their_path = self.rule.action.fields.contains_key("trailing_slash")
            && self
                .path_without_slash
                .as_ref()
                .is_some_and(|without_slash| later_paths.overlaps(without_slash));
        let shares_bare_path = later
            .path_without_slash
            .as_ref()
            .is_some_and(|without_slash| earlier_paths.overlaps(without_slash));
        redirects_their_path || shares_bare_path || earlier_paths.overlaps(later_paths)
    }

    /// Returns whether, at equal priority, DGate prefers this route for every request that both
    /// routes match.
    fn wins_over(&self, later: &Self) -> bool {
        let Some(own_hosts) = self.host_patterns() else {
            return later.host_patterns().is_none() && self.wins_by_path(later);
        };
        let Some(later_hosts) = later.host_patterns() else {
            return true;
        };
        let (shared, others): (Vec<&Host>, Vec<&Host>) = later_hosts
            .iter()
            .partition(|host| own_hosts.contains(host));
        let beats = |own_host: &Host, other: &Host| {
            !own_host.overlaps(other) || own_host.rank_in_dgate() < other.rank_in_dgate()
        };
        let wins_by_host = others
            .iter()
            .all(|other| own_hosts.iter().all(|own_host| beats(own_host, other)));
        wins_by_host && (shared.is_empty() || self.wins_by_path(later))
    }

    fn wins_by_path(&self, later: &Self) -> bool {
        if self.patterns == later.patterns {
            return self.condition_rank() > later.condition_rank();
        }
        if self.path_rank() == PathRank::Fixed {
            return !later
                .patterns
                .iter()
                .any(|pattern| self.patterns.contains(pattern));
        }
        self.path_rank() < later.path_rank()
            && !later.has_fixed_pattern_for(&self.rule.selection.paths)
    }

    /// Whether the route has both a fixed and a wildcard pattern (`/a/` and `/a/{*rest}`), and
    /// `paths` contains the fixed one.
    fn has_fixed_pattern_for(&self, paths: &Paths) -> bool {
        self.patterns.len() > 1 && paths.contains(&self.patterns[0])
    }

    /// Returns the rank of the route's last pattern.
    fn path_rank(&self) -> PathRank {
        let pattern = self.patterns.last().map_or("", String::as_str);
        if pattern.starts_with('~') {
            return PathRank::Regex(Reverse(pattern.len()));
        }
        match &self.rule.selection.paths {
            Paths::Prefix(prefix) => {
                PathRank::Subtree(Reverse(prefix.len()), pattern.ends_with("**"))
            }
            _ => PathRank::Fixed,
        }
    }

    fn condition_rank(&self) -> (usize, bool) {
        let selection = &self.rule.selection;
        let connection_conditions =
            usize::from(self.restricts_ports) + usize::from(!selection.clients.is_empty());
        (
            selection.field_condition_count() + connection_conditions,
            !selection.methods.is_empty(),
        )
    }

    /// Returns the host patterns, or `None` if the route matches any host.
    pub(super) fn host_patterns(&self) -> Option<&[Host]> {
        let hosts = self.rule.selection.hosts.as_slice();
        (hosts != [Host::Any]).then_some(hosts)
    }
}
