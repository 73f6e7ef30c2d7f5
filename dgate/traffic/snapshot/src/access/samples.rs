//! Generates sample paths for the access audit that match one pattern or two patterns at the same
//! time. Supports regular expressions.

use super::paths::{SAMPLE_VALUES, common_examples, fill};
use super::regex_samples::{anchored_literal, samples};
use crate::domain::DomainPattern;
use dgate_pattern::path::normalize;
use dgate_pattern::path_regex::{RegexInput, has_regex};
use dgate_pattern::route::{Pattern, Segment};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use std::sync::OnceLock;

/// Maximum number of samples for a pattern with regular expressions in its parameters.
const MAX_SAMPLES: usize = 32;

/// The characters that a regular expression sees decoded, and that a URL must encode.
const ENCODED: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'#')
    .add(b'<')
    .add(b'>')
    .add(b'?')
    .add(b'`');

/// The parsed patterns of a route with regular expressions, cached in the route because compiling
/// them is slow.
#[derive(Default)]
pub(crate) struct ParsedPatterns {
    pub(super) hosts: OnceLock<Vec<DomainPattern>>,
    pub(super) paths: OnceLock<Vec<PathSamples>>,
}

/// A path pattern with paths that probably match it.
pub(super) struct PathSamples {
    pub(super) pattern: Pattern,
    pub(super) has_regex: bool,
    /// A pattern without regular expressions that matches at least the same paths.
    pub(super) region: Pattern,
    pub(super) paths: Vec<String>,
}

impl PathSamples {
    pub(super) fn new(text: &str) -> Option<Self> {
        let pattern = Pattern::parse(text).ok()?;
        if !has_regex(text) {
            return Some(Self {
                paths: common_examples(&pattern, &pattern),
                region: pattern.clone(),
                has_regex: false,
                pattern,
            });
        }
        let (prefix, paths) = match &pattern.regex {
            Some(regex) if pattern.is_whole_path_regex() => {
                let mut literal = anchored_literal(regex.as_str()).unwrap_or_default();
                literal.truncate(literal.rfind('/').unwrap_or(0));
                (literal, from_whole_regex(regex.as_str()))
            }
            _ => (
                pattern.literal_prefix().to_owned(),
                from_parameters(&pattern),
            ),
        };
        let region = Pattern::parse(&format!("{prefix}/**")).or_else(|_| Pattern::parse("/**"));
        let mut result = Self {
            region: region.ok()?,
            has_regex: true,
            paths: Vec::new(),
            pattern,
        };
        for path in paths {
            let path = normalize(&utf8_percent_encode(&path, ENCODED).to_string()).into_owned();
            if result.may_match(&path) && !result.paths.contains(&path) {
                result.paths.push(path);
            }
        }
        Some(result)
    }

    /// Returns `false` if `path` cannot match. This cheap filter avoids most router lookups.
    fn may_match(&self, path: &str) -> bool {
        match &self.pattern.regex {
            Some(regex) if self.pattern.is_whole_path_regex() => {
                regex.is_match(&RegexInput::new(path))
            }
            _ => path.starts_with(self.pattern.literal_prefix()),
        }
    }

    /// Returns `false` if the literal prefixes rule out a common path.
    pub(super) fn may_overlap_with(&self, other: &Pattern) -> bool {
        let prefix = self.region.literal_prefix();
        let other = other.literal_prefix();
        prefix.starts_with(other) || other.starts_with(prefix)
    }

    /// Returns paths that may match both patterns.
    pub(super) fn common_paths(&self, other: &Self) -> Vec<String> {
        let all = self.paths.iter();
        all.flat_map(|sample| self.combine_samples(sample, other))
            .collect()
    }

    /// Combines `sample` with another pattern's samples. For example, `/x.css` and `/admin` produce
    /// `/admin/x.css`.
    pub(super) fn combine_samples(&self, sample: &str, other: &Self) -> Vec<String> {
        if !self.may_overlap_with(&other.region) {
            return Vec::new();
        }
        let mut all = vec![sample.to_owned()];
        for path in &other.paths {
            all.push(path.clone());
            all.extend(append_suffixes(path, sample));
            all.extend(append_suffixes(sample, path));
        }
        all.retain(|path| self.may_match(path) && other.may_match(path));
        all.sort_unstable_by(|a, b| (a.len(), a).cmp(&(b.len(), b)));
        all.dedup();
        all
    }
}

/// Appends each suffix of `path` that begins with a slash to `start`.
fn append_suffixes<'a>(start: &'a str, path: &'a str) -> impl Iterator<Item = String> + 'a {
    let start = start.trim_end_matches('/');
    path.match_indices('/')
        .map(move |(at, _)| format!("{start}{}", &path[at..]))
}

/// Generates paths for a `~regex` pattern. The expression may be unanchored, so a sample may need a
/// leading slash and may allow further segments.
fn from_whole_regex(regex: &str) -> Vec<String> {
    let filler = SAMPLE_VALUES[0];
    let mut paths = Vec::new();
    for sample in samples(regex) {
        let path = match sample.chars().next() {
            Some('/') => sample,
            Some('.') => format!("/{filler}{sample}"),
            _ => format!("/{sample}"),
        };
        let deeper = format!("{}/{filler}", path.trim_end_matches('/'));
        paths.extend([path, deeper]);
    }
    paths
}

fn from_parameters(pattern: &Pattern) -> Vec<String> {
    let mut parts = Vec::new();
    for segment in &pattern.segments {
        let regex = match segment {
            Segment::Mixed(mixed) => mixed.regex(),
            _ => None,
        };
        parts.push(match regex {
            Some(regex) => samples(regex.as_str()),
            None => vec![fill(segment, SAMPLE_VALUES[0])],
        });
    }
    if let Some(regex) = &pattern.regex {
        parts.push(samples(regex.as_str()));
    } else if pattern.rest.is_some() {
        parts.push(vec![SAMPLE_VALUES[0].to_owned()]);
    }
    let mut paths = vec![String::new()];
    for choices in parts {
        let longer = paths
            .iter()
            .flat_map(|path| choices.iter().map(move |choice| format!("{path}/{choice}")));
        paths = longer.take(MAX_SAMPLES).collect();
    }
    paths
}
