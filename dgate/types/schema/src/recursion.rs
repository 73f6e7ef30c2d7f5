//! Prevents a stack overflow in the validator, which recurses without a limit.
//!
//! A schema's *height* is the longest chain of subschemas that it applies to the same value,
//! through `$ref`, `allOf` and similar keywords. The validator can descend that far at each nesting
//! level of a value, so its recursion depth, measured in *steps*, is at most the height times the
//! value's depth. If that is too much for the caller's stack, validation runs on a temporary thread
//! with a larger one.

use crate::children;
use jsonschema::Draft;
use percent_encoding::percent_decode_str;
use serde_json::Value;
use std::collections::HashMap;
use std::{panic, ptr, thread};

/// The stack reserved for applying one subschema. It is sufficient for unoptimized builds.
const STACK_PER_STEP: usize = 8 << 10;
/// The compiler's stack frames are larger than the validator's.
const STEPS_PER_COMPILED_SCHEMA: usize = 4;
/// Up to this recursion depth, the validator runs on the caller's stack.
const MAX_INLINE_STEPS: usize = 256;
/// Limits a dedicated stack to 1 GiB of address space. Only the pages in use take memory.
const MAX_STEPS: usize = 128 << 10;

pub(crate) const REFERENCE_KEYWORDS: [&str; 3] = ["$ref", "$dynamicRef", "$recursiveRef"];

/// Runs a schema's validator on a stack that is large enough for the validated value.
#[derive(Clone, Copy, Debug, Default)]
pub struct RecursionGuard {
    /// Zero for a schema without references, because the parser already limits its depth.
    height: usize,
}

impl RecursionGuard {
    /// Measures a schema, in time proportional to its size.
    pub fn new(schema: &Value) -> Self {
        // The subschemas that apply further schemas to the same value, and can therefore extend a
        // chain.
        let mut applicators = Vec::new();
        let mut has_nested_id = false;
        let mut uses_draft_4 = false;
        for part in objects(schema) {
            uses_draft_4 |= Draft::default().detect(part) == Draft::Draft4;
            let has_id = part["$id"].is_string() || uses_draft_4 && part["id"].is_string();
            has_nested_id |= has_id && !ptr::eq(part, schema);
            if is_reference(part) || in_place_subschemas(part).next().is_some() {
                applicators.push(part);
            }
        }
        if !applicators.iter().copied().any(is_reference) {
            return Self::default();
        }
        // If the chains cannot be followed, assume a single chain through all applicators.
        let estimate = applicators.len() + 1;
        let height = if has_nested_id {
            estimate
        } else {
            exact_height(schema, applicators).unwrap_or(estimate)
        };
        Self { height }
    }

    /// Calls `validate`, which validates `value`. Unusually deep recursion gets a temporary thread.
    ///
    /// Returns `None` without calling `validate` if the validator could recurse more than 131,072
    /// levels deep. That decision depends only on the schema and the value.
    pub fn run<T: Send>(self, value: &Value, validate: impl Fn() -> T + Sync) -> Option<T> {
        let steps = match self.height {
            0 => 0,
            height => height.saturating_mul(depth(value)),
        };
        (steps <= MAX_STEPS).then(|| with_stack(steps, validate))
    }
}

/// Calls `compile` on a stack that is large enough for `schema`. The compiler also follows the
/// references in nested properties, so a single chain can include every subschema.
pub(crate) fn with_compiler_stack<T: Send>(schema: &Value, compile: impl Fn() -> T + Sync) -> T {
    if !objects(schema).any(is_reference) {
        return compile();
    }
    let steps = objects(schema)
        .count()
        .saturating_mul(STEPS_PER_COMPILED_SCHEMA);
    with_stack(steps.min(MAX_STEPS), compile)
}

fn with_stack<T: Send>(steps: usize, task: impl Fn() -> T + Sync) -> T {
    if steps <= MAX_INLINE_STEPS {
        return task();
    }
    let builder = thread::Builder::new().stack_size(steps * STACK_PER_STEP);
    thread::scope(|scope| match builder.spawn_scoped(scope, &task) {
        Ok(thread) => thread
            .join()
            .unwrap_or_else(|error| panic::resume_unwind(error)),
        // All nodes of a cluster must reach the same result, so a node that cannot start a thread
        // must not reject the value.
        Err(_) => task(),
    })
}

/// Iterates over all objects in a schema, parents first.
fn objects(schema: &Value) -> impl Iterator<Item = &Value> {
    let mut pending = vec![schema];
    let values = std::iter::from_fn(move || {
        let value = pending.pop()?;
        pending.extend(children(value));
        Some(value)
    });
    values.filter(|value| value.is_object())
}

fn depth(value: &Value) -> usize {
    1 + children(value).map(depth).max().unwrap_or(0)
}

fn is_reference(schema: &Value) -> bool {
    REFERENCE_KEYWORDS
        .iter()
        .any(|keyword| schema[*keyword].is_string())
}

/// Returns the direct subschemas that apply to the same value as `schema`.
fn in_place_subschemas(schema: &Value) -> impl Iterator<Item = &Value> {
    let single = ["not", "if", "then", "else"]
        .into_iter()
        .filter_map(|keyword| schema.get(keyword));
    let grouped = [
        "allOf",
        "anyOf",
        "oneOf",
        "dependentSchemas",
        "dependencies",
    ]
    .into_iter()
    .flat_map(|keyword| children(&schema[keyword]));
    single.chain(grouped)
}

/// Returns the in-place subschemas and the target of `$ref`, or `None` if a reference is dynamic or
/// is not a local JSON pointer.
fn successors<'a>(root: &'a Value, schema: &'a Value) -> Option<Vec<&'a Value>> {
    if schema["$dynamicRef"].is_string() || schema["$recursiveRef"].is_string() {
        return None;
    }
    let mut successors = Vec::from_iter(in_place_subschemas(schema));
    if let Some(reference) = schema["$ref"].as_str() {
        let pointer = percent_decode_str(reference.strip_prefix('#')?).decode_utf8_lossy();
        successors.push(root.pointer(&pointer)?);
    }
    Some(successors)
}

/// Finds the longest chain with an iterative depth-first search. Returns `None` if a chain is
/// circular or cannot be followed.
fn exact_height(root: &Value, applicators: Vec<&Value>) -> Option<usize> {
    enum Step<'a> {
        Enter(&'a Value),
        Leave(&'a Value, Vec<&'a Value>),
    }

    // A height is `None` while the schema is on the current path.
    let mut heights: HashMap<*const Value, Option<usize>> = HashMap::new();
    let mut pending = Vec::from_iter(applicators.into_iter().map(Step::Enter));
    while let Some(step) = pending.pop() {
        match step {
            Step::Enter(schema) if heights.contains_key(&ptr::from_ref(schema)) => {}
            Step::Enter(schema) => {
                heights.insert(schema, None);
                let successors = successors(root, schema)?;
                pending.push(Step::Leave(schema, successors.clone()));
                pending.extend(successors.into_iter().map(Step::Enter));
            }
            Step::Leave(schema, successors) => {
                let mut tallest = 0;
                for successor in successors {
                    tallest = tallest.max(heights[&ptr::from_ref(successor)]?);
                }
                heights.insert(schema, Some(tallest + 1));
            }
        }
    }
    heights.into_values().flatten().max()
}
