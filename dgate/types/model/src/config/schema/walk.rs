//! Traverses the subschemas of a JSON Schema. Only known keywords are followed, so default values
//! and properties named like keywords are not mistaken for schemas.

use serde_json::{Map, Value as Json};

/// Keywords that contain a subschema or a list of subschemas.
const SCHEMA_KEYWORDS: [&str; 9] = [
    "items",
    "prefixItems",
    "additionalProperties",
    "unevaluatedProperties",
    "allOf",
    "anyOf",
    "oneOf",
    "then",
    "else",
];

/// Keywords that map names to subschemas.
const MAP_KEYWORDS: [&str; 4] = ["properties", "patternProperties", "$defs", "definitions"];

/// Keywords whose subschemas are conditions. Relaxing one can make the overall schema stricter.
const CONDITION_KEYWORDS: [&str; 3] = ["if", "not", "propertyNames"];

/// Calls `visit` on a schema and all its subschemas, in post-order.
pub fn walk(schema: &mut Json, visit: &mut impl FnMut(&mut Map<String, Json>)) {
    walk_with(schema, &CONDITION_KEYWORDS, visit);
}

/// Like [`walk`], but skips conditions.
pub(super) fn walk_values(schema: &mut Json, visit: &mut impl FnMut(&mut Map<String, Json>)) {
    walk_with(schema, &[], visit);
}

fn walk_with(
    schema: &mut Json,
    extra_keywords: &[&str],
    visit: &mut impl FnMut(&mut Map<String, Json>),
) {
    let Json::Object(rules) = schema else {
        return;
    };
    for (keyword, value) in rules.iter_mut() {
        let keyword = keyword.as_str();
        let has_schemas = SCHEMA_KEYWORDS.contains(&keyword) || extra_keywords.contains(&keyword);
        let parts = match value {
            Json::Object(parts) if MAP_KEYWORDS.contains(&keyword) => parts.values_mut().collect(),
            Json::Array(parts) if has_schemas => parts.iter_mut().collect(),
            part if has_schemas => vec![part],
            _ => Vec::new(),
        };
        for part in parts {
            walk_with(part, extra_keywords, visit);
        }
    }
    visit(rules);
}

/// Returns the type names in a schema's `type` keyword.
pub fn types(rules: &Map<String, Json>) -> Vec<&str> {
    match rules.get("type") {
        Some(Json::Array(names)) => names.iter().filter_map(Json::as_str).collect(),
        Some(Json::String(name)) => vec![name],
        _ => Vec::new(),
    }
}
