//! Resolves nginx `map` and `geo` variables by splitting the requests into one set per entry.
//!
//! Within each set (a `SymbolicRequest`), the variable has a known value. If routes cannot express
//! a map's keys, the variable is recorded as `None`, meaning unknown.
//!
//! A *redirect table* is a map keyed by path or host, as used in
//! `if ($target) { return 301 $target; }`.

use super::case::Case;
use super::conditions;
use super::map_keys::{self, CompositeSource};
use super::paths::Paths;
use super::predicate::{Condition, Predicate};
use super::symbolic_request::{HttpContext, SymbolicRequest, single_variable, variables_in};
use super::syntax::Directive;
use super::{forwarded, methods, networks};
use crate::draft::ImportWarning;
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// Entries are limited, because each one can multiply the routes.
const MAX_ENTRIES: usize = 200;

/// The limit for a redirect table, in which each entry adds only one route.
const MAX_TABLE_ENTRIES: usize = 3_000;

/// The maximum length of a chain of dependent maps.
const MAX_DEPTH: usize = 32;
const NEVER_EMPTY: [&str; 5] = [
    "uri",
    "document_uri",
    "request_uri",
    "request_method",
    "host",
];

/// The conditions of an entry, and its value.
type MapEntry<'a> = (Vec<Condition>, &'a str);

/// Splits requests by the first unresolved map variable in `texts`. Returns `None` if all variables
/// are resolved.
pub(super) fn split<'a>(
    request: &SymbolicRequest<'a>,
    texts: &[String],
) -> Option<Vec<SymbolicRequest<'a>>> {
    if let Some(requests) = split_by_tls(request, texts) {
        return Some(requests);
    }
    let mut names = texts.iter().flat_map(|text| variables_in(text));
    let first = names.find_map(|name| unresolved_map(request, name))?;
    let Some((name, map)) = deepest_dependency(request, first.clone()) else {
        let mut unresolved_request = request.clone();
        unresolved_request.variables.insert(first.0, None);
        return Some(vec![unresolved_request]);
    };
    if let Some(value) = forwarded::forwarding_map_value(map) {
        let mut resolved_request = request.clone();
        resolved_request.variables.insert(name, Some(value));
        return Some(vec![resolved_request]);
    }
    if let Some(element) = forwarded::appended_element(map) {
        let mut resolved_request = request.clone();
        resolved_request
            .variables
            .insert(name, request.expand(map, element).ok());
        let text = "the client's `Forwarded` header is dropped: the upstream receives only the element added by this `map`";
        resolved_request
            .warnings
            .push(ImportWarning::note(&map.source_pos, text));
        return Some(vec![resolved_request]);
    }
    let mut unresolved_request = request.clone();
    unresolved_request.variables.insert(name.clone(), None);
    if is_too_long(request, map) {
        let limit = max_entries(request, map);
        let text = format!(
            "this `{}` is omitted, because it has more than {limit} entries: look them up in a module",
            map.name
        );
        unresolved_request
            .warnings
            .push(ImportWarning::note(&map.source_pos, text));
        return Some(vec![unresolved_request]);
    }
    Some(split_by_map(&unresolved_request, &name, map).unwrap_or_else(|| vec![unresolved_request]))
}

/// Whether a variable comes from a redirect table that is left out because of its size.
pub(super) fn is_omitted_table(request: &SymbolicRequest<'_>, variable: &str) -> bool {
    let Some(map) = request.http.find_map_block(variable) else {
        return false;
    };
    default_value(map).is_empty()
        && max_table_entries(map).is_some_and(|limit| entry_lines(map).count() > limit)
}

/// Returns the entry limit for a map keyed by path or host, or `None` for other maps.
fn max_table_entries(map: &Directive) -> Option<usize> {
    match single_variable(map.arg(0))?.as_str() {
        "uri" | "document_uri" | "host" => Some(MAX_TABLE_ENTRIES),
        // Each entry needs a second route, for requests with a query.
        "request_uri" => Some(MAX_TABLE_ENTRIES / 2),
        _ => None,
    }
}

/// Returns a map's entry limit. The higher redirect table limit applies only when a directive such
/// as `if` or `return` reads the map.
fn max_entries(request: &SymbolicRequest<'_>, map: &Directive) -> usize {
    if request.script.is_empty() {
        return MAX_ENTRIES;
    }
    max_table_entries(map).unwrap_or(MAX_ENTRIES)
}

fn is_too_long(request: &SymbolicRequest<'_>, map: &Directive) -> bool {
    entry_lines(map).count() > max_entries(request, map)
}

fn entry_lines(map: &Directive) -> impl Iterator<Item = &Directive> {
    map.children()
        .iter()
        .filter(|line| !matches!(line.name.as_str(), "default" | "volatile"))
}

fn default_value(map: &Directive) -> &str {
    map.child("default").map_or("", |line| line.arg(0))
}

/// Clears map variables that depend on `$uri` before an internal redirect. nginx evaluates a map
/// once, on first use, and header directives use it only after the redirect.
pub(super) fn clear_uri_maps(request: &mut SymbolicRequest<'_>) {
    let mut used = Vec::new();
    add_early_variables(request.server.block, &mut used);
    if let Some(location) = request.location {
        add_early_variables(location, &mut used);
    }
    let http = request.http;
    let used = with_dependencies(http, used);
    request.variables.retain(|name, _| {
        let Some(map) = http.find_map_block(name) else {
            return true;
        };
        let is_cached = used.contains(name) && map.child("volatile").is_none();
        let sources = with_dependencies(http, vec![name.clone()]);
        is_cached || !(sources.contains("uri") || sources.contains("document_uri"))
    });
}

/// Adds the variables that nginx reads in a block before it looks for a file.
fn add_early_variables(block: &Directive, names: &mut Vec<String>) {
    const BEFORE_FILE_LOOKUP: [&str; 7] = [
        "if",
        "set",
        "rewrite",
        "try_files",
        "root",
        "alias",
        "auth_basic",
    ];
    for child in block.children() {
        if BEFORE_FILE_LOOKUP.contains(&child.name.as_str()) {
            names.extend(child.args.iter().flat_map(|arg| variables_in(arg)));
            add_early_variables(child, names);
        }
    }
}

/// Returns the given variables and their transitive map dependencies.
fn with_dependencies(http: &HttpContext<'_>, mut pending: Vec<String>) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    while let Some(name) = pending.pop() {
        let map = http.find_map_block(&name);
        if names.insert(name)
            && let Some(map) = map
        {
            pending.extend(variables_in(map.arg(0)));
            pending.extend(
                map.children()
                    .iter()
                    .flat_map(|entry| variables_in(entry.arg(0))),
            );
        }
    }
    names
}

/// Separates TLS ports from plaintext ports to resolve `$https`.
fn split_by_tls<'a>(
    request: &SymbolicRequest<'a>,
    texts: &[String],
) -> Option<Vec<SymbolicRequest<'a>>> {
    let mut names = texts.iter().flat_map(|text| variables_in(text));
    if request.has_tls().is_some() || !names.any(|name| name == "https") {
        return None;
    }
    let cases = conditions::split(request, "https", &Predicate::IsSet)?;
    let requests = cases.into_iter().map(|case| case.request);
    Some(
        requests
            .filter(|request| request.has_tls().is_some())
            .collect(),
    )
}

/// Follows a map's dependencies to a map with no unresolved inputs. Returns `None` if the chain is
/// too long.
fn deepest_dependency<'a>(
    request: &SymbolicRequest<'a>,
    mut current: (String, &'a Directive),
) -> Option<(String, &'a Directive)> {
    let mut probe_request = request.clone();
    for _ in 0..MAX_DEPTH {
        let (name, map) = &current;
        // Mark this map as resolved, so that a cyclic reference does not visit it again.
        probe_request.variables.insert(name.clone(), None);
        let values = map.children().iter().map(|entry| entry.arg(0));
        let mut dependencies = [map.arg(0)]
            .into_iter()
            .chain(values)
            .flat_map(variables_in);
        match dependencies.find_map(|name| unresolved_map(&probe_request, name)) {
            Some(next) => current = next,
            None => return Some(current),
        }
    }
    None
}

fn unresolved_map<'a>(
    request: &SymbolicRequest<'a>,
    name: String,
) -> Option<(String, &'a Directive)> {
    if request.variables.contains_key(&name) {
        return None;
    }
    let map = request.http.find_map_block(&name)?;
    Some((name, map))
}

/// Assigns `name` for each map entry. The variable stays unknown for requests whose entry cannot be
/// determined.
fn split_by_map<'a>(
    request: &SymbolicRequest<'a>,
    name: &str,
    map: &Directive,
) -> Option<Vec<SymbolicRequest<'a>>> {
    let default = default_value(map);
    let mut entries = entries(request, map, default)?;
    entries.push((Vec::new(), default));
    let conditions = entries.iter().flat_map(|(conditions, _)| conditions);
    let Some(resolved_request) = methods::restrict_to_known(request, conditions) else {
        return split_by_entries(request, name, map, &entries);
    };
    let mut requests = split_by_entries(&resolved_request, name, map, &entries)?;
    requests.push(request.clone());
    Some(requests)
}

/// Tests the entries in order. Matching requests get the entry's value, and the rest continue to
/// the next entry.
fn split_by_entries<'a>(
    request: &SymbolicRequest<'a>,
    name: &str,
    map: &Directive,
    entries: &[MapEntry<'_>],
) -> Option<Vec<SymbolicRequest<'a>>> {
    let has_joined_source = variables_in(map.arg(0)).len() > 1;
    let max_cases = 2 * max_entries(request, map) + 1;
    let mut requests = Vec::new();
    // Each case is paired with the entries that remain to be tested.
    let mut pending = vec![(
        Case {
            request: request.clone(),
            is_match: false,
        },
        entries,
    )];
    while let Some((earlier, remaining)) = pending.pop() {
        if earlier.is_match {
            requests.push(earlier.request);
            continue;
        }
        // The last entry is the default, which has no conditions.
        let next = remaining
            .iter()
            .position(|(conditions, _)| !cannot_match_path(conditions, &earlier.request))?;
        let (conditions, value) = &remaining[next];
        for mut case in split_by_all(&earlier.request, conditions)?
            .into_iter()
            .rev()
        {
            if case
                .request
                .selection
                .inexact_condition(&request.selection)
                .is_some()
            {
                return None;
            }
            if case.is_match && has_joined_source && !conditions.is_empty() {
                // Splitting the regex renumbered its capture groups.
                case.request.captures.clear();
            }
            if case.is_match {
                let value = case.request.expand(map, value).ok();
                case.request.variables.insert(name.to_owned(), value);
            }
            pending.push((case, &remaining[next + 1..]));
        }
        if requests.len() + pending.len() > max_cases {
            return None;
        }
    }
    Some(requests)
}

/// A cheap test that rules out most entries of a `$request_uri` table for requests whose path is
/// already narrowed.
fn cannot_match_path(conditions: &[Condition], request: &SymbolicRequest<'_>) -> bool {
    let [
        Condition {
            variable,
            predicate: Predicate::Matches(key),
            is_negated: false,
        },
    ] = conditions
    else {
        return false;
    };
    let Paths::Regex(paths) = &request.selection.paths else {
        return false;
    };
    let mut pairs = key
        .lowercase_prefix()
        .bytes()
        .zip(paths.lowercase_prefix().bytes());
    let difference = pairs.find(|(in_key, in_path)| in_key != in_path);
    // A percent escape, repeated slash or dot segment may normalize to the same path.
    variable == "request_uri" && difference.is_some_and(|(in_key, _)| !b"%/.".contains(&in_key))
}

/// Splits requests by the conjunction of `conditions`.
fn split_by_all<'a>(
    request: &SymbolicRequest<'a>,
    conditions: &[Condition],
) -> Option<Vec<Case<'a>>> {
    let Some((first, others)) = conditions.split_first() else {
        return Some(vec![Case {
            request: request.clone(),
            is_match: true,
        }]);
    };
    let mut cases = Vec::new();
    for mut case in conditions::split(request, &first.variable, &first.predicate)? {
        if case.is_match == first.is_negated {
            case.is_match = false;
            cases.push(case);
        } else {
            cases.extend(split_by_all(&case.request, others)?);
        }
    }
    Some(cases)
}

/// Returns the entries of a map in the order of their precedence.
fn entries<'a>(
    request: &SymbolicRequest<'_>,
    map: &'a Directive,
    default: &'a str,
) -> Option<Vec<MapEntry<'a>>> {
    let mut entries = Vec::from_iter(entry_lines(map));
    let is_key_value = |entry: &&Directive| entry.args.len() == 1 && entry.name != "include";
    if !entries.iter().all(is_key_value) {
        return None;
    }
    let source = match map.args.as_slice() {
        [_] => Some("remote_addr".to_owned()),
        _ => single_variable(map.arg(0)),
    };
    if map.name == "geo" {
        return geo_entries(entries, &source?);
    }
    entries.sort_by_key(|entry| entry.name.starts_with('~'));
    if let Some(source) = source {
        return entries_for_variable(entries, &source, default);
    }
    let source = CompositeSource::new(request, map.arg(0))?;
    entries
        .into_iter()
        .map(|entry| Some((source.conditions(&entry.name)?, entry.arg(0))))
        .collect()
}

fn geo_entries<'a>(mut lines: Vec<&'a Directive>, source: &str) -> Option<Vec<MapEntry<'a>>> {
    let length = |line: &Directive| Some(networks::parse(&line.name)?.prefix_len());
    lines.sort_by_key(|line| Reverse(length(line)));
    let entry = |line: &'a Directive| {
        let predicate = Predicate::IsIn(networks::parse(&line.name)?);
        Some((vec![Condition::new(source, predicate)], line.arg(0)))
    };
    lines.into_iter().map(entry).collect()
}

fn entries_for_variable<'a>(
    lines: Vec<&'a Directive>,
    source: &str,
    default: &'a str,
) -> Option<Vec<MapEntry<'a>>> {
    let mut entries = Vec::new();
    let mut empty_value_is_handled = NEVER_EMPTY.contains(&source);
    // Methods with the same value share their routes.
    let can_merge = |left: &&Directive, right: &&Directive| {
        source == "request_method" && is_method(left) && is_method(right) && left.args == right.args
    };
    for group in lines.chunk_by(can_merge) {
        let line = *group.first()?;
        let predicate = map_keys::key_predicate(&joined_key(group), source)?;
        // nginx does not test regex keys against an empty value.
        if !empty_value_is_handled && predicate.accepts("") {
            empty_value_is_handled = true;
            if line.name.starts_with('~') {
                let is_empty = Condition::new(source, Predicate::Equals(String::new()));
                entries.push((vec![is_empty], default));
            }
        }
        entries.push((vec![Condition::new(source, predicate)], line.arg(0)));
    }
    Some(entries)
}

fn is_method(line: &Directive) -> bool {
    line.name.chars().all(|ch| ch.is_ascii_alphabetic()) && !line.name.is_empty()
}

/// Returns a key that matches any of `lines`. If there are several, their keys must be plain words.
fn joined_key(lines: &[&Directive]) -> String {
    let keys = Vec::from_iter(lines.iter().map(|line| line.name.as_str()));
    match keys.as_slice() {
        [key] => (*key).to_owned(),
        _ => format!("~*^(?:{})$", keys.join("|")),
    }
}
