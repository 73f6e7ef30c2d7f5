//! Generates an example value from a JSON Schema, for mock responses that have no explicit example.

mod pattern;

pub(crate) use pattern::PatternSamples;

use crate::document::{Document, NodeId, entries, items, node_id, one_or_many};
use pattern::StringRules;
use serde_json::{Map, Value};

const MAX_DEPTH: usize = 32;
/// The approximate size limit of one value, in bytes.
const MAX_SAMPLE_BYTES: usize = 64 * 1024;
/// The size charged for each visited schema, which bounds the work even if it produces no output.
const BYTES_PER_SCHEMA: usize = 32;
/// Limits the effect of `minItems` and `minLength`.
const MAX_ITEMS_OR_CHARS: u64 = 256;

pub(crate) fn from_schema<'a>(
    document: &'a Document<'a>,
    schema: &'a Value,
    patterns: &mut PatternSamples,
) -> Option<Value> {
    Sampler {
        document,
        patterns,
        ancestors: Vec::new(),
        remaining_bytes: MAX_SAMPLE_BYTES,
    }
    .sample(schema)
}

struct Sampler<'a, 'p> {
    document: &'a Document<'a>,
    patterns: &'p mut PatternSamples,
    /// The schemas being expanded, used to detect recursion.
    ancestors: Vec<NodeId>,
    remaining_bytes: usize,
}

impl<'a> Sampler<'a, '_> {
    /// Returns `None` for a recursive or unconstrained schema.
    fn sample(&mut self, schema: &'a Value) -> Option<Value> {
        let value = self.sample_without_pattern(schema)?;
        let Some(text) = value.as_str() else {
            return Some(value);
        };
        let parts = self.document.with_inherited(schema);
        let is_listed = |part: &&Value| part.get("enum").or(part.get("const")).is_some();
        if parts.iter().any(is_listed) {
            return Some(value);
        }
        let rules = StringRules::from_schemas(&parts);
        let Some(matching) = rules.and_then(|rules| self.patterns.find(rules, text)) else {
            return Some(value);
        };
        let growth = matching.len().saturating_sub(text.len());
        self.remaining_bytes = self.remaining_bytes.saturating_sub(growth);
        Some(matching.into())
    }

    fn sample_without_pattern(&mut self, schema: &'a Value) -> Option<Value> {
        self.remaining_bytes = self.remaining_bytes.checked_sub(BYTES_PER_SCHEMA)?;
        let explicit_values = [
            &schema["const"],
            &schema["example"],
            &schema["examples"][0],
            &schema["default"],
            &schema["enum"][0],
        ];
        if let Some(value) = explicit_values.into_iter().find(|value| !value.is_null()) {
            self.remaining_bytes = self.remaining_bytes.saturating_sub(value.to_string().len());
            return Some(value.clone());
        }
        if self.ancestors.len() >= MAX_DEPTH || self.ancestors.contains(&node_id(schema)) {
            return None;
        }
        self.ancestors.push(node_id(schema));
        // Generate a value for the first usable `oneOf` or `anyOf` branch, each inherited schema
        // and the schema itself. Objects are then merged, and otherwise the first value wins.
        let mut parts = Vec::new();
        let mut branches = items(&schema["oneOf"])
            .iter()
            .chain(items(&schema["anyOf"]));
        parts.extend(branches.find_map(|branch| self.sample(branch)));
        for base in self
            .document
            .target(schema)
            .into_iter()
            .chain(items(&schema["allOf"]))
        {
            parts.extend(self.sample(base));
        }
        parts.extend(self.sample_by_type(schema));
        self.ancestors.pop();
        parts.into_iter().reduce(|mut merged, part| {
            if let (Value::Object(fields), Value::Object(more)) = (&mut merged, part) {
                fields.extend(more);
            }
            merged
        })
    }

    /// Generates a value from the schema's `type`, preferring a type other than null.
    fn sample_by_type(&mut self, schema: &'a Value) -> Option<Value> {
        let names = one_or_many(&schema["type"])
            .iter()
            .filter_map(Value::as_str);
        let implied = [("properties", "object"), ("pattern", "string")]
            .into_iter()
            .find_map(|(keyword, name)| schema.get(keyword).map(|_| name));
        Some(
            match names.min_by_key(|name| *name == "null").or(implied)? {
                "object" => {
                    let mut object = Map::new();
                    for (name, property) in entries(&schema["properties"]) {
                        if self.remaining_bytes < BYTES_PER_SCHEMA
                            || self.document.has_flag(property, "writeOnly")
                        {
                            continue;
                        }
                        let value = self.sample(property);
                        if value.is_some()
                            || items(&schema["required"]).iter().any(|item| item == name)
                        {
                            self.remaining_bytes = self.remaining_bytes.saturating_sub(name.len());
                            object.insert(name.clone(), value.unwrap_or_default());
                        }
                    }
                    Value::Object(object)
                }
                "array" => {
                    let prefix_items = items(&schema["prefixItems"]);
                    let count = clamp_length(
                        prefix_items.len().max(1),
                        &schema["minItems"],
                        &schema["maxItems"],
                    );
                    (0..count)
                        .filter_map(|at| {
                            self.sample(prefix_items.get(at).unwrap_or(&schema["items"]))
                        })
                        .collect()
                }
                "string" => sample_string(schema).into(),
                "integer" | "number" => sample_number(schema),
                "boolean" => true.into(),
                _ => Value::Null,
            },
        )
    }
}

fn clamp_length(preferred: usize, min: &Value, max: &Value) -> usize {
    let bound =
        |limit: &Value, default| limit.as_u64().unwrap_or(default).min(MAX_ITEMS_OR_CHARS) as usize;
    preferred
        .max(bound(min, 0))
        .min(bound(max, MAX_ITEMS_OR_CHARS))
}

fn sample_string(schema: &Value) -> String {
    let text = match schema["format"].as_str().unwrap_or_default() {
        "date" => "2025-01-01",
        "date-time" => "2025-01-01T00:00:00Z",
        "time" => "00:00:00Z",
        "duration" => "P1D",
        "email" => "user@example.com",
        "hostname" => "example.com",
        "ipv4" => "192.0.2.1",
        "ipv6" => "2001:db8::1",
        "uri" | "url" => "https://example.com/",
        "uuid" => "00000000-0000-4000-8000-000000000000",
        "byte" => "c3RyaW5n",
        _ => "string",
    };
    let count = clamp_length(text.len(), &schema["minLength"], &schema["maxLength"]);
    text.chars().cycle().take(count).collect()
}

/// A number within the bounds, preferably zero.
fn sample_number(schema: &Value) -> Value {
    let bound = |inclusive: &str, exclusive: &str| {
        schema[exclusive].as_f64().or(schema[inclusive].as_f64())
    };
    let is_inclusive = |exclusive: &str| schema[exclusive].is_null() || schema[exclusive] == false;
    let low = bound("minimum", "exclusiveMinimum").unwrap_or(f64::MIN);
    let high = bound("maximum", "exclusiveMaximum").unwrap_or(f64::MAX);
    let step = schema["multipleOf"].as_f64().unwrap_or(1.0);
    let nearest = (low.max(0.0).min(high) / step).round() * step;
    let found = [nearest, nearest + step, nearest - step]
        .into_iter()
        .find(|&value| {
            (value > low || value == low && is_inclusive("exclusiveMinimum"))
                && (value < high || value == high && is_inclusive("exclusiveMaximum"))
        });
    let value = found.unwrap_or(low.midpoint(high));
    if value.fract() == 0.0 {
        Value::from(value as i64)
    } else {
        value.into()
    }
}
