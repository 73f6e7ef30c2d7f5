//! The schemas of rollouts.

use super::reference;
use super::schemas::hoisted;
use crate::config::schema_of;
use crate::resource::rollout::Settings;
use serde_json::{Map, Value, json};

pub(super) fn add_schemas(all: &mut Map<String, Value>) {
    let mut new = hoisted(&schema_of::<Settings>(), "Rollout", all);
    let number = json!({"type": "integer"});
    let time = json!({"type": "string", "format": "date-time"});
    let objects = json!({"type": "array", "items": {"type": "object"}});
    let figures = json!({
        "type": "object",
        "description": "The figures of one version in the current step, over all nodes.",
        "required": ["requests", "errors", "latency_p99_ms", "module_limits"],
        "properties": {
            "requests": number,
            "errors": number,
            "latency_p99_ms": {"type": ["number", "null"]},
            "module_limits": number,
        },
    });
    let own = json!({
        "id": number,
        "status": {"type": "string", "enum": ["running", "paused", "completed", "rolled_back", "aborted"]},
        "step": {"type": "integer", "description": "The index in `steps`, from 0."},
        "share": reference("Percent"),
        "created_at": time,
        "updated_at": time,
        "next_at": {"type": ["string", "null"], "format": "date-time"},
        "author": {"type": "string"},
        "base_revision": number,
        "revision": {"type": ["integer", "null"]},
        "reason": {"type": ["string", "null"]},
        "changes": objects,
        "figures": {
            "type": "object",
            "required": ["live", "candidate"],
            "properties": {"live": reference("Figures"), "candidate": reference("Figures")},
        },
    });
    let both = [&own, &new["properties"]].into_iter();
    let mut properties: Map<_, _> = both
        .filter_map(Value::as_object)
        .flat_map(Map::clone)
        .collect();
    let required: Vec<_> = properties.keys().cloned().collect();
    properties.insert("warnings".to_owned(), objects);
    let rollout = json!({"type": "object", "required": required, "properties": properties});
    new["title"] = "NewRollout".into();
    new["properties"]["changes"] = reference("Bundle");
    new["required"] = json!(["changes"]);
    let schemas = [
        ("Figures", figures),
        ("NewRollout", new),
        ("Rollout", rollout),
    ];
    all.extend(schemas.map(|(name, schema)| (name.to_owned(), schema)));
}
