//! Translates an nginx location that contains both `try_files` and `proxy_pass`.
//!
//! nginx serves no files in this case. It proxies the request if the file exists, and uses the
//! fallback otherwise. A route cannot make that distinction, so both branches must behave
//! identically, or the file must never exist.

use super::action::Action;
use super::steps::{self, Outcome};
use super::symbolic_request::SymbolicRequest;
use super::syntax::Directive;
use super::{handlers, page_locations, static_files};
use crate::draft::ImportWarning;

pub(super) fn serve<'a>(
    mut request: SymbolicRequest<'a>,
    pass: &Directive,
    try_files: &Directive,
) -> Result<Vec<Outcome<'a>>, ImportWarning> {
    let last = try_files.args.last().map_or("", String::as_str);
    if finds_nothing(&request) && !last.starts_with('=') {
        request.checked_scopes.push(request.scope.clone());
        return steps::internal_redirect(request, try_files);
    }
    let mut action = handlers::upstream(&request, pass)?;
    if !fallback_is_equivalent(&request, last, &action) {
        let text = "`try_files` combined with `proxy_pass` cannot be translated: nginx proxies only the requests whose file exists. \
            To proxy all requests, remove `try_files` and import again";
        action
            .warnings
            .push(ImportWarning::blocking(&try_files.source_pos, text));
    }
    Ok(vec![Outcome::ended(request, Ok(action))])
}

/// Returns whether the lookup always fails, because there is no root or the entries are assumed not
/// to exist.
fn finds_nothing(request: &SymbolicRequest<'_>) -> bool {
    let tried = static_files::tried_files(request).unwrap_or_default();
    // A directory entry can match nginx's default root.
    let tries_folder = tried
        .iter()
        .any(|file| file.is_empty() || file.ends_with('/'));
    !tries_folder
        && !static_files::tries_requested_file(request)
        && !static_files::tries_fixed_file(request)
}

/// Returns whether the named location `last` handles requests the same way as the current block.
fn fallback_is_equivalent(
    request: &SymbolicRequest<'_>,
    last: &str,
    current_action: &Action,
) -> bool {
    let tried = static_files::tried_files(request).unwrap_or_default();
    let keeps_path = tried
        .iter()
        .all(|file| matches!(file.as_str(), "$uri" | "$uri/"));
    if !keeps_path || !last.starts_with('@') {
        return false;
    }
    let Some(fallback_request) =
        page_locations::enter(request, last).filter(page_locations::always_proxies)
    else {
        return false;
    };
    let fallback_action = fallback_request
        .pass_directive()
        .map(|pass| handlers::upstream(&fallback_request, pass));
    let Some(Ok(mut fallback_action)) = fallback_action else {
        return false;
    };
    if crate::draft::has_blocking_warning(&fallback_action.warnings) {
        return false;
    }
    fallback_action
        .warnings
        .clone_from(&current_action.warnings);
    fallback_action == *current_action
}
