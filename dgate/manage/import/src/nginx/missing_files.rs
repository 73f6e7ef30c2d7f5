//! Translates nginx `try_files` fallbacks that target a named location with `return`, or a fixed
//! proxied path such as `/app`.
//!
//! The `mock` and `redirect` plugins would respond before `files` can look for a file, so their
//! response is converted into a 404 error page.
//!
//! In this module, `lookup` is the request's state in the location that looks for the file, and
//! `request` is its state in the fallback location.

use super::action::Action;
use super::error_pages;
use super::file_headers;
use super::file_tests::tests_file;
use super::static_files;
use super::symbolic_request::SymbolicRequest;
use super::syntax::{Directive, directives_named};
use super::template::Template;
use super::upstreams::Target;
use crate::draft::ImportWarning;
use serde_json::{Value, json};

/// Converts the action's final `mock` or `redirect` plugin into a fallback if nginx tries files
/// first.
pub(super) fn add_file_lookup(request: &SymbolicRequest<'_>, action: Action) -> Action {
    let Some(lookup) = request.file_lookup.as_deref() else {
        return action;
    };
    if let Some(action) = try_add_file_lookup(lookup, request, action.clone()) {
        return action;
    }
    // `limit_except GET` applies only to methods that cannot read a static file, so skipping the
    // file lookup needs no warning.
    let is_for_other_methods = request
        .branch
        .is_some_and(|block| block.name == "limit_except" && block.has_arg("GET"));
    if is_for_other_methods {
        return action;
    }
    let mut action = action;
    action.warnings.push(omitted_files_warning(lookup));
    action
}

/// Whether the upstream gets the same path for all requests, and the route has no handler yet.
pub(super) fn has_fixed_path(action: &Action) -> bool {
    let path = action.fields.get("upstream_path").and_then(Value::as_str);
    path.is_some_and(|path| !path.contains(['{', '?'])) && action.handler.is_none()
}

/// Replaces `upstream_path` with a module, so that `files` gets the client's path.
pub(super) fn move_path_to_handler(action: &mut Action) {
    let path = action.fields.remove("upstream_path").unwrap_or_default();
    action.handler = Some(format!(
        "export const position = \"last\";

export const requestHandler: RequestHandler = (ctx) => {{
  const url = new URL(ctx.request.url);
  url.pathname = {path};
  return ctx.next(new Request(url, ctx.request));
}};
"
    ));
}

/// Returns the file path if `rewrite (.*) /$1` only prepends a second slash to it. The translation
/// forwards the path without that slash.
pub(super) fn path_before_doubled_slash<'v>(
    request: &'v SymbolicRequest<'_>,
    pass: &Directive,
) -> Option<&'v Template> {
    let path = &request.file_lookup.as_deref()?.path;
    let paths = &request.selection.paths;
    let doubled = Template::from("/").followed_by(path);
    let passes_path = Target::new(request, pass).ok()?.path == request.path;
    let keeps_body = !request.scope.is_off("proxy_pass_request_body");
    let is_doubled = doubled.for_paths(paths) == request.path.for_paths(paths);
    (is_doubled && passes_path && keeps_body).then_some(path)
}

fn omitted_files_warning(lookup: &SymbolicRequest<'_>) -> ImportWarning {
    let text = "this block's static files are omitted: the route cannot check for a file before sending its fallback response";
    // A fixed page, such as a maintenance page, blocks all requests while it exists. Ignoring it
    // could expose the site, so the route fails closed.
    if !static_files::tries_requested_file(lookup) {
        return ImportWarning::blocking(&lookup.block().source_pos, text);
    }
    ImportWarning::note(&lookup.block().source_pos, text)
}

/// Replaces the action's final response plugin with `files` and a 404 page. Returns `None` if the
/// result would differ from nginx.
fn try_add_file_lookup(
    lookup: &SymbolicRequest<'_>,
    request: &SymbolicRequest<'_>,
    mut action: Action,
) -> Option<Action> {
    let response = action.plugins.pop()?["config"].clone();
    let default_status = if response["location"].is_string() {
        302
    } else {
        200
    };
    let status = response["status"].as_u64().unwrap_or(default_status);
    let paths = &request.selection.paths;
    let mut config = static_files::config(lookup, paths, &mut action).ok()??;
    if directives_named(lookup.block().children(), "if").any(tests_file) {
        // Directives outside the file check's block also run for files that exist.
        request.branch.filter(|branch| tests_file(branch))?;
        if !lookup.script.is_empty() || lookup.block().child("try_files").is_some() {
            return None;
        }
    }
    add_not_found_page(&response, status, &mut action)?;
    // With `try_files`, a missing file gets 404 for every method.
    if config.get("try_files").is_none() {
        config["try_files"] = json!(["$uri"]);
    }
    action.add_plugin("files", config);
    file_headers::add_for_tried_files(lookup, request, status >= 400, &mut action);
    Some(action)
}

/// Adds an `error-pages` plugin that replaces the 404 for a missing file with `response`, a `mock`
/// or `redirect` configuration.
fn add_not_found_page(response: &Value, status: u64, action: &mut Action) -> Option<()> {
    let configured_page = error_pages::take_page(action, status);
    if status == 404 && configured_page.is_none() && response["body"].is_null() {
        return Some(());
    }
    let mut page = configured_page.unwrap_or_else(|| {
        let media_type = response["headers"]["Content-Type"].as_str();
        let body = response["body"].as_str().unwrap_or_default();
        json!({"body": body, "content_type": media_type.unwrap_or("text/plain")})
    });
    if let Some(location) = response.get("location") {
        page = json!({"body": "", "headers": {"Location": location}});
    }
    // Error pages cannot use 204, so use an empty 200 response instead.
    let status = if status == 204 { 200 } else { status };
    if !matches!(status, 200..=203 | 400..) && response["location"].is_null() {
        return None;
    }
    if status != 404 && page.get("status").is_none() {
        page["status"] = json!(status);
    }
    let mut config = json!({"pages": {"404": page}});
    error_pages::enable_placeholders(&mut config);
    if response["placeholders"] == true {
        config["placeholders"] = json!(true);
    }
    action.add_plugin("error-pages", config);
    Some(())
}
