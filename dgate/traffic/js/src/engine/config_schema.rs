//! The `configSchema` export of a module: a JSON Schema for the `config` of its plugin entries.

use dgate_core::json_schema;
use dgate_model::config::{Diagnostic, Node, Span, validate_hiding};
use dgate_model::input::drop_nulls;
use percent_encoding::percent_decode_str;
use serde_json::{Value as Json, json};
use std::collections::BTreeSet;
use std::sync::{LazyLock, OnceLock};

/// Limits for a schema with its references expanded. Validation blocks other changes, so its time
/// must be bounded.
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

/// Returns the first violation in a configuration at a JSON pointer.
type FullCheck = Box<dyn Fn(&Json, &str) -> Option<Diagnostic> + Send + Sync>;

/// A valid schema.
pub struct ConfigSchema {
    json: Json,
    /// Covers the keywords that the validator for native plugins ignores, such as `multipleOf`.
    full_check: FullCheck,
}

impl ConfigSchema {
    /// The schema of a module that exports none.
    pub(crate) fn any_object() -> &'static Self {
        static ANY: LazyLock<ConfigSchema> = LazyLock::new(|| ConfigSchema {
            json: json!({"type": "object"}),
            full_check: Box::new(|_, _| None),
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
        let validator = json_schema::compile(&json, true)?;
        let full_check: FullCheck = Box::new(move |config, prefix| {
            // The library's message would quote the value, which may be a secret.
            let error = validator.validate(config).err()?;
            let pointer = format!("{prefix}{}", error.instance_path().as_str());
            let detail = format!(
                "does not satisfy `{}` in `configSchema`",
                error.schema_path().as_str()
            );
            Some(Diagnostic::new(pointer, Span::NONE, detail))
        });
        Ok(Self { json, full_check })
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

    /// Validates a configuration at the JSON pointer `prefix`. Errors do not quote the values at
    /// the `hidden` pointers.
    pub fn validate(
        &self,
        config: &Json,
        prefix: &str,
        hidden: &BTreeSet<String>,
    ) -> Vec<Diagnostic> {
        let mut errors = validate_hiding(&Node::from_json(config), &self.json, prefix, hidden);
        if errors.is_empty() {
            errors.extend((self.full_check)(config, prefix));
        }
        errors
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
