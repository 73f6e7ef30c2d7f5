//! Collects the JSON Schemas of resources, messages and plugins for `components` of the OpenAPI
//! document.

use super::components::{SCHEMAS, list_of, names, reference};
use dgate_core::Registry;
use dgate_model::config::schema::{Definitions, name_of, with_read_only};
use dgate_model::config::{PluginUse, schema_of};
use dgate_model::resource::{Consumer, Increment, Kind};
use serde_json::{Map, Value, json};

/// Returns all component schemas. `messages` contains the schemas generated from API message types.
pub(super) fn schemas(mut messages: Map<String, Value>, plugins: &Registry) -> Map<String, Value> {
    let mut all = Definitions::new(SCHEMAS);
    let rollout = messages.remove("Rollout").unwrap_or_default();

    for (name, schema) in messages {
        all.insert(&name, schema);
    }
    let description = "The fields that change (RFC 7396). `null` resets a field.";
    all.insert(
        "MergePatch",
        json!({"type": "object", "description": description}),
    );
    let increment = all.hoist("Increment", &schema_of::<Increment>());
    all.insert("Increment", increment);
    let mut lists = Map::new();
    for kind in Kind::EVERY {
        let name = name_of(kind);
        let mut schema = all.hoist(&name, &with_read_only(kind));
        if let Some(required) = schema.get_mut("required").and_then(Value::as_array_mut) {
            // The path already contains these fields.
            let is_in_path = |field: &str| names(kind).contains(&format!("{{{field}}}"));
            required.retain(|field| !field.as_str().is_some_and(is_in_path));
        }
        if let Some(warnings) = schema.pointer_mut("/properties/warnings/items") {
            *warnings = reference("ChangeWarning");
        }
        all.insert(&name, schema);
        lists.insert(kind.plural().to_owned(), list_of(&name));
    }
    let bundle_description =
        "Resources by kind. Each needs its `name`, and a document its `collection` and `id`.";
    let bundle = json!({"type": "object", "description": bundle_description, "properties": lists});
    all.insert("Bundle", bundle);
    let new = all.hoist("NewCredential", &Consumer::new_credential_schema());
    all.insert("NewCredential", new);
    super::rollouts::add_schemas(&mut all, rollout);
    add_plugins(&mut all, plugins);
    all.into_map()
}

/// Adds the schema for a `plugins` entry. It covers only the `{name, config}` form, which responses
/// always use.
fn add_plugins(all: &mut Definitions, plugins: &Registry) {
    // The first alternative matches every plugin, including custom plugins and plugins from later
    // releases. Clients select it, so they never decode a configuration as the wrong plugin's type.
    let any = json!({"type": "object", "description": "The configuration of any plugin."});
    let mut choices = vec![all.insert("PluginConfig", any)];
    choices.extend(
        all.add_plugins(plugins)
            .into_iter()
            .map(|(_, config)| config),
    );
    choices.push(json!({"type": "null"}));
    let entry = all.hoist("PluginUse", &schema_of::<PluginUse>());
    let plugin = json!({
        "type": "object",
        "description": "A plugin by name, with its configuration.",
        "required": ["name"],
        "properties": {
            "name": {"type": "string", "description": "Name of the plugin."},
            "config": {
                "description": "Configuration of the plugin. `RateLimitPluginConfig` has the fields of `rate-limit`, and so on.",
                "anyOf": choices,
                "additionalProperties": true,
            },
            "when": entry["properties"]["when"],
            "unless": entry["properties"]["unless"],
            "position": entry["properties"]["position"],
        },
    });
    all.insert("PluginUse", plugin);
}
