//! Applies the correct response headers to directory requests.
//!
//! nginx redirects internally to a directory's index file, so the headers come from the location
//! that matches that file. For example, `location = /index.html { expires -1; }` also affects `/`.
//! DGate's `files` plugin does not redirect, so such directories need their own routes.
//!
//! This module simulates the redirect for each directory that the configuration mentions, and for
//! one sample subdirectory that represents all others. Each resulting `Outcome` pairs a set of
//! requests with its route action, and is kept only if that action differs from the default.

use super::action::{Action, is_literal_path};
use super::expression::Expression;
use super::locations::LocationKind;
use super::paths::Paths;
use super::steps::{self, Outcome};
use super::symbolic_request::SymbolicRequest;
use super::syntax::Directive;
use super::template::Template;
use super::{content, file_headers, file_requests, maps, responses};
use crate::draft::ImportWarning;
use crate::regex::escape;
use std::collections::BTreeSet;

/// Evaluates the next step of the configuration for a request.
type StepFn = fn(SymbolicRequest<'_>) -> Result<Vec<Outcome<'_>>, ImportWarning>;

/// Returns separate outcomes for the directories whose index file is handled differently from other
/// files under `action`.
pub(super) fn outcomes<'a>(
    request: &SymbolicRequest<'a>,
    action: &Action,
    step: StepFn,
) -> Vec<Outcome<'a>> {
    let lookup = request.file_lookup.as_deref().unwrap_or(request);
    let Some(name) = index_name(action) else {
        return Vec::new();
    };
    if lookup.path != Template::path() || action.depends_on_pattern() {
        return Vec::new();
    }
    let outcome = |paths: Paths, dir: &str| {
        let mut dirs = lookup.clone();
        dirs.selection.paths = paths;
        dirs.label.push_str(" index");
        dir_outcome(request, dirs, &format!("{dir}{name}"), action, step)
    };
    let has_action = |outcome: &Outcome<'_>, other: &Action| matches!(outcome, Outcome::Ends(_, candidate) if **candidate == *other);
    let subdirs_outcome =
        all_dirs_pattern(request).and_then(|(paths, example)| outcome(paths, &example));
    let subdirs_outcome =
        subdirs_outcome.filter(|subdirs_outcome| !has_action(subdirs_outcome, action));
    let default_action = match &subdirs_outcome {
        Some(Outcome::Ends(_, subdirs_action)) => subdirs_action.as_ref(),
        _ => action,
    };
    let mut outcomes = Vec::new();
    for dir in mentioned_dirs(request, name) {
        let candidate = outcome(Paths::Exact(dir.clone()), &dir);
        outcomes.extend(candidate.filter(|candidate| !has_action(candidate, default_action)));
    }
    outcomes.extend(subdirs_outcome);
    outcomes
}

/// Returns the outcome for a set of directories, using `file` as a representative index file.
fn dir_outcome<'a>(
    request: &SymbolicRequest<'a>,
    dirs: SymbolicRequest<'a>,
    file: &str,
    action: &Action,
    step: StepFn,
) -> Option<Outcome<'a>> {
    let mut locations = request.locations.iter();
    let entry = locations.find(|entry| entry.paths.contains(file))?;
    if !matches!(entry.role, LocationKind::Normal) {
        return None;
    }
    let index_request = match follow_index_redirect(&dirs, file, step)? {
        Outcome::Continues(index_request) => index_request,
        Outcome::Ends(_, response) => {
            // A redirect may contain the path, which is only a sample when several directories are
            // selected.
            let is_one_folder = matches!(dirs.selection.paths, Paths::Exact(_));
            if !is_one_folder && response.is_redirect() {
                return None;
            }
            let lookup_request = file_requests::with_lookup_methods(&dirs)?;
            return Some(Outcome::Ends(lookup_request, response));
        }
    };
    let mut index = dirs;
    index.scope = index_request.scope;
    index.variables = index_request.variables;
    Some(outcome_with_index_headers(index, action))
}

/// Follows the internal redirect to `file`, until nginx responds or would serve it.
fn follow_index_redirect<'a>(
    dirs: &SymbolicRequest<'a>,
    file: &str,
    step: StepFn,
) -> Option<Outcome<'a>> {
    let directive = Directive {
        name: "index".to_owned(),
        args: vec![file.to_owned()],
        block: None,
        source_pos: dirs.block().source_pos.clone(),
    };
    let mut start = dirs.clone();
    start.checked_scopes.push(dirs.scope.clone());
    let mut outcomes = steps::internal_redirect(start, &directive).ok()?;
    if let Some(Outcome::Continues(redirected)) = outcomes.first_mut() {
        redirected.query = dirs.query.clone();
    }
    // Conditions unrelated to the path were already applied by earlier splits.
    let covers_all_dirs = |outcome: &Outcome<'_>| {
        let (Outcome::Continues(request) | Outcome::Ends(request, _)) = outcome;
        request.selection.covers(&dirs.selection)
    };
    loop {
        let request = match outcomes.into_iter().find(covers_all_dirs)? {
            Outcome::Continues(request) => request,
            ended => return Some(ended),
        };
        if !request.script.is_empty() || request.needs_location {
            outcomes = step(request).ok()?;
            continue;
        }
        let Some(requests) = maps::split(&request, &content::arguments(&request)) else {
            return Some(Outcome::Continues(request));
        };
        outcomes = steps::continuing(requests);
    }
}

/// Returns `action` with the response headers of the index file's location.
fn outcome_with_index_headers<'a>(index: SymbolicRequest<'a>, action: &Action) -> Outcome<'a> {
    let mut index_action = action.clone();
    index_action.plugins.retain(|plugin| plugin == "compress");
    responses::add_headers_to_content(&index, &mut index_action);
    let others = action
        .plugins
        .iter()
        .filter(|plugin| *plugin != "compress" && plugin["name"] != "response-transform");
    index_action.plugins.extend(others.cloned());
    if let Some(files) = index_action.plugins.last_mut() {
        file_headers::set_cache_control(&index, &mut files["config"]);
    }
    index_action.warnings.clone_from(&action.warnings);
    Outcome::ended(index, Ok(index_action))
}

fn index_name(action: &Action) -> Option<&str> {
    let mut plugins = action.plugins.iter();
    let files = plugins.find(|plugin| plugin["name"] == "files")?;
    match files["config"].get("index") {
        Some(names) => names[0].as_str(),
        None => Some("index.html"),
    }
}

fn top_dir(request: &SymbolicRequest<'_>) -> Option<String> {
    let selected_paths = &request.selection.paths;
    let (Paths::Exact(start) | Paths::Prefix(start)) = selected_paths else {
        return None;
    };
    let dir = format!("{}/", start.trim_end_matches('/'));
    selected_paths.contains(&dir).then_some(dir)
}

/// Returns a pattern for all directories, and a sample path that the configuration is unlikely to
/// mention.
fn all_dirs_pattern(request: &SymbolicRequest<'_>) -> Option<(Paths, String)> {
    let dir = top_dir(request)?;
    let example = format!("{dir}folder/");
    if !request.selection.paths.contains(&example) {
        return None;
    }
    let regex = Expression::from_source(&format!("^{}(?:.*/)?$", escape(&dir)))?;
    Some((Paths::Regex(regex), example))
}

/// Returns the top directory and every directory whose index file appears in a `location`, `if` or
/// `map`.
fn mentioned_dirs(request: &SymbolicRequest<'_>, name: &str) -> BTreeSet<String> {
    let mut words = Vec::new();
    collect_condition_args(request.server.block, &mut words);
    let directives = request.http.directives.iter();
    for map in directives.filter(|directive| directive.name == "map") {
        words.extend(map.children().iter().map(|entry| entry.name.as_str()));
    }
    let mut dirs = BTreeSet::from_iter(top_dir(request));
    for word in words {
        let path = word.replace(['~', '*', '^', '\\', '$', ')'], "");
        if let Some(dir) = path.strip_suffix(name)
            && dir.ends_with('/')
            && is_literal_path(dir)
            && request.selection.paths.contains(dir)
        {
            dirs.insert(dir.to_owned());
        }
    }
    dirs
}

fn collect_condition_args<'a>(block: &'a Directive, words: &mut Vec<&'a str>) {
    for child in block.children() {
        if matches!(child.name.as_str(), "location" | "if") {
            words.extend(child.args.iter().map(String::as_str));
            collect_condition_args(child, words);
        }
    }
}
