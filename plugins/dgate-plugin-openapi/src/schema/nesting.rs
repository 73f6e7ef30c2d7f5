//! Bounds the validator's recursion, so that no document can overflow the stack.
//!
//! A schema's *height* is the longest chain of schemas that it applies to the same value, through
//! `$ref`, `allOf` and the like. The validator can descend that far at each level of a value.

use super::keywords::{holds_list, holds_map, holds_schema};
use super::{DEFINITIONS, INEXACT};
use serde_json::{Value, json};

const MAX_HEIGHT: usize = 128;
/// The maximum product of schema height and value depth.
const MAX_RECURSION: usize = 2048;

pub(super) struct NestingLimits {
    /// The definitions to which a reference was removed, because it is circular or too deep.
    pub(super) unlinked_definitions: Vec<usize>,
    /// The number of levels that a value may have.
    pub(super) max_value_depth: usize,
}

/// Replaces circular and overly deep references with a schema that accepts everything, and computes
/// how deeply values may nest.
pub(super) fn limit_nesting(definitions: &mut [Value]) -> NestingLimits {
    let count = definitions.len();
    let mut calculator = HeightCalculator {
        definitions,
        heights: vec![None; count],
        unlinked_definitions: Vec::new(),
    };
    for index in 0..count {
        calculator.definition_height(index, 0);
    }
    let mut max_height = 1;
    for index in 0..count {
        let mut schema = calculator.definitions[index].take();
        max_height = max_height.max(calculator.max_height_within(&mut schema));
        calculator.definitions[index] = schema;
    }
    NestingLimits {
        unlinked_definitions: calculator.unlinked_definitions,
        max_value_depth: MAX_RECURSION / max_height,
    }
}

struct HeightCalculator<'a> {
    /// A definition is null while it is being measured.
    definitions: &'a mut [Value],
    heights: Vec<Option<usize>>,
    unlinked_definitions: Vec<usize>,
}

impl HeightCalculator<'_> {
    /// Returns a definition's height, or `None` if it is circular or would exceed the limit at
    /// `depth`.
    fn definition_height(&mut self, index: usize, depth: usize) -> Option<usize> {
        if self.heights[index].is_none() && !self.definitions[index].is_null() && depth < MAX_HEIGHT
        {
            let mut schema = self.definitions[index].take();
            self.heights[index] = Some(self.height(&mut schema, depth));
            self.definitions[index] = schema;
        }
        self.heights[index].filter(|height| depth + height <= MAX_HEIGHT)
    }

    fn height(&mut self, schema: &mut Value, depth: usize) -> usize {
        let mut child_height = 0;
        if let Some(target) = schema["$ref"].as_str()
            && let Ok(index) = target.trim_start_matches(DEFINITIONS).parse()
        {
            child_height = self.definition_height(index, depth + 1).unwrap_or_else(|| {
                self.unlinked_definitions.push(index);
                *schema = json!({INEXACT: true});
                0
            });
        }
        for child in subschemas(schema, applies_to_same_value) {
            child_height = child_height.max(self.height(child, depth + 1));
        }
        child_height + 1
    }

    /// Returns the greatest height among a schema and all its subschemas.
    fn max_height_within(&mut self, schema: &mut Value) -> usize {
        let schema_height = self.height(schema, 0);
        let children = subschemas(schema, |_| true).into_iter();
        children
            .map(|child| self.max_height_within(child))
            .fold(schema_height, usize::max)
    }
}

fn applies_to_same_value(keyword: &str) -> bool {
    matches!(
        keyword,
        "allOf" | "anyOf" | "oneOf" | "not" | "if" | "then" | "else" | "dependentSchemas"
    )
}

fn subschemas(schema: &mut Value, keyword_filter: fn(&str) -> bool) -> Vec<&mut Value> {
    let mut found = Vec::new();
    let fields = schema.as_object_mut().into_iter().flatten();
    for (keyword, value) in fields.filter(|(keyword, _)| keyword_filter(keyword)) {
        if holds_schema(keyword) {
            found.push(value);
        } else if holds_list(keyword) {
            found.extend(value.as_array_mut().into_iter().flatten());
        } else if holds_map(keyword)
            && let Value::Object(map) = value
        {
            found.extend(map.values_mut());
        }
    }
    found
}
