//! Translates nginx's `error_page` into the `error-pages` plugin. The target may be a file, a fixed
//! body, a redirect or a fixed upstream path.

use super::action::Action;
use super::expression::Expression;
use super::forwarded;
use super::page_locations::{always_proxies, enter};
use super::paths::Paths;
use super::responses;
use super::static_files;
use super::symbolic_request::SymbolicRequest;
use super::syntax::Directive;
use super::template::Template;
use super::upstreams::Target;
use crate::draft::ImportWarning;
use crate::literals::literal;
use serde_json::{Map, Value, json};
use std::path::PathBuf;

const ACCESS_DIRECTIVES: [&str; 3] = ["deny", "auth_basic", "auth_request"];

/// Adds error pages to a route that serves files or proxies.
pub(super) fn add(request: &SymbolicRequest<'_>, action: &mut Action) {
    let Some(mut config) = config(request, None, action) else {
        return;
    };
    if request.scope.is_on("proxy_intercept_errors") {
        config["upstream"] = json!(true);
    }
    action.add_plugin("error-pages", config);
}

/// Adds the error page for a route that always responds with `status`.
pub(super) fn add_for_status(request: &SymbolicRequest<'_>, status: u16, action: &mut Action) {
    if let Some(mut config) = config(request, Some(status), action) {
        config["upstream"] = json!(true);
        action.add_plugin("error-pages", config);
    }
}

/// Removes the plugin added by [`add_for_status`] and returns its page.
pub(super) fn take_page(action: &mut Action, status: u64) -> Option<Value> {
    let mut plugins = action.plugins.iter();
    let position = plugins.position(|plugin| plugin["name"] == "error-pages")?;
    let plugin = action.plugins.remove(position);
    plugin["config"]["pages"].get(status.to_string()).cloned()
}

/// Builds the plugin configuration, for all statuses or just `only_status`. Returns `None` if there
/// are no pages.
fn config(
    request: &SymbolicRequest<'_>,
    only_status: Option<u16>,
    action: &mut Action,
) -> Option<Value> {
    let mut config = json!({});
    // The first directive for a status wins.
    for directive in request.scope.all("error_page").into_iter().rev() {
        if page_for_all_methods(request).is_some_and(|other| std::ptr::eq(other, directive)) {
            continue;
        }
        let is_sign_in = directive.has_arg("401") && request.scope.active("auth_request").is_some();
        let statuses = directive
            .args
            .iter()
            .filter_map(|arg| arg.parse::<u16>().ok());
        let statuses = Vec::from_iter(
            statuses.filter(|status| only_status.is_none_or(|only| only == *status)),
        );
        if is_sign_in || statuses.is_empty() || targets_current_location(request, directive) {
            continue;
        }
        if directive.has_arg("497") {
            let text = "`error_page 497` is omitted: plain HTTP requests to a TLS port are rejected with 400";
            action
                .warnings
                .push(ImportWarning::note(&directive.source_pos, text));
            if statuses.iter().all(|status| matches!(status, ..400 | 497)) {
                continue;
            }
        }
        let Some(page) = page(request, directive, action) else {
            let page_request = enter_page_location(request, directive);
            let text = if statuses.iter().all(|status| *status < 400) {
                "`error_page` is omitted, so upstream redirects are passed to clients, which must be able to follow them"
            } else if page_request
                .is_some_and(|page_request| page_request.pass_directive().is_some())
            {
                "`error_page` is omitted because its upstream requires the original request or access checks: add a second upstream to `urls` with `backup: true`, or a static page to `error-pages`"
            } else {
                "`error_page` is omitted: its target is not a file or a fixed response"
            };
            action
                .warnings
                .push(ImportWarning::note(&directive.source_pos, text));
            continue;
        };
        // 494 to 499 exist only inside nginx.
        for status in statuses
            .iter()
            .filter(|status| matches!(status, 400..494 | 500..600))
        {
            config["pages"][status.to_string()] = page.clone();
        }
    }
    join_server_errors(config.get_mut("pages")?.as_object_mut()?);
    enable_placeholders(&mut config);
    Some(config)
}

/// Returns whether the request is already in the proxying named location that an inherited
/// `error_page` targets.
fn targets_current_location(request: &SymbolicRequest<'_>, directive: &Directive) -> bool {
    let name = request.location.map(|location| location.arg(0));
    request.pass_directive().is_some()
        && name == directive.args.last().map(String::as_str)
        && request.redirects > 0
}

/// Translates one `error_page` directive, or returns `None` if its target is unsupported.
fn page(
    request: &SymbolicRequest<'_>,
    directive: &Directive,
    action: &mut Action,
) -> Option<Value> {
    let new_status = directive.args.iter().find_map(|arg| arg.strip_prefix('='));
    let target = directive.args.last()?;
    if !target.starts_with(['/', '@', '$']) || target.starts_with("$scheme") {
        let status = new_status.and_then(redirect_status).unwrap_or(302);
        return redirect_page(request, directive, status, action);
    }
    let page_request = enter_page_location(request, directive)?;
    let return_directive = page_request
        .block()
        .child("return")
        .filter(|_| page_request.location.is_some());
    if let Some(page) = return_directive
        .and_then(|return_directive| returned_redirect(&page_request, return_directive, action))
    {
        return Some(page);
    }
    let mut page = match (return_directive, page_request.pass_directive()) {
        (Some(return_directive), _) => text_page(&page_request, return_directive)?,
        (None, Some(pass)) => upstream_page(&page_request, pass, action)?,
        (None, None) => file_page(&page_request)?,
    };
    // Requests for missing files are redirected internally to the page's location, which determines
    // the status.
    let is_redirected = directive.has_arg("404") && request.pass_directive().is_none();
    let status = match new_status {
        Some("") if return_directive.is_none() && !is_redirected => Some(200),
        Some("") => Some(return_directive?.arg(0).parse::<u16>().ok()?),
        Some(status) => Some(status.parse::<u16>().ok()?),
        None => None,
    };
    let is_error = status.is_none_or(|status| status >= 400);
    match status {
        Some(200..=203) if has_access_checks(&page_request) => return None,
        Some(200..=203 | 400..600) => page["status"] = json!(status),
        Some(_) => return None,
        None => {}
    }
    let page_headers = responses::appended_headers(&page_request, is_error);
    let route_headers = responses::appended_headers(request, true);
    let additional = responses::additional_headers(&page_headers, &route_headers);
    if !additional.is_empty() {
        page["headers"] = json!(additional);
    }
    Some(page)
}

/// Whether `error_page 405 =200 $uri` lets all methods read the files of a block.
pub(super) fn allows_all_methods(request: &SymbolicRequest<'_>) -> bool {
    page_for_all_methods(request).is_some()
}

/// Finds `error_page 405 =200 $uri`, the idiom for serving static files to any method.
fn page_for_all_methods<'a>(request: &SymbolicRequest<'a>) -> Option<&'a Directive> {
    let mut pages = request.scope.all("error_page").into_iter();
    let page = pages.find(|page| page.has_arg("405"))?;
    let is_success = matches!(page.arg(1), "=" | "=200");
    let is_same_path = matches!(page.arg(2), "$uri" | "$request_uri");
    (is_success && is_same_path && request.pass_directive().is_none()).then_some(page)
}

fn redirect_status(text: &str) -> Option<u16> {
    let status = text.parse::<u16>().ok()?;
    matches!(status, 301..=303 | 307 | 308).then_some(status)
}

/// Translates a redirect to the last argument of a directive.
fn redirect_page(
    request: &SymbolicRequest<'_>,
    directive: &Directive,
    status: u16,
    action: &mut Action,
) -> Option<Value> {
    let url = request.expand(directive, directive.args.last()?).ok()?;
    let url = forwarded::ignoring_forwarded_headers(request, &url);
    let location = action.render_url(&url, &request.selection.paths)?;
    let headers = json!({"Location": location.replace(' ', "%20")});
    (!location.is_empty()).then(|| json!({"body": "", "status": status, "headers": headers}))
}

/// Enables the plugin's `placeholders` setting if a redirect URL needs it.
pub(super) fn enable_placeholders(config: &mut Value) {
    let pages = config["pages"].as_object().into_iter();
    let pages = pages.flat_map(Map::values);
    let mut urls = pages.filter_map(|page| page["headers"]["Location"].as_str());
    if urls.any(|url| url.contains('{')) {
        config["placeholders"] = json!(true);
    }
}

/// Translates a `return` with a URL. Its status replaces the error status, even without `=`.
fn returned_redirect(
    page_request: &SymbolicRequest<'_>,
    return_directive: &Directive,
    action: &mut Action,
) -> Option<Value> {
    let mut children = page_request.block().children().iter();
    if children.any(|child| matches!(child.name.as_str(), "if" | "rewrite" | "set")) {
        return None;
    }
    let status = match return_directive.args.as_slice() {
        [url] if url.contains("://") => 302,
        [status, _] => redirect_status(status)?,
        _ => return None,
    };
    redirect_page(page_request, return_directive, status, action)
}

/// Translates a page at a fixed path of an upstream. The plugin fetches it without credentials, so
/// it must be public.
fn upstream_page(
    page_request: &SymbolicRequest<'_>,
    pass: &Directive,
    action: &mut Action,
) -> Option<Value> {
    if has_access_checks(page_request) || !always_proxies(page_request) {
        return None;
    }
    let mut request = page_request.clone();
    request.query = Template::default();
    let target = Target::new(&request, pass).ok()?;
    let path = target
        .path
        .constant()
        .filter(|path| path.starts_with('/'))?;
    let origin = &target.endpoints.first()?.url;
    if !origin.starts_with("http://") && !origin.starts_with("https://") {
        return None;
    }
    if target.endpoints.len() > 1 {
        let text = "error pages come only from the first server of this upstream";
        action
            .warnings
            .push(ImportWarning::note(&pass.source_pos, text));
    }
    let url = match target.query.constant() {
        Some(query) if !query.is_empty() => format!("{origin}{path}?{query}"),
        _ => format!("{origin}{path}"),
    };
    url.parse::<http::Uri>().ok()?;
    let mut page = json!({"url": url});
    let mut headers = page_request.scope.all("proxy_set_header").into_iter();
    let host = headers.find(|set| set.arg(0).eq_ignore_ascii_case("host"));
    if host.is_some_and(|set| !matches!(set.arg(1), "$proxy_host" | "")) {
        page["preserve_host"] = json!(true);
    }
    Some(page)
}

fn has_access_checks(page_request: &SymbolicRequest<'_>) -> bool {
    let mut checks = ACCESS_DIRECTIVES.iter();
    checks.any(|name| page_request.scope.active(name).is_some())
}

/// Returns the request state in the location that serves the page, after applying any `rewrite`.
fn enter_page_location<'a>(
    request: &SymbolicRequest<'a>,
    directive: &Directive,
) -> Option<SymbolicRequest<'a>> {
    let target = directive
        .args
        .last()
        .filter(|target| !target.contains(['$', '?']))?;
    let mut page_request = enter(request, target)?;
    let Some(rewrite) = page_request
        .location
        .and_then(|block| block.child("rewrite"))
    else {
        return Some(page_request);
    };
    let paths = match page_request.path.constant() {
        Some(path) => Paths::Exact(path.to_owned()),
        None => page_request.selection.paths.clone(),
    };
    let rewritten_paths = Paths::Regex(Expression::from_pcre(rewrite.arg(0), false)?);
    if !rewritten_paths.overlaps(&paths) {
        return Some(page_request);
    }
    let path = rewrite.arg(1);
    let is_fixed = path.starts_with('/') && !path.contains(['$', '?']);
    if !is_fixed || !rewritten_paths.covers(&paths) {
        return None;
    }
    match rewrite.arg(2) {
        "break" => {
            page_request.path = path.into();
            page_request.is_rewritten_in_place = true;
        }
        "last" | "" => page_request = enter(request, path)?,
        _ => return None,
    }
    Some(page_request)
}

fn text_page(page_request: &SymbolicRequest<'_>, return_directive: &Directive) -> Option<Value> {
    let status = return_directive.arg(0).parse::<u16>().ok()?;
    let is_conditional = ["if", "rewrite"]
        .iter()
        .any(|name| page_request.block().child(name).is_some());
    if is_conditional || matches!(status, 300..400) || return_directive.arg(1).is_empty() {
        return None;
    }
    let body = page_request
        .constant(return_directive, return_directive.arg(1))
        .ok()?;
    Some(
        json!({"body": literal(&body), "content_type": responses::return_content_type(page_request)}),
    )
}

fn file_page(page_request: &SymbolicRequest<'_>) -> Option<Value> {
    let mut children = page_request
        .location
        .iter()
        .flat_map(|block| block.children());
    if children.any(|child| child.name.ends_with("_pass") || child.name == "empty_gif") {
        return None;
    }
    let on_disk = |path: &str| {
        let path = format!("/{}", path.strip_prefix('/')?.trim_start_matches('/'));
        let (dir, relative_path) =
            static_files::resolve_file_path(page_request, &path.as_str().into()).ok()??;
        Some(PathBuf::from(format!("{dir}{}", relative_path.constant()?)))
    };
    let first_tried = static_files::tried_files(page_request).and_then(<[String]>::first);
    let has_root = static_files::root_or_alias(page_request)?.name == "root";
    let fixed_file =
        first_tried.filter(|file| has_root && file.starts_with('/') && !file.contains('$'));
    let mut file = on_disk(
        fixed_file
            .map(String::as_str)
            .or(page_request.path.constant())?,
    )?;
    // If the page does not exist at import time, use the location's `try_files` fallback.
    let try_files = page_request.block().child("try_files");
    let fallback = try_files.and_then(|entries| on_disk(entries.args.last()?));
    if let Some(fallback) = fallback.filter(|fallback| fallback.is_file() && !file.exists()) {
        file = fallback;
    }
    Some(json!({"file": file.display().to_string()}))
}

/// Collapses the common `error_page 500 502 503 504` into one `5xx` page.
fn join_server_errors(pages: &mut Map<String, Value>) {
    let Some(page) = pages.get("500").cloned() else {
        return;
    };
    if ["502", "503", "504"]
        .iter()
        .all(|status| pages.get(*status) == Some(&page))
    {
        pages.retain(|status, other| !status.starts_with('5') || *other != page);
        pages.insert("5xx".to_owned(), page);
    }
}
