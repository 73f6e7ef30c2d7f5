//! Builds schema references and path templates for the OpenAPI document.

use dgate_model::resource::Kind;
use serde_json::{Value, json};

/// The prefix of a schema's `$ref`.
pub(super) const SCHEMAS: &str = "#/components/schemas/";

/// Returns the path template that identifies a resource of this kind.
pub(super) fn names(kind: Kind) -> &'static str {
    match kind.singular() {
        "namespace" => "{name}",
        "document" => "{namespace}/{collection}/{id}",
        _ => "{namespace}/{name}",
    }
}

pub(super) fn reference(schema: &str) -> Value {
    json!({"$ref": format!("{SCHEMAS}{schema}")})
}

/// Returns an array schema with items of the named schema.
pub(super) fn list_of(schema: &str) -> Value {
    json!({"type": "array", "items": reference(schema)})
}
