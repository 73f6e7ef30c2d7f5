//! Translates a location that removes its own prefix, such as
//! `location ~ ^/static/\w+/(.*) { rewrite ^/static/\w+/(.*) /$1 last; }`.
//!
//! nginx re-enters the location for as long as the rewritten path still starts with the prefix. The
//! translation strips all repetitions with a single regex.

use super::expression::Expression;
use super::index_files::is_current_location;
use super::paths::Paths;
use super::pcre;
use super::symbolic_request::SymbolicRequest;
use super::syntax::Directive;
use super::template::{Template, TemplatePiece};

/// Returns the request after all `rewrite` iterations, or `None` if the location does not follow
/// this pattern.
pub(super) fn remove<'a>(
    request: &SymbolicRequest<'a>,
    rewrite: &Directive,
    regex: &Expression,
) -> Option<SymbolicRequest<'a>> {
    let location = request.location?;
    let is_only_directive = matches!(location.children(), [only] if std::ptr::eq(only, rewrite));
    let keeps_rest = rewrite.arg(1) == "/$1" && rewrite.arg(2) == "last";
    if !is_only_directive
        || !keeps_rest
        || request.path != Template::path()
        || !has_precedence_for_all_paths(request)
    {
        return None;
    }
    let Paths::Regex(selected_paths) = &request.selection.paths else {
        return None;
    };
    let prefix =
        stripped_prefix(regex).filter(|prefix| stripped_prefix(selected_paths) == Some(*prefix))?;
    let repeated_regex = Expression::from_source(&format!("^(?:{prefix})+/(.*)"))?;
    let rest = TemplatePiece::Group(repeated_regex.origin().to_owned(), 1);
    let mut after = request.clone();
    after.path = Template::from("/").followed_by(&rest.into());
    after.set_captures(&repeated_regex, vec![None, after.path.after(1)]);
    after.selection.paths = Paths::Regex(repeated_regex);
    after.finished_location = Some(location);
    after.needs_location = true;
    after.redirects += 1;
    Some(after)
}

/// Returns the part of the regex between `^` and `/(.*)`, if it matches unambiguously.
fn stripped_prefix(regex: &Expression) -> Option<&str> {
    let source = regex.source();
    let unanchored_source = source.trim_end_matches('$').trim_end_matches(r"\n?");
    let prefix = unanchored_source.strip_prefix('^')?.strip_suffix("/(.*)")?;
    let is_unambiguous =
        !prefix.contains(['.', '|', '(', '^']) && pcre::has_no_top_level_alternation(source);
    (prefix.starts_with('/') && is_unambiguous).then_some(prefix)
}

/// Returns whether this location wins for all of its paths, so that no other location can match an
/// intermediate path.
fn has_precedence_for_all_paths(request: &SymbolicRequest<'_>) -> bool {
    let selected_paths = &request.selection.paths;
    let entries = request.locations.iter();
    let mut overlapping = entries.filter(|entry| entry.paths.overlaps(selected_paths));
    let is_first = overlapping
        .next()
        .is_some_and(|entry| is_current_location(request, entry));
    is_first && overlapping.all(|entry| entry.paths.covers(selected_paths))
}
