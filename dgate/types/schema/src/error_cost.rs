//! Released functions for applications that ask the `jsonschema` library for errors. DGate itself
//! uses `locate`, which needs no such limits.
//!
//! The validator caches its verdicts, but not its search for errors. If a recursive schema applies
//! several subschemas to the same child, each nesting level multiplies the cost of that search by
//! their number. The limits here keep a client from choosing the exponent.

use crate::children;
use crate::height::REFERENCE_KEYWORDS;
use serde_json::Value;

/// A value is small if it contains fewer values than this.
const SMALL_VALUES: usize = 2000;
/// With references, errors are located up to this depth, and in a small value all are listed.
const MAX_DEPTH: usize = 6;
/// With references, a small value's first error is located up to this depth.
const MAX_SMALL_DEPTH: usize = 10;
/// With references and `anyOf` or `oneOf`, a small value's errors are located up to this depth.
const MAX_DEPTH_WITH_ALTERNATIVES: usize = 4;

/// Returns whether the first validation error should be located.
#[deprecated(note = "`CompiledSchema::errors` locates errors at a bounded cost")]
pub fn can_explain(schema: &Value, value: &Value) -> bool {
    let may_recurse = uses_keyword(schema, &REFERENCE_KEYWORDS);
    // An error of these keywords contains the errors of every branch.
    let has_alternatives = uses_keyword(schema, &["anyOf", "oneOf"]);
    let fits = |depth, mut values| is_within_limits(value, depth, &mut values);
    match (may_recurse, has_alternatives) {
        (false, false) => true,
        (false, true) => fits(usize::MAX, SMALL_VALUES),
        (true, false) => fits(MAX_DEPTH, usize::MAX) || fits(MAX_SMALL_DEPTH, SMALL_VALUES),
        (true, true) => fits(MAX_DEPTH_WITH_ALTERNATIVES, SMALL_VALUES),
    }
}

/// Returns whether all errors of an [explainable](can_explain) value should be listed. Otherwise,
/// ask only for the first, because `iter_errors` collects all errors before it returns one.
#[deprecated(note = "`CompiledSchema::errors` locates errors at a bounded cost")]
pub fn can_list_errors(schema: &Value, value: &Value) -> bool {
    !uses_keyword(schema, &REFERENCE_KEYWORDS)
        || is_within_limits(value, MAX_DEPTH, &mut { SMALL_VALUES })
}

fn uses_keyword(schema: &Value, keywords: &[&str]) -> bool {
    keywords.iter().any(|keyword| schema.get(keyword).is_some())
        || children(schema).any(|part| uses_keyword(part, keywords))
}

fn is_within_limits(value: &Value, depth: usize, remaining_values: &mut usize) -> bool {
    children(value).all(|child| {
        *remaining_values = remaining_values.saturating_sub(1);
        depth > 0 && *remaining_values > 0 && is_within_limits(child, depth - 1, remaining_values)
    })
}
