//! Rewrites the OpenAPI document's schemas into forms that client generators support.
//!
//! The validator's schemas describe exactly one release and use the full JSON Schema language. A
//! generated client must also accept responses from later releases, and send only the fields that
//! the application sets.

use super::components::reference;
use dgate_model::config::schema::{type_name, types, walk};
use serde_json::{Map, Value, json};

/// Rewrites all components.
pub(super) fn components(mut all: Map<String, Value>) -> Map<String, Value> {
    let mut extracted_components = Map::new();
    for (name, component) in &mut all {
        schema(component);
        extract_alternatives(name, component, &mut extracted_components);
    }
    all.extend(extracted_components);
    all
}

/// Rewrites one schema.
pub(super) fn schema(schema: &mut Value) {
    walk(schema, &mut |keywords| {
        // Generators prefer a title to the name of a component, and titles are not unique.
        keywords.remove("title");
        describe_default(keywords);
        allow_unknown_fields(keywords);
        join_constants(keywords);
        split_object_or_string(keywords);
    });
}

/// Moves `default` into the description, because generated clients would send the value or make the
/// field required.
fn describe_default(keywords: &mut Map<String, Value>) {
    let is_empty = |value: &Value| [json!(null), json!(""), json!([]), json!({})].contains(value);
    match keywords.remove("default") {
        Some(value) if is_empty(&value) => {}
        Some(Value::String(text)) => append_description(keywords, &format!("Default: `{text}`.")),
        Some(value) => append_description(keywords, &format!("Default: `{value}`.")),
        None => {}
    }
}

fn append_description(keywords: &mut Map<String, Value>, paragraph: &str) {
    let description = match keywords.get("description").and_then(Value::as_str) {
        Some(description) => format!("{description}\n\n{paragraph}"),
        None => paragraph.to_owned(),
    };
    keywords.insert("description".to_owned(), description.into());
}

/// Allows fields added by later releases. An object without declared properties must explicitly
/// allow additional ones.
fn allow_unknown_fields(keywords: &mut Map<String, Value>) {
    let closing_keywords = ["additionalProperties", "unevaluatedProperties"];
    keywords
        .retain(|keyword, value| !closing_keywords.contains(&keyword.as_str()) || *value != false);
    let field_keywords = ["properties", "additionalProperties", "anyOf", "oneOf"];
    if types(keywords).contains(&"object")
        && !field_keywords.iter().any(|k| keywords.contains_key(*k))
    {
        keywords.insert("additionalProperties".to_owned(), true.into());
    }
    // An open object can match several alternatives, which `oneOf` forbids.
    if let Some(choices) = keywords.remove("oneOf") {
        keywords.insert("anyOf".to_owned(), choices);
    }
}

/// Merges string constants into one `enum`, because openapi-python-client reads only the first of
/// several `const` alternatives.
fn join_constants(keywords: &mut Map<String, Value>) {
    if let Some(text) = keywords.get("const").filter(|value| value.is_string()) {
        keywords.insert("enum".to_owned(), json!([text]));
        keywords.insert("type".to_owned(), "string".into());
        keywords.remove("const");
    }
    let is_enum = |choice: &Value| choice["type"] == "string" && choice["enum"].is_array();
    let choices = keywords.get("anyOf").and_then(Value::as_array);
    let Some(choices) = choices.filter(|choices| choices.iter().all(is_enum)) else {
        return;
    };
    let mut values = Vec::new();
    let mut lines = Vec::new();
    for choice in choices {
        values.extend(choice["enum"].as_array().into_iter().flatten().cloned());
        if let Some(value) = choice["enum"][0].as_str()
            && let Some(description) = choice["description"].as_str()
        {
            lines.push(format!("- `{value}`: {description}"));
        }
    }
    keywords.remove("anyOf");
    keywords.insert("type".to_owned(), "string".into());
    keywords.insert("enum".to_owned(), values.into());
    if !lines.is_empty() {
        append_description(keywords, &lines.join("\n"));
    }
}

/// Rewrites `type: [object, string]` as an `anyOf`.
fn split_object_or_string(keywords: &mut Map<String, Value>) {
    if types(keywords) != ["object", "string"] {
        return;
    }
    let mut object_form = std::mem::take(keywords);
    keywords.extend(object_form.remove_entry("description"));
    object_form.insert("type".to_owned(), "object".into());
    keywords.insert("anyOf".to_owned(), json!([{"type": "string"}, object_form]));
}

/// Extracts each inline object in a component's `anyOf` into a named component. Generators would
/// otherwise number the objects, and openapi-python-client fails if they contain nested objects.
fn extract_alternatives(
    name: &str,
    component: &mut Value,
    extracted_components: &mut Map<String, Value>,
) {
    let choices = component.get_mut("anyOf").and_then(Value::as_array_mut);
    let objects = choices.into_iter().flatten();
    let objects: Vec<_> = objects
        .filter(|choice| choice["type"] == "object")
        .collect();
    let is_only_object = objects.len() == 1;
    for (index, object) in objects.into_iter().enumerate() {
        let mut component_name = match object["required"][0].as_str() {
            Some(field) if !is_only_object => format!("{name}With{}", type_name(field)),
            _ => format!("{name}Fields"),
        };
        if extracted_components.contains_key(&component_name) {
            component_name = format!("{component_name}{}", index + 1);
        }
        let object = std::mem::replace(object, reference(&component_name));
        extracted_components.insert(component_name, object);
    }
}
