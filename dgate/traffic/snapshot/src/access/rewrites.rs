//! Models `strip_path` and `upstream_path` for the access audit. Maps a route pattern to the paths
//! that the upstream receives, and an upstream path back to a request path.

use super::paths::{SAMPLE_VALUES, covers, fill};
use crate::route_index::WHOLE_PATH;
use dgate_model::resource::Route;
use dgate_pattern::route::{Pattern, Rest, Segment};
use smallvec::SmallVec;
use std::collections::HashMap;

/// How a route rewrites the requests that match one of its path patterns.
pub(super) struct Rewrite<'a> {
    pub(super) route_pattern: &'a Pattern,
    /// The path in the endpoint's URL.
    pub(super) base_path: &'a str,
    /// The paths that the destination receives, including the base path.
    pub(super) forwarded: Pattern,
    /// The prefix replacement, or `None` if the upstream path is built from parameters.
    prefixes: Option<Prefixes<'a>>,
}

struct Prefixes<'a> {
    removed: &'a str,
    added: &'a str,
}

impl<'a> Rewrite<'a> {
    /// Returns `None` if the upstream path depends on more than the pattern's parameters.
    pub(super) fn new(
        route: &'a Route,
        route_pattern: &'a Pattern,
        base_path: &'a str,
    ) -> Option<Self> {
        let prefixes = match &route.upstream_path {
            None if route.strip_path => Some(Prefixes {
                removed: route_pattern.literal_prefix().trim_end_matches('/'),
                added: "",
            }),
            None => Some(Prefixes {
                removed: "",
                added: "",
            }),
            Some(template) => {
                let added = template.strip_suffix(WHOLE_PATH);
                let added = added.filter(|added| !added.contains('{'));
                added.map(|added| Prefixes { removed: "", added })
            }
        };
        let mut forwarded = match &prefixes {
            Some(prefixes) => prefixes.apply(route_pattern)?,
            None => from_template(route.upstream_path.as_deref()?, route_pattern)?,
        };
        if !base_path.is_empty() {
            // If `strip_path` removes the whole path, the endpoint receives only its base path.
            let is_fully_stripped = route.strip_path && forwarded.as_str() == "/";
            let rest = if is_fully_stripped {
                ""
            } else {
                forwarded.as_str()
            };
            forwarded = Pattern::parse(&format!("{base_path}{rest}")).ok()?;
        }
        Some(Self {
            route_pattern,
            base_path,
            forwarded,
            prefixes,
        })
    }

    /// Returns the upstream path for a request path, if the pattern matches it and the rewrite only
    /// replaces a prefix.
    pub(super) fn forward(&self, request: &str) -> Option<String> {
        let Prefixes { removed, added } = self.prefixes.as_ref()?;
        let rest = request.strip_prefix(*removed)?;
        let is_match = covers(self.route_pattern, &Pattern::parse(request).ok()?);
        is_match.then(|| format!("{}{added}{rest}", self.base_path))
    }

    /// Reverses the rewrite: returns a request path that is forwarded as `forwarded`, which must
    /// match [`Self::forwarded`].
    pub(super) fn request_for(&self, forwarded: &str) -> Option<String> {
        if let Some(Prefixes { removed, added }) = self.prefixes {
            let rest = forwarded
                .strip_prefix(self.base_path)?
                .strip_prefix(added)?;
            let is_fully_stripped =
                rest == "/" && self.route_pattern.rest.is_none() && !removed.is_empty();
            if is_fully_stripped && !self.route_pattern.as_str().ends_with('/') {
                return Some(removed.to_owned());
            }
            return Some(format!("{removed}{rest}"));
        }
        let values = extract_parameters(&self.forwarded, forwarded)?;
        let mut names = self.route_pattern.parameters();
        let mut next_value = || {
            let value = names.next().and_then(|name| values.get(name));
            value.map_or(SAMPLE_VALUES[0], |value| *value)
        };
        let mut path = String::new();
        for segment in &self.route_pattern.segments {
            path.push('/');
            match segment {
                Segment::Parameter => path += next_value(),
                Segment::Mixed(_) => return None,
                _ => path += &fill(segment, SAMPLE_VALUES[0]),
            }
        }
        match self.route_pattern.rest {
            Some(Rest::Named) => path += &format!("/{}", next_value()),
            _ if path.is_empty() => path.push('/'),
            _ => {}
        }
        Some(path)
    }
}

impl Prefixes<'_> {
    fn apply(&self, route_pattern: &Pattern) -> Option<Pattern> {
        // Count segments, because the pattern's source may spell the prefix differently.
        let removed_count = self.removed.matches('/').count();
        let mut rest = route_pattern.as_str();
        for _ in 0..removed_count {
            rest = rest.trim_start_matches('/');
            rest = rest.find('/').map_or("", |end| &rest[end..]);
        }
        let text = format!("{}{rest}", self.added);
        Pattern::parse(if text.is_empty() { "/" } else { &text }).ok()
    }
}

/// Parses `upstream_path` as a pattern. `/v2/{params.rest}` becomes `/v2/{*rest}` if `rest` is the
/// route's catch-all parameter.
fn from_template(template: &str, route_pattern: &Pattern) -> Option<Pattern> {
    let mut text = template.replace("{params.", "{");
    if route_pattern.rest == Some(Rest::Named)
        && let Some(rest) = route_pattern.parameters().last()
    {
        text = text.replace(&format!("{{{rest}}}"), &format!("{{*{rest}}}"));
    }
    let forwarded = Pattern::parse(&text).ok()?;
    let is_known = |name| route_pattern.parameters().any(|known| known == name);
    let has_only_known = forwarded.parameters().all(is_known);
    has_only_known.then_some(forwarded)
}

/// Extracts the pattern's parameter values from `path`. Returns `None` if the path does not match.
fn extract_parameters<'a>(
    pattern: &'a Pattern,
    path: &'a str,
) -> Option<HashMap<&'a str, &'a str>> {
    let mut values = HashMap::new();
    let mut names = pattern.parameters();
    let mut parts = path
        .strip_prefix('/')?
        .splitn(pattern.segments.len() + 1, '/');
    for segment in &pattern.segments {
        let part = parts.next()?;
        match segment {
            Segment::Parameter => drop(values.insert(names.next()?, part)),
            Segment::Mixed(mixed) => {
                let mut captured = SmallVec::new();
                if !mixed.capture(part, &mut captured) {
                    return None;
                }
                for value in captured {
                    values.insert(names.next()?, value);
                }
            }
            Segment::Static(_) | Segment::Star => {}
        }
    }
    if pattern.rest == Some(Rest::Named) {
        values.insert(names.next()?, parts.next().filter(|rest| !rest.is_empty())?);
    }
    Some(values)
}
