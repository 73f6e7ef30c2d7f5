//! Translates the routes of DGate 1 and 2, and the order in which they match, to current routes.
//!
//! One legacy route may be split into several routes. The additional routes are called parts.

use super::OldVersion;
use super::notes::TranslationWarnings;
use super::paths::{REST_GROUP, canonical_form, from_version_1, from_version_2};
use super::table::{one_or_many, take, text};
use dgate_pattern::route::Pattern;
use serde_json::Value;
use std::collections::{BTreeMap, HashMap, HashSet};

/// Tags the additional routes created by a split, to distinguish them from user routes with similar
/// names.
pub(crate) const SPLIT_ROUTE_TAG: &str = "split-route";

/// Returns the name of an additional route created by a split. Numbering starts at 2.
pub(crate) fn part_name(name: &str, number: usize) -> String {
    format!("{name}.part{number}")
}

/// Translates a route's paths, splitting it into several routes if one `strip_path` cannot cover
/// them all.
pub(super) fn split(
    mut new: Value,
    version: OldVersion,
    location: &str,
    notes: &mut TranslationWarnings,
) -> Vec<Value> {
    if new["service"].is_null() {
        take(&mut new, "strip_path");
        take(&mut new, "preserve_host");
    }
    let strips_path = !new["strip_path"].is_null();
    let paths = one_or_many(&new["paths"])
        .iter()
        .flat_map(|old| match version {
            OldVersion::One => from_version_1(&text(old)),
            OldVersion::Two => from_version_2(&text(old), strips_path),
        });
    // `strip_path` requires prefixes of equal length, and a regex (`~`) path has no prefix.
    let mut groups = BTreeMap::<(bool, usize), Vec<String>>::new();
    let mut seen = HashSet::new();
    for path in paths.filter(|path| seen.insert(canonical_form(path))) {
        if version == OldVersion::One && strips_path && path.replace("${", "").contains('{') {
            notes.add(location, "`strip_path` removes only the segments before a parameter or wildcard: `upstream_path` sets any other path");
        }
        let length = Pattern::parse(&path).map_or(0, |path| {
            path.literal_prefix()
                .trim_end_matches('/')
                .matches('/')
                .count()
        });
        let group = if strips_path {
            (path.starts_with('~'), length)
        } else {
            (false, 0)
        };
        groups.entry(group).or_default().push(path);
    }
    if groups.is_empty() {
        return vec![new];
    }
    if groups.len() > 1 {
        let reason = format!(
            "became {} routes, because `strip_path` requires prefixes of equal length: the additional routes have the tag `{SPLIT_ROUTE_TAG}`, and names that end in `.part` and a number",
            groups.len()
        );
        notes.add(location, &reason);
    }
    let parts = (1..).zip(groups).map(|(number, ((is_regex, _), paths))| {
        let mut route = new.clone();
        route["paths"] = paths.into();
        if is_regex && version == OldVersion::Two {
            take(&mut route, "strip_path");
            route["upstream_path"] = format!("/{{{REST_GROUP}}}").into();
        }
        if number > 1 {
            route["name"] = part_name(&text(&new["name"]), number).into();
            let tags = one_or_many(&new["tags"]).iter().cloned();
            route["tags"] = tags.chain([SPLIT_ROUTE_TAG.into()]).collect();
        }
        route
    });
    parts.collect()
}

pub(crate) fn is_part(route: &Value) -> bool {
    one_or_many(&route["tags"])
        .iter()
        .any(|tag| tag == SPLIT_ROUTE_TAG)
}

fn namespace(route: &Value) -> String {
    route["namespace"].as_str().unwrap_or("default").to_owned()
}

/// Renumbers generated routes to avoid name collisions.
pub(super) fn rename_parts(routes: &mut [Value]) {
    let originals = routes.iter().filter(|route| !is_part(route));
    let mut taken: HashSet<_> = originals
        .map(|route| (namespace(route), text(&route["name"])))
        .collect();
    for part in routes.iter_mut().filter(|route| is_part(route)) {
        let name = text(&part["name"]);
        let base_name = name
            .rsplit_once(".part")
            .map_or(&*name, |(base_name, _)| base_name);
        let mut names = (2..).map(|number| part_name(base_name, number));
        part["name"] = names
            .find(|name| taken.insert((namespace(part), name.clone())))
            .into();
    }
}

/// Preserves version 2's first-match order by assigning priorities. This is done only in namespaces
/// with duplicate routes, which would now conflict, or with a regex (`~`) path, which would outrank
/// earlier routes.
pub(super) fn keep_order(routes: &mut [Value], notes: &mut TranslationWarnings) {
    let mut seen = HashMap::<_, Vec<_>>::new();
    let mut last_priority = BTreeMap::new();
    for route in routes.iter() {
        let methods = one_or_many(&route["methods"]);
        let overlaps = |other: &&[Value]| {
            methods.is_empty()
                || other.is_empty()
                || other.iter().any(|method| methods.contains(method))
        };
        for path in one_or_many(&route["paths"]).iter().map(text) {
            let earlier = seen
                .entry((namespace(route), canonical_form(&path)))
                .or_default();
            if path.starts_with('~') || earlier.iter().any(overlaps) {
                last_priority.insert(namespace(route), 0_i64);
            }
            earlier.push(methods);
        }
    }
    for route in routes {
        if let Some(priority) = last_priority.get_mut(&namespace(route)) {
            *priority -= 1;
            route["priority"] = (*priority).into();
        }
    }
    for name in last_priority.keys() {
        notes.add(&format!("namespace {name}"), "contains duplicate paths or a `~` path, so each route was given a `priority` to preserve first-match order");
    }
}
