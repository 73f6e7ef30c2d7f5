//! The `configSchema` export of a module: a JSON Schema for the `config` of its plugin entries.

use dgate_core::json_schema::{CompiledSchema, Instance, SchemaErrorKind, SchemaOptions};
use dgate_model::config::{
    Diagnostic, Node, Span, describe_format, schema_at_with_items, unknown_field_in,
    with_own_formats,
};
use dgate_model::input::{drop_nulls, join, steps};
use percent_encoding::percent_decode_str;
use serde_json::{Value as Json, json};
use std::sync::{LazyLock, OnceLock};

/// Limits for a schema with its references expanded. Forms, the command line and the search for
/// secret fields follow every reference.
const MAX_VALUES: usize = 10_000;
const MAX_DEPTH: usize = 32;

/// A module's `configSchema` export. It is compiled lazily, because it is only used if the module
/// runs as a plugin.
pub(crate) struct ExportedSchema {
    /// `null` if the value cannot be serialized.
    json: Json,
    compiled: OnceLock<Result<ConfigSchema, String>>,
}

impl ExportedSchema {
    pub(crate) fn new(json: Json) -> Self {
        Self {
            json,
            compiled: OnceLock::new(),
        }
    }

    /// The compiled schema, or the reason why it is invalid.
    pub(crate) fn compiled(&self) -> &Result<ConfigSchema, String> {
        self.compiled
            .get_or_init(|| ConfigSchema::compile(self.json.clone()))
    }
}

/// A valid schema.
pub struct ConfigSchema {
    json: Json,
    compiled: CompiledSchema,
}

impl ConfigSchema {
    /// The schema of a module that exports none.
    pub(crate) fn any_object() -> &'static Self {
        static ANY: LazyLock<ConfigSchema> = LazyLock::new(|| {
            ConfigSchema::compile(json!({"type": "object"})).expect("the schema is valid")
        });
        &ANY
    }

    fn compile(json: Json) -> Result<Self, String> {
        if !json.is_object() {
            return Err(
                "export a plain object, such as `{ type: \"object\", properties: {} }`".to_owned(),
            );
        }
        let mut remaining = MAX_VALUES;
        check_size(&json, &json, 0, &mut remaining)?;
        let options = with_own_formats(SchemaOptions::default().check_formats());
        let compiled = CompiledSchema::new(&json, options).map_err(|error| error.to_string())?;
        Ok(Self { json, compiled })
    }

    /// The schema as the module exports it.
    pub fn json(&self) -> &Json {
        &self.json
    }

    /// Applies the top-level defaults. As for native plugins, `null` in an optional field counts as
    /// omitted.
    pub fn with_defaults(&self, config: &Json) -> Json {
        let mut node = Node::from_json(config);
        drop_nulls(&mut node, &self.json);
        let mut config = node.to_json();
        if let Some(fields) = config.as_object_mut() {
            for (name, property) in self.json["properties"].as_object().into_iter().flatten() {
                if let Some(default) = property.get("default") {
                    fields.entry(name).or_insert_with(|| default.clone());
                }
            }
        }
        config
    }

    /// Validates a configuration at the JSON pointer `prefix`. Errors quote no values, because
    /// they may be secrets.
    pub fn validate(&self, config: &Json, prefix: &str) -> Vec<Diagnostic> {
        let mut diagnostics = Vec::new();
        for error in self.compiled.errors(&Instance::from(config)) {
            let pointer = format!("{prefix}{}", error.pointer);
            // These errors read as they do for native plugins.
            match error.kind {
                SchemaErrorKind::MissingProperty(name) => {
                    let detail = format!("missing field `{name}`");
                    diagnostics.push(Diagnostic::new(join(&pointer, &name), Span::NONE, detail));
                }
                SchemaErrorKind::UnexpectedProperties(names) => {
                    let path = Vec::from_iter(steps(&error.pointer));
                    let object = schema_at_with_items(&self.json, &path).unwrap_or(&Json::Null);
                    for name in names {
                        diagnostics.push(unknown_field_in(&name, object, &self.json, &pointer));
                    }
                }
                SchemaErrorKind::Format(format) => {
                    let expected = describe_format(&format).map(|text| format!("expected {text}"));
                    let detail = expected.unwrap_or(error.message);
                    diagnostics.push(Diagnostic::new(pointer, Span::NONE, detail));
                }
                _ => diagnostics.push(Diagnostic::new(pointer, Span::NONE, error.message)),
            }
        }
        diagnostics
    }
}

fn check_size(root: &Json, part: &Json, depth: usize, remaining: &mut usize) -> Result<(), String> {
    if depth > MAX_DEPTH
        || part
            .get("$dynamicRef")
            .or(part.get("$recursiveRef"))
            .is_some()
    {
        return Err(format!(
            "it is recursive or nested deeper than {MAX_DEPTH} levels: flatten it"
        ));
    }
    if *remaining == 0 {
        return Err(format!(
            "it contains more than {MAX_VALUES} values with its references expanded: simplify it"
        ));
    }
    *remaining -= 1;
    if let Some(reference) = part["$ref"].as_str() {
        let decoded = percent_decode_str(reference).decode_utf8_lossy();
        let target = decoded
            .strip_prefix('#')
            .and_then(|pointer| root.pointer(pointer));
        let target =
            target.ok_or("`$ref` must point into the same schema, as in `#/$defs/name`")?;
        check_size(root, target, depth + 1, remaining)?;
    }
    let fields = part
        .as_object()
        .into_iter()
        .flat_map(|fields| fields.values());
    for child in fields.chain(part.as_array().into_iter().flatten()) {
        check_size(root, child, depth + 1, remaining)?;
    }
    Ok(())
}
