//! Describes what is wrong with a request. Messages contain no values, because they are logged.

use dgate_core::{Error, ErrorKind};
use serde_json::json;

pub(crate) const MAX_VIOLATIONS: usize = 10;
const MAX_MESSAGE_CHARS: usize = 200;
/// The name is a JSON pointer for a body, which can have 128 levels.
const MAX_NAME_CHARS: usize = 1000;

/// An item of `errors` in the problem document.
#[derive(Clone)]
pub(crate) struct Violation {
    location: &'static str,
    name: String,
    message: String,
}

impl Violation {
    pub(crate) fn new(location: &'static str, name: &str, message: &str) -> Self {
        Self {
            location,
            name: name.chars().take(MAX_NAME_CHARS).collect(),
            message: message.chars().take(MAX_MESSAGE_CHARS).collect(),
        }
    }
}

/// Creates the error that lists these violations.
pub(crate) fn rejection(kind: ErrorKind, violations: &[Violation]) -> Error {
    let mut details = Vec::new();
    let mut errors = Vec::new();
    for Violation {
        location,
        name,
        message,
    } in violations.iter().take(MAX_VIOLATIONS)
    {
        details.push(match name.as_str() {
            "" => format!("{location}: {message}"),
            _ => format!("{location} `{name}`: {message}"),
        });
        errors.push(json!({"in": location, "name": name, "message": message}));
    }
    Error::new(kind)
        .with_detail(details.join("; "))
        .with_errors(errors)
}

/// Adds `errors` to an error that concerns the whole body.
pub(crate) fn with_body_violation(error: Error) -> Error {
    let item = json!({"in": "body", "name": "", "message": error.public_detail()});
    error.with_errors(vec![item])
}
