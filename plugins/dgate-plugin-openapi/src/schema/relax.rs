//! Prevents unsupported schema constraints from causing valid values to be rejected.
//!
//! A schema is *inexact* if translation dropped one of its constraints, so it accepts more values
//! than intended. That can make an enclosing keyword stricter: `not` rejects more values, two
//! `oneOf` branches may both match, and `if` may select the wrong branch. Such keywords are removed
//! or weakened, for example by replacing `oneOf` with `anyOf`.
//!
//! An inexact schema is also *incomplete* if the dropped part may declare properties or items. Only
//! then is an enclosing `unevaluatedProperties` or `unevaluatedItems` removed.

use super::keywords::{applies_to_same_value, subschemas};
use super::{INCOMPLETE, INEXACT, add_constraint, referenced_definition};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Reports whether the definition with an index has a mark.
type HasMark<'a> = &'a mut dyn FnMut(usize) -> bool;

pub(super) fn relax_all(definitions: &mut [Value]) {
    let is_inexact = find_marked(definitions, relax);
    for (index, definition) in definitions.iter_mut().enumerate() {
        if is_inexact[index] {
            relax(definition, &mut |target| is_inexact[target]);
        }
    }
    let incomplete = find_marked(definitions, is_incomplete);
    for (index, definition) in definitions.iter_mut().enumerate() {
        if is_inexact[index] {
            allow_unevaluated(definition, &incomplete);
        }
    }
}

/// Returns for each definition whether it has a mark, directly or through `$ref`. `inspect` finds
/// the direct marks, and asks about the references through which a mark would spread.
fn find_marked(
    definitions: &mut [Value],
    inspect: fn(&mut Value, HasMark<'_>) -> bool,
) -> Vec<bool> {
    let mut referrers = vec![Vec::new(); definitions.len()];
    let mut pending = Vec::new();
    for (index, definition) in definitions.iter_mut().enumerate() {
        let mut note_reference = |target: usize| {
            referrers[target].push(index);
            false
        };
        if inspect(definition, &mut note_reference) {
            pending.push(index);
        }
    }
    let mut is_marked = vec![false; definitions.len()];
    while let Some(index) = pending.pop() {
        is_marked[index] = true;
        pending.append(&mut referrers[index]);
    }
    is_marked
}

/// Relaxes a schema and returns whether it is inexact.
fn relax(schema: &mut Value, is_inexact: HasMark<'_>) -> bool {
    let has_inexact_target = referenced_definition(schema).is_some_and(&mut *is_inexact);
    let mut inexact_keywords = BTreeSet::new();
    for (keyword, child) in subschemas(schema) {
        if relax(child, is_inexact) {
            inexact_keywords.insert(keyword.to_owned());
        }
    }
    let Value::Object(fields) = schema else {
        return false;
    };
    if inexact_keywords.is_empty() {
        return has_inexact_target || fields.contains_key(INEXACT);
    }
    fields.insert(INEXACT.to_owned(), true.into());
    if inexact_keywords.contains("not") {
        fields.remove("not");
    }
    if inexact_keywords.contains("contains") {
        fields.remove("maxContains");
    }
    if inexact_keywords.contains("if") {
        // The condition may skip an `else` that declares properties.
        fields.insert(INCOMPLETE.to_owned(), true.into());
        // Fold `then` into the condition, so that a value passes if it satisfies either branch.
        if let Some(then) = fields.remove("then") {
            let both = json!({"allOf": [fields.remove("if"), then]});
            fields.insert("if".to_owned(), both);
        }
    }
    if inexact_keywords.contains("oneOf") {
        let branches = fields.remove("oneOf");
        add_constraint(schema, json!({"anyOf": branches}));
    }
    true
}

fn is_incomplete(schema: &mut Value, is_target_incomplete: HasMark<'_>) -> bool {
    schema.get(INCOMPLETE).is_some()
        || referenced_definition(schema).is_some_and(&mut *is_target_incomplete)
        || subschemas(schema).into_iter().any(|(keyword, child)| {
            applies_to_same_value(keyword) && is_incomplete(child, is_target_incomplete)
        })
}

fn allow_unevaluated(schema: &mut Value, incomplete: &[bool]) {
    for keyword in ["unevaluatedProperties", "unevaluatedItems"] {
        if schema.get(keyword).is_some() && is_incomplete(schema, &mut |index| incomplete[index]) {
            schema[keyword] = true.into();
        }
    }
    for (_, child) in subschemas(schema) {
        allow_unevaluated(child, incomplete);
    }
}
