//! Compiles all request schemas of an OpenAPI document into one validator, so that a component is
//! compiled once however many operations use it. Each schema becomes a property of the root schema,
//! and a value is validated by wrapping it as `{"<schema ID>": value}`.
//!
//! `translate` converts OpenAPI's dialects to JSON Schema 2020-12, and marks the schemas from which
//! it omits a constraint. `relax` then ensures that no omission causes a rejection.

mod chains;
mod discriminator;
mod instance;
mod keywords;
mod patterns;
mod relax;
mod translate;

pub(crate) use translate::SchemaCompiler;

use crate::document::{entries, items, join};
use crate::violation::MAX_VIOLATIONS;
use dgate_core::json_schema::GuardedValidator;
use instance::{BorrowedJson, Instance};
use jsonschema::ValidationError;
use jsonschema::error::ValidationErrorKind;
use serde_json::Value;

/// Marks a translated schema that accepts more than its source does.
const INEXACT: &str = "x-inexact";
/// The prefix of each translated `$ref`, which is followed by the definition's index.
const DEFINITIONS: &str = "#/$defs/";
/// For input with more JSON values than this, only the first error is reported, because there may
/// be millions.
const MAX_LISTED_VALUES: usize = 2000;
/// For deeper input, only the first error is reported. The library collects all errors before it
/// returns one, and each `allOf` branch of a recursive schema multiplies them at each level.
const MAX_LISTED_DEPTH: usize = 6;
/// The maximum nesting depth at which errors are located. With a recursive schema, the cost can
/// double at each level.
const MAX_EXPLAINED_DEPTH: usize = 10;

/// The name of a schema among the validator's top-level properties.
#[derive(Clone)]
pub(crate) struct SchemaId(String);

pub(crate) struct Schemas {
    validator: GuardedValidator<BorrowedJson>,
}

/// A value that has failed validation, wrapped with its schema ID.
pub(crate) struct InvalidValue(Value);

pub(crate) struct SchemaError {
    pub(crate) pointer: String,
    pub(crate) message: String,
}

impl Schemas {
    pub(crate) fn check(&self, schema: &SchemaId, value: Value) -> Result<(), InvalidValue> {
        if self.is_valid(schema, Instance::from(&value)) {
            return Ok(());
        }
        Err(InvalidValue(Value::from_iter([(schema.0.clone(), value)])))
    }

    /// The fast path for JSON text. If it returns `false`, parse the text and call [`Self::check`],
    /// which decides.
    pub(crate) fn accepts_json(&self, schema: &SchemaId, json: &[u8]) -> bool {
        Instance::parse(json).is_some_and(|instance| self.is_valid(schema, instance))
    }

    fn is_valid(&self, schema: &SchemaId, instance: Instance<'_>) -> bool {
        let wrapper = instance.wrap(&schema.0);
        self.validator
            .run(&wrapper, |validator| validator.is_valid(&wrapper))
    }

    /// Describes why a value is invalid. Always returns at least one error.
    pub(crate) fn explain(&self, InvalidValue(value): &InvalidValue) -> Vec<SchemaError> {
        let mut errors = Vec::new();
        if count_values(value, MAX_EXPLAINED_DEPTH).is_some() {
            let lists_all = count_values(value, MAX_LISTED_DEPTH)
                .is_some_and(|count| count <= MAX_LISTED_VALUES);
            let wrapper = Instance::from(value);
            self.validator.run(&wrapper, |validator| {
                if lists_all {
                    let listed = validator.iter_errors(&wrapper).take(MAX_VIOLATIONS);
                    errors.extend(listed.map(describe));
                } else {
                    errors.extend(validator.validate(&wrapper).err().map(describe));
                }
            });
        }
        if errors.is_empty() {
            errors.push(SchemaError {
                pointer: String::new(),
                message: "value does not match the schema".to_owned(),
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
