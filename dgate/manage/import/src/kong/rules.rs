//! Converts a Kong route's match conditions into rules. Each rule has one path, because Kong ranks
//! each path separately.
//!
//! An untranslatable condition is dropped and makes the route fail closed. The rule then matches a
//! superset of the original requests, so none can fall through to another route.

use super::entity::Entity;
use super::variables::has_variable;
use crate::draft::ImportWarning;
use crate::headers::is_changed_before_routing;
use crate::literals::VARIABLE_START;
use crate::regex;
use dgate_pattern::host::DomainPattern;
use dgate_pattern::matcher::Matcher;
use dgate_pattern::path::{decode, normalize};
use dgate_pattern::route::Pattern;
use std::collections::BTreeMap;

pub(super) const ROUTE_FIELDS: &str = "name service plugins protocols methods hosts paths headers snis sources destinations \
    expression priority regex_priority strip_path path_handling preserve_host https_redirect_status_code request_buffering \
    response_buffering";

#[derive(Clone, Debug, PartialEq)]
pub(super) enum PathRule {
    Exact(String),
    /// A string prefix, which need not end at a segment boundary.
    Prefix(String),
    /// A regex that is implicitly anchored at the start and has no top-level alternation.
    Regex(String),
}

/// A DGate route's match conditions. An empty field matches all requests.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Conditions {
    pub(super) hosts: Vec<String>,
    pub(super) methods: Vec<String>,
    pub(super) headers: BTreeMap<String, String>,
    pub(super) query: BTreeMap<String, String>,
    pub(super) clients: Vec<String>,
}

/// Route precedence in Kong 3. Fields are compared in order, and the highest rank wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    pub(super) expression_priority: Option<i64>,
    pub(super) kinds_of_conditions: usize,
    pub(super) has_only_plain_hosts: bool,
    pub(super) headers: usize,
    pub(super) regex_priority: Option<i64>,
    pub(super) prefix_length: usize,
}

#[derive(Clone, Debug)]
pub(super) struct Rule {
    pub(super) path: PathRule,
    pub(super) conditions: Conditions,
    pub(super) rank: Rank,
}

impl PathRule {
    pub(super) fn any() -> Self {
        Self::Prefix("/".into())
    }

    pub(super) fn prefix(text: &str) -> Self {
        let text = normalize(text);
        if is_literal_path(&text) {
            return Self::Prefix(text.into_owned());
        }
        Self::Regex(literal_regex(&text))
    }

    pub(super) fn exact(text: &str) -> Self {
        let text = normalize(text);
        if is_literal_path(&text) {
            return Self::Exact(text.into_owned());
        }
        Self::Regex(literal_regex(&text) + "$")
    }

    /// Translates a regex path. On failure, `Err` contains a prefix that covers all matches.
    pub(super) fn regex(text: &str) -> Result<Self, Self> {
        let text = regex::enclosed(text.strip_prefix('^').unwrap_or(text));
        let (literal, rest) = regex::split_literal(&text);
        // DGate matches regexes against the decoded path, so a percent escape would never match.
        let has_escape = decode(&text) != text;
        if has_escape || has_variable(&text) || Pattern::parse(&format!("~^{text}")).is_err() {
            return Err(Self::covering(&literal));
        }
        Ok(match rest {
            "" if is_literal_path(&literal) => Self::Prefix(literal),
            "$" if is_literal_path(&literal) => Self::Exact(literal),
            _ => Self::Regex(text),
        })
    }

    /// Returns the prefix of `text` that precedes its first variable or percent escape.
    pub(super) fn covering(text: &str) -> Self {
        match text.split(['%', VARIABLE_START]).next() {
            Some(start) if start.starts_with('/') => Self::prefix(start),
            _ => Self::any(),
        }
    }

    pub(super) fn to_regex(&self) -> String {
        match self {
            Self::Exact(text) => regex::escape(text) + "$",
            Self::Prefix(text) => regex::escape(text),
            Self::Regex(regex) => regex.clone(),
        }
    }
}

/// Returns whether `path` can be used literally as a DGate pattern. Paths with special characters,
/// or with 200 or more segments, are matched with a regex instead.
fn is_literal_path(path: &str) -> bool {
    let is_safe = |ch: char| ch.is_ascii_alphanumeric() || "/-._~@,=+!$&'()".contains(ch);
    let has_empty_or_dot_segment =
        path.contains("//") || path.split('/').any(|segment| matches!(segment, "." | ".."));
    path.starts_with('/')
        && path.chars().all(is_safe)
        && !has_empty_or_dot_segment
        && path.matches('/').count() < 200
}

/// Builds a regex for a literal path. Regexes match the decoded path, except for `%2F` and `%25`.
fn literal_regex(path: &str) -> String {
    let double_encoded = path.replace("%25", "%2525").replace("%2F", "%252F");
    regex::escape(&decode(&double_encoded))
}

/// Reads the rules of a route that has no `expression`.
pub(super) fn read(
    route: &Entity,
    is_before_v3: bool,
    warnings: &mut Vec<ImportWarning>,
) -> Result<Vec<Rule>, String> {
    let kinds = [
        "methods",
        "hosts",
        "headers",
        "paths",
        "snis",
        "sources",
        "destinations",
    ];
    let kinds_of_conditions = kinds.iter().filter(|kind| route.has(kind)).count();
    if kinds_of_conditions == 0 {
        return Err(route.error(
            "paths",
            "is missing: a route needs `paths`, `hosts`, `methods`, `headers` or `snis`",
        ));
    }
    let hosts = route.strings("hosts")?;
    let rank = Rank {
        kinds_of_conditions,
        has_only_plain_hosts: !hosts.is_empty() && !hosts.iter().any(|host| host.contains('*')),
        headers: route.child("headers")?.fields().count(),
        ..Rank::default()
    };
    let mut paths = Vec::new();
    for text in route.strings("paths")? {
        paths.push(read_path(route, &text, is_before_v3, rank, warnings)?);
    }
    if paths.is_empty() {
        paths.push((PathRule::any(), rank));
    }
    let mut rules = Vec::new();
    for conditions in read_conditions(route, warnings)? {
        for (path, rank) in paths.iter().cloned() {
            let conditions = conditions.clone();
            rules.push(Rule {
                path,
                conditions,
                rank,
            });
        }
    }
    Ok(rules)
}

fn read_path(
    route: &Entity,
    text: &str,
    is_before_v3: bool,
    mut rank: Rank,
    warnings: &mut Vec<ImportWarning>,
) -> Result<(PathRule, Rank), String> {
    if !text.starts_with(['/', '~', VARIABLE_START]) {
        return Err(route.error(
            "paths",
            "must each begin with `/`, or with `~` for a regular expression",
        ));
    }
    let is_literal_char = |ch: char| ch.is_ascii_alphanumeric() || ".-_~/%".contains(ch);
    // Kong 3 marks a regex with `~`. Earlier versions treat any path with special characters as a
    // regex.
    let regex = match text.strip_prefix('~') {
        None if is_before_v3 && !has_variable(text) && !text.chars().all(is_literal_char) => {
            Some(text)
        }
        explicit_regex => explicit_regex,
    };
    if let Some(regex) = regex {
        rank.regex_priority = Some(route.number("regex_priority")?.unwrap_or(0));
        let path = PathRule::regex(regex).unwrap_or_else(|prefix| {
            let text = format!(
                "the regular expression `{regex}` cannot be translated, so the route matches a broader path prefix"
            );
            warnings.push(route.blocking_warning("paths", text));
            prefix
        });
        return Ok((path, rank));
    }
    rank.prefix_length = text.len();
    if has_variable(text) {
        warnings.push(route.blocking_warning(
            "paths",
            "route precedence cannot be determined with a variable in `paths`, so the route matches a broader path prefix",
        ));
        return Ok((PathRule::covering(text), rank));
    }
    if text.contains(['*', '(', '[', '{', '$']) || text.contains("/:") {
        let text = format!(
            "the path `{text}` is matched literally, as in Kong: a regular expression must start with `~`"
        );
        warnings.push(route.note("paths", text));
    }
    Ok((PathRule::prefix(text), rank))
}

/// Reads the non-path conditions, producing one set for each port in `hosts`.
fn read_conditions(
    route: &Entity,
    warnings: &mut Vec<ImportWarning>,
) -> Result<Vec<Conditions>, String> {
    let mut shared = Conditions {
        methods: route
            .strings("methods")?
            .iter()
            .map(|method| method.to_ascii_uppercase())
            .collect(),
        headers: read_headers(route, warnings)?,
        ..Conditions::default()
    };
    let sources = route.children("sources")?;
    if route.has("destinations") || sources.iter().any(|source| source.has("port")) {
        warnings.push(route.blocking_warning(
            "sources",
            "`destinations` and the ports of `sources` cannot be translated",
        ));
    } else {
        for source in &sources {
            shared
                .clients
                .push(source.required_string("ip")?.to_owned());
        }
    }
    let hosts_by_port = read_hosts(route, warnings)?;
    if hosts_by_port.is_empty() {
        return Ok(vec![shared]);
    }
    let conditions_for_port = |(port, hosts)| {
        let mut conditions = Conditions {
            hosts,
            ..shared.clone()
        };
        conditions.headers.extend(Option::map(port, port_condition));
        conditions
    };
    Ok(hosts_by_port.into_iter().map(conditions_for_port).collect())
}

/// Reads the hosts of a route, grouped by port. Hosts without a port have the key `None`.
fn read_hosts(
    route: &Entity,
    warnings: &mut Vec<ImportWarning>,
) -> Result<BTreeMap<Option<u16>, Vec<String>>, String> {
    let mut hosts = route.strings("hosts")?;
    if route.has("snis") && hosts.is_empty() {
        warnings.push(route.note("snis", "`snis` was converted to `hosts`"));
        hosts = route.strings("snis")?;
    } else if route.has("snis") {
        warnings.push(route.note("snis", "`snis` are omitted: only `hosts` is matched"));
    }
    let mut hosts_by_port = BTreeMap::<_, Vec<String>>::new();
    for text in &hosts {
        let with_port = text
            .rsplit_once(':')
            .and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
        let host = with_port.map_or(text.as_str(), |(host, _)| host);
        if !has_variable(host) && (host.starts_with('/') || DomainPattern::parse(host).is_err()) {
            return Err(route.error(
                "hosts",
                "must be host names such as `api.example.com` or `*.example.com`",
            ));
        }
        let same_port = hosts_by_port
            .entry(with_port.map(|(_, port)| port))
            .or_default();
        let host = if has_variable(host) {
            host.to_owned()
        } else {
            host.to_ascii_lowercase()
        };
        if !same_port.contains(&host) {
            same_port.push(host);
        }
    }
    Ok(hosts_by_port)
}

/// Builds a `Host` header condition for a port. Kong uses the listener's port if the header has
/// none.
pub(super) fn port_condition(port: u16) -> (String, String) {
    let pattern = match port {
        // The standard HTTP ports and Kong's default proxy ports.
        80 | 443 | 8000 | 8443 => format!("/^[^:]+(:0*{port})?$/"),
        _ => format!("/:0*{port}$/"),
    };
    ("Host".into(), pattern)
}

/// Reads header conditions. As in Kong, any listed value may match, case-insensitively.
fn read_headers(
    route: &Entity,
    warnings: &mut Vec<ImportWarning>,
) -> Result<BTreeMap<String, String>, String> {
    let headers = route.child("headers")?;
    let mut conditions = BTreeMap::new();
    for name in headers.fields() {
        let values = headers.strings(name)?;
        let alternative = |value: &String| match value.strip_prefix("~*") {
            Some(regex) => regex.to_owned(),
            None => format!("^{}$", regex::escape(value)),
        };
        let pattern = match values.as_slice() {
            [only] if has_variable(only) || only.chars().all(|ch| ch.is_ascii_digit()) => {
                only.clone()
            }
            _ => format!(
                "/(?i){}/",
                Vec::from_iter(values.iter().map(alternative)).join("|")
            ),
        };
        let has_variable_in_regex = values.len() > 1 && has_variable(&pattern);
        if has_variable_in_regex
            || is_changed_before_routing(name)
            || Matcher::parse(&pattern).is_err()
        {
            warnings.push(headers.blocking_warning(
                name,
                format!("the condition for the header `{name}` cannot be translated"),
            ));
            continue;
        }
        conditions.insert(name.to_owned(), pattern);
    }
    Ok(conditions)
}
