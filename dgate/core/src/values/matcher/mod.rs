//! Matches request headers and query parameters against configured conditions. Also defines the
//! syntax error shared by all pattern types.
//!
//! A condition is an exact value or `/regex/`. The regex is the text between the first and the last
//! slash, and is not anchored:
//!
//! | Condition | Matches |
//! | --- | --- |
//! | `blue` | only `blue` |
//! | `/^v[12]$/` | `v1`, `v2` |
//! | `/beta/` | all values that contain `beta` |
//! | `//` | all values, if the header or parameter exists |
//!
//! An exact value that starts and ends with a slash must be written as a regex: `/^\/x\/$/`.

mod index;

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::query;
use http::{HeaderMap, HeaderName, header};
use regex::{Regex, RegexBuilder};

// Used by `dgate-snapshot`.
#[doc(hidden)]
pub use super::regex_filter::RegexFilter;
pub use index::MatcherIndex;

/// Maximum size of a compiled regex in bytes. It allows lists of names and classes such as `\w`,
/// and rejects repetitions such as `(\w{100}){100}`, which would fill the memory.
// Used by `dgate-pattern`.
#[doc(hidden)]
pub const REGEX_SIZE: usize = 1 << 20;

/// A pattern syntax error and its position.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("column {column}: {problem}")]
pub struct PatternError {
    column: usize,
    problem: Cow<'static, str>,
}

impl PatternError {
    /// Creates an error at a 1-based column.
    // Used by `dgate-pattern`.
    #[doc(hidden)]
    pub fn new(column: usize, problem: impl Into<Cow<'static, str>>) -> Self {
        Self {
            column,
            problem: problem.into(),
        }
    }

    /// Returns the error's character position in the pattern, starting at 1.
    pub fn column(&self) -> usize {
        self.column
    }

    /// Returns the error message without the position.
    pub fn problem(&self) -> &str {
        &self.problem
    }
}

/// An exact or regex condition on a value. Two matchers are equal if their source strings are
/// equal.
#[derive(Debug, Clone)]
pub enum Matcher {
    /// Matches only this value.
    Exact(String),
    /// Matches all values in which the regex is found.
    Regex(Regex),
}

impl Matcher {
    /// Parses `value` or `/regex/`.
    ///
    /// # Errors
    /// The regex is invalid, or larger than 1 MiB when compiled.
    pub fn parse(text: &str) -> Result<Self, PatternError> {
        match regex_text(text) {
            Some(regex) => compile_regex(regex, false).map(Self::Regex),
            None => Ok(Self::Exact(text.to_owned())),
        }
    }

    /// Whether a value meets the condition.
    pub fn matches(&self, value: &str) -> bool {
        match self {
            Self::Exact(exact) => exact == value,
            Self::Regex(regex) => regex.is_match(value),
        }
    }

    fn matches_bytes(&self, value: &[u8]) -> bool {
        match self {
            Self::Exact(exact) => exact.as_bytes() == value,
            // Decode lossily, so that an invalid byte cannot be used to evade a deny rule.
            Self::Regex(regex) => regex.is_match(&String::from_utf8_lossy(value)),
        }
    }

    fn source(&self) -> (bool, &str) {
        match self {
            Self::Exact(exact) => (false, exact),
            Self::Regex(regex) => (true, regex.as_str()),
        }
    }
}

impl PartialEq for Matcher {
    fn eq(&self, other: &Self) -> bool {
        self.source() == other.source()
    }
}

impl Eq for Matcher {}

/// A route's header and query parameter conditions, all of which must match.
#[derive(Debug, Clone, Default)]
pub struct Matchers {
    /// The header conditions. If a header is repeated, at least one of its values must match.
    pub headers: Vec<(HeaderName, Matcher)>,
    /// The query parameter conditions, keyed by decoded, case-sensitive name. If a parameter is
    /// repeated, at least one of its values must match.
    pub query: Vec<(String, Matcher)>,
}

impl Matchers {
    /// Parses a route's `headers` and `query` conditions.
    ///
    /// # Errors
    /// Returns an error for each invalid entry.
    pub fn parse(
        headers: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>,
        query: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>,
    ) -> Result<Self, Vec<MatcherError>> {
        let mut matchers = Self::default();
        let mut errors = Vec::new();
        for (name, text) in headers {
            let name = name.as_ref();
            let problem = match (name.parse::<HeaderName>(), Matcher::parse(text.as_ref())) {
                (Err(_), _) => "not a header name".to_owned(),
                (_, Err(error)) => error.to_string(),
                // YAML and JSON distinguish `X-A` and `x-a`, but HTTP does not.
                (Ok(known), Ok(_)) if matchers.headers.iter().any(|(other, _)| *other == known) => {
                    "given twice; header names are case-insensitive".to_owned()
                }
                (Ok(known), Ok(matcher)) => {
                    matchers.headers.push((known, matcher));
                    continue;
                }
            };
            errors.push(MatcherError {
                field: "headers",
                name: name.to_owned(),
                problem,
            });
        }
        for (name, text) in query {
            let name = name.as_ref().to_owned();
            match Matcher::parse(text.as_ref()) {
                Ok(matcher) => matchers.query.push((name, matcher)),
                Err(error) => errors.push(MatcherError {
                    field: "query",
                    name,
                    problem: error.to_string(),
                }),
            }
        }
        if errors.is_empty() {
            Ok(matchers)
        } else {
            Err(errors)
        }
    }

    /// Number of conditions. For equal paths, the route with more conditions has precedence.
    pub fn count(&self) -> usize {
        self.headers.len() + self.query.len()
    }

    /// Whether a request meets all conditions. `query` is the raw query string without `?`.
    pub fn matches(&self, headers: &HeaderMap, query: Option<&str>) -> bool {
        self.headers
            .iter()
            .all(|(name, matcher)| any_value_matches(headers, name, matcher))
            && self.matches_query(query)
    }

    /// Predicts whether the request that follows a CORS preflight may match. A preflight lists only
    /// header names, and may omit `Cookie`, `Authorization` and `Content-Type`. Conditions on these
    /// three are assumed to match unless `certain` is set.
    // Used by `dgate-snapshot`.
    #[doc(hidden)]
    pub fn may_match(&self, preflight: &HeaderMap, query: Option<&str>, certain: bool) -> bool {
        const UNNAMED: [HeaderName; 3] =
            [header::COOKIE, header::AUTHORIZATION, header::CONTENT_TYPE];
        let named = |name: &HeaderName| {
            let lists = preflight.get_all(header::ACCESS_CONTROL_REQUEST_HEADERS);
            let mut names = lists
                .iter()
                .flat_map(|l| l.as_bytes().split(|b| *b == b','));
            names.any(|n| {
                n.trim_ascii()
                    .eq_ignore_ascii_case(name.as_str().as_bytes())
            })
        };
        let may_hold = |(name, matcher): &(HeaderName, Matcher)| {
            any_value_matches(preflight, name, matcher)
                || named(name)
                || (!certain && UNNAMED.contains(name))
        };
        self.headers.iter().all(may_hold) && self.matches_query(query)
    }

    fn matches_query(&self, query: Option<&str>) -> bool {
        self.query.iter().all(|(name, matcher)| {
            query::parameters(query.unwrap_or_default()).any(|parameter| {
                parameter.name() == name.as_str() && matcher.matches(&parameter.value())
            })
        })
    }

    /// Returns a key for comparing sets of conditions regardless of their order.
    // Used by `dgate-snapshot`.
    #[doc(hidden)]
    pub fn comparison_key(&self) -> Vec<(bool, String, bool, String)> {
        let entry = |is_query, name: &str, matcher: &Matcher| {
            let (is_regex, source) = matcher.source();
            (is_query, name.to_owned(), is_regex, source.to_owned())
        };
        let headers = self
            .headers
            .iter()
            .map(|(name, matcher)| entry(false, name.as_str(), matcher));
        let query = self
            .query
            .iter()
            .map(|(name, matcher)| entry(true, name, matcher));
        let mut all: Vec<_> = headers.chain(query).collect();
        all.sort();
        all
    }
}

impl PartialEq for Matchers {
    fn eq(&self, other: &Self) -> bool {
        self.comparison_key() == other.comparison_key()
    }
}

impl Eq for Matchers {}

/// The error returned for an invalid header or query parameter condition.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}.{name}: {problem}")]
pub struct MatcherError {
    /// The route field that contains the invalid condition: `headers` or `query`.
    pub field: &'static str,
    /// The header or parameter name as written.
    pub name: String,
    /// A description of the problem.
    pub problem: String,
}

/// Returns warnings for exact-match conditions that look like mistakes, such as a header value with
/// surrounding whitespace.
pub fn condition_warnings(
    headers: &BTreeMap<String, String>,
    query: &BTreeMap<String, String>,
) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, value) in headers {
        if value.trim_matches([' ', '\t', '\r', '\n']) != value {
            warnings.push(format!(
                "the value of header `{name}` starts or ends with white space, so no request matches: remove it"
            ));
        } else if let Some(hint) = regex_hint(value).or_else(|| wildcard_hint(name, value)) {
            warnings.push(format!(
                "the value of header `{name}` is matched literally: {hint}"
            ));
        }
    }
    for (name, value) in query {
        if let Some(hint) = regex_hint(value) {
            warnings.push(format!(
                "the value of query parameter `{name}` is matched literally: {hint}"
            ));
        }
    }
    warnings
}

/// Returns a hint if the value looks like a regex in another tool's syntax. The hint omits the
/// value, which may be a secret.
fn regex_hint(value: &str) -> Option<&'static str> {
    if regex_text(value).is_some() {
        return None;
    }
    // Accept only these flags, so that paths such as `/en/us` are not mistaken for regexes.
    if let Some(rest) = value.strip_prefix('/')
        && let Some((_, "i" | "g" | "gi" | "ig")) = rest.rsplit_once('/')
    {
        return Some(
            "a regular expression ends with `/`, so write `/(?i)bot/` instead of `/bot/i`",
        );
    }
    let is_regex = ["~*", "~^", "/^", "(?i)"]
        .iter()
        .any(|start| value.starts_with(start))
        || value.starts_with('^') && value.ends_with('$')
        || value.contains(".*");
    is_regex
        .then_some("write a regular expression between slashes, such as `/^v[12]$/` or `/(?i)bot/`")
}

fn wildcard_hint(header: &str, value: &str) -> Option<&'static str> {
    let header = header.to_ascii_lowercase();
    // A literal `*` is a legitimate value in these headers.
    if header.starts_with("accept") || header.starts_with("if-") {
        return None;
    }
    let is_wildcard = value.starts_with('*') || value.ends_with('*');
    is_wildcard
        .then_some("`*` is not a wildcard, so write `/^start/`, `/part/`, or `//` for any value")
}

/// Returns the pattern between the slashes of `/regex/`.
// Used by `dgate-pattern` and `dgate-snapshot`.
#[doc(hidden)]
pub fn regex_text(text: &str) -> Option<&str> {
    text.strip_prefix('/')?.strip_suffix('/')
}

/// Compiles the result of [`regex_text`]. Columns in errors include the first slash.
// Used by `dgate-pattern`.
#[doc(hidden)]
pub fn compile_regex(text: &str, ignore_case: bool) -> Result<Regex, PatternError> {
    RegexBuilder::new(text)
        .case_insensitive(ignore_case)
        .size_limit(REGEX_SIZE)
        .dfa_size_limit(REGEX_SIZE)
        .build()
        .map_err(regex_error)
}

/// Converts a regex error, assuming that the pattern starts at column 2.
// Used by `dgate-pattern`.
#[doc(hidden)]
pub fn regex_error(error: regex::Error) -> PatternError {
    match error {
        regex::Error::CompiledTooBig(_) => {
            PatternError::new(1, "regex is larger than 1 MiB when compiled")
        }
        error => {
            // The error text of `regex` contains the pattern, indented by four characters, a caret
            // below the error, and the cause in the last line.
            let rendered = error.to_string();
            let caret = rendered
                .lines()
                .rfind(|line| line.trim_start().starts_with('^'));
            let column = caret
                .and_then(|line| line.find('^'))
                .map_or(1, |at| at.max(4) - 2);
            let cause = rendered.lines().last().unwrap_or_default();
            let cause = cause.strip_prefix("error: ").unwrap_or(cause);
            PatternError::new(column, format!("regex: {cause}"))
        }
    }
}

/// Decodes a name or value of a query string. `+` becomes a space.
pub fn decode_query(text: &str) -> Cow<'_, str> {
    query::decode(text)
}

fn any_value_matches(headers: &HeaderMap, name: &HeaderName, matcher: &Matcher) -> bool {
    let mut values = headers.get_all(name).iter();
    values.any(|value| matcher.matches_bytes(value.as_bytes()))
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    const NONE: [(&str, &str); 0] = [];

    #[test]
    fn regex_matches_values_with_invalid_utf_8() {
        let matcher = Matcher::Regex(Regex::new("bot").unwrap());
        assert!(matcher.matches_bytes(b"\xffbot"));
        assert!(!matcher.matches_bytes(b"\xffbo\xfft"));
    }

    fn headers(list: &[(&'static str, &'static str)]) -> HeaderMap {
        let mut map = HeaderMap::new();
        for (name, value) in list {
            map.append(
                name.parse::<HeaderName>().unwrap(),
                HeaderValue::from_static(value),
            );
        }
        map
    }

    #[test]
    fn header_conditions_support_exact_values_and_regexes() {
        let exact = Matchers::parse([("X-Tenant", "blue")], NONE).unwrap();
        let regex = Matchers::parse([("x-version", "/^v[12]$/")], NONE).unwrap();
        for (list, expected) in [
            (&[("x-tenant", "blue")][..], true),
            (&[("x-tenant", "green")], false),
            (&[("x-tenant", "green"), ("x-tenant", "blue")], true),
            (&[], false),
        ] {
            assert_eq!(exact.matches(&headers(list), None), expected, "{list:?}");
        }
        for (value, expected) in [("v1", true), ("v2", true), ("v3", false), ("xv1", false)] {
            assert_eq!(
                regex.matches(&headers(&[("x-version", value)]), None),
                expected,
                "{value}"
            );
        }
    }

    #[test]
    fn query_conditions_use_decoded_names_and_values() {
        let exact = Matchers::parse(NONE, [("mode", "full view")]).unwrap();
        let regex = Matchers::parse(NONE, [("n", "/^[0-9]+$/")]).unwrap();
        for (query, expected) in [
            (Some("mode=full%20view"), true),
            (Some("a=1&mode=full+view"), true),
            (Some("mode=half&mode=full%20view"), true),
            (Some("m%6Fde=full%20view"), true),
            (Some("mode=half"), false),
            (Some("MODE=full%20view"), false),
            (Some("mode"), false),
            (Some(""), false),
            (None, false),
        ] {
            assert_eq!(
                exact.matches(&HeaderMap::new(), query),
                expected,
                "{query:?}"
            );
        }
        assert!(regex.matches(&HeaderMap::new(), Some("n=12")));
        assert!(!regex.matches(&HeaderMap::new(), Some("n=1x")));
        let present = Matchers::parse(NONE, [("flag", "//")]).unwrap();
        assert!(present.matches(&HeaderMap::new(), Some("flag")));
        assert!(!present.matches(&HeaderMap::new(), Some("flags")));
    }

    #[test]
    fn all_conditions_must_be_met() {
        let both = Matchers::parse([("x-a", "1"), ("x-b", "2")], [("c", "3")]).unwrap();
        assert_eq!(both.count(), 3);
        assert!(both.matches(&headers(&[("x-a", "1"), ("x-b", "2")]), Some("c=3")));
        assert!(!both.matches(&headers(&[("x-a", "1")]), Some("c=3")));
        assert!(!both.matches(&headers(&[("x-a", "1"), ("x-b", "2")]), None));
    }

    #[test]
    fn equality_ignores_the_order() {
        let one = Matchers::parse([("X-A", "1"), ("x-b", "/2/")], [("c", "3")]).unwrap();
        assert_eq!(
            one,
            Matchers::parse([("x-b", "/2/"), ("x-a", "1")], [("c", "3")]).unwrap()
        );
        assert_ne!(
            one,
            Matchers::parse([("x-b", "2"), ("x-a", "1")], [("c", "3")]).unwrap()
        );
        assert_ne!(
            one,
            Matchers::parse([("x-b", "/2/"), ("x-a", "1")], [("C", "3")]).unwrap()
        );
    }

    #[test]
    fn reports_all_invalid_entries() {
        let errors = Matchers::parse(
            [("x a", "1"), ("x-b", "/(/"), ("X-C", "1"), ("x-c", "2")],
            [("q", "/\\w{1000}{1000}/")],
        )
        .unwrap_err();
        let messages: Vec<_> = errors.iter().map(ToString::to_string).collect();
        assert_eq!(
            messages,
            [
                "headers.x a: not a header name",
                "headers.x-b: column 2: regex: unclosed group",
                "headers.x-c: given twice; header names are case-insensitive",
                "query.q: column 1: regex is larger than 1 MiB when compiled",
            ]
        );
        assert_eq!(Matcher::parse("/ab[/").unwrap_err().column(), 4);
        assert_eq!(
            Matcher::parse("/ab").unwrap(),
            Matcher::Exact("/ab".to_owned())
        );
        assert_eq!(Matcher::parse("/").unwrap(), Matcher::Exact("/".to_owned()));
    }
}
