//! Translates nginx's `auth_request` into the `forward-auth` plugin.
//!
//! nginx sends a subrequest to another location, which proxies it to the authentication service.
//! That location provides the plugin's address and headers, and `error_page 401` provides the
//! sign-in URL. A `SymbolicRequest` is a set of requests with nginx's evaluation state for them.

use super::action::Action;
use super::auth_variables::{copied_header, with_unset_variables};
use super::directives;
use super::forwarded;
use super::header_values;
use super::locations::{LocationEntry, LocationKind};
use super::scope::Scope;
use super::symbolic_request::{SymbolicRequest, variable_name, variables_in};
use super::syntax::{Directive, directives_named};
use super::template::{Template, TemplatePiece};
use super::upstreams::Target;
use crate::draft::ImportWarning;
use crate::headers::is_connection_header;
use serde_json::{Value, json};

/// The headers and values that `forward-auth` sends by default.
const AUTOMATIC_HEADERS: [(&str, &str); 13] = [
    ("host", "$proxy_host"),
    ("x-auth-request-redirect", "$request_uri"),
    ("x-forwarded-for", "$proxy_add_x_forwarded_for"),
    ("x-forwarded-for", "$remote_addr"),
    ("x-forwarded-host", "$http_host"),
    ("x-forwarded-method", "$request_method"),
    ("x-forwarded-proto", "$scheme"),
    ("x-forwarded-uri", "$request_uri"),
    ("x-original-method", "$request_method"),
    ("x-original-uri", "$request_uri"),
    ("x-original-url", "$scheme://$http_host$request_uri"),
    ("x-real-ip", "$proxy_protocol_addr"),
    ("x-real-ip", "$remote_addr"),
];

/// The prefix of `sign_in` placeholders that read a header from the service's response.
const RESPONSE_HEADER: &str = "response.header.";

/// Directives in the subrequest's location that can affect the access decision.
const ACCESS_AFFECTING_DIRECTIVES: [&str; 7] = [
    "proxy_pass_request_headers",
    "if",
    "return",
    "rewrite",
    "try_files",
    "limit_req",
    "limit_except",
];

/// Adds `forward-auth` to the route's action. `scope` contains the `auth_request` directive.
pub(super) fn add(
    request: &SymbolicRequest<'_>,
    scope: &Scope<'_>,
    directive: &Directive,
    action: &mut Action,
) -> Result<(), ImportWarning> {
    let mut config = json!({"address": null, "style": "auth_request"});
    add_service(request, directive, action, &mut config)?;
    let settings = request.scope.all("proxy_set_header");
    let mut headers = Vec::from_iter(
        settings
            .iter()
            .filter_map(|set| copied_header(scope, set.arg(1))),
    );
    headers.sort();
    headers.dedup();
    if !headers.is_empty() {
        config["upstream_headers"] = json!(headers);
    }
    if !passes_cookies(scope, scope) {
        config["client_headers"] = json!([]);
    }
    if let Some(page) = scope
        .all("error_page")
        .into_iter()
        .find(|page| page.has_arg("401"))
    {
        let url = sign_in_url(&after_auth_failure(request, scope), page, action);
        let url = url.map(|url| forwarded::ignoring_forwarded_headers(request, &url));
        let url = url.and_then(|url| action.render_url(&url, &request.selection.paths));
        match url.filter(|url| has_valid_header_placeholders(url)) {
            Some(url) => {
                config["sign_in"] = json!(url);
                if !sign_in_passes_cookies(request, scope, page) {
                    config["sign_in_cookies"] = json!(false);
                }
            }
            None => {
                let text = "`error_page 401` is omitted: set `sign_in` in `forward-auth`";
                action
                    .warnings
                    .push(ImportWarning::note(&page.source_pos, text));
            }
        }
    }
    action.add_plugin("forward-auth", config);
    Ok(())
}

/// Returns whether the client receives the service's `Set-Cookie`, which nginx drops unless a
/// directive copies it. `scope` contains the `auth_request`, and `response_scope` produces the
/// response.
fn passes_cookies(scope: &Scope<'_>, response_scope: &Scope<'_>) -> bool {
    let headers = [
        response_scope.all("add_header"),
        response_scope.all("more_set_headers"),
    ]
    .concat();
    let args = headers.iter().flat_map(|header| &header.args);
    args.flat_map(|arg| variables_in(arg))
        .filter_map(|name| copied_header(scope, &format!("${name}")))
        .any(|header| header == "set-cookie")
}

/// Returns whether the `error_page 401` redirect includes the service's `Set-Cookie`.
fn sign_in_passes_cookies(
    request: &SymbolicRequest<'_>,
    scope: &Scope<'_>,
    page: &Directive,
) -> bool {
    let target = page.args.last().map_or("", String::as_str);
    match super::page_locations::enter(request, target) {
        // The service sends this page itself, with its cookies.
        Some(login) if login.block().child("return").is_none() => true,
        Some(login) => passes_cookies(scope, &login.scope),
        None => passes_cookies(scope, scope),
    }
}

/// Returns the request state inside a location, after running its `set` directives.
fn enter_location<'a>(
    request: &SymbolicRequest<'a>,
    blocks: &[&'a Directive],
) -> SymbolicRequest<'a> {
    let mut location_request = request.clone();
    location_request.scope = request.server.scope.enter_all(blocks);
    location_request.location = blocks.last().copied();
    location_request.branch = None;
    for set in directives_named(location_request.block().children(), "set") {
        let value = location_request.expand(set, set.arg(1)).ok();
        location_request
            .variables
            .insert(variable_name(set.arg(0)), value);
    }
    location_request
}

fn find_location<'a>(request: &SymbolicRequest<'a>, path: &str) -> Option<&'a LocationEntry<'a>> {
    let entry = request
        .locations
        .iter()
        .find(|entry| entry.paths.contains(path))?;
    matches!(entry.role, LocationKind::Normal).then_some(entry)
}

/// Returns the named location targeted by `try_files /dev/null @name`.
fn next_location<'a>(request: &SymbolicRequest<'a>) -> Option<&'a Directive> {
    let [file, name] = request.block().child("try_files")?.args.as_slice() else {
        return None;
    };
    if file.contains('$') || !name.starts_with('@') {
        return None;
    }
    request.server.named_location(name)
}

/// Derives `address` and `set_headers` from the subrequest's location.
fn add_service(
    request: &SymbolicRequest<'_>,
    directive: &Directive,
    action: &mut Action,
    config: &mut Value,
) -> Result<(), ImportWarning> {
    let untranslatable = |reason: &str| {
        ImportWarning::blocking(
            &directive.source_pos,
            format!("`auth_request` cannot be translated: {reason}"),
        )
    };
    let uri = request.constant(directive, directive.arg(0))?;
    if uri.contains('?') {
        return Err(untranslatable("nginx does not support a query in its URI"));
    }
    let entry = find_location(request, &uri)
        .ok_or_else(|| untranslatable("no matching location was found"))?;
    let mut location_request = enter_location(request, &entry.blocks);
    let mut children = Vec::from_iter(location_request.block().children());
    if let Some(location) = next_location(&location_request) {
        children.retain(|child| child.name != "try_files");
        children.extend(location.children());
        location_request = enter_location(&location_request, &[location]);
    }
    location_request.path = uri.as_str().into();
    location_request.query = Template::default();
    location_request.is_rewritten_in_place = false;
    let pass = location_request
        .pass_directive()
        .ok_or_else(|| untranslatable("its location has no `proxy_pass`"))?;
    if let Some(child) = children.into_iter().find(|child| may_affect_access(child)) {
        return Err(untranslatable(&format!(
            "its location uses `{}`",
            child.name
        )));
    }
    if location_request
        .scope
        .value("proxy_method")
        .is_some_and(|method| method != "GET")
    {
        return Err(untranslatable("its location uses `proxy_method`"));
    }
    let target = Target::new(&location_request, pass)?;
    set_headers(
        &header_values::for_upstream(&location_request, &target),
        action,
        config,
    )?;
    let path = target
        .path
        .constant()
        .ok_or_else(|| untranslatable("its path depends on the request"))?;
    let query = target
        .query
        .constant()
        .ok_or_else(|| untranslatable("its query depends on the request"))?;
    let endpoint = target
        .endpoints
        .first()
        .filter(|endpoint| endpoint.url.starts_with("http"));
    let endpoint = endpoint.ok_or_else(|| untranslatable("its service needs a host and a port"))?;
    let separator = if query.is_empty() { "" } else { "?" };
    config["address"] = json!(format!("{}{path}{separator}{query}", endpoint.url));
    Ok(())
}

/// Returns whether a directive in the subrequest's location can affect the access decision.
fn may_affect_access(directive: &Directive) -> bool {
    let name = directive.name.as_str();
    if ACCESS_AFFECTING_DIRECTIVES.contains(&name) {
        return directive.arg(0) != "on";
    }
    !directives::is_known(name)
}

/// Returns whether a `proxy_set_header` is redundant with `forward-auth`.
fn is_automatic(set: &Directive) -> bool {
    let name = set.arg(0).to_ascii_lowercase();
    let passthrough_variable = format!("$http_{}", name.replace('-', "_"));
    let is_unchanged = set.arg(1) == passthrough_variable && name != "host";
    is_unchanged
        || is_connection_header(&name)
        || AUTOMATIC_HEADERS.contains(&(name.as_str(), set.arg(1)))
}

/// Translates the subrequest's `proxy_set_header` directives into `set_headers`.
fn set_headers(
    location_request: &SymbolicRequest<'_>,
    action: &mut Action,
    config: &mut Value,
) -> Result<(), ImportWarning> {
    for set in location_request.scope.all("proxy_set_header") {
        if is_automatic(set) {
            continue;
        }
        let name = set.arg(0);
        // Placeholders for these variables would refer to the client's request, not the subrequest.
        let is_subrequest_variable = |name: &String| name.starts_with("arg_") || name == "is_args";
        let value = header_values::render(location_request, set, action, &mut json!({}));
        let value = value.filter(|_| !variables_in(set.arg(1)).iter().any(is_subrequest_variable));
        if let Some(value) = value {
            config["set_headers"][name] = json!(value);
        } else if forwarded::is_set_by_the_gateway(name) {
            let text = format!(
                "the value of {name} cannot be translated, so `forward-auth` sends its default value"
            );
            action
                .warnings
                .push(ImportWarning::note(&set.source_pos, text));
        } else {
            let text = format!(
                "`auth_request` cannot be translated: the authentication service would not receive the header {name}"
            );
            return Err(ImportWarning::blocking(&set.source_pos, text));
        }
    }
    Ok(())
}

/// Returns all directives with this name in a block, at any depth.
fn find_descendants<'a>(block: &'a Directive, name: &str) -> Vec<&'a Directive> {
    let mut found = Vec::new();
    for child in block.children() {
        if child.name == name {
            found.push(child);
        }
        found.extend(find_descendants(child, name));
    }
    found
}

/// Expands the sign-in URL. Untranslatable `auth_request_set` variables in its query are left
/// empty.
fn expand_sign_in_url(
    request: &SymbolicRequest<'_>,
    directive: &Directive,
    url: &str,
    action: &mut Action,
) -> Option<Template> {
    let (base_url, query) = url.split_once('?').unwrap_or((url, ""));
    let mut resolved_request = request.clone();
    for set in find_descendants(request.server.block, "auth_request_set") {
        let name = variable_name(set.arg(0));
        let is_only_in_query =
            variables_in(query).contains(&name) && !variables_in(base_url).contains(&name);
        if is_only_in_query && resolved_request.variable(&name).is_none() {
            resolved_request
                .variables
                .insert(name.clone(), Some(Template::default()));
            let text = format!(
                "`${name}` is empty in `sign_in`, which can only reference the authentication service's response headers"
            );
            action
                .warnings
                .push(ImportWarning::note(&directive.source_pos, text));
        }
    }
    resolved_request.expand(directive, url).ok()
}

/// Returns the request state with the values that `auth_request_set` assigns after the service
/// responds with 401.
fn after_auth_failure<'a>(request: &SymbolicRequest<'a>, scope: &Scope<'_>) -> SymbolicRequest<'a> {
    let mut after = with_unset_variables(request);
    after
        .variables
        .insert("upstream_status".to_owned(), Some("401".into()));
    for set in scope.all("auth_request_set") {
        let value = match copied_header(scope, set.arg(0)) {
            Some(header) => Some(Template::placeholder(&format!("{RESPONSE_HEADER}{header}"))),
            None => after.expand(set, set.arg(1)).ok(),
        };
        after.variables.insert(variable_name(set.arg(0)), value);
    }
    after
}

/// Checks that response header placeholders appear only where `sign_in` allows them: as the whole
/// URL or in the query.
fn has_valid_header_placeholders(url: &str) -> bool {
    let (base_url, _query) = url.split_once('?').unwrap_or((url, ""));
    let is_single_placeholder = url.starts_with('{') && url.find('}') == Some(url.len() - 1);
    is_single_placeholder || !base_url.contains(RESPONSE_HEADER)
}

/// Returns the URL to which `error_page 401` redirects, directly or through a location.
fn sign_in_url(
    request: &SymbolicRequest<'_>,
    page: &Directive,
    action: &mut Action,
) -> Option<Template> {
    let target = page.args.last()?;
    if !target.starts_with(['@', '/']) {
        return expand_sign_in_url(request, page, target, action);
    }
    let blocks = match request.server.named_location(target) {
        Some(location) => vec![location],
        None => find_location(request, target)?.blocks.clone(),
    };
    let location_request = enter_location(request, &blocks);
    let Some(redirect) = location_request.block().child("return") else {
        // nginx serves the sign-in page at the original URL. A redirect must pass that URL
        // explicitly.
        let page = Template::from(format!("{target}?rd=").as_str());
        let is_oauth2_proxy = target.starts_with("/oauth2/");
        return is_oauth2_proxy.then(|| {
            page.followed_by(&TemplatePiece::Placeholder("request.uri".to_owned()).into())
        });
    };
    let url = match redirect.args.as_slice() {
        [status, url] if status.starts_with('3') => url,
        [url] if url.contains("://") => url,
        _ => return None,
    };
    expand_sign_in_url(&location_request, redirect, url, action)
}

/// Returns whether the current location is the target of an `auth_request` in this server.
pub(super) fn is_auth_location(request: &SymbolicRequest<'_>) -> bool {
    let checks = find_descendants(request.server.block, "auth_request");
    checks
        .iter()
        .any(|check| request.selection.paths.contains(check.arg(0)))
}
