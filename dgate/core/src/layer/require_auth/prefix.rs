//! Conservative path prefix matching for `require_auth`. Frameworks normalize paths differently, so
//! a path matches if any server might interpret it as being under the prefix.

use percent_encoding::percent_decode_str;
use smallvec::SmallVec;
use std::borrow::Cow;

/// Maximum number of nested percent-encodings. A path with more matches every prefix.
const MAX_DECODINGS: usize = 4;

/// PHP frameworks serve `/index.php/admin` as `/admin`.
const FRONT_CONTROLLER: &str = "index.php";

/// The error for an invalid list of path prefixes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidPrefix(String);

impl InvalidPrefix {
    pub(super) fn empty_list() -> Self {
        Self("the list is empty: add a path prefix such as `/admin`".to_owned())
    }
}

/// The normalized segments of a prefix. The default covers all paths.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Prefix(Vec<String>);

type Segments<'a> = SmallVec<&'a str, 16>;

impl Prefix {
    pub(super) fn parse(text: &str) -> Result<Self, InvalidPrefix> {
        let invalid = |advice: &str| InvalidPrefix(format!("invalid prefix `{text}`: {advice}"));
        if !text.starts_with('/') {
            return Err(invalid("expected a path that begins with `/`"));
        }
        let path = text.strip_suffix("/**").unwrap_or(text);
        let is_pattern = path.contains(['*', '{', '}', '[', '(', '|', '^', '\\'])
            || path.contains("/:")
            || path.ends_with('$');
        if is_pattern {
            return Err(invalid(
                "wildcards and parameters are not supported, so write only the literal segments before them",
            ));
        }
        if path.contains(['?', '#', ';']) {
            return Err(invalid("the path must not contain `?`, `#` or `;`"));
        }
        if path.contains([',', ' ']) {
            return Err(invalid(
                "make each prefix its own list item, or percent-encode the comma or space",
            ));
        }
        let normalized = normalize(path).ok_or_else(|| invalid("percent-encode it only once"))?;
        let segments = split(&normalized);
        if segments.contains(&"..") {
            return Err(invalid("the path must not contain `..` segments"));
        }
        Ok(Self(segments.into_iter().map(str::to_owned).collect()))
    }

    fn is_start_of(&self, segments: &[&str]) -> bool {
        let mut remaining = segments.iter();
        self.0.iter().all(|expected| {
            remaining
                .find(|segment| **segment != FRONT_CONTROLLER || segment_matches(expected, segment))
                .is_some_and(|segment| segment_matches(expected, segment))
        })
    }

    /// Returns whether the prefix's segments occur in order, so that a server that drops the other
    /// segments would match the prefix.
    fn is_subsequence_of(&self, segments: &[&str]) -> bool {
        let mut remaining = segments.iter();
        self.0
            .iter()
            .all(|expected| remaining.any(|segment| segment_matches(expected, segment)))
    }
}

pub(super) fn any_covers(prefixes: &[Prefix], path: &str) -> bool {
    let Some(normalized) = normalize(path) else {
        return true;
    };
    let segments = split(&normalized);
    let has_parent = segments.contains(&"..");
    if is_ambiguous(path, &normalized, has_parent) {
        return prefixes
            .iter()
            .any(|prefix| prefix.is_subsequence_of(&segments));
    }
    let is_covered = |segments: &[&str]| prefixes.iter().any(|prefix| prefix.is_start_of(segments));
    is_covered(&segments) || has_parent && is_covered(&resolve(&segments))
}

/// Whether servers disagree about which segments of a path remain.
fn is_ambiguous(path: &str, normalized: &str, has_parent: bool) -> bool {
    // URL parsers treat the first segment of `//x/admin` as a host.
    if normalized.starts_with("//") || normalized.starts_with("/\\") {
        return true;
    }
    // What `..` removes depends on which separators and empty segments a server recognizes.
    if has_parent {
        return path.contains(['%', '\\', ';']) || path.contains("//") || !path.is_ascii();
    }
    // The parameter in `/a;x%2Fy/b` ends at either slash.
    normalized.contains(';') && normalized.matches(['/', '\\']).count() > path.matches('/').count()
}

/// Percent-decodes and case-folds a path. Returns `None` if it has too many nested encodings.
fn normalize(path: &str) -> Option<Cow<'_, str>> {
    let mut text = Cow::Borrowed(path);
    let mut decodings = 0;
    while let Some(decoded) = decode_once(&text) {
        decodings += 1;
        if decodings > MAX_DECODINGS {
            return None;
        }
        text = Cow::Owned(decoded);
    }
    if !text.is_ascii() {
        // Converting to uppercase first makes `ı` equal to `i`, as in Java and .NET.
        let upper = text.replace('İ', "I").to_uppercase();
        return Some(Cow::Owned(
            upper.chars().flat_map(char::to_lowercase).collect(),
        ));
    }
    if text.bytes().any(|byte| byte.is_ascii_uppercase()) {
        text.to_mut().make_ascii_lowercase();
    }
    Some(text)
}

/// Removes one level of percent-encoding, or returns `None` if there is none.
fn decode_once(text: &str) -> Option<String> {
    match percent_decode_str(text).decode_utf8_lossy() {
        Cow::Owned(decoded) => Some(decoded),
        Cow::Borrowed(_) => None,
    }
}

/// Splits a path into segments without parameters or surrounding whitespace. Empty and `.` segments
/// are omitted.
fn split(normalized: &str) -> Segments<'_> {
    let mut segments = Segments::new();
    for segment in normalized.split(['/', '\\']) {
        let end = segment.find([';', '?', '#', '\0']).unwrap_or(segment.len());
        let name = segment[..end].trim_matches(|c: char| c.is_whitespace() || c.is_control());
        if !matches!(name, "" | ".") {
            segments.push(name);
        }
    }
    segments
}

fn resolve<'a>(segments: &[&'a str]) -> Segments<'a> {
    let mut resolved = Segments::new();
    for &segment in segments {
        if segment == ".." {
            resolved.pop();
        } else {
            resolved.push(segment);
        }
    }
    resolved
}

/// Compares segments, ignoring a format suffix. Rails serves `admin.json` as `admin`, and Apache
/// serves `login` as `login.php`.
fn segment_matches(expected: &str, segment: &str) -> bool {
    if let Some(suffix) = segment.strip_prefix(expected) {
        return suffix.is_empty() || suffix.starts_with('.');
    }
    expected.rsplit_once('.').is_some_and(|(stem, suffix)| {
        stem == segment && suffix.starts_with(|c: char| c.is_ascii_alphabetic())
    })
}
