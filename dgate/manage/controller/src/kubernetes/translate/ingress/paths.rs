//! Translates Ingress paths, including the `use-regex` and `rewrite-target` annotations.

use super::annotations::invalid;
use super::class::Class;
use super::rule::{PathRule, is_acme_challenge};
use super::variables;
use crate::kubernetes::objects::ingress::{Ingress, IngressPath, PathType};
use crate::kubernetes::translate::handler::RouteHandler;
use crate::kubernetes::translate::matcher::PathMatch;
use serde_json::{Map, json};

/// A path pattern and its number of capture groups, which become the parameters `g1`, `g2` and so
/// on.
pub(super) struct Location {
    pub(super) path: PathMatch,
    pub(super) groups: usize,
}

impl Location {
    /// Translates a path. If any Ingress on a host uses regular expressions, ingress-nginx matches
    /// all of the host's paths case-insensitively. DGate must do the same, or `/ADMIN` would bypass
    /// authentication on `/admin`.
    pub(super) fn new(
        ingress: &Ingress,
        class: Class,
        path: &IngressPath,
        host_has_regex: bool,
    ) -> Self {
        let text = path.text();
        let literal = regex::escape(text);
        let path = match path.path_type {
            PathType::Exact if host_has_regex => {
                PathMatch::exact(text).with_regex(&format!("(?i)^{literal}$"))
            }
            PathType::Exact => PathMatch::exact(text),
            _ if text == "/" => PathMatch::prefix(text),
            PathType::Prefix if host_has_regex && !ingress.uses_regex() => {
                let prefix = regex::escape(text.trim_end_matches('/'));
                PathMatch::prefix(text).with_regex(&format!("(?i)^{prefix}(?:/|$)"))
            }
            _ if host_has_regex => return Self::from_regex(text),
            PathType::Prefix => PathMatch::prefix(text),
            PathType::ImplementationSpecific if class == Class::Nginx => {
                PathMatch::text_prefix(text)
            }
            // Helm charts often use `/*` for compatibility with cloud load balancers.
            PathType::ImplementationSpecific => {
                PathMatch::prefix(text.strip_suffix("/*").unwrap_or(text))
            }
        };
        Self { path, groups: 0 }
    }

    /// The additional location for a path that [`Self::new`] matches literally, on a host with
    /// regular expressions.
    ///
    /// ingress-nginx treats every path of such a host as a pattern without an end anchor. A plain
    /// path is only widened like that if `restricts_access` is set, so that a public `/health` does
    /// not expose `/health-admin`.
    pub(super) fn from_literal_path(
        ingress: &Ingress,
        path: &IngressPath,
        restricts_access: bool,
    ) -> Option<Self> {
        let is_literal = match path.path_type {
            PathType::Exact => true,
            PathType::Prefix => !ingress.uses_regex(),
            PathType::ImplementationSpecific => false,
        };
        let text = path.text();
        let has_syntax = text.contains(|character| r"\+*?()|[]{}^$".contains(character));
        let is_widened = restricts_access && text != "/" && !is_acme_challenge(path);
        (is_literal && (has_syntax || is_widened)).then(|| Self::from_regex(text))
    }

    /// Ranks a regular expression by length, because ingress-nginx tries longer expressions first.
    fn from_regex(text: &str) -> Self {
        let (regex, groups) = name_groups(text);
        let path = PathMatch::text_prefix(text).with_regex(&format!("(?i)^{regex}"));
        Self { path, groups }
    }

    /// Adds a `rewrite-target`. It replaces the whole path, or redirects if it is a URL.
    pub(super) fn rewrite(
        &self,
        rule: &PathRule<'_>,
        target: &str,
        mut handler: RouteHandler,
    ) -> Result<RouteHandler, String> {
        let lookup = |name: &str| {
            variables::path_group(name, self.groups).or_else(|| variables::value(rule, name))
        };
        let target = variables::expand_url(target, lookup)
            .map_err(|cause| invalid("rewrite-target", &cause))?;
        if target.starts_with("http://") || target.starts_with("https://") {
            let has_query = target.contains('?') || target.contains("{request.uri}");
            let query = if has_query { "" } else { "?{request.query}" };
            return Ok(RouteHandler::default().with_redirect(302, &format!("{target}{query}")));
        }
        let (path, query) = target.split_once('?').unwrap_or((&target, ""));
        handler.set("upstream_path", if path.is_empty() { "/" } else { path });
        let mut config = json!({});
        // A final `?` drops the query of the request.
        if target.ends_with('?') {
            config["keep"] = json!({"query": []});
        }
        // Skip the original query, which is preserved automatically.
        let pairs = query
            .trim_end_matches('?')
            .split('&')
            .filter(|pair| !matches!(*pair, "" | "{request.query}"));
        let pairs = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        let added_parameters: Map<_, _> = pairs
            .map(|(name, value)| (name.to_owned(), json!(value)))
            .collect();
        if !added_parameters.is_empty() {
            config["append"] = json!({"query": added_parameters});
            config["placeholders"] = json!(true);
        }
        if config != json!({}) {
            handler.add_plugin("request-transform", config);
        }
        Ok(handler)
    }
}

/// Names each capturing group after its number, and returns their count. Only named groups are
/// parameters.
fn name_groups(regex: &str) -> (String, usize) {
    let mut named_regex = String::new();
    let mut count = 0;
    let mut is_in_class = false;
    let mut rest = regex;
    while let Some(first) = rest.chars().next() {
        let mut length = first.len_utf8();
        match first {
            '\\' => length += rest[1..].chars().next().map_or(0, char::len_utf8),
            '[' => is_in_class = true,
            ']' => is_in_class = false,
            _ => {}
        }
        match group_start(rest).filter(|_| !is_in_class) {
            Some(start) => {
                count += 1;
                length = start;
                named_regex += &format!("(?<g{count}>");
            }
            None => named_regex += &rest[..length],
        }
        rest = &rest[length..];
    }
    (named_regex, count)
}

/// The length of `(` or `(?<name>`, if the text starts with a capturing group.
fn group_start(text: &str) -> Option<usize> {
    let Some(special) = text.strip_prefix('(')?.strip_prefix('?') else {
        return Some(1);
    };
    let name = special.trim_start_matches('P').strip_prefix('<')?;
    if name.starts_with(['=', '!']) {
        return None;
    }
    Some(text.find('>')? + 1)
}
