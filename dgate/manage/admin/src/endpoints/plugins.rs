//! `/api/v1/plugin/{name}/…`: the endpoints that plugins declare with `Setup::admin`. Access rules,
//! authentication, the audit log and the body limit apply as for any other endpoint.

use crate::call::{ApiResult, Call};
use crate::problem::ApiError;
use bytes::Bytes;
use dgate_api::messages::AnyQuery;
use dgate_control::Rejection;
use dgate_core::internal::plugin::AdminHandler;
use dgate_core::{BoxError, Error, ErrorKind, FieldError};
use futures_util::FutureExt;
use http::Uri;
use serde::de::IgnoredAny;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

const LOG_TARGET: &str = "dgate::admin::endpoints::plugins";

/// Time limit for a plugin's handler. It exceeds the timeout for cluster writes.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Passes a request of any method to a plugin.
pub(super) async fn call(call: Call<AnyQuery>) -> ApiResult {
    let plugin = call.parameter("name").to_owned();
    let snapshot = call.control().snapshot().load_full();
    let Some(handler) = snapshot.admin_handler(&plugin) else {
        return Err(ApiError::not_found(format!(
            "plugin `{plugin}` has no endpoints, or the configuration does not list it"
        )));
    };
    // A slow handler must not keep an old configuration in memory.
    drop(snapshot);
    let mut head = call.head;
    head.uri = uri_within_plugin(&head.uri).ok_or_else(|| ApiError::malformed("invalid path"))?;
    let req = http::Request::from_parts(head, call.bytes);
    run_handler(&plugin, handler, req).await
}

/// Runs a plugin's handler, converting errors, panics and timeouts into error responses.
pub(super) async fn run_handler(
    plugin: &str,
    handler: AdminHandler,
    req: http::Request<Bytes>,
) -> ApiResult {
    let body = req.body().clone();
    let work = AssertUnwindSafe(async move { handler(req).await }).catch_unwind();
    let result = match tokio::time::timeout(TIMEOUT, work).await {
        Ok(Ok(result)) => result,
        Ok(Err(_panic)) => Err("the handler panicked".into()),
        Err(_elapsed) => Err(format!("no response within {TIMEOUT:?}").into()),
    };
    result.map_err(|error| error_response(plugin, error, &body))
}

/// The path and the query after `/plugin/{name}`.
fn uri_within_plugin(uri: &Uri) -> Option<Uri> {
    let target = uri.path_and_query()?.as_str();
    let (_, name_and_rest) = target.split_once("/plugin/")?;
    let name_end = name_and_rest.find('/')?;
    name_and_rest[name_end..].parse().ok()
}

/// Converts a handler error. Client errors are returned with their message, while the causes of
/// other errors are only logged.
fn error_response(plugin: &str, error: BoxError, body: &[u8]) -> ApiError {
    if let Some(response) = error
        .downcast_ref::<serde_json::Error>()
        .and_then(|error| json_error(error, body))
    {
        return response;
    }
    if let Some(field) = error.downcast_ref::<FieldError>() {
        return ApiError::invalid_at(field.pointer(), field.to_string());
    }
    // The handler may have propagated a rejection from the control plane.
    let error = match error.downcast::<Rejection>() {
        Ok(rejection) => return ApiError::from(*rejection),
        Err(other) => Error::classify(other),
    };
    if !error.status().is_client_error() {
        let cause = error.error_chain().unwrap_or_else(|| error.to_string());
        tracing::error!(
            target: LOG_TARGET,
            plugin,
            error.source = cause,
            "an Admin endpoint of a plugin failed"
        );
        return ApiError::internal(format!("plugin `{plugin}` failed: see the log"));
    }
    match error.kind() {
        ErrorKind::NoRoute => ApiError::not_found("unknown endpoint"),
        _ => ApiError::new(error.status(), error.code(), error.detail()),
    }
}

/// Converts an error of `serde_json`, unless the request's body cannot have caused it. The handler
/// may have parsed something else, such as a record.
fn json_error(error: &serde_json::Error, body: &[u8]) -> Option<ApiError> {
    match serde_json::from_slice::<IgnoredAny>(body) {
        Err(_) if body.is_empty() && !error.is_eof() => None,
        Err(syntax) => Some(ApiError::malformed(format!("invalid JSON: {syntax}"))),
        Ok(IgnoredAny) if error.is_data() => Some(ApiError::invalid_at("", error.to_string())),
        Ok(IgnoredAny) => None,
    }
}
