//! Resolves nginx file paths whose directory contains a variable, as in `root /srv/$host` and
//! `try_files /$host/public/$uri @app`.
//!
//! The `files` plugin needs a constant root. Requests are therefore split by host, which makes
//! `$host` a constant in each route. Constant directory prefixes in `try_files` move into the root,
//! and capture groups become a path rewrite.

use super::hosts::Host;
use super::symbolic_request::{SymbolicRequest, variables_in};
use super::syntax::{Directive, directives_named};
use super::template::{Template, TemplatePiece};
use crate::draft::ImportWarning;

/// Limits the hosts discovered on disk, because each one needs separate routes.
const MAX_HOSTS_ON_DISK: usize = 100;

pub(super) const UNKNOWN_HOSTS: &str = "file paths containing `$host` are translated only for names in `server_name` and hosts with an existing directory: add other sites to `server_name` and import again";

/// Returns whether a `root` or `try_files` directive uses `$host`.
pub(super) fn uses_host(directive: &Directive) -> bool {
    let mut variables = directive.args.iter().flat_map(|arg| variables_in(arg));
    matches!(directive.name.as_str(), "root" | "try_files") && variables.any(|name| name == "host")
}

/// Returns whether `try_files /$host/$uri @app` always falls through because no directory is known
/// for the host.
pub(super) fn lacks_host_dir(request: &SymbolicRequest<'_>, try_files: &Directive) -> bool {
    let Some((last, files)) = try_files.args.split_last() else {
        return false;
    };
    only_host(request).is_none()
        && last.starts_with('@')
        && files
            .iter()
            .all(|file| variables_in(file) == ["host", "uri"])
}

/// Returns the hosts that have a directory on this machine, such as `a.test` for
/// `/srv/$host/public$uri`.
fn hosts_on_disk(request: &SymbolicRequest<'_>) -> Option<Vec<Host>> {
    let first_file = request
        .block()
        .child("try_files")
        .map_or("", |files| files.arg(0));
    let path = format!("{}{first_file}", request.scope.value("root")?).replace("${host}", "$host");
    let (parent, subdirectory) = path.split_once("/$host")?;
    let subdirectory = subdirectory.split('$').next()?.trim_matches('/');
    let entries = std::fs::read_dir(request.http.dir.join(parent))
        .ok()?
        .flatten();
    let sites = entries.filter(|entry| entry.path().join(subdirectory).is_dir());
    let mut names = Vec::from_iter(sites.filter_map(|entry| entry.file_name().into_string().ok()));
    names.retain(|name| Host::from_server_name(name) == Some(vec![Host::Exact(name.clone())]));
    names.sort();
    Some(
        names
            .into_iter()
            .take(MAX_HOSTS_ON_DISK)
            .map(Host::Exact)
            .collect(),
    )
}

/// Splits requests into one set per exact host name and one for all other hosts. Returns `None` if
/// file paths do not depend on the host.
pub(super) fn split_by_host<'a>(request: &SymbolicRequest<'a>) -> Option<Vec<SymbolicRequest<'a>>> {
    let mut directives = request.scope.all("root");
    directives.extend(request.block().child("try_files"));
    if request.is_split_by_host || !directives.into_iter().any(uses_host) {
        return None;
    }
    let selected_hosts = &request.selection.hosts;
    let names = directives_named(request.server.block.children(), "server_name")
        .flat_map(|names| &names.args);
    let server_hosts = names
        .filter_map(|name| Host::from_server_name(name))
        .flatten();
    let is_exact = |host: &Host| matches!(host, Host::Exact(_));
    let mut groups = Vec::new();
    for host in server_hosts
        .chain(selected_hosts.clone())
        .chain(hosts_on_disk(request).unwrap_or_default())
        .filter(is_exact)
    {
        let is_selected = selected_hosts.iter().any(|hosts| hosts.covers(&host));
        let group = vec![host];
        if is_selected && !groups.contains(&group) {
            groups.push(group);
        }
    }
    if groups.is_empty() {
        return None;
    }
    let mut others = selected_hosts.clone();
    others.retain(|host| !is_exact(host));
    if !others.is_empty() {
        groups.push(others);
    }
    let with_hosts = |hosts| {
        let mut part = request.clone();
        part.selection.hosts = hosts;
        part.is_split_by_host = true;
        if let Some(host) = only_host(&part) {
            part.label = format!("{} {host}", request.label);
        }
        part
    };
    Some(groups.into_iter().map(with_hosts).collect())
}

fn only_host<'v>(request: &'v SymbolicRequest<'_>) -> Option<&'v str> {
    match request.selection.hosts.as_slice() {
        [Host::Exact(name)] => Some(name),
        _ => None,
    }
}

/// Like [`SymbolicRequest::constant`], but also resolves `$host` if only one host is selected.
pub(super) fn constant(
    request: &SymbolicRequest<'_>,
    directive: &Directive,
    text: &str,
) -> Result<String, ImportWarning> {
    with_known_host(request).constant(directive, text)
}

fn with_known_host<'a>(request: &SymbolicRequest<'a>) -> SymbolicRequest<'a> {
    let mut resolved_request = request.clone();
    if let Some(host) = only_host(request) {
        resolved_request
            .variables
            .insert("host".to_owned(), Some(host.into()));
    }
    resolved_request
}

/// A `try_files` whose entries share a prefix with capture groups, as in
/// `try_files /zip/$1 /zip/$1.zip =404`.
pub(super) struct CapturedPath {
    pub(super) path: Template,
    /// The entries, with `path` replaced by `$uri`.
    pub(super) files: Vec<String>,
}

/// Extracts the common prefix of the `try_files` entries if it depends on capture groups.
pub(super) fn captured_path(request: &SymbolicRequest<'_>) -> Option<CapturedPath> {
    let directive = request.block().child("try_files")?;
    let (_, tried) = directive.args.split_last()?;
    let variable_entries = tried.iter().filter(|file| file.contains('$'));
    let common_prefix = variable_entries.min_by_key(|file| file.len())?;
    let reads_uri = variables_in(common_prefix).iter().any(|name| name == "uri");
    if reads_uri || common_prefix.ends_with('/') || request.scope.get("alias").is_some() {
        return None;
    }
    let path = with_known_host(request)
        .expand(directive, common_prefix)
        .ok()?;
    let is_path_piece = |piece: &TemplatePiece| {
        matches!(
            piece,
            TemplatePiece::Text(_) | TemplatePiece::PathAfter(_) | TemplatePiece::Group(..)
        )
    };
    if path.constant().is_some() || !path.pieces().iter().all(is_path_piece) {
        return None;
    }
    let mut files = Vec::new();
    for file in tried {
        match file.strip_prefix(common_prefix.as_str()) {
            Some(suffix) if suffix.is_empty() || suffix.starts_with(['.', '/']) => {
                files.push(format!("$uri{suffix}"))
            }
            _ if file.contains('$') => return None,
            _ => files.push(file.clone()),
        }
    }
    Some(CapturedPath { path, files })
}

/// The `try_files` entries except the final fallback, with constant variables substituted.
pub(super) struct TriedFiles {
    /// The directory prefix shared by all entries that contain `$uri`. It is stripped from `files`.
    pub(super) dir: String,
    pub(super) files: Vec<String>,
}

impl TriedFiles {
    pub(super) fn new(request: &SymbolicRequest<'_>, tried: &[String]) -> Self {
        let resolve =
            |file: &String| substitute_constants(request, file).unwrap_or_else(|| file.clone());
        let mut files = Vec::from_iter(tried.iter().map(resolve));
        let dir = shared_dir(request, &files).unwrap_or_default();
        for file in files.iter_mut().filter(|file| file.contains("$uri")) {
            file.replace_range(..dir.len(), "");
        }
        Self { dir, files }
    }
}

fn substitute_constants(request: &SymbolicRequest<'_>, file: &str) -> Option<String> {
    let directive = request.block().child("try_files")?;
    let file = file.replace("${uri}", "$uri");
    let (before, after) = file.split_once("$uri")?;
    let before = constant(request, directive, before).ok()?;
    let after = constant(request, directive, after).ok()?;
    Some(format!("{}$uri{after}", before.trim_end_matches('/')))
}

fn shared_dir(request: &SymbolicRequest<'_>, files: &[String]) -> Option<String> {
    let mut dirs = files
        .iter()
        .filter_map(|file| Some(file.split_once("$uri")?.0));
    let first = dirs.next()?;
    let is_folder = first.starts_with('/') && !first.contains('$');
    let has_alias = request.scope.get("alias").is_some();
    (is_folder && !has_alias && dirs.all(|dir| dir == first)).then(|| first.to_owned())
}
