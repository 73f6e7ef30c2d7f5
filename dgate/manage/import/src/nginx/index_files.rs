//! Translates nginx's `index` directive without bypassing access control.
//!
//! nginx redirects internally to a directory's index file, which may select another location. The
//! `files` plugin would bypass that location and could expose the source of `index.php`. An index
//! file is therefore omitted if it has a *guard*: another location that restricts or processes it.

use super::action::Action;
use super::directives;
use super::expression::Expression;
use super::locations::{LocationEntry, LocationKind};
use super::paths::Paths;
use super::symbolic_request::SymbolicRequest;
use super::syntax::Directive;
use super::template::Template;
use crate::draft::ImportWarning;

/// Directives that make a location do more than serve files publicly.
const GUARDS: [&str; 11] = [
    "empty_gif",
    "proxy_pass",
    "return",
    "rewrite",
    "if",
    "deny",
    "auth_basic",
    "auth_request",
    "limit_except",
    "limit_req",
    "grpc_pass",
];

/// Returns the file names for the `index` setting of the `files` plugin.
pub(super) fn names(request: &SymbolicRequest<'_>, action: &mut Action) -> Vec<String> {
    let split_dirs = request.separate_dirs.as_deref().unwrap_or_default();
    let is_separate = |guard: &&LocationEntry| {
        guarded_dir(request, guard).is_some_and(|dir| split_dirs.contains(&dir))
    };
    let mut names = configured_names(request);
    names.retain(|name| {
        let is_served = is_static(name) && guards(request, name).iter().all(is_separate);
        if !is_served {
            let source_pos = &request
                .scope
                .get("index")
                .unwrap_or(request.block())
                .source_pos;
            let text = format!("the `index` {name} is omitted");
            action.warnings.push(ImportWarning::note(source_pos, text));
        }
        is_served
    });
    names
}

/// Splits off the directories with a guarded index file, so that other directories keep their
/// index. Returns `None` if there are none.
pub(super) fn split_by_guards<'a>(
    request: &SymbolicRequest<'a>,
) -> Option<Vec<SymbolicRequest<'a>>> {
    let Paths::Prefix(prefix) = &request.selection.paths else {
        return None;
    };
    let has_root = !request.scope.all_of(&["root", "alias"]).is_empty();
    let try_files = request.block().child("try_files");
    let has_index =
        try_files.is_none_or(|entries| entries.args.iter().any(|entry| entry.ends_with('/')));
    if request.separate_dirs.is_some()
        || request.path != Template::path()
        || !has_root
        || !has_index
    {
        return None;
    }
    let mut dirs = Vec::new();
    let mut has_wide_guard = false;
    for name in configured_names(request)
        .iter()
        .filter(|name| is_static(name))
    {
        for guard in guards(request, name) {
            match guarded_dir(request, guard) {
                Some(dir) if dirs.contains(&dir) => {}
                Some(dir) => dirs.push(dir),
                None => has_wide_guard |= !guard.paths.contains(&format!("{prefix}{name}")),
            }
        }
    }
    // If a guard covers an unknown set of directories, split off the top directory, which may still
    // keep its index.
    if has_wide_guard && prefix.ends_with('/') {
        dirs.push(Paths::Exact(prefix.clone()));
    }
    if dirs.is_empty() {
        return None;
    }
    let mut requests = Vec::new();
    for dir in &dirs {
        let mut part = request.clone();
        part.selection.paths = dir.clone();
        part.separate_dirs = Some(Vec::new());
        part.label.push_str(" folder");
        requests.push(part);
    }
    let mut others = request.clone();
    others.separate_dirs = Some(dirs);
    requests.push(others);
    Some(requests)
}

pub(super) fn configured_names(request: &SymbolicRequest<'_>) -> Vec<String> {
    let directives = request.scope.all("index");
    if directives.is_empty() {
        return vec!["index.html".to_owned()];
    }
    Vec::from_iter(directives.iter().flat_map(|index| index.args.clone()))
}

fn is_static(name: &str) -> bool {
    !name.contains(['$', '/']) && !name.ends_with(".php")
}

/// Returns a subdirectory of the selected prefix that contains all paths of the guarding location.
fn guarded_dir(request: &SymbolicRequest<'_>, guard: &LocationEntry<'_>) -> Option<Paths> {
    let selected_paths = &request.selection.paths;
    let Paths::Prefix(prefix) = selected_paths else {
        return None;
    };
    let start = match &guard.paths {
        Paths::Exact(path) | Paths::Prefix(path) => path.as_str(),
        Paths::Regex(regex) => {
            let source = regex
                .source()
                .trim_start_matches("(?i)")
                .strip_prefix('^')?;
            let is_special = |ch: char| !ch.is_ascii_alphanumeric() && !"/-_".contains(ch);
            source.split(is_special).next()?
        }
    };
    let (dir, _) = start.rsplit_once('/')?;
    if dir.len() <= prefix.len() {
        return None;
    }
    let paths = match &guard.paths {
        Paths::Regex(regex) if regex.source().starts_with("(?i)") => {
            // `alias` needs a prefix to remove.
            if request.scope.get("alias").is_some() {
                return None;
            }
            Paths::Regex(Expression::from_source(&format!("(?i)^{dir}/"))?)
        }
        _ => Paths::Prefix(format!("{dir}/")),
    };
    (paths.covers(&guard.paths) && selected_paths.covers(&paths)).then_some(paths)
}

/// Finds the locations that guard the index file `name` in any selected directory.
fn guards<'a>(request: &SymbolicRequest<'a>, name: &str) -> Vec<&'a LocationEntry<'a>> {
    let mut entries = locations_of_known_files(request, name);
    entries.extend(locations_in_subdirs(request, name));
    entries.retain(|entry| !is_current_location(request, entry) && is_guarded(entry));
    entries
}

/// Returns the locations that match the index file in the top directory, or in a directory whose
/// index file a location names explicitly.
fn locations_of_known_files<'a>(
    request: &SymbolicRequest<'a>,
    name: &str,
) -> Vec<&'a LocationEntry<'a>> {
    let selected_paths = &request.selection.paths;
    let dir = match selected_paths {
        Paths::Exact(path) | Paths::Prefix(path) => path.trim_end_matches('/'),
        Paths::Regex(_) => "",
    };
    let mut paths = vec![format!("{dir}/{name}")];
    for entry in request.locations {
        if let Paths::Exact(path) | Paths::Prefix(path) = &entry.paths
            && path
                .strip_suffix(name)
                .is_some_and(|dir| selected_paths.contains(dir))
        {
            paths.push(path.clone());
        }
    }
    let matching_location = |path: &String| {
        request
            .locations
            .iter()
            .find(|entry| entry.paths.contains(path))
    };
    let is_relevant = |entry: &&LocationEntry| {
        !matches!(selected_paths, Paths::Regex(_)) || matches!(entry.paths, Paths::Regex(_))
    };
    paths
        .iter()
        .filter_map(matching_location)
        .filter(is_relevant)
        .collect()
}

/// Finds locations such as `/private/index`, which match the index file but not its directory.
fn locations_in_subdirs<'a>(
    request: &SymbolicRequest<'a>,
    name: &str,
) -> Vec<&'a LocationEntry<'a>> {
    let selected_paths = &request.selection.paths;
    let matches_only_index_file = |entry: &&LocationEntry| match (&entry.paths, selected_paths) {
        (Paths::Exact(_), _) | (_, Paths::Exact(_)) => false,
        (Paths::Prefix(path), _) => path.rsplit_once('/').is_some_and(|(dir, start)| {
            !start.is_empty()
                && name.starts_with(start)
                && selected_paths.contains(&format!("{dir}/"))
        }),
        (Paths::Regex(regex), Paths::Prefix(prefix)) => regex.matches_only_the_file(prefix, name),
        (Paths::Regex(regex), Paths::Regex(_)) => regex.matches_only_the_file("/", name),
    };
    // A prefix location that covers the directories also covers their files, so nginx tries no
    // later location.
    let covers_selection = |entry: &LocationEntry| {
        matches!(entry.paths, Paths::Prefix(_)) && entry.paths.covers(selected_paths)
    };
    let earlier = request
        .locations
        .iter()
        .take_while(|entry| !covers_selection(entry));
    earlier.filter(matches_only_index_file).collect()
}

pub(super) fn is_current_location(
    request: &SymbolicRequest<'_>,
    entry: &LocationEntry<'_>,
) -> bool {
    let location = entry.blocks.last();
    location.is_some_and(|location| std::ptr::eq(*location, request.block()))
}

/// Returns whether a location does more than serve files publicly.
pub(super) fn is_guarded(entry: &LocationEntry<'_>) -> bool {
    let mut children = entry.blocks.iter().flat_map(|block| block.children());
    let guards = |child: &Directive| {
        GUARDS.contains(&child.name.as_str()) || !directives::is_known(&child.name)
    };
    !matches!(entry.role, LocationKind::Normal) || children.any(guards)
}
