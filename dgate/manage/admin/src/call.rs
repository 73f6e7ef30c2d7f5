//! Request parsing and response helpers for Admin API handlers. Each handler receives a [`Call`],
//! which contains the parsed request and provides access to the gateway. Handler errors become
//! problem documents (RFC 9457).

use super::endpoint::{Access, EndpointRules};
use super::problem::ApiError;
use super::{Shared, query};
use axum::body::{Body, Bytes};
use axum::extract::rejection::BytesRejection;
use axum::extract::{FromRequest, FromRequestParts, Path, Request};
use axum::response::{IntoResponse, Response};
use dgate_api::Endpoint;
use dgate_api::messages::NoQuery;
use dgate_control::{Applied, Control};
use dgate_model::config::{Format, Node, parse, reportable, typed_at};
use http::StatusCode;
use http::header::{self, HeaderMap};
use http::request::Parts;
use percent_encoding::percent_decode;
use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::marker::PhantomData;
use std::sync::Arc;

/// Maximum number of characters in the comment for a revision.
const MAX_MESSAGE_CHARS: usize = 4096;

pub(super) type ApiResult<T = Response> = Result<T, ApiError>;

/// A request with query type `Q`. `B` is the body type, if the endpoint table declares one.
pub(super) struct Call<Q = NoQuery, B = ()> {
    pub(super) shared: Shared,
    /// The names and values of the path parameters.
    pub(super) path: Vec<(String, String)>,
    pub(super) query: Q,
    pub(super) head: Parts,
    pub(super) bytes: Bytes,
    body: PhantomData<B>,
}

impl<Q: DeserializeOwned, B> Call<Q, B> {
    /// Parses the request's path and query, and buffers its body. The endpoint determines `Q`.
    pub(super) async fn read(
        _: Endpoint<Q>,
        shared: Shared,
        request: Request,
        rules: EndpointRules,
    ) -> ApiResult<Self> {
        let (mut head, body) = request.into_parts();
        let path = read_head(&mut head, rules).await?;
        let query = query::read(&head.uri)?;
        let bytes = read_body(&mut head, body, rules).await?;
        Ok(Self {
            shared,
            path,
            query,
            head,
            bytes,
            body: PhantomData,
        })
    }
}

/// Validates the request head and returns the path parameters. This function is not generic, so it
/// is compiled only once.
async fn read_head(head: &mut Parts, rules: EndpointRules) -> ApiResult<Vec<(String, String)>> {
    if rules.access == Access::Write && !rules.supports_preconditions {
        reject_preconditions(&head.headers)?;
    }
    let path = Path::from_request_parts(head, &()).await;
    let Path(path) = path.map_err(|error| ApiError::malformed(error.body_text()))?;
    Ok(path)
}

async fn read_body(head: &mut Parts, body: Body, rules: EndpointRules) -> ApiResult<Bytes> {
    // The extensions carry the body size limit.
    let mut request = Request::new(body);
    *request.extensions_mut() = std::mem::take(&mut head.extensions);
    if !rules.has_body {
        return Ok(Bytes::new());
    }
    Bytes::from_request(request, &())
        .await
        .map_err(body_read_error)
}

/// Rejects precondition headers on endpoints without an `ETag`, instead of silently ignoring them.
/// `If-Match: *` is always satisfied.
fn reject_preconditions(headers: &HeaderMap) -> ApiResult<()> {
    let has_tags = headers.get_all(header::IF_MATCH).iter().any(|v| v != "*");
    if !has_tags && !headers.contains_key(header::IF_NONE_MATCH) {
        return Ok(());
    }
    Err(ApiError::malformed(
        "this endpoint has no ETag, so nothing was done: remove If-Match and If-None-Match. For a condition, apply takes \
         `expected_revision` or `unchanged_since`, and rollback takes `unchanged_since`",
    ))
}

impl<Q, B> Call<Q, B> {
    pub(super) fn control(&self) -> Arc<Control> {
        self.shared.gateway.control().clone()
    }

    /// The value of a path parameter.
    pub(super) fn parameter(&self, name: &str) -> &str {
        let found = self.path.iter().find(|(known, _)| known == name);
        found.map_or("", |(_, value)| value.as_str())
    }

    /// Returns the revision comment from the `message` parameter, falling back to the
    /// `X-DGate-Message` header.
    pub(super) fn message(&self, parameter: Option<&str>) -> ApiResult<String> {
        let header = self.head.headers.get("x-dgate-message");
        let header = percent_decode(header.map_or(&[][..], |value| value.as_bytes()));
        let (name, text) = match parameter {
            Some(text) => ("`message`", Some(text.into())),
            None => ("X-DGate-Message", header.decode_utf8().ok()),
        };
        if let Some(text) = text
            && text.chars().count() <= MAX_MESSAGE_CHARS
        {
            return Ok(text.into_owned());
        }
        Err(ApiError::malformed(format!(
            "{name} must be percent-encoded UTF-8 with at most {MAX_MESSAGE_CHARS} characters"
        )))
    }

    /// Parses the body into a syntax tree for validation.
    pub(super) fn body_tree(&self) -> ApiResult<Node> {
        parse_body(&self.head.headers, &self.bytes)
    }

    /// The format of the body.
    pub(super) fn format(&self) -> Format {
        format_of(media_type(&self.head.headers))
    }
}

impl<Q, B: DeserializeOwned + JsonSchema + 'static> Call<Q, B> {
    pub(super) fn body(&self) -> ApiResult<B> {
        typed_at(&self.body_tree()?, "").map_err(ApiError::invalid)
    }
}

/// Serializes a JSON response. Converting to a `Value` first sorts the fields alphabetically, as in
/// all other responses.
pub(super) fn json_response<T: Serialize>(message: &T) -> Response {
    axum::Json(serde_json::to_value(message).unwrap_or_default()).into_response()
}

/// Builds the dry run response that all write endpoints share.
pub(super) fn dry_run_response(applied: &Applied) -> Response {
    raw_json(applied.to_text())
}

/// Builds a response from serialized JSON.
pub(super) fn raw_json(text: impl Into<Bytes>) -> Response {
    let bytes: Bytes = text.into();
    ([(header::CONTENT_TYPE, "application/json")], bytes).into_response()
}

/// Builds a paginated response from serialized items. `next` is the cursor for the next page.
pub(super) fn raw_page(items: &[String], next: Option<String>, revision: u64) -> Response {
    let items = items.join(",");
    let next = serde_json::json!(next);
    raw_json(format!(
        r#"{{"items":[{items}],"next":{next},"revision":{revision}}}"#
    ))
}

/// The response to a body that could not be read.
fn body_read_error(rejection: BytesRejection) -> ApiError {
    if rejection.status() == StatusCode::PAYLOAD_TOO_LARGE {
        let detail = "the body is larger than admin.max_body";
        return ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "body_too_large", detail);
    }
    if dgate_core::Error::classify(rejection.into()).kind() == dgate_core::ErrorKind::RequestTimeout
    {
        let detail = "the rest of the body did not arrive in time: send the request again";
        return ApiError::new(StatusCode::REQUEST_TIMEOUT, "request_timeout", detail);
    }
    ApiError::malformed("the body ended early")
}

fn media_type(headers: &HeaderMap) -> &str {
    let value = headers.get(header::CONTENT_TYPE);
    value.and_then(|v| v.to_str().ok()).unwrap_or("")
}

/// Selects YAML if the media type names it, and JSON otherwise.
fn format_of(media: &str) -> Format {
    if media.contains("yaml") {
        Format::Yaml
    } else {
        Format::Json
    }
}

/// Parses the body according to its `Content-Type`.
fn parse_body(headers: &HeaderMap, bytes: &[u8]) -> ApiResult<Node> {
    let text = dgate_model::config::text::decode(bytes);
    let text =
        text.map_err(|error| ApiError::malformed(format!("cannot decode the body: {error}")))?;
    let media = media_type(headers);
    let format = format_of(media);
    parse(&text, format).map_err(|errors| {
        // If every error has a pointer, the syntax is valid and only values are invalid.
        if errors.iter().all(|error| !error.pointer.is_empty()) {
            return ApiError::invalid(errors);
        }
        let all: Vec<_> = reportable(&errors)
            .iter()
            .map(|d| d.render("body"))
            .collect();
        let mut detail = all.join("; ");
        let declares_json = media.contains("json");
        if format == Format::Json && !declares_json && !text.trim_start().starts_with(['{', '[']) {
            detail += "; to send YAML, set `Content-Type: application/yaml`";
        }
        ApiError::malformed(detail)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stalled_body_gets_408() {
        let silence = futures_util::stream::pending::<std::io::Result<Bytes>>();
        let pause = Some(std::time::Duration::from_secs(30));
        let stalled =
            dgate_core::body::with_read_timeout(axum::body::Body::from_stream(silence), pause);
        let rejection = Bytes::from_request(http::Request::new(stalled), &()).await;
        let response = body_read_error(rejection.unwrap_err()).into_response();
        assert_eq!(response.status(), StatusCode::REQUEST_TIMEOUT);
    }
}
