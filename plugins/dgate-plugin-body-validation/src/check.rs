//! Parses a body, and compares it with the schema.

use dgate_core::content::JsonBody;
use dgate_core::json_schema::{RecursionGuard, can_explain};
use dgate_core::{Error, ErrorKind};
use jsonschema::{ValidationError, Validator};
use serde_json::Value;

/// The number of errors that a response names.
const MAX_ERRORS: usize = 5;
/// The length of each, in characters.
const MAX_MESSAGE: usize = 200;

/// A JSON Schema, ready for use.
#[derive(Debug)]
pub(crate) struct CompiledSchema {
    pub(crate) validator: Validator,
    pub(crate) guard: RecursionGuard,
    pub(crate) source: Value,
}

/// Without `lists_all`, only the first error is named, because a large body may have millions.
pub(crate) fn check(
    schema: &CompiledSchema,
    body: &JsonBody,
    lists_all: bool,
) -> Result<(), Error> {
    let value = body.parse()?;
    schema
        .guard
        .run(&value, || validate(schema, &value, lists_all))
        .ok_or_else(|| {
            Error::new(ErrorKind::InvalidBody)
                .with_detail("the body is nested too deeply to be validated")
        })?
}

fn validate(schema: &CompiledSchema, value: &Value, lists_all: bool) -> Result<(), Error> {
    if schema.validator.is_valid(value) {
        return Ok(());
    }
    let errors: Vec<_> = if !can_explain(&schema.source, value) {
        vec!["the body does not match the schema".to_owned()]
    } else if lists_all {
        schema
            .validator
            .iter_errors(value)
            .take(MAX_ERRORS)
            .map(message)
            .collect()
    } else {
        let first = schema.validator.validate(value).err();
        first.into_iter().map(message).collect()
    };
    Err(Error::new(ErrorKind::InvalidBody).with_detail(errors.join("; ")))
}

/// It has no values of the body, because the log gets it too.
fn message(error: ValidationError<'_>) -> String {
    let text = match error.instance_path().as_str() {
        "" => error.masked().to_string(),
        path => format!("{path}: {}", error.masked()),
    };
    text.chars().take(MAX_MESSAGE).collect()
}
