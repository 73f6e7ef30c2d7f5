//! Derives an example value from a response schema.

use crate::document::{Document, NodeId, entries, items, node_id, one_or_many};
use serde_json::{Map, Value};

const MAX_DEPTH: usize = 32;
/// The approximate size limit of one value, in bytes.
const BUDGET: usize = 64 * 1024;
const COST_PER_SCHEMA: usize = 32;
/// Limits the effect of `minItems` and `minLength`.
const MAX_LENGTH: u64 = 256;

pub(crate) fn from_schema<'a>(document: &'a Document<'a>, schema: &'a Value) -> Option<Value> {
    Sampler {
        document,
        ancestors: Vec::new(),
        budget: BUDGET,
    }
    .sample(schema)
}

struct Sampler<'a> {
    document: &'a Document<'a>,
    ancestors: Vec<NodeId>,
    budget: usize,
}

impl<'a> Sampler<'a> {
    /// Returns `None` for a recursive or unconstrained schema.
    fn sample(&mut self, schema: &'a Value) -> Option<Value> {
        self.budget = self.budget.checked_sub(COST_PER_SCHEMA)?;
        let explicit_values = [
            &schema["const"],
            &schema["example"],
            &schema["examples"][0],
            &schema["default"],
            &schema["enum"][0],
        ];
        if let Some(value) = explicit_values.into_iter().find(|value| !value.is_null()) {
            self.budget = self.budget.saturating_sub(value.to_string().len());
            return Some(value.clone());
        }
        if self.ancestors.len() >= MAX_DEPTH || self.ancestors.contains(&node_id(schema)) {
            return None;
        }
        self.ancestors.push(node_id(schema));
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
        parts.extend(self.by_type(schema));
        self.ancestors.pop();
        parts.into_iter().reduce(|mut merged, part| {
            if let (Value::Object(fields), Value::Object(more)) = (&mut merged, part) {
                fields.extend(more);
            }
            merged
        })
    }

    fn by_type(&mut self, schema: &'a Value) -> Option<Value> {
        let names = one_or_many(&schema["type"])
            .iter()
            .filter_map(Value::as_str);
        let implied = schema.get("properties").map(|_| "object");
        Some(
            match names.min_by_key(|name| *name == "null").or(implied)? {
                "object" => {
                    let mut object = Map::new();
                    for (name, property) in entries(&schema["properties"]) {
                        if self.budget < COST_PER_SCHEMA
                            || self.document.has_flag(property, "writeOnly")
                        {
                            continue;
                        }
                        let value = self.sample(property);
                        if value.is_some()
                            || items(&schema["required"]).iter().any(|item| item == name)
                        {
                            self.budget = self.budget.saturating_sub(name.len());
                            object.insert(name.clone(), value.unwrap_or_default());
                        }
                    }
                    Value::Object(object)
                }
                "array" => {
                    let first = items(&schema["prefixItems"]);
                    let count =
                        length(first.len().max(1), &schema["minItems"], &schema["maxItems"]);
                    (0..count)
                        .filter_map(|at| self.sample(first.get(at).unwrap_or(&schema["items"])))
                        .collect()
                }
                "string" => string(schema).into(),
                "integer" | "number" => number(schema),
                "boolean" => true.into(),
                _ => Value::Null,
            },
        )
    }
}

fn length(preferred: usize, min: &Value, max: &Value) -> usize {
    let bound = |limit: &Value, default| limit.as_u64().unwrap_or(default).min(MAX_LENGTH) as usize;
    preferred.max(bound(min, 0)).min(bound(max, MAX_LENGTH))
}

fn string(schema: &Value) -> String {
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
    let count = length(text.len(), &schema["minLength"], &schema["maxLength"]);
    text.chars().cycle().take(count).collect()
}

/// A number within the bounds, preferably zero.
fn number(schema: &Value) -> Value {
    let bound = |inclusive: &str, exclusive: &str| {
        schema[exclusive].as_f64().or(schema[inclusive].as_f64())
    };
    let includes = |exclusive: &str| schema[exclusive].is_null() || schema[exclusive] == false;
    let low = bound("minimum", "exclusiveMinimum").unwrap_or(f64::MIN);
    let high = bound("maximum", "exclusiveMaximum").unwrap_or(f64::MAX);
    let step = schema["multipleOf"].as_f64().unwrap_or(1.0);
    let nearest = (low.max(0.0).min(high) / step).round() * step;
    let found = [nearest, nearest + step, nearest - step]
        .into_iter()
        .find(|&value| {
            (value > low || value == low && includes("exclusiveMinimum"))
                && (value < high || value == high && includes("exclusiveMaximum"))
        });
    let value = found.unwrap_or(low.midpoint(high));
    if value.fract() == 0.0 {
        Value::from(value as i64)
    } else {
        value.into()
    }
}
