//! Removes circular and overly long chains of schemas that apply to the same value, through `$ref`,
//! `allOf` and similar keywords.
//!
//! Such a chain is a defect of the document, so it must not affect other operations. It otherwise
//! would, because all operations share one validator, and the longest chain determines the stack of
//! each validation.

use super::keywords::{applies_to_same_value, subschemas};
use super::{referenced_definition, unknown_schema};
use serde_json::Value;

/// The maximum number of schemas in a chain.
const MAX_HEIGHT: usize = 128;
/// The maximum number of schemas that a reference can apply to one value. Each link of a chain can
/// multiply that number.
const MAX_BREADTH: usize = 1_000_000;

/// The length of a schema's longest chain, and the number of schemas in all of its chains.
#[derive(Clone, Copy, Default)]
struct Extent {
    height: usize,
    breadth: usize,
}

/// Replaces the references that close a cycle or exceed a limit with a schema that accepts
/// everything. Returns the indexes of their targets.
pub(super) fn cut_chains(definitions: &mut [Value]) -> Vec<usize> {
    let count = definitions.len();
    let mut cutter = ChainCutter {
        definitions,
        extents: vec![None; count],
        unlinked_definitions: Vec::new(),
    };
    for index in 0..count {
        cutter.measure_definition(index, 0);
    }
    cutter.unlinked_definitions
}

struct ChainCutter<'a> {
    /// A definition is null while it is being measured.
    definitions: &'a mut [Value],
    extents: Vec<Option<Extent>>,
    unlinked_definitions: Vec<usize>,
}

impl ChainCutter<'_> {
    /// Returns `None` if the definition is circular or would exceed a limit at `depth`.
    fn measure_definition(&mut self, index: usize, depth: usize) -> Option<Extent> {
        if self.extents[index].is_none() && !self.definitions[index].is_null() && depth < MAX_HEIGHT
        {
            let mut schema = self.definitions[index].take();
            self.extents[index] = Some(self.measure_schema(&mut schema, depth));
            self.definitions[index] = schema;
        }
        self.extents[index]
            .filter(|extent| depth + extent.height <= MAX_HEIGHT && extent.breadth <= MAX_BREADTH)
    }

    fn measure_schema(&mut self, schema: &mut Value, depth: usize) -> Extent {
        let mut below = Extent::default();
        if let Some(index) = referenced_definition(schema) {
            below = self
                .measure_definition(index, depth + 1)
                .unwrap_or_else(|| {
                    self.unlinked_definitions.push(index);
                    *schema = unknown_schema();
                    Extent::default()
                });
        }
        for (keyword, child) in subschemas(schema) {
            if applies_to_same_value(keyword) {
                let extent = self.measure_schema(child, depth + 1);
                below.height = below.height.max(extent.height);
                below.breadth = below.breadth.saturating_add(extent.breadth);
            }
        }
        Extent {
            height: below.height + 1,
            breadth: below.breadth.saturating_add(1),
        }
    }
}
