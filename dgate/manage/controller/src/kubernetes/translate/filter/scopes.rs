//! Decides which consumers a Filter's authentication plugins accept.
//!
//! All consumers share one namespace of the gateway, which scopes divide. A consumer is in the scope
//! of its Kubernetes namespace and in the scope of its Filter.

use crate::kubernetes::objects::ObjectKey;
use crate::resource::unique_name;
use dgate_core::consumer::DEFAULT_SCOPE;
use serde_json::json;

pub(super) fn of_namespace(filter: &ObjectKey) -> String {
    unique_name([&filter.namespace, "all"], &json!("namespace"))
}

pub(super) fn of_filter(filter: &ObjectKey) -> String {
    unique_name(filter.readable(), &json!("filter"))
}

/// Returns the scopes for a plugin that accepts more than its own Filter's consumers. `route` is
/// set if the consumers of its namespace are valid. `listener_filters` target the route's listeners.
///
/// The first scope with a credential wins. The route's namespace is last, so that a team cannot
/// lock out a client of the operator or of the Gateway's owner.
pub(super) fn for_route<'k>(
    route: Option<&ObjectKey>,
    listener_filters: impl Iterator<Item = &'k ObjectKey>,
) -> Vec<String> {
    let mut scopes = vec![DEFAULT_SCOPE.to_owned()];
    scopes.extend(listener_filters.map(of_filter));
    scopes.extend(route.map(of_namespace));
    scopes
}
