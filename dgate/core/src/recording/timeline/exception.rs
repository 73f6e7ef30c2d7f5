//! Records why a span failed, as an OpenTelemetry [`exception`
//! event](https://opentelemetry.io/docs/specs/semconv/exceptions/exceptions-spans/).

use crate::error::{Error, ErrorKind, chain};
use crate::recording::secrets::redact_and_truncate;
use std::fmt;

// Size limits for the fields of an exported exception.
const MAX_NAME_BYTES: usize = 256;
const MAX_MESSAGE_BYTES: usize = 1024;
const MAX_STACK_BYTES: usize = 4096;

/// A module's JavaScript exception, or a gateway error with its causes. Module exceptions are also
/// used as the source of an [`Error`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exception {
    /// The exception class, such as `RangeError`, or the gateway's error code.
    pub name: String,
    /// The exception's message.
    pub message: String,
    /// The stack trace, with one frame per line. Empty for gateway errors.
    pub stack: String,
}

impl Exception {
    /// Extracts the module exception from an error's source chain, or else converts the error
    /// itself. The fields are truncated to their size limits.
    pub(crate) fn from_error(kind: ErrorKind, error: &(dyn std::error::Error + 'static)) -> Self {
        if let Some(thrown) = chain(Some(error)).find_map(|link| link.downcast_ref::<Self>()) {
            return Self::limited(&thrown.name, &thrown.message, &thrown.stack);
        }
        let classified = chain(Some(error)).find_map(|link| link.downcast_ref::<Error>());
        let message = match classified {
            Some(error) => match error.error_chain() {
                Some(cause) => format!("{}: {cause}", error.detail()),
                None => error.detail().to_owned(),
            },
            None => {
                let links: Vec<_> = chain(Some(error)).map(ToString::to_string).collect();
                links.join(": ")
            }
        };
        Self::limited(kind.code(), &message, "")
    }

    fn limited(name: &str, message: &str, stack: &str) -> Self {
        Self {
            name: redact_and_truncate(name, MAX_NAME_BYTES),
            message: redact_and_truncate(message, MAX_MESSAGE_BYTES),
            stack: redact_and_truncate(stack, MAX_STACK_BYTES),
        }
    }

    /// Returns the exception's memory usage in bytes.
    pub(super) fn weight(&self) -> usize {
        size_of::<Self>() + self.name.capacity() + self.message.capacity() + self.stack.capacity()
    }
}

/// Formats the exception like JavaScript's `error.stack`.
impl fmt::Display for Exception {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.name, self.message)?;
        if !self.stack.is_empty() {
            write!(f, "\n{}", self.stack)?;
        }
        Ok(())
    }
}

impl std::error::Error for Exception {}
