//! Preserves Kong's route order. A route gets a `priority` only if it may overlap a route that Kong
//! ranks lower but DGate might prefer.

use super::forwarding::{MatchExtent, PathAction, PathVariant};
use super::rules::{Conditions, Rank};
use super::variables::has_variable;
use dgate_pattern::host::DomainPattern;
use std::collections::BTreeMap;

/// One path of a route, with its upstream path rewrite.
#[derive(Clone)]
pub(super) struct Entry {
    /// The position of the route in the file.
    pub(super) route: usize,
    pub(super) conditions: Conditions,
    /// The path patterns and their rewrite.
    pub(super) variant: PathVariant,
    /// The precedence in Kong.
    pub(super) rank: Rank,
    /// The DGate priority needed to reproduce that precedence.
    pub(super) priority: usize,
}

const MAX_COMPARISONS: usize = 5_000_000;

/// The comparison limit was exceeded while processing the route with this index.
pub(super) struct TooManyOverlaps {
    pub(super) route: usize,
}

/// Finds potentially overlapping entries without a full scan.
#[derive(Default)]
struct OverlapIndex {
    /// Entry indices by literal path prefix, then by exact host. All other host patterns use the
    /// empty key.
    positions: BTreeMap<String, BTreeMap<String, Vec<usize>>>,
    comparisons: usize,
}

impl OverlapIndex {
    fn insert(&mut self, entry: &Entry, position: usize) {
        let by_host = self
            .positions
            .entry(entry.variant.literal_prefix.clone())
            .or_default();
        for host in exact_hosts(entry).unwrap_or(&[String::new()]) {
            by_host.entry(host.clone()).or_default().push(position);
        }
    }

    /// Returns the indices of entries whose path prefix and hosts may overlap with `entry`.
    fn candidates(&mut self, entry: &Entry) -> Result<Vec<usize>, TooManyOverlaps> {
        let literal_prefix = &entry.variant.literal_prefix;
        let shorter = literal_prefix
            .char_indices()
            .filter_map(|(end, _)| self.positions.get(&literal_prefix[..end]));
        let longer = self
            .positions
            .range(literal_prefix.clone()..)
            .take_while(|(other, _)| other.starts_with(literal_prefix));
        let mut found = Vec::new();
        for by_host in shorter.chain(longer.map(|(_, by_host)| by_host)) {
            self.comparisons += 1;
            let Some(hosts) = exact_hosts(entry) else {
                found.extend(by_host.values().flatten());
                continue;
            };
            let names = hosts.iter().map(String::as_str).chain([""]);
            found.extend(names.filter_map(|name| by_host.get(name)).flatten());
        }
        self.comparisons += found.len();
        if self.comparisons > MAX_COMPARISONS {
            return Err(TooManyOverlaps { route: entry.route });
        }
        Ok(found)
    }
}

fn exact_hosts(entry: &Entry) -> Option<&[String]> {
    let hosts = entry.conditions.hosts.as_slice();
    (!hosts.is_empty() && hosts.iter().all(|host| is_exact(host))).then_some(hosts)
}

/// Removes entries for partial-segment matches, such as `/orders-old` for `/orders`, if those
/// requests would then get 404 rather than reach another route. `entries` must be in Kong's order.
/// Returns the route index of one removed entry.
pub(super) fn remove_partial_segment_matches(
    entries: &mut Vec<Entry>,
) -> Result<Option<usize>, TooManyOverlaps> {
    let mut retained_entries = Vec::<Entry>::new();
    let mut index = OverlapIndex::default();
    let mut affected_route = None;
    for entry in entries.drain(..).rev() {
        if entry.variant.extent == MatchExtent::LongerSegment
            && !index
                .candidates(&entry)?
                .iter()
                .any(|lower| may_overlap(&entry, &retained_entries[*lower]))
        {
            affected_route = Some(entry.route);
            continue;
        }
        index.insert(&entry, retained_entries.len());
        retained_entries.push(entry);
    }
    entries.extend(retained_entries.into_iter().rev());
    Ok(affected_route)
}

/// Assigns the priorities needed to preserve the order of `entries`, which must be Kong's order.
pub(super) fn set_priorities(entries: &mut [Entry]) -> Result<(), TooManyOverlaps> {
    let mut index = OverlapIndex::default();
    for position in (0..entries.len()).rev() {
        let entry = &entries[position];
        let candidates = index.candidates(entry)?;
        index.insert(entry, position);
        let competing = candidates
            .iter()
            .map(|lower| &entries[*lower])
            .filter(|lower| may_overlap(entry, lower) && !is_interchangeable(entry, lower));
        let required_priorities =
            competing.map(|lower| lower.priority + usize::from(!wins_by_default(entry, lower)));
        entries[position].priority = required_priorities.max().unwrap_or(0);
    }
    Ok(())
}

/// Whether two entries handle a request identically, so that their order does not matter.
fn is_interchangeable(first: &Entry, other: &Entry) -> bool {
    let both_preserve_path =
        first.variant.action == PathAction::Keep && other.variant.action == PathAction::Keep;
    both_preserve_path && first.route == other.route && first.conditions == other.conditions
}

/// Returns whether two entries can match the same request, or `true` if that cannot be decided.
fn may_overlap(first: &Entry, other: &Entry) -> bool {
    let methods = &first.conditions.methods;
    let other_methods = &other.conditions.methods;
    let share_method = methods.is_empty()
        || other_methods.is_empty()
        || methods.iter().any(|method| other_methods.contains(method));
    may_share_path(&first.variant, &other.variant)
        && share_method
        && may_share_host(&first.conditions.hosts, &other.conditions.hosts)
}

fn may_share_path(first: &PathVariant, other: &PathVariant) -> bool {
    if first.literal_prefix.len() > other.literal_prefix.len() {
        return may_share_path(other, first);
    }
    let Some(suffix) = other.literal_prefix.strip_prefix(&first.literal_prefix) else {
        return false;
    };
    if suffix.is_empty() {
        let ends_segment = |variant: &PathVariant| {
            matches!(variant.extent, MatchExtent::Exact | MatchExtent::Segments)
        };
        let continues_segment =
            |variant: &PathVariant| variant.extent == MatchExtent::LongerSegment;
        return !(ends_segment(first) && continues_segment(other)
            || continues_segment(first) && ends_segment(other));
    }
    match first.extent {
        MatchExtent::Exact => false,
        MatchExtent::Segments => suffix.starts_with('/'),
        MatchExtent::LongerSegment => !suffix.starts_with('/'),
        MatchExtent::Any => true,
    }
}

fn may_share_host(hosts: &[String], others: &[String]) -> bool {
    let covers = |pattern: &str, host: &str| {
        has_variable(pattern)
            || DomainPattern::parse(pattern).is_ok_and(|pattern| pattern.matches(host))
    };
    let may_be_same = |first: &String, other: &String| match (is_exact(first), is_exact(other)) {
        (true, true) => first == other,
        (true, false) => covers(other, first),
        (false, true) => covers(first, other),
        (false, false) => true,
    };
    hosts.is_empty()
        || others.is_empty()
        || hosts
            .iter()
            .any(|first| others.iter().any(|other| may_be_same(first, other)))
}

fn is_exact(host: &str) -> bool {
    !host.contains(['*', '/']) && !has_variable(host)
}

/// Whether DGate certainly prefers `entry` at the same priority.
fn wins_by_default(entry: &Entry, lower: &Entry) -> bool {
    let hosts = &entry.conditions.hosts;
    let lower_hosts = &lower.conditions.hosts;
    let are_exact = |hosts: &[String]| !hosts.is_empty() && hosts.iter().all(|host| is_exact(host));
    let has_same_host_rank = hosts == lower_hosts || are_exact(hosts) && are_exact(lower_hosts);
    if !has_same_host_rank {
        let are_wildcards = lower_hosts.iter().all(|host| host.contains('*'));
        return lower_hosts.is_empty() || are_exact(hosts) && are_wildcards;
    }
    let has_same_paths = entry
        .variant
        .patterns
        .iter()
        .zip(&lower.variant.patterns)
        .all(|(own_pattern, other)| own_pattern == other);
    if has_same_paths {
        return condition_rank(&entry.conditions) > condition_rank(&lower.conditions);
    }
    has_higher_path_precedence(&entry.variant, &lower.variant)
}

/// Returns DGate's tie-breaker for routes with the same path. The greater value wins.
fn condition_rank(conditions: &Conditions) -> (usize, bool) {
    let count = conditions.headers.len()
        + conditions.query.len()
        + usize::from(!conditions.clients.is_empty());
    (count, !conditions.methods.is_empty())
}

/// Whether DGate's path precedence prefers `variant` over `lower`.
fn has_higher_path_precedence(variant: &PathVariant, lower: &PathVariant) -> bool {
    if lower.extent == MatchExtent::Exact {
        return false;
    }
    let is_longer = variant.literal_prefix.len() > lower.literal_prefix.len();
    // A prefix with a final slash has that path as a fixed pattern, which wins over all others.
    let has_fixed_pattern = lower.patterns.contains(&lower.literal_prefix);
    match (variant.is_regex(), lower.is_regex()) {
        (true, true) => variant.patterns[0].len() > lower.patterns[0].len(),
        (true, false) => is_longer || !has_fixed_pattern,
        (false, true) => variant.extent == MatchExtent::Exact,
        (false, false) => is_longer || variant.extent == MatchExtent::Exact && !has_fixed_pattern,
    }
}
