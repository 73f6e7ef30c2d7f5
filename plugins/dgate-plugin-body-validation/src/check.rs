//! Parses a JSON request body and validates it against the configured schema.

use dgate_core::content::JsonBody;
use dgate_core::json_schema::{GuardedValidator, can_explain, can_list_errors};
use dgate_core::{Error, ErrorKind};
use jsonschema::{ValidationError, Validator};
use serde_json::Value;

/// Maximum number of validation errors in a response.
const MAX_ERRORS: usize = 5;
/// Maximum length of each error message, in characters.
const MAX_MESSAGE: usize = 200;

/// A JSON Schema, ready for use.
#[derive(Debug)]
pub(crate) struct CompiledSchema {
    pub(crate) validator: GuardedValidator,
    pub(crate) source: Value,
}

/// Validates `body`. Unless `report_multiple` is set, stops at the first error, because a large
/// body may produce millions.
pub(crate) fn check(
    schema: &CompiledSchema,
    body: &JsonBody,
    report_multiple: bool,
) -> Result<(), Error> {
    let value = body.parse()?;
    schema.validator.run(&value, |validator| {
        validate(validator, &schema.source, &value, report_multiple)
    })
}

fn validate(
    validator: &Validator,
    schema: &Value,
    value: &Value,
    report_multiple: bool,
) -> Result<(), Error> {
    if validator.is_valid(value) {
        return Ok(());
    }
    let errors: Vec<_> = if !can_explain(schema, value) {
        vec!["the body does not match the schema".to_owned()]
    } else if report_multiple && can_list_errors(schema, value) {
        validator
            .iter_errors(value)
            .take(MAX_ERRORS)
            .map(message)
            .collect()
    } else {
        let first = validator.validate(value).err();
        first.into_iter().map(message).collect()
    };
    Err(Error::new(ErrorKind::InvalidBody).with_detail(errors.join("; ")))
}

/// Formats an error. Body values are masked because the message is also logged.
fn message(error: ValidationError<'_>) -> String {
    let text = match error.instance_path().as_str() {
        "" => error.masked().to_string(),
        path => format!("{path}: {}", error.masked()),
    };
    text.chars().take(MAX_MESSAGE).collect()
}
