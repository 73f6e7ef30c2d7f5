//! A persistent trie of path segments. An update copies only the nodes on the changed paths. A new
//! trie is built by updating an empty one, so full and incremental builds produce the same order
//! and conflicts.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, LazyLock};

use dgate_core::internal::buckets::Buckets;
use regex::bytes::RegexSet;
use smallvec::SmallVec;

use super::{Audience, Conditions, Conflict, Entry, MAX_CONFLICTS, Methods, Pattern, hash};
use dgate_pattern::matcher::MatcherIndex;
use dgate_pattern::path::fold_case;
use dgate_pattern::path_regex::PathRegex;
use dgate_pattern::route::{MixedSegment, Rest, Segment};

/// Stands in for the conditions of a route that has none.
static NO_CONDITIONS: LazyLock<Conditions> = LazyLock::new(Conditions::default);

#[derive(Debug, Clone)]
pub(super) struct Trie<T> {
    pub(super) root: Node<T>,
    /// The routes with a `~regex` path.
    pub(super) regex_routes: Routes<T>,
    /// The combined regexes of `regex_routes`, if there are several.
    pub(super) set: Option<Arc<RegexSet>>,
    /// Like `set`, but for a lowercase path whose original case must not matter.
    pub(super) set_ignoring_case: Option<Arc<RegexSet>>,
}

/// Routes sorted by precedence.
type Routes<T> = Box<[Arc<Route<T>>]>;

/// The nodes whose paths differ only in letter case.
pub(super) type Nodes<'r, T> = SmallVec<&'r Node<T>, 2>;

/// The possible continuations of a path, in the order in which they are checked.
#[derive(Debug, Clone)]
pub(super) struct Node<T> {
    /// The static segment that leads here.
    literal: Box<str>,
    statics: Buckets<Arc<Self>>,
    /// The literals in `statics` that [`fold_case`] changes, grouped by the hash of its result.
    spellings: Buckets<Arc<[Box<str>]>>,
    pub(super) mixed: Box<[(MixedSegment, Arc<Self>)]>,
    pub(super) parameter: Option<Arc<Self>>,
    pub(super) star: Option<Arc<Self>>,
    /// The routes whose path ends here.
    pub(super) terminal_routes: Routes<T>,
    /// The routes that match all remaining segments, with `**` or `{*name}`.
    pub(super) catch_all_routes: Routes<T>,
    pub(super) terminal_index: Option<Arc<MatcherIndex>>,
    pub(super) catch_all_index: Option<Arc<MatcherIndex>>,
    /// The highest priority in this node and its descendants. `None` if they have no routes.
    pub(super) priority: Option<i32>,
}

/// One path of a route.
#[derive(Debug)]
pub(super) struct Route<T> {
    name: Box<str>,
    pub(super) priority: i32,
    pub(super) methods: Methods,
    /// `None` for a route without conditions, so that the fast path checks only one pointer.
    pub(super) conditions: Option<Box<Conditions>>,
    /// The names of its parameters.
    pub(super) names: Box<[String]>,
    pub(super) rest: Option<Rest>,
    /// The regex for the catch-all parameter or the whole path.
    pub(super) regex: Option<Box<PathRegex>>,
    /// Whether the pattern is a literal path.
    pub(super) is_fixed: bool,
    /// The pattern as written.
    pub(super) path: Box<str>,
    /// Whether this is a variant of a configured path, added by `trailing_slash`.
    pub(super) is_slash_variant: bool,
    /// Whether the pattern has repeated slashes.
    has_repeated_slashes: bool,
    pub(super) value: T,
}

/// A change to one path. Removals are applied before additions.
pub(super) struct Edit<T> {
    /// `None` for a `~regex` path.
    segments: Option<Vec<Segment>>,
    action: Action<T>,
}

enum Action<T> {
    Add(Arc<Route<T>>),
    /// Removes the entries with this name.
    Remove(String),
}

impl<T> Edit<T> {
    pub(super) fn add(entry: Entry<T>, audience: Arc<Audience>) -> Self {
        let conditions = Conditions {
            matchers: entry.matchers,
            query_string: entry.query_string,
            audience,
        };
        let pattern = entry.pattern;
        let is_regex = pattern.is_whole_path_regex();
        let is_fixed = pattern.is_fixed();
        let route = Route {
            name: entry.name.into(),
            priority: entry.priority,
            methods: entry.methods,
            conditions: (conditions.count() > 0).then(|| Box::new(conditions)),
            is_fixed,
            path: pattern.as_str().into(),
            is_slash_variant: pattern.is_twin,
            has_repeated_slashes: pattern.has_repeated_slashes,
            names: pattern.names.into(),
            rest: pattern.rest,
            regex: pattern.regex.map(Box::new),
            value: entry.value,
        };
        Self {
            segments: (!is_regex).then_some(pattern.segments),
            action: Action::Add(Arc::new(route)),
        }
    }

    /// The path's first segment, if it is static.
    pub(super) fn first_literal(&self) -> Option<&str> {
        match self.segments.as_ref()?.first()? {
            Segment::Static(literal) => Some(literal),
            _ => None,
        }
    }

    pub(super) fn remove(name: String, pattern: Pattern) -> Self {
        Self {
            segments: (!pattern.is_whole_path_regex()).then_some(pattern.segments),
            action: Action::Remove(name),
        }
    }
}

impl<T> Default for Trie<T> {
    fn default() -> Self {
        Self {
            root: Node::new(""),
            regex_routes: Box::default(),
            set: None,
            set_ignoring_case: None,
        }
    }
}

impl<T: Clone> Trie<T> {
    /// Returns a copy with `edits` applied, and the conflicts that
    /// [`Router::build`](super::Router::build) describes.
    pub(super) fn with_changes(&self, edits: Vec<&Edit<T>>) -> (Self, Vec<Conflict>) {
        let mut next = self.clone();
        let mut conflicts = Vec::new();
        let (regex_routes, others): (Vec<_>, _) =
            edits.into_iter().partition(|edit| edit.segments.is_none());
        next.root.edit(0, others, &mut conflicts);
        if !regex_routes.is_empty() {
            next.regex_routes =
                apply_edits(&self.regex_routes, &regex_routes, |_| true, &mut conflicts);
        }
        conflicts.sort_by(|a, b| {
            (&a.name, &a.path, &a.other_name).cmp(&(&b.name, &b.path, &b.other_name))
        });
        let regexes = || {
            next.regex_routes
                .iter()
                .filter_map(|route| route.regex.as_deref())
        };
        let existing = self
            .regex_routes
            .iter()
            .filter_map(|route| route.regex.as_deref());
        if !regexes().eq(existing) {
            next.set = if next.regex_routes.len() > 1 {
                PathRegex::set(regexes()).map(Arc::new)
            } else {
                None
            };
            next.set_ignoring_case = next.set.clone();
            if next.set.is_some() && regexes().any(PathRegex::may_have_uppercase) {
                next.set_ignoring_case = PathRegex::set_ignoring_case(regexes()).map(Arc::new);
            }
        }
        (next, conflicts)
    }
}

impl<T> Trie<T> {
    /// Returns the highest route priority, or `None` if the trie is empty.
    pub(super) fn priority(&self) -> Option<i32> {
        let regex_routes = self.regex_routes.first().map(|route| route.priority);
        self.root.priority.max(regex_routes)
    }
}

impl<T> Node<T> {
    fn new(literal: &str) -> Self {
        Self {
            literal: literal.into(),
            statics: Buckets::default(),
            spellings: Buckets::default(),
            mixed: Box::default(),
            parameter: None,
            star: None,
            terminal_routes: Box::default(),
            catch_all_routes: Box::default(),
            terminal_index: None,
            catch_all_index: None,
            priority: None,
        }
    }

    /// The child for a static segment.
    #[inline]
    pub(super) fn child(&self, segment: &str) -> Option<&Arc<Self>> {
        if self.statics.is_empty() {
            return None;
        }
        self.statics
            .find(hash(segment), |child| *child.literal == *segment)
    }

    /// Appends the children for a static segment in any letter case, beginning with the exact one.
    /// `folded` is the result of [`fold_case`].
    pub(super) fn add_children_ignoring_case<'r>(
        &'r self,
        segment: &str,
        folded: &str,
        children: &mut Nodes<'r, T>,
    ) {
        children.extend(self.child(segment).map(Arc::as_ref));
        let spellings = self.spellings.find(hash(folded), |_| true);
        let spellings = spellings.into_iter().flat_map(|all| all.iter());
        for other in spellings.map(|other| &**other).chain([folded]) {
            if other != segment {
                children.extend(self.child(other).map(Arc::as_ref));
            }
        }
    }

    /// Updates `spellings` after the child for `literal` has changed.
    fn update_spellings(&mut self, literal: &str) {
        let folded = fold_case(literal);
        if folded == literal {
            return;
        }
        let key = hash(&folded);
        let known = self.spellings.find(key, |_| true);
        let mut all = known.map_or_else(Vec::new, |all| all.to_vec());
        all.retain(|other| **other != *literal);
        all.extend(self.child(literal).map(|_| Box::from(literal)));
        all.sort_unstable();
        let all = (!all.is_empty()).then(|| Arc::from(all));
        self.spellings.set(key, |_| true, all);
    }

    /// Whether a path can continue only with a static segment.
    #[inline]
    pub(super) fn is_static(&self) -> bool {
        self.catch_all_routes.is_empty() && !self.has_dynamic_children()
    }

    #[inline]
    pub(super) fn has_children(&self) -> bool {
        !self.statics.is_empty() || self.has_dynamic_children()
    }

    #[inline]
    fn has_dynamic_children(&self) -> bool {
        self.parameter.is_some() || self.star.is_some() || !self.mixed.is_empty()
    }

    pub(super) fn children(&self) -> impl Iterator<Item = &Arc<Self>> {
        self.dynamic_children().chain(self.statics.values())
    }

    pub(super) fn dynamic_children(&self) -> impl Iterator<Item = &Arc<Self>> {
        let mixed = self.mixed.iter().map(|(_, child)| child);
        mixed.chain(&self.parameter).chain(&self.star)
    }
}

impl<T: Clone> Node<T> {
    /// Applies edits whose first `depth` segments lead to this node.
    fn edit(&mut self, depth: usize, edits: Vec<&Edit<T>>, conflicts: &mut Vec<Conflict>) {
        let added = edits.iter().filter_map(|edit| match &edit.action {
            Action::Add(route) => Some(route.priority),
            Action::Remove(_) => None,
        });
        let added = added.max();
        let limit = self.priority.max(added);

        let mut ending_here = Vec::new();
        let mut parameter = Vec::new();
        let mut star = Vec::new();
        let mut statics = BTreeMap::<&str, Vec<_>>::new();
        let mut mixed = Vec::<(&MixedSegment, Vec<_>)>::new();
        for edit in edits {
            match edit.segments.as_ref().and_then(|all| all.get(depth)) {
                None => ending_here.push(edit),
                Some(Segment::Static(literal)) => statics.entry(literal).or_default().push(edit),
                Some(Segment::Parameter) => parameter.push(edit),
                Some(Segment::Star) => star.push(edit),
                Some(Segment::Mixed(segment)) => {
                    let at = mixed.partition_point(|(existing, _)| existing.precedes(segment));
                    match mixed
                        .get_mut(at)
                        .filter(|(existing, _)| *existing == segment)
                    {
                        Some((_, edits)) => edits.push(edit),
                        None => mixed.insert(at, (segment, vec![edit])),
                    }
                }
            }
        }
        if !ending_here.is_empty() {
            self.terminal_routes = apply_edits(
                &self.terminal_routes,
                &ending_here,
                |route| route.rest.is_none(),
                conflicts,
            );
            self.catch_all_routes = apply_edits(
                &self.catch_all_routes,
                &ending_here,
                |route| route.rest.is_some(),
                conflicts,
            );
            self.terminal_index = matcher_index(&self.terminal_routes);
            self.catch_all_index = matcher_index(&self.catch_all_routes);
        }
        let mut edit_child = |old: Option<Arc<Self>>, literal: &str, edits: Vec<&Edit<T>>| {
            if edits.is_empty() {
                return old;
            }
            let mut child = old.map_or_else(|| Self::new(literal), Arc::unwrap_or_clone);
            child.edit(depth + 1, edits, conflicts);
            child.priority.is_some().then(|| Arc::new(child))
        };
        for (literal, edits) in statics {
            let child = edit_child(self.child(literal).cloned(), literal, edits);
            self.statics.set(
                hash(literal),
                |existing| *existing.literal == *literal,
                child,
            );
            self.update_spellings(literal);
        }
        let mut children = std::mem::take(&mut self.mixed).into_vec();
        for (segment, edits) in mixed {
            let at = children.partition_point(|(existing, _)| existing.precedes(segment));
            let is_known = children
                .get(at)
                .is_some_and(|(existing, _)| existing == segment);
            let old = is_known.then(|| children.remove(at).1);
            if let Some(child) = edit_child(old, "", edits) {
                children.insert(at, (segment.clone(), child));
            }
        }
        self.mixed = children.into();
        self.parameter = edit_child(self.parameter.take(), "", parameter);
        self.star = edit_child(self.star.take(), "", star);
        // Unless a new route has the highest priority, a removal may have lowered it.
        self.priority = if added == limit {
            limit
        } else {
            self.highest_priority(limit)
        };
    }

    /// Returns the highest priority in this subtree. The scan stops at the upper bound `limit`,
    /// usually on the first child.
    fn highest_priority(&self, limit: Option<i32>) -> Option<i32> {
        let local = self
            .terminal_routes
            .first()
            .into_iter()
            .chain(self.catch_all_routes.first());
        let local = local.map(|route| Some(route.priority));
        let mut highest = None;
        for priority in local.chain(self.children().map(|child| child.priority)) {
            highest = highest.max(priority);
            if highest == limit {
                break;
            }
        }
        highest
    }
}

fn matcher_index<T>(routes: &[Arc<Route<T>>]) -> Option<Arc<MatcherIndex>> {
    let matchers = routes.iter().map(|route| &route.conditions().matchers);
    MatcherIndex::new(matchers).map(Arc::new)
}

/// Applies edits to one route list. Only new routes for which `belongs` returns `true` are added.
fn apply_edits<T>(
    old: &Routes<T>,
    edits: &[&Edit<T>],
    belongs: impl Fn(&Route<T>) -> bool,
    conflicts: &mut Vec<Conflict>,
) -> Routes<T> {
    let mut removed = HashSet::new();
    let mut added = Vec::new();
    for edit in edits {
        match &edit.action {
            Action::Add(route) if belongs(route) => added.push(route),
            Action::Add(_) => {}
            Action::Remove(name) => drop(removed.insert(name.as_str())),
        }
    }
    let mut all: Vec<_> = old
        .iter()
        .filter(|route| !removed.contains(&*route.name))
        .collect();
    // A removal keeps the order and causes no conflict.
    let has_additions = !added.is_empty();
    all.append(&mut added);
    if has_additions && all.len() > 1 {
        all.sort_by(|a, b| a.order(b));
        find_conflicts(&mut all, conflicts);
    }
    all.into_iter().cloned().collect()
}

/// Finds the conflicts in a sorted list, and removes the paths that a route repeats.
fn find_conflicts<T>(routes: &mut Vec<&Arc<Route<T>>>, conflicts: &mut Vec<Conflict>) {
    // Entries that may differ only in their methods, ports, clients and `query_string`.
    let mut groups: HashMap<_, Vec<&Arc<Route<T>>>> = HashMap::new();
    routes.retain(|&route| {
        let remaining_reports = MAX_CONFLICTS - conflicts.len();
        // If trailing-slash variants conflict, so do the configured patterns, which are reported
        // instead.
        if route.is_slash_variant || remaining_reports == 0 {
            return true;
        }
        let key = (
            route.rest,
            route.priority,
            route.methods.is_all(),
            route.conditions().matchers.comparison_key(),
            route.regex.as_deref().map(PathRegex::as_str),
        );
        let group = groups.entry(key).or_default();
        let audience = &route.conditions().audience;
        let overlapping = group
            .iter()
            .filter(|other| other.methods.overlaps(&route.methods))
            .filter(|other| other.conditions().audience.competes_with(audience))
            .filter(|other| other.conditions().query_string == route.conditions().query_string)
            .filter(|other| {
                let has_repeated_slashes = route.has_repeated_slashes || other.has_repeated_slashes;
                !has_repeated_slashes || route.name == other.name || route.path == other.path
            });
        if overlapping
            .clone()
            .any(|other| other.name == route.name && other.names == route.names)
        {
            return false;
        }
        conflicts.extend(overlapping.take(remaining_reports).map(|other| Conflict {
            name: other.name.to_string(),
            path: other.path.to_string(),
            other_name: route.name.to_string(),
            other_path: route.path.to_string(),
        }));
        group.push(route);
        true
    });
}

impl<T> Route<T> {
    pub(super) fn conditions(&self) -> &Conditions {
        self.conditions.as_deref().unwrap_or_else(|| &NO_CONDITIONS)
    }

    /// The order of precedence in a list.
    fn order(&self, other: &Self) -> Ordering {
        let rank = |route: &Self| {
            let descending = Reverse((
                route.priority,
                !route.is_slash_variant,
                route.regex.as_ref().map(|regex| regex.as_str().len()),
                route.conditions().count(),
                !route.methods.is_all(),
                route.methods.has_separate_head(),
            ));
            (descending, route.rest, route.has_repeated_slashes)
        };
        rank(self)
            .cmp(&rank(other))
            .then_with(|| (&self.name, &self.path).cmp(&(&other.name, &other.path)))
    }
}
