//! The behavior of a route imported from nginx: its fields, plugins and service.

use super::paths::Paths;
use super::template::{Template, TemplatePiece};
use crate::draft::{ImportWarning, has_blocking_warning};
use crate::literals::{encode_braces, literal};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;

const REJECTING_PLUGINS: [&str; 5] = [
    "basic-auth",
    "forward-auth",
    "ip-restriction",
    "rate-limit",
    "concurrency-limit",
];

/// How a route handles the requests that it matches.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Action {
    /// Fields of the route, such as `strip_path`.
    pub(super) fields: Map<String, Value>,
    pub(super) plugins: Vec<Value>,
    pub(super) service: Option<Service>,
    /// The source of a module that handles requests for missing files.
    pub(super) handler: Option<String>,

    /// The source of a module that modifies upstream cookies.
    pub(super) cookie_module: Option<String>,
    /// Whether this action redirects `/app` to the proxied location `/app/`.
    pub(super) adds_slash: bool,
    /// The request body limit, or 0 for no limit. `None` if nginx responds before checking the
    /// size.
    pub(super) max_body: Option<u64>,

    /// Whether the route's prefix pattern must capture the `rest` parameter.
    pub(super) uses_rest: bool,
    /// The capture groups of the path regex that must become named parameters.
    pub(super) used_groups: BTreeSet<usize>,
    /// The groups of host regexes that the action uses, as pairs of the regex's origin and the
    /// group number.
    pub(super) used_host_groups: BTreeSet<(String, usize)>,
    pub(super) warnings: Vec<ImportWarning>,
}

#[derive(Clone, PartialEq)]
pub(super) struct Service {
    /// The string from which the service name is derived.
    pub(super) label: String,
    pub(super) fields: Value,
}

impl Action {
    pub(super) fn add_plugin(&mut self, name: &str, config: Value) {
        if config.as_object().is_none_or(Map::is_empty) {
            self.plugins.push(json!(name));
        } else {
            self.plugins.push(json!({"name": name, "config": config}));
        }
    }

    /// Returns whether the behavior depends on the route's path pattern.
    pub(super) fn depends_on_pattern(&self) -> bool {
        self.uses_rest || !self.used_groups.is_empty() || self.fields.contains_key("strip_path")
    }

    pub(super) fn has_files(&self) -> bool {
        self.plugins
            .iter()
            .any(|plugin| plugin["name"] == "files" && plugin["config"]["accel_redirect"].is_null())
    }

    /// Resolves dot segments and `%2F` before rewriting, so that requests cannot escape the new
    /// prefix.
    pub(super) fn normalize_path(&mut self) {
        self.fields.insert("normalize_path".to_owned(), json!(true));
    }

    pub(super) fn is_redirect(&self) -> bool {
        self.plugins
            .iter()
            .any(|plugin| plugin["name"] == "redirect")
    }

    /// Whether the route itself responds with a 2xx status, as for `return 200`.
    pub(super) fn has_fixed_success(&self) -> bool {
        self.plugins.iter().any(|plugin| {
            let is_mock = *plugin == "mock" || plugin["name"] == "mock";
            is_mock
                && plugin["config"]["status"]
                    .as_u64()
                    .is_none_or(|status| status < 300)
        })
    }

    pub(super) fn may_reject(&self) -> bool {
        has_blocking_warning(&self.warnings) || self.plugins.iter().any(may_reject)
    }

    /// Returns whether this action may serve a request that `other` rejects or does not forward.
    pub(super) fn is_more_permissive_than(&self, other: &Self) -> bool {
        if has_blocking_warning(&self.warnings)
            || self.is_redirect()
            || self.plugins.iter().any(is_error)
        {
            return false;
        }
        let is_missing = |plugin: &Value| may_reject(plugin) && !self.plugins.contains(plugin);
        has_blocking_warning(&other.warnings)
            || other.plugins.iter().any(is_missing)
            || (self.service.is_some() && other.service.is_none())
    }

    pub(super) fn has_same_path_rewrite(&self, other: &Self) -> bool {
        ["strip_path", "upstream_path"]
            .iter()
            .all(|field| self.fields.get(*field) == other.fields.get(*field))
    }

    /// Renders a template with DGate placeholders. Returns `None` if a route with `paths` cannot
    /// capture a required value.
    pub(super) fn render(&mut self, template: &Template, paths: &Paths) -> Option<String> {
        self.render_as(template, paths, false)
    }

    /// Like [`Self::render`], for a redirect URL. As in nginx, parts of the request URL are
    /// inserted into the query without encoding.
    pub(super) fn render_url(&mut self, template: &Template, paths: &Paths) -> Option<String> {
        self.render_as(template, paths, true)
    }

    fn render_as(&mut self, template: &Template, paths: &Paths, is_url: bool) -> Option<String> {
        let mut text = String::new();
        for piece in template.pieces() {
            let is_raw = is_url && text.contains('?');
            let raw = if is_raw { "raw." } else { "" };
            let raw_parameter = if is_raw { "raw.params." } else { "" };
            match (piece, paths) {
                (TemplatePiece::Text(part), _) => text.push_str(&literal(part)),
                (TemplatePiece::Query, _) if is_raw && !text.ends_with(['?', '&']) => {
                    text.push_str("{raw.request.query}")
                }
                (TemplatePiece::Query, _) => text.push_str("{request.query}"),
                (TemplatePiece::Placeholder(name), _) if is_raw => {
                    text.push_str(&format!("{{{}}}", raw_value(name)))
                }
                (TemplatePiece::Placeholder(name), _) => text.push_str(&format!("{{{name}}}")),
                (TemplatePiece::PathAfter(0), _) => {
                    text.push_str(&format!("{{{raw}request.path}}"))
                }
                // Non-regex routes use `{rest}` instead, which can drop repeated leading slashes as
                // nginx does.
                (TemplatePiece::PathAfter(1), Paths::Regex(_)) if text.ends_with('/') => {
                    text.pop();
                    text.push_str(&format!("{{{raw}request.path}}"));
                }
                (TemplatePiece::PathAfter(skipped), Paths::Exact(path)) => {
                    text.push_str(&literal(path.get(*skipped..)?))
                }
                (TemplatePiece::PathAfter(skipped), Paths::Prefix(prefix)) => {
                    text.push_str(&literal(prefix.get(*skipped..)?));
                    text.push_str(&format!("{{{raw_parameter}rest}}"));
                    self.uses_rest = true;
                }
                (TemplatePiece::Group(origin, number), Paths::Regex(regex))
                    if regex.origin() == origin =>
                {
                    text.push_str(&format!("{{{raw_parameter}p{number}}}"));
                    self.used_groups.insert(*number);
                }
                (TemplatePiece::HostGroup(origin, number), _) => {
                    text.push_str(&format!("{{host{number}}}"));
                    self.used_host_groups.insert((origin.clone(), *number));
                }
                _ => return None,
            }
        }
        let text = text.replace("{raw.request.path}?{request.query}", "{raw.request.uri}");
        Some(text.replace("{request.path}?{request.query}", "{request.uri}"))
    }

    /// Rewrites the request path to `path`. Returns the prefix that the caller must add to the
    /// service URL or file root.
    pub(super) fn set_path(&mut self, path: &Template, paths: &Paths) -> Option<String> {
        match (path.pieces(), path.for_paths(paths).pieces(), paths) {
            // The path is unchanged. `PathAfter(0)` stands for the entire request path.
            ([TemplatePiece::PathAfter(0)], ..) => return Some(String::new()),
            (_, [TemplatePiece::Text(new)], Paths::Exact(old)) if new == old => {
                return Some(String::new());
            }
            // A constant prefix is prepended.
            ([TemplatePiece::Text(base), TemplatePiece::PathAfter(0)], ..)
                if !base.ends_with('/') =>
            {
                return Some(base.clone());
            }
            // The location's prefix is kept or replaced, and the rest of the path is preserved.
            (
                _,
                [TemplatePiece::Text(start), TemplatePiece::PathAfter(_)],
                Paths::Prefix(prefix),
            ) => {
                if let Some(base) = start.strip_suffix(prefix.as_str()) {
                    return Some(base.to_owned());
                }
                if let Some(base) = start.strip_suffix('/')
                    && prefix.ends_with('/')
                    && is_literal_path(prefix)
                {
                    self.fields.insert("strip_path".to_owned(), json!(true));
                    return Some(base.to_owned());
                }
            }
            _ => {}
        }
        self.set_upstream_path(path, paths)?;
        Some(String::new())
    }

    pub(super) fn set_upstream_path(&mut self, path: &Template, paths: &Paths) -> Option<()> {
        let text = self.render(path, paths)?;
        let text = encode_braces(&text);
        let text = if text.is_empty() {
            "/".to_owned()
        } else {
            text
        };
        if !text.starts_with(['/', '{']) {
            return None;
        }
        self.fields.insert("upstream_path".to_owned(), json!(text));
        Some(())
    }
}

/// Returns the raw variant of a placeholder for part of the request URL. Other placeholders stay
/// encoded.
fn raw_value(placeholder: &str) -> String {
    if let Some(name) = placeholder.strip_prefix("request.query.") {
        return format!("raw.request.raw_query.{name}");
    }
    if placeholder == "request.header.host" {
        return format!("raw.{placeholder}");
    }
    placeholder.to_owned()
}

fn is_error(plugin: &Value) -> bool {
    plugin["config"]["status"].as_u64().unwrap_or_default() >= 400
}

fn may_reject(plugin: &Value) -> bool {
    is_error(plugin) || REJECTING_PLUGINS.iter().any(|name| plugin["name"] == *name)
}

/// Returns whether `path` can be used literally as a path pattern.
pub(super) fn is_literal_path(path: &str) -> bool {
    let is_literal_char = |ch: char| ch.is_ascii_alphanumeric() || "/-._~".contains(ch);
    let has_dot_segment = path.split('/').any(|segment| matches!(segment, "." | ".."));
    path.starts_with('/')
        && path.chars().all(is_literal_char)
        && !path.contains("//")
        && !has_dot_segment
}
