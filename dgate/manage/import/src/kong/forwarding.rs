//! Converts a Kong route path into DGate patterns, with rewrites that produce the same upstream
//! path as Kong.

use super::rules::PathRule;
use crate::regex;
use serde_json::Value;

/// The name of the parameter that captures the rest of the path.
const REST: &str = "rest";

/// How Kong builds the path for the upstream.
pub(super) struct PathHandling<'a> {
    pub(super) strips_path: bool,
    /// The path of the service.
    pub(super) base: &'a str,
    /// Whether `path_handling: v1` applies, which inserts no slash after `base`.
    pub(super) is_v1: bool,
    /// A replacement for the entire path, from `request-transformer`.
    pub(super) replacement: Option<&'a str>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Action {
    Keep,
    /// All paths of a route must strip the same number of segments.
    Strip {
        segments: usize,
    },
    /// Appends this path to the service's path.
    Append(String),
    /// Replaces the entire path.
    Replace(String),
    /// Rejects the request with this plugin.
    Reject(Value),
}

/// Which paths a branch can match, relative to its literal prefix.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum MatchExtent {
    Exact,
    /// The prefix itself and its subpaths.
    Segments,
    /// Paths that extend the last segment, such as `/orders-old` for `/orders`.
    LongerSegment,
    Any,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Branch {
    pub(super) patterns: Vec<String>,
    pub(super) start: String,
    pub(super) extent: MatchExtent,
    pub(super) action: Action,
}

impl Branch {
    pub(super) fn is_regex(&self) -> bool {
        self.patterns.iter().any(|pattern| pattern.starts_with('~'))
    }

    /// Creates a branch that matches the same paths as `path`.
    pub(super) fn new(path: &PathRule, action: Action) -> Self {
        match path {
            PathRule::Regex(regex) => Self::from_regex(regex, action),
            PathRule::Exact(text) => Self {
                patterns: vec![text.clone()],
                start: text.clone(),
                extent: MatchExtent::Exact,
                action,
            },
            PathRule::Prefix(text) => Self {
                patterns: prefix_patterns(text),
                start: text.clone(),
                extent: MatchExtent::Any,
                action,
            },
        }
    }

    fn from_regex(regex: &str, action: Action) -> Self {
        Self {
            patterns: vec![format!("~^{regex}")],
            start: regex::split_literal(regex).0,
            extent: MatchExtent::Any,
            action,
        }
    }
}

/// Returns the patterns for a string prefix. `/a/**` alone would wrongly match `/a` for the prefix
/// `/a/`, and miss `/ab` for the prefix `/a`.
fn prefix_patterns(text: &str) -> Vec<String> {
    if text == "/" {
        return vec!["/**".into()];
    }
    if text.ends_with('/') {
        return vec![text.to_owned(), format!("{text}{{*{REST}}}")];
    }
    vec![format!("{text}/**"), format!("{text}{{{REST}}}/**")]
}

/// Returns the branches for a path. If several match a request, the first must take precedence.
pub(super) fn branches(path: &PathRule, handling: &PathHandling) -> Vec<Branch> {
    let base = handling.base;
    if let Some(replacement) = handling.replacement {
        return vec![Branch::new(path, Action::Replace(replacement.to_owned()))];
    }
    if handling.is_v1 && !base.ends_with('/') {
        return vec![v1_branch(path, handling)];
    }
    if *path == PathRule::any() {
        let mut branches = vec![Branch::new(path, Action::Keep)];
        // For `/` alone, Kong adds no slash to the base.
        if !base.ends_with('/') {
            branches.insert(
                0,
                Branch::new(
                    &PathRule::Exact("/".into()),
                    Action::Replace(base.to_owned()),
                ),
            );
        }
        return branches;
    }
    match path {
        _ if !handling.strips_path => vec![Branch::new(path, Action::Keep)],
        PathRule::Regex(regex) => stripped_regex(regex, base.trim_end_matches('/')),
        PathRule::Prefix(text) if !text.ends_with('/') => stripped_prefix(text),
        PathRule::Prefix(text) | PathRule::Exact(text) => vec![Branch::new(path, strip(text))],
    }
}

fn strip(text: &str) -> Action {
    let segments = text.trim_end_matches('/').matches('/').count();
    Action::Strip { segments }
}

fn stripped_prefix(text: &str) -> Vec<Branch> {
    let subpaths = Branch {
        patterns: vec![format!("{text}/**")],
        start: text.to_owned(),
        extent: MatchExtent::Segments,
        action: strip(text),
    };
    let regex = format!("{}(?<{REST}>[^/].*)", regex::escape(text));
    let partial_segment = Branch {
        extent: MatchExtent::LongerSegment,
        ..Branch::from_regex(&regex, Action::Append(format!("/{{{REST}}}")))
    };
    vec![subpaths, partial_segment]
}

fn stripped_regex(regex: &str, base: &str) -> Vec<Branch> {
    if regex::ends_with_anchor(regex) {
        let slash = if base.is_empty() || regex.ends_with("/$") {
            "/"
        } else {
            ""
        };
        return vec![Branch::from_regex(
            regex,
            Action::Replace(format!("{base}{slash}")),
        )];
    }
    let rest = unused_name(regex);
    let appended = Action::Append(format!("/{{{rest}}}"));
    let general = Branch::from_regex(&format!("{regex}/?(?<{rest}>.*)"), appended);
    if base.is_empty() || regex.ends_with('/') {
        return vec![general];
    }
    // If nothing follows the match, the base gets no slash.
    let segment_aligned = Branch::from_regex(
        &format!("{regex}(?<{rest}>/.*)?$"),
        Action::Replace(format!("{base}{{{rest}}}")),
    );
    vec![segment_aligned, general]
}

fn v1_branch(path: &PathRule, handling: &PathHandling) -> Branch {
    let regex = path.to_regex();
    let rest = unused_name(&regex);
    let action = Action::Replace(format!("{}{{{rest}}}", handling.base));
    let mut branch = match regex.strip_prefix('/') {
        Some(after) if !handling.strips_path && !after.starts_with(['*', '?', '+', '{']) => {
            Branch::from_regex(&format!("/(?<{rest}>{after}.*)"), action)
        }
        _ if !handling.strips_path => return Branch::new(path, Action::Keep),
        _ => Branch::from_regex(&format!("{regex}(?<{rest}>.*)"), action),
    };
    branch.start = regex::split_literal(&regex).0;
    branch
}

fn unused_name(regex: &str) -> String {
    let mut name = REST.to_owned();
    while regex.contains(&format!("<{name}>")) {
        name.push('_');
    }
    name
}
