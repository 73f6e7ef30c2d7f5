//! Authenticates the request of a test run as a consumer, in place of the authentication plugins
//! that the run omits.

use crate::call::ApiResult;
use crate::problem::ApiError;
use dgate_api::messages::TrialConsumer;
use dgate_core::authenticate::{Access, AuthenticationResult};
use dgate_core::consumer::{Consumers, IdentitySource};
use dgate_core::exchange::Identity;
use dgate_core::{Exchange, Request};
use http::HeaderValue;
use std::sync::Arc;

/// Sets `ctx.consumer` and the identity headers. `route` is the name of the matching route.
///
/// # Errors
/// The consumer does not exist, or every authentication plugin would reject it.
pub(super) fn authenticate(
    consumer: TrialConsumer,
    declared: Option<&Consumers>,
    route: Option<&str>,
    ctx: &Exchange,
    request: &mut Request,
) -> ApiResult<()> {
    let invalid = |detail: String| ApiError::invalid_at("/consumer", detail);
    let mut identity = Identity::default();
    match consumer {
        TrialConsumer::Declared(name) => {
            let found = usable_consumer(declared, &name, route).map_err(invalid)?;
            // The copy has no `scopes`, because only the omitted plugins say which ones they accept.
            identity.name = name;
            identity.groups.clone_from(&found.groups);
            identity.metadata.clone_from(&found.metadata);
            identity.source = IdentitySource::Declared;
        }
        TrialConsumer::External {
            name,
            groups,
            metadata,
        } => {
            if name.is_empty() || name.contains(char::is_control) {
                let detail = "the name must not be empty or contain control characters";
                return Err(invalid(detail.to_owned()));
            }
            identity.name = name;
            identity.groups = groups;
            identity.metadata = metadata;
        }
    }
    let proof = AuthenticationResult::Of {
        identity: Arc::new(identity),
        credential: None,
    };
    Access::new(HeaderValue::from_static("Key"))
        .admit(ctx, request.headers_mut(), proof)
        .map_err(|error| invalid(error.detail().to_owned()))
}

fn usable_consumer<'a>(
    declared: Option<&'a Consumers>,
    name: &str,
    route: Option<&str>,
) -> Result<&'a Identity, String> {
    let Some(found) = declared.and_then(|all| all.by_name(name)) else {
        return Err(format!(
            "consumer `{name}` does not exist in the module's namespace: create it, or pass an identity such as `{{\"name\": \"ann\"}}`"
        ));
    };
    if found.is_disabled() {
        return Err(format!(
            "consumer `{name}` is disabled, so authentication would reject it: choose another consumer"
        ));
    }
    match route {
        Some(route) if !found.may_use_route(route) => Err(format!(
            "the `routes` list of consumer `{name}` does not include `{route}`, so authentication would reject it: choose another consumer"
        )),
        _ => Ok(found.as_ref()),
    }
}
