//! The error response body (RFC 9457). It is parsed leniently, because a proxy in front of the
//! gateway may send fields with different types.

use super::editing::Position;
use super::lenient;
use dgate_model::input::{Diagnostic, DiagnosticKind, Reference, Span};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct Problem {
    #[serde(deserialize_with = "lenient::or_default")]
    #[schemars(extend("format" = "uri"))]
    pub r#type: String,
    #[serde(deserialize_with = "lenient::or_default")]
    pub title: String,
    #[serde(deserialize_with = "lenient::or_default")]
    pub status: u16,
    #[serde(deserialize_with = "lenient::or_default")]
    pub detail: String,
    #[serde(deserialize_with = "lenient::or_default")]
    pub code: String,
    #[serde(deserialize_with = "lenient::or_default")]
    pub request_id: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[serde(deserialize_with = "lenient::or_default")]
    pub errors: Vec<InputError>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Vec<Referrer>")]
    pub referrers: Option<Vec<Referrer>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub current_revision: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String", extend("enum" = ["key", "basic", "jwt"]))]
    pub auth: Option<String>,
    /// The server setting that caused the rejection, such as `admin.allow`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub setting: Option<String>,
}

/// An error in one field of the request.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, inline)]
pub struct InputError {
    pub pointer: String,
    pub detail: String,
    /// What is wrong, for the errors that a client can act on.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub code: Option<String>,
    /// With the code `missing_resource`, the resource that the field refers to.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "MissingResource")]
    pub missing: Option<MissingResource>,
    /// The error's position in the module source that `pointer` refers to.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Position")]
    pub source_position: Option<Position>,
}

/// A resource that does not exist.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, inline)]
pub struct MissingResource {
    pub kind: String,
    pub key: String,
}

const MISSING_RESOURCE: &str = "missing_resource";

impl InputError {
    /// Returns the error's kind. The code of a later release is [`DiagnosticKind::Other`].
    pub fn kind(&self) -> DiagnosticKind {
        if let Some(MissingResource { kind, key }) = &self.missing {
            return DiagnosticKind::MissingResource(Box::new(Reference {
                kind: kind.clone(),
                key: key.clone(),
            }));
        }
        DiagnosticKind::from_code(self.code.as_deref().unwrap_or_default())
    }
}

impl From<Diagnostic> for InputError {
    fn from(error: Diagnostic) -> Self {
        let mut code = error.kind.code();
        let mut missing = None;
        if let DiagnosticKind::MissingResource(reference) = error.kind {
            let Reference { kind, key } = *reference;
            code = Some(MISSING_RESOURCE);
            missing = Some(MissingResource { kind, key });
        }
        Self {
            pointer: error.pointer,
            detail: error.detail,
            code: code.map(str::to_owned),
            missing,
            source_position: error.source_position.map(Position::from),
        }
    }
}

impl From<InputError> for Diagnostic {
    fn from(error: InputError) -> Self {
        Self {
            kind: error.kind(),
            source_position: error
                .source_position
                .map(|at| Span::new(at.line, at.column)),
            ..Self::new(error.pointer, Span::NONE, error.detail)
        }
    }
}

/// A resource that prevents the deletion of another one.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, inline)]
pub struct Referrer {
    pub kind: String,
    pub key: String,
}
