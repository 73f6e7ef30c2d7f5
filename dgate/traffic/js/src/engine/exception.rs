//! Converts JavaScript exceptions to Rust failures.

use super::causes::{self, property, redact_and_truncate, strip_message};
use super::failure::{Failure, Limit, Thrown};
use super::gateway_error;
use super::json_writer::to_json;
use super::rejection::Rejection;
use super::text::{Text, text};
use super::vm::vm;
use rquickjs::{CaughtError, Ctx, Object, Value};

/// Maximum message size for an error with causes. The log truncates long records, which would cut
/// off the causes.
const MAX_OUTER_MESSAGE_BYTES: usize = 2000;

/// Converts an rquickjs error to a `Failure` and clears the pending exception.
pub(crate) fn failure<'js>(ctx: &Ctx<'js>, error: rquickjs::Error) -> Failure {
    let thrown = match CaughtError::from_error(ctx, error) {
        CaughtError::Error(rquickjs::Error::Allocation) => return Failure::Limit(Limit::Memory),
        CaughtError::Error(other) => return Failure::error(other.to_string()),
        caught => thrown(ctx, caught),
    };
    match (thrown.name.as_str(), thrown.message.as_str()) {
        ("InternalError", "out of memory") => Failure::Limit(Limit::Memory),
        ("RangeError" | "InternalError", "Maximum call stack size exceeded" | "stack overflow") => {
            Failure::Limit(Limit::Stack)
        }
        _ => Failure::Thrown(Box::new(thrown)),
    }
}

/// Extracts an exception's details. This may run getters, but no other module code.
pub(crate) fn thrown<'js>(ctx: &Ctx<'js>, caught: CaughtError<'js>) -> Thrown {
    let value = match caught {
        CaughtError::Exception(exception) => exception.into_value(),
        CaughtError::Value(value) => value,
        CaughtError::Error(error) => {
            return Thrown {
                message: error.to_string(),
                ..Thrown::default()
            };
        }
    };
    let Some(object) = value.as_object() else {
        return Thrown {
            name: "thrown".to_owned(),
            message: primitive_text(&value),
            ..Thrown::default()
        };
    };
    let field = |name| property(object, name).map_or_else(String::new, |Text(text)| text);
    let message = field("message");
    let mut thrown = Thrown {
        name: field("name"),
        stack: strip_message(&field("stack"), &message).to_owned(),
        message,
        causes: String::new(),
        rejection: rejection(object),
        gateway_error: gateway_error::carried_by(object),
    };
    if thrown.name.is_empty() {
        thrown.name = "Error".to_owned();
    }
    // Show a thrown non-error object as JSON. `is_error` is needed because the `AggregateError`
    // from `Promise.any` also has no message or stack.
    if thrown.message.is_empty() && thrown.stack.is_empty() && !object.is_error() {
        let json = to_json(ctx, &value).ok().flatten();
        let json = json.and_then(|json| String::from_utf8(json).ok());
        thrown.message = json.unwrap_or_else(|| "an object".to_owned());
        let _ = ctx.catch();
    } else if let Ok(vm) = vm(ctx) {
        let hint = vm.missing_members.hint(&thrown.message, &vm.maps);
        thrown.message.push_str(&hint);
        thrown.causes = causes::describe(&vm, object);
        if !thrown.causes.is_empty() {
            thrown.message = redact_and_truncate(&vm, &thrown.message, MAX_OUTER_MESSAGE_BYTES);
        }
    }
    thrown
}

/// Reads an `HttpError`. Its messages reach the log, so they are shortened and contain no secrets.
fn rejection(exception: &Object<'_>) -> Option<Rejection> {
    let mut rejection = Rejection::from_exception(exception)?;
    let vm = vm(exception.ctx()).ok()?;
    for message in rejection.detail.iter_mut().chain(&mut rejection.reason) {
        *message = redact_and_truncate(&vm, message, MAX_OUTER_MESSAGE_BYTES);
    }
    Some(rejection)
}

/// Formats a thrown primitive value.
fn primitive_text(value: &Value<'_>) -> String {
    if value.is_null() {
        "null".to_owned()
    } else if value.is_undefined() {
        "undefined".to_owned()
    } else if let Some(bool) = value.as_bool() {
        bool.to_string()
    } else if let Some(number) = value.as_number() {
        number.to_string()
    } else if let Some(string) = value.as_string() {
        text(string).unwrap_or_default()
    } else {
        value.type_name().to_owned()
    }
}
