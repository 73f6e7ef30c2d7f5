//! Checks that the generated parts of `docs/` match the code. They are between
//! `<!-- generated: NAME -->` and `<!-- end -->`, and the tests update them if `UPDATE_DOCS=1` is
//! set. This file generates the field tables from the schemas.

mod cli;
mod errors;
pub(crate) mod examples;

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use dgate::DGate;
use dgate::resource::Kind;
use dgate_model::config::{Config, schema_of};
use dgate_model::shipped;
use serde_json::{Map, Value, json};

/// The sections of the configuration file that have their own table. A nested section comes before
/// its parent, because the first matching section takes a row.
const SECTIONS: [&str; 10] = [
    "proxy.limits",
    "proxy.tls",
    "proxy",
    "admin",
    "storage",
    "backups",
    "log",
    "telemetry",
    "cluster",
    "counters",
];

const TABLE_HEAD: &str = "| Field | Type | Default | Description |\n| --- | --- | --- | --- |\n";

/// Pairs of a plugin and one of its fields that exists only for imported nginx configurations.
/// These fields have a separate table at the end of the plugin's page.
const NGINX_IMPORT_FIELDS: [(&str, &str); 10] = [
    ("compress", "proxied"),
    ("files", "error_headers"),
    ("files", "redirect_origin"),
    ("files", "strict"),
    ("request-transform", "offer_websocket"),
    ("response-transform", "expires"),
    ("response-transform", "from_files"),
    ("response-transform", "not_modified"),
    ("rate-limit", "reserve"),
    ("forward-auth", "sign_in_cookies"),
];

#[test]
fn field_tables_match_the_schemas() {
    let mut parts = settings_by_section();
    for kind in Kind::EVERY {
        parts.push((kind.singular(), table(&kind.schema())));
    }
    check_generated("reference/configuration.md", &parts);
}

#[tokio::test]
async fn plugin_pages_match_the_schemas() {
    for plugin in built_in_plugins().await {
        let name = plugin.page.as_str();
        let hooks: Vec<_> = plugin
            .hooks
            .iter()
            .map(|hook| format!("`{hook}`"))
            .collect();
        let hooks = match hooks.as_slice() {
            [] => "This plugin is a layer and has no hooks.".to_owned(),
            hooks => format!("Hooks: {}.", hooks.join(", ")),
        };
        let fields = table(&plugin.schema);
        let (import_rows, regular_rows): (Vec<_>, Vec<_>) = fields.lines().partition(|row| {
            let field_name = row.split('`').nth(1).unwrap_or_default();
            NGINX_IMPORT_FIELDS.contains(&(name, field_name))
        });
        let mut parts = vec![("plugin", format!("{}\n\n{hooks}", regular_rows.join("\n")))];
        if !import_rows.is_empty() {
            parts.push(("imports", format!("{TABLE_HEAD}{}", import_rows.join("\n"))));
        }
        check_generated(&format!("plugins/{name}.md"), &parts);
    }
}

#[tokio::test]
async fn plugin_index_lists_every_plugin() {
    let mut index = "| Plugin | Purpose |\n| --- | --- |\n".to_owned();
    for plugin in built_in_plugins().await {
        let BuiltInPlugin { name, page, .. } = &plugin;
        let summary = plugin.schema["description"]
            .as_str()
            .unwrap()
            .replace('\n', " ");
        writeln!(index, "| [`{name}`](plugins/{page}.md) | {summary} |").unwrap();
    }
    check_generated("plugins.md", &[("plugins", index.trim_end().to_owned())]);
}

#[tokio::test]
async fn table_of_contents_lists_every_plugin() {
    let contents = fs::read_to_string(docs().join("SUMMARY.md")).unwrap();
    for BuiltInPlugin { page, .. } in built_in_plugins().await {
        assert!(
            contents.contains(&format!("(plugins/{page}.md)")),
            "docs/SUMMARY.md does not list plugins/{page}.md"
        );
    }
}

/// A native or a shipped plugin.
struct BuiltInPlugin {
    /// The name in a `plugins` list.
    name: String,
    /// The file name in `docs/plugins`, without its extension.
    page: String,
    hooks: Vec<String>,
    schema: Value,
}

/// The plugins that the binary contains, sorted by their pages.
async fn built_in_plugins() -> Vec<BuiltInPlugin> {
    let gateway = DGate::builder().build().await.unwrap();
    let registry = dgate_program::inner_gateway(&gateway).control().registry();
    let mut plugins = Vec::new();
    for plugin in registry.names().filter_map(|name| registry.get(name)) {
        plugins.push(BuiltInPlugin {
            name: plugin.name().to_owned(),
            page: plugin.name().to_owned(),
            hooks: plugin.hooks().names().map(str::to_owned).collect(),
            schema: json!(plugin.schema()),
        });
    }
    for plugin in shipped::PLUGINS {
        let mut schema = plugin.schema().clone();
        add_null_defaults(&mut schema);
        plugins.push(BuiltInPlugin {
            name: plugin.package(),
            page: plugin.name.to_owned(),
            hooks: plugin.hooks(),
            schema,
        });
    }
    plugins.sort_by(|a, b| a.page.cmp(&b.page));
    plugins
}

/// Gives each field without a `default` the default `null`. In a module, an omitted field is unset,
/// whereas in Rust it has the default of its type.
fn add_null_defaults(schema: &mut Value) {
    if let Some(Value::Object(fields)) = schema.get_mut("properties") {
        for field in fields.values_mut() {
            if field.get("default").is_none() {
                field["default"] = Value::Null;
            }
            add_null_defaults(field);
        }
    }
    for keyword in ["items", "additionalProperties"] {
        if let Some(nested) = schema.get_mut(keyword) {
            add_null_defaults(nested);
        }
    }
}

fn docs() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs")
}

/// Asserts that the generated parts of a page equal `parts`, which are pairs of a marker name and
/// its text. With `UPDATE_DOCS`, writes them instead.
fn check_generated(page: &str, parts: &[(&str, String)]) {
    let path = docs().join(page);
    let current = fs::read_to_string(&path).unwrap_or_else(|error| panic!("docs/{page}: {error}"));
    let mut expected = current.clone();
    for (name, text) in parts {
        let begin = format!("<!-- generated: {name} -->\n");
        let from = expected
            .find(&begin)
            .unwrap_or_else(|| panic!("{page} has no {begin}"));
        let from = from + begin.len();
        let until = from + expected[from..].find("<!-- end -->").unwrap();
        expected.replace_range(from..until, &format!("\n{text}\n\n"));
    }
    if std::env::var_os("UPDATE_DOCS").is_some() {
        fs::write(&path, expected).unwrap();
        return;
    }
    assert!(
        current == expected,
        "docs/{page} is outdated: UPDATE_DOCS=1 just it docs::"
    );
}

/// A table for each of [`SECTIONS`], and the table `config` with the other settings.
fn settings_by_section() -> Vec<(&'static str, String)> {
    let all = table(&schema_of::<Config>());
    let mut rows: Vec<_> = all[TABLE_HEAD.len()..].lines().collect();
    let mut tables = Vec::new();
    for section in SECTIONS {
        let own_row_prefix = format!("| `{section}`");
        let field_row_prefix = format!("| `{section}.");
        let belongs =
            |row: &mut &str| row.starts_with(&own_row_prefix) || row.starts_with(&field_row_prefix);
        let section_rows: Vec<_> = rows.extract_if(.., belongs).collect();
        tables.push((section, TABLE_HEAD.to_owned() + &section_rows.join("\n")));
    }
    tables.push(("config", TABLE_HEAD.to_owned() + &rows.join("\n")));
    tables
}

/// A table with one row per field, including the fields of nested objects.
fn table(schema: &Value) -> String {
    let mut rows = TABLE_HEAD.to_owned();
    write_field_rows(schema, schema, "", &mut rows);
    rows.trim_end().to_owned()
}

/// Appends a row for each field of `object`, and for the fields nested in it.
fn write_field_rows(root: &Value, object: &Value, prefix: &str, rows: &mut String) {
    let required = |name: &str| {
        let names = object["required"].as_array();
        names.is_some_and(|names| names.iter().any(|n| n == name))
    };
    for (name, field) in properties(object).filter(|(_, field)| field["readOnly"] != true) {
        let resolved = resolve(root, field);
        let default = default_cell(field, resolved, required(name));
        let description = description_cell(field, resolved);
        let path = format!("{prefix}{name}");
        let kind = type_of(root, field);
        let row = format!("| `{path}` | {kind} | {default} | {description} |\n");
        // Skip a field that an earlier alternative also contains.
        if rows.contains(&row) {
            continue;
        }
        rows.push_str(&row);
        let item = resolve(root, &resolved["items"]);
        if !is_plugin(item) {
            write_field_rows(root, resolved, &format!("{path}."), rows);
            let map_value = &resolved["additionalProperties"];
            write_field_rows(root, map_value, &format!("{path}.*."), rows);
            let objects = choices(item).filter(|c| resolve(root, c)["properties"].is_object());
            let has_alternatives = objects.count() > 1;
            for alternative in choices(item).chain([item]) {
                let mut alternative = resolve(root, alternative).clone();
                // An item needs the fields of only one alternative.
                if let Some(schema) = alternative.as_object_mut().filter(|_| has_alternatives) {
                    schema.remove("required");
                }
                write_field_rows(root, &alternative, &format!("{path}[]."), rows);
            }
        }
    }
}

/// The text of the column `Description`.
fn description_cell(field: &Value, shape: &Value) -> String {
    let text = field["description"]
        .as_str()
        .or(shape["description"].as_str());
    let cell = text.unwrap_or("").replace('\n', " ").replace('|', "\\|");
    if field.get("default").is_some() {
        without_default(&cell)
    } else {
        cell
    }
}

/// The description without the sentence about the default, which has its own column.
fn without_default(description: &str) -> String {
    let sentences = description.split_inclusive(". ");
    let remaining: String = sentences.filter(|s| !s.starts_with("Default")).collect();
    remaining.trim_end().to_owned()
}

fn properties(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object["properties"]
        .as_object()
        .into_iter()
        .flat_map(Map::iter)
}

/// The alternatives of a schema with `anyOf` or `oneOf`.
fn choices(schema: &Value) -> impl Iterator<Item = &Value> {
    let all = ["anyOf", "oneOf"]
        .into_iter()
        .filter_map(|key| schema[key].as_array());
    all.flatten()
}

/// Whether this is an entry of `plugins`, which have their own pages.
fn is_plugin(item: &Value) -> bool {
    item["description"] == "A plugin by name, with its configuration."
}

/// Follows a `$ref`, and unwraps an optional value to the schema of its only other alternative.
fn resolve<'a>(root: &'a Value, schema: &'a Value) -> &'a Value {
    if let Some(reference) = schema["$ref"].as_str() {
        return resolve(
            root,
            root.pointer(reference.trim_start_matches('#')).unwrap(),
        );
    }
    let mut non_null = choices(schema).filter(|choice| !is_null_or_none(choice));
    match (non_null.next(), non_null.next()) {
        (Some(only), None) if choices(schema).count() > 1 => resolve(root, only),
        _ => schema,
    }
}

fn is_null_or_none(schema: &Value) -> bool {
    schema["type"] == "null" || schema["const"] == "none"
}

/// The text of the column `Type`.
fn type_of(root: &Value, schema: &Value) -> String {
    let shape = resolve(root, schema);
    let mut nested = choices(schema).flat_map(|choice| choices(choice).chain([choice]));
    let or_none = if nested.any(|c| c["const"] == "none") {
        " or `none`"
    } else {
        ""
    };
    let name = match shape["format"].as_str() {
        Some("dgate-duration") => "duration".to_owned(),
        Some("dgate-size") => "size".to_owned(),
        Some("dgate-listen" | "dgate-listen-or-socket") => "address".to_owned(),
        Some("dgate-network") => "network".to_owned(),
        _ => shape_name(root, shape),
    };
    if name.contains("`none`") {
        return name;
    }
    name + or_none
}

/// Names the type of a schema that has no special format.
fn shape_name(root: &Value, shape: &Value) -> String {
    if let Some(constant) = shape.get("const") {
        return literal(constant);
    }
    if let Some(words) = shape["enum"].as_array() {
        return words.iter().map(literal).collect::<Vec<_>>().join(", ");
    }
    let mut alternatives: Vec<_> = choices(shape).map(|choice| type_of(root, choice)).collect();
    if !alternatives.is_empty() {
        alternatives.dedup();
        if let [list, one] = alternatives.as_slice()
            && *list == format!("list of {one}")
        {
            return format!("{one} or list");
        }
        let literals = alternatives.iter().all(|text| text.starts_with('`'));
        return alternatives.join(if literals { ", " } else { " or " });
    }
    let kinds = shape["type"]
        .as_array()
        .cloned()
        .unwrap_or_else(|| vec![shape["type"].clone()]);
    let kind = kinds
        .iter()
        .filter_map(Value::as_str)
        .find(|kind| *kind != "null");
    match kind {
        Some("string") => "string".to_owned(),
        Some("integer") if kinds.contains(&json!("string")) => "integer or string".to_owned(),
        Some("boolean") => "boolean".to_owned(),
        Some("array") if is_plugin(resolve(root, &shape["items"])) => {
            "list of [plugins](../plugins.md)".to_owned()
        }
        Some("array") => format!("list of {}", type_of(root, &shape["items"])),
        Some("object") if shape["additionalProperties"].is_object() => "map".to_owned(),
        // An object with a constant field is a tagged variant, which is shown by its tag.
        Some("object") => match properties(shape).find(|(_, field)| field.get("const").is_some()) {
            Some((name, field)) => format!("`{{{name}: {}}}`", field["const"].as_str().unwrap()),
            None => "object".to_owned(),
        },
        Some(other) => other.to_owned(),
        None => "any".to_owned(),
    }
}

fn literal(value: &Value) -> String {
    match value {
        Value::String(text) => format!("`{text}`"),
        other => format!("`{other}`"),
    }
}

/// The text of the column `Default`.
fn default_cell(field: &Value, shape: &Value, required: bool) -> String {
    if required {
        return "required".to_owned();
    }
    match field.get("default") {
        Some(Value::Null) => return String::new(),
        // The defaults of the fields are listed below.
        Some(Value::Object(fields)) if !fields.is_empty() => return String::new(),
        Some(Value::Array(items)) => {
            let items: Vec<_> = items.iter().map(literal).collect();
            return if items.is_empty() {
                "`[]`".to_owned()
            } else {
                items.join(", ")
            };
        }
        Some(value) => return literal(value),
        None => {}
    }
    // Omitted fields have the default of their type.
    match shape["type"].as_str() {
        Some("boolean") => "`false`".to_owned(),
        Some("array") => "`[]`".to_owned(),
        Some("integer") => "`0`".to_owned(),
        Some("object") if shape["additionalProperties"].is_object() => "`{}`".to_owned(),
        _ => String::new(),
    }
}
