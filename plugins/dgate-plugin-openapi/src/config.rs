//! Configuration for the `openapi` plugin.

use dgate_core::FieldError;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::Deserialize;
use serde_json::Value;

const MAX_DOCUMENT_BYTES: usize = 16 << 20;

/// Validates requests against an OpenAPI document, mocks its operations, and publishes it.
#[non_exhaustive]
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct OpenApiConfig {
    /// An OpenAPI 3.0 or 3.1 document of at most 16MiB, as an object or as YAML or JSON text.
    /// Required unless `document_file` is set.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    #[schemars(schema_with = "document")]
    pub document: Value,
    /// In configuration files and bundles: the file that contains `document`, relative to the file
    /// that names it. The local files that it references are read too.
    pub document_file: Option<String>,
    /// The prefix that precedes the document's paths in the client's URL. Defaults to the path of
    /// the document's first server.
    pub base_path: Option<String>,
    /// The parts of a request to validate.
    #[serde(default = "all_parts")]
    #[schemars(extend("default" = ["parameters", "body"]))]
    pub validate: Vec<RequestPart>,
    /// How to check strings with a `format`, such as `date-time`.
    #[serde(default)]
    #[schemars(extend("default" = "lenient"))]
    pub formats: FormatChecks,
    /// Whether to reject invalid requests. If `false`, violations are only logged and counted.
    #[serde(default = "enabled")]
    pub enforce: bool,
    /// How to handle requests that match no operation.
    #[serde(default)]
    #[schemars(extend("default" = "reject"))]
    pub unknown_operations: UnknownOperations,
    /// Whether to respond to valid requests with the operation's example.
    #[serde(default)]
    pub mock: bool,
    /// A client path, such as `/v1/openapi.json`, that serves the document as JSON.
    pub publish: Option<String>,
}

/// A part of a request that can be validated.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RequestPart {
    /// Path, query, header and cookie parameters.
    Parameters,
    /// The body and its media type.
    Body,
}

/// How to check strings with a `format`.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FormatChecks {
    /// Also accept what common frameworks read and write, such as a time without an offset.
    #[default]
    Lenient,
    /// Accept only what the format's RFC allows.
    Strict,
    /// Ignore formats.
    None,
}

/// How to handle requests that match no operation.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum UnknownOperations {
    /// Respond with 404, or with 405 if only the method is unknown.
    #[default]
    Reject,
    /// Forward the request without validation.
    Allow,
}

fn document(_: &mut SchemaGenerator) -> Schema {
    schemars::json_schema!({
        "type": ["string", "object"],
        "contentMediaType": "application/openapi+yaml",
    })
}

fn all_parts() -> Vec<RequestPart> {
    vec![RequestPart::Parameters, RequestPart::Body]
}

fn enabled() -> bool {
    true
}

impl OpenApiConfig {
    pub(crate) fn check_paths(&self) -> Result<(), FieldError> {
        let base_path = self.base_path.as_deref().filter(|path| !path.is_empty());
        for (name, path) in [
            ("base_path", base_path),
            ("publish", self.publish.as_deref()),
        ] {
            if let Some(path) = path
                && (!path.starts_with('/') || path.contains(['?', '#', '*', '{', ' ']))
            {
                let detail = format!("`{name}` must be a literal path that starts with `/`");
                return Err(FieldError::new(format!("/{name}"), detail));
            }
        }
        Ok(())
    }

    /// Removes the document from the settings, and returns its text.
    pub(crate) fn take_document(&mut self) -> Result<String, FieldError> {
        if self.document_file.is_some() {
            let detail = "`document_file` works only in files: send the content in `document`, \
                          or write `document=@FILE` on the command line";
            return Err(FieldError::new("/document_file", detail));
        }
        let text = match self.document.take() {
            Value::Null => {
                let detail = "`document` is required, or `document_file` in a file";
                return Err(FieldError::new("/document", detail));
            }
            Value::String(text) => text,
            object => object.to_string(),
        };
        if text.len() > MAX_DOCUMENT_BYTES {
            let detail = "the document is larger than 16MiB: split it, or remove its examples";
            return Err(FieldError::new("/document", detail));
        }
        Ok(text)
    }
}
