//! The components: the JSON Schemas of the kinds, and of the other JSON that the control plane writes.

use super::components::{component, hoisted, names, reference};
use crate::config::schema_of;
use crate::resource::{Consumer, Increment, Kind, READ_ONLY};
use serde_json::{Map, Value, json};

/// All components that are not generated from a message.
pub(super) fn schemas() -> Map<String, Value> {
    let mut all = Map::new();
    let increment = hoisted(&schema_of::<Increment>(), "Increment", &mut all);
    all.insert("Increment".to_owned(), increment);
    let mut lists = Map::new();
    for kind in Kind::ALL {
        let name = component(kind);
        let mut schema = hoisted(&kind.schema(), &name, &mut all);
        let mut item = json!({"allOf": [reference(&name)]});
        if let Some(required) = schema.get_mut("required").and_then(Value::as_array_mut) {
            // The path already contains these fields, so only items of a bundle require them.
            let (named, other) = std::mem::take(required).into_iter().partition(|field| {
                field
                    .as_str()
                    .is_some_and(|f| names(kind).contains(&format!("{{{f}}}")))
            });
            *required = other;
            let named: Vec<Value> = named;
            item["required"] = named.into();
        }
        let read_only = READ_ONLY.iter().chain(
            // The version of a document.
            (kind.singular() == "document").then_some(&"version"),
        );
        for field in read_only {
            let shape = match *field {
                "revision" | "version" => json!({"type": "integer", "readOnly": true}),
                "warnings" => {
                    json!({"type": "array", "items": {"type": "object"}, "readOnly": true})
                }
                _ => json!({"type": "string", "format": "date-time", "readOnly": true}),
            };
            let properties = &mut schema["properties"];
            if properties.get(*field).is_none() {
                properties[*field] = shape;
            }
        }
        lists.insert(
            kind.plural().to_owned(),
            json!({"type": "array", "items": item}),
        );
        all.insert(name, schema);
    }
    let new = hoisted(&Consumer::wanted_schema(), "NewCredential", &mut all);
    all.insert("NewCredential".to_owned(), new);
    super::rollouts::add_schemas(&mut all);
    let bundle = json!({"type": "object", "properties": lists, "additionalProperties": false});
    all.insert("Bundle".to_owned(), bundle);
    let Value::Object(answers) = answers() else {
        unreachable!("an object is written below")
    };
    all.extend(answers);
    all
}

/// The schemas of the other responses.
fn answers() -> Value {
    let number = || json!({"type": "integer"});
    let text = || json!({"type": "string"});
    let change = json!({
        "type": "object",
        "required": ["op", "kind", "key"],
        "properties": {
            "op": {"type": "string", "enum": ["create", "update", "delete"]},
            "kind": text(),
            "key": text(),
            "before": {"type": ["object", "null"]},
            "after": {"type": ["object", "null"]},
        },
    });
    json!({
        "Applied": {
            "type": "object",
            "required": ["revision", "changes"],
            "properties": {
                "revision": number(),
                "changes": {"type": "array", "items": change},
                "warnings": {"type": "array", "items": {"type": "object"}},
            },
        },
        "Revision": {
            "type": "object",
            "required": ["id", "created_at", "author", "message", "changes"],
            "properties": {
                "id": number(),
                "created_at": {"type": "string", "format": "date-time"},
                "author": text(),
                "message": text(),
                "rollout": {"type": "integer", "description": "The rollout that the revision completed."},
                "change_count": number(),
                "changes": {"type": "array", "items": change},
            },
        },
        "Incremented": {
            "type": "object",
            "required": ["namespace", "collection", "id", "data", "version", "value"],
            "description": "The fields of the document, and `value`.",
            "properties": {"value": {"type": "integer", "description": "The new value of the counter."}},
        },
        "Problem": {
            "type": "object",
            "required": ["type", "title", "status", "detail", "code", "request_id"],
            "properties": {
                "type": {"type": "string", "format": "uri"},
                "title": text(),
                "status": number(),
                "detail": text(),
                "code": text(),
                "request_id": text(),
                "errors": {"type": "array", "items": {
                    "type": "object",
                    "required": ["pointer", "detail"],
                    "properties": {"pointer": text(), "detail": text()},
                }},
                "referrers": {"type": "array", "items": {"type": "object"}},
                "current_revision": number(),
                "auth": {"type": "string", "enum": ["key", "basic", "jwt"]},
            },
        },
    })
}
