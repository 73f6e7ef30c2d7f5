//! Bundles: resources grouped by kind, as in configuration files and `apply`.

use super::{Kind, Spec, check};
use crate::input::{Diagnostic, Node, Value, is_extension, join, validate_at};
use serde_json::{Map, Value as Json, json};

/// The resources of a bundle, each with its JSON pointer.
pub type Bundle = Vec<(Spec, String)>;

/// Reads a bundle, and reports all errors with pointers from its root.
///
/// # Errors
/// Unknown kinds, values that are not lists, items that do not match their schema, and duplicate keys.
pub fn read_bundle(node: &Node) -> Result<Bundle, Vec<Diagnostic>> {
    // Checks only the outline: known kinds, each with a list. The items are validated below with their own schemas.
    let lists: Map<String, Json> = Kind::ALL
        .iter()
        .map(|k| (k.plural().to_owned(), json!({"type": ["array", "null"]})))
        .collect();
    let outline = json!({"type": "object", "properties": lists, "additionalProperties": false});
    let mut errors = validate_at(node, &outline, "");
    errors.retain(|error| !error.pointer.strip_prefix('/').is_some_and(is_extension));
    let mut bundle = Bundle::new();
    let mut sound = Vec::new();
    let mut seen = std::collections::HashMap::new();
    for kind in Kind::ALL {
        let Some(Value::List(items)) = node.get(kind.plural()).map(|n| &n.value) else {
            continue;
        };
        for (at, item) in items.iter().enumerate() {
            let pointer = join(&join("", kind.plural()), &at.to_string());
            match Spec::read(kind, item, &pointer) {
                Ok(spec) => {
                    if let Some(first) = seen.insert(spec.key(), pointer.clone()) {
                        errors.push(node.diagnose(
                            &pointer,
                            format!(
                                "{} appears twice in the bundle, first at {first}",
                                spec.key()
                            ),
                        ));
                    }
                    sound.push((kind, item, pointer.clone()));
                    bundle.push((spec, pointer));
                }
                Err(found) => errors.extend(found),
            }
        }
    }
    if errors.is_empty() {
        return Ok(bundle);
    }
    // The bundle will not be compiled, so the errors that the compiler would find in valid items are collected here.
    for (kind, item, pointer) in sound {
        errors.extend(check::texts(kind, item, &pointer));
    }
    Err(errors)
}

/// Writes resources as a bundle.
pub fn write_bundle<'a>(specs: impl Iterator<Item = &'a Spec>) -> Json {
    let mut bundle = Map::new();
    for spec in specs {
        let list = bundle
            .entry(spec.key().kind.plural())
            .or_insert_with(|| json!([]));
        if let Json::Array(items) = list {
            items.push(spec.to_json());
        }
    }
    Json::Object(bundle)
}

/// The JSON Schema of a bundle.
pub fn schema() -> Json {
    let lists: Map<String, Json> = Kind::ALL
        .iter()
        .map(|k| {
            (
                k.plural().to_owned(),
                json!({"type": "array", "items": *k.schema()}),
            )
        })
        .collect();
    json!({"type": "object", "properties": lists, "additionalProperties": false})
}
