//! Converts a Kong route path into DGate patterns, with rewrites that produce the same upstream
//! path as Kong.
//!
//! Kong matches string prefixes, whereas DGate strips whole segments. One Kong path can therefore
//! need several variants with different rewrites. For example, stripping `/a` needs one variant for
//! `/a/b` and another for `/ab`.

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

/// How a route derives the upstream path from the request path.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum PathAction {
    Keep,
    /// Removes this many leading segments. The count must be the same for all paths of a route.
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

/// Which paths a variant can match, relative to its literal prefix.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum MatchExtent {
    Exact,
    /// The prefix itself and its subpaths.
    Segments,
    /// Paths that extend the last segment, such as `/orders-old` for `/orders`.
    LongerSegment,
    Any,
}

/// DGate path patterns that share one rewrite.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct PathVariant {
    pub(super) patterns: Vec<String>,
    /// The literal text that every matching path starts with.
    pub(super) literal_prefix: String,
    pub(super) extent: MatchExtent,
    pub(super) action: PathAction,
}

impl PathVariant {
    pub(super) fn is_regex(&self) -> bool {
        self.patterns.iter().any(|pattern| pattern.starts_with('~'))
    }

    /// Creates a variant that matches the same paths as `path`.
    pub(super) fn new(path: &PathRule, action: PathAction) -> Self {
        match path {
            PathRule::Regex(regex) => Self::from_regex(regex, action),
            PathRule::Exact(text) => Self {
                patterns: vec![text.clone()],
                literal_prefix: text.clone(),
                extent: MatchExtent::Exact,
                action,
            },
            PathRule::Prefix(text) => Self {
                patterns: prefix_patterns(text),
                literal_prefix: text.clone(),
                extent: MatchExtent::Any,
                action,
            },
        }
    }

    fn from_regex(regex: &str, action: PathAction) -> Self {
        Self {
            patterns: vec![format!("~^{regex}")],
            literal_prefix: regex::split_literal(regex).0,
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

/// Returns the variants for a path. If several match a request, the first must take precedence.
pub(super) fn path_variants(path: &PathRule, handling: &PathHandling) -> Vec<PathVariant> {
    let base = handling.base;
    if let Some(replacement) = handling.replacement {
        return vec![PathVariant::new(
            path,
            PathAction::Replace(replacement.to_owned()),
        )];
    }
    if handling.is_v1 && !base.ends_with('/') {
        return vec![v1_variant(path, handling)];
    }
    if *path == PathRule::any() {
        let mut path_variants = vec![PathVariant::new(path, PathAction::Keep)];
        // For `/` alone, Kong adds no slash to the base.
        if !base.ends_with('/') {
            path_variants.insert(
                0,
                PathVariant::new(
                    &PathRule::Exact("/".into()),
                    PathAction::Replace(base.to_owned()),
                ),
            );
        }
        return path_variants;
    }
    match path {
        _ if !handling.strips_path => vec![PathVariant::new(path, PathAction::Keep)],
        PathRule::Regex(regex) => strip_regex_variants(regex, base.trim_end_matches('/')),
        PathRule::Prefix(text) if !text.ends_with('/') => strip_prefix_variants(text),
        PathRule::Prefix(text) | PathRule::Exact(text) => vec![PathVariant::new(path, strip(text))],
    }
}

fn strip(text: &str) -> PathAction {
    let segments = text.trim_end_matches('/').matches('/').count();
    PathAction::Strip { segments }
}

fn strip_prefix_variants(text: &str) -> Vec<PathVariant> {
    let subpaths = PathVariant {
        patterns: vec![format!("{text}/**")],
        literal_prefix: text.to_owned(),
        extent: MatchExtent::Segments,
        action: strip(text),
    };
    let regex = format!("{}(?<{REST}>[^/].*)", regex::escape(text));
    let partial_segment = PathVariant {
        extent: MatchExtent::LongerSegment,
        ..PathVariant::from_regex(&regex, PathAction::Append(format!("/{{{REST}}}")))
    };
    vec![subpaths, partial_segment]
}

fn strip_regex_variants(regex: &str, base: &str) -> Vec<PathVariant> {
    if regex::ends_with_anchor(regex) {
        let slash = if base.is_empty() || regex.ends_with("/$") {
            "/"
        } else {
            ""
        };
        return vec![PathVariant::from_regex(
            regex,
            PathAction::Replace(format!("{base}{slash}")),
        )];
    }
    let rest = unused_group_name(regex);
    let appended = PathAction::Append(format!("/{{{rest}}}"));
    let general = PathVariant::from_regex(&format!("{regex}/?(?<{rest}>.*)"), appended);
    if base.is_empty() || regex.ends_with('/') {
        return vec![general];
    }
    // If nothing follows the match, the base gets no slash.
    let segment_aligned = PathVariant::from_regex(
        &format!("{regex}(?<{rest}>/.*)?$"),
        PathAction::Replace(format!("{base}{{{rest}}}")),
    );
    vec![segment_aligned, general]
}

/// Implements `path_handling: v1`, which joins the service path and the request path without a
/// slash.
fn v1_variant(path: &PathRule, handling: &PathHandling) -> PathVariant {
    let regex = path.to_regex();
    let rest = unused_group_name(&regex);
    let action = PathAction::Replace(format!("{}{{{rest}}}", handling.base));
    let mut variant = match regex.strip_prefix('/') {
        Some(after) if !handling.strips_path && !after.starts_with(['*', '?', '+', '{']) => {
            PathVariant::from_regex(&format!("/(?<{rest}>{after}.*)"), action)
        }
        _ if !handling.strips_path => return PathVariant::new(path, PathAction::Keep),
        _ => PathVariant::from_regex(&format!("{regex}(?<{rest}>.*)"), action),
    };
    variant.literal_prefix = regex::split_literal(&regex).0;
    variant
}

fn unused_group_name(regex: &str) -> String {
    let mut name = REST.to_owned();
    while regex.contains(&format!("<{name}>")) {
        name.push('_');
    }
    name
}
