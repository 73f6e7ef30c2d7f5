//! Removes circular and overly long chains of schemas that apply to the same value, through `$ref`,
//! `allOf` and similar keywords.
//!
//! Such a chain is a defect of the document, so it must not affect other operations. It otherwise
//! would, because all operations share one validator, and `GuardedValidator` sizes the stack of each
//! validation by the longest chain.

use super::keywords::{holds_list, holds_map, holds_schema};
use super::{DEFINITIONS, INEXACT};
use serde_json::{Value, json};

/// The maximum number of schemas in a chain.
const MAX_HEIGHT: usize = 128;

/// Replaces the references that close a cycle or exceed the limit with a schema that accepts
/// everything. Returns the indexes of their targets.
pub(super) fn cut_chains(definitions: &mut [Value]) -> Vec<usize> {
    let count = definitions.len();
    let mut cutter = ChainCutter {
        definitions,
        heights: vec![None; count],
        unlinked_definitions: Vec::new(),
    };
    for index in 0..count {
        cutter.definition_height(index, 0);
    }
    cutter.unlinked_definitions
}

struct ChainCutter<'a> {
    /// A definition is null while it is being measured.
    definitions: &'a mut [Value],
    heights: Vec<Option<usize>>,
    unlinked_definitions: Vec<usize>,
}

impl ChainCutter<'_> {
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
        for child in same_value_subschemas(schema) {
            child_height = child_height.max(self.height(child, depth + 1));
        }
        child_height + 1
    }
}

fn applies_to_same_value(keyword: &str) -> bool {
    matches!(
        keyword,
        "allOf" | "anyOf" | "oneOf" | "not" | "if" | "then" | "else" | "dependentSchemas"
    )
}

fn same_value_subschemas(schema: &mut Value) -> Vec<&mut Value> {
    let mut found = Vec::new();
    let fields = schema.as_object_mut().into_iter().flatten();
    for (keyword, value) in fields.filter(|(keyword, _)| applies_to_same_value(keyword)) {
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
