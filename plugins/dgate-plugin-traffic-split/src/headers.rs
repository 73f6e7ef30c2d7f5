//! Validates `request_headers` and `response_headers` of a backend.

use crate::config::HeaderChanges;
use dgate_core::transform::{HeaderOperations, Operations};
use dgate_core::{FieldError, Setup};
use std::collections::BTreeMap;

/// Parses header changes. `pointer` is their JSON pointer in the configuration, used in errors.
pub(crate) fn parse(
    changes: Option<&HeaderChanges>,
    pointer: &str,
    setup: &Setup,
) -> Result<Option<HeaderOperations>, FieldError> {
    let Some(changes) = changes else {
        return Ok(None);
    };
    let none = BTreeMap::new();
    let operations = Operations {
        remove: &changes.remove,
        rename: &none,
        replace: &none,
        add: &none,
        append: &changes.append,
    };
    HeaderOperations::new(operations)
        .and_then(|operations| operations.with_set(&changes.set, false, setup))
        .map(Some)
        .map_err(|error| FieldError::new(pointer, error.to_string()))
}
