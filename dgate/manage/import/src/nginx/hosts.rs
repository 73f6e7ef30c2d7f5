//! Host patterns from nginx's `server_name`, and their precedence in nginx and DGate.

use super::expression::{Expression, any_string_matches};
use crate::regex::escape;
use dgate_pattern::host::DomainPattern;
use std::cmp::Reverse;

#[derive(Clone, PartialEq)]
pub(super) enum Host {
    Exact(String),
    /// `*.example.com`, without the star.
    Suffix(String),
    /// `www.*`, without the star.
    Prefix(String),
    Regex(Expression),
    /// Any host, as matched by a port's default server.
    Any,
}

impl Host {
    /// Parses a server name. Returns an empty list for names that never match, such as `_`, and
    /// `None` for an untranslatable regex.
    pub(super) fn from_server_name(name: &str) -> Option<Vec<Self>> {
        if let Some(regex) = name.strip_prefix('~') {
            return Some(vec![Self::Regex(Expression::from_pcre(regex, false)?)]);
        }
        let name = name.to_ascii_lowercase();
        let mut hosts = if name.starts_with('.') {
            let apex_domain = name.trim_start_matches('.').to_owned();
            vec![Self::Exact(apex_domain), Self::Suffix(name)]
        } else if let Some(suffix) = name.strip_prefix('*') {
            vec![Self::Suffix(suffix.to_owned())]
        } else if let Some(prefix) = name.strip_suffix('*') {
            vec![Self::Prefix(prefix.to_owned())]
        } else {
            vec![Self::Exact(name)]
        };
        hosts.retain(|host| {
            let pattern = host.pattern();
            pattern != "_" && !pattern.starts_with('/') && DomainPattern::parse(&pattern).is_ok()
        });
        Some(hosts)
    }

    pub(super) fn pattern(&self) -> String {
        match self {
            Self::Exact(name) => name.clone(),
            Self::Suffix(suffix) => format!("*{suffix}"),
            Self::Prefix(prefix) => format!("{prefix}*"),
            Self::Regex(regex) => format!("/{}/", regex.source()),
            Self::Any => "*".to_owned(),
        }
    }

    pub(super) fn contains(&self, host: &str) -> bool {
        match self {
            Self::Exact(name) => name == host,
            Self::Suffix(suffix) => host.ends_with(suffix),
            Self::Prefix(prefix) => host.starts_with(prefix),
            Self::Regex(regex) => regex.matches(host),
            Self::Any => true,
        }
    }

    /// Whether both can match the same host. If that is not certain, the result is `true`.
    pub(super) fn overlaps(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Exact(name), hosts) | (hosts, Self::Exact(name)) => hosts.contains(name),
            (Self::Suffix(left), Self::Suffix(right)) => {
                self.contains(right) || other.contains(left)
            }
            _ => true,
        }
    }

    pub(super) fn covers(&self, other: &Self) -> bool {
        match other {
            Self::Exact(name) => self.contains(name),
            _ => self == other || *self == Self::Any,
        }
    }

    /// Intersects this pattern with `regex`, or returns `None` if the result cannot be expressed.
    /// Resulting regexes keep the origin of `regex` if they have the same capture groups.
    pub(super) fn intersection(&self, regex: &Expression) -> Option<Vec<Self>> {
        let source = match self {
            Self::Exact(name) => format!("^{}$", escape(name)),
            Self::Suffix(suffix) => format!("{}$", escape(suffix)),
            Self::Prefix(prefix) => format!("^{}", escape(prefix)),
            Self::Regex(self_regex) => self_regex.source().to_owned(),
            Self::Any => return Some(vec![Self::Regex(regex.clone())]),
        };
        let self_regex = Expression::from_source(&source)?;
        let lower_case = Expression::from_source("^[^A-Z]*$")?;
        let is_subset = |part: &Expression, whole: &Expression| {
            !any_string_matches("", &[&lower_case, part], &[whole])
        };
        let misses_hosts = |parts: &[Expression]| {
            any_string_matches(
                "",
                &[&lower_case, &self_regex, regex],
                &Vec::from_iter(parts),
            )
        };
        if is_subset(regex, &self_regex) {
            return Some(vec![Self::Regex(regex.clone())]);
        }
        if is_subset(&self_regex, regex) {
            return Some(vec![self.clone()]);
        }
        let mut parts = Vec::new();
        for part in self.joined_with(regex) {
            if misses_hosts(&parts) && is_subset(&part, &self_regex) && is_subset(&part, regex) {
                parts.push(part);
            }
        }
        if misses_hosts(&parts) {
            return None;
        }
        Some(parts.into_iter().map(Self::Regex).collect())
    }

    /// Returns candidate regexes that combine `regex` with this host suffix.
    fn joined_with(&self, regex: &Expression) -> Vec<Expression> {
        let Self::Suffix(suffix) = self else {
            return Vec::new();
        };
        let domain = escape(suffix.trim_start_matches('.'));
        let source = regex.source().trim_end_matches('$');
        let head = source.strip_suffix("(.*)").or(source.strip_suffix("(.+)"));
        let candidates = match head {
            Some(head) => [
                regex.narrowed_to(&format!(r"{head}((?:.*\.)?{domain})$")),
                regex.narrowed_to(&format!(r"{head}(.*\.{domain})$")),
            ],
            None => [
                Expression::from_source(&format!(r"{source}(?:.*\.)?{domain}$")),
                Expression::from_source(&format!(r"{source}(?:.*\.{domain})?$")),
            ],
        };
        candidates.into_iter().flatten().collect()
    }

    /// Returns the precedence in nginx. The lowest rank wins, and regexes are tried in source
    /// order.
    pub(super) fn rank_in_nginx(&self) -> (u8, Reverse<usize>) {
        match self {
            Self::Exact(_) => (0, Reverse(0)),
            Self::Suffix(text) => (1, Reverse(text.len())),
            Self::Prefix(text) => (2, Reverse(text.len())),
            Self::Regex(_) => (3, Reverse(0)),
            Self::Any => (4, Reverse(0)),
        }
    }

    /// Returns the precedence in DGate. The lowest rank wins.
    pub(super) fn rank_in_dgate(&self) -> (u8, Reverse<usize>) {
        match self {
            Self::Exact(_) => (0, Reverse(0)),
            Self::Suffix(text) | Self::Prefix(text) => (1, Reverse(text.len())),
            Self::Any => (1, Reverse(0)),
            Self::Regex(regex) => (2, Reverse(regex.source().len())),
        }
    }
}
