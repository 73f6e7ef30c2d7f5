//! Builds the OpenAPI schemas for rollout requests and responses, which both include the rollout's
//! settings.

use super::components::reference;
use dgate_api::messages::Deletion;
use dgate_model::config::schema::Definitions;
use dgate_model::config::schema_of;
use dgate_model::resource::rollout::Settings;
use serde_json::{Value, json};

/// Adds `NewRollout` and `Rollout`. `response` is the generated `Rollout` schema, which lacks the
/// settings.
pub(super) fn add_schemas(all: &mut Definitions, mut response: Value) {
    let mut request = all.hoist("NewRollout", &schema_of::<Settings>());

    let mut required = response["required"].as_array().cloned().unwrap_or_default();
    for (name, schema) in request["properties"].as_object().into_iter().flatten() {
        // The webhook setting is write-only.
        if name != "notify" {
            response["properties"][name] = schema.clone();
            required.push(json!(name));
        }
    }
    required.sort_by(|a, b| a.as_str().cmp(&b.as_str()));
    response["required"] = required.into();
    response["properties"]["share"] = reference("Percent");
    all.insert("Rollout", response);

    request["properties"]["changes"] = reference("Bundle");
    request["properties"]["delete"] = json!({
        "description": "Routes, services and modules to delete in the candidate. `/rollout/apply` takes `owner` or `prune` instead.",
        "type": "array",
        "items": all.hoist("Deletion", &schema_of::<Deletion>()),
    });
    request["required"] = json!(["changes"]);
    all.insert("NewRollout", request);
}
