//! Adds an `error` member to the gateway's problem documents, because LLM provider SDKs only
//! display that member.

use dgate_core::content::is_encoded;
use dgate_core::reply::{OnResponseLayer, PROBLEM_JSON, is_converted_error};
use dgate_core::{Body, BoxError, Exchange, PipelineLayer, Request, Response};
use http::StatusCode;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http_body::Body as _;
use http_body_util::BodyExt;
use serde_json::{Map, Value, json};

/// The gateway's own problem documents never exceed this size.
const MAX_DOCUMENT_BYTES: u64 = 1 << 20;

/// The layer around all plugins of a route.
pub(crate) fn layer() -> PipelineLayer {
    PipelineLayer::new(OnResponseLayer::new(|_: &Exchange, _: &Request| add_error))
}

async fn add_error(_: Exchange, response: Response) -> Result<Response, BoxError> {
    if !is_own_problem(&response) {
        return Ok(response);
    }
    let (mut head, body) = response.into_parts();
    let text = body.collect().await?.to_bytes();
    let Ok(mut document) = serde_json::from_slice::<Map<String, Value>>(&text) else {
        return Ok(Response::from_parts(head, Body::from(text)));
    };
    let error = json!({
        "message": document.get("detail"),
        "type": error_type(head.status),
        "code": document.get("code"),
    });
    document.entry("error").or_insert(error);
    head.headers.remove(CONTENT_LENGTH);
    Ok(Response::from_parts(
        head,
        Body::from(Value::from(document).to_string()),
    ))
}

fn is_own_problem(response: &Response) -> bool {
    let headers = response.headers();
    let size = response.body().size_hint().exact();
    is_converted_error(response)
        && headers.get(CONTENT_TYPE) == Some(&PROBLEM_JSON)
        && !is_encoded(headers)
        && size.is_some_and(|size| size <= MAX_DOCUMENT_BYTES)
}

/// Maps a status to the error type that providers use for it.
fn error_type(status: StatusCode) -> &'static str {
    match status {
        StatusCode::UNAUTHORIZED => "authentication_error",
        StatusCode::FORBIDDEN => "permission_error",
        StatusCode::NOT_FOUND => "not_found_error",
        StatusCode::PAYLOAD_TOO_LARGE => "request_too_large",
        StatusCode::TOO_MANY_REQUESTS => "rate_limit_error",
        _ if status.is_client_error() => "invalid_request_error",
        _ => "api_error",
    }
}
