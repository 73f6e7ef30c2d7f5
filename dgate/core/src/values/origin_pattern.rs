//! Patterns that match web origins, as used in the `cors` plugin's `allow_origins` setting.

use super::regex_filter::RegexFilter;
use regex::Regex;
use std::collections::{HashMap, HashSet};

/// A pattern for the `Origin` header: `*`, an exact origin, `*.x` for any subdomain of x, or
/// `/regex/`.
#[derive(Clone, Debug)]
pub struct OriginPattern(PatternKind);

#[derive(Clone, Debug)]
enum PatternKind {
    Any,
    Exact(String),
    /// The scheme, if the entry has one, and the part after the `*`: `.example.com:8443`.
    Below(Option<String>, String),
    Regex(Regex),
}

impl OriginPattern {
    /// Parses an origin pattern.
    ///
    /// # Errors
    /// Returns a message with a suggested fix if the pattern is invalid.
    pub fn parse(text: &str) -> Result<Self, String> {
        PatternKind::parse(text).map(Self)
    }

    /// Whether an `Origin` header matches.
    pub fn matches(&self, origin: &str) -> bool {
        self.0.matches(origin)
    }

    /// Returns a warning if the pattern is a regular expression that cannot match the `://` in an
    /// origin.
    pub fn warning(&self) -> Option<&'static str> {
        let PatternKind::Regex(regex) = &self.0 else {
            return None;
        };
        let text = regex.as_str().replace("(?:", "").replace(r"\.", "");
        let may_match = [
            ":", "http", "null", ".*", ".+", ".{", "[^", r"\S", r"\W", r"\D",
        ];
        if may_match.iter().any(|part| text.contains(part)) {
            return None;
        }
        Some(
            "a regular expression must match the whole origin, so this one matches none: begin it with `https://`",
        )
    }

    /// Returns whether the pattern is so broad that it matches unrelated websites.
    pub fn is_open(&self) -> bool {
        let sites = ["a.example", "x1.y2.test:8443", "203.0.113.9"];
        let all = |scheme| {
            sites
                .iter()
                .all(|site| self.matches(&format!("{scheme}://{site}")))
        };
        all("https") || all("http")
    }
}

/// A list of [`OriginPattern`]s, collected from an iterator. A lookup does not try each pattern.
#[derive(Clone, Debug, Default)]
pub struct OriginSet {
    has_any: bool,
    exact: HashSet<String>,
    /// The subdomain patterns, by the part after the `*`.
    by_suffix: HashMap<String, Vec<PatternKind>>,
    longest_suffix: usize,
    regexes: Vec<Regex>,
    regex_filter: RegexFilter,
}

impl OriginSet {
    /// Whether an `Origin` header matches one of the patterns.
    pub fn matches(&self, origin: &str) -> bool {
        if self.has_any || self.exact.contains(origin) || self.matches_subdomain(origin) {
            return true;
        }
        let mut is_match = false;
        self.regex_filter
            .visit_candidates(origin.as_bytes(), |position| {
                is_match = is_match || self.regexes[position].is_match(origin);
            });
        is_match
    }

    fn matches_subdomain(&self, origin: &str) -> bool {
        // Bound the suffix length, so that thousands of dots cannot force thousands of lookups.
        let starts = origin.len().saturating_sub(self.longest_suffix)..origin.len();
        starts
            .filter_map(|at| origin.get(at..).filter(|rest| rest.starts_with('.')))
            .filter_map(|suffix| self.by_suffix.get(suffix))
            .flatten()
            .any(|pattern| pattern.matches(origin))
    }
}

impl FromIterator<OriginPattern> for OriginSet {
    fn from_iter<I: IntoIterator<Item = OriginPattern>>(patterns: I) -> Self {
        let mut set = Self::default();
        for OriginPattern(pattern) in patterns {
            match pattern {
                PatternKind::Any => set.has_any = true,
                PatternKind::Exact(origin) => {
                    set.exact.insert(origin);
                }
                PatternKind::Below(scheme, suffix) => {
                    set.longest_suffix = set.longest_suffix.max(suffix.len());
                    let same_suffix = set.by_suffix.entry(suffix.clone()).or_default();
                    same_suffix.push(PatternKind::Below(scheme, suffix));
                }
                PatternKind::Regex(regex) => set.regexes.push(regex),
            }
        }
        let sources: Vec<_> = set.regexes.iter().map(Regex::as_str).collect();
        set.regex_filter = RegexFilter::new(&sources);
        set
    }
}

impl PatternKind {
    fn parse(text: &str) -> Result<Self, String> {
        if text == "*" {
            return Ok(Self::Any);
        }
        let regex = text.strip_prefix('/').and_then(|t| t.strip_suffix('/'));
        if let Some(regex) = regex.filter(|regex| !regex.is_empty()) {
            // Matches the whole origin. Otherwise, `https://app.test.evil.test` would match too.
            return Regex::new(&format!("^(?:{regex})$"))
                .map(Self::Regex)
                .map_err(|error| format!("invalid regular expression `{text}`: {error}"));
        }
        let invalid = || {
            format!(
                "invalid origin `{text}`: expected `https://host`, `https://host:port`, `*.host`, `/regex/` or `*`, \
                 without a path"
            )
        };
        let lower = text.to_ascii_lowercase();
        let (scheme, authority) = match lower.split_once("://") {
            Some((scheme, authority)) => (Some(scheme), authority),
            None => (None, lower.as_str()),
        };
        let is_valid_scheme = |s: &str| s.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
        if scheme.is_some_and(|s| s.is_empty() || !is_valid_scheme(s)) {
            return Err(invalid());
        }
        // Browsers omit the default port.
        let authority = match scheme {
            Some("https") => authority.strip_suffix(":443").unwrap_or(authority),
            Some("http") => authority.strip_suffix(":80").unwrap_or(authority),
            _ => authority,
        };
        match (scheme, authority.strip_prefix('*')) {
            (scheme, Some(end)) if end.starts_with('.') && is_authority(&end[1..]) => {
                Ok(Self::Below(scheme.map(str::to_owned), end.to_owned()))
            }
            (Some(scheme), None) if is_authority(authority) => {
                Ok(Self::Exact(format!("{scheme}://{authority}")))
            }
            _ => Err(invalid()),
        }
    }

    fn matches(&self, origin: &str) -> bool {
        match self {
            Self::Any => true,
            Self::Exact(exact) => origin == exact,
            Self::Below(scheme, end) => {
                let Some((origin_scheme, authority)) = origin.split_once("://") else {
                    return false;
                };
                let scheme_matches = match scheme {
                    Some(scheme) => origin_scheme == scheme,
                    None => matches!(origin_scheme, "http" | "https"),
                };
                let subdomain = authority.strip_suffix(end.as_str()).unwrap_or_default();
                scheme_matches && !subdomain.is_empty() && subdomain.bytes().all(is_host_byte)
            }
            Self::Regex(regex) => regex.is_match(origin),
        }
    }
}

fn is_host_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_')
}

/// Whether `text` is a host name or bracketed IPv6 address, with an optional port.
fn is_authority(text: &str) -> bool {
    let bracketed = text.strip_prefix('[').and_then(|rest| rest.split_once(']'));
    let (host, port) = match bracketed {
        Some((host, "")) => (host, None),
        Some((host, port)) => (host, port.strip_prefix(':').or(Some(""))),
        None => match text.split_once(':') {
            Some((host, port)) => (host, Some(port)),
            None => (text, None),
        },
    };
    !host.is_empty()
        && host
            .bytes()
            .all(|byte| is_host_byte(byte) || (bracketed.is_some() && byte == b':'))
        && port.is_none_or(|port| port.parse::<u16>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_origins_by_entry() {
        for (entry, origin, expected) in [
            ("*", "https://any.test", true),
            ("https://app.test", "https://app.test", true),
            ("HTTPS://App.test:443", "https://app.test", true),
            ("https://app.test", "http://app.test", false),
            ("https://app.test", "https://app.test:8443", false),
            ("https://app.test", "https://app.test.evil.test", false),
            ("https://app.test:8443", "https://app.test:8443", true),
            ("http://[::1]:3000", "http://[::1]:3000", true),
            ("*.app.test", "https://a.b.app.test", true),
            ("*.app.test", "http://a.app.test", true),
            ("*.app.test", "https://app.test", false),
            ("*.app.test", "https://evilapp.test", false),
            ("*.app.test", "https://.app.test", false),
            ("*.app.test", "https://evil.test/.app.test", false),
            ("*.app.test", "https://evil.test#.app.test", false),
            ("*.app.test", "ftp://a.app.test", false),
            ("https://*.app.test", "http://a.app.test", false),
            ("https://*.app.test:8443", "https://a.app.test:8443", true),
            ("/https://app-[0-9]+\\.test/", "https://app-12.test", true),
            (
                "/https://app-[0-9]+\\.test/",
                "https://app-12.test.evil.test",
                false,
            ),
            ("/a|https://b/", "https://a", false),
        ] {
            assert_eq!(
                OriginPattern::parse(entry).unwrap().matches(origin),
                expected,
                "{entry} {origin}"
            );
            let others = ["https://other.test", "ws://*.app.test", "/https://x\\d/"];
            let entries = others.into_iter().chain([entry]);
            let set: OriginSet = entries
                .map(|text| OriginPattern::parse(text).unwrap())
                .collect();
            assert_eq!(set.matches(origin), expected, "{entry} {origin} in a set");
        }
    }

    #[test]
    fn open_patterns_match_unrelated_websites() {
        for (entry, open) in [
            ("*", true),
            ("/.*/", true),
            ("/https?:\\/\\/.+/", true),
            ("/http://[^/]+/", true),
            ("https://app.test", false),
            ("*.example", false),
            ("/https://.*\\.example/", false),
        ] {
            assert_eq!(
                OriginPattern::parse(entry).unwrap().is_open(),
                open,
                "{entry}"
            );
        }
    }

    #[test]
    fn rejects_invalid_origins() {
        for entry in [
            "",
            "app.test",
            "null",
            "https://",
            "https://app.test/",
            "https://app.test/path",
            "https://app.test:port",
            "https://a*.test",
            "*app.test",
            "**",
            "https://*",
            "/(/",
            "://app.test",
        ] {
            assert!(OriginPattern::parse(entry).is_err(), "{entry}");
        }
    }
}
