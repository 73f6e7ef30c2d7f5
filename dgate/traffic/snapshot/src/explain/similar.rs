//! Generates "did you mean" paths for request explanations. The caller confirms each suggestion
//! with the router.

use std::collections::BTreeSet;

/// Maximum number of suggestions, because each requires a router lookup.
const MAX_SUGGESTIONS: usize = 5;
/// Maximum depth of the parent paths that are considered.
const MAX_PARENTS: usize = 8;
/// Longer segments are assumed to be IDs or hashes rather than misspelled words.
const LONGEST_WORD: usize = 40;

/// A path that is similar to the request path.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Suggestion {
    /// The edit distance, or 0 if only the letter case differs.
    pub(super) distance: usize,
    pub(super) path: String,
}

/// Adds a trailing slash, or removes an existing one.
pub(super) fn toggle_trailing_slash(path: &str) -> String {
    path.strip_suffix('/')
        .map_or_else(|| format!("{path}/"), str::to_owned)
}

/// Returns the parent paths with and without a trailing slash: `/`, `/api` and `/api/` for
/// `/api/users`.
pub(super) fn parents(path: &str) -> impl Iterator<Item = &str> {
    let slashes = path.match_indices('/').take(MAX_PARENTS);
    let parents = slashes.flat_map(move |(at, _)| [&path[..at], &path[..=at]]);
    parents.filter(move |parent| !parent.is_empty() && *parent != path)
}

/// Returns the closest corrections of `path` that may match one of `patterns`.
pub(super) fn suggestions<'a>(
    path: &str,
    patterns: impl Iterator<Item = &'a str>,
) -> BTreeSet<Suggestion> {
    let segments: Vec<&str> = path.split('/').collect();
    let mut best = BTreeSet::new();
    for suggestion in patterns.filter_map(|pattern| correct_path(&segments, pattern)) {
        best.insert(suggestion);
        if best.len() > MAX_SUGGESTIONS {
            best.pop_last();
        }
    }
    best
}

/// Corrects a path to match a pattern's literal segments. Any segment may differ in case, and one
/// may contain a typo.
fn correct_path(segments: &[&str], pattern: &str) -> Option<Suggestion> {
    let mut changes = Vec::new();
    let mut distance = 0;
    let mut pattern_segments = pattern.split('/');
    for (at, (actual, expected)) in segments.iter().zip(pattern_segments.by_ref()).enumerate() {
        if expected == *actual || expected.contains(['{', '}', '*']) {
            continue;
        }
        if !expected.eq_ignore_ascii_case(actual) {
            let has_misspelt_segment = distance > 0;
            if has_misspelt_segment {
                return None;
            }
            distance = typo_distance(actual, expected)?;
        }
        changes.push((at, expected));
    }
    let rest = pattern_segments.next();
    let has_catch_all = pattern.ends_with("**") || pattern.contains("{*");
    let has_matching_length = match rest {
        Some(rest) => rest == "**",
        None => has_catch_all || pattern.split('/').count() == segments.len(),
    };
    if changes.is_empty() || !has_matching_length {
        return None;
    }
    let mut segments = segments.to_vec();
    for (at, expected) in changes {
        segments[at] = expected;
    }
    let path = segments.join("/");
    Some(Suggestion { distance, path })
}

/// Returns the edit distance, or `None` if it is too large for a typo.
fn typo_distance(actual: &str, expected: &str) -> Option<usize> {
    // Allow one edit in a short word and two in a long word. Any two single characters are one edit
    // apart, so they never count as a typo.
    let max_distance = match expected.len().min(actual.len()) {
        0..=1 => return None,
        2..=7 => 1,
        _ => 2,
    };
    if actual.len() > LONGEST_WORD || actual.len().abs_diff(expected.len()) > max_distance {
        return None;
    }
    Some(strsim::osa_distance(actual, expected)).filter(|distance| *distance <= max_distance)
}
