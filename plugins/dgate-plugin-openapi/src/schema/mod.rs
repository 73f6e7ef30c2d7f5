//! Compiles all request schemas of an OpenAPI document into one validator, so that a component is
//! compiled once however many operations use it. Each schema becomes a property of the root schema,
//! and a value is validated by wrapping it as `{"<schema ID>": value}`.
//!
//! `translate` converts OpenAPI's dialects to JSON Schema 2020-12, and marks the schemas from which
//! it omits a constraint. `relax` then ensures that no omission causes a rejection.

mod discriminator;
mod keywords;
mod nesting;
mod patterns;
mod relax;
mod translate;

pub(crate) use translate::SchemaCompiler;

use crate::document::{entries, items, join};
use crate::violation::MAX_VIOLATIONS;
use jsonschema::error::ValidationErrorKind;
use jsonschema::{ValidationError, Validator};
use serde_json::{Map, Value};

/// Marks a translated schema that accepts more than its source does.
const INEXACT: &str = "x-inexact";
/// The prefix of each translated `$ref`, which is followed by the definition's index.
const DEFINITIONS: &str = "#/$defs/";
/// For input with more JSON values than this, only the first error is reported, because there may
/// be millions.
const MAX_LISTED_VALUES: usize = 2000;
/// The maximum nesting depth at which errors are located. With a recursive schema, the cost can
/// double at each level.
const MAX_EXPLAINED_DEPTH: usize = 10;
/// The JSON parser rejects deeper values.
const MAX_PARSED_DEPTH: usize = 128;

/// The name of a schema among the validator's top-level properties.
#[derive(Clone)]
pub(crate) struct SchemaId(String);

pub(crate) struct Schemas {
    validator: Validator,
    max_value_depth: usize,
}

/// A value that has failed validation.
pub(crate) struct InvalidValue(Value);

pub(crate) struct SchemaError {
    pub(crate) pointer: String,
    pub(crate) message: String,
}

impl Schemas {
    pub(crate) fn check(&self, schema: &SchemaId, value: Value) -> Result<(), InvalidValue> {
        let mut wrapper = Map::new();
        wrapper.insert(schema.0.clone(), value);
        let wrapper = Value::Object(wrapper);
        if !self.is_too_deep(&wrapper) && self.validator.is_valid(&wrapper) {
            Ok(())
        } else {
            Err(InvalidValue(wrapper))
        }
    }

    fn is_too_deep(&self, value: &Value) -> bool {
        self.max_value_depth < MAX_PARSED_DEPTH
            && count_values(value, self.max_value_depth).is_none()
    }

    /// Describes why a value is invalid. Always returns at least one error.
    pub(crate) fn explain(&self, InvalidValue(value): &InvalidValue) -> Vec<SchemaError> {
        let mut errors = Vec::new();
        // Locating an error takes more stack than detecting it.
        let depth = MAX_EXPLAINED_DEPTH.min(self.max_value_depth / 4);
        match count_values(value, depth) {
            Some(..=MAX_LISTED_VALUES) => {
                errors.extend(
                    self.validator
                        .iter_errors(value)
                        .take(MAX_VIOLATIONS)
                        .map(describe),
                );
            }
            Some(_) => errors.extend(self.validator.validate(value).err().map(describe)),
            None => {}
        }
        if errors.is_empty() {
            let message = if self.is_too_deep(value) {
                "value is nested too deeply to be validated"
            } else {
                "value does not match the schema"
            };
            errors.push(SchemaError {
                pointer: String::new(),
                message: message.to_owned(),
            });
        }
        errors
    }
}

/// Counts a value and its descendants. Returns `None` if it nests deeper than `depth`.
fn count_values(value: &Value, depth: usize) -> Option<usize> {
    let mut count = 1;
    for child in entries(value).map(|(_, child)| child).chain(items(value)) {
        count += count_values(child, depth.checked_sub(1)?)?;
    }
    Some(count)
}

fn describe(error: ValidationError<'_>) -> SchemaError {
    // Remove the wrapper's schema ID from the path.
    let path = error.instance_path().as_str().trim_start_matches('/');
    let pointer = path.find('/').map_or("", |start| &path[start..]);
    SchemaError {
        pointer: match error.kind() {
            ValidationErrorKind::Required {
                property: Value::String(name),
            } => join(pointer, name),
            _ => pointer.to_owned(),
        },
        // The library's messages would describe the translated schema.
        message: match error.kind() {
            ValidationErrorKind::FalseSchema => {
                "value matches no allowed schema, or is ambiguous".to_owned()
            }
            ValidationErrorKind::Not { .. } => "value has a form that is not allowed".to_owned(),
            _ => error.masked().to_string(),
        },
    }
}

/// Adds a further constraint to a translated schema.
fn add_constraint(schema: &mut Value, constraint: Value) {
    match &mut schema["allOf"] {
        Value::Array(all) => all.push(constraint),
        missing => *missing = Value::Array(vec![constraint]),
    }
}
