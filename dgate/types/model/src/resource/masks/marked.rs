//! Finds the values in a plugin's configuration that its JSON Schema marks as sensitive with
//! `writeOnly`.

use crate::input::join;
use percent_encoding::percent_decode_str;
use regex::Regex;
use serde_json::Value as Json;

/// Keywords whose subschemas apply to the same value. `writeOnly` counts in any branch, so that
/// changing another field cannot reveal the value.
const BRANCHES: [&str; 5] = ["allOf", "anyOf", "oneOf", "then", "else"];

/// A sensitive value in a configuration. Each item of a sensitive list is reported separately.
pub struct MarkedField {
    /// The value's JSON pointer.
    pub pointer: String,
    /// Whether the enclosing object requires this field.
    pub is_required: bool,
}

/// Returns the sensitive values in a configuration, in document order.
pub fn marked_fields(schema: &Json, config: &Json) -> Vec<MarkedField> {
    let mut collector = FieldCollector {
        root: schema,
        found: Vec::new(),
    };
    collector.visit(vec![schema], config, String::new(), false);
    collector.found
}

/// Treats every scalar below `pointer` as sensitive, for a configuration whose schema is unknown.
pub fn all_fields(value: &Json, pointer: &str) -> Vec<MarkedField> {
    let child_fields = |name: &str, inner: &Json| all_fields(inner, &join(pointer, name));
    match value {
        Json::Null => Vec::new(),
        Json::Array(items) => items
            .iter()
            .enumerate()
            .flat_map(|(at, item)| child_fields(&at.to_string(), item))
            .collect(),
        Json::Object(fields) => fields
            .iter()
            .flat_map(|(name, field)| child_fields(name, field))
            .collect(),
        _ => vec![MarkedField {
            pointer: pointer.to_owned(),
            is_required: true,
        }],
    }
}

struct FieldCollector<'s> {
    root: &'s Json,
    found: Vec<MarkedField>,
}

impl<'s> FieldCollector<'s> {
    /// Recursively collects the sensitive values in `value`. `schemas` are all the schemas that
    /// apply to it.
    fn visit(&mut self, schemas: Vec<&'s Json>, value: &Json, pointer: String, is_required: bool) {
        let schemas = self.with_branches(schemas);
        if schemas.is_empty() || value.is_null() {
            return;
        }
        let write_only_schema = schemas
            .iter()
            .copied()
            .find(|schema| schema["writeOnly"] == true);
        match value {
            Json::Array(items) => {
                for (at, item) in items.iter().enumerate() {
                    let inner = schemas.iter().filter_map(|schema| item_schema(schema, at));
                    let pointer = join(&pointer, &at.to_string());
                    self.visit(
                        inner.chain(write_only_schema).collect(),
                        item,
                        pointer,
                        false,
                    );
                }
            }
            // The root must remain an object, so its fields are masked individually.
            Json::Object(fields) if write_only_schema.is_none() || pointer.is_empty() => {
                for (name, field) in fields {
                    let inner = schemas
                        .iter()
                        .flat_map(|schema| field_schemas(schema, name));
                    let is_required = schemas.iter().any(|schema| requires(schema, name));
                    let pointer = join(&pointer, name);
                    self.visit(
                        inner.chain(write_only_schema).collect(),
                        field,
                        pointer,
                        is_required,
                    );
                }
            }
            _ if write_only_schema.is_some() => self.found.push(MarkedField {
                pointer,
                is_required,
            }),
            _ => {}
        }
    }

    /// Expands schemas with all references and branches that apply to the same value.
    fn with_branches(&self, mut pending: Vec<&'s Json>) -> Vec<&'s Json> {
        let mut all: Vec<&'s Json> = Vec::new();
        while let Some(schema) = pending.pop() {
            if !schema.is_object() || all.iter().any(|known| std::ptr::eq(*known, schema)) {
                continue;
            }
            all.push(schema);
            pending.extend(self.resolve_ref(schema));
            for branch in BRANCHES.iter().filter_map(|keyword| schema.get(keyword)) {
                match branch {
                    Json::Array(parts) => pending.extend(parts),
                    part => pending.push(part),
                }
            }
        }
        all
    }

    fn resolve_ref(&self, schema: &Json) -> Option<&'s Json> {
        let pointer = schema["$ref"].as_str()?.strip_prefix('#')?;
        let pointer = percent_decode_str(pointer).decode_utf8().ok()?;
        self.root.pointer(&pointer)
    }
}

fn item_schema(schema: &Json, at: usize) -> Option<&Json> {
    schema["prefixItems"].get(at).or(schema.get("items"))
}

fn field_schemas<'s>(schema: &'s Json, name: &str) -> Vec<&'s Json> {
    let mut found = Vec::from_iter(schema["properties"].get(name));
    for (pattern, inner) in schema["patternProperties"]
        .as_object()
        .into_iter()
        .flatten()
    {
        if Regex::new(pattern)
            .ok()
            .is_none_or(|regex| regex.is_match(name))
        {
            found.push(inner);
        }
    }
    if found.is_empty() {
        found.extend(schema.get("additionalProperties"));
        found.extend(schema.get("unevaluatedProperties"));
    }
    found
}

fn requires(schema: &Json, name: &str) -> bool {
    let mut required = schema["required"].as_array().into_iter().flatten();
    required.any(|field| field == name)
}
