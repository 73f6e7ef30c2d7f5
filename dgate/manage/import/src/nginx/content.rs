//! Collects the directive arguments that nginx evaluates while serving a request, after all
//! rewrites.

use super::request_headers;
use super::symbolic_request::SymbolicRequest;

/// Returns the arguments whose variables must be resolved before the route's action can be built.
pub(super) fn arguments(request: &SymbolicRequest<'_>) -> Vec<String> {
    let mut directives = request.scope.all("proxy_set_header");
    directives.retain(|set| request_headers::needs_value(request, set));
    for name in ["add_header", "auth_basic", "expires", "root"] {
        directives.extend(request.scope.all(name));
    }
    for name in ["proxy_redirect", "sub_filter", "charset"] {
        directives.extend(request.scope.all(name));
    }
    directives.extend(request.scope.all_inherited(&["more_set_headers"]));
    directives.extend(request.pass_directive());
    directives.extend(request.block().child("try_files"));
    directives
        .iter()
        .flat_map(|directive| directive.args.clone())
        .collect()
}
