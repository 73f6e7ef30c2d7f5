//! The JSON Schemas that DGate publishes for bundles, the configuration file and individual
//! resources.
//!
//! DGate validates a file after resolving variables and file references and removing ignored
//! fields, but an editor sees the file as written. The published schemas therefore extend the
//! internal ones to allow those features.

mod definitions;
mod lenient;
mod walk;

pub use definitions::Definitions;
pub use walk::{types, walk};

use super::Config;
use super::files::FIELDS;
use crate::input::schema_of;
use crate::resource::Kind;
use crate::shipped::{self, ShippedPlugin};
use dgate_core::Registry;
use serde_json::{Map, Value as Json, json};

const DRAFT: &str = "https://json-schema.org/draft/2020-12/schema";
const DEFS: &str = "#/$defs/";

/// The schema of a bundle, with the configurations of these plugins.
pub fn bundle(plugins: &Registry) -> Json {
    let mut defs = Definitions::new(DEFS);
    let root = resource_lists(&mut defs);
    file_schema("DGate bundle", root, defs, plugins)
}

/// The schema of the configuration file, with the configurations of these plugins.
pub fn config(plugins: &Registry) -> Json {
    let mut defs = Definitions::new(DEFS);
    let mut resources = resource_lists(&mut defs);
    let mut root = defs.hoist("Config", &schema_of::<Config>());
    let field = &mut root["properties"]["resources"];
    resources["description"] = field["description"].take();
    add_ignored_fields(&mut resources);
    *field = resources;
    file_schema("DGate configuration", root, defs, plugins)
}

/// Returns the schema of a resource in Admin API requests. It includes read-only fields, so that
/// responses are valid input.
pub fn resource(kind: Kind) -> Json {
    let mut schema = with_read_only(kind);
    lenient::allow_nulls(&mut schema);
    schema
}

/// The schema of a kind with the fields that the gateway adds to a resource.
pub fn with_read_only(kind: Kind) -> Json {
    let field = |kind: &str, description: &str| json!({"type": kind, "description": description});
    let time = |description: &str| json!({"type": "string", "format": "date-time", "description": description});
    let text = json!({"type": "string"});
    let warnings = json!({
        "type": "array",
        "description": "Warnings about a write, returned only in the response to that write.",
        "items": {"type": "object", "properties": {"kind": text, "key": text, "detail": text}},
    });
    let owner = "The pipeline or file that declares the resource.";
    let mut fields = vec![
        (
            "revision",
            field("integer", "The revision of the last change."),
        ),
        ("created_at", time("The time of the creation.")),
        ("updated_at", time("The time of the last change.")),
        (
            "updated_by",
            field("string", "The author of the last change."),
        ),
        ("owner", field("string", owner)),
        ("warnings", warnings),
    ];
    if kind == Kind::Document {
        fields.push(("version", field("integer", "Increases with each write.")));
    }
    if kind == Kind::Collection {
        let backlog = json!({
            "type": "object",
            "description": "The messages of a queue.",
            "properties": {
                "ready": field("integer", "Messages that are due, including those being delivered."),
                "delayed": field("integer", "Messages that are due later."),
                "dead": field("integer", "Dead letters."),
                "age_seconds": field("number", "The time since the oldest ready message became due."),
            },
        });
        fields.push(("backlog", backlog));
    }
    let mut schema = Json::clone(&kind.schema());
    for (name, mut field) in fields {
        field["readOnly"] = true.into();
        schema["properties"][name] = field;
    }
    schema
}

/// The name of a kind's schema, such as `Service`.
pub fn name_of(kind: Kind) -> String {
    type_name(kind.singular())
}

/// Converts words to the name of a type: `rate-limit` becomes `RateLimit`.
pub fn type_name(words: &str) -> String {
    let words = words.split(|c: char| !c.is_ascii_alphanumeric());
    let capitalize = |word: &str| word[..1].to_ascii_uppercase() + &word[1..];
    words
        .filter(|word| !word.is_empty())
        .map(capitalize)
        .collect()
}

/// Adds each kind to the definitions, and returns the schema of a map with one list per kind.
fn resource_lists(defs: &mut Definitions) -> Json {
    let mut lists = Map::new();
    for kind in Kind::EVERY {
        let name = name_of(kind);
        let mut schema = with_read_only(kind);
        add_file_fields(kind, &mut schema);
        let schema = defs.hoist(&name, &schema);
        let description = schema["description"].clone();
        let list = json!({"type": "array", "description": description, "items": defs.insert(&name, schema)});
        lists.insert(kind.plural().to_owned(), list);
    }
    json!({"type": "object", "properties": lists, "additionalProperties": false})
}

/// Adds `source_file` and the other fields that load a value from a file.
fn add_file_fields(kind: Kind, root: &mut Json) {
    for field in FIELDS.iter().filter(|field| field.list == kind.plural()) {
        let Some(schema) = map_schema(root, field.parent) else {
            continue;
        };
        let description = format!("The file with `{}`, relative to this file.", field.name);
        schema["properties"][field.file] = json!({"type": "string", "description": description});
        if field.required {
            if let Some(required) = schema["required"].as_array_mut() {
                required.retain(|name| name != field.name);
            }
            let mut names = field.alternatives();
            if kind == Kind::Module {
                names.push("assets");
            }
            schema["anyOf"] = names
                .iter()
                .map(|name| json!({"required": [name]}))
                .collect();
        }
    }
}

/// Returns the schema of a resource or, for a pointer such as `/tls`, the definition of that field.
fn map_schema<'a>(root: &'a mut Json, pointer: &str) -> Option<&'a mut Json> {
    if pointer.is_empty() {
        return Some(root);
    }
    let field = root["properties"].pointer(pointer)?;
    let reference = field.get("$ref").or(field.pointer("/anyOf/0/$ref"))?;
    let definition = reference.as_str()?.strip_prefix('#')?.to_owned();
    root.pointer_mut(&definition)
}

/// Adds the fields that DGate ignores at the top of a file or a bundle.
fn add_ignored_fields(map: &mut Json) {
    map["properties"]["$schema"] =
        json!({"type": "string", "description": "The schema for editors. DGate ignores it."});
    map["patternProperties"]["^x-"] =
        json!({"description": "A place for YAML anchors. DGate ignores it."});
}

/// Completes the schema of a file.
fn file_schema(title: &str, mut root: Json, mut defs: Definitions, plugins: &Registry) -> Json {
    let entry = plugin_use(&mut defs, plugins);
    defs.insert("PluginUse", entry);
    root["$defs"] = defs.into_map().into();
    add_ignored_fields(&mut root);
    lenient::allow_nulls(&mut root);
    lenient::allow_variables(&mut root);
    lenient::keep_standard_keywords(&mut root);
    root["$schema"] = DRAFT.into();
    root["title"] = title.into();
    root
}

/// The schema of an entry of `plugins`, whose name selects the schema of its configuration.
fn plugin_use(defs: &mut Definitions, plugins: &Registry) -> Json {
    let mut names: Vec<_> = plugins.names().map(str::to_owned).collect();
    names.extend(shipped::PLUGINS.iter().map(ShippedPlugin::package));
    let name = json!({
        "description": "Name of the plugin, `dgate/NAME` for a shipped plugin, or `module/NAME` for a module in the same namespace.",
        "anyOf": [{"type": "string", "enum": names}, {"type": "string", "pattern": "^module/."}],
    });
    let entry = defs.hoist("PluginUse", &schema_of::<crate::input::PluginUse>());
    let mut long_form = json!({
        "type": "object",
        "required": ["name"],
        "properties": {
            "name": name,
            "config": {"type": "object", "description": "Configuration of the plugin. Empty by default."},
            "when": entry["properties"]["when"],
            "unless": entry["properties"]["unless"],
            "position": entry["properties"]["position"],
        },
        "additionalProperties": false,
    });
    let cases = defs.add_plugins(plugins).into_iter().map(|(name, config)| {
        json!({
            "if": {"properties": {"name": {"const": name}}, "required": ["name"]},
            "then": {"properties": {"config": config}},
        })
    });
    let cases: Vec<_> = cases.collect();
    if cases.is_empty() {
        // An empty `enum` or `allOf` is an invalid schema.
        return false.into();
    }
    long_form["allOf"] = cases.into();
    json!({"description": "A plugin with its configuration, or only its name.", "anyOf": [name, long_form]})
}
