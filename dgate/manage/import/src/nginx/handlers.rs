//! Builds a route action for each way that nginx can handle a request: proxying, serving a file,
//! returning a fixed response or redirecting.

use super::action::Action;
use super::missing_files::add_file_lookup;
use super::symbolic_request::SymbolicRequest;
use super::syntax::Directive;
use super::template::{Template, TemplatePiece};
use super::{
    access, access_log, client_address, error_pages, file_headers, proxy, responses, static_files,
    units,
};
use crate::draft::ImportWarning;
use crate::literals::literal;
use serde_json::{Value, json};

pub(super) const DEFAULT_MAX_BODY: u64 = 1 << 20;

fn base_action(request: &SymbolicRequest<'_>) -> Action {
    let mut action = Action {
        warnings: request.warnings.clone(),
        max_body: (request.location.is_some() || !request.needs_location)
            .then(|| max_body(request)),
        ..Action::default()
    };
    access_log::add(request, &mut action);
    action
        .warnings
        .extend(client_address::override_warning(request, &request.scope));
    if !request.selection.clients.is_empty() {
        let check_result =
            client_address::check_rule(request, &request.scope, &request.selection.clients);
        action.warnings.extend(check_result.err());
    }
    action
}

/// Returns the smallest applicable body limit. nginx checks it in every location that a request
/// enters, except named locations.
fn max_body(request: &SymbolicRequest<'_>) -> u64 {
    let own_scope = request.entered_scopes.is_empty().then_some(&request.scope);
    let scopes = request.entered_scopes.iter().chain(own_scope);
    let sizes = scopes.map(|scope| scope.value("client_max_body_size").and_then(units::bytes));
    let limits = sizes.map(|size| size.unwrap_or(DEFAULT_MAX_BODY));
    limits.filter(|limit| *limit > 0).min().unwrap_or(0)
}

/// Builds a closed action for requests whose handler is unknown. Access checks are kept so that the
/// route is protected once it is completed by hand.
pub(super) fn without_handler(request: &SymbolicRequest<'_>, mut reason: ImportWarning) -> Action {
    let mut action = base_action(request);
    responses::add_headers(request, true, &mut action);
    access::add_checks(request, &mut action);
    reason
        .text
        .push_str(", so its route needs a service or a plugin that responds");
    action.warnings.push(reason);
    action
}

/// Starts an action for a response that nginx generates. Such a response precedes the current
/// block's access checks, so only earlier blocks' checks apply.
fn fixed_response_action(request: &SymbolicRequest<'_>, status: u16) -> Action {
    let mut action = base_action(request);
    responses::add_headers(request, status >= 400, &mut action);
    let mut previous_request = request.clone();
    if let Some(scope) = previous_request.checked_scopes.pop() {
        previous_request.scope = scope;
        access::add_checks(&previous_request, &mut action);
    }
    action
}

/// Builds an action that responds with `status` and its error page, if one is configured.
pub(super) fn status(request: &SymbolicRequest<'_>, status: u16) -> Action {
    let mut action = fixed_response_action(request, status);
    error_pages::add_for_status(request, status, &mut action);
    action.add_plugin("mock", json!({"status": status}));
    add_file_lookup(request, action)
}

/// Translates `stub_status` or `empty_gif` into an empty response that keeps the access checks of
/// its block.
pub(super) fn built_in_page(request: &SymbolicRequest<'_>, directive: &Directive) -> Action {
    let mut action = base_action(request);
    responses::add_headers(request, true, &mut action);
    access::add_checks(request, &mut action);
    if directive.name == "empty_gif" {
        action.add_plugin("mock", json!({"status": 204}));
        return add_file_lookup(request, action);
    }
    action.add_plugin("mock", json!({"status": 501}));
    let text =
        "`stub_status` is omitted, so its route returns 501: use `/metrics` on the Admin API";
    action
        .warnings
        .push(ImportWarning::note(&directive.source_pos, text));
    action
}

/// Builds the action for `return STATUS [BODY]`.
pub(super) fn text(
    request: &SymbolicRequest<'_>,
    directive: &Directive,
    status: u16,
) -> Result<Action, ImportWarning> {
    let uses_error_page = directive.args.len() < 2;
    let mut action = fixed_response_action(request, status);
    let mut config = json!({});
    if status != 200 {
        config["status"] = json!(status);
    }
    let body = request.expand(directive, directive.arg(1))?;
    let text = render(request, directive, &body, false, &mut action, &mut config)?;
    let media_type = responses::return_content_type(request);
    let has_body = !text.is_empty() && status != 204;
    if has_body {
        config["body"] = json!(text);
    }
    if has_body && media_type != "text/plain" {
        config["headers"] = json!({"Content-Type": literal(&media_type)});
    }
    if uses_error_page {
        error_pages::add_for_status(request, status, &mut action);
    }
    action.add_plugin("mock", config);
    Ok(add_file_lookup(request, action))
}

pub(super) fn redirect(
    request: &SymbolicRequest<'_>,
    directive: &Directive,
    status: u16,
    url: &Template,
) -> Result<Action, ImportWarning> {
    let mut action = fixed_response_action(request, status);
    let mut config = json!({});
    if status != 302 {
        config["status"] = json!(status);
    }
    let location = render(request, directive, url, true, &mut action, &mut config)?;
    config["location"] = json!(location.replace(' ', "%20"));
    action.add_plugin("redirect", config);
    Ok(add_file_lookup(request, action))
}

pub(super) fn slash_redirect(request: &SymbolicRequest<'_>) -> Result<Action, ImportWarning> {
    let url = request
        .path
        .for_paths(&request.selection.paths)
        .followed_by(&"/?".into());
    redirect(
        request,
        request.block(),
        301,
        &url.followed_by(&TemplatePiece::Query.into()),
    )
}

fn render(
    request: &SymbolicRequest<'_>,
    directive: &Directive,
    template: &Template,
    is_url: bool,
    action: &mut Action,
    config: &mut Value,
) -> Result<String, ImportWarning> {
    let template = &super::forwarded::ignoring_forwarded_headers(request, template);
    if template.constant().is_none() {
        config["placeholders"] = json!(true);
    }
    let paths = &request.selection.paths;
    let text = if is_url {
        action.render_url(template, paths)
    } else {
        action.render(template, paths)
    };
    text.ok_or_else(|| {
        let text = format!(
            "`{}` uses a part of the path that its route cannot capture",
            directive.name
        );
        ImportWarning::blocking(&directive.source_pos, text)
    })
}

/// Starts an action that serves files or proxies. Response settings are taken from `headers_from`.
fn content_action(request: &SymbolicRequest<'_>, headers_from: &SymbolicRequest<'_>) -> Action {
    let mut action = base_action(request);
    if ["gzip", "brotli", "zstd"]
        .iter()
        .any(|name| headers_from.scope.is_on(name))
    {
        action.add_plugin("compress", Value::Null);
    }
    responses::add_headers_to_content(headers_from, &mut action);
    error_pages::add(headers_from, &mut action);
    access::add_checks(request, &mut action);
    action
}

/// Builds the action for `proxy_pass` or `grpc_pass`, including any static files that nginx tries
/// first.
pub(super) fn upstream(
    request: &SymbolicRequest<'_>,
    pass: &Directive,
) -> Result<Action, ImportWarning> {
    let mut action = content_action(request, request);
    let mut proxied_request = request.clone();
    // After `try_files $uri /real$uri`, the next location's prefix `/real/` includes the leading
    // slash of `$uri`.
    if request.file_lookup.is_some() && !request.path.start().is_empty() {
        proxied_request.path = request.path.for_paths(&request.selection.paths);
    }
    let path_of_file = super::missing_files::path_before_doubled_slash(request, pass);
    if let Some(path) = path_of_file {
        proxied_request.path = path.clone();
    }
    proxy::add(&proxied_request, pass, &mut action)?;
    if let Some(lookup) = &request.file_lookup {
        add_files_before_upstream(lookup, request, &mut action);
    }
    super::internal::add_downloads(request, &mut action);
    if let Some(lookup) = &request.file_lookup {
        file_headers::add_for_tried_files(lookup, request, false, &mut action);
    }
    Ok(action)
}

/// Builds the action for a handler such as `fastcgi_pass`, whose warning closes the route. The
/// action lacks only a service.
pub(super) fn without_upstream(request: &SymbolicRequest<'_>) -> Action {
    let mut action = content_action(request, request);
    if let Some(lookup) = &request.file_lookup {
        add_files_before_upstream(lookup, request, &mut action);
    }
    action
}

/// Adds the `files` plugin for `try_files $uri @app`. The plugin and the upstream receive the same
/// path.
fn add_files_before_upstream(
    lookup: &SymbolicRequest<'_>,
    request: &SymbolicRequest<'_>,
    action: &mut Action,
) {
    if action.has_files() {
        return;
    }
    let mut files_action = Action::default();
    let config = static_files::config(lookup, &request.selection.paths, &mut files_action);
    // The path only matters if it selects the file, which it does not for a fixed page.
    let has_compatible_path =
        files_action.has_same_path_rewrite(action) || !static_files::tries_requested_file(lookup);
    match config {
        Ok(Some(config)) if has_compatible_path => {
            action.add_plugin("files", config);
            action.warnings.extend(files_action.warnings);
        }
        Ok(None) => {}
        Ok(Some(config))
            if files_action.fields.is_empty() && super::missing_files::has_fixed_path(action) =>
        {
            super::missing_files::move_path_to_handler(action);
            action.add_plugin("files", config);
            action.warnings.extend(files_action.warnings);
        }
        Ok(Some(_)) => {
            let text = "cannot translate this block's static files: the file lookup and the upstream require different paths";
            action
                .warnings
                .push(ImportWarning::blocking(&lookup.block().source_pos, text));
        }
        Err(reason) => action.warnings.push(reason),
    }
}

/// Builds an action that serves files, or responds with status `missing_status` if neither `root`
/// nor `alias` is set.
pub(super) fn files(
    request: &SymbolicRequest<'_>,
    missing_status: u16,
) -> Result<Action, ImportWarning> {
    let lookup = request.file_lookup.as_deref().unwrap_or(request);
    let mut action = content_action(request, lookup);
    let Some(mut config) = static_files::config(lookup, &request.selection.paths, &mut action)?
    else {
        // Error responses get only the headers marked `always`.
        let mut action = base_action(request);
        responses::add_headers(lookup, missing_status >= 400, &mut action);
        error_pages::add_for_status(lookup, missing_status, &mut action);
        access::add_checks(request, &mut action);
        action.add_plugin("mock", json!({"status": missing_status}));
        return Ok(action);
    };
    if request.file_lookup.is_some() {
        match fallback(request, config["root"].as_str().unwrap_or_default()) {
            Some(file) => config["fallback"] = json!(file),
            None => {
                let text = "the last entry of `try_files` is omitted: it does not refer to a file under the same root";
                action
                    .warnings
                    .push(ImportWarning::note(&lookup.block().source_pos, text));
            }
        }
    }
    if error_pages::allows_all_methods(lookup) {
        action.add_plugin("request-transform", json!({"method": "GET"}));
    }
    static_files::remove_needless_settings(&mut config);
    file_headers::set_cache_control(lookup, &mut config);
    if request.file_lookup.is_some() {
        file_headers::add_fallback_headers(lookup, request, &mut config);
    }
    action.add_plugin("files", config);
    Ok(action)
}

/// Returns the path of the `try_files` fallback relative to `root`, or `None` if it is outside that
/// directory or not constant.
fn fallback(request: &SymbolicRequest<'_>, root: &str) -> Option<String> {
    let (dir, path) = static_files::resolve_file_path(request, &request.path).ok()??;
    let file = format!("{dir}{}", path.constant()?);
    let relative_path = file
        .strip_prefix(root)
        .filter(|relative_path| relative_path.starts_with('/'))?;
    let index = if relative_path.ends_with('/') {
        "index.html"
    } else {
        ""
    };
    Some(format!("{relative_path}{index}"))
}
