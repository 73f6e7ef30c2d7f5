//! `body-validation`: rejects request bodies that do not match a JSON Schema.
//!
//! ```
//! use dgate_core::{Body, Exchange, Pipeline, Request, plugin};
//! use dgate_plugin_body_validation::BodyValidation;
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), dgate_core::BoxError> {
//! let config = serde_json::from_str(r#"{"body_schema": {"required": ["name"]}}"#)?;
//! let stack = Pipeline::handler(|_: Exchange| async { "hello" }).layer(plugin::new::<BodyValidation>(config)?);
//! let mut req = Request::new(Body::from("{}"));
//! req.headers_mut().insert("content-type", "application/json".parse()?);
//! assert_eq!(dgate_core::Error::classify(stack.answer(req).await.unwrap_err()).status(), 422);
//! # Ok(()) }
//! ```

use dgate_core::content::{JsonBody, MediaTypes, media_type};
use dgate_core::json_schema::{
    CheckQueue, CompiledSchema, Instance, SchemaOptions, recursion_problem, unchecked_formats,
};
use dgate_core::plugin::{CacheRole, Fact};
use dgate_core::{
    BoxError, Error, ErrorKind, Exchange, FieldError, Flow, Plugin, Request, Setup, plugin,
};
use http::{HeaderMap, Method, header};
use http_body::Body as _;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::Deserialize;
use std::sync::Arc;

/// Maximum number of validation errors in a response.
const MAX_ERRORS: usize = 5;
/// Maximum length of each error message, in characters.
const MAX_MESSAGE_CHARS: usize = 200;
/// Maximum length of each error's JSON pointer, in characters.
const MAX_POINTER_CHARS: usize = 1000;

/// Rejects request bodies that do not match a JSON Schema.
#[non_exhaustive]
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BodyValidationConfig {
    /// The JSON Schema for request bodies. It uses draft 2020-12 unless `$schema` selects another
    /// draft.
    #[schemars(schema_with = "map")]
    pub body_schema: serde_json::Value,
    /// The accepted media types, all of which are parsed as JSON.
    #[serde(default = "content_types")]
    #[schemars(length(min = 1))]
    pub content_types: Vec<String>,
}

fn map(_: &mut SchemaGenerator) -> Schema {
    schemars::json_schema!({"type": "object"})
}

fn content_types() -> Vec<String> {
    ["application/json", "application/*+json"]
        .map(Into::into)
        .into()
}

/// The `body-validation` plugin, which validates request bodies against a JSON Schema.
#[derive(Clone, Debug)]
pub struct BodyValidation {
    schema: Arc<CompiledSchema>,
    types: MediaTypes,
    /// The accepted media types, formatted for error messages.
    accepted: String,
    queue: Arc<CheckQueue>,
}

#[plugin]
impl Plugin for BodyValidation {
    const NAME: &'static str = "body-validation";
    const CACHE_ROLE: CacheRole = CacheRole::Outside;
    type Config = BodyValidationConfig;

    fn new(config: BodyValidationConfig, setup: &Setup) -> Result<Self, BoxError> {
        warn_about_ineffective_settings(&config, setup);
        for name in unchecked_formats(&config.body_schema) {
            let detail = format!("the format `{name}` is not checked: use `pattern` or a range");
            setup.warn("/body_schema", detail);
        }
        for kind in [
            ErrorKind::BadRequest,
            ErrorKind::UnsupportedMediaType,
            ErrorKind::InvalidBody,
        ] {
            setup.declare("", plugin::Behavior::RejectsWith(kind.status()));
        }
        setup.reads("", Fact::Body);
        setup.reads("", Fact::header(header::CONTENT_TYPE));
        let options = SchemaOptions::default().check_formats();
        let schema = CompiledSchema::new(&config.body_schema, options).map_err(|error| {
            FieldError::new("/body_schema", format!("not a valid JSON Schema: {error}"))
        })?;
        if let Some(detail) = recursion_problem(&config.body_schema) {
            setup.warn_outdated("/body_schema", detail);
        }
        Ok(Self {
            schema: Arc::new(schema),
            types: MediaTypes::parse(&config.content_types).map_err(|(index, detail)| {
                FieldError::new(format!("/content_types/{index}"), detail)
            })?,
            accepted: config.content_types.join(", "),
            queue: setup.shared(|| Ok(CheckQueue::default()))?,
        })
    }

    async fn request_modifier(&self, ctx: &Exchange, req: Request) -> Flow<Request> {
        let needs_body = [Method::POST, Method::PUT, Method::PATCH].contains(req.method());
        if !needs_body && req.body().is_end_stream() {
            return Ok(req);
        }
        let (mut head, body) = req.into_parts();
        // If the body is known to be non-empty, reject a wrong type before reading it.
        if body.size_hint().lower() > 0 {
            self.check_type(&head.headers)?;
        }
        let json = JsonBody::read_request(ctx, &mut head.headers, body).await?;
        if json.is_empty() && needs_body {
            return Err(Error::new(ErrorKind::InvalidBody)
                .with_detail("the request has no body")
                .into());
        }
        if !json.is_empty() {
            self.check_type(&head.headers)?;
            self.check(json.clone()).await?;
        }
        Ok(Request::from_parts(head, json.into_body()))
    }
}

impl BodyValidation {
    /// Checks `Content-Type`, so that the upstream parses the body in the format that was
    /// validated.
    fn check_type(&self, headers: &HeaderMap) -> Result<(), Error> {
        if media_type(headers).is_some_and(|declared| self.types.contains(&declared)) {
            return Ok(());
        }
        let detail = format!("Content-Type must be one of: {}", self.accepted);
        Err(Error::new(ErrorKind::UnsupportedMediaType).with_detail(detail))
    }

    async fn check(&self, body: JsonBody) -> Result<(), Error> {
        if body.len() <= CheckQueue::MAX_INLINE_BYTES {
            return check(&self.schema, &body);
        }
        let schema = self.schema.clone();
        self.queue
            .run(body.len(), move || check(&schema, &body))
            .await
            .map_err(|error| Error::new(ErrorKind::Internal).with_cause(error))?
    }
}

fn check(schema: &CompiledSchema, body: &JsonBody) -> Result<(), Error> {
    let instance = Instance::parse(body.as_bytes()).map_err(|reason| {
        Error::new(ErrorKind::BadRequest)
            .with_detail(format!("the body is not valid JSON: {reason}"))
    })?;
    let mut details = Vec::new();
    let mut errors = Vec::new();
    for error in schema.errors(&instance).into_iter().take(MAX_ERRORS) {
        let pointer = String::from_iter(error.pointer.chars().take(MAX_POINTER_CHARS));
        let message = String::from_iter(error.message.chars().take(MAX_MESSAGE_CHARS));
        errors.push(serde_json::json!({"in": "body", "name": pointer, "message": message}));
        details.push(match pointer.as_str() {
            "" => message,
            _ => format!("{pointer}: {message}"),
        });
    }
    if errors.is_empty() {
        return Ok(());
    }
    Err(Error::new(ErrorKind::InvalidBody)
        .with_detail(details.join("; "))
        .with_errors(errors))
}

/// Reports field schemas placed outside `properties`, which JSON Schema ignores as unknown
/// keywords.
fn warn_about_ineffective_settings(config: &BodyValidationConfig, setup: &Setup) {
    /// The keywords whose value is a schema, or any data.
    const KEYWORDS: [&str; 15] = [
        "additionalItems",
        "additionalProperties",
        "const",
        "contains",
        "contentSchema",
        "default",
        "else",
        "example",
        "if",
        "items",
        "not",
        "propertyNames",
        "then",
        "unevaluatedItems",
        "unevaluatedProperties",
    ];
    let schema = &config.body_schema;
    // A `$ref` can point anywhere, including at an unknown keyword.
    if schema.to_string().contains("\"$ref\"") {
        return;
    }
    for (name, value) in schema.as_object().into_iter().flatten() {
        if value["type"].is_string()
            && !KEYWORDS.contains(&name.as_str())
            && !name.starts_with("x-")
        {
            let detail = format!(
                "`{name}` is not a JSON Schema keyword, so it is ignored: define fields under `properties`"
            );
            setup.warn_outdated("/body_schema", &detail);
        }
    }
}
