//! Translates Cloudflare route patterns, such as `*.example.com/api/*`, to DGate hosts and paths.

use super::file::WranglerFile;
use dgate_model::config::{Node, Problem, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

const ALL_PATHS: &str = "/**";

/// A route pattern translated to DGate's syntax.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Pattern {
    /// Empty for all hosts.
    hosts: Vec<String>,
    path: String,
}

/// Parses a `--route` argument, where a bare host matches all paths.
impl FromStr for Pattern {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::parse(text, ALL_PATHS)
    }
}

impl Pattern {
    /// Parses a pattern, using `default_path` if it has no path.
    fn parse(text: &str, default_path: &str) -> Result<Self, &'static str> {
        let text = text.split_once("://").map_or(text, |(_, rest)| rest);
        let (host, path) = text.split_at(text.find('/').unwrap_or(text.len()));
        if host.trim_start_matches('*').contains(['*', ':', '?'])
            || path.trim_end_matches('*').contains(['*', '?'])
            || text.is_empty()
        {
            return Err(
                "expected a pattern such as `*.example.com/api/*`: `*` can only start the host and end the path",
            );
        }
        let host = host.to_ascii_lowercase();
        let hosts = match host.strip_prefix('*') {
            _ if host.is_empty() => Vec::new(),
            Some("") => Vec::new(),
            Some(domain) if !domain.starts_with('.') => {
                vec![domain.to_owned(), format!("*.{domain}")]
            }
            _ => vec![host],
        };
        let path = if path.is_empty() {
            default_path.to_owned()
        } else {
            translate_path(path)
        };
        Ok(Self { hosts, path })
    }
}

fn translate_path(path: &str) -> String {
    let start = path.trim_end_matches('*');
    let has_wildcard = start != path;
    let is_literal = !start.contains(['{', '}']);
    match (has_wildcard, is_literal) {
        (false, true) => path.to_owned(),
        (false, false) => format!("~^{}$", escape(start)),
        (true, true) if start.ends_with('/') => format!("{start}**"),
        (true, _) => format!("~^{}", escape(start)),
    }
}

/// Escapes regular expression metacharacters.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for c in text.chars() {
        if r"\.+()|[]{}^$".contains(c) {
            escaped.push('\\');
        }
        escaped.push(c);
    }
    escaped
}

/// Reads the `route` and `routes` settings. Each entry is a string or an object with a `pattern`
/// field.
pub(super) fn patterns_of(file: &WranglerFile) -> Result<Vec<Pattern>, Vec<Problem>> {
    let mut pointers = vec!["/route".to_owned()];
    if let Some(Value::List(items)) = file.tree.get("routes").map(|routes| &routes.value) {
        pointers.extend((0..items.len()).map(|at| format!("/routes/{at}")));
    }
    let mut patterns = Vec::new();
    for pointer in pointers {
        let Some(route) = file
            .tree
            .at(&pointer)
            .filter(|route| route.as_str() != Some(""))
        else {
            continue;
        };
        let is_domain = route
            .get("custom_domain")
            .is_some_and(|flag| flag.value == Value::Bool(true));
        let text = route
            .as_str()
            .or_else(|| route.get("pattern").and_then(Node::as_str));
        let pattern = Pattern::parse(
            text.unwrap_or_default(),
            if is_domain { ALL_PATHS } else { "/" },
        );
        patterns.push(pattern.map_err(|detail| file.error(&pointer, detail))?);
    }
    Ok(patterns)
}

/// Groups the paths by host. The key `None` means all hosts.
pub(super) fn paths_by_host(patterns: &[Pattern]) -> BTreeMap<Option<String>, BTreeSet<String>> {
    let mut paths: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for pattern in patterns {
        if pattern.hosts.is_empty() {
            paths.entry(None).or_default().insert(pattern.path.clone());
        }
        for host in &pattern.hosts {
            paths
                .entry(Some(host.clone()))
                .or_default()
                .insert(pattern.path.clone());
        }
    }
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    fn routes(patterns: &[&str]) -> Vec<String> {
        let patterns: Vec<Pattern> = patterns.iter().map(|text| text.parse().unwrap()).collect();
        let shown = |(host, paths): (Option<String>, BTreeSet<String>)| {
            format!(
                "{} {}",
                host.unwrap_or_default(),
                Vec::from_iter(paths).join(",")
            )
        };
        paths_by_host(&patterns).into_iter().map(shown).collect()
    }

    #[test]
    fn translates_wildcards_and_escapes_the_rest() {
        assert_eq!(
            routes(&["https://*Shop.test/*"]),
            ["*.shop.test /**", "shop.test /**"]
        );
        assert_eq!(
            routes(&["a.test/api/*", "b.test"]),
            ["a.test /api/**", "b.test /**"]
        );
        assert_eq!(
            routes(&["a.test/v1.0*", "a.test/{a}"]),
            [r"a.test ~^/\{a\}$,~^/v1\.0"]
        );
        assert_eq!(routes(&["*/*", "a.test/*"]), [" /**", "a.test /**"]);
        for invalid in [
            "",
            "a.*.test/*",
            "a.test/*.js",
            "a.test/?a=1",
            "a.test:8080",
        ] {
            assert!(invalid.parse::<Pattern>().is_err(), "{invalid}");
        }
    }
}
