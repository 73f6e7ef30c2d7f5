//! Detects IP address rules and rate limits for which DGate would determine a different client IP
//! address than nginx.

use super::networks;
use super::real_ip::RealIp;
use super::scope::Scope;
use super::symbolic_request::SymbolicRequest;
use crate::draft::ImportWarning;
use ipnet::IpNet;

/// Returns whether DGate may skip more entries of a forwarding header than nginx. Without
/// `real_ip_recursive`, nginx uses the last address, whereas DGate uses the last untrusted one.
pub(super) fn skips_more_proxies(request: &SymbolicRequest<'_>) -> bool {
    let scopes = [&request.server.scope, &request.scope];
    let mut scopes = scopes.into_iter().chain(&request.checked_scopes);
    request.http.real_ip.reads_list() && !scopes.all(|scope| scope.is_on("real_ip_recursive"))
}

/// Checks that a rule allowing only the `admitted` networks behaves as it does in nginx. Only the
/// trusted proxies in `admitted` affect the result.
pub(super) fn check_rule(
    request: &SymbolicRequest<'_>,
    scope: &Scope<'_>,
    admitted: &[IpNet],
) -> Result<(), ImportWarning> {
    let problem = |cause: &str| {
        let text = format!("this block has IP address rules, and {cause}");
        Err(ImportWarning::blocking(&request.block().source_pos, text))
    };
    let real_ip = RealIp::from_scope(scope);
    if real_ip.has_names {
        return problem(
            "`set_real_ip_from` has a host name: add its addresses to `proxy.trusted_proxies`",
        );
    }
    if real_ip != request.http.real_ip {
        return problem("its `set_real_ip_from` differs from the global `proxy` setting");
    }
    // DGate and nginx see different client addresses only if the address that nginx picks is a
    // trusted proxy.
    let rejects_a_proxy = !networks::subtract(&real_ip.proxies, admitted).is_empty();
    if rejects_a_proxy && skips_more_proxies(request) {
        return problem(
            "DGate always behaves like `real_ip_recursive on`, so a client in `set_real_ip_from` could spoof its IP address",
        );
    }
    Ok(())
}

/// Returns a warning if the block overrides the real IP settings, which are global in DGate.
pub(super) fn override_warning(
    request: &SymbolicRequest<'_>,
    scope: &Scope<'_>,
) -> Option<ImportWarning> {
    let directives = scope.all_of(&["set_real_ip_from", "real_ip_header"]);
    let directive = directives.first()?;
    if RealIp::from_scope(scope) == request.http.real_ip {
        return None;
    }
    let text = format!(
        "`{}` is omitted here: set `proxy.trusted_proxies` and `proxy.client_ip_headers`, which apply to all routes",
        directive.name
    );
    Some(ImportWarning::note(&directive.source_pos, text))
}

/// Checks that a per-IP limit uses the same client IP address as in nginx.
pub(super) fn check_limit(
    request: &SymbolicRequest<'_>,
    scope: &Scope<'_>,
) -> Result<(), ImportWarning> {
    if override_warning(request, scope).is_none() {
        return Ok(());
    }
    let text = "this block has a per-IP limit, and its `set_real_ip_from` or `real_ip_header` differs from the global `proxy` setting";
    Err(ImportWarning::blocking(&request.block().source_pos, text))
}
