//! Tests whether a request path belongs to a list of route patterns. Conditions on plugin entries
//! and modules use this to make exceptions, so the result covers every way in which an upstream
//! may [interpret](super::interpretation) the path.
//!
//! | request path | result for `/public/**` |
//! | --- | --- |
//! | `/public/a`, `/public/a%2Fb`, `/%70ublic` | [`PathMatch::Yes`] |
//! | `/private`, `/private/a;b` | [`PathMatch::No`] |
//! | `/public/../a`, `/public/..%2Fa`, `/public;a`, `/Public` | [`PathMatch::Ambiguous`] |

use smallvec::SmallVec;
use std::collections::HashMap;

use super::interpretation::{self, alternatives, interpret};
use super::path::{self, fold_case};
use super::path_regex::{PathRegex, RegexInput};
use super::route::{Pattern, Rest, Segment};

/// A server that decodes a path before it parses the URL again ends the path at these escapes.
const TERMINATORS: [&str; 3] = ["%00", "%23", "%3F"];

/// Whether a path belongs to a [`PathSet`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathMatch {
    /// Every interpretation of the path matches.
    Yes,
    /// No interpretation matches, even if letter case and a trailing slash are ignored.
    No,
    /// The result depends on the upstream.
    Ambiguous,
}

/// Path patterns, indexed by their leading literal segments. A lookup tests only the patterns whose
/// literal prefix begins the path.
#[derive(Debug, Clone, Default)]
pub struct PathSet {
    /// The patterns whose literal prefix ends here.
    patterns: Vec<Pattern>,
    /// The keys are results of [`fold_case`].
    children: HashMap<String, Self>,
}

#[derive(Clone, Copy)]
enum Case {
    Exact,
    Ignored,
}

impl PathSet {
    pub fn new(patterns: impl IntoIterator<Item = Pattern>) -> Self {
        let mut root = Self::default();
        for pattern in patterns {
            let mut node = &mut root;
            for literal in pattern.literal_prefix().split('/') {
                if !literal.is_empty() {
                    let key = fold_case(literal).into_owned();
                    node = node.children.entry(key).or_default();
                }
            }
            node.patterns.push(pattern);
        }
        root
    }

    /// Looks up a path as the client has sent it, without the query.
    pub fn matches(&self, raw_path: &str) -> PathMatch {
        if path::is_plain(raw_path) {
            return self.match_interpretation(raw_path);
        }
        let normal = path::normalize(raw_path);
        if !normal.starts_with('/') {
            return PathMatch::No;
        }
        let result = self.match_interpretation(&normal);
        let agrees = |path: &str| self.match_interpretation(path) == result;
        let agrees_in_all_forms = |path: &str| {
            alternatives(path).all(|flags| {
                let interpreted = interpret(path, flags);
                !interpreted.is_unresolvable && agrees(&interpreted.path)
            })
        };

        let mut is_certain = !interpretation::is_ambiguous(raw_path)
            && !interpretation::traverses_above_root(raw_path)
            && agrees_in_all_forms(raw_path);
        if is_certain && path::has_dot_segments(raw_path) {
            let literal = interpretation::normalize_keeping_dots(raw_path);
            is_certain = agrees(&literal) && agrees_in_all_forms(&normal);
        }
        let mut ends = TERMINATORS.iter().filter_map(|end| normal.find(*end));
        if is_certain && ends.all(|end| agrees(&path::normalize(&normal[..end]))) {
            result
        } else {
            PathMatch::Ambiguous
        }
    }

    /// Looks up a normalized path.
    fn match_interpretation(&self, path: &str) -> PathMatch {
        let mut result = PathMatch::No;
        let mut segments = path.split('/').filter(|segment| !segment.is_empty());
        let mut next = Some(self);
        while let Some(node) = next {
            for pattern in &node.patterns {
                if is_match(pattern, path, Case::Exact) {
                    return PathMatch::Yes;
                }
                if result == PathMatch::No && is_near_match(pattern, path) {
                    result = PathMatch::Ambiguous;
                }
            }
            next = segments
                .next()
                .and_then(|segment| node.children.get(&*fold_case(segment)));
        }
        result
    }
}

/// Whether a server that ignores letter case and a trailing slash matches the path.
fn is_near_match(pattern: &Pattern, path: &str) -> bool {
    if is_match(pattern, path, Case::Ignored) {
        return true;
    }
    let slashless = path.trim_end_matches('/');
    if slashless.len() < path.len() {
        return is_match(pattern, slashless, Case::Ignored);
    }
    let ends_with_slash =
        matches!(pattern.segments.last(), Some(Segment::Static(last)) if last.is_empty());
    ends_with_slash && is_match(pattern, &format!("{path}/"), Case::Ignored)
}

/// Matches a normalized path as the router does.
fn is_match(pattern: &Pattern, path: &str, case: Case) -> bool {
    let mut remaining = path.strip_prefix('/');
    for expected in &pattern.segments {
        let Some(rest) = remaining.map(|rest| rest.trim_start_matches('/')) else {
            return false;
        };
        let segment = rest.split('/').next().unwrap_or_default();
        if !is_segment_match(expected, segment, case) {
            return false;
        }
        remaining = rest.get(segment.len() + 1..);
    }
    let tail = remaining.unwrap_or_default().trim_start_matches('/');
    match (pattern.rest, &pattern.regex) {
        (Some(Rest::Any), _) => true,
        (Some(Rest::Named), None) => !tail.is_empty(),
        (Some(Rest::Named), Some(regex)) => !tail.is_empty() && is_regex_match(regex, tail, case),
        (None, Some(regex)) => !path.is_empty() && is_regex_match(regex, path, case),
        (None, None) => remaining.is_none(),
    }
}

fn is_segment_match(expected: &Segment, segment: &str, case: Case) -> bool {
    match (expected, case) {
        (Segment::Static(literal), Case::Exact) => literal == segment,
        (Segment::Static(literal), Case::Ignored) => fold_case(literal) == fold_case(segment),
        _ if segment.is_empty() => false,
        (Segment::Mixed(mixed), Case::Exact) => mixed.capture(segment, &mut SmallVec::new()),
        (Segment::Mixed(mixed), Case::Ignored) => mixed.is_match_ignoring_case(segment),
        (Segment::Parameter | Segment::Star, _) => true,
    }
}

fn is_regex_match(regex: &PathRegex, text: &str, case: Case) -> bool {
    match case {
        Case::Exact => regex.is_match(&RegexInput::new(text)),
        Case::Ignored => regex.is_match_ignoring_case(&RegexInput::lowercase(text)),
    }
}

#[cfg(test)]
mod tests {
    use super::PathMatch::{Ambiguous, No, Yes};
    use super::*;

    #[test]
    fn a_path_matches_only_if_all_interpretations_do() {
        let patterns = [
            "/public/**",
            "/users/{id:[0-9]+}/avatar",
            "/{name}.xml",
            "/docs/",
            "/München",
            "/files/{*path}",
            r"~\.atom$",
        ];
        let set = PathSet::new(patterns.map(|text| Pattern::parse(text).unwrap()));
        for (path, expected) in [
            ("/public", Yes),
            ("//public//a/", Yes),
            ("/%70ublic/a%2Fb;c%3Fd", Yes),
            ("/public/a/../b", Yes),
            ("/users/7/avatar", Yes),
            ("/sitemap.xml", Yes),
            ("/docs/", Yes),
            ("/M%c3%bcnchen", Yes),
            ("/files/a/b", Yes),
            ("/a/b.atom", Yes),
            ("/", No),
            ("*", No),
            ("/publics", No),
            ("/private/a%2Fb;c", No),
            ("/users/ann/avatar", No),
            ("/a/sitemap.xml", No),
            ("/files/", No),
            ("/public/../private", Ambiguous),
            ("/private/../public", Ambiguous),
            ("/public/..%2Fprivate", Ambiguous),
            ("/public/%252e%252e/private", Ambiguous),
            ("/public/..;/private", Ambiguous),
            ("/public/..\\private", Ambiguous),
            ("/public/a%2F../../private", Ambiguous),
            ("/public;a/b", Ambiguous),
            ("/private;.xml", Ambiguous),
            ("/private%3f.xml", Ambiguous),
            ("/private%00.xml", Ambiguous),
            ("/Public/a", Ambiguous),
            ("/m%C3%9Cnchen", Ambiguous),
            ("/a/b.ATOM", Ambiguous),
            ("/docs", Ambiguous),
            ("/users/7/avatar/", Ambiguous),
        ] {
            assert_eq!(set.matches(path), expected, "{path}");
        }
    }
}
