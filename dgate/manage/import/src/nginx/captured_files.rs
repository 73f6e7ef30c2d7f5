//! Translates an nginx `try_files` that uses a capture group, such as `try_files /media/$1 @app` in
//! `location ~ ^/files/(.*)$`.
//!
//! In DGate, the `files` plugin and the upstream receive the same path. The route therefore
//! rewrites the path to `/$1`, and `/media` is appended to the plugin's root and `/files` to the
//! service URL.

use super::action::{Action, is_literal_path};
use super::paths::Paths;
use super::pcre_scanner::top_level_chars;
use super::static_files;
use super::symbolic_request::SymbolicRequest;
use super::syntax::Directive;
use super::template::{Template, TemplatePiece};
use serde_json::json;

/// A path split into the suffix that the files and the upstream share, and their separate prefixes.
pub(super) struct CapturedFiles {
    /// The upstream's path prefix, which precedes `rest`.
    pub(super) upstream_prefix: String,
    pub(super) rest: Template,
    /// The root directory for each `try_files` entry.
    roots: Vec<String>,
}

impl CapturedFiles {
    /// Returns `None` unless the upstream path and all file paths share a suffix.
    pub(super) fn find(request: &SymbolicRequest<'_>, upstream_path: &Template) -> Option<Self> {
        let lookup = request.file_lookup.as_deref()?;
        let Paths::Regex(regex) = &request.selection.paths else {
            return Self::from_alias(lookup, &request.selection.paths, upstream_path);
        };
        if *upstream_path != Template::path() {
            return None;
        }
        let upstream_prefix = text_before_group(regex.source())?.to_owned();
        let group = TemplatePiece::Group(regex.origin().to_owned(), 1);
        let try_files = lookup.block().child("try_files")?;
        let roots = static_files::tried_files(lookup)?
            .iter()
            .map(|file| file_root(lookup, try_files, file, &group))
            .collect::<Option<_>>()?;
        let rest = Template::from("/").followed_by(&group.into());
        Some(Self {
            upstream_prefix,
            rest,
            roots,
        })
    }

    /// Handles `alias` with `try_files $uri @app`. The `files` plugin is then added in the same way
    /// as for `root`.
    fn from_alias(
        lookup: &SymbolicRequest<'_>,
        paths: &Paths,
        upstream_path: &Template,
    ) -> Option<Self> {
        let Paths::Prefix(prefix) = paths else {
            return None;
        };
        let upstream_path = upstream_path.for_paths(paths);
        let [
            TemplatePiece::Text(upstream_prefix),
            TemplatePiece::PathAfter(_),
        ] = upstream_path.pieces()
        else {
            return None;
        };
        let mut files_action = Action::default();
        static_files::config(lookup, paths, &mut files_action).ok()??;
        files_action.fields.get("strip_path")?;
        Some(Self {
            upstream_prefix: upstream_prefix.strip_suffix('/')?.to_owned(),
            rest: Template::from("/").followed_by(&TemplatePiece::PathAfter(prefix.len()).into()),
            roots: Vec::new(),
        })
    }

    pub(super) fn add_plugins(&self, action: &mut Action) {
        for root in &self.roots {
            let config = json!({"root": root, "index": [], "strict": true});
            action.add_plugin("files", config);
        }
    }
}

/// Returns the text before a group that captures the rest of the path, such as `/files` for
/// `^/files/(.*)$`.
fn text_before_group(source: &str) -> Option<&str> {
    let (upstream_prefix, group) = source
        .strip_prefix('^')?
        .strip_suffix(")$")?
        .split_once('(')?;
    let group_closes_early = top_level_chars(group).iter().any(|(_, ch)| *ch == ')');
    if group_closes_early
        || group.starts_with('?')
        || !is_literal_path(upstream_prefix)
        || upstream_prefix.contains('.')
    {
        return None;
    }
    upstream_prefix.strip_suffix('/')
}

/// Returns the directory on disk for a `try_files` entry of the form `/dir/$1`. `lookup` is the
/// request state in the location with `try_files`.
fn file_root(
    lookup: &SymbolicRequest<'_>,
    try_files: &Directive,
    file: &str,
    group: &TemplatePiece,
) -> Option<String> {
    let path = lookup.expand(try_files, file).ok()?;
    let (root, path) = static_files::resolve_file_path(lookup, &path).ok()??;
    let dir = path.start().strip_suffix('/')?;
    let has_alias = lookup.scope.get("alias").is_some();
    (path.pieces().get(1..)? == std::slice::from_ref(group) && !has_alias)
        .then(|| format!("{root}{dir}"))
}
