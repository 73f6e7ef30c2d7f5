//! Relaxes a schema for editors, so that it accepts input that DGate preprocesses before
//! validation: variables, and `null` in optional fields.

use super::walk::{types, walk, walk_values};
use serde_json::{Map, Value as Json, json};

/// Annotation keywords, which do not constrain values. They stay outside `anyOf` so that editors
/// display them.
const ANNOTATIONS: [&str; 7] = [
    "title",
    "description",
    "default",
    "examples",
    "deprecated",
    "readOnly",
    "writeOnly",
];

/// Allows `null` in each field that is not required.
pub(super) fn allow_nulls(root: &mut Json) {
    walk_values(root, &mut |rules| {
        let required = rules.get("required").and_then(Json::as_array).cloned();
        let required = required.unwrap_or_default();
        let fields = rules.get_mut("properties").and_then(Json::as_object_mut);
        for (name, field) in fields.into_iter().flatten() {
            if let Json::Object(field) = field
                && !required.iter().any(|required| required == name)
            {
                allow_null(field);
            }
        }
    });
}

fn allow_null(rules: &mut Map<String, Json>) {
    let restricting_keywords = ["$ref", "const", "enum", "allOf", "anyOf", "oneOf", "not"];
    let mut type_names = types(rules);
    if type_names.is_empty()
        || restricting_keywords
            .iter()
            .any(|keyword| rules.contains_key(*keyword))
    {
        add_alternative(rules, json!({"type": "null"}));
    } else if !type_names.contains(&"null") {
        type_names.push("null");
        let type_names = json!(type_names);
        rules.insert("type".to_owned(), type_names);
    }
}

/// Allows a string with `${…}` wherever a string, number or boolean is expected.
pub(super) fn allow_variables(root: &mut Json) {
    let variable = json!({"$ref": "#/$defs/Variable"});
    walk_values(root, &mut |rules| {
        // Relax `oneOf` to `anyOf`, because a variable or `null` may match several alternatives.
        if !rules.contains_key("anyOf")
            && let Some(alternatives) = rules.remove("oneOf")
        {
            rules.insert("anyOf".to_owned(), alternatives);
        }
        for (keyword, value) in rules.iter_mut() {
            let subschemas = match (keyword.as_str(), value) {
                ("properties" | "patternProperties" | "$defs", Json::Object(all)) => {
                    all.values_mut().collect()
                }
                ("prefixItems", Json::Array(all)) => all.iter_mut().collect(),
                ("items" | "additionalProperties", one) => vec![one],
                _ => Vec::new(),
            };
            for subschema in subschemas.into_iter().filter_map(Json::as_object_mut) {
                if restricts_scalars(subschema) {
                    add_alternative(subschema, variable.clone());
                }
            }
        }
    });
    root["$defs"]["Variable"] = json!({
        "type": "string",
        "pattern": r"\$\{.+\}",
        "description": "A value with a variable, such as `${NAME}` or `${NAME:-default}`.",
    });
}

/// Returns whether a schema accepts scalars but rejects some strings. References are ignored,
/// because their targets are relaxed separately.
fn restricts_scalars(rules: &Map<String, Json>) -> bool {
    let type_names = types(rules);
    let has = |keywords: &[&str]| keywords.iter().any(|keyword| rules.contains_key(*keyword));
    let alternatives = ["allOf", "anyOf"].iter();
    let alternatives = alternatives.filter_map(|keyword| rules.get(*keyword)?.as_array());
    let mut alternatives = alternatives.flatten().filter_map(Json::as_object);
    let is_scalar = |name: &&str| matches!(*name, "integer" | "number" | "boolean");
    if has(&["const", "enum", "pattern", "minLength", "maxLength"]) {
        return true;
    }
    let is_restricted_type = if type_names.contains(&"string") {
        has(&["not"])
    } else {
        type_names.iter().any(is_scalar)
    };
    is_restricted_type || alternatives.any(restricts_scalars)
}

/// Makes a schema also accept what `alternative` accepts.
fn add_alternative(rules: &mut Map<String, Json>, alternative: Json) {
    let is_annotation = |(keyword, _): &(String, Json)| ANNOTATIONS.contains(&keyword.as_str());
    let (annotations, mut constraints): (Map<_, _>, Map<_, _>) =
        std::mem::take(rules).into_iter().partition(is_annotation);
    *rules = annotations;
    if constraints.is_empty() {
        return;
    }
    let is_choice = constraints.len() == 1;
    let mut alternatives = match constraints.get_mut("anyOf") {
        Some(Json::Array(alternatives)) if is_choice => std::mem::take(alternatives),
        _ => vec![constraints.into()],
    };
    if !alternatives.contains(&alternative) {
        alternatives.push(alternative);
    }
    rules.insert("anyOf".to_owned(), alternatives.into());
}

/// Removes formats and DGate's extension keywords, because strict validators reject unknown ones.
pub(super) fn keep_standard_keywords(root: &mut Json) {
    walk(root, &mut |rules| {
        rules.retain(|keyword, _| keyword != "format" && !keyword.starts_with("x-"));
    });
}
