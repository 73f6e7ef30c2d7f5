//! Classifies JSON Schema keywords, and recognizes values that the compiler would reject.

use crate::document::{entries, items, one_or_many};
use serde_json::Value;
use std::collections::HashSet;

const TYPES: [&str; 7] = [
    "array", "boolean", "integer", "null", "number", "object", "string",
];

/// Whether the keyword's value is one schema.
pub(super) fn holds_schema(keyword: &str) -> bool {
    matches!(
        keyword,
        "additionalProperties"
            | "contains"
            | "else"
            | "if"
            | "items"
            | "not"
            | "propertyNames"
            | "then"
            | "unevaluatedItems"
            | "unevaluatedProperties"
    )
}

/// Whether the keyword's value is a list of schemas.
pub(super) fn holds_list(keyword: &str) -> bool {
    matches!(keyword, "allOf" | "anyOf" | "oneOf" | "prefixItems")
}

/// Whether the keyword's value is a map of schemas.
pub(super) fn holds_map(keyword: &str) -> bool {
    matches!(
        keyword,
        "dependentSchemas" | "patternProperties" | "properties"
    )
}

/// Whether the keyword's schemas apply to the value itself instead of its children.
pub(super) fn applies_to_same_value(keyword: &str) -> bool {
    matches!(
        keyword,
        "allOf" | "anyOf" | "oneOf" | "not" | "if" | "then" | "else" | "dependentSchemas"
    )
}

/// Whether the keyword can declare properties or items, which `unevaluatedProperties` and
/// `unevaluatedItems` then allow.
pub(super) fn may_declare_children(keyword: &str) -> bool {
    holds_schema(keyword)
        || holds_list(keyword)
        || holds_map(keyword)
        || matches!(keyword, "$dynamicRef" | "$recursiveRef" | "dependencies")
}

/// Returns a schema's direct subschemas, each with its keyword.
pub(super) fn subschemas(schema: &mut Value) -> Vec<(&str, &mut Value)> {
    let mut found = Vec::new();
    for (keyword, value) in schema.as_object_mut().into_iter().flatten() {
        let keyword = keyword.as_str();
        if holds_schema(keyword) {
            found.push((keyword, value));
        } else if holds_list(keyword) {
            let list = value.as_array_mut().into_iter().flatten();
            found.extend(list.map(|child| (keyword, child)));
        } else if holds_map(keyword) {
            let map = value.as_object_mut().into_iter().flatten();
            found.extend(map.map(|(_, child)| (keyword, child)));
        }
    }
    found
}

/// Whether a keyword's value is supported. `None` if the keyword constrains nothing.
pub(super) fn is_supported(keyword: &str, value: &Value) -> Option<bool> {
    Some(match keyword {
        "const" => true,
        "type" => {
            let names = one_or_many(value);
            !names.is_empty()
                && are_unique_strings(names)
                && names
                    .iter()
                    .all(|name| TYPES.iter().any(|known| name == known))
        }
        "minimum" | "maximum" => value.is_number(),
        "exclusiveMinimum" | "exclusiveMaximum" => value.is_number() || value.is_boolean(),
        "multipleOf" => value.as_f64().is_some_and(|factor| factor > 0.0),
        "minLength" | "maxLength" | "minItems" | "maxItems" | "minProperties" | "maxProperties"
        | "minContains" | "maxContains" => {
            value.is_u64()
                || value
                    .as_f64()
                    .is_some_and(|n| (0.0..1e15).contains(&n) && n.fract() == 0.0)
        }
        "uniqueItems" => value.is_boolean(),
        "pattern" | "format" => value.is_string(),
        "required" => value.is_array() && items(value).iter().all(Value::is_string),
        "dependentRequired" => {
            value.is_object()
                && entries(value)
                    .all(|(_, names)| names.is_array() && are_unique_strings(items(names)))
        }
        "$dynamicRef" | "$recursiveRef" | "dependencies" => false,
        _ if keyword == "enum" || holds_list(keyword) => !items(value).is_empty(),
        _ if holds_map(keyword) => value.is_object(),
        _ if holds_schema(keyword) => true,
        _ => return None,
    })
}

/// Whether `type` rules out all values of `enum`, as with unquoted numbers for a string in YAML.
pub(super) fn has_impossible_enum(schema: &Value) -> bool {
    let has_type = match schema["type"].as_str() {
        Some("string") => Value::is_string,
        Some("integer" | "number") => Value::is_number,
        Some("boolean") => Value::is_boolean,
        Some("array") => Value::is_array,
        _ => return false,
    };
    let values = items(&schema["enum"]);
    !values.iter().any(has_type) && !values.iter().all(Value::is_null)
}

fn are_unique_strings(values: &[Value]) -> bool {
    let strings: HashSet<_> = values.iter().filter_map(Value::as_str).collect();
    strings.len() == values.len()
}
