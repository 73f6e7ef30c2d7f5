//! Resolves the nginx variables that `auth_request_set` assigns from the authentication service's
//! response.

use super::scope::Scope;
use super::symbolic_request::{SymbolicRequest, variable_name};
use super::syntax::Directive;
use super::template::Template;

/// Returns the name of the response header that `auth_request_set` copies into the variable
/// `value`.
pub(super) fn copied_header(scope: &Scope<'_>, value: &str) -> Option<String> {
    scope.active("auth_request")?;
    let settings = scope.all("auth_request_set");
    let is_for_value = |set: &&&Directive| {
        value.starts_with('$') && variable_name(set.arg(0)) == variable_name(value)
    };
    let source = variable_name(settings.iter().find(is_for_value)?.arg(1));
    Some(source.strip_prefix("upstream_http_")?.replace('_', "-"))
}

/// Returns the current and previous scopes in which `auth_request` is enabled.
fn auth_request_scopes<'v, 'a>(
    request: &'v SymbolicRequest<'a>,
) -> impl Iterator<Item = &'v Scope<'a>> {
    let scopes = request.checked_scopes.iter().chain([&request.scope]);
    scopes.filter(|scope| scope.active("auth_request").is_some())
}

/// Like [`copied_header`], but also searches the locations that redirected the request internally.
pub(super) fn copied_header_in_any_scope(
    request: &SymbolicRequest<'_>,
    value: &str,
) -> Option<String> {
    auth_request_scopes(request).find_map(|scope| copied_header(scope, value))
}

/// Returns a copy of the request in which variables are empty if their `auth_request_set` did not
/// run. This includes directives in the subrequest's location, which nginx never runs.
pub(super) fn with_unset_variables<'a>(request: &SymbolicRequest<'a>) -> SymbolicRequest<'a> {
    let mut unset = request.http.assigned.by_auth_request.clone();
    for set in auth_request_scopes(request).flat_map(|scope| scope.all("auth_request_set")) {
        unset.remove(&variable_name(set.arg(0)));
    }
    let mut resolved_request = request.clone();
    for name in unset {
        resolved_request
            .variables
            .entry(name)
            .or_insert_with(|| Some(Template::default()));
    }
    resolved_request
}
