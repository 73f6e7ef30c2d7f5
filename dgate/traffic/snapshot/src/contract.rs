//! Derives a route's [`RouteContract`] from the declarations of its plugins, for plugins that look
//! up routes.

use super::CompiledRoute;
use super::table::Table;
use dgate_core::layer::rewrite::original_path_from;
use dgate_core::plugin::{Behavior, RouteContract, RouteLookup};
use dgate_pattern::path;
use http::StatusCode;
use std::sync::Arc;

const UPSTREAM_ERRORS: [StatusCode; 3] = [
    StatusCode::BAD_GATEWAY,
    StatusCode::SERVICE_UNAVAILABLE,
    StatusCode::GATEWAY_TIMEOUT,
];
/// A valid credential gets 403 if its consumer is disabled or may not use the route.
const AUTHENTICATION_ERRORS: [StatusCode; 2] = [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN];

/// Creates the lookup for a request to `host`.
pub(super) fn route_lookup(table: Arc<Table>, host: String) -> RouteLookup {
    RouteLookup::new(move |ctx, req, method, path| {
        let path = path::normalize(path);
        let mut lookup = table.lookup(Some(&host), ctx.client(), req, &path);
        lookup.method = method;
        let found = table.find(&lookup, &path).ok()?;
        let route = found.value();
        let mut contract = route_contract(route);
        let current = ctx.route().and_then(|info| table.declared.get(&*info.name));
        if current.is_some_and(|current| {
            route
                .order
                .checks()
                .has_check_missing_from(current.order.checks(), route.info.service.is_some())
        }) {
            let sent =
                path::normalize(&original_path_from(req.uri(), req.extensions())).into_owned();
            lookup.path = &sent;
            contract.is_stricter = !table.matches(route, &lookup);
        }
        Some(contract)
    })
}

fn route_contract(route: &CompiledRoute) -> RouteContract {
    let mut contract = RouteContract::default();
    contract.route = route.info.name.clone();
    let statuses = &mut contract.error_statuses;
    for declared in route.order.declarations() {
        contract.logins.extend(declared.role.login.clone());
        contract.serves_folder |= declared.role.folder.is_some();
        for (_, behavior) in &declared.role.behaviors {
            if let Behavior::RejectsWith(status) = behavior {
                statuses.insert(*status);
            }
        }
    }
    if route.order.authenticates() || !contract.logins.is_empty() {
        statuses.extend(AUTHENTICATION_ERRORS);
    }
    // Every route is subject to a body limit.
    statuses.insert(StatusCode::PAYLOAD_TOO_LARGE);
    if !route.order.all_modules().is_empty() {
        statuses.insert(StatusCode::INTERNAL_SERVER_ERROR);
    }
    if route.info.service.is_some() {
        statuses.extend(UPSTREAM_ERRORS);
    }
    contract
}
