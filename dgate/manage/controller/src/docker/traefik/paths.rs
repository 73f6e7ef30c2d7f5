//! Builds route path patterns for a Traefik rule. With a single `stripprefix` middleware, the
//! patterns also capture the remainder of the path.

use crate::resource::plugin;
use serde_json::{Value, json};

/// The paths that a rule matches.
#[derive(Clone)]
pub(super) enum Paths {
    Text(PathRule),
    /// A pattern in the gateway's syntax.
    Pattern(String),
}

impl Default for Paths {
    fn default() -> Self {
        Self::Text(PathRule::prefix("/"))
    }
}

impl Paths {
    pub(super) fn pattern(&self) -> String {
        match self {
            Self::Text(path) => RoutePath::new(path).pattern,
            Self::Pattern(pattern) => pattern.clone(),
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct PathRule {
    pub(super) text: String,
    /// Whether the whole path must match. Otherwise, `text` is a string prefix that ignores segment
    /// boundaries.
    pub(super) is_exact: bool,
}

impl PathRule {
    pub(super) fn prefix(text: &str) -> Self {
        Self {
            text: text.to_owned(),
            is_exact: false,
        }
    }

    /// Returns a rule for the paths that both rules match.
    fn intersect(&self, other: &Self) -> Option<Self> {
        let covers = |wide: &Self, narrow: &Self| {
            wide == narrow || (!wide.is_exact && narrow.text.starts_with(&wide.text))
        };
        if covers(self, other) {
            return Some(other.clone());
        }
        covers(other, self).then(|| self.clone())
    }
}

/// The path of one route.
pub(super) struct RoutePath {
    pattern: String,
    /// The prefix that the route removes. The pattern then has the parameter `rest`.
    stripped: Option<String>,
}

impl RoutePath {
    fn new(path: &PathRule) -> Self {
        let end = if path.is_exact { "$" } else { "" };
        let pattern = match path.text.as_str() {
            "/" if !path.is_exact => "/**".to_owned(),
            text => format!("~^{}{end}", regex::escape(text)),
        };
        Self {
            pattern,
            stripped: None,
        }
    }

    /// Builds a pattern that strips `prefix`. `path` must start with `prefix`.
    fn without_prefix(path: &PathRule, prefix: &str) -> Self {
        let remainder = &path.text[prefix.len()..];
        let (slash, remainder) = match remainder.strip_prefix('/') {
            Some(remainder) => ("/", remainder),
            None if remainder.is_empty() && !path.is_exact => ("/?", remainder),
            None => ("", remainder),
        };
        let more = if path.is_exact { "" } else { ".*" };
        Self {
            pattern: format!(
                "~^{}{slash}(?<rest>{}{more})$",
                regex::escape(prefix),
                regex::escape(remainder)
            ),
            stripped: Some(prefix.to_owned()),
        }
    }

    /// Sets the route's path and configures prefix stripping. The route must have a `plugins`
    /// array.
    pub(super) fn write_to(&self, route: &mut Value) {
        route["paths"] = json!([self.pattern]);
        let Some(prefix) = &self.stripped else {
            return;
        };
        let Some(plugins) = route["plugins"].as_array_mut() else {
            return;
        };
        // Encoding the brace prevents the prefix from being interpreted as a secret reference.
        let header = json!({"headers": {"x-forwarded-prefix": prefix.replace('{', "%7B")}});
        plugins.push(plugin("request-transform", json!({"append": header})));
        route["upstream_path"] = json!("/{rest}");
    }
}

/// Returns a pattern for each prefix that overlaps `path`, followed by one for any remaining paths.
pub(super) fn with_prefixes(path: &PathRule, prefixes: &[String]) -> Vec<RoutePath> {
    let mut routes = Vec::new();
    for prefix in prefixes {
        let Some(common) = path.intersect(&PathRule::prefix(prefix)) else {
            continue;
        };
        routes.push(RoutePath::without_prefix(&common, prefix));
        if common == *path {
            return routes;
        }
    }
    routes.push(RoutePath::new(path));
    routes
}
