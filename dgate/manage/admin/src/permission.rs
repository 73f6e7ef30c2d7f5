//! Enforces an endpoint's [`RoleRule`]. The check runs before the body is read and before any
//! lookup, so a rejection does not reveal whether a resource exists.

use super::auth::{Caller, DATA_KINDS};
use super::call::ApiResult;
use super::endpoint::{DataAccess, RoleRule};
use super::problem::ApiError;
use axum::extract::{FromRequestParts, Path};
use dgate_api::messages::BudgetQuery;
use dgate_core::query;
use dgate_model::resource::Kind;
use http::request::Parts;

type PathParameters = Vec<(String, String)>;

/// Whether `data` grants apply to a request.
pub(super) async fn is_data_request(access: DataAccess, head: &mut Parts) -> bool {
    match access {
        DataAccess::Never => false,
        DataAccess::ByKind => {
            let Ok(Path(path)) = Path::<PathParameters>::from_request_parts(head, &()).await else {
                return false;
            };
            let kind = path.iter().find(|(name, _)| name == "kind");
            let kind = kind.and_then(|(_, value)| Kind::parse(value));
            kind.is_some_and(|kind| DATA_KINDS.contains(&kind))
        }
        DataAccess::ByConsumer => {
            let filter = super::query::read::<BudgetQuery>(&head.uri);
            filter.is_ok_and(|filter| filter.consumer.is_some())
        }
        DataAccess::Always => true,
    }
}

pub(super) async fn check(caller: &Caller, rule: RoleRule, head: &mut Parts) -> ApiResult<()> {
    // Skip this check on admin-only endpoints, because its error would suggest that the `editor`
    // role is sufficient.
    if rule != RoleRule::Admins || caller.role().is_none() {
        caller.require_grant()?;
    }
    let describe = |head: &Parts| format!("{} {}", head.method, head.uri.path());
    match rule {
        RoleRule::Anyone | RoleRule::Filtered => {}
        RoleRule::AllNamespaces => caller.require_all_namespaces(&describe(head))?,
        RoleRule::Admins => caller.require_admin(&describe(head))?,
        RoleRule::InPath => {
            let path = Path::<PathParameters>::from_request_parts(head, &()).await;
            let Path(path) = path.map_err(|error| ApiError::malformed(error.body_text()))?;
            require_path_namespace(caller, head.uri.path(), &path)?;
        }
    }
    if caller.can_read_all_namespaces() {
        return Ok(());
    }
    for parameter in query::parameters(head.uri.query().unwrap_or_default()) {
        if parameter.name() == "namespace" {
            let name = parameter.value();
            caller.require_namespace(&name, format_args!("namespace `{name}`"))?;
        }
    }
    Ok(())
}

/// Requires a grant for the namespace in the path. It is always the first parameter after the kind,
/// even for a namespace resource.
fn require_path_namespace(caller: &Caller, uri_path: &str, path: &PathParameters) -> ApiResult<()> {
    let names = path.iter().filter(|(name, _)| name != "kind");
    let names: Vec<_> = names.map(|(_, value)| value.as_str()).collect();
    let kind_segment = uri_path.split('/').nth(3).unwrap_or_default();
    let kind = Kind::parse(kind_segment).map_or(kind_segment, |kind| kind.singular());
    let namespace = names.first().copied().unwrap_or_default();
    caller.require_namespace(namespace, format_args!("{kind} `{}`", names.join("/")))
}
