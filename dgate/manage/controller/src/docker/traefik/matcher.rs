//! Parses Traefik rule matchers such as ``Host(`a.test`)``, and combines them into route match
//! conditions.

use super::budget::{Budget, REGEX_COST};
use super::entry_points::{SCHEME_HEADER, Scheme};
use super::expression::{compile, from_template};
use super::intersection::{Search, intersect};
use super::paths::{PathRule, Paths};
use dgate_pattern::host::DomainPattern;
use dgate_pattern::route::Pattern;
use regex::bytes::Regex;
use std::collections::BTreeMap;
use std::rc::Rc;

/// The methods of HTTP and WebDAV. A route cannot exclude a method, so `!Method` lists the others.
pub(super) const KNOWN_METHODS: [&str; 20] = [
    "GET",
    "HEAD",
    "POST",
    "PUT",
    "PATCH",
    "DELETE",
    "OPTIONS",
    "TRACE",
    "QUERY",
    "PROPFIND",
    "PROPPATCH",
    "MKCOL",
    "MKCALENDAR",
    "COPY",
    "MOVE",
    "LOCK",
    "UNLOCK",
    "REPORT",
    "SEARCH",
    "ACL",
];

const HOST_ALPHABET: &[u8] = b"-.0123456789:_abcdefghijklmnopqrstuvwxyz";

pub(super) enum StringPredicate {
    Equals(String),
    StartsWith(String),
    Contains(Regex),
}

impl StringPredicate {
    fn matches(&self, text: &str) -> bool {
        match self {
            Self::Equals(expected) => text == expected,
            Self::StartsWith(start) => text.starts_with(start),
            Self::Contains(regex) => regex.is_match(text.as_bytes()),
        }
    }

    fn to_expression(&self) -> String {
        match self {
            Self::Equals(text) => format!("^{}$", regex::escape(text)),
            Self::StartsWith(text) => format!("^{}", regex::escape(text)),
            Self::Contains(regex) => regex.as_str().to_owned(),
        }
    }
}

pub(super) enum Matcher {
    Host(StringPredicate),
    Path(StringPredicate),
    Method(String),
    Header {
        name: String,
        value: StringPredicate,
    },
    Unsupported(String),
}

impl Matcher {
    /// Parses a matcher call into one matcher per value. Traefik 2 allows several values, any of
    /// which may match.
    pub(super) fn from_call(
        name: &str,
        values: &[String],
        budget: &Budget,
    ) -> Result<Vec<Self>, String> {
        let value = match (name.to_ascii_lowercase().as_str(), values) {
            ("header" | "headers", [_, value]) => StringPredicate::Equals(value.clone()),
            ("headerregexp" | "headersregexp", [_, value]) => {
                StringPredicate::Contains(compile(value, budget)?)
            }
            _ => {
                return values
                    .iter()
                    .map(|value| Self::new(name, value, budget))
                    .collect();
            }
        };
        let name = values[0].to_ascii_lowercase();
        Ok(vec![Self::Header { name, value }])
    }

    fn new(name: &str, value: &str, budget: &Budget) -> Result<Self, String> {
        let contains =
            |expression: &str| compile(expression, budget).map(StringPredicate::Contains);
        Ok(match name.to_ascii_lowercase().as_str() {
            "host" | "hostheader" => {
                let host = value.trim_end_matches('.').to_ascii_lowercase();
                Self::Host(match host.strip_prefix("*.") {
                    Some(parent) => contains(&format!(r"^[^.]+\.{}$", regex::escape(parent)))?,
                    None if host == "*" => StringPredicate::StartsWith(String::new()),
                    None => StringPredicate::Equals(host),
                })
            }
            "hostregexp" => Self::Host(match from_template(value, "[^.]+") {
                Some(expression) => contains(&format!("(?i)^{expression}$"))?,
                None => contains(value)?,
            }),
            "path" if value.starts_with('/') => Self::Path(match from_template(value, "[^/]+") {
                Some(expression) => contains(&format!("^{expression}$"))?,
                None => StringPredicate::Equals(value.to_owned()),
            }),
            "pathprefix" if value.starts_with('/') => {
                Self::Path(match from_template(value, "[^/]+") {
                    Some(expression) => contains(&format!("^{expression}"))?,
                    None => StringPredicate::StartsWith(value.to_owned()),
                })
            }
            "pathregexp" => Self::Path(contains(value)?),
            "method" => Self::Method(value.to_ascii_uppercase()),
            _ => Self::Unsupported(name.to_owned()),
        })
    }
}

/// A matcher, with or without `!`.
#[derive(Clone)]
pub(super) struct Term {
    pub(super) matcher: Rc<Matcher>,
    pub(super) must_match: bool,
}

/// One alternative of a rule, expressed as the match conditions of a single route.
#[derive(Clone, Default)]
pub(super) struct Alternative {
    /// A hostname, or a regular expression between slashes.
    pub(super) host: Option<String>,
    pub(super) paths: Paths,
    /// The accepted methods. An empty list accepts all methods.
    pub(super) methods: Vec<String>,
    pub(super) excludes_methods: bool,
    pub(super) headers: BTreeMap<String, String>,
    /// The schemes ruled out by an `X-Forwarded-Proto` condition.
    pub(super) excluded_schemes: Vec<Scheme>,
    /// The name of a matcher that cannot be translated, if any.
    pub(super) unsupported: Option<String>,
}

impl Alternative {
    /// Combines terms with AND. Returns `None` if the terms contradict each other.
    pub(super) fn from_terms(terms: &[Term], budget: &Budget) -> Result<Option<Self>, String> {
        let mut alternative = Self::default();
        let mut hosts = Predicates::default();
        let mut paths = Predicates::default();
        for Term {
            matcher,
            must_match,
        } in terms
        {
            match &**matcher {
                Matcher::Host(predicate) => hosts.add(predicate, *must_match, budget)?,
                Matcher::Path(predicate) => paths.add(predicate, *must_match, budget)?,
                Matcher::Method(method) => {
                    alternative.restrict_methods(method, *must_match);
                    if alternative.methods.is_empty() {
                        return Ok(None);
                    }
                }
                Matcher::Header { name, value } => {
                    let pattern = format!("/{}/", value.to_expression());
                    budget.spend(name.len() + pattern.len())?;
                    if name == SCHEME_HEADER {
                        let schemes = [Scheme::Http, Scheme::Https].into_iter();
                        alternative.excluded_schemes.extend(
                            schemes.filter(|scheme| value.matches(scheme.name()) != *must_match),
                        );
                    }
                    if !must_match {
                        alternative.unsupported = Some("!Header".to_owned());
                    } else if alternative.headers.insert(name.clone(), pattern).is_some() {
                        alternative.unsupported = Some(format!("Header({name}) && Header({name})"));
                    }
                }
                Matcher::Unsupported(name) => alternative.unsupported = Some(name.clone()),
            }
        }
        if hosts.is_contradictory() || paths.is_contradictory() {
            return Ok(None);
        }
        alternative.host = hosts.to_host_pattern(budget)?;
        alternative.paths = paths.to_paths(budget)?;
        Ok(Some(alternative))
    }

    pub(super) fn exact_host(&self) -> Option<&str> {
        self.host.as_deref().filter(|host| !host.starts_with('/'))
    }

    fn restrict_methods(&mut self, method: &str, must_match: bool) {
        if self.methods.is_empty() {
            self.excludes_methods = !must_match;
            self.methods = if must_match {
                vec![method.to_owned()]
            } else {
                KNOWN_METHODS.map(str::to_owned).into()
            };
        }
        self.methods
            .retain(|expected| (expected == method) == must_match);
    }
}

/// The required and negated predicates on either the host or the path.
#[derive(Default)]
struct Predicates<'t> {
    required: Vec<&'t StringPredicate>,
    excluded: Vec<&'t StringPredicate>,
}

impl<'t> Predicates<'t> {
    fn add(
        &mut self,
        predicate: &'t StringPredicate,
        must_match: bool,
        budget: &Budget,
    ) -> Result<(), String> {
        if must_match {
            self.required.push(predicate);
        } else {
            self.excluded.push(predicate);
        }
        budget.spend(predicate.to_expression().len())
    }

    fn exact_text(&self) -> Option<&str> {
        self.required.iter().find_map(|predicate| match predicate {
            StringPredicate::Equals(text) => Some(text.as_str()),
            _ => None,
        })
    }

    fn is_contradictory(&self) -> bool {
        self.exact_text().is_some_and(|text| {
            self.required
                .iter()
                .any(|predicate| !predicate.matches(text))
                || self
                    .excluded
                    .iter()
                    .any(|predicate| predicate.matches(text))
        })
    }

    fn to_host_pattern(&self, budget: &Budget) -> Result<Option<String>, String> {
        match (self.exact_text(), &self.required[..], &self.excluded[..]) {
            // The gateway would read these characters as a pattern.
            (Some(host), ..) if host.contains(['*', '/']) => {
                Ok(Some(format!("/^{}$/", regex::escape(host))))
            }
            (Some(host), ..) => Ok(Some(host.to_owned())),
            (None, [] | [StringPredicate::StartsWith(_)], []) => Ok(None),
            _ => {
                let pattern = format!("/{}/", self.to_expression(HOST_ALPHABET, budget)?);
                DomainPattern::parse(&pattern)
                    .map_err(|error| format!("the gateway cannot match its hosts: {error}"))?;
                Ok(Some(pattern))
            }
        }
    }

    fn to_paths(&self, budget: &Budget) -> Result<Paths, String> {
        match (self.exact_text(), &self.required[..], &self.excluded[..]) {
            (Some(path), ..) => Ok(Paths::Text(PathRule {
                text: path.to_owned(),
                is_exact: true,
            })),
            (None, [], []) => Ok(Paths::default()),
            (None, [StringPredicate::StartsWith(start)], []) => {
                Ok(Paths::Text(PathRule::prefix(start)))
            }
            _ => {
                let all_bytes = Vec::from_iter(0..=u8::MAX);
                let pattern = format!("~{}", self.to_expression(&all_bytes, budget)?);
                Pattern::parse(&pattern)
                    .map_err(|error| format!("the gateway cannot match its paths: {error}"))?;
                Ok(Paths::Pattern(pattern))
            }
        }
    }

    fn to_expression(&self, alphabet: &[u8], budget: &Budget) -> Result<String, String> {
        budget.spend(REGEX_COST)?;
        if let ([only], []) = (&self.required[..], &self.excluded[..]) {
            return Ok(only.to_expression());
        }
        let required = self
            .required
            .iter()
            .map(|predicate| Search::new(&predicate.to_expression(), true));
        let excluded = self
            .excluded
            .iter()
            .map(|predicate| Search::new(&predicate.to_expression(), false));
        let searches: Option<Vec<_>> = required.chain(excluded).collect();
        let combined = searches.and_then(|mut searches| intersect(&mut searches, alphabet, budget));
        combined.ok_or_else(|| "the combined matchers are too complex: give the exceptions a router with a higher priority".to_owned())
    }
}
