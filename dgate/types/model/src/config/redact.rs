//! Redacts secrets from configuration errors: values read from `DGATE_…_FILE`, and variables that
//! contain malformed YAML.

use super::Config;
use crate::input::validate::{schema_of, validate_hiding};
use crate::input::{Diagnostic, Node, Value};
use std::collections::BTreeSet;

/// Redacts the values at and below the `secret_pointers` pointers from error messages.
pub(super) fn redact(errors: &mut [Diagnostic], tree: &Node, secret_pointers: &BTreeSet<String>) {
    let mut secrets = Vec::new();
    for node in secret_pointers
        .iter()
        .filter_map(|pointer| tree.at(pointer))
    {
        collect(node, &mut secrets);
    }
    if secrets.is_empty() {
        return;
    }
    // Validate again with the secrets hidden, which produces the same schema errors without their
    // values.
    let mut redacted_errors = validate_hiding(tree, &schema_of::<Config>(), "", secret_pointers);
    for error in errors {
        let is_related =
            |at: &String| error.pointer.starts_with(at) || at.starts_with(&error.pointer);
        if !secret_pointers.iter().any(is_related) {
            continue;
        }
        let has_same_pointer = |other: &Diagnostic| other.pointer == error.pointer;
        error.detail = match redacted_errors.iter().position(has_same_pointer) {
            Some(at) => redacted_errors.remove(at).detail,
            // This is not a schema error, so there is no value-free message to use instead.
            None => redact_quoted(&error.detail, &secrets),
        };
    }
}

fn collect(node: &Node, secrets: &mut Vec<String>) {
    match &node.value {
        Value::Null => {}
        Value::String(text) => secrets.push(text.clone()),
        Value::List(items) => items.iter().for_each(|item| collect(item, secrets)),
        Value::Map(fields) => fields.iter().for_each(|(_, field)| collect(field, secrets)),
        _ => secrets.push(node.to_json().to_string()),
    }
}

/// Redacts each backtick-quoted fragment that occurs in one of the secrets, even if it is truncated
/// or escaped.
fn redact_quoted(detail: &str, secrets: &[String]) -> String {
    let is_secret = |quoted: &str| {
        let start = quoted.split(['…', '\\']).next().unwrap_or_default();
        secrets.iter().any(|text| text.contains(start))
    };
    let parts = detail.split('`').enumerate();
    let parts = parts.map(|(at, part)| {
        if at % 2 == 1 && is_secret(part) {
            "[redacted]"
        } else {
            part
        }
    });
    parts.collect::<Vec<_>>().join("`")
}
